//! The shard's side of [`ServiceContext`]. It stands here because its functions come from all layers.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::outbound;
use crate::accounts::Accounts;
use crate::call::{Attempt, CallKey, DialogRef, FORK_OVER, Setup, Step};
use crate::call_id::CallId;
use crate::contract::{Config, Event, WallClock, WatchReport};
use crate::env::Cx;
use crate::inbound::emergency::may_begin_call;
use crate::inbound::permission::first_trunk;
use crate::media::Side;
use crate::presence::Presence;
use crate::registrar::Registrar;
use crate::routing::Trunk;
use crate::script::Hook;
use crate::service::{IncomingInvite, ServedCall, ServiceContext};
use crate::setup::{announce, callback, users};
use crate::takeover::hand_over::group_of;
use crate::transaction::ClientId;
use crate::user_id::UserId;

impl ServiceContext for Cx<'_> {
    fn now(&self) -> Instant {
        self.now
    }

    fn unix_ms(&self) -> u64 {
        self.env.clock.unix_ms(self.now)
    }

    fn clock(&self) -> WallClock {
        WallClock { at: self.now, unix_ms: self.unix_ms(), ..self.env.clock }
    }

    fn config(&self) -> &Arc<Config> {
        &self.env.config
    }

    fn report(&mut self, report: WatchReport) {
        self.env.report_watched(report);
    }

    fn raise(&mut self, event: Event) {
        self.event(event);
    }

    fn revisit(&mut self, call: CallId) {
        self.env.transfers.push_back(Step::Revisit(call));
    }

    fn is_emergency(&self, call: ServedCall<'_>) -> bool {
        let call = call.0;
        call.callee().is_some_and(|b| outbound::is_emergency(self, call.facts, [call.a, b]))
    }

    fn has_room_for_mixing(&self) -> bool {
        let calls = usize::try_from(self.env.stats.calls).unwrap_or(usize::MAX);
        may_begin_call(self, calls, false) && self.anchor.can_transcode()
    }

    fn lacks_majority(&self) -> bool {
        self.env.node.lacks_majority()
    }

    fn is_moving(&self, address_group: u32) -> bool {
        self.env.node.groups.is_moving(address_group)
    }

    fn may_have_moved(&self, call: ServedCall<'_>) -> bool {
        call.0.may_have_moved(self)
    }

    fn dialog(&self, local_tag: &str) -> Option<(CallKey, Side)> {
        let DialogRef { call, side, fork } = self.env.dialogs.find(local_tag)?;
        (fork != FORK_OVER).then_some((call, side))
    }

    fn is_pending(&mut self, request: ClientId) -> bool {
        self.env.txn.request_of(request).is_some()
    }

    fn t1(&self) -> Duration {
        self.env.txn.config().timers.t1
    }

    fn announcement(&self, call: ServedCall<'_>, status: u16) -> Option<Arc<str>> {
        announce::announcement(self, &call.0.a.trunk, &call.billing().route, status)
    }

    fn sender_of(&self, IncomingInvite(candidate): IncomingInvite<'_>) -> Option<UserId> {
        if !candidate.sender.trunk.config.users {
            return None;
        }
        candidate.sender.owner(&candidate.named)
    }

    fn addressee_of(&self, IncomingInvite(candidate): IncomingInvite<'_>) -> Option<String> {
        let uri = candidate.named.request_uri().ok()?;
        let originator = candidate.originator();
        self.users.registrar.as_ref()?.user_at(originator.scope(self), &uri)
    }

    fn ringing_users(&self, call: ServedCall<'_>) -> Vec<UserId> {
        let Some(setup) = call.0.setup() else { return Vec::new() };
        setup.attempts().filter_map(|attempt| ringing_user(self, setup, attempt)).collect()
    }

    fn can_dial(&self) -> bool {
        callback::trunk_to_agents(self).is_some()
    }

    fn may_dial(&mut self, owner: &UserId, to: &str) -> bool {
        callback::may_call_back(self, owner, to)
    }

    fn users_trunk(&self) -> Option<&Arc<Trunk>> {
        first_trunk(self)
    }

    fn is_routed_by_script(&self) -> bool {
        self.env.script.as_ref().is_some_and(|script| script.has(Hook::Request))
    }

    fn accounts(&self) -> Accounts<'_> {
        let registrar = self.env.config.registrar.as_ref().zip(self.users.registrar.as_ref());
        Accounts { table: self.env.routing.table(), registrar }
    }

    fn owns_user(&self, aor: &str) -> bool {
        users::owner(self, aor) == self.env.node.shard()
    }

    fn registrar(&self) -> Option<&Registrar> {
        self.users.registrar.as_ref()
    }

    fn presence(&self) -> Option<&Presence> {
        self.users.presence.as_ref()
    }

    fn presence_mut(&mut self) -> Option<&mut Presence> {
        self.users.presence.as_mut()
    }
}

/// The user whose phones an attempt rings, or is about to.
fn ringing_user(cx: &Cx<'_>, setup: &Setup, attempt: &Attempt) -> Option<UserId> {
    if let Some(user) = attempt.called_user() {
        return Some(user.clone());
    }
    // The attempt still looks for the user's contacts, or goes to the peer of a trunk.
    if attempt.contact.is_none() && !attempt.has_asked_service {
        return None;
    }
    let plan = &setup.search.plan;
    users::callee(cx, setup.invite(), plan, plan.targets.get(attempt.hop)?)
}

impl ServedCall<'_> {
    /// Whether a transfer or an offer is under way.
    pub fn is_changing(self) -> bool {
        self.0.is_changing()
    }

    /// The group of floating addresses with which the call moves between nodes; 0 if it has none.
    pub fn address_group(self) -> u32 {
        group_of(self.0)
    }
}
