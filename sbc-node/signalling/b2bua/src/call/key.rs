//! The keys by which a shard finds calls, dialogs and subscriptions, and the kinds of their timers.

use crate::call_id::CallId;
use crate::media::Side;

/// Finds a call in its shard's table. It is invalid once the call is gone, even if the
/// slot is reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct CallKey {
    pub(crate) index: u32,
    pub(crate) id: CallId,
}

impl CallKey {
    pub fn id(self) -> CallId {
        self.id
    }
}

/// The part that a user's phone has in a call.
#[derive(Clone, Copy, Debug)]
pub enum PhoneParty {
    Leg(Side),
    /// The phone is being called.
    Called,
}

/// The call and the dialog that a local tag belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DialogRef {
    pub(crate) call: CallKey,
    pub(crate) side: Side,
    /// Number of the fork while the call is being set up; 0 afterwards.
    pub(crate) fork: u8,
}

/// The fork number of an early dialog that ended while the call goes on, because another fork or
/// another target took its place. BYE and an outstanding PRACK still succeed there; other requests
/// get 481.
pub(crate) const FORK_OVER: u8 = u8::MAX;

/// The key of a subscription. It is invalid once the subscription is gone, even if the slot is
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SubKey {
    pub index: u32,
    pub number: u32,
}

/// The purpose of a call's timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallTimer {
    /// Attempt n had no provisional response, or no final one, in time.
    Attempt(u16),
    /// The target of a transfer may be called again.
    Pause,
    /// A dialog or an exchange has reached a deadline.
    Dialogs,
    Duration,
    /// A transfer has waited too long for a leg or for the answers to its re-INVITEs.
    Transfer,
    /// The announcement before a refusal has lasted too long.
    Announcement,
    /// A side has not sent the next DTMF digit that an application waits for.
    Gather(Side),
    /// A BYE has waited long enough for DTMF.
    HeldBye,
    /// The recording file or a recorder has reached a deadline.
    Recording,
    /// The expiry of a subscription, not of a call. The key holds the subscription's index and
    /// number.
    Subscription,
}
