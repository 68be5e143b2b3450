//! The node's binary: `sbc-node init`, `sbc-node check FILE`, `sbc-node run --config FILE`.

mod global_allocator;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use sbc_base::printable;
use sbc_config::{Problem, RootOid};
#[cfg(feature = "full")]
use sbc_import as import;
use sbc_node::account::{self, Account};
use sbc_node::firewall;
use sbc_node::init::{self, Init};
use sbc_node::support;

/// A Session Border Controller.
#[derive(Parser)]
#[command(version = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("SBC_COMMIT"), ")"))]
struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Write a first configuration: asks a few questions, or takes a template.
    Init(Init),
    /// Convert the database of a Kamailio or OpenSIPS installation into a configuration and its lists.
    /// It only reads the database, and lists what it could not carry over.
    Import(Box<import::Args>),
    /// Run the node until SIGTERM; SIGHUP reloads the configuration.
    Run {
        /// The configuration file.
        #[arg(long, short)]
        config: PathBuf,
    },
    /// Check a configuration file: prints every problem with its line, and exits with 2 if there is
    /// any. Names that do not resolve and addresses that this machine does not have are warnings. A
    /// file in /etc/sbc is read as the service reads it: as the service's user, with
    /// /etc/default/sbc.
    Check {
        file: PathBuf,
        /// Report as warnings the errors that do not stop a node, and references to missing entries
        /// of the shared configuration, which may be provisioned trunks.
        #[arg(long, env = "SBC_CHECK_LENIENT")]
        lenient: bool,
    },
    /// Simulate a file of test calls against a configuration, without a running node. Prints how
    /// each call is routed, and exits with 1 if a result differs from what the file expects.
    Test { file: PathBuf },
    /// Print an nftables ruleset that admits the configuration's ports and SSH, and drops other
    /// inbound traffic. Load it with `nft -f`.
    Firewall(firewall::Args),
    /// Add, remove or list the accounts of the console.
    #[command(subcommand)]
    Account(Account),
    /// Print the JSON Schema of the configuration, with which editors complete and check it.
    Schema,
    /// Print the MIB, with which SNMP managers name the node's objects and traps.
    Mib {
        /// The `root` of `[snmp]`, if the configuration sets one.
        #[arg(long, value_name = "OID")]
        root: Option<RootOid>,
    },
    /// Write the manual pages into a folder.
    #[command(hide = true)]
    Man { folder: PathBuf },
    /// Run the T.38 fax gateways of the node that has started this process.
    #[command(hide = true)]
    FaxGateway,
    /// Build the archive of `sbcctl support` from the files on this machine.
    #[command(hide = true)]
    SupportArchive(support::Args),
    /// Be the guardian of the cluster node that has started this process.
    #[command(hide = true)]
    Guardian { data: PathBuf },
}

#[cfg(not(feature = "full"))]
mod import {
    #[derive(clap::Args)]
    pub(super) struct Args {
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
        _options: Vec<String>,
    }

    pub(super) fn run(_: &Args) -> Result<(), String> {
        Err("this build has no import: build it with `make build`".to_owned())
    }
}

fn main() -> ExitCode {
    media_anchor::load_amr();
    match Args::parse().command {
        Command::Run { config } => sbc_node::process::run(&config),
        Command::Check { file, lenient: false } => as_service(&file, check),
        Command::Check { file, lenient: true } => as_service(&file, check_leniently),
        Command::Test { file } => as_service(&file, test),
        Command::Firewall(args) => as_service(&args.file, |file| print_firewall(file, &args)),
        Command::Schema => {
            // The reader may have closed the pipe.
            let _ = writeln!(std::io::stdout(), "{:#}", sbc_config::schema::schema());
            ExitCode::SUCCESS
        }
        Command::Init(options) => done(init::run(&options)),
        Command::Import(arguments) => done(import::run(&arguments)),
        Command::Account(command) => done(account::run(&command).map_err(|e| e.to_string())),
        Command::FaxGateway => done(media_fax::serve().map_err(|e| e.to_string())),
        Command::Mib { root } => done(mib(root.as_ref())),
        Command::Guardian { data } => {
            done(sbc_guardian::watch(&data).map_err(|e| format!("guardian: {e:#}")))
        }
        Command::SupportArchive(args) => {
            // Only root may read the firewall, and `as_service` gives up root's rights.
            let machine = sbc_support::machine::describe();
            as_service(&args.config, |_| done(support::write_archive(&args, &machine)))
        }
        Command::Man { folder } => done(manual(&folder)),
    }
}

#[cfg(feature = "full")]
fn mib(root: Option<&RootOid>) -> Result<(), String> {
    let text = sbc_snmp::mib::with_root(root.map_or(sbc_snmp::mib::DEFAULT_ROOT, RootOid::numbers));
    match std::io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.to_string()),
        _ => Ok(()),
    }
}

#[cfg(not(feature = "full"))]
fn mib(_: Option<&RootOid>) -> Result<(), String> {
    Err("this build has no SNMP: build it with `make build`".to_owned())
}

fn manual(folder: &Path) -> Result<(), String> {
    let written = std::fs::create_dir_all(folder)
        .and_then(|()| clap_mangen::generate_to(Args::command(), folder));
    written.map_err(|error| format!("{}: {error}", folder.display()))
}

fn done(outcome: Result<(), String>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(message) => {
            eprintln!("sbc-node: {}", printable::document(&message));
            ExitCode::FAILURE
        }
    }
}

fn as_service(file: &Path, command: impl Fn(&Path) -> ExitCode) -> ExitCode {
    // SAFETY: the process has no other thread yet.
    unsafe { sbc_files::service::run_as(file, command) }
}

fn print_firewall(file: &Path, args: &firewall::Args) -> ExitCode {
    let base = file.parent().unwrap_or(Path::new("."));
    match sbc_config::read(file).and_then(|text| sbc_config::check_start(&text, base)) {
        Ok(sbc_config::Startable { config, .. }) => {
            if let Some(warning) = firewall::warning(args) {
                eprintln!("sbc-node: warning: {warning}");
            }
            let written = std::io::stdout().write_all(firewall::ruleset(&config, args).as_bytes());
            done(written.map_err(|error| error.to_string()))
        }
        Err(problems) => {
            problems.iter().for_each(|problem| eprintln!("{}", problem.located(file)));
            ExitCode::from(2)
        }
    }
}

fn check_leniently(file: &Path) -> ExitCode {
    let base = file.parent().unwrap_or(Path::new("."));
    let text = sbc_config::read(file);
    let (problems, kind, code) = match text.and_then(|t| sbc_config::check_start(&t, base)) {
        Ok(start) => (start.warnings, "warning: ", ExitCode::SUCCESS),
        Err(problems) => (problems, "", ExitCode::from(2)),
    };
    for problem in problems {
        let message = format!("{kind}{}", problem.message);
        eprintln!("{}", Problem { message, ..problem }.located(file));
    }
    code
}

fn test(file: &std::path::Path) -> ExitCode {
    match sbc_rehearsal::run(file) {
        Ok(report) => {
            // The reader may have closed the pipe.
            let _ = write!(std::io::stdout(), "{}", printable::document(&report.text));
            if report.failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(problem) => {
            eprintln!("{}", printable::document(&problem.to_string()));
            ExitCode::from(2)
        }
    }
}

fn check(file: &std::path::Path) -> ExitCode {
    let problems = match sbc_config::load(file) {
        Ok(config) if config.mistakes.is_empty() => {
            let mut listeners = config.interfaces.iter().flat_map(|it| &it.listeners);
            // The file may be meant for another machine.
            if listeners.any(|it| it.transport == sbc_contract::net::Transport::Sctp)
                && let Err(error) = sbc_edge::transport::sctp::check()
            {
                eprintln!("{}: warning: {error}", file.display());
            }
            for warning in sbc_config::warnings(&config) {
                let message = format!("warning: {}", warning.message);
                let warning = Problem { message, ..warning };
                eprintln!("{}", warning.located(file));
            }
            if let unlisted @ 1.. = config.missing_members().len() {
                eprintln!(
                    "{}: note: the files lack {unlisted} of the agents and members. `sbcctl config check` \
                     looks for them among the cluster's users",
                    file.display()
                );
            }
            // A caller that only needs the exit code may have closed the output.
            let _ = writeln!(std::io::stdout(), "{}: ok", file.display());
            return ExitCode::SUCCESS;
        }
        Ok(config) => config.mistakes,
        Err(problems) => problems,
    };
    for problem in problems {
        eprintln!("{}", problem.located(file));
    }
    ExitCode::from(2)
}
