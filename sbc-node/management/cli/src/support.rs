//! `sbcctl support`: saves the archive for a bug report. The node builds it, or else the program `sbc-node`
//! on this machine.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use prost::Message as _;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::admin::v1::support_client::SupportClient;
use tokio::time::timeout;

use super::export::NewFile;
use super::run::{Done, show};
use super::{Args, Failure, client, terminal};

/// The time that a node has to show that it does not hang.
const STATUS_TIME: Duration = Duration::from_secs(15);
/// The time for the archive, in which the node waits for silent members.
const ARCHIVE_TIME: Duration = Duration::from_secs(120);
/// The name of standard output.
const PIPE: &str = "-";

#[derive(clap::Args)]
pub(super) struct Support {
    /// Include this call with its SIP messages: its id, or the Call-ID of one of its legs.
    #[arg(long, value_name = "ID")]
    call: Option<String>,
    /// Keep numbers and names. Secrets are removed in any case.
    #[arg(long)]
    personal: bool,
    /// The folder for the archive, or - for standard output.
    #[arg(long, value_name = "FOLDER", default_value = ".")]
    to: PathBuf,
    /// The configuration file of the node. It is read only if the node does not answer.
    #[arg(long, value_name = "FILE", default_value = "/etc/sbc/sbc.toml")]
    config: PathBuf,
}

#[derive(serde::Serialize)]
struct SavedArchive {
    path: String,
    missing: Vec<String>,
}

pub(super) async fn run(args: &Args, support: &Support, json: bool) -> Done {
    let is_pipe = support.to == Path::new(PIPE);
    if is_pipe && terminal::is_shown() {
        return Err(Failure::Refused("the archive is not text: redirect it to a file".to_owned()));
    }
    let archive = match from_node(args, support).await {
        Ok(archive) => archive,
        // The files on this machine say nothing about a remote node.
        Err(failure) if args.endpoint.is_some() => return Err(failure),
        Err(failure) => from_files(&args.socket, support, &failure)?,
    };
    if is_pipe || !json {
        archive.missing.iter().for_each(|sentence| eprintln!("missing: {sentence}"));
    }
    if is_pipe {
        let written = terminal::bytes(&archive.data);
        return written.map_err(|error| Failure::of_file(Path::new("standard output"), &error));
    }
    let mut file = NewFile::create(&support.to, &archive.name)?;
    file.write(&archive.data)?;
    let saved =
        SavedArchive { path: file.into_path().display().to_string(), missing: archive.missing };
    show(json, &saved, |saved| println!("{}", saved.path))
}

async fn from_node(args: &Args, support: &Support) -> Result<pb::SupportArchive, Failure> {
    let silent = |_| Failure::Unreachable("it does not answer".to_owned());
    let connecting = async {
        let channel = client::connect(args).await?;
        // Any answer will do. This method needs no shard, so a stuck shard does not hold it up.
        let _ =
            client!(NodeClient, channel.clone()).log_level(pb::LogLevelRequest::default()).await;
        Ok::<_, Failure>(channel)
    };
    let mut client =
        client!(SupportClient, timeout(STATUS_TIME, connecting).await.map_err(silent)??);
    let id = support.call.clone().unwrap_or_default();
    let asking = client.archive(pb::SupportArchiveRequest { id, personal: support.personal });
    let lack =
        "the node runs an earlier release; a member of this release can report on the cluster";
    let reply = timeout(ARCHIVE_TIME, asking).await.map_err(silent)?;
    Ok(reply.map_err(|status| Failure::of_new_method(status, lack))?.into_inner())
}

/// `failure` says why the node has not built the archive.
fn from_files(
    socket: &Path,
    support: &Support,
    failure: &Failure,
) -> Result<pb::SupportArchive, Failure> {
    // The package and the image install both programs in one directory.
    let beside = std::env::current_exe().map(|own| own.with_file_name("sbc-node"));
    let program = beside.ok().filter(|path| path.exists()).unwrap_or_else(|| "sbc-node".into());
    let mut command = Command::new(&program);
    command.arg("support-archive").arg("--config").arg(&support.config).arg("--socket").arg(socket);
    command.arg(format!("--reason={failure}"));
    command.args(support.call.iter().map(|id| format!("--call={id}")));
    command.args(support.personal.then_some("--personal"));
    let failed = |why: String| {
        Failure::Unavailable(format!(
            "{failure}\n{} cannot build the archive either: {why}",
            program.display()
        ))
    };
    let output =
        command.stderr(Stdio::inherit()).output().map_err(|error| failed(error.to_string()))?;
    if !output.status.success() {
        return Err(failed(output.status.to_string()));
    }
    pb::SupportArchive::decode(&*output.stdout).map_err(|error| failed(error.to_string()))
}
