//! The one path of every change of a fleet: all cells plan it, and if none refuses, one after the other
//! makes it. However it ends, the report says what each cell has, and where they differ.
//!
//! Fronts come last, so that they send no call to a cell that does not know it yet.

use futures_util::future::join_all;
use sbc_files::time::Utc;
use sbc_fleet::Cell;
use sbc_proto::admin::v1 as pb;
use serde::Serialize;

use super::ask::{self, ANSWER_WITHIN, CHANGE_WITHIN, CellReply, Link};
use super::cell_request::{CellRequest, Reply};
use super::compare::{self, Difference, Part};
use crate::run::Done;
use crate::{Failure, output, terminal};

/// The progress of a change in one cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum State {
    Unchanged,
    /// The cell can make the change, and has not made it.
    Planned,
    Refused,
    /// It is in force, and goes back unless it is confirmed.
    Unconfirmed,
    Changed,
    TakenBack,
    /// The cell has not answered.
    Unknown,
}

impl State {
    fn of(reply: &Reply, dry_run: bool) -> State {
        match reply.document() {
            Some(change) if !change.refusal.is_empty() => State::Refused,
            Some(change) if change.confirm_by_ms > 0 => State::Unconfirmed,
            _ if !reply.changes_something() => State::Unchanged,
            _ if dry_run => State::Planned,
            _ => State::Changed,
        }
    }
}

/// One cell in a rollout.
#[derive(Serialize)]
pub(super) struct Step {
    pub(super) cell: String,
    pub(super) state: State,
    /// To the change, or else to its plan.
    pub(super) reply: Option<Reply>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(skip)]
    pub(super) link: Link,
    /// From before the change.
    #[serde(skip)]
    pub(super) digests: pb::ConfigDigests,
}

impl Step {
    /// Sends a request or its plan, and notes the result.
    async fn send(&mut self, cell_request: &CellRequest, dry_run: bool) -> Done {
        let send = async |channel| cell_request.send(channel, &self.digests, dry_run).await;
        let verdict = match self.link.ask(CHANGE_WITHIN, send).await {
            Ok(reply) => {
                self.state = State::of(&reply, dry_run);
                self.reply.insert(reply).verdict()
            }
            Err(failure) => {
                let is_refused = matches!(failure, Failure::Refused(_));
                self.state = if is_refused { State::Refused } else { State::Unknown };
                self.reply = None;
                Err(failure)
            }
        };
        self.error = verdict.as_ref().err().map(Failure::to_string);
        verdict.map_err(|failure| self.failure(failure))
    }

    /// A failure with the name of this cell.
    pub(super) fn failure(&self, failure: Failure) -> Failure {
        in_cell(&self.cell, failure)
    }

    fn print(&self, cell_request: &CellRequest, dry_run: bool) {
        if let Some(reply) = &self.reply {
            println!("[{}]", self.cell);
            cell_request.print(reply, dry_run);
        }
    }
}

fn in_cell(cell: &str, failure: Failure) -> Failure {
    match failure {
        Failure::Refused(reason) => Failure::Refused(format!("{cell}: {reason}")),
        failure => Failure::Unavailable(format!("{cell}: {failure}")),
    }
}

/// All failures and their consequence, a line for each. A refusal decides the exit code, because no
/// repetition helps against it.
pub(super) fn together(failures: Vec<Failure>, consequence: &str) -> Done {
    if failures.is_empty() {
        return Ok(());
    }
    let lines: String = failures.iter().map(|failure| format!("{failure}\n")).collect();
    match failures.iter().any(|failure| matches!(failure, Failure::Refused(_))) {
        true => Err(Failure::Refused(lines + consequence)),
        false => Err(Failure::Unavailable(lines + consequence)),
    }
}

pub(super) struct Rollout {
    /// In the order of the changes. There is at least one.
    pub(super) steps: Vec<Step>,
    json: bool,
}

#[derive(Serialize)]
struct Report<'a> {
    cells: &'a [Step],
    differences: &'a [Difference],
}

impl Rollout {
    /// Fails unless all cells can take a change.
    pub(super) async fn open(cells: Vec<Cell>, json: bool) -> Result<Rollout, Failure> {
        terminal::outlast_reader();
        let opened = join_all(cells.iter().cloned().map(Link::open)).await;
        let (mut steps, mut failures) = (Vec::new(), Vec::new());
        for (Cell { name: cell, .. }, opened) in cells.into_iter().zip(opened) {
            match opened {
                Ok((link, digests)) => {
                    let state = State::Unchanged;
                    steps.push(Step { cell, state, reply: None, error: None, link, digests });
                }
                Err(failure) => failures.push(in_cell(&cell, failure)),
            }
        }
        together(
            failures,
            "nothing has changed; to go on without a cell, take it out of the fleet's file",
        )?;
        Ok(Rollout { steps, json })
    }

    pub(super) fn say(&self, line: &str) {
        if !self.json {
            println!("{line}");
        }
    }

    /// The digest of the document that a version of the first cell has.
    pub(super) fn document_of(&self, version: u64) -> Result<String, Failure> {
        let Step { cell, digests, .. } = &self.steps[0];
        let has_it = |document: &&pb::DocumentDigest| {
            let first = document.version.as_ref().map_or(0, |first| first.version);
            (first..=document.last_version).contains(&version)
        };
        let found = digests.documents.iter().find(has_it).map(|document| document.digest.clone());
        found.ok_or_else(|| {
            Failure::Refused(format!(
                "{cell}, whose numbers count for the fleet, keeps no version {version}"
            ))
        })
    }

    /// The whole rollout of a change that no cell takes back by itself. `parts` is as in [`Rollout::finish`].
    pub(super) async fn run(
        &mut self,
        cell_request: &CellRequest,
        dry_run: bool,
        parts: &[Part],
    ) -> Done {
        let mut result = self.plan(cell_request, dry_run).await;
        if result.is_ok() && !dry_run {
            result = self.change_all(cell_request).await;
        }
        self.finish(result, parts).await
    }

    async fn change_all(&mut self, cell_request: &CellRequest) -> Done {
        for index in 0..self.steps.len() {
            if self.steps[index].state == State::Unchanged {
                continue;
            }
            let Err(failure) = self.change(cell_request, index).await else { continue };
            // A script repeats a command that has ended with 3, and a further undo goes further back.
            if let CellRequest::Undo { .. } = cell_request {
                return Err(Failure::Refused(format!(
                    "{failure}\nthe rollback has stopped there; repeat it only if `status` shows that the cells differ"
                )));
            }
            return together(
                vec![failure],
                "the change has stopped there; the same command completes it",
            );
        }
        Ok(())
    }

    /// Shows all plans if `is_shown`, and otherwise those of the cells that refuse or have nothing to do.
    pub(super) async fn plan(&mut self, cell_request: &CellRequest, is_shown: bool) -> Done {
        let verdicts =
            join_all(self.steps.iter_mut().map(|step| step.send(cell_request, true))).await;
        for step in &self.steps {
            if !self.json && (is_shown || step.state != State::Planned) {
                step.print(cell_request, true);
            }
        }
        together(verdicts.into_iter().filter_map(Result::err).collect(), "nothing has changed")?;
        let is_absent = |step: &Step| matches!(step.reply, Some(Reply::Absent { .. }));
        match &self.steps[0].reply {
            Some(Reply::Absent { absent }) if self.steps.iter().all(is_absent) => {
                Err(Failure::Refused(absent.clone()))
            }
            Some(_) | None => Ok(()),
        }
    }

    pub(super) async fn change(&mut self, cell_request: &CellRequest, index: usize) -> Done {
        let step = &mut self.steps[index];
        let verdict = step.send(cell_request, false).await;
        match (cell_request, step.reply.as_ref().and_then(Reply::document)) {
            _ if self.json => {}
            // Its plan has been shown.
            (CellRequest::Apply { .. }, Some(change)) if verdict.is_ok() => {
                let until = match change.confirm_by_ms {
                    0 => String::new(),
                    deadline => {
                        format!(
                            ", and will be rolled back at {} unless it is confirmed",
                            Utc(deadline)
                        )
                    }
                };
                println!("{}: version {} is active{until}", step.cell, change.version);
            }
            _ => step.print(cell_request, false),
        }
        verdict
    }

    /// Reports the cells as they are now, and passes `result` on. It becomes a failure if one of `parts`
    /// has changed in a cell, and is not alike in all.
    pub(super) async fn finish(&self, mut result: Done, parts: &[Part]) -> Done {
        let asked = self.steps.iter().map(|step| step.link.ask(ANSWER_WITHIN, ask::digests));
        let (mut cells, mut unknown) = (Vec::new(), Vec::new());
        for (step, digests) in self.steps.iter().zip(join_all(asked).await) {
            match digests {
                Ok(reply) => cells.push(CellReply { cell: step.cell.clone(), reply }),
                Err(failure) => unknown.push(Difference::unknown(&step.cell, failure)),
            }
        }
        for part in parts {
            let now = || cells.iter().map(|cell| (&cell.cell, part.digest(&cell.reply)));
            let has_changed = now().any(|(cell, digest)| {
                self.steps
                    .iter()
                    .any(|step| step.cell == *cell && part.digest(&step.digests) != digest)
            });
            let differs = now().zip(now().skip(1)).any(|(one, next)| one.1 != next.1);
            if result.is_ok() && has_changed && differs {
                result =
                    Err(Failure::Refused(format!("the cells now differ in the {}", part.noun())));
            }
        }
        let mut differences = compare::differences(&cells);
        differences.extend(unknown);
        if self.json {
            output::json(&Report { cells: &self.steps, differences: &differences })?;
        }
        compare::print(&differences);
        result
    }
}
