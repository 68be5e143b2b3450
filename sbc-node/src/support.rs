//! `sbc-node support-archive`: the archive of `sbcctl support` if the node on this machine cannot build it,
//! because it does not start, hangs, or runs an earlier release.
//!
//! `sbcctl` runs this command, and reads a `SupportArchive` message from its standard output. Only this
//! binary can check a configuration, and knows which settings are secret.

use std::collections::HashSet;
use std::io::Write as _;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use prost::Message as _;
use sbc_config::{Config, Problem};
use sbc_fleet::Address;
use sbc_proto::admin::v1 as pb;
use sbc_runtime::versions::start::{Loaded, from_disk};
use sbc_support::collect::{self, Source};
use sbc_support::evidence::{Content, Evidence};
use sbc_support::saved::SavedFiles;
use sbc_support::{Privacy, machine};

/// The folder of this node in the archive. Its configuration may be too damaged to give its name.
const NODE: &str = "local";

/// The arguments of the command.
#[derive(clap::Args)]
pub struct Args {
    #[arg(long)]
    pub config: PathBuf,
    #[arg(long)]
    socket: PathBuf,
    /// The reason why the node has not built the archive.
    #[arg(long)]
    reason: String,
    #[arg(long, default_value = "")]
    call: String,
    #[arg(long)]
    personal: bool,
}

/// Writes the archive to standard output. `own` describes the machine.
///
/// # Errors
/// The archive cannot be written. All other failures are noted in it.
pub fn write_archive(args: &Args, own: &pb::NodeEvidence) -> Result<(), String> {
    let mut evidence = Evidence::default();
    let mut own = own.clone();
    evidence.lacks(format!("the other members, and the log of the running node: {}", args.reason));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let answers =
        runtime.map_err(|error| error.to_string())?.block_on(ask_node(args, &mut evidence));

    let config = add_configuration(&args.config, &mut evidence);
    match &config {
        Some(config) => own.facts.push(machine::data_directories(config)),
        None => {
            evidence.lacks("the list of the data files: the configuration is not valid".to_owned())
        }
    }
    if let Some(config) = config.as_ref().filter(|_| !answers) {
        evidence.add_of_node(
            NODE,
            "config-at-start.toml",
            Content::Settings(config.document.clone()),
        );
    }
    let saved = SavedFiles::of_socket(config.as_ref().map_or(&args.socket, |it| &it.admin.socket));
    saved.add_logs(&mut own);
    evidence.add_node_evidence(NODE, own);

    let shared = config.as_ref().map(Config::shared_part).unwrap_or_default();
    let secrets = sbc_support::learn_secrets(&args.config, &shared);
    let privacy = if args.personal { Privacy::Personal } else { saved.pseudonyms(&mut evidence) };
    let archive =
        sbc_support::build(&evidence, secrets, privacy).map_err(|error| error.to_string())?;
    let mut out = std::io::stdout().lock();
    out.write_all(&archive.encode_to_vec())
        .and_then(|()| out.flush())
        .map_err(|error| error.to_string())
}

/// A node of an earlier release still answers most questions. Returns whether a node listens.
async fn ask_node(args: &Args, evidence: &mut Evidence) -> bool {
    let Ok(channel) = Address::Socket(args.socket.clone()).connect().await else {
        if !args.call.is_empty() {
            evidence.lacks("the call: only a running node can look it up".to_owned());
        }
        return false;
    };
    let source = Source { name: NODE.to_owned(), channel: Ok(channel), is_local: true };
    collect::cluster(evidence, &[source], &args.call).await;
    true
}

/// Adds the file and its problems. Returns the configuration with which the node would start.
fn add_configuration(path: &Path, evidence: &mut Evidence) -> Option<Config> {
    match sbc_support::read_settings(path) {
        Ok(text) => evidence.add_of_node(NODE, "sbc.toml", Content::SettingsFile(text)),
        Err(error) => {
            let path = path.display();
            evidence.lacks(format!("the configuration {path} (see --config): {error}"));
            return None;
        }
    }
    // The bug to report may be in this code.
    let (config, problems) = catch_unwind(|| check(path))
        .unwrap_or_else(|_| (None, vec![Problem::general("the check of this file panics")]));
    if !problems.is_empty() {
        let mut lines: Vec<String> = problems.iter().map(|problem| problem.located(path)).collect();
        let mut seen = HashSet::new();
        lines.retain(|line| seen.insert(line.clone()));
        evidence.add_of_node(NODE, "problems.txt", Content::Problems(lines));
    }
    config
}

/// The configuration with which the node would start, and all problems. A problem may be listed twice.
fn check(path: &Path) -> (Option<Config>, Vec<Problem>) {
    let Loaded { config, mut problems, .. } = match from_disk(path) {
        Ok(loaded) => loaded,
        Err(problems) => return (None, problems),
    };
    problems.extend(config.mistakes.iter().cloned());
    // A member starts with its stored version, and then ignores the errors in its file's shared sections.
    problems.extend(sbc_config::load(path).map_or_else(|errors| errors, |file| file.mistakes));
    (Some(config), problems)
}
