//! Lets only one process act as a member. A copy of a data directory, as in a cloned virtual machine,
//! has the member's id and certificate, and would get the same leases and addresses.
//!
//! A new name or address proves nothing: pods and machines change theirs. The proof of a copy is that
//! the original still answers. Two checks look for it:
//!
//! - Before it listens, a node with a new address calls the address that its own row has.
//! - A peer that gets a stream of a second process calls the first one, and refuses the second if the
//!   first answers. This check also finds a copy that started while the original did not run.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use rustls::ClientConfig;
use sbc_proto::cluster::v1 as pb;
use tokio::time::timeout;
use tonic::Status;

use super::{Local, peer};
use crate::types::NodeId;

/// The pause before a process that did not answer is called again.
const ASK_AGAIN: Duration = Duration::from_millis(50);
/// The time for which the stream of a second process waits for a decision.
const ADMIT_WITHIN: Duration = Duration::from_secs(10);

/// The evidence that a data directory is a copy.
#[derive(Debug, thiserror::Error)]
#[error(
    "node {node} runs at {address} already, so this data directory is a copy of its own: empty the \
     directory, and let this machine join as a new node"
)]
pub(crate) struct Original {
    node: NodeId,
    address: String,
}

/// The process of a peer, as long as it has a stream to this node.
#[derive(Clone)]
pub(super) struct Process {
    /// [`pb::Hello::process`].
    number: u64,
    address: String,
}

/// The process that acts as each peer.
#[derive(Default)]
pub(super) struct Processes(Mutex<HashMap<NodeId, Weak<Process>>>);

impl Processes {
    /// Lets `new` act as the node, unless another process does that is not known to have `ended`.
    ///
    /// # Errors
    /// The other process.
    fn enter(
        &self,
        node: NodeId,
        new: &Process,
        ended: Option<u64>,
    ) -> Result<Arc<Process>, Process> {
        let mut processes = self.0.lock();
        match processes.get(&node).and_then(Weak::upgrade) {
            Some(current) if current.number == new.number => return Ok(current),
            Some(current) if Some(current.number) != ended => return Err(Process::clone(&current)),
            Some(_) | None => {}
        }
        processes.retain(|_, process| process.strong_count() > 0);
        let new = Arc::new(new.clone());
        processes.insert(node, Arc::downgrade(&new));
        Ok(new)
    }
}

impl Local {
    /// Admits the process that opens a stream as `node`, once no other one acts as that node. The
    /// stream must keep the result.
    ///
    /// # Errors
    /// `AlreadyExists` for a copy, which then stops.
    pub(super) async fn admit(
        &self,
        node: NodeId,
        hello: &pb::Hello,
    ) -> Result<Arc<Process>, Status> {
        let new = Process { number: hello.process, address: hello.address.clone() };
        let admitted = timeout(ADMIT_WITHIN, self.wait_for_slot(node, &new)).await;
        admitted.map_err(|_| Status::unavailable("another process of this node is connected"))?
    }

    async fn wait_for_slot(&self, node: NodeId, new: &Process) -> Result<Arc<Process>, Status> {
        let mut ended = None;
        loop {
            let other = match self.processes.enter(node, new, ended) {
                Ok(process) => return Ok(process),
                Err(other) => other,
            };
            match process_at(node, &other.address, self.client_config()).await {
                Some(number) if number == other.number => {
                    tracing::error!(
                        peer = %node, original = %other.address, copy = %new.address,
                        "a second process with the data directory of a member is refused"
                    );
                    let original = Original { node, address: other.address };
                    return Err(Status::already_exists(original.to_string()));
                }
                // The node has started again at the same address.
                Some(_) => ended = Some(other.number),
                // The keepalives soon close the streams of a process that stays silent.
                None => tokio::time::sleep(ASK_AGAIN).await,
            }
        }
    }
}

/// Looks for a process that acts as `node` at its former address. Must be called before this process
/// listens, as both addresses may lead to the same socket.
pub(super) async fn find_original(
    node: NodeId,
    address: String,
    config: Arc<ClientConfig>,
) -> Option<Original> {
    process_at(node, &address, config).await.map(|_| Original { node, address })
}

/// The number of the process at an address, if it answers with the certificate of `node`.
async fn process_at(node: NodeId, address: &str, config: Arc<ClientConfig>) -> Option<u64> {
    peer::ask(node, address, config).await.map(|reply| reply.process)
}
