//! Members in etcd. They register under a lease, and watch how the addresses of others change.

use std::path::Path;
use std::time::Duration;

use etcd_client::{
    Certificate, Client, ConnectOptions, EventType, GetOptions, Identity, KeyValue, PutOptions,
    TlsOptions, WatchOptions,
};
use tokio::time::timeout;

use crate::config::Etcd;

/// The TTL of the etcd lease: a registration expires this long after its node has stopped.
const LEASE_SECONDS: i64 = 10;
const KEEP_EVERY: Duration = Duration::from_secs(3);
/// An etcd that does not answer within this time counts as unreachable.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// The interval at which a connection is probed while a call uses it. etcd closes connections that
/// are probed more often than its `grpc-keepalive-min-time` (5 s by default) allows, or while no
/// call uses them.
const PROBE_EVERY: Duration = Duration::from_secs(10);
const AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The addresses of the registered nodes.
pub(crate) async fn find(etcd: &Etcd) -> Result<Vec<String>, etcd_client::Error> {
    let options = GetOptions::new().with_prefix();
    let answer = connect(etcd).await?.get(etcd.prefix.as_str(), Some(options)).await?;
    Ok(answer.kvs().iter().filter_map(|kv| Some(entry(&etcd.prefix, kv)?.1)).collect())
}

async fn connect(etcd: &Etcd) -> Result<Client, etcd_client::Error> {
    let mut options = ConnectOptions::new()
        .with_connect_timeout(ANSWER_WITHIN)
        .with_keep_alive(PROBE_EVERY, ANSWER_WITHIN);
    if let Some(ca) = &etcd.ca {
        let mut tls = TlsOptions::new().ca_certificate(Certificate::from_pem(read(ca).await?));
        if let Some((certificate, key)) = &etcd.identity {
            tls = tls.identity(Identity::from_pem(read(certificate).await?, read(key).await?));
        }
        options = options.with_tls(tls);
    }
    if let Some((name, password)) = &etcd.user {
        let password = read(password).await?;
        options = options.with_user(name, password.trim_end_matches(['\r', '\n']));
    }
    Client::connect(&etcd.endpoints, Some(options)).await
}

async fn read(path: &Path) -> std::io::Result<String> {
    let text = tokio::fs::read_to_string(path).await;
    text.map_err(|e| std::io::Error::new(e.kind(), format!("{}: {e}", path.display())))
}

/// Name and address of a registered node.
fn entry(prefix: &str, kv: &KeyValue) -> Option<(String, String)> {
    let name = kv.key_str().ok()?.strip_prefix(prefix)?;
    Some((name.to_owned(), kv.value_str().ok()?.to_owned()))
}

/// Keeps `<prefix><name>` = `address` in etcd for as long as the future is polled. Running members
/// do not depend on it. It serves nodes that want to join, and nodes whose peers all changed their
/// addresses while they were down.
pub(crate) async fn register(etcd: Etcd, name: String, address: String) {
    let key = format!("{}{name}", etcd.prefix);
    loop {
        let error = match keep_registered(&etcd, &key, &address).await {
            Ok(()) => "the lease ended".to_owned(),
            Err(e) => e.to_string(),
        };
        tracing::warn!(%error, "registration in etcd lost");
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

async fn keep_registered(etcd: &Etcd, key: &str, address: &str) -> Result<(), etcd_client::Error> {
    let mut client = connect(etcd).await?;
    let lease = client.lease_grant(LEASE_SECONDS, None).await?.id();
    client.put(key, address, Some(PutOptions::new().with_lease(lease))).await?;
    tracing::info!(key, address, "registered in etcd");
    let (mut keeper, mut answers) = client.lease_keep_alive(lease).await?;
    loop {
        keeper.keep_alive().await?;
        let Ok(answer) = timeout(ANSWER_WITHIN, answers.message()).await else {
            return Ok(());
        };
        if answer?.is_none_or(|answer| answer.ttl() == 0) {
            return Ok(());
        }
        tokio::time::sleep(KEEP_EVERY).await;
    }
}

/// Calls `report` with name and address of every registered node, and again whenever a node
/// registers again or with another address. Runs for as long as the future is polled.
pub(crate) async fn follow(etcd: Etcd, report: impl Fn(String, String) + Send) {
    loop {
        if let Err(error) = watch(&etcd, &report).await {
            tracing::debug!(%error, "etcd is not watched");
        }
        tokio::time::sleep(AGAIN_AFTER).await;
    }
}

async fn watch(
    etcd: &Etcd,
    report: &(impl Fn(String, String) + Send),
) -> Result<(), etcd_client::Error> {
    let prefix = etcd.prefix.as_str();
    let mut client = connect(etcd).await?;
    let answer = client.get(prefix, Some(GetOptions::new().with_prefix())).await?;
    let revision = answer.header().map_or(0, |header| header.revision());
    for kv in answer.kvs() {
        if let Some((name, address)) = entry(prefix, kv) {
            report(name, address);
        }
    }
    let options = WatchOptions::new().with_prefix().with_start_revision(revision + 1);
    let mut changes = client.watch(prefix, Some(options)).await?;
    while let Some(change) = changes.message().await? {
        if change.canceled() {
            break;
        }
        for event in change.events() {
            // Ignore deletions: the node may return at the same address.
            if event.event_type() == EventType::Put
                && let Some((name, address)) = event.kv().and_then(|kv| entry(prefix, kv))
            {
                report(name, address);
            }
        }
    }
    Ok(())
}
