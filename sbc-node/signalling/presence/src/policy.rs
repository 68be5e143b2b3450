//! The configuration of BLF, presence and stored messages.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;

use super::rules::Handling;

/// The settings of BLF, presence and stored messages. Limits of a table are those of one shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Shortest lifetime of a subscription or publication in seconds; a shorter one, except 0, gets
    /// 423.
    pub expires_min: u32,
    /// The lifetime for requests without Expires.
    pub expires_default: u32,
    /// Longest lifetime; a longer one is reduced to it.
    pub expires_max: u32,
    pub subscriptions_max: usize,
    /// Subscriptions to one user.
    pub watchers_max: usize,
    /// New subscriptions per second; further ones get 503 with a Retry-After that differs from phone
    /// to phone.
    pub subscriptions_per_s: u32,
    /// Whether watchers see whom a user talks to.
    pub show_parties: bool,
    /// Whether users of one domain may watch those of others.
    pub across_domains: bool,
    /// Domains that documents may name. Any other host is replaced by the one that the watcher knows.
    pub public_domains: Arc<[Box<str>]>,
    /// Largest published document, in bytes.
    pub document_max: usize,
    /// Devices of one user that may publish at a time.
    pub publications_max: usize,
    pub messages: MessagePolicy,
    /// The members of each list, by the address of the list.
    pub lists: Arc<Lists>,
    /// The treatment of the watchers of a user without presence rules; `None` turns all rules off.
    pub without_rules: Option<Handling>,
    /// Whether other nodes get the state of this one; false on a node without a cluster.
    pub replicated: bool,
}

/// The members of lists, by the address of the list.
pub type Lists = HashMap<Box<str>, Vec<Box<str>>>;

/// Limits of stored messages. `count` 0 stores none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MessagePolicy {
    /// For one user.
    pub count: usize,
    /// Bytes of all messages of one user.
    pub bytes: usize,
    pub age: Duration,
    /// Bytes of all users.
    pub bytes_in_all: usize,
}

impl Default for MessagePolicy {
    fn default() -> Self {
        MessagePolicy {
            count: 50,
            bytes: 65_536,
            age: Duration::from_secs(7 * 24 * 3_600),
            bytes_in_all: 64 << 20,
        }
    }
}

impl Default for Policy {
    fn default() -> Self {
        Policy {
            expires_min: 60,
            expires_default: 3_600,
            expires_max: 3_600,
            subscriptions_max: 100_000,
            watchers_max: 200,
            subscriptions_per_s: 200,
            show_parties: true,
            across_domains: false,
            public_domains: Arc::default(),
            document_max: 16_384,
            publications_max: 8,
            messages: MessagePolicy::default(),
            lists: Arc::default(),
            without_rules: None,
            replicated: false,
        }
    }
}
