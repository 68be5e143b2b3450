//! A running node as the management interfaces use it: the shards' queues, its counters and its
//! state.

use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use media_anchor::MediaAnchor;
use media_anchor::kernel::Report;
use sbc_files::certificate::OwnCertificate;
use sbc_files::time::unix_ms;
use tokio::sync::Mutex;

use super::agreement::Agreement;
use super::alarms;
use super::audit::AuditLog;
use super::monitor::Monitor;
use super::owners::Absences;
use super::recordings::Recordings;
use super::reload::{Reloads, Running};
use super::replication::Replication;
use super::switches::Switches;
use super::versions::Follower;
use super::versions::queue::ChangeQueue;
use crate::cdrs::Archive;
use crate::guard::Border;
use crate::history::History;
use crate::store::rows::ClusterRows;
use sbc_edge::resolve::unresolved::Unresolved;
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::cdr::CdrSink;
use sbc_edge::telemetry::core_metrics::CoreStats;
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::http::Pages;
use sbc_edge::telemetry::log::LogControl;
use sbc_edge::telemetry::metrics::{Fetched, Metrics, ProcessSource};
use sbc_edge::telemetry::refusals::Refusals;
use sbc_edge::telemetry::trace::TraceHub;
use sbc_edge::telemetry::{media_metrics, routing_metrics};
use sbc_edge::transport::connection_policy::ConnectionPolicies;
use sbc_edge::transport::peer_certificates::PeerCertificates;
use sbc_policy::accounting::Sinks;
use sbc_policy::script::Shared;
use sbc_policy::services::Services;
use sbc_policy::stir::SignerStats;
use sbc_policy::users::lookup::Lookup;

/// Whether the node takes calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    Running,
    /// No new calls. An operator can undo this.
    Draining,
    /// The node stops. This cannot be undone.
    Stopping,
}

impl NodeState {
    pub fn as_str(self) -> &'static str {
        match self {
            NodeState::Running => "running",
            NodeState::Draining => "draining",
            NodeState::Stopping => "stopping",
        }
    }
}

/// The components of a node that management needs.
pub struct Components {
    pub shards: Arc<Shards>,
    pub anchor: Arc<MediaAnchor>,
    /// The kernel relay in use, and the reason for the choice.
    pub kernel: Arc<Report>,
    pub traces: TraceHub,
    pub events: EventHub,
    pub refusals: Refusals,
    /// Host names that do not resolve.
    pub unresolved: Unresolved,
    pub cdrs: CdrSink,
    /// `None` on a node that keeps no files of CDRs.
    pub archive: Option<Arc<Archive>>,
    /// `None` on a node that keeps no history.
    pub history: Option<History>,
    pub(crate) recordings: Recordings,
    pub(crate) sinks: Arc<Sinks>,
    pub(crate) services: Arc<Services>,
    /// `None` without an external system for users.
    pub(crate) user_lookup: Option<Arc<Lookup>>,
    /// The state that the scripts of all shards share.
    pub(crate) scripts: Arc<Shared>,
    pub(crate) signatures: Arc<SignerStats>,
    pub log: LogControl,
    /// The policy for new connections.
    pub(crate) policies: Arc<ConnectionPolicies>,
    pub(crate) peer_certificates: PeerCertificates,
    /// `None` on a node without a cluster.
    pub cluster: Option<Arc<Replication>>,
    /// Numbers and blocked callers; `None` on a node without a cluster.
    pub(crate) rows: Option<Arc<ClusterRows>>,
    /// The guard of this node, with its lists and bans.
    pub border: Arc<Border>,
    /// Orders, renews and presents the certificates of `[[certificate]]`.
    pub(crate) acme: Arc<sbc_acme::Keeper>,
    pub(crate) metrics: Metrics,
    pub(crate) monitor: Monitor,
}

/// A running node: its components, its configuration and its state.
pub struct Context {
    components: Components,
    pub running: ArcSwap<Running>,
    pub started_ms: u64,
    pub(crate) reloading: Mutex<()>,
    pub(crate) reloads: Arc<Reloads>,
    pub(crate) follower: Follower,
    pub(crate) changes: ChangeQueue,
    pub(super) absences: Absences,
    pub(super) agreement: Agreement,
    pub(super) switches: Switches,
    pub(super) audit_log: AuditLog,
    /// The certificates of management, API and console, each with the name of its listener.
    pub(super) listener_certificates: std::sync::Mutex<Vec<(&'static str, Arc<OwnCertificate>)>>,
    state: AtomicU8,
    fetched: Fetched,
}

impl Deref for Context {
    type Target = Components;

    fn deref(&self) -> &Components {
        &self.components
    }
}

impl Context {
    pub(crate) fn new(components: Components, running: Running) -> Arc<Context> {
        let started_ms = unix_ms();
        components.metrics.register(ProcessSource { started_ms });
        Arc::new(Context {
            switches: Switches::new(&running, components.cluster.as_deref()),
            running: ArcSwap::from_pointee(running),
            started_ms,
            reloading: Mutex::new(()),
            reloads: components.metrics.with(Arc::default()),
            follower: Follower::default(),
            changes: ChangeQueue::default(),
            absences: Absences::default(),
            agreement: Agreement::default(),
            audit_log: AuditLog::default(),
            listener_certificates: std::sync::Mutex::default(),
            state: AtomicU8::new(0),
            fetched: components.metrics.with(Fetched::default()),
            components,
        })
    }

    pub fn node(&self) -> Arc<str> {
        Arc::clone(&self.running.load().config.node.name)
    }

    pub fn state(&self) -> NodeState {
        match self.state.load(Ordering::Relaxed) {
            0 => NodeState::Running,
            1 => NodeState::Draining,
            _ => NodeState::Stopping,
        }
    }

    /// Once stopping, the state never changes again.
    pub fn set_state(&self, state: NodeState) {
        let value = match state {
            NodeState::Running => 0,
            NodeState::Draining => 1,
            NodeState::Stopping => 2,
        };
        self.state.fetch_max(value, Ordering::Relaxed);
        if state == NodeState::Running {
            // Only a drain can be undone, not a stop.
            let _ = self.state.compare_exchange(1, 0, Ordering::Relaxed, Ordering::Relaxed);
        }
        if let Some(cluster) = &self.cluster {
            cluster.set_closed(self.state() != NodeState::Running);
        }
    }

    /// All metrics, after asking the shards for their current values.
    pub async fn metrics_text(&self) -> String {
        let mut samples = Vec::new();
        let answers = self.shards.ask(|core, _, _| CoreStats::of(core)).await;
        alarms::samples(self, answers.len(), &mut samples);
        self.version_samples(&mut samples);
        for (shard, stats) in answers {
            stats.samples(shard, &mut samples);
        }
        let core = Arc::clone(&self.running.load().core);
        routing_metrics::samples(&core.routing, &mut samples);
        self.peer_certificates.samples(&core.routing, &mut samples);
        routing_metrics::rules(&core.rules, &mut samples);
        media_metrics::samples(&self.anchor, |id| self.interface_name(id), &mut samples);
        self.fetched.set(samples);
        self.metrics.text()
    }

    /// The name of the interface with this id.
    pub fn interface_name(&self, id: u16) -> String {
        let running = self.running.load();
        let found = running.core.interfaces.iter().find(|i| i.id.0 == id);
        found.map_or_else(|| id.to_string(), |i| i.name.to_string())
    }
}

impl Pages for Context {
    fn metrics(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move { self.metrics_text().await })
    }

    fn unready(&self) -> Option<&'static str> {
        match self.state() {
            NodeState::Running => self.cluster.as_ref()?.unready().or_else(|| {
                self.rows.as_ref()?.is_loading().then_some("loading numbers and blocked callers")
            }),
            NodeState::Draining => Some("draining"),
            NodeState::Stopping => Some("stopping"),
        }
    }

    fn stuck(self: Arc<Self>) -> BoxFuture<'static, Option<String>> {
        Box::pin(
            async move { self.shards.stuck().await.map(|shard| format!("shard {shard} is stuck")) },
        )
    }
}
