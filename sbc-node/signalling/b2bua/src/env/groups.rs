//! The location of each address group, as one shard knows it. `calls/gate.rs` pauses the calls of a group while
//! that location is undecided, and `calls/hand_over.rs` follows its changes.

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;
use hashbrown::HashMap;

use crate::net::Flow;

/// New INVITEs that wait for the move of one group. Further ones are dropped.
const POSTPONED_MAX: usize = 16_384;

/// Whether the addresses of a group can be used on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum GroupState {
    Here,
    /// The addresses are here until the ringing calls are handed over.
    Leaving,
    Absent,
}

/// The last report of the takeover task about a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Location {
    Here,
    Leaving,
    /// The addresses are gone, and may yet come back.
    InTransit,
    /// In transit since this process started. The former process may have left the addresses on the devices.
    Inherited,
    Elsewhere,
}

/// A new INVITE that came to a leaving address over UDP.
#[derive(Debug)]
pub(crate) struct PostponedInvite {
    pub(crate) flow: Flow,
    pub(crate) data: Bytes,
    /// Later it is dropped.
    pub(crate) until: Instant,
}

/// One shard's view of the address groups. A group without an entry is here.
#[derive(Debug, Default)]
pub struct AddressGroups {
    locations: HashMap<u32, Location>,
    /// Since this time no majority of the cluster has confirmed this node, so its groups are in transit.
    pub(crate) majority_lost_at: Option<Instant>,
    /// Oldest first.
    postponed: BTreeMap<u32, Vec<PostponedInvite>>,
}

impl AddressGroups {
    pub(crate) fn location(&self, group: u32) -> Location {
        let location = self.locations.get(&group).copied().unwrap_or(Location::Here);
        let is_held = matches!(location, Location::Here | Location::Leaving);
        if is_held && group != 0 && self.majority_lost_at.is_some() {
            return Location::InTransit;
        }
        location
    }

    pub(crate) fn state(&self, group: u32) -> GroupState {
        match self.location(group) {
            Location::Here => GroupState::Here,
            Location::Leaving => GroupState::Leaving,
            Location::InTransit | Location::Inherited | Location::Elsewhere => GroupState::Absent,
        }
    }

    pub(crate) fn set(&mut self, group: u32, location: Location) {
        self.locations.insert(group, location);
    }

    /// The addresses of a group are gone, and may yet come back.
    pub(crate) fn begin_transit(&mut self, group: u32) {
        let location = self.locations.entry(group).or_insert(Location::Inherited);
        if *location != Location::Inherited {
            *location = Location::InTransit;
        }
    }

    /// Whether it is undecided which node continues the calls of a group.
    pub(crate) fn is_in_transit(&self, group: u32) -> bool {
        matches!(self.location(group), Location::InTransit | Location::Inherited)
    }

    /// Whether a group leaves, or is in transit.
    pub(crate) fn is_moving(&self, group: u32) -> bool {
        !matches!(self.location(group), Location::Here | Location::Elsewhere)
    }

    /// Keeps a new INVITE for the next holder of its group.
    pub(crate) fn postpone(&mut self, group: u32, invite: PostponedInvite) {
        let invites = self.postponed.entry(group).or_default();
        if invites.len() < POSTPONED_MAX {
            invites.push(invite);
        }
    }

    pub(crate) fn take_postponed(&mut self, group: u32) -> Vec<PostponedInvite> {
        self.postponed.remove(&group).unwrap_or_default()
    }

    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }
}
