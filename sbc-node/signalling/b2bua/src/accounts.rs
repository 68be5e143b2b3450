//! The gate between the names in a request and the account that is charged for it.
//!
//! A header only claims a number. The number names an account if the configuration gives it to the party
//! that sent the request, or if a trusted trunk vouches for it (RFC 3325 §5).

use crate::consult::Payer;
use crate::contract::RegistrarConfig;
use crate::registrar::{Registrar, is_public_number};
use crate::routing::{Field, Number, Table, TrunkConfig, translate_number};
use crate::sip::{HeaderName, Message, Method, NameAddr, bare_user};
use crate::user_id::UserId;

/// The users and trunks of a shard, with their numbers.
#[derive(Clone, Copy)]
pub struct Accounts<'a> {
    pub table: &'a Table,
    pub registrar: Option<(&'a RegistrarConfig, &'a Registrar)>,
}

impl Accounts<'_> {
    /// The payer for a user. `claimed` are the numbers in its request, of which only its own count.
    /// `caller_id` is the one that the user directory has given with its password.
    pub fn of_user(
        self,
        trunk: &TrunkConfig,
        user: &UserId,
        caller_id: Option<&str>,
        claimed: &[String],
    ) -> Payer {
        let Some((config, registrar)) = self.registrar else { return Payer::default() };
        let policy = &config.policy;
        let is_challenged =
            policy.auth.as_ref().is_some_and(|it| !it.open.contains(&Method::Invite));
        if !is_challenged && !trunk.trusted && policy.upstream_of(user.domain()).is_none() {
            return Payer::default();
        }
        let users = &config.users;
        let aor = users.main_address(users.resolve(user.aor()));
        let entry = users.owner(aor).or_else(|| registrar.directory_entry(user));
        let is_own = |number: &str| {
            let address = format!("{number}@{}", user.domain());
            // A block may contain a number of another tenant, or of a trunk.
            let is_foreign = (policy.tenants
                && users.domain_of(number).is_some_and(|it| it != user.domain()))
                || self.row_of_peer(number).is_some_and(|digits| {
                    users.block(&format!("{digits}@{}", user.domain())).is_some()
                });
            let is_listed =
                entry.is_some_and(|entry| entry.aors.iter().any(|own| **own == *address));
            is_listed || (!is_foreign && users.main_address(users.resolve(&address)) == aor)
        };
        // All tenants share `translate-in`, so it may turn a user's own name into another's number.
        let translated = |written: &str| {
            international(trunk, written).filter(|number| {
                let is_taken = users.domain_of(number).is_some()
                    || users.knows(&format!("{number}@{}", user.domain()))
                    || self.row_of_peer(number).is_some();
                is_own(number) || (is_own(written) && !is_taken)
            })
        };
        let own_claim = claimed.iter().find_map(|written| translated(written));
        let caller_id = caller_id.or_else(|| entry?.caller_id.as_deref());
        let number = own_claim
            .or_else(|| caller_id.map(|id| e164(id).unwrap_or_else(|| id.to_owned())))
            .or_else(|| translated(user.name()))
            .or_else(|| users.first_number(aor).map(str::to_owned))
            .or_else(|| is_public_number(user.name()).then(|| user.name().to_owned()));
        Payer { user: Some(user.clone()), number }
    }

    /// The payer for the peer of a trunk. The numbers of `invite` are international already.
    pub fn of_trunk(self, trunk: &TrunkConfig, invite: &Message) -> Payer {
        let number = if trunk.trusted {
            vouched_number(trunk, invite)
        } else {
            let claimed = claimed_numbers(invite);
            claimed.iter().filter_map(|it| e164(it)).find(|it| self.is_given_to(trunk, it))
        };
        Payer { user: None, number }
    }

    /// The calling party in the accounting record of a call from `trunk`, with the CDR's `user` and the user
    /// part of its From. Without a user, the number only describes the call, and is never another party's.
    pub fn of_record(self, trunk: &str, user: Option<&UserId>, from: &str) -> Payer {
        let trunk = self.table.trunk_of_call(trunk).map(|trunk| &trunk.config);
        let from = bare_user(from, false).into_owned();
        if let Some(user) = user {
            // A call that a user forwards or transfers has the trunk of the original caller.
            let first = || self.table.trunk_by_name(self.registrar?.0.trunks.first()?);
            let phones = trunk.filter(|it| it.users).or_else(|| first().map(|it| &it.config));
            return phones.map(|it| self.of_user(it, user, None, &[from])).unwrap_or_default();
        }
        let is_shown = trunk.is_none_or(|it| it.trusted || !self.is_of_another(it, &from));
        Payer { user: None, number: is_shown.then_some(from) }
    }

    /// The digits of the row that gives a number to a peer, and not to the phones.
    fn row_of_peer(self, number: &str) -> Option<String> {
        let (pattern, row) = self.table.rows().numbers.lookup(number)?;
        let is_of_phones = self.table.trunk_by_name(&row.to).is_some_and(|it| it.config.users);
        (!is_of_phones).then(|| pattern.to_string().replace('*', ""))
    }

    /// Whether the table of numbers gives a number to this trunk, or to one of its groups.
    fn is_given_to(self, trunk: &TrunkConfig, number: &str) -> bool {
        let row = self.table.rows().numbers.lookup(number);
        row.is_some_and(|(_, row)| self.table.leads_to(&row.to, &trunk.name))
    }

    /// Whether a user part that a trunk has written names a user or another trunk, in any spelling.
    fn is_of_another(self, trunk: &TrunkConfig, written: &str) -> bool {
        let spellings =
            [Some(written.to_owned()), international(trunk, written), e164(&format!("+{written}"))];
        let is_taken = |number: &String| {
            let is_of_user =
                self.registrar.is_some_and(|(it, _)| it.users.domain_of(number).is_some());
            let is_listed = self.table.rows().numbers.lookup(number).is_some();
            is_public_number(number)
                && (is_of_user || is_listed)
                && !self.is_given_to(trunk, number)
        };
        trunk.users || spellings.iter().flatten().any(is_taken)
    }
}

/// The user parts by which a request names its sender.
pub fn claimed_numbers(request: &Message) -> Vec<String> {
    let headers = [HeaderName::PAssertedIdentity, HeaderName::From, HeaderName::Diversion];
    headers.into_iter().flat_map(|header| users_in(request, header)).collect()
}

/// The number of the party that a trusted trunk calls for.
fn vouched_number(trunk: &TrunkConfig, invite: &Message) -> Option<String> {
    let asserted = || users_in(invite, HeaderName::PAssertedIdentity);
    let asserted = asserted().find(|user| e164(user).is_some()).or_else(|| asserted().next());
    let from = user_in(invite, HeaderName::From);
    // RFC 5806, RFC 4458: a forwarded call still names and asserts the original caller, who does not pay for it.
    let is_forwarded = invite.has(HeaderName::Diversion)
        || invite.lines(HeaderName::HistoryInfo).any(|entries| entries.contains(";cause="));
    if !is_forwarded {
        return e164(&asserted.or(from)?);
    }
    international(trunk, &user_in(invite, HeaderName::Diversion)?)
}

fn user_in(request: &Message, header: HeaderName) -> Option<String> {
    users_in(request, header).next()
}

/// RFC 3325 §9.1: an identity may be asserted as a SIP URI and as a `tel:` URI. Of other headers the first counts.
fn users_in(request: &Message, header: HeaderName) -> impl Iterator<Item = String> {
    let count = if header == HeaderName::PAssertedIdentity { 2 } else { 1 };
    request.all::<NameAddr<'_>>(header).take(count).filter_map(|name| {
        let uri = name.ok()?.uri().ok()?;
        Some(bare_user(uri.user()?, uri.is_phone()).into_owned())
    })
}

/// A caller's user part in E.164, by the `translate-in` of its trunk.
fn international(trunk: &TrunkConfig, written: &str) -> Option<String> {
    let mut number = written.to_owned();
    translate_number(&trunk.translate_in, Field::From, &mut number);
    e164(&number)
}

fn e164(text: &str) -> Option<String> {
    let number = text.parse::<Number>().ok()?.to_string();
    // An extension may begin with 00.
    (number.starts_with('+') && (text.starts_with('+') || is_public_number(text))).then_some(number)
}
