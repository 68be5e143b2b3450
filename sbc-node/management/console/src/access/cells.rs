//! Decides which cells of a fleet a request is about.
//!
//! Below `/cells/NAME`, every page is about that cell, and so are its links and forms. At the root, the
//! merged views are about all cells, and the others about the console's own cluster. A tenant's login
//! gets only the cell in which its tenant lives, whatever the address says.

use std::sync::Arc;

use axum::Extension;
use axum::extract::{Query, Request};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use futures_util::future::join_all;
use serde::Deserialize;

use super::gate::Gate;
use super::prefix::{self, FromRoot, Prefix};
use crate::ask::{Ask, Gap};
use crate::cluster::{Node, OwnCell};
use crate::context::{MERGED_VIEWS, RequestContext};
use crate::fleet::Cell;
use crate::show::address;

/// The prefix of the cell that the address of a request has named.
#[derive(Clone)]
pub(super) struct Chosen(pub(super) Prefix);

/// The prefix of a cell at the start of an address.
pub(super) fn prefix_of(address: &str) -> Option<Prefix> {
    let name = address.strip_prefix(address::CELLS)?.strip_prefix('/')?.split(['/', '?']).next()?;
    Prefix::of_cell(name)
}

/// A layer around the router, so that it runs before a route is chosen.
pub(crate) async fn apply(mut request: Request, next: Next) -> Response {
    let Some(prefix) = prefix_of(request.uri().path()) else {
        let mut response = next.run(request).await;
        // The prefix of a proxy is added to every redirect.
        response.extensions_mut().remove::<FromRoot>();
        return response;
    };
    request.extensions_mut().insert(Chosen(prefix.clone()));
    prefix::below(&prefix, request, next).await
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Destination {
    /// Empty for all cells.
    name: String,
    page: String,
}

/// The way out of a cell's pages, whose links all stay below its prefix.
pub(crate) async fn leave(Query(Destination { name, page }): Query<Destination>) -> Response {
    let page = address::local(&page);
    let page = if name.is_empty() { page.to_owned() } else { address::in_cell(&name, page) };
    (Extension(FromRoot), Redirect::to(&page)).into_response()
}

/// Points a request at its cells.
///
/// # Errors
/// The status and the sentence for a cell that does not exist or does not answer.
pub(super) async fn reach(
    gate: &Gate,
    context: &mut RequestContext,
    parts: &Parts,
) -> Result<(), (StatusCode, String)> {
    let chosen = parts.extensions.get::<Chosen>().map(|Chosen(prefix)| prefix.as_str());
    let no_cell = || (StatusCode::NOT_FOUND, "The console knows no such cell.".to_owned());
    // Signing out needs no cell, and must work on the page about a silent one.
    if parts.uri.path() == "/logout" {
        return Ok(());
    }
    let Some(fleet) = &gate.fleet else { return chosen.map_or(Ok(()), |_| Err(no_cell())) };
    let (cells, mistake) = fleet.cells().await;
    let own = own_name(gate, &cells);
    if let Some(tenant) = context.ask.tenant() {
        let home = gate.cluster.cell_of_tenant(tenant);
        return match home.filter(|home| Some(home) != own.as_ref()) {
            Some(home) => reach_home(context, &cells, &home).await,
            None => Ok(()),
        };
    }
    context.fleet.names = cells.iter().map(|cell| cell.listed.name.clone()).collect();
    let unlisted = own.as_ref().filter(|own| !context.fleet.names.contains(own));
    let mistake = mistake.or(unlisted.map(|own| format!("it lacks {own}, the cell of this node")));
    context.fleet.gaps.extend(mistake.map(|reason| Gap::FleetFile { reason }));
    if let Some(chosen) = chosen {
        let is_chosen = |cell: &&Arc<Cell>| address::in_cell(&cell.listed.name, "") == chosen;
        let cell = cells.iter().find(is_chosen).ok_or_else(no_cell)?;
        let name = &cell.listed.name;
        context.fleet.current = Some(name.clone());
        let nodes = nodes_of(gate, cell, own.as_deref()).await.map_err(|reason| {
            (StatusCode::SERVICE_UNAVAILABLE, format!("Cell {name} gives no answer: {reason}."))
        })?;
        context.ask = Ask::new(nodes, context.ask.person.clone());
    } else if MERGED_VIEWS.contains(&parts.uri.path()) && !cells.is_empty() {
        merge(gate, context, &cells, own.as_deref()).await;
    } else {
        context.fleet.current = own;
    }
    Ok(())
}

/// The reason for a silence is about the operator's files and machines.
async fn reach_home(
    context: &mut RequestContext,
    cells: &[Arc<Cell>],
    home: &str,
) -> Result<(), (StatusCode, String)> {
    let silent =
        || (StatusCode::SERVICE_UNAVAILABLE, "The nodes of this tenant give no answer.".to_owned());
    let cell = cells.iter().find(|cell| cell.listed.name == home).ok_or_else(silent)?;
    context.ask = Ask::new(cell.nodes().await.map_err(|_| silent())?, context.ask.person.clone());
    Ok(())
}

async fn merge(gate: &Gate, context: &mut RequestContext, cells: &[Arc<Cell>], own: Option<&str>) {
    let reached = join_all(cells.iter().map(|cell| nodes_of(gate, cell, own))).await;
    let mut asks = Vec::new();
    for (cell, nodes) in cells.iter().zip(reached) {
        let (name, is_front) = (cell.listed.name.clone(), cell.listed.is_front);
        match nodes {
            Ok(nodes) => {
                asks.push(Ask::new(nodes, context.ask.person.clone()).among(name, is_front))
            }
            Err(reason) => context.fleet.gaps.push(Gap::Cell { name, reason }),
        }
    }
    context.fleet.merged = Some(asks);
}

/// The name of the console's own cluster. Without one, it is reached like all others.
fn own_name(gate: &Gate, cells: &[Arc<Cell>]) -> Option<String> {
    let fronts: Vec<_> = cells.iter().filter(|cell| cell.listed.is_front).collect();
    match (gate.cluster.own_cell()?, &fronts[..]) {
        (OwnCell::Named(name), _) => Some(name),
        (OwnCell::Front, [only]) => Some(only.listed.name.clone()),
        (OwnCell::Front, _) => None,
    }
}

async fn nodes_of(gate: &Gate, cell: &Cell, own: Option<&str>) -> Result<Vec<Node>, String> {
    if own == Some(&cell.listed.name) { Ok(gate.cluster.nodes()) } else { cell.nodes().await }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn the_address_of_any_cell_leads_back_to_its_page(name in "\\PC{1,20}") {
            let address = address::in_cell(&name, "/calls?filter=1");
            let prefix = prefix_of(&address).unwrap();
            prop_assert_eq!(prefix.as_str(), address::in_cell(&name, ""));
            prop_assert_eq!(prefix.strip(&address), "/calls?filter=1");
        }

        #[test]
        fn no_prefix_needs_escapes_in_a_page(rest in "[a/\"<>&' ]{0,8}") {
            let prefix = prefix_of(&format!("/cells/{rest}"));
            prop_assert!(prefix.is_none_or(|it| !it.as_str().contains(['"', '<', '>', '&', '\'', ' '])));
        }
    }
}
