//! `sbcctl cluster backup` and `restore`: the cluster's configuration and customers in one file.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use sbc_files::replace::{Access, replace_file};
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::backup_client::BackupClient;
use tonic::transport::Channel;

use super::run::{Done, show};
use super::{Failure, terminal};

/// The largest file that a node accepts.
const FILE_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// The name of standard input and output.
const PIPE: &str = "-";

fn failure(status: tonic::Status) -> Failure {
    Failure::of_new_method(status, "this release of the node has no backups")
}

pub(super) async fn create(channel: Channel, path: &Path, json: bool) -> Done {
    let is_pipe = path == Path::new(PIPE);
    if is_pipe && terminal::is_shown() {
        return Err(Failure::Refused("a backup is not text: redirect it to a file".to_owned()));
    }
    let mut client = client!(BackupClient, channel);
    let mut chunks = client.create(pb::CreateBackupRequest {}).await.map_err(failure)?.into_inner();
    let (mut data, mut summary) = (Vec::new(), None);
    while let Some(chunk) = chunks.message().await? {
        data.extend_from_slice(&chunk.data);
        summary = chunk.summary;
    }
    let summary =
        summary.ok_or_else(|| Failure::Unreachable("the backup is cut off".to_owned()))?;
    warn(&summary);
    if is_pipe {
        let written = terminal::bytes(&data);
        return written.map_err(|error| Failure::of_file(Path::new("standard output"), &error));
    }
    replace_file(path, &data, Access::Caller).map_err(|error| Failure::of_file(path, &error))?;
    show(json, &summary, |summary| println!("{}: {}", path.display(), contents(summary)))
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let input: Box<dyn io::Read> =
        if path == Path::new(PIPE) { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut data = Vec::new();
    if input.take(FILE_BYTES_MAX + 1).read_to_end(&mut data)? as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other("a backup has at most 256 MiB"));
    }
    Ok(data)
}

/// Sends `options` with the contents of the file.
pub(super) async fn restore(
    channel: Channel,
    path: &Path,
    options: pb::RestoreBackupRequest,
    json: bool,
) -> Done {
    let data = read(path).map_err(|error| Failure::of_file(path, &error))?.into();
    let dry_run = options.dry_run;
    let request = pb::RestoreBackupRequest { data, ..options };
    let reply =
        client!(BackupClient, channel).restore(request).await.map_err(failure)?.into_inner();
    let summary = reply.summary.clone().unwrap_or_default();
    let outcome = match (dry_run, reply.changed) {
        (true, _) => "can be restored",
        (false, true) => "is restored",
        (false, false) => "was restored before",
    };
    let time = Utc(summary.time_ms).text();
    let time = String::from_utf8_lossy(&time);
    show(json, &reply, |_| println!("the backup of {time} {outcome}: {}", contents(&summary)))?;
    // The data is there, but a node does not run it.
    match summary.warnings.as_slice() {
        [] => Ok(()),
        warnings => Err(Failure::Refused(warnings.join("; "))),
    }
}

fn warn(summary: &pb::BackupSummary) {
    for warning in &summary.warnings {
        eprintln!("sbcctl: {warning}");
    }
}

/// Such as `version 42 (7 kept), numbers: 3, users: 2`.
fn contents(summary: &pb::BackupSummary) -> String {
    let versions = match summary.version {
        0 => "no version".to_owned(),
        version => format!("version {version} ({} kept)", summary.versions),
    };
    let counts = summary.counts.iter().filter(|kind| kind.count > 0);
    counts.fold(versions, |text, kind| format!("{text}, {}: {}", kind.kind, kind.count))
}
