//! Registered users, the flow to each of their phones, and how registrations have changed.

use std::collections::BTreeMap;

use askama::Template;
use axum::Form;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_files::names;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::history_client::HistoryClient;
use sbc_proto::admin::v1::registrations_client::RegistrationsClient;
use serde::Deserialize;

use super::search;
use crate::ask::rpc;
use crate::context::{Frame, RequestContext, SharedContext, back_to};
use crate::show::inline::{badge, code, join, state, text};
use crate::show::table::Table;
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

const USERS_MAX: u32 = 200;
const CHANGES_SHOWN: u32 = 50;

#[derive(Template)]
#[template(path = "registrations.html")]
struct Page<'a> {
    frame: Frame,
    filter: &'a str,
    summary: String,
    phones: Table,
    refusals: Table,
    changes: Table,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Filter {
    filter: String,
}

/// Phones by address of record and URI, each with the node that has its connection, if any.
type Phones<'a> = BTreeMap<(String, String), (Option<&'a str>, pb::RegisteredContact)>;

pub(crate) async fn show(context: SharedContext, Query(query): Query<Filter>) -> Response {
    let ask = &context.ask;
    let filter = query.filter.trim();
    let list = pb::ListRegistrationsRequest { limit: USERS_MAX, filter: filter.to_owned() };
    let past = pb::PastEventsRequest {
        filter: filter.to_owned(),
        limit: CHANGES_SHOWN,
        ..Default::default()
    };
    let (replies, past, mut refusals) = tokio::join!(
        ask.each(rpc!(RegistrationsClient.list(list))),
        ask.history(rpc!(HistoryClient.registrations(past))),
        search::refused(ask, filter)
    );
    refusals.retain(|refusal| refusal.method == "REGISTER");
    // Every node has all registrations.
    let total = replies.iter().map(|(_, reply)| reply.total).max().unwrap_or(0);
    let mut summary = format!("{} registered", words::several(total, "user"));
    if replies.iter().any(|(_, reply)| reply.registrations.len() >= USERS_MAX as usize) {
        summary += &format!("; only {USERS_MAX} are shown");
    }
    let page = Page {
        filter,
        summary,
        phones: phones_table(&context, merge(replies)),
        refusals: search::refusals_table(refusals),
        changes: past.map_or(changes(&[]).unknown(), |past| changes(&past.changes)),
        frame: context.frame("/registrations", "Registrations"),
    };
    respond(StatusCode::OK, &page)
}

fn merge(replies: Vec<(&str, pb::ListRegistrationsReply)>) -> Phones<'_> {
    let mut phones = Phones::new();
    for (node, reply) in replies {
        for user in reply.registrations {
            for contact in user.contacts {
                let key = (user.aor.clone(), contact.uri.clone());
                if contact.connected || !phones.contains_key(&key) {
                    phones.insert(key, (contact.connected.then_some(node), contact));
                }
            }
        }
    }
    phones
}

fn phones_table(context: &RequestContext, phones: Phones<'_>) -> Table {
    let titles = ["User", "State", "Source address", "Contact", "Last seen", "Expires in", ""];
    let mut table = Table::new(&titles, "No such user is registered.")
        .wide(3)
        .numbers(4..7)
        .narrow(&[0, 1], &[2, 6]);
    for ((aor, uri), (node, contact)) in phones {
        let details = [
            text(format!("by {}", contact.interface)),
            text(if contact.natted { "behind NAT" } else { "" }),
            text(node.map(|node| format!("connected to {node}")).unwrap_or_default()),
        ];
        let question = format!("Remove this phone of {aor}? It gets no calls until it registers.");
        let fields = [("aor", aor.as_str()), ("contact", &uri)];
        let cells = [
            text(names::readable(&aor)),
            match contact.missed {
                0 => state("registered"),
                n => badge(Tone::Warn, format!("{} missed", words::several(n.into(), "keepalive"))),
            },
            code(format!("{} {}", contact.transport, contact.remote)).detail(join(details, ", ")),
            code(&uri).detail(code(&contact.path)),
            text(format!("{} ago", words::span(u64::from(contact.age_s) * 1_000))),
            text(words::span(u64::from(contact.expires_s) * 1_000)),
            context.button("/change/registration", "Remove", &fields, &question),
        ];
        table.linked_row(address::search(&[("user", aor.trim_start_matches("sip:"))]), cells);
    }
    table
}

fn changes(changes: &[pb::RegistrationChange]) -> Table {
    let titles = ["Time", "User", "Change", "Why", "Source", "Node"];
    let mut table =
        Table::new(&titles, "The history has no change.").wide(3).narrow(&[1, 2], &[0, 3, 4]);
    for change in changes {
        table.row([
            Time::short(change.at_ms).into(),
            text(names::readable(&change.aor)),
            state(&change.change),
            text(words::sentence(&change.reason)),
            code(&change.source).detail(change.user_agent.as_str()),
            text(&change.node),
        ]);
    }
    table
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Removal {
    back: String,
    aor: String,
    contact: String,
}

pub(crate) async fn remove(context: SharedContext, Form(removal): Form<Removal>) -> Response {
    let Removal { back, aor, contact } = removal;
    let request = pb::RemoveRegistrationRequest { aor: aor.clone(), contact };
    let reply =
        context.ask.change(context.ask.here(), rpc!(RegistrationsClient.remove(request))).await;
    let result = reply.and_then(|reply| match reply.removed {
        0 => Err(format!("This phone of {aor} is no longer registered.")),
        _ => Ok(format!("The phone of {aor} is removed.")),
    });
    back_to(&back, result)
}
