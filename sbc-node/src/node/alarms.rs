//! Alarms: current problems that need an operator. `sbcctl status` shows their texts, and the
//! metric `sbc_alarms` counts them for the alerts in `helm/sbc/files/alerts.yaml`.

use sbc_core::routing::{PeerHealth, RegistrationState, TrunkStatus};

use super::Context;
use crate::history::History;
use sbc_edge::telemetry::metrics::{Sample, samples};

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
    /// CDRs are on one disk only, or wait for the cluster.
    CdrCopies = "cdr-copies", "SbcAlarm";
    /// A billing system that gets CDRs.
    Billing = "billing", "SbcAlarm";
    /// No majority confirms the node.
    Quorum = "quorum", "SbcNoQuorum";
    /// A device of floating addresses.
    Link = "link", "SbcAlarm";
    /// A floating address that the node cannot serve.
    Address = "address", "SbcAlarm";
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
    /// The disk of the recordings will soon be full.
    RecordingDisk = "recording-disk", "SbcRecordingDiskFilling";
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
        add(
            AlarmKind::CdrCopies,
            self.archive.iter().flat_map(|archive| archive.alarms()).collect(),
        );
        add(AlarmKind::Billing, self.sinks.alarms());
        add(AlarmKind::History, self.history.iter().flat_map(History::alarms).collect());
        if let Some(cluster) = &self.cluster {
            add(AlarmKind::CdrCopies, cluster.ended.alarm().into_iter().collect());
            add(AlarmKind::Quorum, cluster.quorum_alarm().into_iter().collect());
            add(AlarmKind::Link, cluster.link_alarm().into_iter().collect());
            add(AlarmKind::Address, cluster.address_alarms());
        }
        let problem = self.anchor.totals().services.recording_problem;
        let failing = problem.map(|problem| format!("recording-failing: {problem}"));
        add(AlarmKind::Recording, failing.into_iter().collect());
        add(AlarmKind::Recording, self.recordings.keeper.alarms());
        add(AlarmKind::RecordingDisk, self.recordings.keeper.space_alarm().into_iter().collect());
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
        add(AlarmKind::Revocation, self.staple_alarms());
        add(AlarmKind::Renewal, self.renewal_alarms());
        add(AlarmKind::Certificate, self.expiry_alarms());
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
    for (file, details) in context.certificates_by_file() {
        samples! { out;
            /// The end of a certificate that this node presents, Unix time.
            gauge "sbc_certificate_expiry_seconds" {file: file.display()} = details.not_after_s;
            /// The time from its start to its end.
            gauge "sbc_certificate_lifetime_seconds" {file: file.display()} = details.lifetime_s();
        }
    }
}

/// A trunk that is disabled is down on purpose, and one without peers only sends requests.
fn down(trunk: &TrunkStatus) -> Option<String> {
    let peers = &trunk.peers;
    let down = !peers.is_empty() && peers.iter().all(|(_, health)| *health == PeerHealth::Down);
    (trunk.enabled && down).then(|| format!("trunk {}: all peers are down", trunk.name))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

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
}
