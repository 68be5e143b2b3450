//! Ends the subscriptions and publications of a user who has a new password, is locked or is removed.
//!
//! The [`Revocation`] rule is applied when the users change, when a request creates or refreshes state,
//! and when state arrives from another node.
//!
//! A replicated row whose password this node does not know is suspended instead of deleted, because the
//! node may be the one that is behind: after a start, the rows can arrive before the cluster's users.
//! Suspended state has no effect. It resumes if the users change to match it, and otherwise expires.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use hashbrown::HashSet;

use super::watchers::{EndReason, Watcher};
use super::{Ask, Package, Presence};
use crate::registrar::{PasswordId, Revocation};
use crate::user_id::UserId;

impl Presence {
    /// Sets the rule for the current users. Call [`Presence::review_logins`] after a change.
    pub fn set_revocation(&mut self, revocation: Revocation) {
        self.revocation = Some(revocation);
    }

    /// Applies a change of the users. `changed` comes from [`Revocation::changed_addresses`].
    pub fn review_logins(&mut self, now: Instant, changed: &HashSet<&str>) {
        self.review_subscriptions(now, changed);
        self.review_publications(now, changed);
    }

    /// Ends the subscriptions whose password is revoked, and resumes suspended ones whose password is now
    /// valid.
    fn review_subscriptions(&mut self, now: Instant, changed: &HashSet<&str>) {
        let affected: BTreeSet<u32> =
            changed.iter().flat_map(|aor| self.watchers.of_subscriber(aor)).collect();
        for index in affected {
            if !self.suspended.contains(&index) {
                self.end_if_revoked(now, index);
            }
        }
        for index in self.suspended.clone() {
            if self.watchers.get(index).is_some_and(|watcher| !self.is_revoked(watcher)) {
                self.inherit(now, index);
            }
        }
    }

    fn review_publications(&mut self, now: Instant, changed: &HashSet<&str>) {
        let mut affected: Vec<Arc<str>> = Vec::new();
        for (aor, resource) in &self.resources {
            if resource.publications.is_empty() {
                continue;
            }
            let has_changed =
                changed.contains(&**aor) || changed.contains(self.rulebook.main_address(aor));
            if has_changed || resource.publications.iter().any(|it| it.is_suspended) {
                affected.push(aor.clone());
            }
        }
        for aor in affected {
            self.recheck_publications(&aor);
            self.changed(now, &aor, Package::Presence);
            self.tidy(&aor);
        }
    }

    /// Ends the subscriptions of the phones for whose user or From `is_removed` holds.
    pub fn reject_subscribers(
        &mut self,
        now: Instant,
        is_removed: impl Fn(Option<&UserId>, &str) -> bool,
    ) {
        let is_gone = |w: &Watcher| is_removed(w.dialog.user().as_ref(), w.dialog.remote());
        let gone = self.watchers.iter().filter(|(_, watcher)| is_gone(watcher));
        let gone: Vec<u32> = gone.map(|(index, _)| index).collect();
        for index in gone {
            self.revoke(now, index, EndReason::Rejected);
        }
    }

    /// Deletes the publications of a locked user, including those that a server has published for it.
    pub fn user_locked(&mut self, now: Instant, aor: &str) {
        let aor = self.name_of(aor);
        self.drop_publications(&aor);
        self.changed(now, &aor, Package::Presence);
        self.tidy(&aor);
    }

    pub(super) fn end_if_revoked(&mut self, now: Instant, index: u32) {
        if self.watchers.get(index).is_some_and(|watcher| self.is_revoked(watcher)) {
            self.revoke(now, index, EndReason::Rejected);
        }
    }

    pub(super) fn is_revoked(&self, watcher: &Watcher) -> bool {
        let (Some(revocation), Some(user)) = (&self.revocation, watcher.dialog.subscriber()) else {
            return false;
        };
        revocation.is_subscriber_revoked(user, watcher.password)
    }

    /// Whether the password of a request has been revoked since another shard has checked it.
    pub(super) fn is_sender_revoked(&self, ask: &Ask) -> bool {
        let (Some(revocation), Some(sender), Some(password)) =
            (&self.revocation, &ask.sender, ask.password)
        else {
            return false;
        };
        revocation.is_password_revoked(sender, password)
    }

    /// Whether a document about `aor` was published with a revoked password. The publisher has this
    /// address, or the first address of its owner.
    pub(super) fn is_publisher_revoked(&self, aor: &str, password: Option<PasswordId>) -> bool {
        let (Some(revocation), Some(password)) = (&self.revocation, password) else { return false };
        revocation.is_password_revoked(aor, password)
            && revocation.is_password_revoked(self.rulebook.main_address(aor), password)
    }

    /// Binds a subscription that records no password to the current password of its user, so that the
    /// next change ends it. Rows of earlier releases record none.
    pub(super) fn bind_to_current_password(&mut self, index: u32) {
        if let (Some(revocation), Some(watcher)) = (&self.revocation, self.watchers.get_mut(index))
            && watcher.password.is_none()
        {
            let user = watcher.dialog.subscriber();
            watcher.password = user.and_then(|user| revocation.current_password(user));
        }
    }
}
