//! Passes the contacts of watched users from the registrar to the `reg` event.

use crate::env::Cx;
use crate::presence::ContactEnd;
use crate::registrar::{AorState, Change, Changed};
use crate::sip::Message;

/// The registrar of this node has changed the contacts of a user.
pub fn changed(cx: &mut Cx<'_>, changed: &Changed) {
    let cause = match changed.how {
        Change::Removed if changed.by.is_none() => ContactEnd::Rejected,
        // `deactivated` would make a displaced phone register again at once, and displace the next.
        Change::Removed | Change::Registered => ContactEnd::Unregistered,
        Change::Expired => ContactEnd::Expired,
        Change::Gone => ContactEnd::Deactivated,
    };
    read(cx, &changed.aor, |_| cause);
}

/// The replicated contacts of a user have changed. The log does not say why one was deleted.
pub fn adopted(cx: &mut Cx<'_>, state: &AorState) {
    read(cx, &state.aor, |key| {
        if state.deleted.contains(&key) {
            ContactEnd::Unregistered
        } else {
            ContactEnd::Deactivated
        }
    });
}

/// A REGISTER was accepted. The registrar does not report one that only changes an expiry or a q.
pub fn registered(cx: &mut Cx<'_>, register: &Message) {
    if cx.users.presence.as_ref().is_some_and(|presence| presence.has_contacts())
        && let Some(aliases) = cx.users.registrar.as_ref().map(|r| &r.policy().domain_aliases)
        && let Some(aor) = register.to().ok().and_then(|to| aliases.aor_of(&to.uri().ok()?))
    {
        read(cx, &aor, |_| ContactEnd::Unregistered);
    }
}

/// Reads the contacts of a user for their first watcher.
pub(super) fn begin(cx: &mut Cx<'_>, aor: &str) {
    if cx.users.presence.as_ref().is_some_and(|presence| presence.lacks_contacts(aor)) {
        read(cx, aor, |_| ContactEnd::Deactivated);
    }
}

fn read(cx: &mut Cx<'_>, aor: &str, cause: impl Fn(u64) -> ContactEnd) {
    if let (Some(presence), Some(registrar)) = (&mut cx.users.presence, &cx.users.registrar)
        && presence.watches_contacts(aor)
    {
        let contacts = registrar.registration(cx.now, aor).map(|it| it.contacts);
        presence.set_contacts(cx.now, aor, &contacts.unwrap_or_default(), cause);
    }
}
