//! Applies a change of the users to the state that their phones have created.
//!
//! A new password ends subscriptions and publications. A lock or a removal also ends registrations.
//! Calls that are up go on. Stored messages and MWI stay until `PresenceUpdate::Forget`, because the
//! user may only be missing from a damaged file.

use std::sync::Arc;

use crate::b2bua::{CallTable, Cx};
use crate::contract::RegistrarConfig;
use crate::registrar::aor_of;
use crate::sip::NameAddr;
use crate::sip::value::FromValue;
use crate::user_id::UserId;

/// Ends the state that was valid with the users of `before`, and is not with the current ones.
pub(super) fn revoke(cx: &mut Cx<'_>, calls: &mut CallTable, before: &RegistrarConfig) {
    let config = cx.env.config.clone();
    let Some(registrar) = &config.registrar else { return };
    if Arc::ptr_eq(&registrar.users, &before.users) {
        return;
    }
    shut_out(cx, calls, before, registrar);
    let revocation = registrar.revocation();
    let changed = revocation.changed_addresses(&before.users);
    if let Some(presence) = &mut cx.users.presence {
        presence.review_logins(cx.now, &changed);
    }
    if !changed.is_empty() {
        calls.relays.subscriptions.drop_revoked(cx, &revocation, &changed);
    }
}

/// Ends all state of the addresses that are removed or locked, whichever password has created it.
fn shut_out(
    cx: &mut Cx<'_>,
    calls: &mut CallTable,
    before: &RegistrarConfig,
    after: &RegistrarConfig,
) {
    let mut removed = after.removed_since(before);
    let locked = after.locked_since(before);
    if let Some(presence) = &mut cx.users.presence {
        for user in &removed {
            presence.user_left(cx.now, user.aor());
        }
    }
    removed.extend(locked.iter().cloned());
    if removed.is_empty() {
        return;
    }
    if let Some(registrar) = &mut cx.users.registrar {
        for user in &removed {
            registrar.remove(cx.now, user.aor(), "");
        }
    }
    // Subscriptions that an earlier release has written name their subscriber only in From.
    let is_removed = |user: Option<&UserId>, from: &str| match user {
        Some(user) => removed.contains(user),
        None => {
            let named = NameAddr::from_value(from).ok().and_then(|from| aor_of(&from.uri().ok()?));
            named.is_some_and(|aor| removed.contains(&UserId::new(before.users.resolve(&aor))))
        }
    };
    if let Some(presence) = &mut cx.users.presence {
        presence.reject_subscribers(cx.now, is_removed);
        // Others may still watch a locked user, and see it offline.
        for user in &locked {
            presence.user_locked(cx.now, user.aor());
        }
    }
    calls.relays.subscriptions.drop_subscribers(cx, is_removed);
}
