//! The other members of the cluster, with channels to their admin services.

use sbc_cluster::{Handle, NodeId, NodeState};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Another node of the cluster.
#[derive(Clone, Debug)]
pub struct Member {
    pub id: NodeId,
    pub name: String,
    /// A channel to its admin services, or the reason why there is none, such as `is down`.
    pub channel: Result<Channel, String>,
}

/// All members but this node and the witnesses, as a ring that begins after it. Must be called inside the runtime.
pub fn others(handle: &Handle) -> Vec<Member> {
    ring(handle, false)
}

/// Like [`others`], with the witnesses.
pub fn others_and_witnesses(handle: &Handle) -> Vec<Member> {
    ring(handle, true)
}

fn ring(handle: &Handle, has_witnesses: bool) -> Vec<Member> {
    let own = handle.id();
    let mut rows: Vec<(NodeId, String, NodeState)> = handle.read(|tables| {
        let others =
            tables.members().filter(|(id, it)| *id != own && (has_witnesses || !it.witness));
        others.map(|(id, node)| (id, node.name.clone(), node.state)).collect()
    });
    rows.sort_by_key(|(id, _, _)| (*id < own, *id));
    let member = |(id, name, state)| {
        // A node that has lost its lease may still answer, and then knows best why.
        let channel = handle.service_channel(id).map_err(|_| match state {
            NodeState::Down => "is down".to_owned(),
            NodeState::Joining => "has not joined yet".to_owned(),
            NodeState::Up | NodeState::Draining | NodeState::Drained => {
                "cannot be reached".to_owned()
            }
        });
        Member { id, name, channel }
    };
    rows.into_iter().map(member).collect()
}

/// The reason why a member gave no answer, as a phrase that follows its name.
pub fn why_unanswered(status: &Status) -> String {
    match status.code() {
        Code::Unimplemented => {
            "does not answer this question yet: it runs an earlier release".to_owned()
        }
        // Only errors of the connection have a source.
        _ if std::error::Error::source(status).is_some() => "cannot be reached".to_owned(),
        _ => status.message().to_owned(),
    }
}
