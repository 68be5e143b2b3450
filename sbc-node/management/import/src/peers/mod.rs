//! Converts the tables about other servers: who may call, who is called, and where to register.

mod accounts;
mod address;
mod dispatcher;
mod load_balancer;
pub(crate) mod registrations;

use anyhow::ensure;

use crate::columns;
use crate::import::Import;
use crate::options::Options;
use crate::plan::{Admission, Origin, Party};
use crate::row::{Row, Skip};
use crate::uri::{Peer, Uri};

/// Converts all tables except the registrations, which need the users.
pub(crate) fn convert(import: &mut Import<'_>, options: &Options) -> anyhow::Result<()> {
    dispatcher::convert(import, options.dispatcher_hash)?;
    load_balancer::convert(import)?;
    address::convert(import, options)
}

/// Applies the options about callers to the rows of all tables, and joins gateways with accounts.
pub(crate) fn conclude(import: &mut Import<'_>, options: &Options) -> anyhow::Result<()> {
    // With a misspelt column, every row would be let in.
    for columns::Column { table, name } in options.switches.require.iter().map(|own| &own.column) {
        ensure!(
            import.has_column(table, name) && columns::is_added(table, name),
            "--require: {table}.{name} is not a column that you have added"
        );
    }
    let Import { plan, report, .. } = &mut *import;
    let mut with_port = 0;
    for admission in &mut plan.admissions {
        let Admission { location, origin, roles, party, added, needs_any_port } = admission;
        let refusal = options.switches.refusal(location.table, added, &mut plan.unknown_columns);
        if let Some((column, reason)) = refusal {
            *origin = None;
            match party {
                Party::Listed { .. } => report.skip(location, column, "", reason),
                // The old server's module called it, whatever the column said.
                Party::Gateway { .. } => report.note(location, column, "", reason),
                // Calls to its Contact come from any source.
                Party::Account { trunk } => {
                    report.note(location, column, "", reason);
                    plan.logins.retain(|login| login.location != *location);
                    if let Some(trunk) = plan.trunks.iter_mut().find(|own| own.name == *trunk) {
                        trunk.keys = trunk.keys.clone().with("enabled", false);
                        // A registration would take the account's calls from whoever has them.
                        trunk.keys.remove("register");
                    }
                }
            }
        }
        let Some(port) = origin.as_mut().map(Origin::port_mut) else { continue };
        if roles.iter().any(|role| options.any_port.contains(role)) {
            *port = None;
        } else if let Some((column, reason)) = *needs_any_port {
            *origin = None;
            report.note(location, column, "", reason);
        } else if port.is_some() && matches!(party, Party::Gateway { .. }) {
            with_port += 1;
        }
    }
    if let Some(advice) = plan.unknown_columns.advice() {
        // Nobody reads a repeated import, and a portal's new column would lock all users out.
        ensure!(options.edits.is_none(), advice);
        plan.tasks.insert(0, advice);
    }
    if with_port > 0 {
        plan.tasks.push(format!(
            "Gateways that may call only from their own port: {with_port}. If the script ignored \
             the source port, as it must for TCP and TLS, give --any-port CALLERS."
        ));
    }
    accounts::share_with_gateways(import);
    Ok(())
}

/// The server in a column.
fn peer(row: &Row<'_>, column: &'static str) -> Result<Peer, Skip> {
    let uri = Uri::parse(row.text(column)).map_err(|reason| Skip::new(column, reason))?;
    if !uri.user.is_empty() || uri.has_parameters {
        row.note(column, "the user and the parameters of the URI are left out");
    }
    Ok(uri.peer)
}

/// The preferred name of a trunk: the row's description, or else the host.
fn trunk_name(row: &Row<'_>, peer: &Peer) -> String {
    let description = row.text("description");
    let is_telling = description.contains(|c: char| c.is_ascii_alphanumeric());
    if is_telling { description } else { &peer.host }.to_owned()
}

/// Reports a column that chooses the local socket.
fn note_socket(row: &Row<'_>, column: &'static str) {
    if !row.text(column).is_empty() {
        row.note(column, "all trunks are on one interface: add another, and move the trunk there");
    }
}
