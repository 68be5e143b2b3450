//! `sbcctl`: the command line for operators, a client of the management API.
//!
//! `args.rs` defines the arguments, `client.rs` connects, `run.rs` runs the commands, `output.rs`
//! and `ladder.rs` print the results. Exit codes: 0 done, 1 refused or not found, 2 bad usage, 3
//! node not reachable.

// First, so that the other modules get their macros.
#[macro_use]
mod terminal;
#[macro_use]
mod client;

mod accounts;
mod args;
mod backup;
mod bans;
mod call;
mod capture;
mod cdr;
mod certificates;
mod change;
mod cloud;
mod cluster;
mod cluster_status;
mod cpl;
mod drain;
mod erase;
mod explain;
mod export;
mod fleet;
mod history;
mod kube;
mod ladder;
mod lists;
mod notify;
mod output;
mod prompts;
mod provisioning;
mod queue_reports;
mod queues;
mod recording;
mod registrations;
mod reload;
mod replay;
mod run;
mod sheet;
mod shell;
mod support;
mod third_party;
mod undo;
mod users;
mod versions;

use std::process::ExitCode;

use clap::Parser;
use sbc_base::printable;

use args::Args;

/// Refused by the node: not found, bad argument, problems in a configuration.
const EXIT_REFUSED: u8 = 1;
/// No connection to the node.
const EXIT_UNREACHABLE: u8 = 3;
/// The metadata in which a node sends the lines that its configuration lacks for a command.
const ADVICE_KEY: &str = "sbc-advice-bin";

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Refused(String),
    #[error("cannot reach the node: {0}")]
    Unreachable(String),
    /// The node answers, but its cluster cannot do it now.
    #[error("{0}")]
    Unavailable(String),
}

impl Failure {
    /// The failure of a method that an earlier release lacks. Such a node gives no reason, so `lack` does.
    fn of_new_method(status: tonic::Status, lack: &str) -> Failure {
        match status.code() {
            tonic::Code::Unimplemented => Failure::Refused(lack.to_owned()),
            _ => status.into(),
        }
    }

    fn of_file(path: &std::path::Path, error: impl std::fmt::Display) -> Failure {
        Failure::Refused(format!("{}: {error}", path.display()))
    }
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        // Only client-side errors have a source: a connection was refused or cut off.
        let ours = std::error::Error::source(&status).is_some();
        let mut message = printable::line(status.message()).into_owned();
        let advice = status.metadata().get_bin(ADVICE_KEY).and_then(|it| it.to_bytes().ok());
        for line in String::from_utf8_lossy(&advice.unwrap_or_default()).lines() {
            message.push('\n');
            message.push_str(&printable::line(line));
        }
        match status.code() {
            _ if ours => Failure::Unreachable(message),
            tonic::Code::Unavailable => Failure::Unavailable(message),
            _ => Failure::Refused(message),
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(run::run(args)),
        Err(error) => Err(Failure::Refused(error.to_string())),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            for line in format!("sbcctl: {failure}").lines() {
                eprintln!("{line}");
            }
            ExitCode::from(match failure {
                Failure::Refused(_) => EXIT_REFUSED,
                Failure::Unreachable(_) | Failure::Unavailable(_) => EXIT_UNREACHABLE,
            })
        }
    }
}
