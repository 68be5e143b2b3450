//! The functions of a shard that a service may use. None of them changes a call.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::view::{IncomingInvite, ServedCall};
use crate::accounts::Accounts;
use crate::call::CallKey;
use crate::call_id::CallId;
use crate::contract::{Config, Event, WallClock, WatchReport};
use crate::media::Side;
use crate::presence::Presence;
use crate::registrar::Registrar;
use crate::routing::Trunk;
use crate::transaction::ClientId;
use crate::user_id::UserId;

/// The shard, as a service sees it while one input is handled.
pub trait ServiceContext {
    fn now(&self) -> Instant;
    fn unix_ms(&self) -> u64;
    /// The shard's clock, as read now.
    fn clock(&self) -> WallClock;
    fn config(&self) -> &Arc<Config>;

    /// Sends a report to the service's component.
    fn report(&mut self, report: WatchReport);
    fn raise(&mut self, event: Event);
    /// Runs [`after_event`](super::CallService::after_event) for another call of this shard, once the current input
    /// is handled. Nothing happens if the shard has no such call.
    fn revisit(&mut self, call: CallId);
    /// Whether an emergency service is a party of the call.
    fn is_emergency(&self, call: ServedCall<'_>) -> bool;
    /// Whether this node takes a further call, and its workers have the time to mix audio for it.
    fn has_room_for_mixing(&self) -> bool;

    /// Whether no majority of the cluster confirms this node, so that it cannot write rows.
    fn lacks_majority(&self) -> bool;
    /// Whether the floating addresses of this group are on their way to another node.
    fn is_moving(&self, address_group: u32) -> bool;
    /// Whether another node may continue a call that has ended here.
    fn may_have_moved(&self, call: ServedCall<'_>) -> bool;

    /// The call and the side of the live dialog in which this is our tag.
    fn dialog(&self, local_tag: &str) -> Option<(CallKey, Side)>;
    /// Whether one of our requests has no final response yet.
    fn is_pending(&mut self, request: ClientId) -> bool;
    /// The round-trip estimate T1 (RFC 3261 §17.1.1.1).
    fn t1(&self) -> Duration;
    /// The announcement that the caller's trunk or route has for a refusal with this status.
    fn announcement(&self, call: ServedCall<'_>, status: u16) -> Option<Arc<str>>;

    /// The user that has sent an INVITE; `None` for the peer of a trunk.
    fn sender_of(&self, invite: IncomingInvite<'_>) -> Option<UserId>;
    /// The address of record that the Request-URI of an INVITE names, in the tenant of its sender.
    fn addressee_of(&self, invite: IncomingInvite<'_>) -> Option<String>;
    /// The users whose phones ring for a call, or wait for a service to let them ring.
    fn ringing_users(&self, call: ServedCall<'_>) -> Vec<UserId>;

    /// Whether this node can carry out a [`Dial`](super::Dial) now.
    fn can_dial(&self) -> bool;
    /// Whether the routes let `owner` call an address that is no emergency number, group or queue.
    fn may_dial(&mut self, owner: &UserId, to: &str) -> bool;
    /// The trunk by whose routes groups and queues make their calls.
    fn users_trunk(&self) -> Option<&Arc<Trunk>>;
    /// Whether a script may choose other targets than the routes.
    fn is_routed_by_script(&self) -> bool;
    fn accounts(&self) -> Accounts<'_>;

    /// Whether this shard keeps the bindings of a user.
    fn owns_user(&self, aor: &str) -> bool;
    fn registrar(&self) -> Option<&Registrar>;
    fn presence(&self) -> Option<&Presence>;
    fn presence_mut(&mut self) -> Option<&mut Presence>;
}
