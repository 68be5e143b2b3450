//! Ends the relayed subscriptions of a user who has a new password, is locked or is removed.
//!
//! Both sides get 481 for their next request, which ends a subscription (RFC 6665 §4.1.2.2, §4.2.2). An
//! idle subscription exists only as a replicated row, and is checked when a request restores it.

use hashbrown::HashSet;

use crate::call::Leg;
use crate::env::{Cx, Subscription, Subscriptions};
use crate::registrar::{PasswordId, Revocation};
use crate::user_id::UserId;

impl Subscriptions {
    /// Drops the subscriptions of the phones for whose user or From `is_removed` holds.
    pub fn drop_subscribers(
        &mut self,
        cx: &mut Cx<'_>,
        is_removed: impl Fn(Option<&UserId>, &str) -> bool,
    ) {
        self.drop_where(cx, |Subscription { a, .. }| {
            a.trunk.config.users && is_removed(a.user.as_ref(), &a.dialog.remote)
        });
    }

    /// Drops the revoked subscriptions among those of the `changed` addresses.
    pub fn drop_revoked(
        &mut self,
        cx: &mut Cx<'_>,
        revocation: &Revocation,
        changed: &HashSet<&str>,
    ) {
        self.drop_where(cx, |Subscription { a, password, .. }| {
            subscriber(a).is_some_and(|aor| {
                changed.contains(aor) && revocation.is_subscriber_revoked(aor, *password)
            })
        });
    }

    fn drop_where(&mut self, cx: &mut Cx<'_>, is_gone: impl Fn(&Subscription) -> bool) {
        let gone = self.slots.iter().filter(|(_, subscription)| is_gone(subscription));
        let gone: Vec<u32> = gone.filter_map(|(index, _)| u32::try_from(index).ok()).collect();
        for index in gone {
            self.remove(cx, index);
        }
    }
}

/// Whether the user on the subscriber's leg `a` has lost the login with which it subscribed.
pub(super) fn is_revoked(cx: &Cx<'_>, a: &Leg, password: Option<PasswordId>) -> bool {
    let (Some(config), Some(aor)) = (&cx.env.config.registrar, subscriber(a)) else { return false };
    config.revocation().is_subscriber_revoked(aor, password)
}

/// The current password of the user on the subscriber's leg `a`.
pub(super) fn current_password(cx: &Cx<'_>, a: &Leg) -> Option<PasswordId> {
    cx.env.config.registrar.as_ref()?.revocation().current_password(subscriber(a)?)
}

/// The address of record of the subscriber; `None` for the peer of a trunk.
fn subscriber(a: &Leg) -> Option<&str> {
    if a.trunk.config.users { a.user.as_ref().map(UserId::aor) } else { None }
}
