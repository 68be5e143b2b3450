//! `Backup`: the cluster's configuration, customers and certificates as one file, and back.

use std::sync::Arc;
use std::time::Duration;

use sbc_cluster::{Command, Handle};
use sbc_config::provisioned::{Kind, Provisioned};
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::backup_server::Backup;
use sbc_runtime::Context;
use sbc_runtime::missing::MissingSection;
use sbc_runtime::replication::Replication;
use sbc_runtime::versions::queue::{ChangeError, ChangeOptions};
use sbc_store::backup::{self, Remaining, Restore, RestoreRefusal, State};
use sbc_versions::Bundle;
use tonic::Status;

use crate::blocking::off_thread;
use crate::outcome;
use crate::service::{Replies, service};

/// The largest request: a file, and the fields around it.
pub(crate) const REQUEST_BYTES_MAX: usize = sbc_versions::BACKUP_BYTES_MAX + 1024;
const CHUNK_BYTES: usize = 1024 * 1024;
/// The time that this node has to catch up with the cluster.
const CATCH_UP_WITHIN: Duration = Duration::from_secs(5);

service! {
    Backup {
        type CreateStream = Replies<pb::BackupChunk>;
        fn create(pb::CreateBackupRequest) -> Replies<pb::BackupChunk> =
            administer(done, Full) => Denied;
        fn restore(pb::RestoreBackupRequest) -> pb::RestoreBackupReply =
            administer(done, Full) => Denied;
    }
}

fn cluster(context: &Context) -> Result<&Arc<Replication>, Status> {
    let missing = || MissingSection::Cluster.refusal("this node has no [cluster] section");
    context.cluster.as_ref().ok_or_else(missing)
}

/// Whether this node has applied every write that was acknowledged before. A write that changes
/// nothing finds that out.
async fn catch_up(handle: &Handle) -> bool {
    handle.propose_within(Command::delete_setting("backup"), CATCH_UP_WITHIN).await.is_ok()
}

fn summary(backup: &sbc_versions::Backup) -> pb::BackupSummary {
    let bundle = backup.versions().last().and_then(|last| backup.bundle(last).ok());
    let entries = bundle.and_then(|bundle| Provisioned::parse(&bundle.provisioned).ok());
    let kinds = [("provisioned trunks", Kind::Trunk), ("provisioned groups", Kind::Group)];
    let provisioned = kinds
        .map(|(plural, kind)| (plural, entries.as_ref().map_or(0, |it| it.names(kind).count())));
    let counts = backup::counts(backup).into_iter().chain(provisioned);
    let count = |(kind, count): (&str, usize)| pb::BackupCount {
        kind: kind.to_owned(),
        count: count as u64,
    };
    pb::BackupSummary {
        time_ms: backup.time_ms,
        version: backup.versions().last().map_or(0, |last| last.number),
        versions: backup.versions().len() as u64,
        counts: counts.map(count).collect(),
        warnings: Vec::new(),
    }
}

async fn create(
    context: Arc<Context>,
    _: pb::CreateBackupRequest,
) -> Result<Replies<pb::BackupChunk>, Status> {
    let handle = &cluster(&context)?.handle;
    let mut warnings = Vec::new();
    // The backup of the last surviving node is the one that is needed most.
    if !catch_up(handle).await {
        warnings.push("this node has no majority, so it may lack the latest changes".to_owned());
    }
    if context.follower.followed_cluster().is_none() {
        warnings.push("this node runs its own file, which is not in the backup".to_owned());
    }
    if let Some(waiting) = cluster(&context)?.versions.read().unconfirmed() {
        let version = waiting.version;
        warnings.push(format!("version {version} is not confirmed, so a restore takes it back"));
    }
    let state = State::of(handle);
    let (file, summary) = off_thread(move || {
        let failed = |error: sbc_versions::BackupError| Status::internal(error.to_string());
        let (backup, unknown) = state.backup(unix_ms()).map_err(failed)?;
        let left_out = |kind| format!("`{kind}` is data of a later release, and is left out");
        warnings.extend(unknown.iter().map(left_out));
        Ok((backup.encode().map_err(failed)?, pb::BackupSummary { warnings, ..summary(&backup) }))
    })
    .await?;
    let piece = |data| pb::BackupChunk { data: file.slice_ref(data), summary: None };
    let mut chunks: Vec<_> = file.chunks(CHUNK_BYTES).map(piece).collect();
    chunks.push(pb::BackupChunk { summary: Some(summary), ..pb::BackupChunk::default() });
    Ok(Box::pin(tokio_stream::iter(chunks.into_iter().map(Ok))))
}

async fn restore(
    context: Arc<Context>,
    pb::RestoreBackupRequest { data, dry_run, force }: pb::RestoreBackupRequest,
) -> Result<pb::RestoreBackupReply, Status> {
    let cluster = cluster(&context)?;
    cluster.versions.check_format().map_err(ChangeError::from)?;
    if !catch_up(&cluster.handle).await {
        return Err(Status::unavailable("no majority of the cluster confirms this node"));
    }
    let state = State::of(&cluster.handle);
    let (restore, bundle, mut summary) = off_thread(move || plan(&data, &state, force)).await?;
    if let Some(bundle) = bundle {
        check_on_all_nodes(&context, bundle).await?;
    }
    let changed = !dry_run && restore.remaining != Remaining::Nothing;
    if changed {
        restore.run(&cluster.versions).await.map_err(|error| {
            let text = format!("the restore is incomplete, so repeat it: {error}");
            outcome::after_a_part(Status::unavailable(text))
        })?;
    }
    if changed && restore.number() != 0 {
        // A change of nothing returns when every living node has tried the version in force.
        let options = ChangeOptions { dry_run: true, ..ChangeOptions::default() };
        match context.change(|_: &mut Bundle| Ok(Vec::new()), options).await {
            Ok(change) => summary.warnings.extend(change.shortfall()),
            Err(error) => summary.warnings.push(format!("the nodes could not be asked: {error}")),
        }
    }
    Ok(pb::RestoreBackupReply { summary: Some(summary), changed })
}

/// The restore, the bundle that it has yet to put in force, and its summary.
fn plan(
    file: &[u8],
    state: &State,
    force: bool,
) -> Result<(Restore, Option<Bundle>, pb::BackupSummary), Status> {
    let restore = Restore::plan(file, state, force).map_err(|refusal| match refusal {
        RestoreRefusal::Backup(_) => Status::invalid_argument(refusal.to_string()),
        RestoreRefusal::HasCustomers(_)
        | RestoreRefusal::InUse(_)
        | RestoreRefusal::Unconfirmed => Status::failed_precondition(refusal.to_string()),
    })?;
    let last = match restore.remaining {
        Remaining::All { .. } => restore.backup.versions().last(),
        Remaining::History | Remaining::Nothing => None,
    };
    let bundle = last.map(|last| restore.backup.bundle(last)).transpose();
    let bundle = bundle.map_err(|error| Status::invalid_argument(error.to_string()))?;
    let summary = pb::BackupSummary { version: restore.number(), ..summary(&restore.backup) };
    Ok((restore, bundle, summary))
}

/// Refuses a version that a living node cannot run, such as for a missing interface or secret.
async fn check_on_all_nodes(context: &Arc<Context>, restored: Bundle) -> Result<(), Status> {
    let edit = move |bundle: &mut Bundle| {
        bundle.clone_from(&restored);
        Ok(Vec::new())
    };
    let options = ChangeOptions { dry_run: true, is_rollback: true, ..ChangeOptions::default() };
    let change = context.change(edit, options).await?;
    if change.refusal.is_empty() {
        return Ok(());
    }
    Err(Status::failed_precondition(format!("the backup's configuration is {}", change.refusal)))
}
