//! Makes the components of a node, gives each what it needs, and starts them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8};
use std::time::Instant;

use media_anchor::Standby;
use sbc_cdrs::sinks::Sinks;
use sbc_config::Problem;
use sbc_edge::resolve::servers::Client;
use sbc_edge::telemetry::metrics::{Fetched, ProcessSource};
use sbc_edge::transport::connection_policy::ConnectionPolicies;
use sbc_files::time::unix_ms;
use sbc_policy::services::Services;
use sbc_policy::stir::SignerStats;
use sbc_policy::users::lookup::Lookup;
use tokio::sync::mpsc;

use crate::adapters::RateDecks;
use crate::agreement::Agreement;
use crate::alarms::Reports;
use crate::audit::AuditLog;
use crate::cdr_search::CdrFinder;
use crate::certificates::Certificates;
use crate::component::Component;
use crate::context::{Context, Parts};
use crate::in_force::{InForce, Running};
use crate::interfaces::RetiredListeners;
use crate::monitor::{FormerHealth, Monitor};
use crate::prepare::Loader;
use crate::reload::Reloader;
use crate::replication::Replication;
use crate::room::RoomWatch;
use crate::standby;
use crate::switches::Switches;
use crate::users::{ChangedByUser, Users};
use crate::versions::Follower;
use crate::versions::queue::ChangeQueue;

/// The parts of a starting node that only the components need. Management gets the [`Parts`].
pub struct Inputs {
    pub running: Running,
    /// The reasons why the node has started without the shared part of its configuration.
    pub problems: Vec<Problem>,
    pub health: FormerHealth,
    pub sinks: Arc<Sinks>,
    pub services: Arc<Services>,
    /// `None` without an external system for users.
    pub user_lookup: Option<Arc<Lookup>>,
    pub signatures: Arc<SignerStats>,
    pub policies: Arc<ConnectionPolicies>,
    pub dns: Arc<Client>,
    pub standby: Option<Standby>,
    pub changed_settings: mpsc::Receiver<ChangedByUser>,
    /// Charging, SMS and MSRP. The process supplies them, because not every build has them.
    pub interconnect: Arc<dyn Component>,
    pub ports: Arc<crate::ports::Ports>,
}

/// Starts all components but the [`Monitor`]. Call it inside the runtime, on a thread that may block,
/// and before the shards run.
pub fn start(parts: Parts, inputs: Inputs) -> Arc<Context> {
    let Parts { shards, anchor, events, cdrs, history, metrics, .. } = &parts;
    let cluster = &parts.cluster.clone().and_then(Replication::for_components);
    let switches = Arc::new(Switches::new(&inputs.running, cluster.clone()));
    let running = Arc::new(InForce::new(inputs.running, Arc::clone(shards)));
    let users =
        Users::new(running.clone(), cluster.clone(), shards.clone(), inputs.changed_settings);
    let users = Arc::new(users);
    let certificates =
        Certificates::new(running.clone(), events.clone(), inputs.dns, cluster.as_deref());
    let certificates = metrics.with(Arc::new(certificates));
    let agreement = Arc::new(Agreement::new(running.clone(), cluster.clone(), switches.clone()));
    let audit = Arc::new(AuditLog::new(running.node(), events.clone(), history.clone()));
    let cdr_finder = Arc::new(CdrFinder {
        node: running.node(),
        cdrs: cdrs.clone(),
        history: history.clone(),
        shards: shards.clone(),
        cluster: cluster.clone(),
    });
    let mut components: Vec<Arc<dyn Component>> = vec![
        Arc::new(parts.log.clone()),
        Arc::new(cdrs.clone()),
        Arc::new(RateDecks),
        Arc::new(RetiredListeners { running: running.clone(), shards: shards.clone() }),
        Arc::new(RoomWatch {
            running: running.clone(),
            cdrs: cdrs.clone(),
            history: history.clone(),
            anchor: anchor.clone(),
        }),
        parts.recordings.clone(),
        anchor.clone(),
        inputs.services,
        inputs.policies,
        parts.bots.clone(),
        parts.queues.clone(),
        inputs.interconnect,
        inputs.ports,
        certificates.clone(),
        switches.clone(),
        users.clone(),
        agreement.clone(),
        cdr_finder.clone(),
    ];
    components.extend(parts.cluster.clone().map(|own| own as _));
    components.extend(parts.archive.clone().map(|own| own as _));
    components.extend(history.clone().map(|own| Arc::new(own) as _));
    components.extend(inputs.user_lookup.map(|own| own as _));
    // Preparing a new sink writes its position to the disk. A later refusal would leave that file
    // behind, so the sinks are prepared last.
    components.push(inputs.sinks);

    let loader = Arc::new(Loader {
        running: running.clone(),
        components: components.clone(),
        shards: shards.clone(),
        cluster: cluster.clone(),
        border: parts.border.clone(),
        switches: switches.clone(),
        users: users.clone(),
        scripts: parts.scripts.clone(),
        signatures: inputs.signatures,
    });
    let follower = Follower::new(loader.clone(), events.clone(), inputs.problems);
    let follower = metrics.with(Arc::new(follower));
    let reloader = Reloader::new(loader, follower.clone(), parts.rows.clone(), audit.clone());
    let reloader = metrics.with(Arc::new(reloader));
    // These two call the loader, so it does not prepare them.
    components.extend([follower.clone() as Arc<dyn Component>, reloader.clone()]);

    components.iter().for_each(|component| Arc::clone(component).start());
    standby::spawn(&running, cluster.as_deref(), anchor, inputs.standby);
    let reports = Reports {
        components,
        running: running.clone(),
        cluster: parts.cluster.clone(),
        unresolved: parts.unresolved.clone(),
        cdrs: cdrs.clone(),
        started: Instant::now(),
        has_had_lease: AtomicBool::new(false),
    };
    let monitor = Monitor::new(
        inputs.health,
        reports,
        shards.clone(),
        anchor.clone(),
        events.clone(),
        history.clone(),
    );
    let changes = Arc::new(ChangeQueue::default());
    if cluster.is_some() {
        metrics.register(Arc::clone(&changes));
    }
    let started_ms = unix_ms();
    metrics.register(ProcessSource { started_ms });
    Arc::new(Context {
        running,
        started_ms,
        users,
        certificates,
        switches,
        follower,
        changes,
        reloader,
        agreement,
        cdr_finder,
        audit,
        monitor: Arc::new(monitor),
        state: AtomicU8::new(0),
        fetched: metrics.with(Fetched::default()),
        parts,
    })
}
