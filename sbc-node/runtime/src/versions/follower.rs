//! Follows the cluster's versions: seeds the first one, prepares a change that is proposed, applies
//! the version in force, and keeps a copy of it on the disk.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::supervised;
use sbc_cluster::{Change, Version, Versions};
use sbc_config::{Config, Problem};
use sbc_edge::telemetry::events::EventHub;
use sbc_store::versions::VersionError;
use sbc_versions::Bundle;
use tokio::sync::{Notify, watch};

use super::file_edit::note_if_in_force;
use super::own_copy::OwnCopy;
use crate::component::Component;
use crate::in_force::{InForce, Running};
use crate::prepare::{Loader, Prepared, on_own_thread};
use crate::replication::Replication;
use crate::sources::{NodeFile, OperatorDigest, Shared, Sources, bundle_of};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// The pause before another attempt at a version or its copy. A secret may have arrived meanwhile.
const RETRY: Duration = Duration::from_secs(5);
/// The time for which a prepared change waits for its commit. Files of secrets are read again later.
const KEEP_PREPARED: Duration = Duration::from_secs(60);
/// The time for which the answer that a node runs a version waits for the copy on its disk.
const SAVE_WITHIN: Duration = Duration::from_secs(1);
/// The most documents of past versions that the shared sections of the file may equal.
const DOCUMENTS_MAX: usize = 1_000;

/// The state of a node that follows the versions.
pub struct Follower {
    pub(super) running: Arc<InForce>,
    pub(super) cluster: Option<Arc<Replication>>,
    loader: Arc<Loader>,
    events: EventHub,
    state: Mutex<State>,
    unsaved: Notify,
    /// The last version whose copy has been written, or has failed.
    saved: watch::Sender<u64>,
}

#[derive(Default)]
struct State {
    prepared: Option<PreparedVersion>,
    failure: Option<VersionFailure>,
    /// The reason why the cluster has no first version, and the time of that attempt.
    unseeded: Option<(VersionError, Instant)>,
    /// The reason why the copy on the disk is behind.
    unsaved: Option<String>,
    /// The documents of the versions that this process has run, oldest first.
    documents: VecDeque<OperatorDigest>,
}

struct PreparedVersion {
    bundle: Arc<Bundle>,
    prepared: Prepared,
    at: Instant,
}

/// The last attempt at a version, which has failed. Version 0 stands for the node's own sections.
struct VersionFailure {
    number: u64,
    problems: Vec<Problem>,
    at: Instant,
}

/// A change that this node can run.
pub struct Trial {
    /// The configuration in force at the time.
    pub base: Arc<Running>,
    pub config: Arc<Config>,
    pub changes: Vec<String>,
}

impl Follower {
    /// `problems` are the reasons why the node has started without a shared part, for its alarm.
    pub(crate) fn new(loader: Arc<Loader>, events: EventHub, problems: Vec<Problem>) -> Follower {
        let mut state = State::default();
        if !problems.is_empty() {
            state.failure = Some(VersionFailure { number: 0, problems, at: Instant::now() });
        }
        Follower {
            running: Arc::clone(&loader.running),
            cluster: loader.cluster.clone(),
            loader,
            events,
            state: Mutex::new(state),
            unsaved: Notify::new(),
            saved: watch::Sender::default(),
        }
    }

    /// Whether this process has run a version with this document.
    pub(super) fn has_run(&self, document: OperatorDigest) -> bool {
        self.state.lock().documents.contains(&document)
    }

    fn note_document(&self, document: OperatorDigest) {
        let documents = &mut self.state.lock().documents;
        documents.retain(|known| *known != document);
        if documents.len() >= DOCUMENTS_MAX {
            documents.pop_front();
        }
        documents.push_back(document);
    }

    fn take_prepared(&self, base: &Arc<Running>, bundle: &Bundle) -> Option<Prepared> {
        let kept = self.state.lock().prepared.take()?;
        let fits = Arc::ptr_eq(&kept.prepared.base, base) && *kept.bundle == *bundle;
        (fits && kept.at.elapsed() < KEEP_PREPARED).then_some(kept.prepared)
    }

    /// The cluster, if this node follows its versions.
    pub fn followed_cluster(&self) -> Option<&Arc<Replication>> {
        self.cluster.as_ref().filter(|_| self.running.load().sources.follows_cluster())
    }

    async fn follow(self: Arc<Self>, cluster: Arc<Replication>) {
        loop {
            let seen = cluster.versions.read();
            let failure = self.state.lock().failure.as_ref().map(|last| (last.number, last.at));
            let is_resting =
                failure.is_some_and(|(number, at)| number == seen.number() && at.elapsed() < RETRY);
            if !is_resting {
                self.catch_up().await;
            }
            let expired =
                self.state.lock().prepared.take_if(|kept| kept.at.elapsed() >= KEEP_PREPARED);
            drop(expired);
            tokio::select! {
                biased;
                _ = cluster.versions.changed(&seen) => {}
                () = cluster.beat.next(LOOK_EVERY) => {}
            }
        }
    }

    /// Seeds the first version or applies the one in force, whichever is due. It goes on if the
    /// caller is cancelled, because an activation must not end half way.
    pub async fn catch_up(self: &Arc<Self>) {
        let follower = Arc::clone(self);
        let work = tokio::spawn(async move {
            let Some(cluster) = follower.followed_cluster() else { return };
            follower.seed(cluster).await;
            follower.apply_in_force(cluster).await;
        });
        if let Err(error) = work.await {
            tracing::error!(%error, "the follower of versions has failed");
        }
    }

    async fn seed(&self, cluster: &Replication) {
        let running = self.running.load_full();
        let Some(bundle) = running.sources.seed() else { return };
        if !cluster.handle.lease_valid() || cluster.versions.read().number() > 0 {
            return;
        }
        let last = self.state.lock().unseeded.clone();
        if matches!(last, Some((VersionError::Bundle(_), at)) if at.elapsed() < RETRY) {
            return;
        }
        let committed = async {
            let change = Change {
                parent: 0,
                manifest: cluster.versions.stage(bundle).await?,
                author: format!("node {}", self.running.node()),
                message: format!("from {}", running.path.display()),
                confirm_within: None,
                rows: Vec::new(),
                rows_seen: None,
            };
            cluster.versions.commit(change).await
        };
        let unseeded = match committed.await {
            // Another node may have been first. The lack of a majority has an alarm of its own.
            Ok(_) | Err(VersionError::Stale | VersionError::Unanswered(_)) => None,
            Err(error) => Some((error, Instant::now())),
        };
        self.state.lock().unseeded = unseeded;
    }

    async fn apply_in_force(self: &Arc<Self>, cluster: &Replication) {
        if cluster.versions.read().number() <= self.running.load().sources.version() {
            return;
        }
        let _one_at_a_time = self.running.lock().await;
        let (base, versions) = (self.running.load_full(), cluster.versions.read());
        let number = versions.number();
        if !base.sources.follows_cluster() || number <= base.sources.version() {
            return;
        }
        let follower = Arc::clone(self);
        let prepared = on_own_thread(move || follower.prepare_in_force(base, &versions));
        match prepared.await {
            Ok((prepared, sources)) => self.activate(prepared, sources).await,
            Err(problems) => {
                let last = self.state.lock().failure.take();
                if last.is_none_or(|last| last.number != number || last.problems != problems) {
                    let cause = first_of(&problems, &self.running.load());
                    tracing::error!(version = number, "cannot apply the configuration: {cause}");
                }
                let failure = VersionFailure { number, problems, at: Instant::now() };
                self.state.lock().failure = Some(failure);
                self.update_own_version();
            }
        }
    }

    fn prepare_in_force(
        &self,
        base: Arc<Running>,
        versions: &Versions,
    ) -> Result<(Prepared, Sources), Vec<Problem>> {
        let manifest = &versions.in_force().ok_or_else(Vec::new)?.manifest;
        let bundle = Arc::new(bundle_of(versions, manifest)?);
        let shared = Shared::Version { number: versions.number(), bundle: Arc::clone(&bundle) };
        let sources = Sources { shared, ..base.sources.clone() };
        let prepared = match self.take_prepared(&base, &bundle) {
            Some(prepared) => prepared,
            None => self.prepare_bundle(base, &bundle)?,
        };
        Ok((prepared, sources))
    }

    fn prepare_bundle(
        &self,
        base: Arc<Running>,
        bundle: &Bundle,
    ) -> Result<Prepared, Vec<Problem>> {
        let interfaces = base.interface_names();
        let file = NodeFile { path: &base.path, text: &base.sources.text, interfaces: &interfaces };
        let config = file.load_with(bundle)?;
        self.loader.prepare(base, config)
    }

    /// Builds all that a version with these contents needs, and changes nothing. With `keep`, the
    /// result waits for the commit of that version.
    ///
    /// # Errors
    /// The reasons why this node cannot run it.
    pub async fn try_bundle(
        self: &Arc<Self>,
        bundle: Arc<Bundle>,
        keep: bool,
    ) -> Result<Trial, Vec<Problem>> {
        let follower = Arc::clone(self);
        on_own_thread(move || {
            let prepared = follower.prepare_bundle(follower.running.load_full(), &bundle)?;
            let trial = Trial {
                base: Arc::clone(&prepared.base),
                config: Arc::clone(&prepared.config),
                changes: prepared.changes.clone(),
            };
            // An open port would make the next attempt fail.
            if keep && !prepared.has_listeners() {
                let kept = PreparedVersion { bundle, prepared, at: Instant::now() };
                let former = follower.state.lock().prepared.replace(kept);
                drop(former);
            }
            Ok(trial)
        })
        .await
    }

    /// Applies the version in force, which must be `number` or a later one.
    ///
    /// # Errors
    /// The reasons why this node runs an earlier one.
    pub async fn run_version(self: &Arc<Self>, number: u64) -> Result<(), Vec<Problem>> {
        self.catch_up().await;
        if self.running.load().sources.version() < number {
            let state = self.state.lock();
            return Err(state
                .failure
                .as_ref()
                .map(|last| last.problems.clone())
                .unwrap_or_default());
        }
        let mut saved = self.saved.subscribe();
        let _ = tokio::time::timeout(SAVE_WITHIN, saved.wait_for(|saved| *saved >= number)).await;
        Ok(())
    }

    /// Puts a prepared configuration in force, as [`Loader::activate`] does, and notes its version.
    pub(crate) async fn activate(&self, prepared: Prepared, sources: Sources) {
        let (before, changes) = (prepared.base.sources.version(), prepared.changes.len());
        self.loader.activate(prepared, sources).await;
        let running = self.running.load_full();
        let number = running.sources.version();
        let is_missing = matches!(running.sources.shared, Shared::Missing);
        let is_settled = |last: &mut VersionFailure| {
            !running.sources.follows_cluster() || (!is_missing && last.number <= number)
        };
        self.state.lock().failure.take_if(is_settled);
        self.update_own_version();
        if number == before {
            return;
        }
        self.unsaved.notify_one();
        let versions = self.cluster.as_ref().map(|cluster| cluster.versions.read());
        if let Some(version) = versions.as_ref().and_then(|versions| versions.get(number)) {
            self.announce(version, changes);
        }
    }

    fn announce(&self, version: &Version, changes: usize) {
        let Version { number, author, message, takes_back, .. } = version;
        match takes_back {
            Some(_) => tracing::warn!(version = number, changes, "configuration: {message}"),
            None => tracing::info!(version = number, changes, %author, "configuration: {message}"),
        }
        self.events.publish("config.version", || {
            let mut details = vec![("author", author.clone()), ("message", message.clone())];
            details.extend(takes_back.map(|unconfirmed| ("takes_back", unconfirmed.to_string())));
            (number.to_string(), details)
        });
    }

    /// Informs the takeover, which decides whether this node may get addresses and calls.
    fn update_own_version(&self) {
        let failed = self.state.lock().failure.as_ref().map_or(0, |last| last.number);
        if let Some(cluster) = &self.cluster {
            cluster.set_own_version(self.running.load().sources.own_version(failed));
        }
    }

    /// Keeps the copy on the disk at the version that runs. A slow disk delays no change.
    async fn keep_copy(self: Arc<Self>) {
        loop {
            let running = self.running.load_full();
            let number = running.sources.version();
            let follower = Arc::clone(&self);
            let saved = tokio::task::spawn_blocking(move || follower.save_copy(&running)).await;
            let unsaved = saved.unwrap_or_else(|error| Err(error.into())).err();
            self.state.lock().unsaved = unsaved.as_ref().map(ToString::to_string);
            self.saved.send_replace(number);
            let changed = self.unsaved.notified();
            match unsaved {
                Some(_) => drop(tokio::time::timeout(RETRY, changed).await),
                None => changed.await,
            }
        }
    }

    fn save_copy(&self, running: &Running) -> std::io::Result<()> {
        let Some(cluster) = &running.config.cluster else { return Ok(()) };
        let copy = OwnCopy::in_data(&cluster.data);
        match &running.sources.shared {
            Shared::Version { number, bundle } => {
                self.note_document(OperatorDigest::of(bundle));
                // The note comes first, because it compares the file, which the operator may edit again soon.
                let noted = note_if_in_force(running);
                copy.save(*number, bundle)?;
                noted
            }
            // A later start must not go back to a version from before the file took over.
            Shared::File => copy.remove(),
            Shared::Missing => Ok(()),
        }
    }
}

impl Component for Follower {
    fn start(self: Arc<Self>) {
        let Some(cluster) = self.cluster.clone() else { return };
        tokio::spawn(supervised("copy of the version", Arc::clone(&self).keep_copy()));
        tokio::spawn(supervised("versions", self.follow(cluster)));
    }

    fn alarms(&self) -> Vec<Alarm> {
        let running = self.running.load_full();
        let state = self.state.lock();
        let mut alarms = Vec::new();
        if let Some(VersionFailure { number, problems, .. }) = &state.failure {
            let wanted = match number {
                0 => "no shared sections can be loaded".to_owned(),
                number => format!("version {number} cannot be applied"),
            };
            let instead = match running.sources.shared {
                Shared::Version { number, .. } => format!("runs version {number}"),
                Shared::File => "runs its own file".to_owned(),
                Shared::Missing => "takes no calls".to_owned(),
            };
            let cause = first_of(problems, &running);
            alarms.push(Alarm::new(
                AlarmKind::Configuration,
                "version-refused",
                format!("{wanted}, and this node {instead}: {cause}"),
            ));
        }
        if let (Some((cause, _)), Some(_)) = (&state.unseeded, running.sources.seed()) {
            alarms.push(Alarm::new(
                AlarmKind::Configuration,
                "no-version",
                format!("this node runs its own file: {cause}"),
            ));
        }
        if let Some(cause) = &state.unsaved {
            alarms.push(Alarm::new(
                AlarmKind::Configuration,
                "version-unsaved",
                format!("the copy on this node's disk is behind: {cause}"),
            ));
        }
        alarms
    }
}

impl Source for Follower {
    fn samples(&self, out: &mut Vec<Sample>) {
        let Some(cluster) = &self.cluster else { return };
        let versions = cluster.versions.read();
        let own = self.running.load().sources.version();
        samples! { out;
            /// The version of the cluster's configuration that this node runs; 0 for none.
            gauge "sbc_config_version" = own;
            /// The cluster's active configuration version; 0 before the first.
            gauge "sbc_config_version_in_force" = versions.number();
            /// 1 while a change of the configuration waits for its confirmation.
            gauge "sbc_config_unconfirmed" = versions.unconfirmed().is_some();
        }
    }
}

fn first_of(problems: &[Problem], running: &Running) -> String {
    let first = problems.first().map(|first| first.located(&running.path)).unwrap_or_default();
    match problems.len() {
        0 | 1 => first,
        count => format!("{first}; and {} more", count - 1),
    }
}
