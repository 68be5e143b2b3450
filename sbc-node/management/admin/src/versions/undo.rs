//! Lists the changes of the journal, and takes one back.
//!
//! Only the steps that are still in effect are taken back. An undo is a change like any other, so it
//! has an entry of its own, which replaces that of its change.

use std::sync::Arc;

use bytes::Bytes;
use hashbrown::HashMap;
use sbc_config::provisioned::Provisioned;
use sbc_proto::admin::v1 as pb;
use sbc_runtime::audit::ChangeOutcome;
use sbc_runtime::replication::Replication;
use sbc_runtime::versions::queue::ChangeOptions;
use sbc_runtime::{Context, audit};
use sbc_store::former_documents::document_id;
use sbc_store::journal::{Authorship, Origin, Recorded, Step, Subject};
use sbc_store::rows::bucket::{self, RowTable};
use sbc_store::users::{settings_in, settings_out};
use tonic::Status;

use super::{cluster, kept, outcome, return_to};
use crate::blocking::off_thread;
use crate::change::members::await_majority;
use crate::provisioning::{self, kind_of_subject, provisioned, some_of};
use crate::users::status;

pub(super) fn undo_outcome(reply: &pb::UndoReply) -> ChangeOutcome {
    match &reply.document {
        Some(document) => outcome(document),
        None if reply.notes.is_empty() => ChangeOutcome::Done,
        None => ChangeOutcome::Partly(reply.notes.join("; ")),
    }
}

fn shown(recorded: &Recorded) -> pb::RecordedChange {
    pb::RecordedChange {
        id: recorded.id.clone(),
        at_ms: recorded.head.at_ms,
        author: recorded.head.author.clone(),
        message: match &*recorded.head.message {
            // Only `config apply` may have none.
            "" => "apply a document".to_owned(),
            message => message.to_owned(),
        },
        is_undo: recorded.head.is_undo,
    }
}

pub(super) async fn changes(
    context: Arc<Context>,
    request: pb::ListChangesRequest,
) -> Result<pb::ListChangesReply, Status> {
    let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
    let all = cluster(&context)?.journal.list();
    Ok(pb::ListChangesReply { changes: all.iter().take(limit).map(shown).collect() })
}

/// The steps of a change that are not taken back yet.
struct Remains {
    in_effect: Vec<Step>,
    /// Their things have got a third value.
    superseded: Vec<Step>,
}

pub(super) async fn undo(
    context: Arc<Context>,
    request: pb::UndoRequest,
) -> Result<pb::UndoReply, Status> {
    let cluster = cluster(&context)?;
    await_majority(&cluster.handle).await?;
    let is_last = request.id.is_empty();
    let mut candidates = cluster.journal.list();
    candidates.retain(|it| if is_last { !it.head.is_undo } else { it.id == request.id });
    for (index, recorded) in candidates.iter().enumerate() {
        let remains = remains(&context, steps_of(cluster, recorded).await?).await?;
        // The change was never made, or the cluster has taken it back for lack of a confirmation.
        if remains.in_effect.is_empty() && remains.superseded.is_empty() {
            continue;
        }
        let reply = take_back(&context, recorded, remains, &request).await?;
        let is_refused = reply.document.as_ref().is_some_and(|it| !it.refusal.is_empty());
        for done in candidates.iter().take(index + 1).filter(|_| !request.dry_run && !is_refused) {
            let forgotten = cluster.journal.forget(done).await;
            forgotten
                .map_err(|error| Status::unavailable(format!("it is rolled back, but {error}")))?;
        }
        return Ok(reply);
    }
    Err(match (is_last, candidates.is_empty()) {
        (true, _) => Status::not_found("no recorded change is in effect: name a version"),
        (false, true) => Status::not_found(format!("there is no change {:?}", request.id)),
        (false, false) => Status::failed_precondition("that change is not in effect"),
    })
}

/// The last change that is in effect, with those of its steps that are. Changes of users are left out,
/// because each cell of a fleet has its own.
pub(super) async fn last_shared_change(
    context: &Arc<Context>,
) -> Result<Option<(pb::RecordedChange, Vec<Step>)>, Status> {
    let cluster = cluster(context)?;
    for recorded in cluster.journal.list().iter().filter(|it| !it.head.is_undo) {
        let steps = steps_of(cluster, recorded).await?;
        if steps.iter().any(|step| matches!(step.subject, Subject::User | Subject::Settings)) {
            continue;
        }
        let in_effect = remains(context, steps).await?.in_effect;
        if !in_effect.is_empty() {
            return Ok(Some((shown(recorded), in_effect)));
        }
    }
    Ok(None)
}

async fn steps_of(cluster: &Replication, recorded: &Recorded) -> Result<Vec<Step>, Status> {
    let (journal, recorded) = (cluster.journal.clone(), recorded.clone());
    let later =
        |_| Status::failed_precondition("a later release has made the change: ask such a node");
    off_thread(move || journal.steps(&recorded).map_err(later)).await
}

async fn remains(context: &Arc<Context>, steps: Vec<Step>) -> Result<Remains, Status> {
    let mut users = HashMap::new();
    if steps.iter().any(|step| step.subject == Subject::User) {
        users = context.users.step_values().await.map_err(|error| status(&error))?;
    }
    let context = Arc::clone(context);
    off_thread(move || {
        let mut present = Present { context, users, provisioned: None, rows: HashMap::new() };
        let mut remains = Remains { in_effect: Vec::new(), superseded: Vec::new() };
        for step in steps {
            match present.value(&step)? {
                value if value == step.new => remains.in_effect.push(step),
                value if value == step.old => {}
                _ => remains.superseded.push(step),
            }
        }
        Ok(remains)
    })
    .await
}

/// The present values of the things that steps are about. Each kind is read when it is first needed.
struct Present {
    context: Arc<Context>,
    users: HashMap<String, String>,
    provisioned: Option<Provisioned>,
    /// The rows of each bucket, by the name of its item.
    rows: HashMap<Vec<u8>, HashMap<String, String>>,
}

impl Present {
    fn value(&mut self, step: &Step) -> Result<Option<Bytes>, Status> {
        let versions = || cluster(&self.context).map(|cluster| cluster.versions.read());
        let text = match step.subject {
            Subject::Document => versions()?.in_force().map(|it| document_id(&it.manifest)),
            Subject::Trunk | Subject::Group => {
                if self.provisioned.is_none() {
                    let versions = versions()?;
                    self.provisioned = Some(provisioned(&kept(&versions, versions.number())?)?);
                }
                let entries = self.provisioned.as_ref().zip(kind_of_subject(step.subject));
                entries.and_then(|(all, kind)| all.text(kind, &step.key))
            }
            Subject::Number => self.row(RowTable::Numbers, &step.key)?,
            Subject::BlockedCaller => self.row(RowTable::BlockedCallers, &step.key)?,
            Subject::User => self.users.get(&step.key).cloned(),
            Subject::Settings => {
                let settings = self.context.users.settings_of(&step.key).ok();
                return Ok(settings.map(|(_, settings)| settings_out(&settings)));
            }
        };
        Ok(text.map(Bytes::from))
    }

    fn row(&mut self, table: RowTable, key: &str) -> Result<Option<String>, Status> {
        let (store, index) = (self.context.cluster_rows()?, bucket::index_of(key));
        let rows = self.rows.entry(table.item(index)).or_insert_with(|| {
            let bucket = store.bucket(table, index);
            bucket::rows(&bucket).map(|(key, value)| (key.to_owned(), value.to_owned())).collect()
        });
        Ok(rows.get(key).cloned())
    }
}

async fn take_back(
    context: &Arc<Context>,
    recorded: &Recorded,
    Remains { in_effect: steps, superseded }: Remains,
    request: &pb::UndoRequest,
) -> Result<pb::UndoReply, Status> {
    let change = shown(recorded);
    let stay = some_of(superseded.iter().map(name_of)).join(", ");
    let Some(first) = steps.first().cloned() else {
        return Err(Status::failed_precondition(format!(
            "change {} ({}) cannot be rolled back, because {stay} has changed since. `sbcctl \
             config changes` lists the others",
            change.id, change.message
        )));
    };
    let mut reply =
        pb::UndoReply { restored: some_of(steps.iter().map(restored)), ..Default::default() };
    if !superseded.is_empty() {
        reply.notes.push(format!("changed since, and not rolled back: {stay}"));
    }
    let how = ChangeOptions {
        authorship: authorship(&change, &request.message),
        dry_run: request.dry_run,
        // The way back from the last change also moves its emergency calls, and nothing may block it.
        accept_losses: request.accept_losses || request.id.is_empty(),
        ..ChangeOptions::default()
    };
    // A change has steps of one of these kinds only.
    match first.subject {
        Subject::Document => {
            let version =
                first.key.parse().map_err(|_| Status::data_loss("the change is damaged"))?;
            reply.document = Some(return_to(context, version, how).await?);
        }
        Subject::Trunk | Subject::Group | Subject::Number | Subject::BlockedCaller => {
            let made = provisioning::take_back(Arc::clone(context), steps, how).await?;
            reply.notes.extend(made.notes);
            reply.warnings = made.warnings;
        }
        Subject::User | Subject::Settings if request.dry_run => {}
        Subject::User => {
            let mut change = context.users.begin_change(&how.authorship);
            context.users.take_back(&steps, &mut change).await.map_err(|error| status(&error))?;
            reply.warnings = change.findings().messages();
        }
        Subject::Settings => {
            let former = first.old.as_deref().and_then(settings_in).unwrap_or_default();
            crate::users::change_settings(context, &how.authorship, &first.key, former).await?;
        }
    }
    Ok(pb::UndoReply { change: Some(change), ..reply })
}

/// The undo of an undo is an ordinary change again.
fn authorship(change: &pb::RecordedChange, reason: &str) -> Authorship {
    let reason = if reason.is_empty() { String::new() } else { format!(" ({reason})") };
    let origin = if change.is_undo { Origin::Operator } else { Origin::Undo };
    audit::authorship(origin, format!("undo{reason}: {}", change.message))
}

fn name_of(step: &Step) -> String {
    match step.subject {
        Subject::Document => "the document".to_owned(),
        subject => format!("{} {}", subject.as_str(), step.key),
    }
}

/// The result of taking a step back, in words.
fn restored(step: &Step) -> String {
    let what = match (step.subject, step.old_text(), &step.new) {
        (Subject::Document, _, _) => format!("as in version {}", step.key),
        (_, None, _) => "removed".to_owned(),
        (Subject::Number, Some(old), _) => format!("back to {}", bucket::fields(old).0),
        (_, Some(_), None) => "added again".to_owned(),
        (_, Some(_), Some(_)) => "as before".to_owned(),
    };
    format!("{}: {what}", name_of(step))
}
