//! The bans in force on one node, and the lifting of one on all nodes.

use axum::Form;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::bans_client::BansClient;
use serde::Deserialize;

use super::listing::{ListPage, Listing};
use crate::ask::rpc;
use crate::context::{RequestContext, SharedContext, back_to};
use crate::show::inline::{Inline, code, text};
use crate::show::pager::PAGE_ROWS;
use crate::show::table::Table;
use crate::show::{address, respond, words};

const PATH: &str = "/bans";

pub(crate) async fn show(context: SharedContext, Query(listing): Query<Listing>) -> Response {
    let ask = &context.ask;
    let request = pb::ListBansRequest {
        limit: PAGE_ROWS,
        filter: listing.filter(),
        offset: listing.offset(),
        ..Default::default()
    };
    let reply = ask.one(listing.node(ask), rpc!(BansClient.list(request))).await;
    let total = reply.as_ref().map(|reply| reply.total);
    let is_unpaged = reply.as_ref().is_some_and(|reply| reply.offset.is_none());
    let page = ListPage {
        frame: context.frame(PATH, "Bans").still(),
        nodes: listing.nodes(ask, PATH),
        listing: &listing,
        label: "Address, network, reason or origin",
        note: is_unpaged.then(|| listing.unpaged(ask)),
        summary: listing.summary(ask, total, "ban"),
        add: Default::default(),
        rows: reply.map_or(table(&context, &[]).unknown(), |reply| table(&context, &reply.bans)),
        pager: listing.pager(PATH, total.filter(|_| !is_unpaged).unwrap_or(0)),
    };
    respond(StatusCode::OK, &page)
}

fn table(context: &RequestContext, bans: &[pb::BanInfo]) -> Table {
    let titles = ["Network", "Reason", "Origin", "Ends", ""];
    let table = Table::new(&titles, "There is no such ban.").wide(2).numbers(3..5);
    let mut table = table.narrow(&[0, 4], &[1, 2, 3]);
    for ban in bans {
        let ends = match ban.left_ms {
            0 => "when lifted".to_owned(),
            left_ms => format!("in {}", words::span(left_ms)),
        };
        let lift = lift_button(context, &ban.net);
        let cells = [code(&ban.net), text(&ban.reason), text(&ban.by), text(ends), lift];
        let first_address = ban.net.split('/').next().unwrap_or_default();
        table.linked_row(address::search(&[("q", first_address)]), cells);
    }
    table
}

pub(super) fn lift_button(context: &RequestContext, net: &str) -> Inline {
    context.button(
        "/change/ban",
        "Lift the ban",
        &[("net", net)],
        &format!("Lift the ban of {net}?"),
    )
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Lifting {
    back: String,
    net: String,
}

pub(crate) async fn lift(context: SharedContext, Form(ban): Form<Lifting>) -> Response {
    let request = pb::RemoveBansRequest { nets: vec![ban.net.clone()] };
    let (replies, failures) = context.ask.change_all(rpc!(BansClient.remove(request))).await;
    let failures = failures.join(" ");
    let result = match replies.iter().any(|reply| reply.removed > 0) {
        true => Ok(format!("The ban of {} is lifted. {failures}", ban.net)),
        false => Err(format!("No ban of {} was lifted. {failures}", ban.net)),
    };
    back_to(&ban.back, result)
}
