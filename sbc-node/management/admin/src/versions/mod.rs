//! `Versions`: plan, apply, confirm, roll back, list, compare and export the versions of the
//! cluster's configuration. `change/` carries the changes out.

mod digests;
mod undo;

use std::collections::BTreeMap;
use std::error::Error as _;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use sbc_cluster::{Version, Versions as KeptVersions};
use sbc_config::documents::{self, Split};
use sbc_config::{Document, Problem};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::versions_server::Versions;
use sbc_proto::record::v1::FormerDocument;
use sbc_proto::words::{ProblemDocument, VerdictState};
use sbc_runtime::audit::ChangeOutcome;
use sbc_runtime::missing::MissingSection;
use sbc_runtime::replication::Replication;
use sbc_runtime::versions::queue::{ChangeError, ChangeOptions, ReplayScope};
use sbc_runtime::{Context, audit};
use sbc_store::former_documents::document_id;
use sbc_store::journal::Origin;
use sbc_store::versions::{ClusterVersions, VersionError};
use sbc_versions::{Bundle, differences};
use tonic::Status;

use self::digests::digests;
use self::undo::{changes, undo, undo_outcome};
use crate::blocking::off_thread;
use crate::change::members::{self, ANSWER_TIME};
use crate::provisioning::{provisioned, some_of};
use crate::service::service;

/// The largest request: a whole version before its compression.
pub(crate) const MESSAGE_BYTES_MAX: usize = 130 << 20;
/// The longest time for which a change may wait for its confirmation.
const CONFIRM_WITHIN_MAX: Duration = Duration::from_secs(7 * 86_400);

service! {
    Versions {
        fn named_files(pb::NamedFilesRequest) -> pb::NamedFilesReply = view() => Denied;
        // A plan reads any file that its document names.
        fn plan(pb::ApplyConfigRequest) -> pb::ConfigChange = administer(outcome, Full) => Denied;
        fn apply(pb::ApplyConfigRequest) -> pb::ConfigChange = administer(outcome, Full) => Denied;
        fn confirm(pb::ConfirmVersionRequest) -> pb::ConfirmVersionReply =
            administer(done, Full) => Denied;
        fn rollback(pb::RollbackRequest) -> pb::ConfigChange = administer(outcome, Full) => Denied;
        fn changes(pb::ListChangesRequest) -> pb::ListChangesReply = view() => Denied;
        fn undo(pb::UndoRequest) -> pb::UndoReply = administer(undo_outcome, Full) => Denied;
        fn list(pb::ListVersionsRequest) -> pb::ListVersionsReply = view() => Denied;
        // A script may hold secrets.
        fn diff(pb::DiffVersionsRequest) -> pb::DiffVersionsReply =
            administer(done, Full) => Denied;
        fn export(pb::ExportVersionRequest) -> pb::ExportVersionReply =
            administer(done, Full) => Denied;
        // A digest lets its reader test guesses of a secret.
        fn digests(pb::ConfigDigestsRequest) -> pb::ConfigDigests =
            administer(done, Full).only_asks_if(|_| true) => Denied;
        fn prepare(pb::PrepareVersionRequest) -> pb::NodeVerdict = node(done, Full) => Denied;
        fn await_version(pb::AwaitVersionRequest) -> pb::NodeVerdict = node(done, Full) => Denied;
    }
}

pub(crate) fn outcome(change: &pb::ConfigChange) -> ChangeOutcome {
    match change.shortfall() {
        Some(shortfall) => ChangeOutcome::Partly(shortfall),
        None if change.refusal.is_empty() => ChangeOutcome::Done,
        None => ChangeOutcome::Refused(change.refusal.clone()),
    }
}

fn cluster(context: &Context) -> Result<&Replication, Status> {
    context
        .cluster
        .as_deref()
        .ok_or_else(|| MissingSection::Versions.refusal("this node has no [cluster] section"))
}

/// The contents of a kept version. Blocks.
fn kept(versions: &KeptVersions, number: u64) -> Result<Bundle, Status> {
    let version = versions.get(number).ok_or_else(|| match versions.iter().next() {
        None => Status::not_found("the cluster has no versions"),
        Some(oldest) => {
            let (first, last) = (oldest.number, versions.number());
            Status::not_found(format!("there is no version {number}: {first} to {last} are kept"))
        }
    })?;
    let bundle = sbc_versions::fetch(versions, &version.manifest);
    bundle.map_err(|error| Status::data_loss(error.to_string()))
}

/// Like [`kept`]. Of a version that is no longer kept, the document and its files may still be known.
/// They come with the provisioned text in force.
fn kept_or_former(
    store: &ClusterVersions,
    versions: &KeptVersions,
    number: u64,
) -> Result<Bundle, Status> {
    let former = versions.get(number).is_none().then(|| store.former_document(number)).flatten();
    let Some(former) = former else { return kept(versions, number) };
    let former = former.map_err(|error| Status::data_loss(error.to_string()))?;
    Ok(Bundle { provisioned: kept(versions, versions.number())?.provisioned, ..former })
}

fn without_secrets(bundle: &Bundle) -> Bundle {
    Bundle {
        document: documents::without_secrets(&bundle.document),
        provisioned: documents::without_secrets(&bundle.provisioned),
        files: bundle.files.clone(),
    }
}

async fn named_files(
    _: Arc<Context>,
    request: pb::NamedFilesRequest,
) -> Result<pb::NamedFilesReply, Status> {
    off_thread(move || {
        // `Plan` and `Apply` report the problems of the document.
        let mut reply = pb::NamedFilesReply::default();
        if let Ok(Split { files, decks, .. }) = documents::split(&request.document) {
            for (name, path) in files {
                let list = if decks.contains(&name) {
                    &mut reply.optional_paths
                } else {
                    &mut reply.paths
                };
                list.push(path.display().to_string());
            }
        }
        Ok(reply)
    })
    .await
}

pub(crate) async fn plan(
    context: Arc<Context>,
    request: pb::ApplyConfigRequest,
) -> Result<pb::ConfigChange, Status> {
    Ok(replace_document(&context, request, true).await?)
}

pub(crate) async fn apply(
    context: Arc<Context>,
    request: pb::ApplyConfigRequest,
) -> Result<pb::ConfigChange, Status> {
    Ok(replace_document(&context, request, false).await?)
}

/// The problems of a document that its edit has found, as the source of a [`Status`].
#[derive(Debug, thiserror::Error)]
#[error("the configuration has problems")]
struct DocumentProblems(Vec<Problem>);

/// `Plan` and `Apply`, with the errors that the HTTP API tells apart.
pub(crate) async fn replace_document(
    context: &Context,
    request: pb::ApplyConfigRequest,
    dry_run: bool,
) -> Result<pb::ConfigChange, ChangeError> {
    let confirm_within = Duration::from_millis(request.confirm_within_ms);
    if confirm_within > CONFIRM_WITHIN_MAX {
        let text = "a change waits for its confirmation for 7 days at most";
        return Err(ChangeError::Edit(Status::invalid_argument(text)));
    }
    let options = ChangeOptions {
        parent: request.parent,
        dry_run,
        authorship: audit::authorship(Origin::Operator, request.message),
        confirm_within: (!confirm_within.is_zero()).then_some(confirm_within),
        accept_losses: request.accept_losses,
        ..ChangeOptions::default()
    };
    let whole: Arc<str> = request.document.into();
    let text = Arc::clone(&whole);
    let sent = request.files.into_iter().map(|file| (plain_path(&file.path), file.data)).collect();
    let parts = move || Ok(documents::split(&text).map(|split| without_excess(split, sent)));
    let (split, sent, shed) = match off_thread(parts).await {
        Ok(Ok((split, sent, shed))) => (Arc::new(split), sent, shed),
        Ok(Err(problems)) => return Ok(refused_here(context, &problems)),
        Err(status) => return Err(ChangeError::Edit(status)),
    };
    let parts = Arc::clone(&split);
    let note = |name| format!("{name} is too large for a version, so each node reads its own file");
    let notes: Vec<String> = shed.iter().map(note).collect();
    let edit = move |bundle: &mut Bundle| {
        // The nodes' own files would come into force, and may be long outdated.
        if let Some(name) = shed.iter().find(|name| bundle.files.contains_key(*name)) {
            return Err(Status::resource_exhausted(format!(
                "{name} has become too large for a version: copy it to each node, and name it by an \
                 absolute path"
            )));
        }
        put_document(bundle, &parts, &sent).map(|()| Vec::new())
    };
    let mut change = match context.change(edit, options).await {
        Err(ChangeError::Edit(status)) => {
            match status.source().and_then(|source| source.downcast_ref()) {
                Some(DocumentProblems(problems)) => refused_here(context, problems),
                None => return Err(ChangeError::Edit(status)),
            }
        }
        result => result?,
    };
    change.left_out.clone_from(&split.left_out);
    change.notes.extend(notes);
    let located = off_thread(move || Ok(with_lines_of(change, &split.shared, &whole)));
    located.await.map_err(ChangeError::Edit)
}

/// One spelling for `./a` and `a`.
fn plain_path(path: &str) -> PathBuf {
    Path::new(path).components().filter(|part| *part != Component::CurDir).collect()
}

/// The files of a request, by their paths in the document.
type Sent = BTreeMap<PathBuf, Bytes>;

/// Leaves the rate decks that no version can hold to the nodes, and returns their names too. Blocks.
fn without_excess(mut split: Split, sent: Sent) -> (Split, Sent, Vec<String>) {
    let named = split.files.iter();
    let files = named.filter_map(|(name, path)| Some((name.clone(), sent.get(path)?.clone())));
    let shed = Bundle { files: files.collect(), ..Bundle::default() }.shed(&split.decks);
    split.files.retain(|name, _| !shed.contains(name));
    (split, sent, shed)
}

/// Replaces the operator's part. Hidden secrets and files that were not sent stay as they are.
fn put_document(bundle: &mut Bundle, split: &Split, sent: &Sent) -> Result<(), Status> {
    bundle.document =
        documents::with_secrets(&split.shared, &bundle.document).map_err(|problems| {
            let mut status = Status::invalid_argument("the configuration has problems");
            status.set_source(Arc::new(DocumentProblems(problems)));
            status
        })?;
    let stored = std::mem::take(&mut bundle.files);
    for (name, path) in &split.files {
        // Loading reports a file that is in neither place, or reads a rate deck from the node.
        if let Some(data) = sent.get(path).or_else(|| stored.get(name)) {
            bundle.files.insert(name.clone(), data.clone());
        }
    }
    Ok(())
}

/// The result for a document that no node needs to see.
fn refused_here(context: &Context, problems: &[Problem]) -> pb::ConfigChange {
    let nodes = vec![members::verdict(context, VerdictState::Prepared, Some(problems))];
    pb::ConfigChange {
        version: context.cluster.as_ref().map_or(0, |cluster| cluster.versions.read().number()),
        changed: true,
        refusal: members::refusal(&nodes).unwrap_or_default(),
        nodes,
        ..pb::ConfigChange::default()
    }
}

/// Gives the problems of the shared document the lines of the whole file that the operator sent.
fn with_lines_of(mut change: pb::ConfigChange, shared: &str, whole: &str) -> pb::ConfigChange {
    let all = change.nodes.iter_mut().flat_map(|node| &mut node.problems);
    let mut found: Vec<_> =
        all.filter(|problem| problem.document == ProblemDocument::Shared.as_str()).collect();
    if found.is_empty() {
        return change;
    }
    let mut problems = Vec::new();
    for pb::VersionProblem { line, message, .. } in found.iter().map(|problem| &**problem) {
        let (line, message) = (*line as usize, message.clone());
        problems.push(Problem { document: Document::Shared, line, message });
    }
    documents::relocate(&mut problems, shared, whole);
    for (slot, problem) in found.iter_mut().zip(&problems) {
        **slot = members::problem(problem);
    }
    if let Some(refusal) = members::refusal(&change.nodes).filter(|_| !change.refusal.is_empty()) {
        change.refusal = refusal;
    }
    change
}

pub(crate) async fn confirm(
    context: Arc<Context>,
    request: pb::ConfirmVersionRequest,
) -> Result<pb::ConfirmVersionReply, Status> {
    let cluster = cluster(&context)?;
    members::await_majority(&cluster.handle).await?;
    let waiting = cluster.versions.read().unconfirmed().map(|waiting| waiting.version);
    let version = match (request.version, waiting) {
        (0, Some(waiting)) => waiting,
        (named, Some(waiting)) if named == waiting => waiting,
        (_, _) => return Err(nothing_to_confirm(&cluster.versions.read())),
    };
    match cluster.versions.confirm(version).await {
        Ok(()) => Ok(pb::ConfirmVersionReply { version }),
        Err(VersionError::NothingToConfirm) => Err(nothing_to_confirm(&cluster.versions.read())),
        Err(error) => Err(ChangeError::from(error).into()),
    }
}

/// An operator who comes too late must learn that the change is gone.
fn nothing_to_confirm(versions: &KeptVersions) -> Status {
    let operator = versions.in_force().map(|version| &version.manifest.operator);
    let with_this_document =
        versions.iter().rev().take_while(|version| Some(&version.manifest.operator) == operator);
    let taken_back = with_this_document.last().and_then(|version| version.takes_back);
    Status::failed_precondition(match (versions.unconfirmed(), taken_back) {
        (Some(waiting), _) => format!("version {} is the one that waits", waiting.version),
        (None, Some(late)) => {
            format!("version {late} was not confirmed in time, and is rolled back")
        }
        (None, None) => "no version waits for a confirmation".to_owned(),
    })
}

pub(crate) async fn rollback(
    context: Arc<Context>,
    request: pb::RollbackRequest,
) -> Result<pb::ConfigChange, Status> {
    let pb::RollbackRequest { version, message, parent, dry_run, accept_losses } = request;
    let versions = cluster(&context)?.versions.read();
    // The way back from a bad change also moves its emergency calls, and nothing may block it.
    let accept_losses = accept_losses || has_last_document(&cluster(&context)?.versions, version);
    let colon = if message.is_empty() { "" } else { ": " };
    let authorship =
        audit::authorship(Origin::Operator, format!("rollback to {version}{colon}{message}"));
    let options =
        ChangeOptions { parent, dry_run, authorship, accept_losses, ..Default::default() };
    let mut change = return_to(&context, version, options).await?;
    change.notes.extend(off_thread(move || provisioned_since(&versions, version)).await?);
    Ok(change)
}

/// Makes a new version with the document and the files of an earlier one.
async fn return_to(
    context: &Context,
    version: u64,
    options: ChangeOptions,
) -> Result<pb::ConfigChange, Status> {
    let store = cluster(context)?.versions.clone();
    let earlier = off_thread(move || kept_or_former(&store, &store.read(), version)).await?;
    let edit = move |bundle: &mut Bundle| {
        bundle.document.clone_from(&earlier.document);
        bundle.files.clone_from(&earlier.files);
        Ok(Vec::new())
    };
    let options = ChangeOptions {
        replay: if options.dry_run { ReplayScope::All } else { ReplayScope::Emergency },
        accept_losses: options.accept_losses || options.dry_run,
        is_rollback: true,
        ..options
    };
    Ok(context.change(edit, options).await?)
}

/// A note about the provisioned trunks and groups that differ from those of a kept version. Blocks.
fn provisioned_since(versions: &KeptVersions, number: u64) -> Result<Option<String>, Status> {
    let text = |number| versions.get(number).map(|version| version.manifest.provisioned);
    if text(number).is_none_or(|earlier| Some(earlier) == text(versions.number())) {
        return Ok(None);
    }
    let earlier = provisioned(&kept(versions, number)?)?;
    let present = provisioned(&kept(versions, versions.number())?)?;
    let differing = earlier.differing(&present).into_iter();
    let names = some_of(differing.map(|(kind, name)| format!("{kind} {name}"))).join(", ");
    Ok(Some(format!(
        "provisioned since version {number}, and not rolled back: {names}. `sbcctl config \
         rollback` without a version undoes the last change of any kind"
    )))
}

/// Whether a version has the document that the one in force has replaced.
fn has_last_document(store: &ClusterVersions, number: u64) -> bool {
    let versions = store.read();
    let kept = versions.iter().rev().map(|it| (it.number..=it.number, document_id(&it.manifest)));
    let former =
        store.former_documents().into_iter().rev().map(|it| (it.first..=it.last, it.manifest));
    let all: Vec<_> = kept.chain(former).collect();
    let last = all.iter().map(|(_, id)| id).find(|id| Some(*id) != all.first().map(|(_, id)| id));
    all.iter().any(|(numbers, id)| numbers.contains(&number) && Some(id) == last)
}

pub(crate) async fn list(
    context: Arc<Context>,
    _: pb::ListVersionsRequest,
) -> Result<pb::ListVersionsReply, Status> {
    let kept = cluster(&context)?.versions.read();
    let former = cluster(&context)?.versions.former_documents();
    Ok(pb::ListVersionsReply {
        versions: kept.iter().rev().map(|version| shown_version(&kept, version)).collect(),
        running: context.running.load().sources.version(),
        documents: former.into_iter().rev().map(shown_document).collect(),
    })
}

fn shown_version(kept: &KeptVersions, version: &Version) -> pb::ConfigVersion {
    let waiting = kept.unconfirmed().filter(|waiting| waiting.version == version.number);
    pb::ConfigVersion {
        version: version.number,
        at_ms: version.time_ms,
        author: version.author.clone(),
        message: version.message.clone(),
        confirm_by_ms: waiting.map_or(0, |waiting| waiting.deadline_ms),
    }
}

fn shown_document(document: FormerDocument) -> pb::ConfigVersion {
    let FormerDocument { first, at_ms, author, message, .. } = document;
    pb::ConfigVersion { version: first, at_ms, author, message, confirm_by_ms: 0 }
}

pub(crate) async fn diff(
    context: Arc<Context>,
    request: pb::DiffVersionsRequest,
) -> Result<pb::DiffVersionsReply, Status> {
    let store = cluster(&context)?.versions.clone();
    let versions = store.read();
    let to = if request.to == 0 { versions.number() } else { request.to };
    let from = if request.from == 0 { to.saturating_sub(1) } else { request.from };
    off_thread(move || {
        let read = |number| kept_or_former(&store, &versions, number);
        let new = read(to)?;
        let old = if from == 0 { Bundle::default() } else { read(from)? };
        Ok(pb::DiffVersionsReply { from, to, files: compare(&old, &new) })
    })
    .await
}

fn compare(old: &Bundle, new: &Bundle) -> Vec<pb::FileDifference> {
    let (old_shown, new_shown) = (without_secrets(old), without_secrets(new));
    let shown = differences(&old_shown, &new_shown).into_iter();
    let mut files: Vec<_> =
        shown.map(|file| pb::FileDifference { name: file.name, text: file.text }).collect();
    for (name, old, new, old_shown) in [
        ("document", &old.document, &new.document, &old_shown.document),
        ("provisioned", &old.provisioned, &new.provisioned, &old_shown.provisioned),
    ] {
        // Fill the old text's placeholders from the new text. It fails if an item has gone, and
        // then only equal looks prove that a secret is the difference.
        let has_other_secret = match documents::with_secrets(old_shown, new) {
            Ok(filled) => filled != *old,
            Err(_) => old != new && !files.iter().any(|file| file.name == name),
        };
        if has_other_secret {
            let text = format!("A secret in {name} has changed\n");
            files.push(pb::FileDifference { name: name.to_owned(), text });
        }
    }
    files
}

pub(crate) async fn export(
    context: Arc<Context>,
    request: pb::ExportVersionRequest,
) -> Result<pb::ExportVersionReply, Status> {
    let store = cluster(&context)?.versions.clone();
    let versions = store.read();
    let version = if request.version == 0 { versions.number() } else { request.version };
    off_thread(move || {
        let Bundle { document, provisioned, mut files } =
            without_secrets(&kept_or_former(&store, &versions, version)?);
        if request.without_files {
            files.clear();
        }
        let files = files.into_iter().map(|(path, data)| pb::VersionFile { path, data }).collect();
        Ok(pb::ExportVersionReply { version, document, provisioned, files })
    })
    .await
}

/// Waits until this node's log has a version.
async fn versions_from(context: &Context, number: u64) -> Result<KeptVersions, Status> {
    let off = || {
        Status::failed_precondition("it runs its own file; set configuration = \"cluster\" there")
    };
    let store = &context.follower.followed_cluster().ok_or_else(off)?.versions;
    let arrived = async {
        let mut versions = store.read();
        while versions.number() < number {
            versions = store.changed(&versions).await;
        }
        versions
    };
    let arrived = tokio::time::timeout(ANSWER_TIME, arrived).await;
    arrived.map_err(|_| Status::unavailable("its log is behind"))
}

async fn prepare(
    context: Arc<Context>,
    request: pb::PrepareVersionRequest,
) -> Result<pb::NodeVerdict, Status> {
    let pb::PrepareVersionRequest { parent, document, provisioned, files, .. } = request;
    let versions = versions_from(&context, parent).await?;
    if versions.number() > parent && !request.dry_run {
        return Err(Status::aborted("another version is active"));
    }
    context.follower.catch_up().await;
    let mut files: BTreeMap<_, _> = files.into_iter().map(|file| (file.path, file.data)).collect();
    if !request.unchanged_files.is_empty() {
        let mut stored = off_thread(move || kept(&versions, parent)).await?.files;
        files.extend(request.unchanged_files.iter().filter_map(|name| stored.remove_entry(name)));
    }
    let bundle = Arc::new(Bundle { document, provisioned, files });
    let problems = context.follower.try_bundle(bundle, !request.dry_run).await.err();
    Ok(members::verdict(&context, VerdictState::Prepared, problems.as_deref()))
}

async fn await_version(
    context: Arc<Context>,
    request: pb::AwaitVersionRequest,
) -> Result<pb::NodeVerdict, Status> {
    versions_from(&context, request.version).await?;
    let problems = context.follower.run_version(request.version).await.err();
    Ok(members::verdict(&context, VerdictState::Running, problems.as_deref()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_password(password: &str, calls: u32) -> Bundle {
        let document = format!(
            "[[trunk]]\nname = \"carrier\"\nmax-calls = {calls}\n\
             credentials = {{ realm = \"x\", username = \"sbc\", password = \"{password}\" }}\n\
             [script]\nfile = \"route.lua\"\n"
        );
        let files = [("route.lua".to_owned(), Bytes::from("-- stored"))].into();
        Bundle { document, provisioned: "# customers\n".to_owned(), files }
    }

    fn put(
        bundle: &Bundle,
        document: &str,
        sent: &[(&str, &'static str)],
    ) -> Result<Bundle, Status> {
        let sent = sent.iter().map(|(path, data)| (plain_path(path), Bytes::from(*data))).collect();
        let mut bundle = bundle.clone();
        put_document(&mut bundle, &documents::split(document).unwrap(), &sent).map(|()| bundle)
    }

    #[test]
    fn an_exported_document_applies_without_a_change() {
        let stored = with_password("hunter2", 1);
        let exported = without_secrets(&stored).document;
        assert!(!exported.contains("hunter2"));
        assert_eq!(put(&stored, &exported, &[]).unwrap(), stored);
        let elsewhere = put(&Bundle::default(), &exported, &[]).unwrap_err();
        assert!(elsewhere.source().is_some_and(|source| source.is::<DocumentProblems>()));
    }

    #[test]
    fn a_version_has_just_the_files_that_its_document_names() {
        let stored = with_password("hunter2", 1);
        let sent = [("./route.lua", "-- sent"), ("key.pem", "secret")];
        let next = put(&stored, &stored.document, &sent).unwrap();
        assert_eq!(next.files, [("route.lua".to_owned(), Bytes::from("-- sent"))].into());
        let bare = put(&stored, "", &sent).unwrap();
        assert_eq!(bare, Bundle { provisioned: stored.provisioned, ..Bundle::default() });
    }

    #[test]
    fn a_difference_mentions_a_changed_secret_and_never_shows_it() {
        let text = |password, calls| -> String {
            let files = compare(&with_password("hunter2", 1), &with_password(password, calls));
            files.into_iter().map(|file| file.text).collect()
        };
        assert_eq!(text("hunter2", 1), "");
        assert_eq!(text("hunter3", 1), "A secret in document has changed\n");
        assert!(
            text("hunter2", 2).contains("+max-calls = 2")
                && !text("hunter2", 2).contains("A secret")
        );
        assert!(text("hunter3", 2).contains("A secret") && !text("hunter3", 2).contains("hunter"));
    }
}
