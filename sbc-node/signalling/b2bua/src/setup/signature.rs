//! Our signatures in an INVITE (RFC 8224 §6.1, RFC 8946): who calls whom, and which numbers have diverted
//! the call.
//!
//! ```text
//! To ── div ──▶ each number that diverted the call ── div ──▶ Request-URI
//! └─ dest of the caller's own signature
//! ```

use smallvec::SmallVec;

use crate::call::{CallAccount, Diverted, Leg, Redirections, Referred, Search};
use crate::call_id::CallId;
use crate::env::Cx;
use crate::inbound::originator::{Originator, public_number_of};
use crate::message::gate::Gate;
use crate::message::{hide, identity};
use crate::passport::{self, Passport, Signature};
use crate::routing::{Field, Hop, Numbers, TrunkConfig, translate_number};
use crate::rules::Draft;
use crate::sip::value::{Date, FromValue};
use crate::sip::{Builder, HeaderName, Message, NameAddr, UriRef, bare_user};
use crate::stir::{
    Attestation, Customer, Signer, Statement, canonical, global, may_be_global, origid,
};

/// Numbers of fewer digits are short forms that only the dialled network knows.
const GLOBAL_MIN: usize = 8;
/// The age up to which a verifier can be expected to accept a PASSporT that a later `div` refers to.
const FORWARDED_AGE_MAX_S: u64 = 300;

/// A call on its way to one target, as far as its signatures depend on it.
pub(super) struct SignedCall<'a> {
    message: &'a Message,
    /// The trunk whose attestation applies.
    from: &'a TrunkConfig,
    to: &'a Hop,
    a: &'a Leg,
    redirections: &'a Redirections,
    /// The Request-URI as the call came to us.
    dialled: &'a str,
    id: CallId,
    started_ms: u64,
}

/// The claims about a caller that we sign, or that a signing service signs for us.
pub(super) struct CallerClaims {
    pub(super) attestation: Attestation,
    pub(super) caller: String,
    /// See [`called_numbers`].
    pub(super) called_numbers: SmallVec<String, 2>,
    /// See [`dialled_number`].
    pub(super) dialled: Option<String>,
    pub(super) origid: String,
}

/// The signatures of one INVITE.
#[derive(Default)]
pub(crate) struct Signatures {
    /// Those that we add to the ones that cross.
    added: Passports,
    needs_date: bool,
    /// The received signatures name a caller that we have replaced, so they do not cross.
    drops_received: bool,
    /// The caller's PASSporT among all of them, for the CDR.
    pub(super) of_caller: Option<Signature>,
}

impl Signatures {
    pub(super) fn write(&self, cx: &Cx<'_>, out: &mut Builder) {
        if self.drops_received {
            out.remove(HeaderName::Identity);
        }
        for passport in &self.added {
            out.header(HeaderName::Identity, passport);
        }
        // RFC 8224 §6.1: Date carries the time of the signature too.
        if self.needs_date {
            out.remove(HeaderName::Date).header(HeaderName::Date, Date(cx.unix_ms() / 1_000));
        }
    }
}

impl<'a> SignedCall<'a> {
    pub(super) fn new(
        account: &'a CallAccount<'_>,
        search: &'a Search,
        referred: Option<&'a Referred>,
        to: &'a Hop,
    ) -> Self {
        SignedCall {
            message: &search.invite,
            from: &referred.map_or(&account.a.trunk, |referred| &referred.trunk).config,
            to,
            a: account.a,
            redirections: &search.redirections,
            dialled: account.facts.dialled(),
            id: account.key.id,
            started_ms: account.facts.started_ms(),
        }
    }

    /// The signatures for the target. `obtained` are those of a signing service; without them we sign, if
    /// the target's trunk wants it. Identity headers that came with the call and may cross are kept. If
    /// they include the caller's PASSporT, we add only `div` PASSporTs (RFC 8946 §4).
    pub(super) fn signatures(&self, cx: &Cx<'_>, obtained: &[String]) -> Signatures {
        let is_signed = self.to.trunk.config.signed;
        if !is_signed && !self.message.has(HeaderName::Identity) {
            return Signatures::default();
        }
        let theirs = self.crossing();
        let mut added: Passports = obtained.iter().cloned().collect();
        if is_signed
            && added.is_empty()
            && let Some(signer) = cx.env.config.signer.as_deref()
            && let Some(claims) = self.claims(cx)
        {
            added = self.sign(cx, signer, claims, &theirs);
        }
        let lacks_date = !theirs.is_empty() && !self.message.has(HeaderName::Date);
        let all = added.iter().map(String::as_str).chain(theirs.iter().copied());
        let of_caller = Signature::of_caller(all);
        let needs_date = lacks_date || !added.is_empty();
        Signatures { needs_date, drops_received: self.replaces_signed_caller(), added, of_caller }
    }

    /// The PASSporTs that we add to `theirs`, which cross.
    fn sign(
        &self,
        cx: &Cx<'_>,
        signer: &dyn Signer,
        claims: CallerClaims,
        theirs: &[&str],
    ) -> Passports {
        let forwarder = self.redirections.forwarder.as_ref();
        let by = Originator::of_call(cx, self.a, self.redirections, forwarder);
        let customer = customer(cx, &by);
        let unix_s = cx.unix_ms() / 1_000;
        if let Some(forwarded) = self.forwarded_by_pbx(cx, signer, &claims) {
            let received: SmallVec<&str, 2> = self.message.lines(HeaderName::Identity).collect();
            let diversions = passports(signer, customer, unix_s, forwarded, self.from, &received);
            // A customer's PASSporTs go on only together with our own signature.
            if !diversions.is_empty() {
                let held_back = received.into_iter().filter(|value| !theirs.contains(value));
                return held_back.map(str::to_owned).chain(diversions).collect();
            }
        }
        passports(signer, customer, unix_s, claims, self.from, theirs)
    }

    /// The claims for a signed call that the caller's PBX has forwarded from a number of its own.
    fn forwarded_by_pbx(
        &self,
        cx: &Cx<'_>,
        signer: &dyn Signer,
        claims: &CallerClaims,
    ) -> Option<CallerClaims> {
        let owns = |number: &str| {
            let pbx = Originator::of_call(cx, self.a, self.redirections, None);
            is_own_number(cx, self.from, &pbx, number)
        };
        let first = diverting_number(cx, signer, self.message, &claims.caller, owns)?;
        let hop = self.to;
        let diverted = &self.redirections.diverted;
        Some(CallerClaims {
            attestation: claims.attestation,
            caller: claims.caller.clone(),
            called_numbers: called_numbers(
                self.message,
                &first,
                &hop.numbers,
                hop.plain.as_deref(),
                diverted,
            ),
            dialled: None,
            origid: claims.origid.clone(),
        })
    }

    /// The claims that a signing service has to sign; `None` if the call is signed already, or cannot be.
    pub(super) fn unsigned_claims(&self, cx: &Cx<'_>) -> Option<CallerClaims> {
        if Signature::of_caller(self.crossing()).is_some() {
            return None;
        }
        self.claims(cx).filter(|claims| may_be_global(&claims.caller))
    }

    fn claims(&self, cx: &Cx<'_>) -> Option<CallerClaims> {
        // A PASSporT is not encrypted, so it contains only the caller number that this trunk may see
        // (RFC 3323 §4.1).
        let caller = caller(self)?;
        let plain = self.to.plain.as_deref().unwrap_or(&self.to.numbers);
        if has_escaped_translation(&caller, &plain.from, plain.pai.as_deref()) {
            return None;
        }
        let numbers = &self.to.numbers;
        let diverted = &self.redirections.diverted;
        Some(CallerClaims {
            attestation: self.from.attestation.level(|| self.owns(cx, &caller)),
            called_numbers: called_numbers(
                self.message,
                &numbers.to,
                numbers,
                self.to.plain.as_deref(),
                diverted,
            ),
            dialled: dialled_number(self.message, self.dialled, self.from),
            origid: origid(self.id.0, self.started_ms),
            caller,
        })
    }

    /// Whether a canonical number belongs to the caller, or to the user that has sent the call on.
    fn owns(&self, cx: &Cx<'_>, number: &str) -> bool {
        let forwarder = self.redirections.forwarder.as_ref().and_then(|by| by.user.as_ref());
        let of_forwarder = forwarder.and_then(|user| canonical(&public_number_of(cx, user)?));
        let caller = Originator::of_call(cx, self.a, self.redirections, None);
        of_forwarder.as_deref() == Some(number) || is_own_number(cx, self.from, &caller, number)
    }

    /// Whether the call came with the caller that its signature names, and the target sees another one.
    fn replaces_signed_caller(&self) -> bool {
        let Some(signed) = signed_caller(self.message) else { return false };
        let Some(shown) = caller(self) else { return false };
        if is_spelling_of(&shown, &signed) || !presents(self.message, &signed) {
            return false;
        }
        // The caller itself may have sent different numbers in From and P-Asserted-Identity.
        let asserted = self.message.values(HeaderName::PAssertedIdentity).next().and_then(user_of);
        let mut received = asserted.into_iter().chain(user_of(&self.a.dialog.remote));
        !received.any(|user| is_spelling_of(&user, &shown))
    }

    /// The Identity headers of the caller's side that cross.
    fn crossing(&self) -> SmallVec<&'a str, 2> {
        if self.replaces_signed_caller() {
            return SmallVec::new();
        }
        let gate = Gate::new(self.message, self.from, &self.to.trunk.config, false);
        let gate = Gate { is_apart: self.to.numbers.is_apart, ..gate };
        let headers = self.message.headers_named(HeaderName::Identity);
        headers.filter(|header| gate.passes(header)).map(|header| header.value).collect()
    }
}

/// Whether a canonical number belongs to a caller of the trunk `source`.
pub(super) fn is_own_number(
    cx: &Cx<'_>,
    source: &TrunkConfig,
    caller: &Originator,
    number: &str,
) -> bool {
    caller.is_users_number(number)
        || cx.env.routing.table().owns_number(source, &format!("+{number}"))
}

/// The number from which a PBX has forwarded a signed call of `caller`, with its `+`. That is the last
/// called number of the received PASSporTs. `None` unless the PBX `owns` it, because the signer of a `div`
/// needs authority over that number (RFC 8946 §4.1).
pub(super) fn diverting_number(
    cx: &Cx<'_>,
    signer: &dyn Signer,
    message: &Message,
    caller: &str,
    owns: impl FnOnce(&str) -> bool,
) -> Option<String> {
    if !message.has(HeaderName::Diversion) && !message.has(HeaderName::HistoryInfo) {
        return None;
    }
    let received: SmallVec<&str, 2> = message.lines(HeaderName::Identity).collect();
    let traced = signer.traced(&received)?;
    // A chain that cannot be verified is worth less than a new signature of the caller.
    let oldest_s = (cx.unix_ms() / 1_000).saturating_sub(FORWARDED_AGE_MAX_S);
    let is_stale = passport::read_all(received.as_slice()).iter().any(|it| it.issued_s < oldest_s);
    let may_continue = traced.caller == caller && !is_stale && owns(&traced.called);
    may_continue.then(|| format!("+{}", traced.called))
}

/// The number for which a signed call came to us from `source`, after `translate-in`. `None` if `uri`, its
/// Request-URI, has a name, or if the call has no signature to compare the number with.
pub(super) fn dialled_number(message: &Message, uri: &str, source: &TrunkConfig) -> Option<String> {
    if !message.has(HeaderName::Identity) {
        return None;
    }
    let uri = UriRef::parse(uri).ok()?;
    let mut number = bare_user(uri.user()?, uri.is_phone()).into_owned();
    translate_number(&source.translate_in, Field::RequestUri, &mut number);
    canonical(&number).is_some().then_some(number)
}

/// The INVITE that a script has `changed`, without its signatures if the script has replaced their caller.
pub(super) fn without_outdated(before: &Message, changed: Message) -> Message {
    let Some(signed) = signed_caller(&changed) else { return changed };
    if !presents(before, &signed) || presents(&changed, &signed) {
        return changed;
    }
    let unsigned = {
        let mut draft = Draft::renaming(&changed);
        draft.remove(HeaderName::Identity.as_str());
        draft.changed()
    };
    unsigned.unwrap_or(changed)
}

/// The `orig` of the caller's PASSporT in a request.
fn signed_caller(message: &Message) -> Option<String> {
    let values: SmallVec<&str, 2> = message.lines(HeaderName::Identity).collect();
    let first = passport::read_all(values.as_slice()).into_iter().find(Passport::is_of_caller)?;
    Some(first.caller)
}

/// Whether From or the first P-Asserted-Identity of a request contains a canonical number.
fn presents(message: &Message, number: &str) -> bool {
    let asserted = message.values(HeaderName::PAssertedIdentity).next();
    let names = asserted.into_iter().chain(message.header(HeaderName::From));
    names.filter_map(user_of).any(|user| is_spelling_of(&user, number))
}

/// Whether a user part is a canonical number in its global or national form.
fn is_spelling_of(user: &str, number: &str) -> bool {
    let known = format!("+{number}");
    global(user, std::iter::once(known.as_str())).as_deref() == Some(number)
}

/// The names by which the key for the calls of a party is chosen.
pub(super) fn customer<'o>(cx: &Cx<'_>, by: &'o Originator) -> Customer<'o> {
    let trunk = &by.trunk().config;
    Customer { trunk: &trunk.name, class: trunk.class.as_deref(), tenant: by.domain(cx) }
}

/// Values of Identity headers.
pub(super) type Passports = SmallVec<String, 1>;

/// Signs those of the claims that `theirs`, which came from `source`, leave unsaid.
pub(super) fn passports(
    signer: &dyn Signer,
    customer: Customer<'_>,
    unix_s: u64,
    claims: CallerClaims,
    source: &TrunkConfig,
    theirs: &[&str],
) -> Passports {
    let CallerClaims { attestation, caller: own, mut called_numbers, dialled, origid } = claims;
    let mut passports = Passports::new();
    let caller = match signer.traced(theirs) {
        None if !may_be_global(&own) => return passports,
        None => {
            let Some(called) = called_numbers.first() else { return passports };
            let statement =
                Statement::Caller { attestation, caller: &own, called, origid: &origid };
            passports.extend(signer.sign(customer, unix_s, &statement));
            own
        }
        Some(traced) => {
            // RFC 8946 §4.1: we do not sign a diversion that another network has left unsigned. It would
            // make a replayed PASSporT valid for any number.
            let is_accepted = source.headers.accepts(HeaderName::Identity);
            if !is_accepted && dialled.is_some_and(|it| !is_spelling_of(&it, &traced.called)) {
                return passports;
            }
            // The received PASSporTs cover the diversions up to this number; ours continue from
            // there.
            match called_numbers.iter().rposition(|number| *number == traced.called) {
                Some(at) => called_numbers.drain(..at).for_each(drop),
                // A PBX that forwards a call may show the first number only in the PASSporT. We vouch
                // for that diversion only if the operator accepts the PBX's Identity by name.
                None if is_accepted => called_numbers.insert(0, traced.called),
                None => return passports,
            }
            traced.caller
        }
    };
    for (from, called) in called_numbers.iter().zip(called_numbers.iter().skip(1)) {
        let statement = Statement::Diverted { caller: &caller, from, called };
        passports.extend(signer.sign(customer, unix_s, &statement));
    }
    passports
}

/// The global number of the caller as the target sees it: in P-Asserted-Identity or else in From.
fn caller(call: &SignedCall<'_>) -> Option<String> {
    let message = call.message;
    let hop = call.to;
    let config = &hop.trunk.config;
    let chosen = hop.chosen.iter().flat_map(|chosen| &chosen.headers);
    let mut written = config.headers.set.iter().chain(chosen).filter(|(name, _)| {
        HeaderName::from_bytes(name.as_bytes()) == HeaderName::PAssertedIdentity
    });
    if let Some((_, value)) = written.next() {
        return canonical(&user_of(value)?);
    }
    identity::shown_name(message, config)?;
    let numbers = &hop.numbers;
    let shown = if let Some(asserted) = numbers.pai.as_deref()
        && hide::asserts(message, call.from, config)
    {
        asserted
    } else {
        &*numbers.from
    };
    global_caller(message, shown, hop.plain.as_deref())
}

/// The number to sign for a caller that presents `numbers` to its target itself.
pub(super) fn presented_caller(message: &Message, numbers: &Numbers) -> Option<String> {
    let asserted = numbers.pai.as_deref().filter(|user| canonical(user).is_some());
    let caller = global_caller(message, asserted.unwrap_or(&numbers.from), Some(numbers))?;
    let is_untranslated = has_escaped_translation(&caller, &numbers.from, numbers.pai.as_deref());
    (!is_untranslated).then_some(caller)
}

/// The global form (RFC 8224 §8.3) of the caller's number `shown`. `plain` are the numbers before
/// `translate-out`.
fn global_caller(message: &Message, shown: &str, plain: Option<&Numbers>) -> Option<String> {
    let known = [
        message.values(HeaderName::PAssertedIdentity).next().and_then(user_of),
        message.header(HeaderName::From).and_then(user_of),
        plain.and_then(|plain| plain.pai.clone()),
        plain.map(|plain| plain.from.clone()),
    ];
    global(shown, known.iter().flatten().map(|known| &**known))
}

/// Whether a canonical number is known only in a spelling such as `800-555-0199`. The separators hide it
/// from `translate-in`, so it may lack its country code.
fn has_escaped_translation(number: &str, from: &str, asserted: Option<&str>) -> bool {
    let is_same = |user: &&str| canonical(user).as_deref() == Some(number);
    let has_separators =
        |user: &str| !user.starts_with('+') && user.contains(['-', '.', '(', ')', ' ']);
    let mut spellings = asserted.into_iter().chain([from]).filter(is_same).peekable();
    spellings.peek().is_some() && spellings.all(has_separators)
}

/// The global numbers that the call was for, from `first` to the current one. The target gets
/// `numbers`, which were `plain` before its translation.
pub(super) fn called_numbers(
    message: &Message,
    first: &str,
    numbers: &Numbers,
    plain: Option<&Numbers>,
    diverted: &[Diverted],
) -> SmallVec<String, 2> {
    let dialled = |message: &Message| Some(message.request_uri().ok()?.user_decoded().into_owned());
    let known = [
        dialled(message),
        message.header(HeaderName::To).and_then(user_of),
        plain.map(|plain| plain.ruri.clone()),
        plain.map(|plain| plain.to.clone()),
    ];
    let in_full = |shown: &str| global(shown, known.iter().flatten().map(|known| &**known));
    let diverted = diverted
        .iter()
        .filter_map(|diverted| canonical(&UriRef::parse(&diverted.uri).ok()?.user_decoded()));
    let earlier = in_full(first).into_iter().chain(diverted);
    let mut called_numbers: SmallVec<String, 2> =
        earlier.filter(|n| n.len() >= GLOBAL_MIN).collect();
    called_numbers.extend(in_full(&numbers.ruri));
    called_numbers.dedup();
    called_numbers
}

/// The user part of the URI in a header.
fn user_of(value: &str) -> Option<String> {
    let name = NameAddr::from_value(value).ok()?;
    Some(name.uri().ok()?.user_decoded().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_with_separators_is_signed_only_if_its_global_form_is_known() {
        assert!(has_escaped_translation("8005550199", "(800)555-0199", None));
        assert!(!has_escaped_translation("18005550199", "1-800-555-0199", Some("+18005550199")));
        assert!(!has_escaped_translation("18005550199", "+1-800-555-0199", None));
        assert!(!has_escaped_translation("18005550199", "alice", None));
    }
}
