//! The table's part in caller identity: the numbers that a caller presents and owns, and the peers of a
//! signing service.

use std::time::Instant;

use smallvec::SmallVec;

use super::Table;
use crate::routing::request::in_context;
use crate::routing::screening::{NOBODY, PresentedNumber, ScreenRule, ScreenedCall, Screening};
use crate::routing::telephone::Dialled;
use crate::routing::{Field, Hop, Numbers, RouteQuery, TrunkConfig, translate_number};
use crate::servers::Precedence;
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, Message, NameAddr, UriRef, bare_user, percent_decode};
use crate::stir::{Attestation, AttestationPolicy, canonical};

impl Table {
    pub fn screening(&self) -> &Screening {
        &self.screening
    }

    /// The rule that would decide about a call with this user part in From, without any lookup or
    /// verification.
    pub fn screening_rule_for(
        &self,
        source: &TrunkConfig,
        tenant: Option<&str>,
        caller: &str,
    ) -> Option<&ScreenRule> {
        let presented =
            |text: String| PresentedNumber { is_own: self.owns_number(source, &text), text };
        let forms = forms_of_user(source, Field::From, &bare_user(caller, false));
        self.screening.preview(&ScreenedCall {
            source,
            tenant: tenant.map(Into::into),
            numbers: forms.into_iter().map(presented).collect(),
            verification: None,
            answers: &[],
        })
    }

    /// The rule that would decide about the call of a query, without any lookup or verification. A user is
    /// taken to have authenticated. `None` also if the query names no caller.
    pub(in crate::routing) fn screening_rule_of(
        &self,
        source: &TrunkConfig,
        query: &RouteQuery<'_>,
    ) -> Option<&ScreenRule> {
        let is_transfer = query.scope.is_some() && query.tenant.is_none();
        if query.from_user.is_empty() || is_transfer {
            return None;
        }
        let Some(user) = query.user else {
            return self.screening_rule_for(source, query.tenant, query.from_user);
        };
        let forms = match query.caller_id {
            Some(number) => SmallVec::from([number.to_owned()]),
            None if query.from_user == NOBODY => return None,
            None => forms_of_user(source, Field::From, query.from_user),
        };
        // The registrar checks that From names the user, unless the trunk allows foreign callers.
        let is_users = !source.foreign_callers
            || query.known_users.is_some_and(|known| known.users.knows(user.aor()));
        let presented = |text: String| PresentedNumber {
            is_own: is_users || self.owns_number(source, &text),
            text,
        };
        self.screening.preview(&ScreenedCall {
            source,
            tenant: Some(query.tenant.unwrap_or(user.domain()).into()),
            numbers: forms.into_iter().map(presented).collect(),
            verification: None,
            answers: &[],
        })
    }

    /// Whether the callers of a trunk own a number: the trunk lists it, or the table of numbers sends its
    /// calls there.
    pub fn owns_number(&self, source: &TrunkConfig, number: &str) -> bool {
        if source.callers.as_ref().is_some_and(|callers| callers.contains(number)) {
            return true;
        }
        // The trunk of the phones serves all users, so a row for it says nothing about one of them.
        if source.users {
            return false;
        }
        let numbers = &self.rows.numbers;
        let row = numbers.lookup(number).or_else(|| match number.strip_prefix('+') {
            Some(digits) => numbers.lookup(digits),
            None => numbers.lookup(&format!("+{number}")),
        });
        row.is_some_and(|(_, row)| row.to == source.name || self.leads_to(&row.to, &source.name))
    }

    /// The usable peers of a signing service, best first, for a request with these numbers.
    pub fn service_hops(&self, now: Instant, service: &str, mut numbers: Numbers) -> Vec<Hop> {
        let Some(trunk) = self.trunk_by_name(service).filter(|trunk| trunk.is_enabled()) else {
            return Vec::new();
        };
        numbers.translate(&trunk.config.translate_out);
        let mut peers = self.peers(now, trunk, Precedence::OrdinaryCall);
        peers.sort_by_key(|(availability, _)| *availability);
        let hop = |(_, peer)| Hop {
            trunk: trunk.clone(),
            peer,
            numbers: numbers.clone(),
            plain: None,
            chosen: None,
            together: false,
            affinity: None,
            ims: None,
            callee: None,
        };
        peers.into_iter().map(hop).collect()
    }
}

/// The headers besides From in which a caller presents a number.
const IDENTITY_HEADERS: [HeaderName; 3] =
    [HeaderName::PAssertedIdentity, HeaderName::PPreferredIdentity, HeaderName::RemotePartyId];
/// A number is compared with this many earlier ones. A duplicate of a later one is judged twice.
const COMPARED_MAX: usize = 8;

impl PresentedNumber {
    /// The numbers in From and the other identity headers of a request that `translate-in` has not
    /// changed yet. A caller without any presents the name `anonymous`.
    pub fn all_of(
        request: &Message,
        source: &TrunkConfig,
        owns: impl Fn(&str) -> bool,
    ) -> SmallVec<PresentedNumber, 2> {
        let from = request.from().ok().and_then(|from| from.uri().ok());
        let asserted = IDENTITY_HEADERS.into_iter().flat_map(|header| {
            request.values(header).filter_map(move |value| caller_uri_of(header, value))
        });
        let asserted = asserted.map(|uri| (Field::Pai, uri));
        // A customer that forwards a call presents the number of its own caller. Anybody can claim to
        // forward, so the claim does not count where it would earn that number an A.
        let may_forward = source.attestation != AttestationPolicy::Fixed(Attestation::Full);
        let is_forwarded = may_forward
            && diverting_uri(request).is_some_and(|uri| {
                forms_of(source, Field::Diversion, uri).iter().any(|form| owns(form.as_str()))
            });
        let mut numbers = SmallVec::<PresentedNumber, 2>::new();
        let uris = from.map(|uri| (Field::From, uri)).into_iter().chain(asserted);
        for text in uris.flat_map(|(field, uri)| forms_of(source, field, uri)) {
            let is_nobody = text.is_empty() || text.eq_ignore_ascii_case(NOBODY);
            if !is_nobody && numbers.iter().take(COMPARED_MAX).all(|known| known.text != text) {
                let is_own = is_forwarded || owns(&text);
                numbers.push(PresentedNumber { text, is_own });
            }
        }
        if numbers.is_empty() {
            numbers.push(PresentedNumber { text: NOBODY.to_owned(), is_own: is_forwarded });
        }
        numbers
    }
}

fn uri_of(value: &str) -> Option<UriRef<'_>> {
    NameAddr::from_value(value).ok()?.uri().ok()
}

/// The URI in an identity header, unless the header is a Remote-Party-ID about the callee.
fn caller_uri_of(header: HeaderName, value: &str) -> Option<UriRef<'_>> {
    let name = NameAddr::from_value(value).ok()?;
    let party = name.params.get("party");
    if header == HeaderName::RemotePartyId
        && party.is_some_and(|party| party.eq_ignore_ascii_case("called"))
    {
        return None;
    }
    name.uri().ok()
}

/// The numbers for which the next network may take the user part of a URI.
fn forms_of(source: &TrunkConfig, field: Field, uri: UriRef<'_>) -> SmallVec<String, 2> {
    let user = bare_user(uri.user().unwrap_or(""), uri.is_phone());
    let mut forms = forms_of_user(source, field, &user);
    let is_global = translated(source, field, &user).starts_with('+');
    if !is_global && let Some(global) = in_context(uri) {
        forms.push(bare_user(&global, true).into_owned());
    }
    forms
}

/// The same for a bare user part without a `phone-context`.
fn forms_of_user(source: &TrunkConfig, field: Field, user: &str) -> SmallVec<String, 2> {
    let number = translated(source, field, user);
    if let Some(digits) = without_stray_signs(&number) {
        return SmallVec::from([digits.clone(), translated(source, field, &digits)]);
    }
    let Some(digits) = without_separators(user) else { return SmallVec::from([number]) };
    let plain = translated(source, field, &digits);
    // A translation may expect the separators, and the `(0)` of `0049(0)30` is no digit.
    if number != user || percent_decode(user).contains("(0)") {
        return SmallVec::from([number, plain]);
    }
    SmallVec::from([plain])
}

fn translated(source: &TrunkConfig, field: Field, user: &str) -> String {
    let mut number = user.to_owned();
    translate_number(&source.translate_in, field, &mut number);
    number
}

/// The digits of a number such as `800-555-0199`; `None` for a name or a number without separators.
fn without_separators(user: &str) -> Option<String> {
    Dialled::read(user)?;
    let text = percent_decode(user.split(';').next().unwrap_or_default());
    let digits: String = text.chars().filter(|c| c.is_ascii_digit() || *c == '+').collect();
    (digits.len() < text.len()).then_some(digits)
}

/// The number in a misspelling such as `++1800…` or `1800…#`, which a signature or a display would
/// show as that number; `None` for a name or a well-formed number.
fn without_stray_signs(user: &str) -> Option<String> {
    if Dialled::read(user).is_some() {
        return None;
    }
    let user = percent_decode(user);
    let digits = canonical(&user)?;
    let plus = if user.starts_with('+') { "+" } else { "" };
    let number = format!("{plus}{}", digits.trim_end_matches(['#', '*']));
    Dialled::read(&number).is_some().then_some(number)
}

/// The party that has last diverted a call: the first Diversion (RFC 5806 §5), or the History-Info before
/// that of the current target (RFC 7044 §5).
fn diverting_uri(request: &Message) -> Option<UriRef<'_>> {
    if let Some(latest) = request.values(HeaderName::Diversion).next() {
        return uri_of(latest);
    }
    let entries = request.values(HeaderName::HistoryInfo);
    let (before, _) = entries.fold((None, None), |(_, last), entry| (last, Some(entry)));
    uri_of(before?)
}
