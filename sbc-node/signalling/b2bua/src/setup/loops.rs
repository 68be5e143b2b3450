//! Detects forwarding loops: back to the caller, and through another network.
//!
//! A call that a carrier brings back is a new call, often with a fresh Max-Forwards. Only Diversion
//! (RFC 5806) and History-Info (RFC 7044) tell where it has been. Without them, the rounds are counted.

use smallvec::SmallVec;

use crate::call::Leg;
use crate::env::{Cx, Refuse};
use crate::message::identity;
use crate::routing::{Forwarding, Plan};
use crate::sip::value::FromValue;
use crate::sip::{HeaderName, MAX_FORWARDS, Message, NameAddr, UriRef, bare_user};
use crate::user_id::UserId;

/// Shorter numbers are extensions, which mean somebody else in every network.
const DIGITS_MIN: usize = 6;

/// Whether a call would loop if the user with the URI `diverting` forwarded it to `target`.
pub(super) fn returns(invite: &Message, diverting: &str, target: &str) -> bool {
    let diverting = UriRef::parse(diverting).ok().and_then(digits);
    let target = UriRef::parse(target).ok().and_then(digits);
    // The latest diverting party, which sent the call here, is not compared with the user: it may
    // be the user's own number, hosted by another carrier. A call that the user forwards to itself
    // is caught in the next round.
    let repeats = |parties: Parties| {
        parties.iter().any(|party| is_same(target.as_deref(), party.as_deref()))
            || parties.iter().skip(1).any(|party| is_same(diverting.as_deref(), party.as_deref()))
    };
    repeats(diversions(invite)) || repeats(history(invite))
}

/// Whether `target`, to which the user `by` forwards a call, is the caller on leg `a`.
pub(super) fn is_caller(cx: &Cx<'_>, a: &Leg, invite: &Message, by: &UserId, target: &str) -> bool {
    if let Some(caller) = &a.user {
        return is_user(cx, caller, by, target);
    }
    let caller = invite.from().ok().and_then(|from| digits(from.uri().ok()?));
    let target = UriRef::parse(target).ok().and_then(digits);
    is_same(caller.as_deref(), target.as_deref())
}

/// Whether `target`, to which the user `by` forwards a call, is a name or a number of `user`.
pub(super) fn is_user(cx: &Cx<'_>, user: &UserId, by: &UserId, target: &str) -> bool {
    let (Some(registrar), Some(config), Ok(uri)) =
        (&cx.users.registrar, &cx.env.config.registrar, UriRef::parse(target))
    else {
        return false;
    };
    let tenant = registrar.policy().tenant_of(Some(by));
    let main = |aor| config.users.main_address(aor);
    let named = registrar.user_at(tenant, &uri);
    named.as_deref().is_some_and(|aor| main(aor) == main(user.aor()))
}

/// Compares two results of [`digits`]. A carrier may write a number in national form.
fn is_same(one: Option<&str>, other: Option<&str>) -> bool {
    one.zip(other).is_some_and(|(one, other)| one.ends_with(other) || other.ends_with(one))
}

/// Counts a call that `user` forwards by `plan`, if it leaves for another network.
///
/// # Errors
/// Too many calls of its caller ring there already.
pub(super) fn count(
    cx: &Cx<'_>,
    user: &UserId,
    invite: &Message,
    plan: &Plan,
) -> Result<Option<Forwarding>, Refuse> {
    if plan.emergency || plan.targets.iter().all(|hop| hop.trunk.config.users) {
        return Ok(None);
    }
    let from = invite.from().ok().filter(|from| !identity::is_nobody(from));
    let caller = from.and_then(|from| from.uri().ok()?.user());
    let max_forwards = invite.max_forwards().ok().flatten().unwrap_or(MAX_FORWARDS);
    let forwarding = cx.env.routing.table().forwardings.enter(user, caller, max_forwards);
    forwarding.map(Some).ok_or_else(|| Refuse::new(480, ""))
}

/// The numbers of the parties that have diverted a call, the latest first.
type Parties = SmallVec<Option<String>, 2>;

fn uris(invite: &Message, header: HeaderName) -> impl Iterator<Item = UriRef<'_>> {
    invite.values(header).filter_map(|value| NameAddr::from_value(value).ok()?.uri().ok())
}

fn diversions(invite: &Message) -> Parties {
    uris(invite, HeaderName::Diversion).map(digits).collect()
}

/// History-Info lists every target. One has diverted the call if the next has a `cause` (RFC 4458 §2).
fn history(invite: &Message) -> Parties {
    let entries: SmallVec<UriRef<'_>, 4> = uris(invite, HeaderName::HistoryInfo).collect();
    let pairs = entries.iter().zip(entries.iter().skip(1)).rev();
    pairs.filter(|(_, next)| next.params().has("cause")).map(|(uri, _)| digits(*uri)).collect()
}

/// The digits of a number without `+` and without the zeros of a dialling prefix.
fn digits(uri: UriRef<'_>) -> Option<String> {
    let number = bare_user(uri.user()?, true);
    let digits = number.trim_start_matches(['+', '0']);
    let is_number = digits.len() >= DIGITS_MIN && digits.bytes().all(|b| b.is_ascii_digit());
    is_number.then(|| digits.to_owned())
}
