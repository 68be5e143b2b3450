//! Counters of one shard's BLF, presence and stored messages. The edge turns them into metrics.

/// Counters since the shard started, and a few gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Subscriptions that this node serves now (gauge).
    pub subscriptions: u64,
    /// Subscriptions refused because there were too many, in the table or per second.
    pub subscriptions_refused: u64,
    /// Subscriptions that nobody renewed in time.
    pub subscriptions_expired: u64,
    /// Subscriptions that ended because the phone did not take a NOTIFY.
    pub subscriptions_lost: u64,
    /// Subscriptions taken over from other nodes.
    pub subscriptions_adopted: u64,
    pub notifies: u64,
    /// Changes by DND and forwarding keys that were unreadable or refused.
    pub keys_refused: u64,
    /// Documents of devices (gauge).
    pub publications: u64,
    /// Published documents refused: unreadable, too large or too many.
    pub publications_refused: u64,
    /// Messages that wait for their user (gauge).
    pub messages: u64,
    pub messages_kept: u64,
    pub messages_delivered: u64,
    /// Messages refused because too many wait.
    pub messages_refused: u64,
    /// Messages dropped because their user did not come back in time or the phone refused them.
    pub messages_dropped: u64,
}
