//! `config rollback` without a version: finds the fleet's last change in the journal of each cell.
//!
//! It need not be the last one there, because a portal may have changed the cell during the rollout.

use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use tonic::transport::Channel;

use super::ask::CHANGE_WITHIN;
use super::cell_request::CellRequest;
use super::compare::Part;
use super::rollout::{Rollout, Step};
use crate::Failure;
use crate::run::Done;

/// A node records a change, and then commits its version.
const RECORDED_WITHIN_MS: u64 = 10_000;

pub(super) async fn run(mut rollout: Rollout, message: String, dry_run: bool) -> Done {
    let mut journals = Vec::new();
    for step in &mut rollout.steps {
        let read = step.link.ask(CHANGE_WITHIN, read).await;
        let (digests, journal) = read.map_err(|failure| step.failure(failure))?;
        step.digests = digests;
        journals.push(journal);
    }
    let cells = || rollout.steps.iter().zip(&journals);
    let last = cells().filter_map(|cell| Some((cell, cell.0.digests.last_change.as_ref()?)));
    let Some(((lead, journal), change)) = last.max_by_key(|(_, change)| change.at_ms) else {
        return Err(Failure::Refused("no recorded change is in effect: name a version".to_owned()));
    };
    let document = of_document(&lead.digests, journal).filter(|(own, _)| own.id == change.id);
    let mut chosen = Vec::new();
    for (step, journal) in cells() {
        let found = match document {
            Some((_, before)) => same_document(lead, before, step, journal),
            None => same_provisioning(lead, change, step, journal).await,
        };
        chosen.push(found.map_err(|failure| step.failure(failure))?);
    }
    // A cell without the change must be as the others become.
    let parts: &[Part] = if chosen.contains(&None) { &Part::ALL } else { &[] };
    for (step, change) in rollout.steps.iter_mut().zip(chosen) {
        step.digests.last_change = change;
    }
    rollout.run(&CellRequest::Undo { message }, dry_run, parts).await
}

async fn read(channel: Channel) -> Result<(pb::ConfigDigests, Vec<pb::RecordedChange>), Failure> {
    let request = pb::ConfigDigestsRequest { last_change: true };
    let digests = client!(VersionsClient, channel.clone()).digests(request).await?.into_inner();
    Ok((digests, journal(channel).await?))
}

/// The changes that can be taken back, newest first.
pub(super) async fn journal(channel: Channel) -> Result<Vec<pb::RecordedChange>, Failure> {
    let request = pb::ListChangesRequest { limit: 0 };
    let changes = client!(VersionsClient, channel).changes(request).await?.into_inner().changes;
    Ok(changes.into_iter().filter(|change| !change.is_undo).collect())
}

/// The change that has made a version. The journal cuts a long message, and fills an empty one.
pub(super) fn of_version<'a>(
    version: &pb::ConfigVersion,
    journal: &'a [pb::RecordedChange],
) -> Option<&'a pb::RecordedChange> {
    let alike = journal.iter().filter(|change| {
        let is_alike = match version.message.as_str() {
            "" => change.at_ms.abs_diff(version.at_ms) < RECORDED_WITHIN_MS,
            message => message.starts_with(&change.message),
        };
        is_alike && change.author == version.author
    });
    alike.min_by_key(|change| change.at_ms.abs_diff(version.at_ms))
}

/// The change that has brought the document in force, and the digest of the one before it. The versions
/// by which the cell has since gone back to that document have no such change.
fn of_document<'a>(
    cell: &'a pb::ConfigDigests,
    journal: &'a [pb::RecordedChange],
) -> Option<(&'a pb::RecordedChange, &'a str)> {
    let pairs = cell.documents.iter().zip(cell.documents.iter().skip(1));
    let mut pairs = pairs.filter(|(document, _)| document.digest == Part::Document.digest(cell));
    pairs.find_map(|(document, before)| {
        Some((of_version(document.version.as_ref()?, journal)?, &*before.digest))
    })
}

fn same_document(
    lead: &Step,
    before: &str,
    step: &Step,
    journal: &[pb::RecordedChange],
) -> Result<Option<pb::RecordedChange>, Failure> {
    if Part::Document.digest(&step.digests) != Part::Document.digest(&lead.digests) {
        return Ok(None);
    }
    match of_document(&step.digests, journal) {
        Some((change, own)) if own == before => Ok(Some(change.clone())),
        Some(_) | None => Err(Failure::Refused(format!(
            "it would not return to the same configuration as {}: name a version",
            lead.cell
        ))),
    }
}

async fn same_provisioning(
    lead: &Step,
    change: &pb::RecordedChange,
    step: &Step,
    journal: &[pb::RecordedChange],
) -> Result<Option<pb::RecordedChange>, Failure> {
    if step.digests.last_change_digest == lead.digests.last_change_digest {
        return Ok(step.digests.last_change.clone());
    }
    let Some(own) = journal.iter().find(|own| own.message == change.message) else {
        return Ok(None);
    };
    let wanted = restored(lead, change).await?;
    match restored(step, own).await {
        Ok(restored) if restored == wanted => Ok(Some(own.clone())),
        Ok(_) | Err(Failure::Refused(_)) => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// The things that an undo of this change would restore.
async fn restored(step: &Step, change: &pb::RecordedChange) -> Result<Vec<String>, Failure> {
    let plan = async |channel: Channel| {
        let id = change.id.clone();
        let request =
            pb::UndoRequest { id, dry_run: true, accept_losses: true, message: String::new() };
        Ok(client!(VersionsClient, channel).undo(request).await?.into_inner().restored)
    };
    step.link.ask(CHANGE_WITHIN, plan).await
}
