//! `sbc-node account`: edits the file with the accounts of the console. A running node reads it again
//! by itself.

use std::io::{BufRead as _, IsTerminal as _, Write as _};
use std::path::PathBuf;

use clap::Subcommand;
use sbc_console::{Rights, Role, accounts};

const ONE_FILE: &str = "This applies only to nodes that read this file. In a cluster, `sbcctl \
                        accounts` keeps accounts for all nodes.";

/// A subcommand of `sbc-node account`.
#[derive(Subcommand)]
pub enum Account {
    /// Add an account, or replace the one of this name.
    ///
    /// The password is the first line of standard input. If that is a terminal, a random password is
    /// printed instead.
    Add {
        name: String,
        /// view, operate or administer.
        #[arg(long)]
        role: Role,
        /// Allow playing and downloading recordings. No role includes this right.
        #[arg(long)]
        recordings: bool,
        /// Bind the account to this tenant: it then sees and changes only the tenant's users and calls.
        #[arg(long, value_name = "DOMAIN")]
        tenant: Option<String>,
        /// Print a random password instead of reading one.
        #[arg(long)]
        random: bool,
        /// The file that `accounts` in [console] names.
        #[arg(long)]
        file: PathBuf,
    },
    /// Remove an account.
    Remove {
        name: String,
        /// The file that `accounts` in [console] names.
        #[arg(long)]
        file: PathBuf,
    },
    /// Print the names and roles.
    List {
        /// The file that `accounts` in [console] names.
        #[arg(long)]
        file: PathBuf,
    },
}

/// Carries the command out.
///
/// # Errors
/// If the file cannot be used, or name or password are not acceptable.
pub fn run(command: &Account) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    match command {
        Account::Add { name, role, recordings, tenant, random, file } => {
            let rights = Rights { role: *role, recordings: *recordings, tenant: tenant.clone() };
            if *random || std::io::stdin().is_terminal() {
                let password = accounts::random_password();
                accounts::add(file, name, rights, &password)?;
                writeln!(out, "{password}")?;
            } else {
                let password = std::io::stdin().lock().lines().next().transpose()?;
                accounts::add(file, name, rights, &password.unwrap_or_default())?;
            }
        }
        Account::Remove { name, file } => {
            anyhow::ensure!(accounts::remove(file, name)?, "there is no account {name:?}");
        }
        Account::List { file } => {
            for account in accounts::list(file)? {
                writeln!(out, "{}\t{}", account.name, account.rights)?;
            }
        }
    }
    if !matches!(command, Account::List { .. }) {
        writeln!(std::io::stderr(), "note: {ONE_FILE}")?;
    }
    Ok(())
}
