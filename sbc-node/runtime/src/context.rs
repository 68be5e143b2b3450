//! A running node as the management interfaces use it: its components and its state.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use futures_util::future::BoxFuture;
use media_anchor::MediaAnchor;
use media_anchor::kernel::Report;
use sbc_cdrs::Archive;
use sbc_cdrs::writer::CdrSink;
use sbc_edge::resolve::unresolved::Unresolved;
use sbc_edge::shard::shards::Shards;
use sbc_edge::telemetry::core_metrics::CoreStats;
use sbc_edge::telemetry::events::EventHub;
use sbc_edge::telemetry::http::Pages;
use sbc_edge::telemetry::log::LogControl;
use sbc_edge::telemetry::metrics::{CallMetrics, Fetched, Metrics, ProcessSource};
use sbc_edge::telemetry::refusals::Refusals;
use sbc_edge::telemetry::trace::TraceHub;
use sbc_edge::telemetry::{media_metrics, routing_metrics};
use sbc_edge::transport;
use sbc_edge::transport::peer_certificates::PeerCertificates;
use sbc_files::time::unix_ms;
use sbc_policy::script::Shared;
use sbc_store::journal::Step;
use sbc_store::rows::ClusterRows;
use sbc_versions::Bundle;
use tokio::runtime::Runtime;
use tonic::Status;

use crate::agreement::Agreement;
use crate::alarms;
use crate::assembly::Assembly;
use crate::audit::AuditLog;
use crate::bots::BotGateway;
use crate::captures::Captures;
use crate::cdr_search::CdrFinder;
use crate::certificates::Certificates;
use crate::component::Components;
use crate::guard::Border;
use crate::history::History;
use crate::in_force::InForce;
use crate::missing::MissingSection;
use crate::monitor::Monitor;
use crate::notifications::Notifications;
use crate::queues::Queues;
use crate::recordings::Recordings;
use crate::reload::Reloader;
use crate::replay::Replayer;
use crate::replication::Replication;
use crate::route_check::RouteCheck;
use crate::switches::Switches;
use crate::texts::WaitingTexts;
use crate::users::{CplScripts, Users};
use crate::versions::Follower;
use crate::versions::queue::{ChangeError, ChangeOptions, ChangeQueue, ChangeResult};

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

/// A running node. Only management and the process have it; the components do not.
pub struct Context {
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
    /// `None` on a node that keeps no history.
    pub captures: Option<Arc<Captures>>,
    pub recordings: Arc<Recordings>,
    /// The state that the scripts of all shards share.
    pub scripts: Arc<Shared>,
    pub log: LogControl,
    pub peer_certificates: PeerCertificates,
    /// `None` on a node without a cluster.
    pub cluster: Option<Arc<Replication>>,
    /// Numbers and blocked callers; `None` on a node without a cluster.
    pub rows: Option<Arc<ClusterRows>>,
    /// The guard of this node, with its lists and bans.
    pub border: Arc<Border>,
    /// `None` in a build without bots.
    pub bots: Option<Arc<dyn BotGateway>>,
    /// `None` in a build without SMS.
    pub texts: Option<Arc<dyn WaitingTexts>>,
    /// `None` in a build without CPL.
    pub cpl: Option<Arc<dyn CplScripts>>,
    pub replayer: Replayer,
    pub queues: Arc<Queues>,
    pub metrics: Metrics,
    pub call_metrics: Arc<CallMetrics>,
    pub running: Arc<InForce>,
    pub started_ms: u64,
    pub users: Arc<Users>,
    pub certificates: Arc<Certificates>,
    pub switches: Arc<Switches>,
    pub follower: Arc<Follower>,
    pub changes: Arc<ChangeQueue>,
    pub reloader: Arc<Reloader>,
    pub agreement: Arc<Agreement>,
    pub route_check: Arc<RouteCheck>,
    pub cdr_finder: Arc<CdrFinder>,
    pub audit: Arc<AuditLog>,
    pub notifications: Arc<dyn Notifications>,
    pub monitor: Arc<Monitor>,
    components: Components,
    state: AtomicU8,
    fetched: Fetched,
}

impl Context {
    /// # Errors
    /// The node lacks a subsystem that management needs.
    pub fn new(node: Assembly) -> anyhow::Result<Context> {
        let started_ms = unix_ms();
        node.metrics.register(ProcessSource { started_ms });
        Ok(Context {
            anchor: node.get()?,
            kernel: node.get()?,
            traces: node.get()?,
            refusals: node.get()?,
            unresolved: node.get()?,
            cdrs: node.get()?,
            archive: node.find(),
            history: node.find(),
            captures: node.find(),
            recordings: node.get()?,
            scripts: node.get()?,
            log: node.get()?,
            peer_certificates: node.get::<transport::Settings>()?.certificates,
            cluster: node.find(),
            rows: node.find(),
            border: node.get()?,
            bots: node.find(),
            texts: node.find(),
            cpl: node.find(),
            replayer: node.get()?,
            queues: node.get()?,
            running: node.get()?,
            call_metrics: node.get()?,
            started_ms,
            users: node.get()?,
            certificates: node.get()?,
            switches: node.get()?,
            follower: node.get()?,
            changes: node.get()?,
            reloader: node.get()?,
            agreement: node.get()?,
            route_check: node.get()?,
            cdr_finder: node.get()?,
            audit: node.get()?,
            notifications: node.get()?,
            monitor: node.get()?,
            state: AtomicU8::new(0),
            fetched: node.metrics.with(Fetched::default()),
            shards: node.shards,
            events: node.events,
            metrics: node.metrics,
            components: node.components,
        })
    }

    /// Stops the components, from the last to the first. Call it outside the runtime, when the shards
    /// have ended.
    pub fn stop(&self, runtime: &Runtime) {
        self.components.stop(runtime);
    }

    pub fn node(&self) -> Arc<str> {
        self.running.node()
    }

    pub fn state(&self) -> NodeState {
        match self.state.load(Ordering::Relaxed) {
            0 => NodeState::Running,
            1 => NodeState::Draining,
            _ => NodeState::Stopping,
        }
    }

    /// The state to show to operators. Unlike [`Context::state`], it includes a drain that the leader or
    /// another node has begun.
    pub fn shown_state(&self) -> NodeState {
        let is_drained = self.cluster.as_ref().is_some_and(|it| it.is_out_of_service());
        match self.state() {
            NodeState::Running if is_drained => NodeState::Draining,
            state => state,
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
            cluster.set_admission(match self.state() {
                NodeState::Running => sbc_cluster::Admission::Open,
                NodeState::Draining => sbc_cluster::Admission::Closed,
                NodeState::Stopping => sbc_cluster::Admission::Stopping,
            });
        }
    }

    /// All metrics, after asking the shards for their current values.
    pub async fn metrics_text(&self) -> String {
        let mut samples = Vec::new();
        let answers = self.shards.ask(|core, _, _| CoreStats::of(core)).await;
        alarms::samples(&self.monitor.alarms(answers.len()), &mut samples);
        for (shard, stats) in answers {
            stats.samples(shard, &mut samples);
        }
        let core = Arc::clone(&self.running.load().core);
        routing_metrics::samples(&core.routing, &mut samples);
        self.peer_certificates.samples(&core.routing, &mut samples);
        routing_metrics::rules(&core.rules, &mut samples);
        media_metrics::samples(&self.anchor, |id| self.running.interface_name(id), &mut samples);
        self.fetched.set(samples);
        self.metrics.text()
    }

    /// # Errors
    /// The node has no cluster.
    pub fn cluster_rows(&self) -> Result<&Arc<ClusterRows>, Status> {
        self.rows.as_ref().ok_or_else(|| {
            MissingSection::Cluster.refusal(
                "the cluster keeps numbers and blocked callers: add [cluster] to the node's file, \
                 which makes a cluster of one",
            )
        })
    }

    /// Changes the cluster's configuration on all living nodes or on none, and returns when they run
    /// it. `edit` gets the version in force. It may block, and may be called several times.
    ///
    /// # Errors
    /// Nothing has changed, except perhaps after [`ChangeError::Unavailable`].
    pub async fn change(
        &self,
        edit: impl FnMut(&mut Bundle) -> Result<Vec<Step>, Status> + Send + 'static,
        options: ChangeOptions,
    ) -> ChangeResult {
        if !self.running.load().sources.follows_cluster() {
            return Err(ChangeError::off());
        }
        let result = self.changes.push(Box::new(edit), options)?;
        let lost = |_| ChangeError::Unavailable("the change was interrupted".to_owned());
        result.await.map_err(lost)?
    }
}

impl Pages for Context {
    fn metrics(self: Arc<Self>) -> BoxFuture<'static, String> {
        Box::pin(async move { self.metrics_text().await })
    }

    fn unready(&self) -> Option<&'static str> {
        let is_last_resort = self.cluster.as_ref().is_some_and(|it| it.is_last_resort());
        match self.state() {
            NodeState::Draining if !is_last_resort => Some("draining"),
            NodeState::Running | NodeState::Draining => {
                self.cluster.as_ref()?.unready().or_else(|| {
                    self.rows
                        .as_ref()?
                        .is_loading()
                        .then_some("loading numbers and blocked callers")
                })
            }
            NodeState::Stopping => Some("stopping"),
        }
    }

    fn stuck(self: Arc<Self>) -> BoxFuture<'static, Option<String>> {
        Box::pin(
            async move { self.shards.stuck().await.map(|shard| format!("shard {shard} is stuck")) },
        )
    }
}
