//! The routes of one node, the failover groups, and the route tester.

use askama::Template;
use axum::extract::Query;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_files::names::Filter;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::routes_client::RoutesClient;
use serde::Deserialize;

use super::edit::entry;
use super::edit::group::{self, Group};
use super::edit::route::{Barring, Route};
use super::listing::Listing;
use super::{calls, trunks, versions};
use crate::ask::{Ask, rpc};
use crate::context::{Frame, RequestContext, SharedContext};
use crate::show::inline::{Inline, badge, code, join, link, text};
use crate::show::pager::{PAGE_ROWS, Pager};
use crate::show::table::{Choices, Note, Table};
use crate::show::tone::Tone;
use crate::show::{address, respond, words};

pub(super) const PATH: &str = "/routes";
/// There is a step for each route that does not fit. The decision is in the last ones.
const STEPS_SHOWN: usize = 40;

#[derive(Template)]
#[template(path = "routes.html")]
struct Page<'a> {
    frame: Frame,
    nodes: Choices,
    trunks: Vec<String>,
    trial: &'a Trial,
    result: Option<TrialResult>,
    listing: &'a Listing,
    label: &'static str,
    summary: String,
    rows: Table,
    pager: Pager,
    /// The links to the empty forms.
    add_route: Inline,
    add_group: Inline,
    groups: Option<Table>,
}

/// The call that the tester routes.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Trial {
    source: String,
    caller: String,
    number: String,
    at: String,
}

struct TrialResult {
    verdict: Note,
    targets: Table,
    /// The number of the first step that is shown.
    first_step: usize,
    steps: Vec<String>,
}

pub(crate) async fn show(
    context: SharedContext,
    Query(listing): Query<Listing>,
    Query(trial): Query<Trial>,
) -> Response {
    let ask = &context.ask;
    let node = listing.node(ask);
    let request = pb::ListRoutesRequest {
        limit: PAGE_ROWS,
        filter: listing.filter(),
        offset: listing.offset(),
    };
    let (reply, trunks, result) = tokio::join!(
        ask.one(node, rpc!(RoutesClient.list(request))),
        trunks::names(ask, &trial.source),
        trial.run(ask, node)
    );
    let may_edit = versions::may_edit(&context).await;
    let names = if may_edit { entry::names(ask, "route").await } else { Vec::new() };
    let groups = groups(&context, &listing).await;
    let total = reply.as_ref().map(|reply| reply.total);
    let page = Page {
        frame: context.frame(PATH, "Routes").still(),
        nodes: listing.nodes(ask, PATH),
        trunks,
        trial: &trial,
        result,
        listing: &listing,
        label: "Route, trunk, group or prefix",
        summary: listing.summary(ask, total, "route"),
        rows: match reply {
            Some(reply) => table(&context, &reply.routes, &names),
            None => table(&context, &[], &[]).unknown(),
        },
        add_route: context.link_to_add::<Route>() + context.link_to_add::<Barring>(),
        add_group: context.link_to_add::<Group>(),
        groups: (may_edit || !groups.is_empty()).then_some(groups),
        pager: listing.pager(PATH, total.unwrap_or(0)),
    };
    respond(StatusCode::OK, &page)
}

impl Trial {
    /// `None` if no number was given.
    async fn run(&self, ask: &Ask, node: &str) -> Option<TrialResult> {
        if self.number.trim().is_empty() {
            return None;
        }
        let reply = self.explain(ask, node).await;
        let verdict = match &reply {
            Ok(reply) => verdict(reply),
            Err(why) => Note::new(Tone::Warn, "The test has not run.").advice(why.as_str()),
        };
        let reply = reply.unwrap_or_default();
        let hidden = reply.steps.len().saturating_sub(STEPS_SHOWN);
        Some(TrialResult {
            verdict,
            targets: targets(&reply.targets),
            first_step: hidden + 1,
            steps: reply.steps.iter().skip(hidden).map(|step| words::sentence(step)).collect(),
        })
    }

    async fn explain(&self, ask: &Ask, node: &str) -> Result<pb::ExplainRouteReply, String> {
        let at_ms = match self.at.as_str() {
            "" => 0,
            at => address::parse_minute(at).ok_or_else(|| format!("{at:?} is not a time."))?,
        };
        let request = pb::ExplainRouteRequest {
            trunk: self.source.clone(),
            called: calls::dialled(&self.number),
            caller: calls::dialled(&self.caller),
            at_s: at_ms / 1_000,
            ..Default::default()
        };
        ask.change(node, rpc!(RoutesClient.explain(request))).await
    }
}

fn verdict(reply: &pb::ExplainRouteReply) -> Note {
    if reply.status == 302 {
        let to = reply.targets.first().map_or("its own URI", |first| first.trunk.as_str());
        return Note::new(
            Tone::Good,
            format!("Route {} redirects the caller to {to}.", reply.route),
        );
    }
    let Some(first) = reply.targets.first() else {
        return Note::new(Tone::Bad, format!("Rejected with {} {}.", reply.status, reply.reason));
    };
    // An earlier release does not name the route.
    let subject = format!("Route {}", reply.route);
    let subject = if reply.route.is_empty() { "The node" } else { &subject };
    Note::new(Tone::Good, format!("{subject} sends the call to {} first.", first.trunk))
}

fn targets(targets: &[pb::RouteTarget]) -> Table {
    let titles = ["Order", "Trunk", "Peer", "Called number", "Caller"];
    let mut table = Table::new(&titles, "").wide(4).narrow(&[0, 1, 3], &[2, 4]);
    for (place, target) in (1u32..).zip(targets) {
        table.row([
            text(format!("{place}.")),
            link(address::trunk(&target.trunk), &target.trunk),
            code(&target.peer),
            text(&target.called).detail(words::sentence(&target.notes.join("; "))),
            text(&target.caller),
        ]);
    }
    table
}

/// `names` has the routes of the operator's document, if the person may change them.
fn table(context: &RequestContext, routes: &[pb::RouteInfo], names: &[String]) -> Table {
    let titles = ["Order", "Route", "Conditions", "Target", "Number", ""];
    let table = Table::new(&titles, "There is no such route.").wide(2);
    let mut table = table.narrow(&[0, 1, 3], &[2, 4, 5]);
    for route in routes {
        let conditions = match route.conditions.as_slice() {
            [] => text("any request"),
            conditions => join(conditions.iter().map(condition), "; "),
        };
        let place = text(format!("{}.", route.place));
        let change = link_to_form(context, route, names);
        table.row([place, text(&route.name), conditions, target(route), number(route), change]);
    }
    table
}

fn link_to_form(context: &RequestContext, route: &pb::RouteInfo, names: &[String]) -> Inline {
    // Names need not be unique, so the position finds the entry. The node may run another version.
    let name = names.get((route.place as usize).saturating_sub(1));
    match name.filter(|name| name.split('#').next() == Some(route.name.as_str())) {
        Some(name) if route.reject != 0 => context.link_to_change::<Barring>(name),
        Some(name) => context.link_to_change::<Route>(name),
        None => Inline::default(),
    }
}

/// The first groups that fit the filter.
async fn groups(context: &RequestContext, listing: &Listing) -> Table {
    let mut table =
        Table::new(&["Group", "Trunks", "Order", ""], "There is no such group.").wide(1);
    let filter = Filter::new(&listing.filter());
    let all = group::all(&context.ask).await;
    let rows = all.iter().map(|(name, keys)| (name, entry::summary(keys, "trunks"), keys));
    let fitting = rows.filter(|(name, trunks, _)| filter.fits(name) || filter.fits(trunks));
    for (name, trunks, keys) in fitting.take(PAGE_ROWS as usize) {
        let order = text(entry::summary(keys, "order"));
        table.row([text(name), text(trunks), order, context.link_to_change::<Group>(name)]);
    }
    table
}

fn condition(condition: &pb::RouteCondition) -> Inline {
    let total = usize::try_from(condition.total).unwrap_or(usize::MAX);
    code(&condition.key) + " " + words::some_of(condition.values.iter().cloned(), total)
}

fn target(route: &pb::RouteInfo) -> Inline {
    if route.reject != 0 {
        return badge(Tone::Bad, format!("reject {}", route.reject));
    }
    let trunks = words::some_of(route.members.iter().cloned(), route.members.len());
    let target = match route.target.as_str() {
        "" if route.redirects && route.prefixes == 0 => text("its own URI"),
        "" => text(format!("by prefix, {} listed", words::count(route.prefixes))),
        "(numbers)" => link("/numbers", "as listed in Numbers"),
        name if route.members.is_empty() => link(address::trunk(name), name),
        name => text(format!("group {name}")),
    };
    let target = if route.redirects { target.detail("in a 302") } else { target };
    match route.control.as_str() {
        "" => target.detail(trunks),
        application => target.detail(trunks).detail(format!("unless {application} decides")),
    }
}

fn number(route: &pb::RouteInfo) -> Inline {
    let mut changes = Vec::new();
    if route.strip > 0 {
        changes.push(code("strip") + format!(" {}", route.strip));
    }
    if !route.prepend.is_empty() {
        changes.push(code("prepend") + format!(" {}", route.prepend));
    }
    join(changes, ", ")
}
