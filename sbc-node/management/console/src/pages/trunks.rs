//! A trunk as all nodes see it, with its ratios and last errors.

use std::collections::BTreeMap;

use askama::Template;
use axum::Form;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::Response;
use sbc_files::names::Filter;
use sbc_files::time::unix_ms;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::admin::v1::provisioning_client::ProvisioningClient;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use sbc_record::peers::WAITING_ROOM_TRUNK;
use serde::Deserialize;
use tonic::Code;

use super::edit::{self, Subject as _, rows::Number};
use super::period::{Period, PeriodQuery, RangeFields};
use super::{marks, totals, versions};
use crate::ask::{Ask, rpc};
use crate::context::{Frame, RequestContext, SharedContext, back_to};
use crate::show::chart::Chart;
use crate::show::inline::{Inline, badge, code, join, link, state, text};
use crate::show::table::{Choices, Facts, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::words::{self, measure};
use crate::show::{address, respond};

const NUMBERS_SHOWN: u32 = 8;
/// With more trunks than this, a form has a field for the name instead of a list.
pub(super) const LISTED_MAX: usize = 200;
const NOT_PROBED: &str = "not probed";
/// A bot or an SMSC has no probes, but an alarm if it cannot be reached.
const NO_ALARM: &str = "no alarm";
const CERTIFICATE_METRIC: &str = "sbc_trunk_certificate_expiry_seconds";
const CERTIFICATE_WARN_DAYS: f64 = 30.0;

/// One trunk as each node sees it.
pub(super) struct Trunk<'a> {
    views: Vec<(&'a str, pb::TrunkStatus)>,
}

impl Trunk<'_> {
    /// Each state, and the nodes that see it if they do not agree. A node that has no calls of
    /// the trunk does not contradict one that has.
    pub(super) fn state(&self) -> Inline {
        let seen = || self.views.iter().map(|(node, trunk)| (*node, state_word(trunk)));
        let is_judged = seen().any(|(_, word)| matches!(word, "up" | "failing"));
        states(seen().filter(|(_, word)| !is_judged || ![NOT_PROBED, NO_ALARM].contains(word)))
    }

    /// `bot` or `message centre`; otherwise empty.
    pub(super) fn kind(&self) -> &str {
        self.views.first().map_or("", |(_, trunk)| &trunk.kind)
    }

    /// Whether it is down or failing on any node.
    pub(super) fn is_broken(&self) -> bool {
        self.views.iter().any(|(_, trunk)| Tone::of_state(state_word(trunk)) == Tone::Bad)
    }

    /// Whether its name or a peer fits.
    pub(super) fn fits(&self, name: &str, filter: &Filter) -> bool {
        let mut peers = self.views.iter().take(1).flat_map(|(_, trunk)| &trunk.peers);
        filter.fits(name) || peers.any(|peer| filter.fits(&peer.address))
    }

    pub(super) fn disabled_on(&self) -> Vec<&str> {
        self.views.iter().filter(|(_, trunk)| !trunk.enabled).map(|(node, _)| *node).collect()
    }

    /// Empty if no node measures it, and unknown if only some do.
    pub(super) fn calls_per_second(&self) -> String {
        let rates = || self.views.iter().map(|(_, trunk)| trunk.calls_per_second);
        if rates().any(|rate| rate.is_some()) {
            measure(rates().sum(), 1, "")
        } else {
            String::new()
        }
    }

    /// Each node learns it from its own calls.
    fn usual_asr(&self) -> String {
        let known = self.views.iter().filter_map(|(node, trunk)| Some((node, trunk.usual_asr?)));
        let each =
            known.map(|(node, asr)| format!("{} on {node}", measure(Some(asr * 100.0), 0, "%")));
        each.collect::<Vec<_>>().join(", ")
    }

    pub(super) fn calls(&self) -> String {
        let calls = words::count(self.views.iter().map(|(_, trunk)| trunk.calls).sum());
        match self.views.iter().map(|(_, trunk)| trunk.max_calls).max() {
            None | Some(0) => calls,
            Some(limit) => format!("{calls} of {}", words::count(limit)),
        }
    }
}

fn state_word(trunk: &pb::TrunkStatus) -> &str {
    match trunk.state.as_str() {
        _ if !trunk.enabled => "disabled",
        // An earlier release reports every trunk without peers as down.
        "down" if trunk.peers.is_empty() => NOT_PROBED,
        state => probed(trunk, state),
    }
}

/// Without probes or recent calls, a node cannot know whether a peer is there.
fn probed<'a>(trunk: &pb::TrunkStatus, state: &'a str) -> &'a str {
    match state {
        "unknown" if trunk.kind.is_empty() => NOT_PROBED,
        "unknown" => NO_ALARM,
        state => state,
    }
}

fn states<'a>(seen: impl Iterator<Item = (&'a str, &'a str)>) -> Inline {
    let mut nodes_by_state = BTreeMap::<_, Vec<_>>::new();
    for (node, word) in seen {
        nodes_by_state.entry(word).or_default().push(node);
    }
    let agree = nodes_by_state.len() == 1;
    let one = |(word, nodes): (&str, Vec<&str>)| match agree {
        true => state(word),
        false => state(word) + format!(" on {}", nodes.join(", ")),
    };
    join(nodes_by_state.into_iter().map(one), "; ")
}

pub(super) async fn all(ask: &Ask) -> BTreeMap<String, Trunk<'_>> {
    let mut trunks = BTreeMap::new();
    for (node, reply) in ask.each(rpc!(TrunksClient.list(pb::ListTrunksRequest {}))).await {
        for trunk in reply.trunks {
            let known = trunks.entry(trunk.name.clone()).or_insert(Trunk { views: Vec::new() });
            known.views.push((node, trunk));
        }
    }
    trunks
}

/// The names for a list to choose from. `chosen` is among them even if it is no longer configured.
pub(super) async fn names(ask: &Ask, chosen: &str) -> Vec<String> {
    if ask.tenant().is_some() {
        return Vec::new();
    }
    let reply = ask.one(ask.here(), rpc!(TrunksClient.list(pb::ListTrunksRequest {}))).await;
    let trunks = reply.into_iter().flat_map(|reply| reply.trunks);
    let mut names: Vec<_> = trunks.map(|trunk| trunk.name).chain([chosen.to_owned()]).collect();
    names.retain(|name| !name.is_empty());
    names.sort();
    names.dedup();
    names
}

#[derive(Template)]
#[template(path = "trunk.html")]
struct TrunkPage {
    frame: Frame,
    periods: Choices,
    range: RangeFields,
    buttons: Inline,
    facts: Facts,
    peers: Table,
    registrations: Table,
    ratios: Table,
    charts: [Chart; 4],
    errors: Table,
    failed_calls: String,
    curves: String,
}

pub(crate) async fn show(
    context: SharedContext,
    Path(name): Path<String>,
    Query(query): Query<PeriodQuery>,
) -> Response {
    let ask = &context.ask;
    let period = Period::of(&query, "1h");
    let own = pb::CurvesRequest { trunk: name.clone(), ..Default::default() };
    let expiries = pb::StatsRequest { filter: CERTIFICATE_METRIC.to_owned() };
    let (trunks, past, points, expiries, numbers, marks) = tokio::join!(
        all(ask),
        period.trunk_sums(ask, &name),
        period.points(ask, own),
        ask.each(rpc!(NodeClient.stats(expiries))),
        numbers(ask, &name),
        marks::of_period(ask, &period, &name)
    );
    let expiries: Vec<_> = expiries.into_iter().flat_map(|(_, reply)| reply.stats).collect();
    let Some(trunk) = trunks.get(&name) else {
        let note = Note::new(Tone::Warn, format!("No node has a trunk {name}."));
        return context.problem(StatusCode::NOT_FOUND, "No such trunk", note);
    };
    let is_known = past.is_some();
    let past = past.and_then(|past| past.trunks.into_iter().next()).unwrap_or_default();
    let errors = errors(&past.errors);
    let curve = period.curve(&points, "");
    let by_trunk = [("trunk", name.as_str())];
    let [concurrent, rate] =
        totals::load_charts(|| period.steps(&by_trunk), &period.spans(), &curve);
    let page = TrunkPage {
        range: period.fields(),
        periods: period.choices(&address::trunk(&name), &[]),
        buttons: buttons(&context, &name, trunk) + link_to_form(&context, &name).await,
        facts: facts(trunk, numbers),
        peers: peers(&name, trunk, &expiries),
        registrations: registrations(trunk),
        ratios: if is_known { ratios(&past) } else { Table::new(&[], "").unknown() },
        charts: [
            totals::calls_chart(period.step_name(), period.steps(&by_trunk), &curve),
            totals::ratios_chart(period.steps(&by_trunk), &curve),
            concurrent,
            rate,
        ]
        .map(|chart| chart.marked(&marks)),
        errors: if is_known { errors } else { errors.unknown() },
        failed_calls: period.search(&[("trunk", &name), ("outcome", "failed")]),
        curves: period.link("/curves", &by_trunk),
        frame: context.frame("/trunks", format!("Trunk {name}")),
    };
    respond(StatusCode::OK, &page)
}

fn buttons(context: &RequestContext, name: &str, trunk: &Trunk<'_>) -> Inline {
    let button = |label, action, question: &str| {
        context.button("/change/trunk", label, &[("name", name), ("action", action)], question)
    };
    let disabled = trunk.disabled_on().len();
    let mut buttons = Inline::default();
    if trunk.views.iter().any(|(_, trunk)| trunk.has_probes != Some(false)) {
        buttons = button("Send OPTIONS ping", "probe", "");
    }
    if disabled > 0 {
        buttons = buttons + button("Enable", "enable", "");
    }
    if disabled < trunk.views.len() {
        let question = format!("Disable {name}? It then carries no new calls, in or out.");
        buttons = buttons + button("Disable", "disable", &question);
    }
    buttons
}

async fn link_to_form(context: &RequestContext, name: &str) -> Inline {
    if name == WAITING_ROOM_TRUNK || !versions::may_edit(context).await {
        return Inline::default();
    }
    context.link_to_change::<edit::trunk::Trunk>(name)
}

/// The first of the numbers that are provisioned for a trunk, and a link to all of them.
async fn numbers(ask: &Ask, name: &str) -> Inline {
    let request =
        pb::ListRowsRequest { to: name.to_owned(), limit: NUMBERS_SHOWN, ..Default::default() };
    let reply = match ask.read(rpc!(ProvisioningClient.list_numbers(request))).await {
        Ok(reply) => reply,
        // A node without a cluster has no table of numbers.
        Err(status) if status.code() == Code::FailedPrecondition => return Inline::default(),
        Err(status) => return text("not known").detail(words::sentence(status.message())),
    };
    if reply.total == 0 {
        return Inline::default();
    }
    let first = join(reply.numbers.iter().map(|row| code(&row.number)), ", ");
    let rest = if reply.next.is_empty() { "" } else { ", …" };
    let all = address::with_query(Number::LIST, &[("to", name)]);
    link(all, words::several(reply.total, "number")).detail(first + rest)
}

fn facts(trunk: &Trunk<'_>, numbers: Inline) -> Facts {
    let mut facts = Facts::default();
    facts.add("State", trunk.state());
    facts.add("Calls now", trunk.calls());
    facts.add("Calls per second", trunk.calls_per_second());
    facts.add("Usual ASR", trunk.usual_asr());
    if let Some((_, status)) = trunk.views.first() {
        if status.max_calls_per_second > 0.0 {
            facts.add("New calls", format!("at most {} per second", status.max_calls_per_second));
        }
        facts.add("Trunk template (class)", status.class.as_str());
        facts.add("Kind", status.kind.as_str());
        if status.kind.is_empty() {
            facts.add("Interface", status.interface.as_str());
            facts.add("Realm", status.realm.as_str());
        }
    }
    facts.add("Numbers", numbers);
    facts
}

fn peers(name: &str, trunk: &Trunk<'_>, expiries: &[pb::Stat]) -> Table {
    let mut by_address = BTreeMap::<_, Vec<_>>::new();
    for (node, status) in &trunk.views {
        for peer in &status.peers {
            by_address.entry(&peer.address).or_default().push((
                *node,
                probed(status, &peer.state),
                &peer.problem,
            ));
        }
    }
    let mut table =
        Table::new(&["Peer", "State", "Certificate", "Problem"], "The trunk has no peers.").wide(3);
    for (address, views) in by_address {
        let problem = views.iter().map(|(.., problem)| *problem).find(|text| !text.is_empty());
        table.row([
            code(address),
            states(views.iter().map(|(node, state, _)| (*node, *state))),
            certificate(name, address, expiries),
            problem.map(text).unwrap_or_default(),
        ]);
    }
    table
}

/// The validity of a peer's certificate, by the latest expiry that any node has seen.
fn certificate(trunk: &str, peer: &str, expiries: &[pb::Stat]) -> Inline {
    let labels = [format!("trunk={trunk:?}"), format!("peer={peer:?}")];
    let own = expiries.iter().filter(|stat| labels.iter().all(|label| stat.labels.contains(label)));
    let Some(expires_s) = own.map(|stat| stat.value).reduce(f64::max) else {
        return Inline::default();
    };
    let days = (expires_s - unix_ms() as f64 / 1_000.0) / 86_400.0;
    if days < 0.0 {
        return badge(Tone::Bad, "expired");
    }
    let tone = if days < CERTIFICATE_WARN_DAYS { Tone::Warn } else { Tone::Good };
    badge(tone, format!("{days:.0} days left"))
}

fn registrations(trunk: &Trunk<'_>) -> Table {
    let mut table = Table::new(&["Address", "State", "Registrar", "Node", "Problem"], "").wide(4);
    for (node, status) in &trunk.views {
        // One node registers for the cluster.
        for own in status.registrations.iter().filter(|own| own.state != "standby") {
            let problem = match own.failure {
                status @ 1.. if own.problem.is_empty() => format!("rejected with {status}"),
                _ => own.problem.clone(),
            };
            let registrar = code(&own.registrar);
            table.row([code(&own.aor), state(&own.state), registrar, text(*node), text(problem)]);
        }
    }
    table
}

fn ratios(past: &pb::TrunkSums) -> Table {
    let titles = ["Direction", "Calls", "Failed", "ASR", "NER", "PDD", "ACD", "MOS", "Over limit"];
    let mut table = Table::new(&titles, "").numbers(1..9).narrow(&[0, 1, 2], &[3, 4, 6, 7, 8]);
    for (direction, own) in [("From the trunk", past.inbound), ("To the trunk", past.outbound)] {
        let own = own.unwrap_or_default();
        table.row([
            text(direction),
            text(words::count(own.attempts)),
            text(words::count(totals::failed(&own))),
            text(measure(totals::asr(&own), 1, "%")),
            text(measure(totals::ner(&own), 1, "%")),
            text(measure(totals::delay_ms(&own), 0, "ms")),
            text(measure(totals::duration_s(&own), 0, "s")),
            totals::mos_badge(totals::mos(&own)),
            totals::limited_badge(&own, ""),
        ]);
    }
    table
}

fn errors(errors: &[pb::TrunkError]) -> Table {
    let none = "No call failed on its way to this trunk.";
    let mut table = Table::new(&["Time", "Status", "Peer", "What happened"], none)
        .wide(3)
        .narrow(&[0, 1, 2], &[3]);
    for error in errors {
        let cells = [
            Time::short(error.at_ms).into(),
            text(error.status.to_string()),
            code(&error.peer),
            text(words::sentence(&error.text)),
        ];
        table.linked_row(address::call(&error.call), cells);
    }
    table
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    back: String,
    name: String,
    action: String,
}

/// All nodes get the change, so that it also reaches those without a majority, and those of an
/// earlier release.
pub(crate) async fn change(context: SharedContext, Form(change): Form<Change>) -> Response {
    let Change { back, name, action } = change;
    let ask = &context.ask;
    let request = pb::TrunkRequest { name: name.clone() };
    let (done, (replies, failures)) = match action.as_str() {
        "enable" => ("enabled", ask.change_all(rpc!(TrunksClient.enable(request))).await),
        "disable" => ("disabled", ask.change_all(rpc!(TrunksClient.disable(request))).await),
        "probe" => ("being probed", ask.change_all(rpc!(TrunksClient.probe(request))).await),
        _ => return back_to(&back, Err(format!("There is no action {action:?} for a trunk."))),
    };
    if replies.is_empty() {
        return back_to(&back, Err(failures.join(" ")));
    }
    let nodes = words::several(replies.len() as u64, "node");
    let text = format!("Trunk {name} is {done} on {nodes}. {}", failures.join(" "));
    back_to(&back, if failures.is_empty() { Ok(text) } else { Err(text) })
}
