//! The signs of life that a call owes after an outage or a takeover, as data. `calls/silence.rs` and
//! `calls/first_media.rs` have the rules.

use std::time::Instant;

/// The state of a call that is not known to be up any more.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Silence {
    pub(crate) began: Instant,
    /// Of sides A and B.
    pub(crate) sides: [Liveness; 2],
    /// The next look at the relay's counters, besides those after events.
    pub(crate) check_at: Option<Instant>,
    /// The silent sides have been sent a session refresh.
    pub(crate) is_probed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// The relay had counted these packets of the side before.
    Silent {
        packets: u64,
    },
    Alive,
}

/// The wait of a call for its first media on this node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MediaWait {
    pub(crate) began: Instant,
    /// The relay's count of the peers' packets at the takeover.
    pub(crate) packets: u64,
    /// The next look at the relay's counters.
    pub(crate) check_at: Instant,
}
