//! The address groups that leave this node or are not on it, and the ringing calls that are on their
//! way to another node. The operations are in `takeover/hand_over.rs`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use hashbrown::{HashMap, HashSet};

use crate::call::Leg;
use crate::call_id::CallId;
use crate::contract::{ClockStep, ReplicatedCall};
use crate::ids::ShardHint;
use crate::net::{ConnId, Flow};

/// Messages that wait for the move of one group. Further ones are dropped.
const PARKED_MAX: usize = 16_384;

/// The location of an address group, as seen from this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupState {
    Here,
    /// The addresses are here until the ringing calls are handed over.
    Leaving,
    Absent,
}

/// The ringing calls of a group between their last write and the end of the move.
#[derive(Debug, Default)]
pub(crate) struct SuspendedCalls {
    /// Sorted, so that the calls resume in the same order in every run of a simulation.
    pub(crate) records: BTreeMap<CallId, ReplicatedCall>,
    /// The Call-IDs of their legs.
    call_ids: HashSet<Arc<str>>,
    /// Their messages, oldest first.
    pub(crate) parked: Vec<(Flow, Bytes)>,
}

/// A new INVITE that came to a leaving address over UDP.
#[derive(Debug)]
pub(crate) struct PostponedInvite {
    pub(crate) flow: Flow,
    pub(crate) data: Bytes,
    /// Later it is dropped.
    pub(crate) until: Instant,
}

/// A request that came to an address in transit.
#[derive(Debug)]
pub(crate) struct StrandedRequest {
    pub(crate) flow: Flow,
    pub(crate) data: Bytes,
    /// Later it is dropped.
    pub(crate) until: Instant,
    /// It takes the place of `until` if the request's connection outlasts the transit.
    pub(crate) until_connected: Instant,
}

/// The time in which the next holder of an absent group is not known.
#[derive(Debug, Default)]
struct Transit {
    /// The group has been in transit since this process started. The former process may have left its
    /// addresses on the devices.
    is_first: bool,
    /// Oldest first.
    requests: Vec<StrandedRequest>,
    /// Their connections, while these are open.
    conns: HashSet<ConnId>,
    /// The legs of ended calls whose BYE has failed meanwhile.
    byes: Vec<(Leg, ShardHint)>,
}

/// One shard's view of the address groups. A group without an entry is here.
#[derive(Debug, Default)]
pub struct AddressGroups {
    states: HashMap<u32, GroupState>,
    suspended: BTreeMap<u32, SuspendedCalls>,
    in_transit: BTreeMap<u32, Transit>,
    /// Oldest first.
    postponed: BTreeMap<u32, Vec<PostponedInvite>>,
}

impl AddressGroups {
    pub(crate) fn state(&self, group: u32) -> GroupState {
        self.states.get(&group).copied().unwrap_or(GroupState::Here)
    }

    pub(crate) fn set(&mut self, group: u32, state: GroupState) {
        self.states.insert(group, state);
    }

    /// The addresses of a group are gone, and may yet come back.
    pub(crate) fn begin_transit(&mut self, group: u32) {
        let is_first = self.states.insert(group, GroupState::Absent).is_none();
        let transit = Transit { is_first, ..Transit::default() };
        self.in_transit.entry(group).or_insert(transit);
    }

    /// Whether this process has not learnt yet who holds a group.
    pub(crate) fn is_inherited(&self, group: u32) -> bool {
        self.in_transit.get(&group).is_some_and(|transit| transit.is_first)
    }

    pub(crate) fn is_in_transit(&self, group: u32) -> bool {
        self.in_transit.contains_key(&group)
    }

    /// Whether a group leaves, or is in transit.
    pub(crate) fn is_moving(&self, group: u32) -> bool {
        self.state(group) == GroupState::Leaving || self.is_in_transit(group)
    }

    /// Keeps a request until the end of its group's transit.
    pub(crate) fn strand(&mut self, group: u32, request: StrandedRequest) {
        if let Some(Transit { requests, conns, .. }) = self.in_transit.get_mut(&group)
            && requests.len() < PARKED_MAX
        {
            conns.extend(request.flow.conn);
            requests.push(request);
        }
    }

    pub fn conn_closed(&mut self, conn: ConnId) {
        for transit in self.in_transit.values_mut() {
            transit.conns.remove(&conn);
        }
    }

    /// Keeps a new INVITE for the next holder of its group.
    pub(crate) fn postpone(&mut self, group: u32, invite: PostponedInvite) {
        let invites = self.postponed.entry(group).or_default();
        if invites.len() < PARKED_MAX {
            invites.push(invite);
        }
    }

    pub(crate) fn take_postponed(&mut self, group: u32) -> Vec<PostponedInvite> {
        self.postponed.remove(&group).unwrap_or_default()
    }

    /// Keeps the leg of a failed BYE, if its group is in transit.
    pub(crate) fn owe_bye(&mut self, leg: &Leg, hint: ShardHint) {
        if let Some(Transit { byes, .. }) = self.in_transit.get_mut(&leg.group)
            && byes.len() < PARKED_MAX
        {
            byes.push((leg.clone(), hint));
        }
    }

    pub(crate) fn take_owed_byes(&mut self, group: u32) -> Vec<(Leg, ShardHint)> {
        let transit = self.in_transit.get_mut(&group);
        transit.map(|transit| std::mem::take(&mut transit.byes)).unwrap_or_default()
    }

    /// The group has a holder again. Returns the requests that have waited, but not for too long.
    pub(crate) fn end_transit(
        &mut self,
        now: Instant,
        group: u32,
        state: GroupState,
    ) -> Vec<(Flow, Bytes)> {
        self.set(group, state);
        let Transit { requests, conns, .. } = self.in_transit.remove(&group).unwrap_or_default();
        let is_awaited = |request: &StrandedRequest| {
            let is_connected = request.flow.conn.is_some_and(|conn| conns.contains(&conn));
            now < if is_connected { request.until_connected } else { request.until }
        };
        requests
            .into_iter()
            .filter(is_awaited)
            .map(|request| (request.flow, request.data))
            .collect()
    }

    pub(crate) fn suspend(&mut self, record: ReplicatedCall) {
        let suspended = self.suspended.entry(record.group()).or_default();
        let attempts = record.early.iter().flat_map(|early| &early.attempts);
        let legs = attempts.map(|attempt| &attempt.leg).chain([&record.a]);
        suspended.call_ids.extend(legs.map(|leg| leg.dialog.call_id.clone()));
        suspended.records.insert(record.id, record);
    }

    /// Corrects the times of the suspended calls after a step of the clock.
    pub fn step_clock(&mut self, step: ClockStep) {
        for suspended in self.suspended.values_mut() {
            suspended.records.values_mut().for_each(|record| record.step_clock(step));
        }
    }

    pub(crate) fn is_suspended(&self, call: CallId) -> bool {
        self.suspended.values().any(|suspended| suspended.records.contains_key(&call))
    }

    pub(crate) fn suspended_ids(&self) -> impl Iterator<Item = CallId> {
        self.suspended.values().flat_map(|suspended| suspended.records.keys().copied())
    }

    /// Whether a leg of a suspended call has this Call-ID.
    pub fn has_suspended_leg(&self, call_id: &str) -> bool {
        self.suspended.values().any(|suspended| suspended.call_ids.contains(call_id))
    }

    pub fn has_suspended(&self) -> bool {
        !self.suspended.is_empty()
    }

    /// The number of suspended calls, including those that only wait to pass their messages on.
    pub fn suspended_calls(&self) -> usize {
        let ringing = self.suspended.values().map(|suspended| suspended.records.len().max(1));
        let stranded = self.in_transit.values().filter(|transit| !transit.requests.is_empty());
        ringing.sum::<usize>() + stranded.count() + self.postponed.len()
    }

    /// The groups that have suspended calls.
    pub(crate) fn with_suspended(&self) -> Vec<u32> {
        self.suspended.keys().copied().collect()
    }

    /// Another node has the call now. Its messages still wait, because that node may not know it yet.
    pub(crate) fn forget(&mut self, call: CallId) {
        for suspended in self.suspended.values_mut() {
            suspended.records.remove(&call);
        }
    }

    /// Keeps a message until the end of the move. False if it belongs to no suspended call.
    pub(crate) fn park(&mut self, call_id: &str, flow: Flow, data: &Bytes) -> bool {
        let mut groups = self.suspended.values_mut();
        let Some(suspended) = groups.find(|s| s.call_ids.contains(call_id)) else { return false };
        if suspended.parked.len() < PARKED_MAX {
            suspended.parked.push((flow, data.clone()));
        }
        true
    }

    pub(crate) fn take_suspended(&mut self, group: u32) -> SuspendedCalls {
        self.suspended.remove(&group).unwrap_or_default()
    }
}
