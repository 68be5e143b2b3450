//! Asks for a new id for a node that cannot run on its files. It changes no file, and founds no cluster:
//! if no majority is left, a recovery needs those files. Meanwhile the node keeps others from founding one.

use std::sync::Arc;
use std::time::Duration;

use sbc_proto::cluster::v1 as pb;
use tokio::time::timeout;
use tonic::transport::Uri;
use tower::Service as _;

use super::join::{self, Refusal};
use super::key::Proof;
use super::lobby::{Lobby, WaitingNode};
use super::pki::{self, Files, PkiError, Request};
use super::{discovery, tls};
use crate::config::{Config, Discovery, Origin};
use crate::error::StartError;
use crate::join_key::JoinKey;
use crate::store::{Opened, StoreError};

const HANDSHAKE_WITHIN: Duration = Duration::from_secs(3);

/// The reason why a node cannot run on its files.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    #[error("{0}")]
    Damaged(StoreError),
    #[error("the data directory is an earlier state of this node")]
    Outdated,
    #[error("this node was removed from its cluster")]
    Removed,
    /// The node cannot sign itself a new one, because the key of the CA comes with the state.
    #[error("this node's certificate has ended before it got the cluster's state")]
    Lapsed,
}

impl Unusable {
    /// The error of a start without a join key, which the node needs to join again by itself.
    pub(crate) fn without_key(self) -> StartError {
        match self {
            Unusable::Outdated => StartError::Store(StoreError::Outdated),
            Unusable::Damaged(_) | Unusable::Removed | Unusable::Lapsed => {
                self.not_admitted("it has no join key")
            }
        }
    }

    /// The error of a start at which no majority has admitted the node again.
    pub(crate) fn not_admitted(self, reason: &str) -> StartError {
        match self {
            Unusable::Damaged(damage) => StartError::Damaged(damage),
            Unusable::Outdated | Unusable::Removed | Unusable::Lapsed => {
                StartError::NotAdmitted { cause: self.to_string(), reason: reason.to_owned() }
            }
        }
    }
}

/// Whether the node is [`Unusable::Lapsed`], and can join again by itself.
pub(crate) fn has_lapsed(config: &Config, opened: &Opened) -> bool {
    let has_state = opened.recovered.snapshot.index > 0;
    if has_state || config.key.is_none() || !matches!(config.origin, Origin::Bootstrap { .. }) {
        return false;
    }
    Files::new(&config.dir).load(&tls::provider()).is_ok_and(|own| own.validity.has_ended())
}

/// Asks the members, within [`Config::join_within`]. Returns the new key of
/// the node, and the answer that a majority has committed.
pub(crate) async fn ask(
    config: &Config,
    key: &JoinKey,
    seeds: &Discovery,
    cause: &Unusable,
) -> Result<(Request, pb::JoinResponse), StartError> {
    let failed = |e: PkiError| StartError::Pki(e.to_string());
    let own_ca = match cause {
        Unusable::Damaged(_) => {
            Some(pki::sha256(&Files::new(&config.dir).load(&tls::provider()).map_err(failed)?.ca))
        }
        // The cluster has gone on without these files, and a recovery may have given it another CA.
        Unusable::Outdated | Unusable::Removed | Unusable::Lapsed => None,
    };
    let proof = Arc::new(Proof::new(key).map_err(failed)?);
    let server = Lobby::open(config, &proof, WaitingNode::WithData(config.name.clone())).await?;
    let request = Request::new().map_err(failed)?;
    let attempt = || async {
        let mut last = "no member was found".to_owned();
        for address in discovery::find(seeds).await.map_err(Refusal::Later)? {
            if let Some(ca_hash) = own_ca
                && let Err(reason) = check_cluster(ca_hash, &address).await
            {
                last = format!("{address}: {reason}");
                continue;
            }
            match join::join_by_key(config, &proof, &request, address).await {
                Err(Refusal::Later(reason)) => last = reason,
                result => return result,
            }
        }
        Err(Refusal::Later(last))
    };
    let answer = join::retry(config, "not admitted again yet", attempt).await;
    server.close().await;
    Ok((request, answer?))
}

/// Fails unless the node at `address` has a certificate of this CA. Nodes that have lost their disks
/// may have founded another cluster with the same join key, and that lacks the tables.
async fn check_cluster(ca_hash: [u8; 32], address: &str) -> Result<(), String> {
    let handshake = join::pinned_connector(ca_hash, address)?.call(Uri::default());
    match timeout(HANDSHAKE_WITHIN, handshake).await {
        Ok(result) => result.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err("timeout".to_owned()),
    }
}
