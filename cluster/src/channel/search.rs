//! Looks for peers that do not answer at their known addresses.
//!
//! While a peer is missing, this node collects addresses from its seeds and from a connected member,
//! and calls the candidates that the [`AddressBook`](super::address_book::AddressBook) derives from
//! them. It adopts an address only after the peer has answered there with its certificate. The peer
//! then learns this node's address from the hello of the new stream.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::StreamExt as _;
use sbc_proto::cluster::v1 as pb;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::{Local, discovery, peer};
use crate::config::Discovery;
use crate::types::{NodeId, Table};

/// The pause between two rounds of the search.
const SEARCH_AGAIN: Duration = Duration::from_secs(1);
const RESOLVE_WITHIN: Duration = Duration::from_secs(2);
const CONCURRENT_ATTEMPTS_MAX: usize = 32;

/// Runs a round whenever a connection to a peer has failed. A whole cluster causes no wake-up.
pub(super) async fn run(local: Weak<Local>, failed: Arc<Notify>, seeds: Option<Discovery>) {
    for round in 0.. {
        failed.notified().await;
        let Some(local) = local.upgrade() else { return };
        local.search(round, seeds.as_ref()).await;
        drop(local);
        tokio::time::sleep(SEARCH_AGAIN).await;
    }
}

/// The addresses that the seeds stand for now.
async fn resolve(seeds: Option<&Discovery>) -> Vec<String> {
    // Addresses in etcd arrive through its watch.
    let Some(seeds @ (Discovery::Static(_) | Discovery::Dns { .. })) = seeds else {
        return Vec::new();
    };
    let found = timeout(RESOLVE_WITHIN, discovery::find(seeds)).await;
    found.unwrap_or_else(|_| Err("timeout".to_owned())).unwrap_or_else(|error| {
        tracing::debug!(%error, "the seeds cannot be resolved");
        Vec::new()
    })
}

impl Local {
    fn connected_peers(&self) -> BTreeSet<NodeId> {
        let peers = self.peers.lock();
        peers.iter().filter(|(_, peer)| peer.is_connected()).map(|(id, _)| *id).collect()
    }

    /// The addresses at which this node reaches its peers now.
    pub(super) fn working_addresses(&self) -> Vec<String> {
        let connected = self.connected_peers();
        self.book.lock().working(&connected)
    }

    /// Whether a peer answers now. Its connection may still look open after its machine has died.
    pub(super) async fn answers(&self, node: NodeId) -> bool {
        let Some(address) = self.address_of(node) else { return false };
        peer::ask(node, &address, self.client_config()).await.is_some()
    }

    fn address_of(&self, node: NodeId) -> Option<String> {
        let book = self.book.lock();
        book.peers().find(|(id, _)| *id == node).map(|(_, address)| address.to_owned())
    }

    async fn search(self: &Arc<Self>, round: usize, seeds: Option<&Discovery>) {
        if self.connected_peers().len() == self.peers.lock().len() {
            return;
        }
        let (mut hints, of_member) = tokio::join!(resolve(seeds), self.ask_for_addresses(round));
        hints.extend(of_member);
        let connected = self.connected_peers();
        let attempts = self.book.lock().attempts(&connected, hints);
        let attempt = |(node, address): (NodeId, String)| async move {
            let answers = peer::ask(node, &address, self.client_config()).await.is_some();
            if answers && self.learn(node, &address) {
                tracing::info!(peer = %node, %address, "a member was found at another address");
            }
        };
        let attempts = futures_util::stream::iter(attempts);
        attempts.for_each_concurrent(CONCURRENT_ATTEMPTS_MAX, attempt).await;
    }

    /// Asks one connected member for its working addresses; each round asks the next one.
    async fn ask_for_addresses(&self, round: usize) -> Vec<String> {
        let connected = self.connected_peers();
        let Some(&node) = connected.iter().nth(round % connected.len().max(1)) else {
            return Vec::new();
        };
        let Some(address) = self.address_of(node) else { return Vec::new() };
        let reply = peer::ask(node, &address, self.client_config()).await;
        let pb::AskReply { mut peer_addresses, .. } = reply.unwrap_or_default();
        peer_addresses.truncate(Table::Nodes.rows_max());
        peer_addresses
    }
}
