//! Gives the SNMP subagent the state of the node and the changes of its alarms.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sbc_base::alarm::Alarm;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::printable;
use sbc_base::supervisor::supervised;
use sbc_config::{AgentxAddress, RootOid};
use sbc_edge::telemetry::core_metrics::CoreStats;
use sbc_edge::telemetry::metrics::CallMetrics;
use sbc_edge::telemetry::{media_metrics, routing_metrics};
use sbc_health::log::LoggedAlarm;
use sbc_runtime::monitor::{Notifier, TrunkHealth};
use sbc_runtime::{Context, NodeState};
use sbc_snmp::snapshot::{self, Connection, Figures, LocalState, Role, Severity, TrunkState};
use sbc_snmp::{Master, Subagent, View, ViewSource, mib};

/// Managers commonly give up after a second, and a shard that hangs must not hide its own alarm.
const SHARDS_ANSWER_WITHIN: Duration = Duration::from_millis(500);

/// Starts the subagent if the node has `[snmp]`. Must be called inside the runtime, and before
/// anything asks for the alarms.
pub fn start(context: &Arc<Context>) {
    let running = context.running.load();
    let Some(config) = &running.config.snmp else { return };
    let master = match &config.agentx {
        AgentxAddress::Unix(path) => Master::Unix(path.clone()),
        AgentxAddress::Tcp(address) => Master::Tcp(address.clone()),
    };
    let root = config.root.as_ref().map_or(mib::DEFAULT_ROOT, RootOid::numbers);
    let subagent = Arc::new(Subagent::new(master, root, &printable::line(&context.node())));
    let link = context.metrics.with(SubagentLink(Arc::clone(&subagent)));
    context.monitor.notifier.get_or_init(|| Box::new(link));
    let calls = Arc::clone(&context.call_metrics);
    let source = NodeSource { context: Arc::clone(context), calls, shards: BTreeMap::new() };
    tokio::spawn(supervised("SNMP", async move { subagent.run(source).await }));
}

/// The subagent, for the node's alarms and metrics.
#[derive(Clone)]
struct SubagentLink(Arc<Subagent>);

impl Notifier for SubagentLink {
    fn notify(&self, change: &LoggedAlarm) {
        self.0.notify(alarm(change));
    }

    fn problem(&self) -> Option<Alarm> {
        self.0.problem()
    }
}

impl Source for SubagentLink {
    fn samples(&self, out: &mut Vec<Sample>) {
        let stats = self.0.stats();
        samples! { out;
            /// 1 while the subagent is registered with `snmpd`.
            gauge "sbc_snmp_registered" = stats.is_registered;
            /// Sessions with `snmpd` that have ended or could not begin.
            counter "sbc_snmp_failures" = stats.failures;
            /// Traps that wait for `snmpd`.
            gauge "sbc_snmp_queued_traps" = stats.traps.queued;
        }
        for (result, count) in [
            ("sent", stats.traps.sent),
            ("refused", stats.traps.refused),
            ("dropped", stats.traps.dropped),
        ] {
            samples! { out;
                /// SNMP traps: `sent`, `refused` by `snmpd`, or `dropped` from a full queue.
                counter "sbc_snmp_traps" {result} = count;
            }
        }
    }
}

struct NodeSource {
    context: Arc<Context>,
    calls: Arc<CallMetrics>,
    /// The latest answer of each shard. A sum without one of them would look like a wrapped counter.
    shards: BTreeMap<usize, Figures>,
}

impl ViewSource for NodeSource {
    async fn view(&mut self, root: &[u32]) -> View {
        let shards = &self.context.shards;
        let answers =
            shards.ask_within(SHARDS_ANSWER_WITHIN, |core, _, _| CoreStats::of(core)).await;
        for (shard, stats) in answers {
            let mut samples = Vec::new();
            stats.samples(shard, &mut samples);
            self.shards.insert(shard, figures(samples).collect());
        }
        let of_shards = self.shards.values().flatten().copied().collect();
        let (context, calls) = (Arc::clone(&self.context), Arc::clone(&self.calls));
        let root = root.to_vec();
        // Thousands of trunks would hold up the other tasks of the runtime.
        let making = move || View::new(&root, &snapshot(&context, &calls, of_shards));
        tokio::task::spawn_blocking(making).await.unwrap_or_default()
    }
}

fn figures(samples: Vec<Sample>) -> impl Iterator<Item = (&'static str, f64)> {
    samples.into_iter().map(|sample| (sample.name, sample.value))
}

fn snapshot(context: &Context, calls: &CallMetrics, mut totals: Figures) -> snapshot::Snapshot {
    let mut samples = Vec::new();
    media_metrics::samples(&context.anchor, |id| context.running.interface_name(id), &mut samples);
    context.cdrs.stats.samples(&mut samples);
    if let Some(cluster) = &context.cluster {
        Source::samples(cluster, &mut samples);
    }
    totals.extend(figures(samples));
    let open = context.monitor.open_alarms();
    let local = snapshot::LocalNode {
        name: printable::line(&context.node()).into_owned(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        state: match context.shown_state() {
            NodeState::Running => LocalState::Running,
            NodeState::Draining => LocalState::Draining,
            NodeState::Stopping => LocalState::Stopping,
        },
        uptime_ms: context.monitor.uptime().as_millis().try_into().unwrap_or(u64::MAX),
        alarms: open.len(),
        critical_alarms: open.iter().filter(|open| open.alarm.kind.is_critical()).count(),
        figures: totals,
    };
    snapshot::Snapshot {
        local,
        trunks: trunks(context, calls),
        nodes: context.cluster.as_ref().map(|cluster| nodes(&cluster.handle)).unwrap_or_default(),
        alarms: open.iter().map(alarm).collect(),
    }
}

fn trunks(context: &Context, calls: &CallMetrics) -> Vec<snapshot::Trunk> {
    let core = Arc::clone(&context.running.load().core);
    let mut trunks = Vec::new();
    for trunk in core.routing.trunks() {
        let mut samples = Vec::new();
        routing_metrics::trunk(trunk, &mut samples);
        trunks.push(snapshot::Trunk {
            name: printable::line(trunk.name()).into_owned(),
            state: match context.monitor.trunk_health(trunk) {
                _ if !trunk.is_enabled() => TrunkState::Disabled,
                TrunkHealth::Up => TrunkState::Up,
                TrunkHealth::Down => TrunkState::Down,
                TrunkHealth::Failing => TrunkState::Failing,
                TrunkHealth::Unknown => TrunkState::Unknown,
            },
            max_calls: trunk.config.limits.max_calls,
            figures: figures(samples).chain(calls.of_trunk(trunk.name())).collect(),
        });
    }
    trunks
}

fn nodes(handle: &sbc_cluster::Handle) -> Vec<snapshot::Node> {
    use sbc_cluster::NodeState::{Down, Drained, Draining, Joining, Up};
    let status = handle.status();
    let nodes = status.nodes.iter().map(|(id, node)| snapshot::Node {
        name: printable::line(&node.name).into_owned(),
        address: printable::line(&node.address).into_owned(),
        version: printable::line(&node.software).into_owned(),
        state: match node.state {
            Joining => snapshot::NodeState::Joining,
            Up => snapshot::NodeState::Up,
            Draining => snapshot::NodeState::Draining,
            Drained => snapshot::NodeState::Drained,
            Down => snapshot::NodeState::Down,
        },
        role: if status.core.leader == Some(*id) {
            Role::Leader
        } else if status.core.voters.contains(id) {
            Role::Voter
        } else {
            Role::Learner
        },
        connection: if *id == handle.id() {
            Connection::Local
        } else if status.peers.iter().any(|peer| peer.node == *id && peer.connected) {
            Connection::Connected
        } else {
            Connection::Disconnected
        },
    });
    nodes.collect()
}

/// The texts may quote peers, and end up in the manager's terminals and logs.
fn alarm(logged: &LoggedAlarm) -> snapshot::Alarm {
    let kind = logged.alarm.kind;
    snapshot::Alarm {
        id: printable::line(&logged.id).into_owned(),
        kind: kind.name(),
        subject: printable::line(&logged.alarm.subject).into_owned(),
        severity: if kind.is_critical() { Severity::Critical } else { Severity::Warning },
        cause: printable::line(&logged.text()).into_owned(),
        began_ms: logged.began_ms,
        ended_ms: logged.ended_ms,
    }
}
