//! Collects the alarms that the components of a node report, and knows for each kind when the
//! absence of a report means that the cause has ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, samples};
use sbc_base::supervisor::SUPERVISOR;
use sbc_cdrs::writer::CdrSink;
use sbc_cluster::{NodeId, NodeState};
use sbc_contract::routing::{PeerHealth, RegistrationState, Trunk, TrunkStatus};
use sbc_edge::resolve::unresolved::Unresolved;
use sbc_health::log::LoggedAlarm;

use crate::component::Components;
use crate::in_force::InForce;
use crate::replication::Replication;

/// The time after a start in which the components make their first attempts, and fail again if a
/// fault remains.
const FIRST_ATTEMPTS: Duration = Duration::from_secs(45);
/// The same for the comparison of the nodes' configurations, and for the session with `snmpd`.
const FIRST_COMPARISONS: Duration = Duration::from_secs(10);
/// The same for copies of CDRs, whose alarms come after five minutes.
const FIRST_COPIES: Duration = Duration::from_secs(360);
/// The time for which a member that is not down may lack its connection to this node.
const UNREACHED: Duration = Duration::from_secs(10);

/// The sources of a node's alarms.
pub(crate) struct Reports {
    pub(crate) components: Components,
    pub(crate) running: Arc<InForce>,
    pub(crate) cluster: Option<Arc<Replication>>,
    pub(crate) unresolved: Unresolved,
    pub(crate) cdrs: CdrSink,
    pub(crate) started: Instant,
    /// Whether a majority has confirmed this process so far.
    pub(crate) has_had_lease: AtomicBool,
    /// The members without a connection, each with the time since when.
    pub(crate) unreached: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Reports {
    pub(crate) fn collect(&self) -> Vec<Alarm> {
        let mut alarms = self.member_alarms();
        for trunk in self.running.load().core.routing.trunks() {
            alarms.extend(self.trunk_alarms(trunk));
        }
        alarms.extend(self.components.iter().flat_map(|component| component.alarms()));
        alarms.extend(SUPERVISOR.alarms());
        alarms
    }

    fn trunk_alarms(&self, trunk: &Trunk) -> Vec<Alarm> {
        let mut alarms = Vec::new();
        for (config, registration) in trunk.registrations() {
            let status = registration.status();
            if status.state == RegistrationState::Failed {
                let colon = if status.problem.is_empty() { "" } else { ": " };
                let what = format!("{} not registered{colon}{}", config.aor, status.problem);
                let alarm = Alarm::of_trunk(AlarmKind::Registration, trunk.name(), &what);
                alarms.push(alarm.part(&config.aor));
            }
        }
        if trunk.config.users {
            return alarms;
        }
        for peer in &trunk.config.peers {
            if let Some(why) = self.unresolved.why(&peer.host) {
                let what = format!("the name {} {why}", peer.host);
                alarms.push(Alarm::of_trunk(AlarmKind::Name, trunk.name(), &what).part(&peer.host));
            }
        }
        alarms.extend(down(&trunk.status()));
        alarms
    }

    /// Alarms for members that are down, and for those that only this node cannot reach. Such a broken link does
    /// no harm until the leader fails, but then its two ends cannot elect another.
    fn member_alarms(&self) -> Vec<Alarm> {
        let Some(cluster) = &self.cluster else { return Vec::new() };
        let handle = &cluster.handle;
        let others: Vec<_> = handle.read(|tables| {
            let others = tables.members().filter(|(id, _)| *id != handle.id());
            others.map(|(id, row)| (id, row.name.clone(), row.state)).collect()
        });
        let has_lease = handle.lease_valid();
        let is_settled = self.started.elapsed() >= FIRST_ATTEMPTS;
        let mut unreached = self.unreached.lock();
        let before = std::mem::take(&mut *unreached);
        let alarms = others.into_iter().filter_map(|(id, name, state)| {
            if handle.service_channel(id).is_err() {
                unreached.insert(id, before.get(&id).copied().unwrap_or_else(Instant::now));
            }
            if state == NodeState::Down && has_lease {
                return Some(Alarm::of_node(&name, "is down"));
            }
            let since = unreached.get(&id)?;
            // The name of a new member may not be in the DNS yet.
            let patience = if state == NodeState::Joining { FIRST_ATTEMPTS } else { UNREACHED };
            let is_due = if has_lease { since.elapsed() >= patience } else { is_settled };
            is_due.then(|| Alarm::of_node(&name, "cannot be reached"))
        });
        alarms.collect()
    }

    /// Whether the node has just started, and no majority has confirmed it yet.
    pub(crate) fn awaits_first_lease(&self) -> bool {
        let has_lease = !self.lacks_lease();
        let had_lease = self.has_had_lease.fetch_or(has_lease, Ordering::Relaxed);
        !has_lease && !had_lease && self.started.elapsed() < FIRST_ATTEMPTS
    }

    fn lacks_lease(&self) -> bool {
        self.cluster.as_ref().is_some_and(|own| !own.handle.lease_valid())
    }

    /// Whether the cause of an open alarm may remain, although it is not reported now.
    pub(crate) fn is_undecided(&self, open: &LoggedAlarm) -> bool {
        let alarm = &open.alarm;
        let running = self.running.load();
        let trunk = alarm.about.as_ref().and_then(|name| running.core.routing.trunk_by_name(name));
        let aor = alarm.part.as_deref().unwrap_or_default();
        let registration = trunk.and_then(|trunk| trunk.registration(aor));
        let has_written = self.cdrs.stats.written.load(Ordering::Relaxed) > 0;
        let evidence = Evidence {
            uptime: self.started.elapsed(),
            is_confirmed: open.is_confirmed,
            awaits_probes: trunk.is_some_and(|trunk| {
                // The holder of the floating address probes instead, and raises its own alarm.
                let is_suspended = trunk.has_suspended_probes();
                trunk.config.probe.is_some() && !is_suspended && awaits_probes(&trunk.status())
            }),
            registration: registration.map(|own| own.status().state),
            lacks_lease: self.lacks_lease(),
            awaits_first_cdr: !has_written && self.cdrs.file().is_some(),
        };
        evidence.is_undecided(alarm.kind)
            || self.components.iter().any(|own| own.is_undecided(alarm))
    }
}

/// The facts about the subject of an open alarm that is no longer reported.
#[derive(Clone, Copy, Debug, Default)]
struct Evidence {
    uptime: Duration,
    /// Whether this process has reported the alarm.
    is_confirmed: bool,
    awaits_probes: bool,
    registration: Option<RegistrationState>,
    lacks_lease: bool,
    awaits_first_cdr: bool,
}

impl Evidence {
    fn is_undecided(self, kind: AlarmKind) -> bool {
        let is_within = |time: Duration| !self.is_confirmed && self.uptime < time;
        match kind {
            AlarmKind::Trunk => self.awaits_probes,
            AlarmKind::Registration => match self.registration {
                Some(RegistrationState::Trying) => true,
                Some(RegistrationState::Standby) => is_within(FIRST_ATTEMPTS),
                Some(_) | None => false,
            },
            AlarmKind::Node | AlarmKind::Standby => self.lacks_lease,
            AlarmKind::Records => !self.is_confirmed && self.awaits_first_cdr,
            AlarmKind::CdrCopies => is_within(FIRST_COPIES),
            AlarmKind::Drift | AlarmKind::Snmp => is_within(FIRST_COMPARISONS),
            AlarmKind::Billing
            | AlarmKind::Link
            | AlarmKind::Address
            | AlarmKind::Cloud
            | AlarmKind::Name
            | AlarmKind::History
            | AlarmKind::Recording
            | AlarmKind::RecordingDisk => is_within(FIRST_ATTEMPTS),
            // The judgement of calls is saved, and the other causes are checked for each report.
            AlarmKind::Calls
            | AlarmKind::Asr
            | AlarmKind::Mos
            | AlarmKind::NoAudio
            | AlarmKind::Quorum
            | AlarmKind::Configuration
            | AlarmKind::Rates
            | AlarmKind::Screening
            | AlarmKind::Certificate
            | AlarmKind::Renewal
            | AlarmKind::Revocation
            | AlarmKind::Shard
            | AlarmKind::Task
            | AlarmKind::Clock
            | AlarmKind::KernelRelay
            | AlarmKind::Disk => false,
            // The service itself knows: `Component::is_undecided`.
            AlarmKind::Service => false,
        }
    }
}

/// Adds the number of alarms of each kind.
pub(crate) fn samples(alarms: &[LoggedAlarm], out: &mut Vec<Sample>) {
    for kind in AlarmKind::ALL {
        let count = alarms.iter().filter(|open| open.alarm.kind == *kind).count();
        samples! { out;
            /// Alarms of `sbcctl status` by kind.
            gauge "sbc_alarms" {kind: kind.name()} = count;
        }
    }
    let mut by_subject = BTreeMap::<_, u64>::new();
    for LoggedAlarm { alarm, .. } in alarms {
        if let Some(name) = &alarm.about {
            *by_subject.entry((alarm.kind.name(), name)).or_default() += 1;
        }
    }
    for ((kind, name), count) in by_subject {
        samples! { out;
            /// Active alarms by trunk or node name. Absent while there are none.
            gauge "sbc_named_alarms" {kind, name} = count;
        }
    }
}

/// A trunk that is disabled is down on purpose, and one without peers only sends requests.
fn down(trunk: &TrunkStatus) -> Option<Alarm> {
    let peers = &trunk.peers;
    let down = !peers.is_empty() && peers.iter().all(|(_, health)| *health == PeerHealth::Down);
    (trunk.enabled && down)
        .then(|| Alarm::of_trunk(AlarmKind::Trunk, &trunk.name, "all peers are down"))
}

/// Whether no peer has answered since the start, or since the peers were changed.
fn awaits_probes(trunk: &TrunkStatus) -> bool {
    let peers = &trunk.peers;
    trunk.enabled && !peers.is_empty() && peers.iter().all(|(_, health)| *health != PeerHealth::Up)
}

#[cfg(test)]
mod tests {
    use sbc_contract::routing::Peer;

    use super::*;

    fn undecided(evidence: Evidence) -> Vec<&'static str> {
        let kinds = AlarmKind::ALL.iter().filter(|kind| evidence.is_undecided(**kind));
        kinds.map(|kind| kind.name()).collect()
    }

    #[test]
    fn an_alarm_from_before_the_start_waits_for_the_first_attempts() {
        let standby = Some(RegistrationState::Standby);
        let start =
            Evidence { registration: standby, awaits_first_cdr: true, ..Evidence::default() };
        for name in ["billing", "registration", "history", "records", "cdr-copies"] {
            assert!(undecided(start).contains(&name), "{name}");
        }
        let after = |uptime| undecided(Evidence { uptime, ..start });
        assert_eq!(after(FIRST_ATTEMPTS), ["records", "cdr-copies"]);
        assert_eq!(after(FIRST_COPIES), ["records"]);
        assert!(undecided(Evidence { is_confirmed: true, ..start }).is_empty());
    }

    #[test]
    fn an_alarm_lasts_at_any_time_while_its_subject_is_not_checked() {
        let later = Evidence { uptime: FIRST_COPIES, is_confirmed: true, ..Evidence::default() };
        assert_eq!(undecided(Evidence { awaits_probes: true, ..later }), ["trunk"]);
        assert_eq!(undecided(Evidence { lacks_lease: true, ..later }), ["node", "standby"]);
        let with = |state| undecided(Evidence { registration: Some(state), ..later });
        assert_eq!(with(RegistrationState::Trying), ["registration"]);
        assert!(with(RegistrationState::Registered).is_empty());
        assert!(with(RegistrationState::Withdrawn).is_empty());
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
        assert_eq!(alarm.unwrap().text, "trunk carrier: all peers are down");
        assert!(awaits_probes(&trunk(true, &[down_, up])));
        assert!(!awaits_probes(&trunk(true, &[down_, PeerHealth::Up])));
        for quiet in [trunk(true, &[down_, up]), trunk(false, &[down_]), trunk(true, &[])] {
            assert_eq!(down(&quiet), None);
        }
    }
}
