//! Decides at the start whether this node can have a short hand-over delay, and reports the delay of
//! every member with its reason.
//!
//! A node that cannot have the configured delay writes the reason to the setting `fence/NAME`.

use std::time::Duration;

use sbc_base::metrics::{Sample, samples};
use sbc_cluster::{Command, Handle, Node, NodeId, Tables, Timing};
use sbc_config::ClusterConfig;
use sbc_edge::floating::Permit;
use sbc_proto::admin::v1 as pb;

const PUBLISH_AGAIN: Duration = Duration::from_millis(200);

/// The fence of this node's floating addresses.
pub(crate) enum Fencing {
    /// The delay covers the lifetime of an address, or no address floats.
    Unneeded,
    Open(Box<Permit>),
    /// The node has the default delay, for this reason.
    Impossible(String),
}

impl Fencing {
    pub(crate) fn open(name: &str, config: &ClusterConfig) -> Fencing {
        if !config.timing.is_short() || config.addresses.is_empty() {
            return Fencing::Unneeded;
        }
        let reason = match config.cloud {
            // A short delay would save little, and each false takeover would cost that time.
            Some(_) => "the cloud takes seconds to move an address".to_owned(),
            None => match Permit::open(&table_name("fence", name)) {
                Ok(permit) => return Fencing::Open(Box::new(permit)),
                Err(error) => format!("no fence: {error}"),
            },
        };
        tracing::warn!(reason, "the short hand-over delay does not apply to this node");
        Fencing::Impossible(reason)
    }

    /// The times that apply in place of the configured ones.
    pub(crate) fn timing(&self, configured: Timing) -> Timing {
        match self {
            Fencing::Unneeded | Fencing::Open(_) => configured,
            Fencing::Impossible(_) => configured.without_fence(),
        }
    }

    pub(crate) fn obstacle(&self) -> Option<String> {
        match self {
            Fencing::Unneeded | Fencing::Open(_) => None,
            Fencing::Impossible(reason) => Some(reason.clone()),
        }
    }

    pub(crate) fn into_permit(self) -> Option<Permit> {
        match self {
            Fencing::Open(permit) => Some(*permit),
            Fencing::Unneeded | Fencing::Impossible(_) => None,
        }
    }
}

fn setting_key(name: &str) -> String {
    format!("fence/{name}")
}

/// Writes this node's obstacle, or deletes that of an earlier start. Ends when the tables have it.
pub(crate) async fn publish(handle: Handle, name: String, obstacle: Option<String>) {
    let key = setting_key(&name);
    let value = obstacle.as_deref().map(str::as_bytes);
    loop {
        if handle.lease_valid() {
            if handle.read(|tables| tables.setting(&key) == value) {
                return;
            }
            let command = match value {
                Some(value) => Command::put_setting(&key, value.to_vec().into()),
                None => Command::delete_setting(&key),
            };
            if handle.propose(command).await.is_ok() {
                return;
            }
        }
        tokio::time::sleep(PUBLISH_AGAIN).await;
    }
}

/// The hand-over delay of each member.
pub fn handovers(handle: &Handle) -> Vec<pb::NodeHandover> {
    let leader = handle.status().core.leader;
    handle.read(|tables| {
        let describe = |(id, node): (NodeId, &Node)| {
            let (delay, reason) = handover(tables, leader, id, node);
            let handover_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX);
            pb::NodeHandover { node: node.name.clone(), handover_ms, reason }
        };
        tables.members().map(describe).collect()
    })
}

fn handover(
    tables: &Tables,
    leader: Option<NodeId>,
    id: NodeId,
    node: &Node,
) -> (Duration, String) {
    let usual = Timing::DEFAULT.handover;
    let delay = tables.handover_of(id);
    if !node.records_handover() {
        return (delay, "an earlier release".to_owned());
    }
    if delay >= usual {
        let reason = match tables.setting(&setting_key(&node.name)) {
            Some(obstacle) => String::from_utf8_lossy(obstacle).into_owned(),
            None if delay == usual => "the default".to_owned(),
            None => "configured".to_owned(),
        };
        return (delay, reason);
    }
    let leader = leader.and_then(|leader| tables.node(leader));
    if leader.is_some_and(|leader| !leader.records_handover()) {
        return (usual, "the leader runs an earlier release".to_owned());
    }
    let floats = tables.addresses().next().is_some();
    let reason = if floats { "nftables fences its addresses" } else { "no address to fence" };
    (delay, reason.to_owned())
}

/// Adds the metrics by which an operator chooses the delay.
pub(crate) fn samples(handle: &Handle, out: &mut Vec<Sample>) {
    let counters = handle.status().counters;
    let delay = handle.read(|tables| tables.handover_of(handle.id()));
    samples! { out;
        /// The time for which this node may be silent before the others take over.
        gauge "sbc_cluster_handover_seconds" = delay.as_secs_f64();
        /// Times that this node's lease expired before the leader renewed it.
        counter "sbc_cluster_lease_lapses" = counters.lease_lapses;
        /// Longest gap between lease renewals since the node started. The lease expires if the gap
        /// exceeds `lease`.
        gauge "sbc_cluster_lease_gap_max_seconds" = counters.lease_age_max.as_secs_f64();
    }
}

/// The name of an nftables table. Nodes that share a network namespace must not share a table.
pub(crate) fn table_name(purpose: &str, node: &str) -> String {
    let plain = |c: char| if c.is_ascii_alphanumeric() { c } else { '_' };
    let node: String = node.chars().take(64).map(plain).collect();
    format!("sbc_{purpose}_{node}")
}
