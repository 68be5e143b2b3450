//! Connects the keeper of ordered certificates to the node: its configuration, resolver, listeners,
//! events and metrics.

use std::sync::Arc;
use std::time::SystemTime;

use futures_util::future::BoxFuture;
use sbc_acme::{
    AcmeConfig, CertificateConfig, CertificateStatus, DnsRecord, Event, Keeper, Name, RecordType,
    Store,
};
use sbc_base::metrics::{Sample, samples};

use super::Certificates;
use super::cluster::ClusterCertificates;
use crate::replication::Replication;

/// The keeper of a node, which stores in its cluster if it has one.
pub(super) fn keeper(cluster: Option<&Replication>) -> Arc<Keeper> {
    let store = cluster.map(|cluster| {
        let (handle, items) = (cluster.handle.clone(), cluster.items.clone());
        Arc::new(ClusterCertificates { handle, items }) as Arc<dyn Store>
    });
    Arc::new(Keeper::new(store, sbc_cluster::lower_priority))
}

impl sbc_acme::Resolver for Certificates {
    fn lookup(
        &self,
        name: Name,
        kind: RecordType,
    ) -> BoxFuture<'_, Result<Vec<DnsRecord>, String>> {
        Box::pin(async move { self.dns.records(name, kind).await.map_err(|e| e.to_string()) })
    }
}

impl sbc_acme::Host for Certificates {
    fn config(&self) -> Option<Arc<AcmeConfig>> {
        self.acme_config()
    }

    fn report(&self, event: Event<'_>) {
        let events = &self.events;
        match event {
            Event::Renewed { name } => {
                for profile in self.tls_profiles().values() {
                    profile.refresh_staples(SystemTime::now());
                }
                tracing::info!(certificate = name, "a new certificate is in use");
                events.publish("certificate.renewed", || (name.to_owned(), Vec::new()));
            }
            Event::Failed { name, reason } => {
                tracing::warn!(certificate = name, "an order has failed: {reason}");
                events.publish("certificate.failed", || {
                    (name.to_owned(), vec![("reason", reason.to_owned())])
                });
            }
        }
    }
}

impl Certificates {
    pub fn acme_config(&self) -> Option<Arc<AcmeConfig>> {
        self.running.load().config.acme.clone()
    }

    /// Every `[[certificate]]` with the state of its renewal.
    pub fn ordered(&self) -> Vec<(CertificateConfig, CertificateStatus)> {
        let Some(config) = self.acme_config() else { return Vec::new() };
        config.certificates.iter().cloned().zip(self.acme.statuses(&config)).collect()
    }

    pub(super) fn acme_samples(&self, out: &mut Vec<Sample>) {
        for (CertificateConfig { name, .. }, status) in self.ordered() {
            samples! { out;
                /// Unix time of the next ACME order for a `[[certificate]]`; 0 means immediately.
                gauge "sbc_certificate_renewal_seconds" {name} = status.next_attempt_ms / 1_000;
                /// Failed ACME orders since the last success.
                gauge "sbc_certificate_failed_orders" {name} = u64::from(status.failures);
            }
        }
    }
}
