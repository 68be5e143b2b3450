//! The certificates that this node presents: their renewal from the files, and their expiry.
//! `acme.rs` has those that it orders.

mod acme;
mod cluster;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use sbc_acme::Keeper;
use sbc_base::alarm::{Alarm, AlarmKind, distinct};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::supervised;
use sbc_edge::resolve::servers::Client;
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::transport::tls::Profile;
use sbc_files::certificate::{CertificateSource, Details, FileError, OwnCertificate};
use sbc_files::time::{Utc, unix_ms};
use sbc_files::tls;
use toml::Table;

use crate::assembly::Assembly;
use crate::component::Component;
use crate::in_force::InForce;
use crate::replication::Replication;

/// The time between two reads of the files.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
/// The longest time before a certificate's end at which its alarm begins.
const NOTICE_MAX_S: u64 = 30 * DAY_S;
const DAY_S: u64 = 86_400;

/// The configuration keys of the client certificates for etcd. Their files are read for each
/// connection.
const ETCD_CERTIFICATES: [&[&str]; 2] =
    [&["register", "certificate"], &["join", "etcd", "certificate"]];

/// All certificates of a node.
pub struct Certificates {
    running: Arc<InForce>,
    events: EventHub,
    dns: Arc<Client>,
    /// Orders, renews and presents the certificates of `[[certificate]]`.
    pub acme: Arc<Keeper>,
    /// The certificates of management, API and console, each with the name of its listener.
    listeners: Mutex<Vec<(&'static str, Arc<OwnCertificate>)>>,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    node.add_with_metrics(Certificates {
        running: node.get()?,
        events: node.events.clone(),
        dns: node.get()?,
        acme: acme::keeper(Replication::for_components(node).as_deref()),
        listeners: Mutex::default(),
    });
    Ok(())
}

impl Component for Certificates {
    fn start(self: Arc<Self>) {
        self.acme.start(Arc::clone(&self) as Arc<dyn sbc_acme::Host>);
        tokio::spawn(supervised("certificates", self.follow_files()));
    }

    fn alarms(&self) -> Vec<Alarm> {
        // Several interfaces may share a certificate.
        let profiles = self.tls_profiles().into_values();
        let mut alarms = distinct(profiles.flat_map(|profile| profile.staple_problems()));
        alarms.extend(distinct(self.in_use().into_iter().filter_map(|(_, certificate)| {
            let problem = format!("changed, but not in use: {}", certificate.problem()?);
            Some(alarm(AlarmKind::Renewal, certificate.source(), problem))
        })));
        if let Some(config) = self.acme_config() {
            alarms.extend(self.acme.alarms(&config));
        }
        for (file, details) in self.by_file() {
            if let Some(expiry) = expiry(&details, unix_ms() / 1_000) {
                alarms.push(alarm(AlarmKind::Certificate, file, expiry));
            }
        }
        alarms
    }
}

fn alarm(kind: AlarmKind, file: impl Display, problem: String) -> Alarm {
    Alarm::new(kind, format!("certificate {file}"), problem)
}

impl Source for Certificates {
    fn samples(&self, out: &mut Vec<Sample>) {
        self.acme_samples(out);
        for (file, details) in self.by_file() {
            samples! { out;
                /// Expiry of a certificate that this node presents, in Unix time. `file` is its
                /// path or `[[certificate]]` name.
                gauge "sbc_certificate_expiry_seconds" {file} = details.not_after_s;
                /// Total validity period of a certificate that this node presents.
                gauge "sbc_certificate_lifetime_seconds" {file} = details.lifetime_s();
            }
        }
    }
}

impl Certificates {
    /// Opens the certificate of a listener that runs as long as the process, and follows its files.
    pub fn open(
        &self,
        listener: &'static str,
        source: &CertificateSource,
    ) -> Result<Arc<OwnCertificate>, FileError> {
        let certificate = OwnCertificate::of(source)?;
        let mut all = self.listeners.lock();
        all.push((listener, Arc::clone(&certificate)));
        Ok(certificate)
    }

    /// Every certificate in use, with the interface or listener that presents it.
    pub fn in_use(&self) -> Vec<(String, Arc<OwnCertificate>)> {
        let mut all = Vec::new();
        for (interface, profile) in self.tls_profiles() {
            let used_by = format!("interface {interface}");
            all.extend(profile.certificates().map(|one| (used_by.clone(), Arc::clone(one))));
        }
        let listeners = self.listeners.lock();
        all.extend(listeners.iter().map(|(name, one)| ((*name).to_owned(), Arc::clone(one))));
        all
    }

    /// The interfaces that have TLS, by name.
    fn tls_profiles(&self) -> BTreeMap<String, Arc<Profile>> {
        let running = self.running.load();
        let policies = running.config.connection_policies.iter();
        policies
            .filter_map(|(id, policy)| {
                Some((self.running.interface_name(id.0), policy.tls.clone()?))
            })
            .collect()
    }

    /// Uses renewed certificates and OCSP responses until the process ends.
    async fn follow_files(self: Arc<Self>) {
        let mut tick = tokio::time::interval(REFRESH_INTERVAL);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            let own = Arc::clone(&self);
            let refresh = tokio::task::spawn_blocking(move || own.refresh());
            if let Err(error) = refresh.await {
                tracing::error!("certificates: {error}");
            }
        }
    }

    fn refresh(&self) {
        for (used_by, certificate) in self.in_use() {
            let file = certificate.source().to_string();
            let known_problem = certificate.problem();
            if certificate.refresh(unix_ms() / 1_000) {
                tracing::info!(%file, %used_by, "a renewed certificate is in use");
                self.events.publish("certificate.renewed", || (file, vec![("used_by", used_by)]));
            } else if let Some(problem) = certificate.problem()
                && known_problem.as_ref() != Some(&problem)
            {
                tracing::warn!(%file, %used_by, "a changed certificate is not used: {problem}");
            }
        }
        for profile in self.tls_profiles().values() {
            profile.refresh_staples(SystemTime::now());
        }
    }

    /// The certificate in use for each file or name. If listeners differ, it is the one that expires
    /// first.
    fn by_file(&self) -> BTreeMap<String, Details> {
        let running = self.running.load();
        let ordered = running.config.acme.iter().flat_map(|acme| &acme.certificates);
        let own = self.in_use().into_iter().map(|(_, one)| one);
        let own = own.chain(ordered.map(|one| Arc::clone(&one.presented)));
        let mut all: Vec<_> =
            own.filter_map(|one| Some((one.source().to_string(), one.details()?))).collect();
        let base = running.path.parent().unwrap_or(Path::new(""));
        for file in etcd_certificates(&running.config.document) {
            let file = base.join(file);
            let chain = tls::certificates(&file).unwrap_or_default();
            let details = chain.first().and_then(Details::of);
            all.extend(details.map(|details| (file.display().to_string(), details)));
        }
        // Sort the earliest expiry last, because the last entry for a file wins.
        all.sort_by_key(|(_, details)| std::cmp::Reverse(details.not_after_s));
        let mut by_file = BTreeMap::new();
        by_file.extend(all);
        by_file
    }
}

fn etcd_certificates(document: &Table) -> impl Iterator<Item = &str> {
    ETCD_CERTIFICATES.iter().filter_map(|keys| {
        keys.iter().try_fold(document.get("cluster")?, |table, key| table.get(*key))?.as_str()
    })
}

/// The text of the alarm, once a quarter of the lifetime is left. ACME clients renew when a third
/// is left, so a short-lived certificate raises no alarm while its renewals work.
fn expiry(details: &Details, now_s: u64) -> Option<String> {
    let Some(left_s) = details.not_after_s.checked_sub(now_s) else {
        return Some("expired".to_owned());
    };
    let notice_s = NOTICE_MAX_S.min(details.lifetime_s() / 4);
    (left_s <= notice_s).then(|| match left_s / DAY_S {
        0 => format!("expires at {}", Utc(details.not_after_s.saturating_mul(1_000))),
        days => format!("expires in {days} days"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alarm_begins_with_the_last_quarter_of_the_lifetime_and_30_days_before_the_end_at_most() {
        for (lifetime_days, now_days, alarm) in [
            (365, 334, None),
            (365, 336, Some("expires in 29 days")),
            (64, 47, None),
            (64, 48, Some("expires in 16 days")),
            (6, 4, None),
            (6, 5, Some("expires in 1 days")),
            (6, 6, Some("expires at 1970-01-07T00:00:00.000Z")),
            (6, 7, Some("expired")),
        ] {
            let details = Details { not_after_s: lifetime_days * DAY_S, ..Details::default() };
            assert_eq!(expiry(&details, now_days * DAY_S).as_deref(), alarm);
        }
    }

    #[test]
    fn the_certificates_for_etcd_are_found_in_both_sections() {
        let document: Table = "[cluster.register]\ncertificate = \"a.pem\"\nca = \"ca.pem\"\n\
            [cluster.join.etcd]\ncertificate = \"b.pem\"\n"
            .parse()
            .unwrap();
        assert_eq!(etcd_certificates(&document).collect::<Vec<_>>(), ["a.pem", "b.pem"]);
    }
}
