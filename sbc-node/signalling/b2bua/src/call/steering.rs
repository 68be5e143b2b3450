//! A service that steers a call: it names the targets round by round, and learns how each round has failed.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use crate::sip::Message;
use crate::user_id::UserId;

/// The decisions of a service about one call, in the name of one user. The call owns it, and does not replicate it.
pub trait Steering: Debug + Send {
    /// No target of the last [`SteeringStep::Ring`] has answered.
    fn next_step(&mut self, unix_ms: u64, result: RoundResult) -> SteeringStep;
}

/// The party in whose name a call is steered. Its routes and limits apply to the targets, and it pays for them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SteeredSide {
    /// The user that has dialled the call.
    Caller,
    /// A user whose phones are about to ring.
    Callee,
}

/// A URI to call, or the contact of a phone of the callee.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SteeringTarget {
    pub uri: Box<str>,
    /// In thousandths.
    pub q: u16,
}

/// Targets are listed with the highest `q` first.
#[derive(Debug)]
pub enum SteeringStep {
    /// Calls the targets at once. Several ring like the members of a ring group, unless all are the callee's phones.
    Ring {
        targets: Vec<SteeringTarget>,
        /// It shortens the configured ring time, and includes the time at which a target forwards the call.
        timeout: Option<Duration>,
        follows_redirects: bool,
    },
    /// Answers with 301 or 302. If the caller may not get these targets, the B2BUA calls them itself.
    Redirect { targets: Vec<SteeringTarget>, is_permanent: bool },
    /// An empty reason stands for the usual phrase.
    Reject { status: u16, reason: Box<str> },
    /// The caller gets the best failure of all rounds.
    GiveUp,
}

/// The best failure of one [`SteeringStep::Ring`].
#[derive(Debug)]
pub enum RoundResult {
    TimedOut,
    /// A 3xx that was not followed, with its contacts.
    Redirected(Vec<SteeringTarget>),
    Failed(u16),
}

/// The first decision of a service, and the state for its further ones.
pub(crate) type SteeringStart = (Box<dyn Steering>, SteeringStep);

/// A steering that is under way.
#[derive(Debug)]
pub(crate) struct ActiveSteering {
    pub(crate) steering: Box<dyn Steering>,
    /// `Some` until the first round begins.
    pub(crate) first_step: Option<SteeringStep>,
    pub(crate) side: SteeredSide,
    /// By its main address.
    pub(crate) user: UserId,
    /// The contacts of a callee's phones.
    pub(crate) phones: Vec<SteeringTarget>,
    /// The contacts that targets have named in a 3xx.
    pub(crate) learned: Vec<Box<str>>,
    /// The reason in the Diversion header for the next targets (RFC 5806 §4).
    pub(crate) reason: &'static str,
    pub(crate) round: SteeredRound,
    /// The INVITE for the latest target of a caller.
    pub(crate) dialled: Option<Message>,
}

/// The terms of the targets that are being tried.
#[derive(Debug, Default)]
pub(crate) struct SteeredRound {
    pub(crate) until: Option<Instant>,
    pub(crate) keeps_redirects: bool,
    /// The phones of the callee that ring, all at once; `None` if they ring as without a steering.
    pub(crate) phones: Option<Vec<Box<str>>>,
    /// The permits and the fraud profile entries of the call that stay until the round is over.
    pub(crate) held_permits: usize,
    pub(crate) held_fraud_entries: usize,
}
