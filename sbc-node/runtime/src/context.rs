//! A running node as the management interfaces use it: its components and its state.

use std::ops::Deref;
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
use sbc_edge::telemetry::metrics::{Fetched, Metrics};
use sbc_edge::telemetry::refusals::Refusals;
use sbc_edge::telemetry::trace::TraceHub;
use sbc_edge::telemetry::{media_metrics, routing_metrics};
use sbc_edge::transport::peer_certificates::PeerCertificates;
use sbc_policy::script::Shared;
use sbc_store::journal::Step;
use sbc_store::rows::ClusterRows;
use sbc_versions::Bundle;
use tonic::Status;

use crate::agreement::Agreement;
use crate::alarms;
use crate::audit::AuditLog;
use crate::bots::BotGateway;
use crate::cdr_search::CdrFinder;
use crate::certificates::Certificates;
use crate::guard::Border;
use crate::history::History;
use crate::in_force::InForce;
use crate::monitor::Monitor;
use crate::queues::Queues;
use crate::recordings::Recordings;
use crate::reload::Reloader;
use crate::replication::Replication;
use crate::switches::Switches;
use crate::users::Users;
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

/// The parts of a node that exist before its shards, and that management uses as they are.
pub struct Parts {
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
    pub bots: Arc<dyn BotGateway>,
    pub queues: Arc<Queues>,
    pub metrics: Metrics,
}

/// A running node. Only management and the process have it; the components do not.
pub struct Context {
    pub(crate) parts: Parts,
    pub running: Arc<InForce>,
    pub started_ms: u64,
    pub users: Arc<Users>,
    pub certificates: Arc<Certificates>,
    pub switches: Arc<Switches>,
    pub follower: Arc<Follower>,
    pub changes: Arc<ChangeQueue>,
    pub reloader: Arc<Reloader>,
    pub agreement: Arc<Agreement>,
    pub cdr_finder: Arc<CdrFinder>,
    pub audit: Arc<AuditLog>,
    pub monitor: Arc<Monitor>,
    pub(crate) state: AtomicU8,
    pub(crate) fetched: Fetched,
}

impl Deref for Context {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.parts
    }
}

impl Context {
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
            Status::failed_precondition(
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
