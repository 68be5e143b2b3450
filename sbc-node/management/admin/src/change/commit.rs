//! Records the changes of a draft in the journal, and commits their version.

use futures_util::future::join_all;
use sbc_base::printable;
use sbc_cluster::{Change, Versions};
use sbc_runtime::numbers::RowCommit;
use sbc_runtime::replication::Replication;
use sbc_runtime::versions::queue::ChangeError;
use sbc_store::former_documents::document_id;
use sbc_store::journal::{Entry, Step, Subject};
use sbc_store::versions::VersionError;

use super::Interruption;
use super::draft::{Draft, EditedJob};

/// Returns the number of the new version.
pub(super) async fn commit(
    cluster: &Replication,
    versions: &Versions,
    draft: &Draft,
    jobs: &mut [EditedJob],
    rows: RowCommit,
) -> Result<u64, Interruption> {
    let RowCommit { rows, rows_seen, steps: mut further } = rows;
    let manifest = draft.packed.manifest.clone();
    further.extend(versions.in_force().and_then(|parent| {
        let (old, new) = (document_id(&parent.manifest), document_id(&manifest));
        Step::of(Subject::Document, &parent.number.to_string(), Some(old), Some(new))
    }));
    let confirm_within = jobs.first().and_then(|first| first.job.options.confirm_within);
    let (mut authorships, mut steps) = (Vec::new(), Vec::new());
    for edited in jobs.iter().filter(|edited| edited.refusal.is_none()) {
        authorships.push(edited.job.options.authorship.clone());
        // A change of the document or of rows shares its version with no other.
        steps.push([&edited.steps[..], &further].concat());
    }
    let mut entries: Vec<Entry> = authorships.iter().map(|it| cluster.journal.begin(it)).collect();
    let mut records = Vec::new();
    for (entry, steps) in entries.iter_mut().zip(&steps) {
        records.push(entry.record(steps));
    }
    if let Err(error) = join_all(records).await.into_iter().collect::<Result<(), _>>() {
        entries.iter_mut().for_each(Entry::retract);
        return Err(ChangeError::Unavailable(error.to_string()).into());
    }
    let change = Change {
        parent: versions.number(),
        manifest,
        author: joined(authorships.iter().map(|each| &*each.author), ", "),
        message: joined(authorships.iter().map(|each| &*each.message), "; "),
        confirm_within,
        rows,
        rows_seen,
    };
    let committed = cluster.versions.commit(change).await;
    if committed.as_ref().is_err_and(|error| !matches!(error, VersionError::Unanswered(_))) {
        entries.iter_mut().for_each(Entry::retract);
    }
    Ok(committed?)
}

/// The different texts as one line.
fn joined<'a>(texts: impl Iterator<Item = &'a str>, separator: &str) -> String {
    let mut different = Vec::new();
    for text in texts {
        if !text.is_empty() && !different.contains(&text) {
            different.push(text);
        }
    }
    printable::line(&different.join(separator)).into_owned()
}
