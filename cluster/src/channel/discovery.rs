//! Discovery of members: by a static list, by a DNS name with all their addresses, or by etcd.

use crate::config::Discovery;

/// The addresses found, `host:port` each.
pub(crate) async fn find(discovery: &Discovery) -> Result<Vec<String>, String> {
    match discovery {
        Discovery::Static(list) => Ok(list.clone()),
        Discovery::Dns { name, port } => {
            let found = tokio::net::lookup_host((name.as_str(), *port)).await;
            let found = found.map_err(|e| format!("{name}: {e}"))?;
            Ok(found.map(|address| address.to_string()).collect())
        }
        Discovery::Etcd(etcd) => super::etcd::find(etcd).await.map_err(|e| format!("etcd: {e}")),
    }
}
