//! Counters of one shard's calls. The edge turns them into metrics.

use crate::fleet::SealFault;
use crate::sip::Defect;
use crate::{ProxyStats, RecordingStats};

/// Counters since the shard started, and a few gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Calls in the table now (gauge), whatever their phase.
    pub calls: u64,
    /// Calls answered and not ended (gauge).
    pub calls_up: u64,
    /// INVITEs that became a call.
    pub attempts: u64,
    pub answered: u64,
    /// INVITEs refused before a call existed.
    pub refused: u64,
    /// INVITEs answered with their targets in a 302.
    pub redirected: u64,
    /// Calls that ended after they were answered.
    pub completed: u64,
    /// Calls that ended without an answer.
    pub failed: u64,
    /// Times that a call went on to another target.
    pub failovers: u64,
    /// 2xx relayed although their dialog was not committed in time.
    pub unreplicated: u64,
    /// REGISTERs that got 200 although their bindings were not committed in time.
    pub registers_unreplicated: u64,
    /// Unanswered calls that were too large to be replicated.
    pub early_too_large: u64,
    pub media_timeouts: u64,
    /// Errors of the media anchor that could not be reported in a SIP response.
    pub media_errors: u64,
    /// Offers that got no further codecs, because the relay had no capacity for transcoding.
    pub transcoding_limited: u64,
    /// DTMF digits that did not reach a side, because too many waited or the side could not be
    /// reached.
    pub digits_dropped: u64,
    pub session_timeouts: u64,
    pub no_ack: u64,
    /// 2xx of forks that lost, or for calls that no longer exist.
    pub stray_answers: u64,
    /// Subscriptions outside calls in memory (gauge). Silent ones may have only their row.
    pub subscriptions: u64,
    /// Subscriptions refused because there are too many, of the shard or of one user.
    pub subscriptions_refused: u64,
    /// Subscriptions that ended because nobody renewed them.
    pub subscriptions_expired: u64,
    /// Subscriptions that this node knew only from the replicated state when a request came for them.
    pub subscriptions_adopted: u64,
    /// Requests outside dialogs that were forwarded.
    pub relayed: u64,
    /// Requests for dialogs that we do not know (481).
    pub unknown_dialogs: u64,
    /// In-dialog requests that got 500 because nothing had answered them. Each one is a bug.
    pub unanswered: u64,
    /// Broken invariants. Each one has ended its call.
    pub bugs: u64,
    /// Unreadable messages, answered (400 and the like) or dropped, in the order of
    /// [`Defect::ALL`].
    pub malformed: [u64; Defect::ALL.len()],
    /// Dropped datagrams of a fleet's link, in the order of [`SealFault::ALL`].
    pub seal_faults: [u64; SealFault::ALL.len()],
    /// Requests of phones refused because the external user directory did not answer.
    pub unasked: u64,
    /// Calls that went on without external services, because too many calls were waiting for them.
    pub unconsulted: u64,
    /// STUN responses that match no keepalive, or come from another address than it went to.
    pub stray_stun: u64,
    /// Messages dropped unanswered.
    pub dropped: u64,
    /// Our responses whose transaction no longer existed.
    pub late_responses: u64,
    /// In-dialog challenges from an address outside the trunk, which got no credentials.
    pub credentials_withheld: u64,
    /// Calls taken over from other nodes.
    pub adopted: u64,
    /// Calls and subscriptions that ended at a takeover: their interface or address is not here.
    pub adopt_failed: u64,
    /// Legs of adopted calls that accepted our addresses by re-INVITE, and final responses that
    /// refused them. A refused re-INVITE is repeated while the call lives.
    pub legs_moved: u64,
    pub move_refusals: u64,
    /// Legs that lost their connection and found another.
    pub legs_rebound: u64,
    pub recording: RecordingStats,
    pub proxy: ProxyStats,
}

impl Stats {
    pub fn malformed(&mut self, defect: Defect) {
        if let Some(count) = self.malformed.get_mut(defect as usize) {
            *count += 1;
        }
    }
}

/// Counters of the registration cache since the shard started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheStats {
    /// REGISTERs forwarded to the core, not counting retries.
    pub forwarded: u64,
    /// Refreshes answered here.
    pub absorbed: u64,
    /// REGISTERs that no registrar of the core answered.
    pub unanswered: u64,
    /// Unanswered refreshes that were granted because the core still holds the contact.
    pub bridged: u64,
    /// Contacts removed from the core after their binding ended here.
    pub withdrawn: u64,
    /// Removals that the core refused.
    pub withdraw_refused: u64,
}
