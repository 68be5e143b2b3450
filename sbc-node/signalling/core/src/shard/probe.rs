//! Watches the peers of trunks: resolves them, and probes them with OPTIONS (RFC 3261 §11) if the
//! trunk wants that. One shard of a node does this for all shards: they share the addresses and the
//! health through the routing table.
//!
//! Thresholds and state are in `routing/health.rs`. A server is alive if it answers with anything but
//! 408 or 503, and a peer is if any of its servers is. The servers are probed one after the other, and
//! probes are spread over their interval, so that a thousand trunks cause no burst.
//!
//! ```text
//! Waiting ── due ──▶ Resolving ── targets ──▶ Sent ── no target is left ──▶ Waiting
//!    ▲                   └── no probes, or not yet ──────────────────────────┘
//! ```

use std::collections::VecDeque;
use std::fmt::Write;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashSet;
use slab::Slab;

use super::own_requests::OwnCx;
use crate::b2bua::{Purpose, begin_own_request, contact_host, finish_local, our_contact};
use crate::contract::{Destination, Event, Output, ResolveError, ResolveId};
use crate::ids::ShardHint;
use crate::net::Target;
use crate::routing::{Health, HealthChange, PeerProblem, ProbePolicy, Trunk};
use crate::servers::Server;
use crate::sip::{HeaderName, Method};
use crate::timer::{TimerKey, TimerWheel};
use crate::transaction::{ClientRequest, Large};

#[derive(Debug)]
enum State {
    Waiting,
    Resolving,
    /// The probe went to `target` from an address of `group`; `rest` are the servers still to probe.
    /// `problem` is the reason why no earlier server of this round answered; `None` once one has.
    Sent {
        target: Target,
        group: u32,
        rest: Vec<Target>,
        problem: Option<PeerProblem>,
    },
}

/// One peer of one trunk.
#[derive(Debug)]
struct Probe {
    trunk: Arc<Trunk>,
    peer: usize,
    /// The epoch in which it was added. Responses for an earlier holder of its index are ignored.
    epoch: u32,
    /// `None` if the peer is only resolved.
    policy: Option<ProbePolicy>,
    /// The first probe comes after this time.
    begins: Instant,
    state: State,
    timer: Option<TimerKey>,
    /// The health of each server. Those that the name no longer lists are removed.
    servers: Vec<(Target, Health)>,
}

impl Probe {
    /// Whether its peer is resolved and probed in the same way in a newer form of its trunk.
    fn fits(&self, trunk: &Trunk) -> bool {
        let (old, new) = (&self.trunk.config, &trunk.config);
        old.name == new.name
            && old.peers.get(self.peer) == new.peers.get(self.peer)
            && old.interface == new.interface
            && old.probe == new.probe
            && old.sources.is_empty() == new.sources.is_empty()
            && old.outbound_only == new.outbound_only
            && !new.users
    }
}

/// Watches the trunks of a node. Its outputs are [`Output::Resolve`] and [`Event::Peer`].
#[derive(Debug)]
pub(crate) struct Prober {
    hint: ShardHint,
    probes: Slab<Probe>,
    wheel: TimerWheel<u32>,
    /// Counts the configurations.
    epoch: u32,
    outputs: VecDeque<Output>,
}

/// Marks a resolution id as the prober's. The ids of calls are small numbers.
const RESOLVE: u64 = 1 << 63;
const EPOCH: u32 = (1 << 29) - 1;
/// The interval at which a name that is not probed is resolved. The edge caches it for its TTL.
const RESOLVE_EVERY: Duration = Duration::from_secs(30);
/// The delay before a name that did not resolve is tried again.
const RESOLVE_AGAIN: Duration = Duration::from_secs(3);
/// The first resolutions are spread over this time, multiplied by the number of peers.
const SPREAD: Duration = Duration::from_millis(1);
/// Maximum number of servers of one peer that are probed.
const SERVERS_MAX: usize = 8;

/// Whether a probe needs a connection from a floating address that another node holds. That node passes
/// on the responses to datagrams, but it cannot do so for a connection.
fn needs_address_of_other_node(cx: &OwnCx<'_>, trunk: &Trunk, target: &Target) -> bool {
    let Some(interface) = cx.interface_of(trunk) else {
        return false;
    };
    target.transport.is_reliable()
        && interface
            .listener_for(target)
            .is_some_and(|source| interface.elsewhere.has(source.group))
}

impl Prober {
    /// A prober for the shard `hint`, with nothing to probe yet.
    pub(crate) fn new(now: Instant, hint: ShardHint) -> Self {
        Prober {
            hint,
            probes: Slab::new(),
            wheel: TimerWheel::new(now),
            epoch: 0,
            outputs: VecDeque::new(),
        }
    }

    /// Starts watching the trunks of the routing table. Their names are resolved at once, because
    /// requests of trunks are recognised by these addresses. The first probes are spread over one
    /// interval. An unchanged peer keeps its schedule and its open probe, however often other
    /// trunks change.
    pub(crate) fn configure(&mut self, cx: &mut OwnCx<'_>) {
        self.epoch = self.epoch.wrapping_add(1) & EPOCH;
        let table = cx.routing.table().clone();
        let mut kept = HashSet::new();
        self.probes.retain(|_, probe| {
            let Some(trunk) = table.trunk(probe.trunk.id).filter(|trunk| probe.fits(trunk)) else {
                if let Some(timer) = probe.timer {
                    self.wheel.cancel(timer);
                }
                return false;
            };
            probe.trunk = trunk.clone();
            kept.insert((trunk.id, probe.peer))
        });
        let mut added = 0_u32;
        for trunk in table.trunks().filter(|trunk| !trunk.config.users) {
            let peers = 0..trunk.config.peers.len();
            for peer in peers.filter(|peer| !kept.contains(&(trunk.id, *peer))) {
                let policy = trunk.config.probe;
                let first = policy.map_or(Duration::ZERO, |p| cx.random_below(p.interval));
                let index = self.probes.insert(Probe {
                    trunk: trunk.clone(),
                    peer,
                    epoch: self.epoch,
                    policy,
                    begins: cx.now + first,
                    state: State::Waiting,
                    timer: None,
                    servers: Vec::new(),
                });
                added = added.saturating_add(1);
                let spread = cx.random_below(SPREAD.saturating_mul(added));
                self.wait(cx, index, spread);
            }
        }
    }

    /// Starts the probes that are due.
    pub(crate) fn handle_tick(&mut self, cx: &mut OwnCx<'_>) {
        while let Some((_, index)) = self.wheel.pop(cx.now) {
            let index = index as usize;
            if let Some(probe) = self.probes.get_mut(index) {
                probe.timer = None;
            }
            self.start(index);
        }
    }

    /// Probes all peers of a trunk now; `false` if the trunk is unknown or not probed.
    pub(crate) fn probe_now(&mut self, cx: &mut OwnCx<'_>, trunk: &str) -> bool {
        let Some(id) = cx.routing.table().trunk_by_name(trunk).map(|t| t.id) else { return false };
        let probed = self.probes.iter().filter(|(_, p)| p.trunk.id == id && p.policy.is_some());
        let found: Vec<usize> = probed.map(|(index, _)| index).collect();
        for &index in &found {
            let Some(probe) = self.probes.get_mut(index) else { continue };
            probe.begins = cx.now;
            if let Some(timer) = probe.timer.take() {
                self.wheel.cancel(timer);
                self.start(index);
            }
        }
        !found.is_empty()
    }

    /// Handles the answer to a resolution; `false` if it does not belong to the prober.
    pub(crate) fn resolved(
        &mut self,
        cx: &mut OwnCx<'_>,
        id: ResolveId,
        result: &Result<Vec<Target>, ResolveError>,
    ) -> bool {
        if id.0 & RESOLVE == 0 {
            return false;
        }
        let Some(index) = self.index(id.0 & !RESOLVE) else { return true };
        if !matches!(self.probes.get(index).map(|p| &p.state), Some(State::Resolving)) {
            return true;
        }
        let Some((trunk, peer)) = self.trunk(index) else { return true };
        let mut targets = match result {
            Ok(targets) => targets.clone(),
            Err(ResolveError::NotFound) => Vec::new(),
            Err(ResolveError::Timeout) => {
                cx.routing.table().known_on_link(&trunk, peer).unwrap_or_default()
            }
        };
        let is_gone = *result == Err(ResolveError::NotFound)
            && cx.routing.table().is_link(trunk.config.interface);
        if is_gone || result.as_ref().is_ok_and(|found| !found.is_empty()) {
            cx.routing.learn(cx.now, &trunk, peer, &targets);
        }
        let Some(probe) = self.probes.get_mut(index) else { return true };
        let is_name = trunk.config.peers.get(peer).is_some_and(|peer| peer.ip().is_none());
        let next = match probe.policy {
            Some(_) if probe.begins <= cx.now => {
                let has_servers = !targets.is_empty();
                targets.retain(|target| !needs_address_of_other_node(cx, &trunk, target));
                targets.truncate(SERVERS_MAX);
                probe.servers.retain(|(server, _)| targets.contains(server));
                if !has_servers || !targets.is_empty() {
                    self.send(cx, index, targets, Some(PeerProblem::NoAddress));
                    return true;
                }
                // A peer that counted as down here would get no calls after a takeover.
                if let Some(health) = trunk.peer_health(peer) {
                    health.suspend();
                }
                RESOLVE_AGAIN
            }
            Some(_) => {
                let left = probe.begins - cx.now;
                if targets.is_empty() { left.min(RESOLVE_AGAIN) } else { left }
            }
            None if !is_name => {
                probe.state = State::Waiting;
                return true;
            }
            None if targets.is_empty() => RESOLVE_AGAIN,
            None => RESOLVE_EVERY,
        };
        probe.state = State::Waiting;
        self.wait(cx, index, next);
        true
    }

    /// Handles a response to the probe with the id `name`.
    pub(crate) fn response(&mut self, cx: &mut OwnCx<'_>, name: u64, status: u16) {
        match status {
            ..200 => {}
            408 | 503 => self.failed(cx, name, PeerProblem::Answer(status)),
            200.. => self.outcome(cx, name, None),
        }
    }

    /// Handles a probe that timed out or could not be sent.
    pub(crate) fn failed(&mut self, cx: &mut OwnCx<'_>, name: u64, problem: PeerProblem) {
        match self.index(name).and_then(|index| Some((index, self.excused(cx, index)?))) {
            Some((index, policy)) => {
                if let Some(probe) = self.probes.get_mut(index) {
                    probe.state = State::Waiting;
                }
                self.wait(cx, index, policy.interval);
            }
            None => self.outcome(cx, name, Some(problem)),
        }
    }

    /// The policy of a probe that a cloud may have dropped, so that its failure does not count.
    fn excused(&self, cx: &OwnCx<'_>, index: usize) -> Option<ProbePolicy> {
        let probe = self.probes.get(index)?;
        let (State::Sent { group, .. }, Some(policy)) = (&probe.state, probe.policy) else {
            return None;
        };
        let elsewhere = &cx.interfaces.first()?.elsewhere;
        elsewhere.was_undelivered(*group, cx.now, policy.timeout).then_some(policy)
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.wheel.deadline()
    }

    fn outcome(&mut self, cx: &mut OwnCx<'_>, name: u64, problem: Option<PeerProblem>) {
        let Some(index) = self.index(name) else { return };
        let Some(probe) = self.probes.get_mut(index) else { return };
        let State::Sent { target, rest, problem: before, .. } = &mut probe.state else { return };
        let target = *target;
        let rest = std::mem::take(rest);
        // One server that answers is enough for the peer.
        let answered = problem.is_none() || before.is_none();
        self.note(cx, index, target, problem.is_none());
        self.send(cx, index, rest, if answered { None } else { problem });
    }

    /// Updates the health of one server. Calls go to the others first while it is down.
    fn note(&mut self, cx: &OwnCx<'_>, index: usize, target: Target, alive: bool) {
        let Some((trunk, _)) = self.trunk(index) else { return };
        let Some(probe) = self.probes.get_mut(index) else { return };
        let Some(policy) = probe.policy else { return };
        let at = probe.servers.iter().position(|(server, _)| *server == target);
        let at = at.unwrap_or_else(|| {
            probe.servers.push((target, Health::default()));
            probe.servers.len() - 1
        });
        let Some((_, health)) = probe.servers.get(at) else { return };
        health.probed(&policy, alive);
        if !health.is_usable() {
            let round =
                policy.interval * 2 + policy.timeout * u32::try_from(SERVERS_MAX).unwrap_or(1);
            let server = Server::new(trunk.config.interface, &target);
            cx.routing.servers().note_dead(cx.now, server, cx.now + round);
        }
    }

    fn start(&mut self, index: usize) {
        let Some((trunk, peer)) = self.trunk(index) else { return };
        let Some(query) =
            trunk.config.peers.get(peer).map(|p| p.resolve_query(trunk.config.interface))
        else {
            return;
        };
        let id = ResolveId(RESOLVE | self.name(index));
        if let Some(probe) = self.probes.get_mut(index) {
            probe.state = State::Resolving;
            self.outputs.push_back(Output::Resolve { id, query });
        }
    }

    /// Sends to the first target that accepts the probe, or ends the round. `problem` says why no
    /// server of the peer has answered in this round; `None` once one has.
    fn send(
        &mut self,
        cx: &mut OwnCx<'_>,
        index: usize,
        targets: Vec<Target>,
        problem: Option<PeerProblem>,
    ) {
        let mut rest = targets.into_iter();
        while let Some(target) = rest.next() {
            if let Some(group) = self.ask(cx, index, target) {
                if let Some(probe) = self.probes.get_mut(index) {
                    probe.state = State::Sent { target, group, rest: rest.collect(), problem };
                }
                return;
            }
        }
        self.conclude(cx, index, problem);
    }

    /// Sends a probe, and returns the address group of its source.
    fn ask(&mut self, cx: &mut OwnCx<'_>, index: usize, target: Target) -> Option<u32> {
        let (trunk, peer) = self.trunk(index)?;
        let peer = trunk.config.peers.get(peer)?;
        let interface = trunk.config.interface;
        let listener = cx.interface_of(&trunk)?.listener_for(&target)?;
        let branch = cx.txn.ids().branch(self.hint);
        let tag = cx.txn.ids().tag(self.hint);
        let call_id = cx.txn.ids().call_id(self.hint);
        let mut uri = match trunk.config.domain.as_deref() {
            Some(domain) => format!("sip:{domain}"),
            None => match peer.ip() {
                Some(IpAddr::V6(ip)) => format!("sip:[{ip}]"),
                _ => format!("sip:{}", peer.host),
            },
        };
        if let (Some(port), None) = (peer.port, &trunk.config.domain) {
            // Writing to a String cannot fail.
            let _ = write!(uri, ":{port}");
        }
        let host = contact_host(&trunk.config, listener);
        let port = listener.advertise_port;
        let mut out = begin_own_request(&Method::Options, &uri, listener, branch);
        out.header(HeaderName::From, format_args!("<sip:probe@{host}:{port}>;tag={tag}"))
            .header(HeaderName::To, ("<", uri.as_str(), ">"))
            .header(HeaderName::CallId, call_id.as_str())
            .header(HeaderName::CSeq, "1 OPTIONS")
            .header(HeaderName::Contact, our_contact(&trunk.config, listener, "", false).as_str())
            .header(HeaderName::Accept, "application/sdp");
        if !cx.product.is_empty() {
            out.header(HeaderName::UserAgent, cx.product);
        }
        let request = ClientRequest {
            owner: Purpose::Probe(self.name(index)),
            branch,
            method: Method::Options,
            dest: Destination::Target { interface, target },
            data: finish_local(cx.script, cx.rules, trunk.name(), out.finish()),
            timeout: Some(trunk.config.probe?.timeout),
            large: Large::Udp,
        };
        cx.txn.send_request(cx.now, request).ok().map(|_| listener.group)
    }

    /// Updates the peer's health and schedules its next probe.
    fn conclude(&mut self, cx: &mut OwnCx<'_>, index: usize, problem: Option<PeerProblem>) {
        let Some((trunk, peer)) = self.trunk(index) else { return };
        let Some(probe) = self.probes.get_mut(index) else { return };
        probe.state = State::Waiting;
        let Some(policy) = probe.policy else { return };
        let change = trunk.peer_health(peer).and_then(|health| {
            health.note_problem(problem);
            health.probed(&policy, problem.is_none())
        });
        if let Some(change) = change {
            let host = trunk.config.peers.get(peer).map_or_else(|| "".into(), |p| p.host.clone());
            let up = change == HealthChange::WentUp;
            let event = Event::Peer { trunk: trunk.name().clone(), host, up, problem };
            self.outputs.push_back(Output::Event(event));
        }
        // Up to a tenth of the interval earlier or later, so that peers and nodes do not fall into
        // step.
        let jitter = cx.random_below(policy.interval / 5);
        self.wait(cx, index, policy.interval - policy.interval / 10 + jitter);
    }

    fn wait(&mut self, cx: &mut OwnCx<'_>, index: usize, time: Duration) {
        let Ok(name) = u32::try_from(index) else { return };
        let key = self.wheel.insert(cx.now + time, name);
        if let Some(probe) = self.probes.get_mut(index) {
            probe.timer = Some(key);
        }
    }

    fn trunk(&self, index: usize) -> Option<(Arc<Trunk>, usize)> {
        let probe = self.probes.get(index)?;
        Some((probe.trunk.clone(), probe.peer))
    }

    /// The id of a probe: its index and its epoch in one number, below 2^61.
    fn name(&self, index: usize) -> u64 {
        let epoch = self.probes.get(index).map_or(0, |probe| probe.epoch);
        u64::from(epoch) << 32 | (index as u64 & u64::from(u32::MAX))
    }

    fn index(&self, name: u64) -> Option<usize> {
        let index = usize::try_from(name & u64::from(u32::MAX)).ok()?;
        (name >> 32 == u64::from(self.probes.get(index)?.epoch)).then_some(index)
    }
}

#[cfg(test)]
#[path = "probe_tests.rs"]
mod tests;
