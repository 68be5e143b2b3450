//! A subscription in the replicated state: plain data, enough for any node to carry on both
//! dialogs.

use super::ReplicatedLeg;
use crate::ids;
use crate::registrar::PasswordId;

/// A subscription as it is replicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicatedSubscription {
    /// The shard hash that its tags and branches carry.
    pub shard_hash: u32,
    /// The dialog with the subscriber, and that with the notifier.
    pub a: ReplicatedLeg,
    pub b: ReplicatedLeg,
    /// The password of the subscribing user; `None` for other subscribers, and in rows of earlier releases.
    pub password: Option<PasswordId>,
    /// The times of its write and of its expiry, in Unix milliseconds.
    pub written_ms: u64,
    pub until_ms: u64,
}

impl ReplicatedSubscription {
    /// The name under which the subscription is stored. It can be derived from either of our tags.
    pub fn name(&self) -> &str {
        Self::name_of(&self.a.dialog.local_tag).unwrap_or("")
    }

    /// The name of the subscription that a request belongs to by its To tag; `None` if we did not
    /// make the tag.
    pub fn name_of(to_tag: &str) -> Option<&str> {
        ids::shared_part(to_tag)
    }
}
