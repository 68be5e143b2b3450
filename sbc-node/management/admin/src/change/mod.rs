//! Carries out every change of the cluster's configuration, whether it comes by gRPC or HTTP:
//!
//! ```text
//! edit the version in force ─▶ all living nodes prepare ─▶ replay ─▶ record, commit ─▶ all living nodes run it
//!            ▲                                                                  │
//!            └──────────────────── another change came first ───────────────────┘
//! ```
//!
//! Nothing changes before the commit. After it, each node's follower applies the version, so the
//! death of this node leaves nothing half done.

mod commit;
mod draft;
pub(crate) mod members;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use sbc_base::supervisor::supervised;
use sbc_cluster::Versions;
use sbc_config::portal::taken_sources;
use sbc_config::route_check::Scope;
use sbc_proto::admin::v1 as pb;
use sbc_proto::words::{LOSSES_REFUSAL, ProblemDocument, VerdictState};
use sbc_runtime::numbers::{NextVersion, RowCommit};
use sbc_runtime::replay::UNFINISHED;
use sbc_runtime::replication::Replication;
use sbc_runtime::versions::Trial;
use sbc_runtime::versions::queue::{
    ChangeError, ChangeJob, ChangeJobs, ChangeOptions, ChangeResult, ReplayScope,
};
use sbc_runtime::{Context, names};
use sbc_store::versions::VersionError;
use tokio::time::{Instant, sleep};

use self::draft::{Draft, EditedJob};
use crate::route_check;

/// The time for which a change is repeated while others come first.
const RACE_FOR: Duration = Duration::from_secs(30);
/// The longest pause before a lost race is repeated. Two nodes must not repeat in step.
const RACE_PAUSE_MS_MAX: u64 = 100;

/// Starts the tasks that take the changes and the plans from their queues.
pub(crate) fn start(context: &Arc<Context>, runtime: &tokio::runtime::Runtime) {
    for jobs in context.changes.take_receivers() {
        runtime.spawn(supervised("changes", serve(Arc::clone(context), jobs)));
    }
}

async fn serve(context: Arc<Context>, mut jobs: ChangeJobs) {
    while let Some(batch) = jobs.next().await {
        // A panic ends only these changes.
        if let Err(error) = tokio::spawn(carry_out(Arc::clone(&context), batch)).await {
            tracing::error!(%error, "a change of the configuration has failed");
        }
    }
}

/// Makes one version of a batch. If that is refused, each half is tried alone, until the bad changes
/// are found.
async fn carry_out(context: Arc<Context>, batch: Vec<ChangeJob>) {
    let mut batches: Vec<Vec<EditedJob>> = vec![batch.into_iter().map(EditedJob::new).collect()];
    while let Some(mut jobs) = batches.pop() {
        let result = until_no_race(&context, &mut jobs).await;
        if jobs.len() > 1 && may_be_caused_by_one(&result) {
            let later = jobs.split_off(jobs.len() / 2);
            batches.extend([later, jobs]);
            continue;
        }
        for EditedJob { job, refusal, .. } in jobs {
            // An edit may have failed because of an earlier one, which counts only if it was made.
            let own = match (refusal, &result) {
                (Some(status), Ok(_)) => Err(ChangeError::Edit(status)),
                (_, _) => result.clone(),
            };
            context.changes.answer(job, own);
        }
    }
}

fn may_be_caused_by_one(result: &ChangeResult) -> bool {
    match result {
        Ok(change) => !change.refusal.is_empty(),
        Err(ChangeError::Edit(_) | ChangeError::Unconfirmed { .. } | ChangeError::TooLarge(_)) => {
            true
        }
        Err(ChangeError::Off(_) | ChangeError::Unavailable(_) | ChangeError::Busy) => false,
        Err(ChangeError::Stale { .. } | ChangeError::NodeFault { .. }) => false,
    }
}

/// The end of an attempt without a result.
pub(crate) enum Interruption {
    /// Another version came into force meanwhile.
    LostRace,
    Error(ChangeError),
}

impl From<ChangeError> for Interruption {
    fn from(error: ChangeError) -> Interruption {
        Interruption::Error(error)
    }
}

impl From<VersionError> for Interruption {
    fn from(error: VersionError) -> Interruption {
        match error {
            // The next attempt sees the change that waits, and names it.
            VersionError::Stale | VersionError::Unconfirmed => Interruption::LostRace,
            error => Interruption::Error(error.into()),
        }
    }
}

async fn until_no_race(context: &Arc<Context>, jobs: &mut Vec<EditedJob>) -> ChangeResult {
    let cluster = context.follower.followed_cluster().ok_or_else(ChangeError::off)?;
    let options = jobs.first().map(|first| first.job.options.clone()).unwrap_or_default();
    let mut attempts = Attempts { context, cluster, options, replay: None, replayed_on: 0 };
    let mut until = None;
    loop {
        match attempts.attempt(jobs).await {
            Ok(change) => return Ok(change),
            Err(Interruption::Error(error)) => return Err(error),
            Err(Interruption::LostRace) => {}
        }
        if Instant::now() >= *until.get_or_insert(Instant::now() + RACE_FOR) {
            return Err(ChangeError::Unavailable("other changes keep coming first".to_owned()));
        }
        let pause_ms = rand::random_range(1..=RACE_PAUSE_MS_MAX);
        sleep(Duration::from_millis(pause_ms)).await;
    }
}

/// The attempts at one version.
struct Attempts<'a> {
    context: &'a Arc<Context>,
    cluster: &'a Replication,
    /// Changes that share a version differ only in their authors and messages.
    options: ChangeOptions,
    /// The replay takes so long that a repetition would lose every race against provisioning.
    replay: Option<pb::ReplayReport>,
    /// The version that `replay` has compared with.
    replayed_on: u64,
}

impl Attempts<'_> {
    async fn attempt(
        &mut self,
        jobs: &mut Vec<EditedJob>,
    ) -> Result<pb::ConfigChange, Interruption> {
        let versions = self.current_versions().await?;
        let parent = versions.number();
        let document = |number| versions.get(number).map(|version| &version.manifest.operator);
        let is_slow = self.options.replay != ReplayScope::Provisioned;
        if !is_slow || document(self.replayed_on) != document(parent) {
            self.replay = None;
        }
        self.replayed_on = parent;
        let Some(draft) = Draft::edited(self.context, &versions, jobs).await? else {
            return Ok(pb::ConfigChange { version: parent, ..pb::ConfigChange::default() });
        };
        if !draft.is_changed {
            return Ok(self.in_force(parent, pb::ConfigChange::default()).await);
        }
        self.check_confirmation(&versions, &draft).await?;
        let (mut change, trial) = self.prepare(parent, &draft).await?;
        let Some(trial) = trial.filter(|_| change.refusal.is_empty()) else {
            self.check_nodes(&versions, &change).await?;
            return Ok(change);
        };
        self.check_numbers(&versions, &draft, &trial).await?;
        if self.options.dry_run {
            return Ok(change);
        }
        self.cluster.versions.stage_packed(&draft.packed).await?;
        self.cluster.versions.keep_documents(&versions, &draft.packed.manifest).await?;
        // Staging may take seconds, and a number that is written after this check repeats it all.
        let rows = self.check_numbers(&versions, &draft, &trial).await?;
        // The follower would have to copy a configuration that is still shared.
        drop(trial);
        let version = commit::commit(self.cluster, &versions, &draft, jobs, rows).await?;
        change.applied = true;
        Ok(self.in_force(version, change).await)
    }

    /// The versions, once this node may go by them and has tried to apply the one in force.
    async fn current_versions(&self) -> Result<Versions, ChangeError> {
        members::await_majority(&self.cluster.handle).await?;
        self.cluster.versions.check_format()?;
        self.context.follower.catch_up().await;
        let versions = self.cluster.versions.read();
        let in_force = versions.number();
        if self.options.parent.is_some_and(|parent| parent != in_force) {
            return Err(ChangeError::Stale { in_force });
        }
        if in_force == 0 && self.options.confirm_within.is_some() {
            let text =
                "the first version cannot wait for a confirmation: there is none to return to";
            return Err(ChangeError::Edit(tonic::Status::failed_precondition(text)));
        }
        Ok(versions)
    }

    /// While a change waits for its confirmation, the document may only return to the one before.
    /// Provisioning goes on, but only with changes that also fit that one.
    async fn check_confirmation(
        &self,
        versions: &Versions,
        draft: &Draft,
    ) -> Result<(), ChangeError> {
        let (Some(waiting), Some(in_force)) = (versions.unconfirmed(), versions.in_force()) else {
            return Ok(());
        };
        let (version, operator) = (waiting.version, &draft.packed.manifest.operator);
        if *operator == waiting.fallback {
            return Ok(());
        }
        if *operator != in_force.manifest.operator {
            return Err(ChangeError::Unconfirmed { version, cause: String::new() });
        }
        let Some(fallback) = draft.after_take_back(versions).await? else { return Ok(()) };
        let Err(problems) = self.context.follower.try_bundle(fallback, false).await else {
            return Ok(());
        };
        // A change that fits neither document gets the usual refusal.
        if self.context.follower.try_bundle(Arc::clone(&draft.bundle), false).await.is_err() {
            return Ok(());
        }
        let first = problems.first().map_or("", |first| &first.message);
        let cause = format!(
            ", because this change does not fit the previous shared configuration: {first}"
        );
        Err(ChangeError::Unconfirmed { version, cause })
    }

    /// Has all living nodes prepare the draft, and replays past calls through it.
    async fn prepare(
        &mut self,
        parent: u64,
        draft: &Draft,
    ) -> Result<(pb::ConfigChange, Option<Trial>), Interruption> {
        let dry_run = self.options.dry_run;
        let here = self.context.follower.try_bundle(Arc::clone(&draft.bundle), !dry_run);
        let others = members::prepare(&self.cluster.handle, draft.request(parent, dry_run));
        let (here, others) = join(here, others).await;
        let here = here.and_then(|trial| {
            let mistakes = trial.config.new_mistakes(&trial.base.config);
            if mistakes.is_empty() || self.options.is_rollback { Ok(trial) } else { Err(mistakes) }
        });
        let problems = here.as_ref().err().map(Vec::as_slice);
        let mut nodes = vec![members::verdict(self.context, VerdictState::Prepared, problems)];
        match others {
            Ok(others) => nodes.extend(others),
            // A repetition would only meet this node's own refusal.
            Err(Interruption::Error(_)) if here.is_err() => {}
            Err(interruption) => return Err(interruption),
        }
        let mut change =
            pb::ConfigChange { version: parent, changed: true, nodes, ..Default::default() };
        change.refusal = members::refusal(&change.nodes).unwrap_or_default();
        let Ok(mut trial) = here else { return Ok((change, None)) };
        if change.refusal.is_empty() {
            change.replay = self.replay(&trial).await?;
        }
        let mut losses = change.replay.as_ref().map(|it| it.losses.clone()).unwrap_or_default();
        if self.options.replay == ReplayScope::Provisioned && change.refusal.is_empty() {
            let taken = taken_sources(&trial.base.config, &trial.config);
            change.notes.extend(taken.iter().map(|loss| format!("loss: {loss}")));
            losses.extend(taken);
        }
        self.add_warnings(&trial, &mut change).await;
        if !self.options.accept_losses && !losses.is_empty() {
            change.refusal = refusal_for(&losses);
        }
        change.changes = std::mem::take(&mut trial.changes);
        Ok((change, Some(trial)))
    }

    async fn add_warnings(&self, trial: &Trial, change: &mut pb::ConfigChange) {
        let (base, new) = (Arc::clone(&trial.base), Arc::clone(&trial.config));
        // A portal adds trunks all day, and no trunk takes the calls of a user or a DID without a new route.
        if self.options.replay == ReplayScope::Provisioned {
            change.warnings = route_check::of_config(base, new, Scope::Rules).await;
            return;
        }
        change.warnings = route_check::of_config(base, new, Scope::Everything).await;
        let missing = trial.config.missing_members().into_iter().map(|warning| warning.message);
        let warnings = missing.chain(change.warnings.iter().cloned());
        change.notes.extend(warnings.map(|warning| format!("warning: {warning}")));
    }

    /// Tells the fault of a node from that of a provisioned value, after nodes have refused a change: a
    /// node that lacks a secret refuses the version in force too.
    async fn check_nodes(
        &self,
        versions: &Versions,
        change: &pb::ConfigChange,
    ) -> Result<(), Interruption> {
        let mut problems = change.nodes.iter().flat_map(|node| &node.problems);
        let is_elsewhere = problems.any(|it| it.document != ProblemDocument::Provisioned.as_str());
        if self.options.replay != ReplayScope::Provisioned || !is_elsewhere {
            return Ok(());
        }
        let Some(in_force) = Draft::unchanged(versions).await? else { return Ok(()) };
        let here = self.context.follower.try_bundle(Arc::clone(&in_force.bundle), false);
        let others =
            members::prepare(&self.cluster.handle, in_force.request(versions.number(), true));
        let (here, others) = join(here, others).await;
        let problems = here.err();
        let own = members::verdict(self.context, VerdictState::Prepared, problems.as_deref());
        let mut verdicts = [own].into_iter().chain(others?);
        let Some(faulty) = verdicts.find(|verdict| verdict.is(VerdictState::Refused)) else {
            return Ok(());
        };
        let cause = faulty.problems.into_iter().next().unwrap_or_default().message;
        tracing::warn!(node = faulty.node, "nothing can be provisioned: {cause}");
        Err(ChangeError::NodeFault { node: faulty.node, cause }.into())
    }

    /// Refuses a draft that removes a target of numbers, or takes a name. Returns the rows of its commit.
    async fn check_numbers(
        &self,
        versions: &Versions,
        draft: &Draft,
        trial: &Trial,
    ) -> Result<RowCommit, ChangeError> {
        let (context, versions) = (Arc::clone(self.context), versions.clone());
        let (base, config) = (Arc::clone(&trial.base), Arc::clone(&trial.config));
        let (bundle, edits) = (Arc::clone(&draft.bundle), self.options.rows.clone());
        let (origin, is_rollback) = (self.options.authorship.origin, self.options.is_rollback);
        let check = move || {
            let commit = sbc_runtime::numbers::check_version(
                context.cluster.as_deref(),
                context.rows.as_deref(),
                &NextVersion {
                    versions: &versions,
                    parent: (base.sources.version() == versions.number()).then_some(&base.config),
                    config: &config,
                    provisioned: &bundle.provisioned,
                    edits: &edits,
                },
            )?;
            names::check_numbers(origin, &commit.steps, &base, &config)?;
            if !is_rollback {
                let checked = names::check_config(&base, &config);
                checked.map_err(|taken| tonic::Status::invalid_argument(taken.to_string()))?;
            }
            Ok(commit)
        };
        draft::off_thread(check).await?.map_err(ChangeError::Edit)
    }

    async fn replay(&mut self, trial: &Trial) -> Result<Option<pb::ReplayReport>, ChangeError> {
        if self.replay.is_some() {
            return Ok(self.replay.clone());
        }
        let new = Arc::clone(&trial.config);
        self.replay = match super::replay::replay(self.context, new, &self.options).await {
            Ok(report) => report,
            Err(status) if self.options.accept_losses => Some(super::replay::failed(&status)),
            Err(status) => {
                return Err(ChangeError::Unavailable(format!(
                    "no calls could be replayed: {}; --accept-losses continues without the replay",
                    status.message()
                )));
            }
        };
        Ok(self.replay.clone())
    }

    /// Completes the result for a version in force, once all living nodes have tried to apply it.
    async fn in_force(&self, version: u64, change: pb::ConfigChange) -> pb::ConfigChange {
        let here = self.context.follower.run_version(version);
        let (here, others) =
            join(here, members::await_version(&self.cluster.handle, version)).await;
        let problems = here.as_ref().err().map(Vec::as_slice);
        let mut nodes = vec![members::verdict(self.context, VerdictState::Running, problems)];
        nodes.extend(others);
        let versions = self.cluster.versions.read();
        let confirm_by_ms = versions.unconfirmed().map_or(0, |waiting| waiting.deadline_ms);
        pb::ConfigChange { version, nodes, confirm_by_ms, ..change }
    }
}

/// The reason why a change with these losses is refused.
fn refusal_for(losses: &[String]) -> String {
    if losses == [UNFINISHED] {
        format!("{UNFINISHED}: repeat the command (--accept-losses continues without the replay)")
    } else {
        format!("{LOSSES_REFUSAL}{}", losses.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_replay_alone_is_not_called_a_loss() {
        let losses = [UNFINISHED.to_owned(), "112 has no route".to_owned()];
        assert!(refusal_for(&losses[..1]).starts_with(&format!("{UNFINISHED}: repeat")));
        let refusal = refusal_for(&losses);
        assert!(refusal.starts_with("calls would be lost") && refusal.ends_with("no route"));
    }
}
