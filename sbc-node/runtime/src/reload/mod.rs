//! Reloads the node's file. `prepare.rs` builds and activates what it says.

mod cluster;
mod edit;
mod handover;

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use sbc_base::alarm::{Alarm, AlarmKind};
use sbc_base::metrics::{Sample, Source, samples};
use sbc_base::supervisor::supervised;
use sbc_config as config;
use sbc_config::Problem;
use sbc_store::rows::ClusterRows;

use crate::assembly::Assembly;
use crate::audit::{self, Actor, AuditLog, Change, ChangeOutcome, Via};
use crate::component::Component;
use crate::in_force::Running;
use crate::prepare::{Loader, on_own_thread, refused};
use crate::sources::OperatorDigest;
use crate::versions::file_edit::{note, note_if_in_force};
use crate::versions::queue::ChangeQueue;
use crate::versions::{EditedSections, Follower};
use crate::{names, numbers};

const IGNORED_SECTIONS: &str = "the file's shared sections are not active, because the cluster has \
    another version: `sbcctl config apply FILE` would replace it with them";

/// The result of a reload.
#[derive(Clone, Debug, Default)]
pub struct ReloadResult {
    pub applied: bool,
    pub problems: Vec<Problem>,
    pub changes: Vec<String>,
}

impl ReloadResult {
    /// Writes the result to the log.
    pub fn log(&self) {
        for problem in &self.problems {
            tracing::error!(line = problem.line, "configuration: {}", problem.message);
        }
        for change in &self.changes {
            tracing::info!("configuration: {change}");
        }
        if self.applied {
            tracing::info!(changes = self.changes.len(), "configuration reloaded");
        } else {
            tracing::error!("configuration not reloaded: the old one stays active");
        }
    }
}

/// The number of reloads of the configuration, by SIGHUP or by an operator.
#[derive(Debug, Default)]
struct Reloads {
    applied: AtomicU64,
    refused: AtomicU64,
}

impl Reloads {
    fn count(&self, outcome: &ReloadResult) {
        let counter = if outcome.applied { &self.applied } else { &self.refused };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl Source for Reloader {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (outcome, count) in
            [("applied", &self.counts.applied), ("refused", &self.counts.refused)]
        {
            samples! { out;
                /// Configuration reloads: `applied` or `refused`.
                counter "sbc_config_reloads" {outcome} = count;
            }
        }
    }
}

/// Reloads the file of this node, and in `cluster.rs` those of the others.
pub struct Reloader {
    loader: Arc<Loader>,
    follower: Arc<Follower>,
    changes: Arc<ChangeQueue>,
    rows: Option<Arc<ClusterRows>>,
    audit: Arc<AuditLog>,
    /// Held during a reload, which must not see the half-finished work of another one.
    one_reload: tokio::sync::Mutex<()>,
    counts: Reloads,
    /// The first problem of the last reload, if that was refused.
    refusal: Mutex<Option<String>>,
}

/// Reloads, and the versions of the cluster. They give a new configuration to the components of all earlier
/// subsystems, and to no later one.
pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    let loader = Arc::new(Loader::new(node)?);
    let problems: Vec<Problem> = node.take()?;
    let follower = Follower::new(Arc::clone(&loader), node.events.clone(), problems);
    let follower = node.add_with_metrics(follower);
    let (one_reload, counts, refusal) = Default::default();
    let (rows, audit) = (node.find(), node.get()?);
    let changes = Arc::new(ChangeQueue::default());
    let queue = Arc::clone(&changes);
    node.add_with_metrics(Reloader {
        loader,
        follower,
        changes: queue,
        rows,
        audit,
        one_reload,
        counts,
        refusal,
    });
    if node.member.is_some() {
        node.metrics.register(Arc::clone(&changes));
    }
    node.put(changes);
    Ok(())
}

impl Component for Reloader {
    fn start(self: Arc<Self>) {
        tokio::spawn(supervised("handovers of trunks", Arc::clone(&self).end_handovers()));
        if let Some(cluster) = self.loader.cluster.clone() {
            if self.loader.running.load().config.node.apply_edits {
                tokio::spawn(Arc::clone(&self).apply_edit_at_start(Arc::clone(&cluster)));
            }
            tokio::spawn(supervised("reloads", self.follow_requests(cluster)));
        }
    }

    fn alarms(&self) -> Vec<Alarm> {
        let Some(problem) = &*self.refusal.lock() else { return Vec::new() };
        let problem = format!("the old configuration stays active: {problem}");
        vec![Alarm::new(AlarmKind::Configuration, "reload-refused", problem)]
    }
}

impl Reloader {
    /// Reloads for somebody who has not come through the API, and so also logs and audits the result.
    pub async fn reload_for(self: &Arc<Self>, via: Via, account: String) -> ReloadResult {
        let actor = Actor { via, account: Some(account), source: String::new() };
        let result = audit::on_behalf_of(&actor, self.reload()).await;
        result.log();
        let change = Change { actor, action: "config.reload".to_owned(), subject: String::new() };
        let outcome = match result.applied {
            true => ChangeOutcome::Done,
            false => {
                ChangeOutcome::not_reloaded(result.problems.first().map(|first| &*first.message))
            }
        };
        self.audit.write(&change, &outcome);
        result
    }

    /// Reads the file and applies it completely or not at all. No call is dropped: existing calls
    /// keep the settings they were set up with.
    pub async fn reload(self: &Arc<Self>) -> ReloadResult {
        self.loader.users.prepare_owners().await;
        // A task of its own, because an activation must not end half way when the caller goes.
        let own = Arc::clone(self);
        let author = audit::author();
        let reload = tokio::spawn(async move {
            let _one_reload = own.one_reload.lock().await;
            own.record(own.read_and_apply(author).await)
        });
        reload.await.unwrap_or_else(|error| self.record(Err(refused(error))))
    }

    /// Counts a finished reload, and raises or clears its alarm.
    fn record(&self, applied: Result<Vec<String>, Vec<Problem>>) -> ReloadResult {
        let outcome = match applied {
            Ok(changes) => ReloadResult { applied: true, problems: Vec::new(), changes },
            Err(problems) => ReloadResult { problems, ..ReloadResult::default() },
        };
        self.counts.count(&outcome);
        *self.refusal.lock() = match outcome.problems.first() {
            _ if outcome.applied => None,
            Some(first) if first.line > 0 => Some(first.to_string()),
            Some(first) => Some(first.message.clone()),
            None => Some("the file has mistakes".to_owned()),
        };
        outcome
    }

    async fn read_and_apply(self: &Arc<Self>, author: String) -> Result<Vec<String>, Vec<Problem>> {
        let Some(edit) = self.checked_edit().await? else {
            return self.load_file(EditedSections::Refuse).await;
        };
        // A new trunk may need a new interface, whereas an interface can go only after its trunks.
        let mut changes = Vec::new();
        if edit.needs_machine_part {
            changes.extend(self.load_file(EditedSections::Ignore).await?);
        }
        let sections = OperatorDigest::of(&edit.bundle);
        changes.extend(self.commit_edit(edit, author).await?);
        // The operator may have edited the file again meanwhile. Without this note, the next reload would take the
        // version just committed for a change made elsewhere, and refuse the new edit as a conflict.
        self.update_note(move |running| note(running, sections)).await;
        changes.extend(self.load_file(EditedSections::Ignore).await?);
        Ok(changes)
    }

    /// Puts the file in force, without its shared sections if the node runs a version.
    async fn load_file(
        self: &Arc<Self>,
        edited: EditedSections,
    ) -> Result<Vec<String>, Vec<Problem>> {
        let one_at_a_time = self.loader.running.lock().await;
        let own = Arc::clone(self);
        let prepared = on_own_thread(move || {
            let running = own.loader.running.load_full();
            let text = config::read(&running.path)?;
            let (new, sources) = own.follower.read_file(&running, &text, edited)?;
            let mistakes = sources.new_mistakes(&new, &running.config);
            if !mistakes.is_empty() {
                return Err(mistakes);
            }
            if !sources.follows_cluster() {
                numbers::check_reload(own.rows.as_deref(), &running.config, &new)
                    .map_err(refused)?;
            }
            names::check_config(&running, &new).map_err(|taken| refused(taken.to_string()))?;
            let prepared = own.loader.prepare(running, new)?;
            let mut changes = prepared.changes.clone();
            if edited == EditedSections::Refuse && sources.ignores_sections() {
                changes.push(IGNORED_SECTIONS.to_owned());
            }
            Ok((prepared, sources, changes))
        });
        let (prepared, sources, changes) = prepared.await?;
        self.follower.activate(prepared, sources).await;
        drop(one_at_a_time);
        // A node that has just been turned to the cluster's configuration seeds the first version.
        self.follower.catch_up().await;
        self.update_note(note_if_in_force).await;
        Ok(changes)
    }

    /// Runs `write`, which notes the shared sections that the next edit of the file builds on.
    async fn update_note(&self, write: impl FnOnce(&Running) -> io::Result<()> + Send + 'static) {
        let running = self.loader.running.load_full();
        if let Err(problems) = on_own_thread(move || write(&running).map_err(refused)).await {
            tracing::warn!(?problems, "the next edit of the file may need `sbcctl config apply`");
        }
    }
}
