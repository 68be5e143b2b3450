//! `sbcctl`: the command line for operators, a client of the management API.
//!
//! `args.rs` defines the arguments, `client.rs` connects, `run.rs` runs the commands, `output.rs`
//! and `ladder.rs` print the results. Exit codes: 0 done, 1 refused or not found, 2 bad usage, 3
//! node not reachable.

/// Like `println!`, but a closed pipe (`sbcctl stats | head`) ends the program quietly. It is
/// defined before the modules, so that they can use it.
macro_rules! println {
    () => { $crate::print("\n") };
    ($($arg:tt)*) => { $crate::print(&(format!($($arg)*) + "\n")) };
}

mod args;
mod bans;
mod call;
mod certificates;
mod client;
mod cluster;
mod drain;
mod explain;
mod fleet;
mod history;
mod kube;
mod ladder;
mod output;
mod prompts;
mod recording;
mod registrations;
mod run;
mod shell;
mod users;

use std::process::ExitCode;

use clap::Parser;

use args::Args;

/// Refused by the node: not found, bad argument, problems in a configuration.
const EXIT_REFUSED: u8 = 1;
/// No connection to the node.
const EXIT_UNREACHABLE: u8 = 3;

/// The reason why a command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("{0}")]
    Refused(String),
    #[error("cannot reach the node: {0}")]
    Unreachable(String),
}

impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Self {
        // Only errors of this side have a source: a connection was refused or cut off.
        let ours = std::error::Error::source(&status).is_some();
        match status.code() {
            tonic::Code::Unavailable => Failure::Unreachable(status.message().to_owned()),
            _ if ours => Failure::Unreachable(status.message().to_owned()),
            _ => Failure::Refused(status.message().to_owned()),
        }
    }
}

/// Writes to standard output. A closed pipe ends the program quietly, because the reader has seen
/// enough. Any other error is shown on standard error and ends the program, too.
pub(crate) fn print(text: &str) {
    use std::io::Write as _;
    let mut out = std::io::stdout().lock();
    if let Err(error) = out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            std::process::exit(0);
        }
        eprintln!("sbcctl: standard output: {error}");
        std::process::exit(EXIT_REFUSED.into());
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
            eprintln!("sbcctl: {failure}");
            ExitCode::from(match failure {
                Failure::Refused(_) => EXIT_REFUSED,
                Failure::Unreachable(_) => EXIT_UNREACHABLE,
            })
        }
    }
}
