//! `sbcctl cpl`: the scripts with which users decide about their calls.

use std::io::Read;
use std::path::{Path, PathBuf};

use clap::Subcommand;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cpl_client::CplClient;
use sbc_sip::sip::percent_decode;
use serde::Serialize;
use tonic::transport::Channel;
use tonic::{Code, Status};

use super::run::{Done, show};
use super::{Failure, output, terminal};

/// More than the node accepts, which then names its limit.
const FILE_BYTES_MAX: u64 = 1 << 20;

#[derive(Subcommand)]
pub(super) enum Cpl {
    /// The users that have a script.
    List,
    /// Print the script of a user.
    Show {
        /// Name, number or address of record.
        user: String,
    },
    /// Check a script, and store it in place of the user's former one.
    Put {
        /// Name, number or address of record.
        user: String,
        /// The script; `-` for standard input.
        file: PathBuf,
    },
    /// Remove the script of a user.
    Remove {
        /// Name, number or address of record.
        user: String,
    },
    /// Store the files `USER.cpl` of a folder, such as the one that `sbc-node import` writes.
    Import { folder: PathBuf },
}

#[derive(Default, Serialize)]
struct ImportSummary {
    stored: usize,
    refused: usize,
}

pub(super) async fn run(channel: Channel, command: Cpl, json: bool) -> Done {
    let mut client = client!(CplClient, channel);
    match command {
        Cpl::List => show(json, &list(&mut client).await?, |reply| {
            let mut table = output::table(&["user", "bytes"]);
            for entry in &reply.scripts {
                table.add_row([entry.user.as_str(), &entry.bytes.to_string()]);
            }
            table.print();
        }),
        Cpl::Show { user } => {
            let reply = client.get(pb::CplUser { user }).await.map_err(failure)?.into_inner();
            show(json, &reply, |reply| terminal::document(&reply.script))
        }
        Cpl::Put { user, file } => show(json, &put(&mut client, user, &file).await?, |reply| {
            println!("{} for {}", if reply.replaced { "replaced" } else { "stored" }, reply.user);
            output::warnings(&reply.warnings);
        }),
        Cpl::Remove { user } => {
            let reply = client.remove(pb::CplUser { user }).await.map_err(failure)?.into_inner();
            show(json, &reply, |_| println!("removed"))
        }
        Cpl::Import { folder } => import(&mut client, &folder, json).await,
    }
}

fn failure(status: Status) -> Failure {
    Failure::of_new_method(status, "the node runs a release without CPL: update it")
}

async fn list(client: &mut CplClient<Channel>) -> Result<pb::ListCplReply, Failure> {
    let mut all = pb::ListCplReply::default();
    loop {
        let request = pb::ListCplRequest { after: all.next };
        let page = client.list(request).await.map_err(failure)?.into_inner();
        all.scripts.extend(page.scripts);
        all.next = page.next;
        if all.next.is_empty() {
            return Ok(all);
        }
    }
}

async fn put(
    client: &mut CplClient<Channel>,
    user: String,
    file: &Path,
) -> Result<pb::PutCplReply, Failure> {
    let script = read(file).map_err(|error| Failure::of_file(file, error))?.into();
    match client.put(pb::PutCplRequest { user, script }).await {
        Ok(reply) => Ok(reply.into_inner()),
        Err(status) if matches!(status.code(), Code::InvalidArgument | Code::NotFound) => {
            Err(Failure::of_file(file, Failure::from(status)))
        }
        Err(status) => Err(failure(status)),
    }
}

fn read(file: &Path) -> std::io::Result<Vec<u8>> {
    let source: Box<dyn Read> = if file == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(file)?)
    };
    let mut bytes = Vec::new();
    source.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// A script that is refused does not stop the others.
async fn import(client: &mut CplClient<Channel>, folder: &Path, json: bool) -> Done {
    let entries = std::fs::read_dir(folder).map_err(|error| Failure::of_file(folder, error))?;
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|file| file.extension().is_some_and(|it| it.eq_ignore_ascii_case("cpl")));
    files.sort();
    if files.is_empty() {
        return Err(Failure::of_file(folder, "it has no file USER.cpl"));
    }
    // A node without CPL would refuse each file for the same reason.
    client.list(pb::ListCplRequest::default()).await.map_err(failure)?;
    terminal::outlast_reader();
    let mut summary = ImportSummary::default();
    for file in &files {
        let stem = file.file_stem().unwrap_or_default().to_string_lossy();
        match put(client, percent_decode(&stem).into_owned(), file).await {
            Ok(reply) => {
                summary.stored += 1;
                reply.warnings.iter().for_each(|it| eprintln!("warning: {}: {it}", file.display()));
            }
            Err(Failure::Refused(cause)) => {
                summary.refused += 1;
                eprintln!("{cause}");
            }
            Err(other @ (Failure::Unreachable(_) | Failure::Unavailable(_))) => return Err(other),
        }
    }
    show(json, &summary, |summary| {
        println!("{} of {} scripts stored", summary.stored, files.len())
    })?;
    match summary.refused {
        0 => Ok(()),
        refused => Err(Failure::Refused(format!("{refused} of the scripts could not be stored"))),
    }
}
