//! The users who may register at one node, with their numbers and forwardings.

use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_files::names;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::users_client::UsersClient;

use super::edit::user::User;
use super::listing::{ListPage, Listing};
use crate::ask::rpc;
use crate::context::{RequestContext, SharedContext};
use crate::show::inline::{Inline, badge, join, prose, text};
use crate::show::pager::PAGE_ROWS;
use crate::show::table::{Note, Table};
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

const PATH: &str = "/users";

pub(crate) async fn show(context: SharedContext, Query(listing): Query<Listing>) -> Response {
    let ask = &context.ask;
    let request = pb::ListUsersRequest {
        limit: PAGE_ROWS,
        filter: listing.filter(),
        offset: listing.offset(),
    };
    let reply = ask.one(listing.node(ask), rpc!(UsersClient.list(request))).await;
    let total = reply.as_ref().map(|reply| reply.total);
    let is_unpaged = reply.as_ref().is_some_and(|reply| reply.offset.is_none());
    let (rows, note) = match reply {
        Some(reply) => (table(&context, &reply.users), is_unpaged.then(|| listing.unpaged(ask))),
        None if ask.gaps().is_empty() => {
            let what = prose("This node has no `[registrar]` with users of its own.");
            (table(&context, &[]), Some(Note::new(Tone::Info, what)))
        }
        None => (table(&context, &[]).unknown(), None),
    };
    let page = ListPage {
        frame: context.frame(PATH, "Users").still(),
        nodes: listing.nodes(ask, PATH),
        listing: &listing,
        label: "Name, address or number",
        note,
        summary: listing.summary(ask, total, "user"),
        add: context.link_to_add::<User>(),
        rows,
        pager: listing.pager(PATH, total.filter(|_| !is_unpaged).unwrap_or(0)),
    };
    respond(StatusCode::OK, &page)
}

fn table(context: &RequestContext, users: &[pb::UserEntry]) -> Table {
    let titles =
        ["User", "Addresses", "Aliases", "Caller ID", "Call settings", "Digests", "Stored in", ""];
    let mut table =
        Table::new(&titles, "There is no such user.").wide(1).narrow(&[0, 4, 7], &[1, 2]);
    for user in users {
        let readable = |list: &[String]| {
            text(words::some_of(list.iter().map(|address| names::readable(address)), list.len()))
        };
        let cells = [
            text(names::readable(&user.name)).detail(user.kind.as_str()),
            readable(&user.addresses),
            readable(&user.aliases),
            text(&user.caller_id),
            user.settings.as_ref().map(settings).unwrap_or_default(),
            text(user.algorithms.join(", ")),
            text(if user.fixed { "configuration" } else { "user list" }),
            if user.fixed { Inline::default() } else { context.link_to_change::<User>(&user.name) },
        ];
        let aor = user.addresses.first().unwrap_or(&user.name);
        let more = match user.kind.as_str() {
            "queue" | "slot" => address::with_query("/queues", &[("name", aor)]),
            _ => address::with_query("/registrations", &[("filter", aor)]),
        };
        table.linked_row(more, cells);
    }
    table
}

fn settings(settings: &pb::UserSettings) -> Inline {
    let mut parts = Vec::new();
    if settings.do_not_disturb {
        parts.push(badge(Tone::Warn, "do not disturb"));
    }
    for (calls, target) in [
        ("all", &settings.forward),
        ("busy", &settings.forward_busy),
        ("no answer", &settings.forward_no_answer),
        ("offline", &settings.forward_offline),
    ] {
        if !target.is_empty() {
            parts.push(text(format!("{calls} → {target}")));
        }
    }
    if settings.ring_s > 0 {
        parts.push(text(format!("rings {} s", settings.ring_s)));
    }
    join(parts, ", ")
}
