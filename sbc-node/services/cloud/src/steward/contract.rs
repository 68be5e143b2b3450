//! The types that the steward and its driver exchange. Nodes are named by their ids in the log.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use sbc_base::alarm::Alarm;

use super::report::Report;
use crate::provider::{Failure, GroupLocation};

/// The way in which a cloud learns where to deliver a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Steering {
    /// A node's request takes the group from every other machine.
    Requests,
    /// A load balancer probes each node by itself, so it may use two of them for a time, or none.
    Probes,
}

/// The lease and the tables at one moment.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    pub has_lease: bool,
    pub is_draining: bool,
    /// The node is about to stop, and cannot wait for the cloud any longer.
    pub is_hurried: bool,
    pub members: BTreeMap<u64, Member>,
    /// The groups that have a holder.
    pub groups: BTreeMap<u32, Placement>,
}

/// A node of the cluster.
#[derive(Clone, Debug, Default)]
pub struct Member {
    pub name: String,
    /// Whether it may get address groups.
    pub is_up: bool,
    /// `None` for a node without a provider, such as one of an earlier release.
    pub report: Option<Report>,
}

/// An address group in the log.
#[derive(Clone, Debug, Default)]
pub struct Placement {
    pub holder: u64,
    pub planned: Option<PlannedMove>,
    /// The nodes that could take the group from this one in a drain, the most suitable first.
    pub successors: Vec<u64>,
}

/// The log's request that a holder releases a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PlannedMove {
    pub to: u64,
    /// The request's index in the log, which names the move.
    pub asked: u64,
}

/// An operation of the [`Provider`](crate::Provider), with the number of its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    Assign(u32),
    Locate(u32),
    Check,
}

/// The result of a [`Request`]. Only `Locate` has a location.
pub type Reply = Result<Option<GroupLocation>, Failure>;

/// Something to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Answer it by [`Steward::note_reply`](super::Steward::note_reply) within a bounded time, and
    /// drop it as soon as it is no longer [awaited](super::Steward::awaits).
    Request { id: u64, request: Request },
    /// Write this node's report to the log. It is repeated until the facts show it.
    Publish(Report),
    /// Ask in the log for a planned move; to the holder itself, it calls one off. It is repeated too.
    Move { group: u32, to: u64 },
    /// The cloud has delivered a group to this node after this time.
    Moved(Duration),
}

/// The conclusions of the last step, for the rest of the node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The groups that this node wants the cloud to deliver to it.
    pub wanted: BTreeSet<u32>,
    /// The addresses whose packets the driver is to report.
    pub watched: BTreeSet<IpAddr>,
    /// The groups that this node holds, and whose packets reach it.
    pub delivered: BTreeSet<u32>,
    /// The groups whose packets do not reach their holder, whichever node that is.
    pub undelivered: BTreeSet<u32>,
    /// The planned moves that wait for the cloud no longer: each group, with [`PlannedMove::asked`].
    pub released: BTreeMap<u32, u64>,
    /// Whether this node drains, and has no group left that the cloud could move first.
    pub may_hand_over: bool,
    /// Whether the cloud refuses this node but perhaps not another, so that this one should drain.
    pub is_refused: bool,
    /// Whether this node takes part in a planned move, so that milliseconds are heard.
    pub is_moving: bool,
    pub alarms: Vec<Alarm>,
}
