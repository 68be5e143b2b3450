//! The core as the process sees it: the methods of [`ShardCore`].

use std::time::Instant;

use bytes::Bytes;

use super::guarded::accepts_data;
use super::own_requests::OwnCx;
use super::{Core, Registrant};
use crate::b2bua::{Accounts, CallViews, Cx, census, internal_call_id, served, summarise};
use crate::call_id::CallId;
use crate::consult::Payer;
use crate::contract::{
    CacheStats, CallSummary, Census, Control, Dial, HandOverRound, Input, InternalCall, NotDialled,
    Obstacle, Output, ShardCore, Stats, WallClock,
};
use crate::guard::Verdict;
use crate::ids::ShardHint;
use crate::media::Anchor;
use crate::net::{Flow, INTERNAL, InterfaceId};
use crate::presence::{Mwi, PresenceUpdate, StoredMessage};
use crate::proxy::Proxy;
use crate::registrar::Registrar;
use crate::routing::Routing;
use crate::user_id::UserId;
use crate::{presence, transaction};

impl ShardCore for Core {
    fn handle(&mut self, now: Instant, input: Input, anchor: &mut dyn Anchor) {
        Core::handle(self, now, input, anchor);
    }

    fn handle_batch(
        &mut self,
        now: Instant,
        messages: &mut Vec<(Flow, Bytes)>,
        anchor: &mut dyn Anchor,
    ) {
        self.handle_messages(now, messages.drain(..), anchor);
    }

    fn poll(&mut self) -> Option<Output> {
        Core::poll(self)
    }

    fn deadline(&self) -> Option<Instant> {
        Core::deadline(self)
    }

    fn hint_at(&self, flow: &Flow, message: &[u8]) -> ShardHint {
        match &self.proxy {
            Some(proxy) if proxy.serves(flow) => self.env.config.hint_key.of_proxied(message),
            Some(_) | None => self.hint(message),
        }
    }

    fn accepts_data(&self, now: Instant, flow: &Flow) -> bool {
        accepts_data(&self.env, now, flow)
    }

    fn accepts_connection(&self, now: Instant, flow: &Flow) -> bool {
        let env = &self.env;
        let Some(guard) = &env.config.guard else { return true };
        let secure = flow.transport.is_secure();
        let trunk = || env.routing.identify(flow).is_some_and(|trunk| !trunk.is_open());
        accepts_data(env, now, flow)
            && (!secure || guard.handshake(now, flow, trunk) == Verdict::Pass)
    }

    fn follow_clock(&mut self, reading: WallClock) {
        let Some(step) = self.env.clock.follow(reading) else { return };
        self.calls.step_clock(step);
        self.calls.relays.subscriptions.step_clock(step);
        self.users.cache.renewals.proofs.clear();
        if let Some(registrar) = &mut self.users.registrar {
            registrar.step_clock(|time_ms| step.apply(time_ms));
        }
        if let Some(presence) = &mut self.users.presence {
            presence.step_clock(|time_ms| step.apply(time_ms));
        }
    }

    fn shard_of_aor(&self, aor: &str) -> u32 {
        let hint = self.env.txn.ids_ref().hints().hash(aor.to_ascii_lowercase().as_bytes());
        hint.shard(self.env.node.shards())
    }

    fn owns_aor(&self, aor: &str) -> bool {
        self.shard_of_aor(aor) == self.env.node.shard()
    }

    fn is_idle(&self) -> bool {
        Core::is_idle(self)
    }

    fn stats(&self) -> Stats {
        let calls = self.calls.len().max(usize::from(self.env.node.has_waiting_messages()));
        let proxy = self.proxy.as_deref().map(Proxy::stats).unwrap_or_default();
        Stats { calls: calls as u64, proxy, ..self.env.stats }
    }

    fn cache_stats(&self) -> CacheStats {
        self.users.cache.stats
    }

    fn presence_stats(&self) -> presence::Stats {
        self.users.presence.as_ref().map(|p| p.stats()).unwrap_or_default()
    }

    fn transaction_stats(&self) -> transaction::Stats {
        self.env.txn.stats()
    }

    fn calls(&self) -> Box<dyn Iterator<Item = CallSummary> + '_> {
        Box::new(self.calls.iter().map(summarise))
    }

    fn census(&self) -> Census {
        census(&self.calls, &self.env)
    }

    fn call(&self, id: CallId) -> Option<CallSummary> {
        self.calls.find(id).map(summarise)
    }

    fn control(
        &mut self,
        now: Instant,
        anchor: &mut dyn Anchor,
        call: CallId,
        control: &Control,
    ) -> Result<(), Obstacle> {
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        let result = self.calls.control(&mut cx, call, control);
        self.settle(now, anchor);
        result
    }

    fn dial(
        &mut self,
        now: Instant,
        anchor: &mut dyn Anchor,
        dial: &Dial,
    ) -> Result<CallId, NotDialled> {
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        let result = self.calls.dial(&mut cx, dial);
        self.settle(now, anchor);
        result
    }

    fn hand_over(
        &mut self,
        now: Instant,
        anchor: &mut dyn Anchor,
        groups: &[u32],
        round: HandOverRound,
    ) -> usize {
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        let waiting = self.calls.hand_over(&mut cx, groups, round);
        self.settle(now, anchor);
        waiting
    }

    fn interface_used(&self, interface: InterfaceId, until_ms: u64) -> bool {
        self.calls.relays.subscriptions.uses(interface, until_ms)
            || self.calls.iter().any(|call| call.uses(interface, until_ms))
    }

    fn registrar(&mut self) -> Option<&mut Registrar> {
        self.users.registrar.as_mut()
    }

    fn routing(&mut self) -> &mut Routing {
        &mut self.env.routing
    }

    fn probe_now(&mut self, now: Instant, trunk: &str) -> bool {
        let mut cx = OwnCx::new(&mut self.env, now);
        self.prober.as_mut().is_some_and(|prober| prober.probe_now(&mut cx, trunk))
    }

    fn registrations_leaving(&self) -> usize {
        self.registrant.as_ref().map_or(0, Registrant::leaving)
    }

    fn set_waiting(&mut self, now: Instant, anchor: &mut dyn Anchor, aor: &str, waiting: Mwi) {
        let mut cx = Cx { now, env: &mut self.env, users: &mut self.users, anchor };
        served::send_update(&mut cx, aor, PresenceUpdate::Mwi(waiting));
        self.settle(now, anchor);
    }

    fn count_messages(&self, is_wanted: &dyn Fn(&str, &StoredMessage) -> bool) -> usize {
        self.users.presence.as_ref().map_or(0, |presence| presence.find_messages(is_wanted).len())
    }

    fn erase_messages(
        &mut self,
        now: Instant,
        anchor: &mut dyn Anchor,
        is_wanted: &dyn Fn(&str, &StoredMessage) -> bool,
    ) -> usize {
        let Some(presence) = &mut self.users.presence else { return 0 };
        let found = presence.find_messages(is_wanted);
        for (aor, id) in &found {
            presence.drop_message(aor, *id);
        }
        self.settle(now, anchor);
        found.len()
    }

    fn calling_party(&self, trunk: &str, user: Option<&UserId>, from: &str) -> Payer {
        let registrar = self.env.config.registrar.as_ref().zip(self.users.registrar.as_ref());
        Accounts { table: self.env.routing.table(), registrar }.of_record(trunk, user, from)
    }

    fn is_terminating(&self, [from, to]: [&str; 2]) -> bool {
        let depth = |name: &str| {
            let trunk = self.env.routing.table().trunk_of_call(name);
            trunk.map_or((false, false), |trunk| (trunk.config.users, trunk.config.trusted))
        };
        depth(to) > depth(from)
    }

    fn name_internal_call(&mut self) -> Option<InternalCall> {
        let hint = rand::Rng::next_u32(self.env.txn.ids().rng());
        self.name_internal_call_at(hint)
    }

    fn name_internal_call_at(&mut self, shard: u32) -> Option<InternalCall> {
        let mut interfaces = self.env.config.interfaces.iter();
        let interface = interfaces.find(|it| it.listeners.iter().any(|l| l.local == INTERNAL))?.id;
        let ids = self.env.txn.ids();
        let hint = ShardHint(shard);
        let call_id = ids.call_id(hint).as_str().to_owned();
        let id = internal_call_id(ids.hints(), &call_id);
        Some(InternalCall { shard: hint.shard(self.env.node.shards()), interface, call_id, id })
    }
}
