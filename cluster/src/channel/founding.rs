//! Keeps a member that has lost its data from founding a second cluster.
//!
//! The first node of a cluster has no `join`, so its file does not say whether the cluster exists. But
//! the other members keep calling it, and each TLS handshake begins with the name of the node that the
//! caller expects. The node cannot verify such a call without the cluster's CA. A false one only
//! keeps it from founding a cluster by itself.

use std::io::{ErrorKind, Write as _};
use std::net::SocketAddr;
use std::time::Duration;

use rustls::server::Acceptor;
use sbc_listen::{Slot, Slots};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;

use super::{pki, server};
use crate::config::Config;
use crate::error::StartError;
use crate::store::{CLUSTER_EXISTS, StoreError, write_whole};
use crate::types::NodeId;

/// A member calls every second. If its packets were not answered, two of them are up to 2 s apart.
const LISTEN_FOR: Duration = Duration::from_millis(2_500);

/// Fails if a member calls this node, or has called it at an earlier start.
pub(crate) async fn check_not_expected(config: &Config) -> Result<(), StartError> {
    let mark = config.dir.join(CLUSTER_EXISTS);
    match std::fs::read_to_string(&mark) {
        Ok(reason) => return Err(StartError::ClusterExists(reason)),
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        Err(error) => return Err(StoreError::io(&mark, error).into()),
    }
    let Some(listen) = config.listen else { return Ok(()) };
    let listener = TcpListener::bind(listen).await?;
    let Ok((caller, node)) = timeout(LISTEN_FOR, first_member(&listener)).await else {
        return Ok(());
    };
    let reason = format!("{} has called this node as member {node} of its cluster", caller.ip());
    // A supervisor starts the node again and again, also at a time when no member calls.
    std::fs::create_dir_all(&config.dir)?;
    write_whole(&config.dir, CLUSTER_EXISTS, |file| file.write_all(reason.as_bytes()))?;
    Err(StartError::ClusterExists(reason))
}

/// Waits for a caller that expects a member here. Nodes that want to join name no member.
async fn first_member(listener: &TcpListener) -> (SocketAddr, NodeId) {
    let mut slots = Slots::new(server::LIMITS);
    let mut hellos = JoinSet::new();
    loop {
        tokio::select! {
            (tcp, caller, slot) = slots.accept(listener) => {
                hellos.spawn(async move { Some((caller, expected_node(tcp, slot).await?)) });
            }
            Some(hello) = hellos.join_next() => if let Ok(Some(found)) = hello {
                return found;
            },
        }
    }
}

async fn expected_node(tcp: TcpStream, slot: Slot) -> Option<NodeId> {
    let start = slot.handshake(LazyConfigAcceptor::new(Acceptor::default(), tcp)).await.ok()?;
    pki::node_named(start.client_hello().server_name()?)
}
