//! Asks for a new id for a member whose log is damaged. It changes no file, and founds no cluster: if
//! all members are damaged, a recovery needs their files.

use std::time::Duration;

use sbc_proto::cluster::v1 as pb;
use tokio::time::timeout;
use tonic::transport::Uri;
use tower::Service as _;

use super::join::{self, Refusal};
use super::key::Proof;
use super::pki::{self, Files, PkiError, Request};
use super::{discovery, tls};
use crate::config::{Config, Discovery};
use crate::error::StartError;
use crate::join_key::JoinKey;

const HANDSHAKE_WITHIN: Duration = Duration::from_secs(3);

/// Asks the members of the node's own cluster, within [`Config::join_within`]. Returns the new key of
/// the node, and the answer that a majority has committed.
pub(crate) async fn ask(
    config: &Config,
    key: &JoinKey,
    seeds: &Discovery,
) -> Result<(Request, pb::JoinResponse), StartError> {
    let failed = |e: PkiError| StartError::Pki(e.to_string());
    let ca_hash = pki::sha256(&Files::new(&config.dir).load(&tls::provider()).map_err(failed)?.ca);
    let proof = Proof::new(key).map_err(failed)?;
    let request = Request::new().map_err(failed)?;
    let attempt = || async {
        let mut last = "no member was found".to_owned();
        for address in discovery::find(seeds).await.map_err(Refusal::Later)? {
            if let Err(reason) = check_cluster(ca_hash, &address).await {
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
    let answer = join::retry(config, "not admitted again yet", attempt).await?;
    Ok((request, answer))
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
