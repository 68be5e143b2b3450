//! `config plan` and `config apply` for a fleet.
//!
//! ```text
//! all plan ─▶ one cell changes, with a deadline ─▶ watch the alarms of all ─▶ all confirm
//!                      ▲                                │        │
//!                      └────────── the next cell ───────┘        └─▶ a new alarm: all go back
//! ```
//!
//! The command keeps no state. If it dies, each deadline takes its cell back, and a repetition finds
//! the cells that still wait.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use sbc_base::alarm::AlarmKind;
use sbc_base::printable;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use tokio::time::{Instant, sleep_until};
use tonic::transport::Channel;

use super::ask::{self, ANSWER_WITHIN, CHANGE_WITHIN};
use super::cell_request::{CellRequest, Reply};
use super::compare::{self, Part};
use super::document::Document;
use super::rollout::{Rollout, State, Step, together};
use super::{drain, undo};
use crate::Failure;
use crate::run::Done;
use crate::versions::{self, Apply};

const WATCH: Duration = Duration::from_secs(10);
/// By default, a cell waits this much longer for its confirmation than all watching takes.
const RESERVE: Duration = Duration::from_secs(300);
/// The change of each cell may replay calls for 20 s, which adds to that.
const RESERVE_OF_CELL: Duration = Duration::from_secs(30);
/// Nodes judge their alarms as often.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// The most that a node lists.
const ALARMS_MAX: u32 = 1_000;
/// The new alarms of one cell that a failure names.
const ALARMS_SHOWN: usize = 5;
const MESSAGE: &str = "apply a document to the fleet";

struct Pace {
    watch: Duration,
    confirm_within: Duration,
    /// A cell that waits from an earlier run gets a new deadline if it has less time left.
    renew_below: Duration,
}

impl Pace {
    fn of(options: &Apply, cells: usize) -> Result<Pace, Failure> {
        let watch = options.watch.unwrap_or(WATCH);
        let cells = u32::try_from(cells).unwrap_or(u32::MAX);
        let watching = watch.saturating_mul(cells);
        let by_default = watching.saturating_add(RESERVE + RESERVE_OF_CELL * cells);
        let confirm_within = options.confirm_within.unwrap_or(by_default);
        if confirm_within <= watching {
            return Err(Failure::Refused(format!(
                "--watch takes {} s for all cells, so --confirm-within must be longer",
                watching.as_secs()
            )));
        }
        Ok(Pace { watch, confirm_within, renew_below: watching + (confirm_within - watching) / 2 })
    }
}

pub(super) async fn run(mut rollout: Rollout, options: Apply, dry_run: bool) -> Done {
    let pace = Pace::of(&options, rollout.steps.len())?;
    // The message also finds the change among the recorded ones.
    let message = options.message.as_deref().filter(|it| !it.is_empty()).unwrap_or(MESSAGE);
    let message = Some(printable::line(message).into_owned());
    let options = Apply { message, confirm_within: Some(pace.confirm_within), ..options };
    // The files are read once, so that all cells get the same.
    let read = async |channel| versions::request(channel, &options).await;
    let request = rollout.steps[0].link.ask(CHANGE_WITHIN, read).await?;
    let listed: Vec<_> = rollout.steps.iter().map(|step| &step.link.cell).collect();
    let document = Document::read(&request.document);
    for missing in document.unlisted(&listed) {
        eprintln!("note: the fleet's file lacks {missing}, which does not get this change");
    }
    let cell_request = CellRequest::Apply { request, file: options.file.display().to_string() };
    let result = async {
        rollout.plan(&cell_request, true).await?;
        let new_cells = new_cells(&rollout, &document, options.accept_losses).await?;
        if dry_run || rollout.steps.iter().all(|step| step.state == State::Unchanged) {
            return Ok(());
        }
        let watch = Watch::begin(&rollout, new_cells, options.accept_alarms).await?;
        match change_all(&mut rollout, &cell_request, &pace, watch).await {
            Ok(()) => confirm_all(&mut rollout).await,
            Err(cause) => take_back_all(&mut rollout, cause).await,
        }
    };
    let result = result.await;
    rollout.finish(result, if dry_run { &[] } else { &[Part::Document] }).await
}

/// The cells that the document adds to a front.
///
/// Each needs all that is provisioned there. Its own plan cannot show that, because it has no past calls to miss.
async fn new_cells(
    rollout: &Rollout,
    document: &Document,
    accept_losses: bool,
) -> Result<BTreeSet<String>, Failure> {
    let mut new = BTreeSet::new();
    for front in rollout.steps.iter().filter(|step| step.link.cell.is_front) {
        let trunks = front.link.ask(ANSWER_WITHIN, drain::trunks).await;
        let trunks = trunks.map_err(|failure| front.failure(failure))?;
        let is_new = |step: &&Step| {
            document.has_cell(&step.cell) && drain::trunk_to(&trunks, &step.cell).is_none()
        };
        for Step { cell, digests, .. } in rollout.steps.iter().filter(is_new) {
            let mut parts = [Part::Provisioned, Part::Numbers, Part::BlockedCallers].into_iter();
            let differing = parts.find(|part| part.digest(digests) != part.digest(&front.digests));
            if let Some(part) = differing
                && !accept_losses
            {
                return Err(Failure::Refused(format!(
                    "calls would be lost (--accept-losses permits that): the new cell {cell} does not have the {} of {}",
                    part.noun(),
                    front.cell
                )));
            }
            new.insert(cell.clone());
        }
    }
    Ok(new)
}

/// Minutes may lie between the plan of a cell and its change. `parent` would also refuse provisioning.
async fn check_as_planned(step: &Step) -> Done {
    let now = step.link.ask(ANSWER_WITHIN, ask::digests).await?;
    // A cell that waits from an earlier run may have gone back.
    let known = if step.state == State::Unconfirmed { 2 } else { 1 };
    let is_known = |document: &pb::DocumentDigest| document.digest == Part::Document.digest(&now);
    if now.documents.is_empty() || step.digests.documents.iter().take(known).any(is_known) {
        return Ok(());
    }
    Err(Failure::Refused(
        "somebody else has changed its shared configuration since the plan".to_owned(),
    ))
}

async fn change_all(
    rollout: &mut Rollout,
    cell_request: &CellRequest,
    pace: &Pace,
    mut watch: Watch,
) -> Done {
    for index in 0..rollout.steps.len() {
        let step = &mut rollout.steps[index];
        if step.state == State::Unchanged {
            continue;
        }
        check_as_planned(step).await.map_err(|failure| step.failure(failure))?;
        if step.state == State::Unconfirmed && time_left(step) < pace.renew_below {
            take_back(step, "for a new deadline").await.map_err(|failure| step.failure(failure))?;
        }
        rollout.change(cell_request, index).await?;
        watch.during(rollout, pace.watch).await?;
    }
    // The first confirmation must not come after another cell's deadline.
    for step in &rollout.steps {
        let digests = step.link.ask(ANSWER_WITHIN, ask::digests).await;
        if is_replaced(step, &digests.map_err(|failure| step.failure(failure))?) {
            let reason = "its confirmation deadline has passed, or somebody else has changed it";
            return Err(step.failure(Failure::Refused(reason.to_owned())));
        }
    }
    Ok(())
}

fn time_left(step: &Step) -> Duration {
    let change = step.reply.as_ref().and_then(Reply::document);
    Duration::from_millis(change.map_or(0, |it| it.confirm_by_ms).saturating_sub(unix_ms()))
}

/// Whether another document has come into force since the cell's reply.
fn is_replaced(step: &Step, now: &pb::ConfigDigests) -> bool {
    compare::in_force(now).is_some_and(|version| version.version > replied(step))
}

fn replied(step: &Step) -> u64 {
    step.reply.as_ref().and_then(Reply::document).map_or(0, |change| change.version)
}

/// One failure does not stop the others: the fewest cells then differ.
async fn confirm_all(rollout: &mut Rollout) -> Done {
    let mut failures = Vec::new();
    for index in 0..rollout.steps.len() {
        let step = &mut rollout.steps[index];
        if step.state != State::Unconfirmed {
            continue;
        }
        let confirmed = step.link.ask(ANSWER_WITHIN, async |channel| confirm(channel, step).await);
        match confirmed.await {
            Ok(version) => {
                step.state = State::Changed;
                let line = format!("{}: version {version} stays", step.cell);
                rollout.say(&line);
            }
            Err(failure) => failures.push(step.failure(failure)),
        }
    }
    together(failures, "the other cells keep the change; the same command completes it")
}

/// Succeeds also if the reply to an earlier confirmation was lost.
async fn confirm(channel: Channel, step: &Step) -> Result<u64, Failure> {
    let now = ask::digests(channel.clone()).await?;
    let Some(version) = compare::in_force(&now).filter(|_| !is_replaced(step, &now)) else {
        return Err(Failure::Refused("it was rolled back before it was confirmed".to_owned()));
    };
    if now.documents.first().is_some_and(|document| document.last_version < replied(step)) {
        return Err(Failure::Unavailable("the node's log is behind".to_owned()));
    }
    if version.confirm_by_ms > 0 {
        let request = pb::ConfirmVersionRequest { version: version.version };
        client!(VersionsClient, channel).confirm(request).await?;
    }
    Ok(version.version)
}

/// Fronts go back first, as they have changed last.
async fn take_back_all(rollout: &mut Rollout, cause: Failure) -> Done {
    let mut failures = vec![cause];
    for index in (0..rollout.steps.len()).rev() {
        let step = &mut rollout.steps[index];
        if step.state != State::Unconfirmed {
            continue;
        }
        match take_back(step, "the change of the fleet has failed").await {
            Ok(()) => {
                let line = format!("{}: rolled back", step.cell);
                rollout.say(&line);
            }
            Err(failure) => failures.push(step.failure(failure)),
        }
    }
    let with = |states: [State; 2]| -> Vec<&str> {
        rollout
            .steps
            .iter()
            .filter(|step| states.contains(&step.state))
            .map(|step| &*step.cell)
            .collect()
    };
    let keeping = with([State::Changed, State::Unchanged]).join(", ");
    let mut consequence = match keeping.as_str() {
        "" => "no cell keeps the change".to_owned(),
        cells => {
            format!(
                "the new configuration stays active in {cells}: repeat the command, or run `config rollback`"
            )
        }
    };
    let open = with([State::Unconfirmed, State::Unknown]).join(", ");
    if !open.is_empty() {
        consequence += &format!("; these cells roll back automatically if they applied it: {open}");
    }
    together(failures, &consequence)
}

/// An undo, and no rollback to the version before: a later `config rollback` would take that back, and so
/// bring this document into force again.
async fn take_back(step: &mut Step, reason: &str) -> Done {
    let undo = async |channel: Channel| {
        let now = ask::digests(channel.clone()).await?;
        if is_replaced(step, &now) {
            return Ok(());
        }
        let confirmed = || Failure::Refused("somebody else has confirmed the change".to_owned());
        let version = compare::waiting(&now).ok_or_else(confirmed)?;
        let journal = undo::journal(channel.clone()).await?;
        let unrecorded = || Failure::Unavailable("the change is not recorded".to_owned());
        let change = undo::of_version(version, &journal).ok_or_else(unrecorded)?;
        let (id, message) = (change.id.clone(), reason.to_owned());
        let request = pb::UndoRequest { id, dry_run: false, accept_losses: true, message };
        let reply = client!(VersionsClient, channel).undo(request).await?.into_inner();
        Reply::Undo(Box::new(reply)).verdict()
    };
    step.link.ask(CHANGE_WITHIN, undo).await?;
    step.state = State::TakenBack;
    Ok(())
}

/// The alarms that the change has not caused.
struct Watch {
    /// Cell, node and id.
    known: BTreeSet<(String, String, String)>,
    /// Until it has changed, the front refuses their probes and registrations with trunks that have `through-front`.
    new_cells: BTreeSet<String>,
    accepts_alarms: bool,
}

impl Watch {
    async fn begin(
        rollout: &Rollout,
        new_cells: BTreeSet<String>,
        accepts_alarms: bool,
    ) -> Result<Watch, Failure> {
        // An interrupted run may have caused the alarms that began after its first change.
        let waiting = rollout.steps.iter().filter(|step| step.state == State::Unconfirmed);
        let changed = waiting.filter_map(|step| compare::waiting(&step.digests));
        let since_ms = changed.map(|version| version.at_ms).min().unwrap_or(u64::MAX);
        let mut known = BTreeSet::new();
        for (step, alarms) in alarms(rollout).await? {
            let old = alarms.into_iter().filter(|alarm| alarm.began_ms < since_ms);
            known.extend(old.map(|alarm| (step.cell.clone(), alarm.node, alarm.id)));
        }
        Ok(Watch { known, new_cells, accepts_alarms })
    }

    /// Looks at least once.
    async fn during(&mut self, rollout: &Rollout, time: Duration) -> Done {
        let end = Instant::now() + time;
        loop {
            sleep_until(end.min(Instant::now() + LOOK_EVERY)).await;
            let is_last = Instant::now() >= end;
            self.look(rollout).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    async fn look(&mut self, rollout: &Rollout) -> Done {
        let is_of_trunk = |alarm: &pb::AlarmEntry| {
            let kinds = [AlarmKind::Trunk, AlarmKind::Registration].map(AlarmKind::name);
            alarm.id.split_once('/').is_some_and(|(kind, _)| kinds.contains(&kind))
        };
        let mut lines = Vec::new();
        for (Step { cell, .. }, mut alarms) in alarms(rollout).await? {
            alarms.retain(|it| self.known.insert((cell.clone(), it.node.clone(), it.id.clone())));
            if self.new_cells.contains(cell) {
                for it in alarms.extract_if(.., |alarm| is_of_trunk(alarm)) {
                    eprintln!(
                        "note: {cell}: {}: {}; that may end when the front has changed",
                        it.node, it.text
                    );
                }
            }
            let shown = alarms.iter().take(ALARMS_SHOWN);
            lines.extend(shown.map(|it| format!("{cell}: new alarm on {}: {}", it.node, it.text)));
        }
        if self.accepts_alarms || lines.is_empty() {
            lines.iter().for_each(|line| eprintln!("{line}"));
            return Ok(());
        }
        Err(Failure::Refused(lines.join("\n") + " (--accept-alarms permits that)"))
    }
}

/// The present alarms of each cell. A node answers for its cluster, also without a history.
async fn alarms(rollout: &Rollout) -> Result<Vec<(&Step, Vec<pb::AlarmEntry>)>, Failure> {
    let current = async |channel| {
        let request = pb::AlarmsRequest { current: true, limit: ALARMS_MAX, ..Default::default() };
        Ok(client!(HistoryClient, channel).alarms(request).await?.into_inner().alarms)
    };
    let asked = rollout.steps.iter().map(|step| step.link.ask(ANSWER_WITHIN, &current));
    let mut all = Vec::new();
    for (step, alarms) in rollout.steps.iter().zip(join_all(asked).await) {
        all.push((step, alarms.map_err(|failure| step.failure(failure))?));
    }
    Ok(all)
}
