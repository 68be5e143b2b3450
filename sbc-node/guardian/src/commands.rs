//! The messages from a node to its guardian: lines of JSON on the guardian's standard input.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

/// The first line. It holds for the whole run of the node.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Charge {
    /// The node's process.
    pub(crate) pid: u32,
    /// The directory in `/proc` of the only thread that adds floating addresses.
    pub(crate) thread: PathBuf,
    /// The token in the node's [mandate](super::mandate).
    pub(crate) token: u64,
    /// All floating addresses of the configuration with their devices, whichever node holds them.
    pub(crate) addresses: Vec<(IpAddr, String)>,
    /// Whether a load balancer may keep connections at this machine, so that no next holder resets them.
    #[serde(default)]
    pub(crate) is_behind_balancer: bool,
}

/// Each further line.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) enum GuardianCommand {
    /// Replaces the report. Without one, the guardian does nothing when the node dies.
    Report(Option<Report>),
    /// The node has left the cluster for good and adds no more addresses, though its process may take
    /// a while to end.
    Ended,
}

/// The content of the notice, and its recipients. One that is out of date does no harm: the leader
/// then waits for the hand-over delay.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
pub(crate) struct Report {
    pub(crate) node: u64,
    pub(crate) boot: u64,
    /// The last term whose leader the node knew, and whether it was that leader.
    pub(crate) term: u64,
    pub(crate) led: bool,
    /// The ids and addresses of the other members.
    pub(crate) members: Vec<(u64, String)>,
}
