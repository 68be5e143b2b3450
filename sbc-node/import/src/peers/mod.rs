//! Converts the tables about other servers: who may call, who is called, and where to register.

mod address;
mod dispatcher;
mod load_balancer;
pub(crate) mod registrations;

use crate::import::Import;
use crate::options::Options;
use crate::row::{Row, Skip};
use crate::uri::{Peer, Uri};

/// Converts all tables except the registrations, which need the users.
pub(crate) fn convert(import: &mut Import<'_>, options: &Options) -> anyhow::Result<()> {
    dispatcher::convert(import)?;
    load_balancer::convert(import)?;
    address::convert(import, options)
}

/// The server in a column.
fn peer(row: &Row<'_>, column: &'static str) -> Result<Peer, Skip> {
    let uri = Uri::parse(row.text(column)).map_err(|reason| Skip::new(column, reason))?;
    if !uri.user.is_empty() || uri.has_parameters {
        row.note(column, "the user and the parameters of the URI are left out");
    }
    Ok(uri.peer)
}

/// The wish for the name of a trunk: the row's description, or else the host.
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
