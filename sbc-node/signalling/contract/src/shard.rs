//! The methods by which the process drives and queries the core of a shard.

use std::time::Instant;

use bytes::Bytes;

use crate::call_id::CallId;
use crate::consult::Payer;
use crate::ids::ShardHint;
use crate::media::Anchor;
use crate::net::{Flow, InterfaceId};
use crate::presence::{Mwi, StoredMessage};
use crate::registrar::Registrar;
use crate::routing::Routing;
use crate::user_id::UserId;
use crate::{
    CacheStats, CallSummary, Census, Control, Dial, HandOverRound, Input, NotDialled, Obstacle,
    Output, Stats, WallClock, presence, transaction,
};

/// The core as the process holds it. Only the code that constructs it depends on `sbc-core`, so a change to
/// a call does not rebuild the edge, the store or management.
pub type DynCore = Box<dyn ShardCore>;

/// The names of a call that a peer inside the process is about to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InternalCall {
    /// The shard and the interface that must get its INVITE.
    pub shard: u32,
    pub interface: InterfaceId,
    /// The Call-ID of that INVITE, from which the call gets `id`.
    pub call_id: String,
    pub id: CallId,
}

/// The sans-IO machine of one shard. After each method that takes an [`Anchor`], drain
/// [`ShardCore::poll`], and then ask for [`ShardCore::deadline`].
pub trait ShardCore: Send {
    /// Handles one input. Drain [`ShardCore::poll`] afterwards.
    fn handle(&mut self, now: Instant, input: Input, anchor: &mut dyn Anchor);

    /// Handles messages that arrived together, in order, and leaves `messages` empty.
    fn handle_batch(
        &mut self,
        now: Instant,
        messages: &mut Vec<(Flow, Bytes)>,
        anchor: &mut dyn Anchor,
    );

    /// The next output, if any.
    fn poll(&mut self) -> Option<Output>;

    /// The time at which to call `handle(now, Input::Tick)`; may be a little early.
    fn deadline(&self) -> Option<Instant>;

    /// The hint of a raw SIP message or STUN response, which identifies its shard.
    fn hint_at(&self, flow: &Flow, message: &[u8]) -> ShardHint;

    /// Whether data from this flow may be processed. Ask this for every datagram, connection and
    /// stream message where it is received, before it is parsed or passed to its shard.
    fn accepts_data(&self, now: Instant, flow: &Flow) -> bool;

    /// Whether an accepted connection may stay; ask once for each.
    fn accepts_connection(&self, now: Instant, flow: &Flow) -> bool;

    /// Takes a reading of the time of day. If the clock has stepped, the times of calls,
    /// registrations and subscriptions step with it, so that their durations and lifetimes stay.
    fn follow_clock(&mut self, reading: WallClock);

    /// The shard that owns the bindings of an address of record (`user@domain`).
    fn shard_of_aor(&self, aor: &str) -> u32;

    /// Whether this shard owns the bindings of an address of record.
    fn owns_aor(&self, aor: &str) -> bool;

    /// Whether nothing is left: no call, no transaction, no timer, no output.
    fn is_idle(&self) -> bool;

    fn stats(&self) -> Stats;

    fn cache_stats(&self) -> CacheStats;

    /// Counters of BLF, presence and stored messages.
    fn presence_stats(&self) -> presence::Stats;

    fn transaction_stats(&self) -> transaction::Stats;

    /// Snapshots of all calls, in no particular order.
    fn calls(&self) -> Box<dyn Iterator<Item = CallSummary> + '_>;

    /// The ids of all calls, which cost much less than their snapshots.
    fn census(&self) -> Census;

    /// A snapshot of one call.
    fn call(&self, id: CallId) -> Option<CallSummary>;

    /// Changes a call that is up. Drain [`ShardCore::poll`] afterwards.
    ///
    /// # Errors
    /// The reason why the call cannot be changed now.
    fn control(
        &mut self,
        now: Instant,
        anchor: &mut dyn Anchor,
        call: CallId,
        control: &Control,
    ) -> Result<(), Obstacle>;

    /// Starts a call for a user, whose phones ring first.
    ///
    /// # Errors
    /// The reason why the call is not started.
    fn dial(
        &mut self,
        now: Instant,
        anchor: &mut dyn Anchor,
        dial: &Dial,
    ) -> Result<CallId, NotDialled>;

    /// Prepares the calls of address groups for a move: writes and suspends those that ring, and ends
    /// those that cannot move. Returns the number of calls that need another round. Drain
    /// [`ShardCore::poll`] afterwards. A [`Command::Group`] ends the move.
    fn hand_over(
        &mut self,
        now: Instant,
        anchor: &mut dyn Anchor,
        groups: &[u32],
        round: HandOverRound,
    ) -> usize;

    /// Whether a call or subscription that began before `until_ms` (Unix milliseconds) has a leg on an
    /// interface.
    fn interface_used(&self, interface: InterfaceId, until_ms: u64) -> bool;

    /// The shard's registrar; `None` if there is none. Changes made through it are replicated with
    /// the next tick at the latest.
    fn registrar(&mut self) -> Option<&mut Registrar>;

    /// The shard's routing: trunk states and counters.
    fn routing(&mut self) -> &mut Routing;

    /// Probes the peers of a trunk at once; `false` if this shard does not probe it.
    fn probe_now(&mut self, now: Instant, trunk: &str) -> bool;

    /// Number of registrations with trunks that are being withdrawn.
    fn registrations_leaving(&self) -> usize;

    /// Sets the MWI state of a user, whichever shard owns it.
    fn set_waiting(&mut self, now: Instant, anchor: &mut dyn Anchor, aor: &str, waiting: Mwi);

    /// The number of this shard's stored messages that `is_wanted` selects by user and content.
    fn count_messages(&self, is_wanted: &dyn Fn(&str, &StoredMessage) -> bool) -> usize;

    /// Deletes the messages that [`ShardCore::count_messages`] counts, and returns their number.
    fn erase_messages(
        &mut self,
        now: Instant,
        anchor: &mut dyn Anchor,
        is_wanted: &dyn Fn(&str, &StoredMessage) -> bool,
    ) -> usize;

    /// The calling party for the accounting record of a call from `trunk`, by the CDR's `user` and the user
    /// part of its From.
    fn calling_party(&self, trunk: &str, user: Option<&UserId>, from: &str) -> Payer;

    /// Whether a call between these trunks enters the operator's network, or reaches one of its users.
    fn is_terminating(&self, trunks: [&str; 2]) -> bool;

    /// `None` if the configuration has no internal interface.
    fn name_internal_call(&mut self) -> Option<InternalCall>;

    /// The same for a call on the shard with this index.
    fn name_internal_call_at(&mut self, shard: u32) -> Option<InternalCall>;
}
