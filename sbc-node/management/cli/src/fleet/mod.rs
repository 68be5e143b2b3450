//! `sbcctl --fleet`: the commands for all clusters of a fleet, which are its cells and its fronts.
//!
//! They keep no state, and need no log above the cells: they compare the cells' digests, and rely on each cell's own
//! deadline for a change.
//!
//! ```text
//! ask.rs        reaches the nodes, and names the silent ones
//! lists.rs      status, calls and registrations
//! compare.rs    the differences between the configurations; `config versions`
//! document.rs   the cells that a configuration names
//! cell_request.rs
//!               the request that a change makes in one cell
//! rollout.rs    plans a change in all cells, and makes it in one after the other
//! apply.rs      the rollout of a document, with alarms and confirmation
//! undo.rs       the rollout that takes back the last change
//! drain.rs      `cell drain`
//! ```

mod apply;
mod ask;
mod cell_request;
mod compare;
mod document;
mod drain;
mod lists;
mod rollout;
mod undo;

use std::path::Path;

use sbc_fleet::Cell;
use sbc_proto::words::Provisionable;

use self::cell_request::CellRequest;
pub(super) use self::drain::CellCommand;
use self::rollout::Rollout;
use crate::Failure;
use crate::args::{Calls, Command, Config, Trunks};
use crate::provisioning::{Change, Target, callers, entries, numbers};
use crate::registrations::Registrations;
use crate::run::Done;
use crate::versions::{Apply, Versions};

const COMMANDS: &str = "--fleet works with `status`, `calls list`, `calls search`, `registrations list`, \
    `config plan`, `apply`, `rollback` and `versions`, `cell drain`, and the changes of `trunks`, \
    `groups`, `numbers` and `callers`";

/// Runs a command for all cells in `file`.
pub(super) async fn run(file: &Path, command: Command, json: bool) -> Done {
    let all = sbc_fleet::read(file).map_err(|error| Failure::Refused(error.to_string()))?;
    // A front has neither calls nor users.
    let cells: Vec<Cell> = all.iter().filter(|cell| !cell.is_front).cloned().collect();
    match command {
        Command::Status => lists::status(&all, json).await,
        Command::Calls(Calls::List { filter, limit }) => {
            lists::calls(&cells, &filter, limit, json).await
        }
        Command::Calls(Calls::Search(search)) if search.csv => {
            Err(Failure::Refused("--csv exports one cluster: leave out --fleet".to_owned()))
        }
        Command::Calls(Calls::Search(search)) => {
            lists::past_calls(&cells, (*search).into(), json).await
        }
        Command::Registrations(Registrations::List { filter, limit }) => {
            lists::registrations(&cells, &filter, limit, json).await
        }
        Command::Config(Config::Versions(command)) => config(all, command, json).await,
        Command::Trunks(Trunks::Provisioned(command)) => {
            entries::run(Target::Fleet(all), Provisionable::Trunk, command, json).await
        }
        Command::Groups(command) => {
            entries::run(Target::Fleet(all), Provisionable::Group, command, json).await
        }
        Command::Numbers(command) => numbers::run(Target::Fleet(all), command, json).await,
        Command::Callers(command) => callers::run(Target::Fleet(all), command, json).await,
        Command::Cell(command) => drain::run(&all, command, json).await,
        _ => Err(Failure::Refused(COMMANDS.to_owned())),
    }
}

async fn config(cells: Vec<Cell>, command: Versions, json: bool) -> Done {
    let of_one_cell = |option| {
        Failure::Refused(format!("{option} applies to a single cluster: leave out --fleet"))
    };
    match command {
        Versions::List => compare::versions(&cells, json).await,
        Versions::Plan { file, accept_losses } => {
            let options = Apply { file, accept_losses, ..Apply::default() };
            apply::run(Rollout::open(cells, json).await?, options, true).await
        }
        Versions::Apply(Apply { parent: Some(_), .. }) => Err(of_one_cell("--parent")),
        Versions::Apply(options) => {
            apply::run(Rollout::open(cells, json).await?, options, false).await
        }
        Versions::Rollback { change: Some(_), .. } => Err(of_one_cell("--change")),
        Versions::Rollback { version, message, dry_run, accept_losses, .. } => {
            let mut rollout = Rollout::open(cells, json).await?;
            let message = message.unwrap_or_default();
            let Some(version) = version else { return undo::run(rollout, message, dry_run).await };
            let digest = rollout.document_of(version)?;
            rollout.run(&CellRequest::Return { digest, message, accept_losses }, dry_run, &[]).await
        }
        Versions::Confirm { .. } | Versions::Export { .. } | Versions::Changes { .. } => {
            Err(Failure::Refused(COMMANDS.to_owned()))
        }
    }
}

pub(super) async fn provision(cells: Vec<Cell>, change: Change, dry_run: bool, json: bool) -> Done {
    Rollout::open(cells, json).await?.run(&CellRequest::Provision(change), dry_run, &[]).await
}
