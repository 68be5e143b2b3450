//! Alarms: current problems that need an operator. `sbcctl status` shows their texts, and the
//! metric `sbc_alarms` counts them for the alerts in `helm/sbc/files/alerts.yaml`.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use sbc_core::routing::{PeerHealth, RegistrationState, TrunkStatus};
use sbc_files::tls;
use toml::{Table, Value};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::Context;
use crate::history::History;
use sbc_edge::telemetry::metrics::{Sample, samples};

/// A certificate that expires within this time raises an alarm.
const EXPIRES_WITHIN: Duration = Duration::from_secs(30 * 86_400);

/// Declares the kinds of alarms: the name in the metric, and the alert that fires for it.
macro_rules! kinds {
    ($($(#[doc = $doc:literal])+ $kind:ident = $name:literal, $alert:literal;)+) => {
        /// The subject of an alarm.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum AlarmKind {
            $($(#[doc = $doc])+ $kind,)+
        }

        impl AlarmKind {
            const ALL: &[AlarmKind] = &[$(AlarmKind::$kind),+];

            pub(super) fn name(self) -> &'static str {
                match self {
                    $(AlarmKind::$kind => $name,)+
                }
            }

            #[cfg(test)]
            fn alert(self) -> &'static str {
                match self {
                    $(AlarmKind::$kind => $alert,)+
                }
            }
        }
    };
}

// Kinds without an alert of their own have `SbcAlarm`, which fires for all others.
kinds! {
    /// The file of CDRs.
    Records = "records", "SbcCdrsFailing";
    /// A billing system that gets CDRs.
    Billing = "billing", "SbcAlarm";
    /// No majority confirms the node.
    Quorum = "quorum", "SbcNoQuorum";
    /// A device of floating addresses.
    Link = "link", "SbcAlarm";
    /// Lookups and applications.
    Service = "service", "SbcAlarm";
    /// A rate deck that could not be loaded.
    Rates = "rates", "SbcAlarm";
    /// A registration with a trunk.
    Registration = "registration", "SbcRegistrationLost";
    /// The host name of a peer.
    Name = "name", "SbcAlarm";
    /// All peers of a trunk are down.
    Trunk = "trunk", "SbcTrunkDown";
    /// A certificate that expires.
    Certificate = "certificate", "SbcCertificateExpires";
    /// A renewed certificate that is not in use yet.
    Renewal = "renewal", "SbcAlarm";
    /// A revocation list, or the OCSP response for a certificate of the node.
    Revocation = "revocation", "SbcAlarm";
    /// History cannot be written or copied, or is behind.
    History = "history", "SbcAlarm";
    /// The files of recordings.
    Recording = "recording", "SbcAlarm";
    /// A shard that does not answer.
    Shard = "shard", "SbcAlarm";
}

/// Something that an operator should know about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alarm {
    pub kind: AlarmKind,
    pub text: String,
}

impl Context {
    /// All alarms. `answering` is the number of shards that answered just now.
    pub fn alarms(&self, answering: usize) -> Vec<Alarm> {
        let mut alarms = Vec::new();
        let mut add = |kind, texts: Vec<String>| {
            alarms.extend(texts.into_iter().map(|text| Alarm { kind, text }));
        };
        add(AlarmKind::Records, self.cdrs.alarm().map(str::to_owned).into_iter().collect());
        add(AlarmKind::Billing, self.sinks.alarms());
        add(AlarmKind::History, self.history.iter().flat_map(History::alarms).collect());
        if let Some(cluster) = &self.cluster {
            add(AlarmKind::Quorum, cluster.quorum_alarm().into_iter().collect());
            add(AlarmKind::Link, cluster.link_alarm().into_iter().collect());
        }
        let fault = self.anchor.totals().services.recording_fault;
        let failing = fault.map(|fault| format!("recording-failing: {fault}"));
        add(AlarmKind::Recording, failing.into_iter().collect());
        add(AlarmKind::Service, self.services.alarms());
        add(AlarmKind::Rates, sbc_policy::decks::alarms());
        add(AlarmKind::Revocation, sbc_edge::transport::revocation::alarms());
        let running = self.running.load();
        for trunk in running.core.routing.trunks() {
            let lost = trunk.registrations().filter(|(_, registration)| {
                registration.status().state == RegistrationState::Failed
            });
            let texts = lost
                .map(|(config, registration)| {
                    let why = match &*registration.status().problem {
                        "" => String::new(),
                        problem => format!(": {problem}"),
                    };
                    format!("trunk {}: {} not registered{why}", trunk.name(), config.aor)
                })
                .collect();
            add(AlarmKind::Registration, texts);
            if trunk.config.users {
                continue;
            }
            let unresolved = trunk.config.peers.iter().filter_map(|peer| {
                let why = self.unresolved.why(&peer.host)?;
                Some(format!("trunk {}: the name {} {why}", trunk.name(), peer.host))
            });
            add(AlarmKind::Name, unresolved.collect());
            add(AlarmKind::Trunk, down(&trunk.status()).into_iter().collect());
        }
        if answering < self.shards.len() {
            add(AlarmKind::Shard, vec!["shard-not-answering".to_owned()]);
        }
        let loaded = UNIX_EPOCH + Duration::from_millis(running.loaded_ms);
        for (file, reloaded) in own_certificates(self) {
            let loaded = reloaded.then_some(loaded);
            alarms.extend(certificate(&file, SystemTime::now(), loaded));
        }
        alarms
    }
}

/// Adds the number of alarms of each kind, and the expiry times of the node's certificates.
pub(super) fn samples(context: &Context, answering: usize, out: &mut Vec<Sample>) {
    let alarms = context.alarms(answering);
    for kind in AlarmKind::ALL {
        let count = alarms.iter().filter(|alarm| alarm.kind == *kind).count();
        samples! { out;
            /// Alarms of `sbcctl status` by kind.
            gauge "sbc_alarms" {kind: kind.name()} = count;
        }
    }
    for (file, _) in own_certificates(context) {
        let Some(expires) = expiry(&file) else { continue };
        samples! { out;
            /// The expiry of a certificate of this node, Unix time.
            gauge "sbc_certificate_expiry_seconds" {file: file.display()} = expires;
        }
    }
}

/// The files of the node's certificates, as [`certificates`] finds them.
fn own_certificates(context: &Context) -> Vec<(PathBuf, bool)> {
    let running = context.running.load();
    let base = running.path.parent().unwrap_or(Path::new(""));
    let files = certificates(&running.config.document).into_iter();
    files.map(|(file, reloaded)| (base.join(file), reloaded)).collect()
}

/// A trunk that is disabled is down on purpose, and one without peers only sends requests.
fn down(trunk: &TrunkStatus) -> Option<String> {
    let peers = &trunk.peers;
    let down = !peers.is_empty() && peers.iter().all(|(_, health)| *health == PeerHealth::Down);
    (trunk.enabled && down).then(|| format!("trunk {}: all peers are down", trunk.name))
}

/// The configuration keys of the certificates that a reload does not read again.
const OTHER_CERTIFICATES: [&[&str]; 5] = [
    &["admin", "tls", "certificate"],
    &["control", "certificate"],
    &["console", "certificate"],
    &["cluster", "register", "certificate"],
    &["cluster", "join", "etcd", "certificate"],
];

/// The files of the node's own certificates. The flag says whether a reload reads them again.
fn certificates(document: &Table) -> Vec<(PathBuf, bool)> {
    let file = |entry: &Value, key| Some(PathBuf::from(entry.get(key)?.as_str()?));
    let interfaces = each(document.get("interface"));
    let shown = interfaces.flat_map(|i| each(i.get("tls").and_then(|tls| tls.get("certificates"))));
    let of_trunks = each(document.get("trunk")).filter_map(|trunk| trunk.get("tls-certificate"));
    let chains = shown.chain(of_trunks).filter_map(|entry| Some((file(entry, "chain")?, true)));
    let others = OTHER_CERTIFICATES.iter().filter_map(|keys| {
        let (first, rest) = keys.split_first()?;
        let found = rest.iter().try_fold(document.get(*first)?, |table, key| table.get(*key));
        Some((PathBuf::from(found?.as_str()?), false))
    });
    let mut files: Vec<_> = chains.chain(others).collect();
    files.sort();
    files.dedup_by(|a, b| a.0 == b.0);
    files
}

/// The values of a list, which may be written as one value.
fn each(value: Option<&Value>) -> impl Iterator<Item = &Value> {
    let many = value.and_then(Value::as_array);
    many.into_iter().flatten().chain(value.filter(|_| many.is_none()))
}

/// The problem of a certificate, if any. `loaded` is the time at which the node read it, if a
/// reload would read it again: after a renewal the node may still show the old one.
fn certificate(file: &Path, now: SystemTime, loaded: Option<SystemTime>) -> Option<Alarm> {
    let name = file.display();
    let changed = std::fs::metadata(file).and_then(|data| data.modified());
    if let (Ok(changed), Some(loaded)) = (changed, loaded)
        && changed > loaded
    {
        let text = format!("certificate {name}: changed, but not in use before a reload");
        return Some(Alarm { kind: AlarmKind::Renewal, text });
    }
    let text = match (UNIX_EPOCH + Duration::from_secs(expiry(file)?)).duration_since(now) {
        Err(_) => format!("certificate {name}: expired"),
        Ok(left) if left <= EXPIRES_WITHIN => {
            format!("certificate {name}: expires in {} days", left.as_secs() / 86_400)
        }
        Ok(_) => return None,
    };
    Some(Alarm { kind: AlarmKind::Certificate, text })
}

/// The expiry of the first certificate of a file, Unix time.
fn expiry(file: &Path) -> Option<u64> {
    let all = tls::certificates(file).ok()?;
    let (_, parsed) = X509Certificate::from_der(all.first()?).ok()?;
    Some(u64::try_from(parsed.validity().not_after.timestamp()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use sbc_core::routing::Peer;

    use super::*;

    /// An alarm that no alert fires for is seen only by those who look.
    #[test]
    fn each_alarm_has_an_alert_and_stands_in_the_manual() {
        let read = |file| std::fs::read_to_string(Path::new("..").join(file)).unwrap();
        let alerts = read("helm/sbc/files/alerts.yaml");
        let manual = read("docs/metrics.md");
        let others = alerts.lines().find(|line| line.contains("expr: sbc_alarms{kind!~")).unwrap();
        let own: Vec<_> = others.split('"').nth(1).unwrap().split('|').collect();
        for kind in AlarmKind::ALL {
            let (name, alert) = (kind.name(), kind.alert());
            assert!(alerts.contains(&format!("- alert: {alert}\n")), "{name}: {alert}");
            assert_eq!(
                own.contains(&name),
                alert != "SbcAlarm",
                "{name}: SbcAlarm leaves out {own:?}"
            );
            let row = format!("| `{name}` | [{alert}](runbook.md#{}) |", alert.to_lowercase());
            assert!(manual.contains(&row), "docs/metrics.md lacks {row}");
        }
        assert!(own.iter().all(|name| AlarmKind::ALL.iter().any(|kind| kind.name() == *name)));
    }

    #[test]
    fn a_trunk_is_down_when_all_its_peers_are() {
        let trunk = |enabled: bool, health: &[PeerHealth]| TrunkStatus {
            name: "carrier".into(),
            enabled,
            calls: 0,
            max_calls: None,
            peers: health
                .iter()
                .map(|health| {
                    (Peer { host: "192.0.2.1".into(), port: None, transport: None }, *health)
                })
                .collect(),
        };
        let (down_, up) = (PeerHealth::Down, PeerHealth::Unknown);
        let alarm = down(&trunk(true, &[down_, down_]));
        assert_eq!(alarm.as_deref(), Some("trunk carrier: all peers are down"));
        for quiet in [trunk(true, &[down_, up]), trunk(false, &[down_]), trunk(true, &[])] {
            assert_eq!(down(&quiet), None);
        }
    }

    #[test]
    fn a_certificate_raises_an_alarm_before_it_expires_and_until_it_is_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("sip.pem");
        let mut params = rcgen::CertificateParams::new(vec!["sip.example".to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(2040, 3, 1);
        let pem = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem();
        std::fs::write(&file, pem).unwrap();
        // 2040-03-01 in days.
        let at = |days: u64| UNIX_EPOCH + Duration::from_secs((25_627 - days) * 86_400);
        let alarm = |now, loaded| {
            let text = certificate(&file, now, loaded)?.text;
            Some(text.rsplit(": ").next().unwrap().to_owned())
        };
        assert_eq!(alarm(at(31), Some(at(31))), None);
        assert_eq!(alarm(at(29), Some(at(31))).unwrap(), "expires in 29 days");
        assert_eq!(alarm(at(0) + Duration::from_secs(1), None).unwrap(), "expired");
        let changed = alarm(at(31), Some(UNIX_EPOCH)).unwrap();
        assert_eq!(changed, "changed, but not in use before a reload");
    }

    #[test]
    fn the_certificates_are_those_that_others_see() {
        let document: Table = "[[interface]]\n[[interface]]\n[interface.tls]\n\
            certificates = [{ chain = \"a.pem\", key = \"a.key\" }, { chain = \"b.pem\", key = \"b\" }]\n\
            [[interface]]\n[interface.tls]\ncertificates = { chain = \"c.pem\", key = \"c.key\" }\n\
            [trunk]\ntls-certificate = { chain = \"d.pem\", key = \"d.key\" }\n\
            [admin.tls]\nca = \"ca.pem\"\ncertificate = \"node.pem\"\nkey = \"node.key\"\n\
            [control]\ncertificate = \"web.pem\"\n[cluster.join.etcd]\ncertificate = \"etcd.pem\"\n"
            .parse()
            .unwrap();
        let wanted = [
            ("a.pem", true),
            ("b.pem", true),
            ("c.pem", true),
            ("d.pem", true),
            ("etcd.pem", false),
            ("node.pem", false),
            ("web.pem", false),
        ];
        assert_eq!(certificates(&document), wanted.map(|(file, on)| (PathBuf::from(file), on)));
    }
}
