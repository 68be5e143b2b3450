//! The nodes with their load and their floating addresses, and the drain of a node.

use askama::Template;
use axum::Form;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::response::Response;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cluster_client::ClusterClient;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::admin::v1::takeover_client::TakeoverClient;
use sbc_proto::words::{MemberRole, MemberState};
use sbc_record::peers::INTERNAL_HOST;
use serde::Deserialize;

use crate::ask::{Ask, rpc};
use crate::context::{Frame, SharedContext, back_to};
use crate::show::inline::{Inline, badge, code, join, link, prose, state, text};
use crate::show::table::{Facts, Note, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::words::{self, measure};
use crate::show::{address, respond};

/// From this share of a resource on, its figure is marked.
const SCARCE_SHARE: f64 = 0.9;

/// The state of the nodes, as the cluster and the nodes themselves report it.
pub(super) struct Members<'a> {
    pub(super) names: Vec<&'a str>,
    /// `None` on a node without a cluster.
    pub(super) cluster: Option<pb::ClusterStatusReply>,
    pub(super) statuses: Vec<(&'a str, pb::StatusReply)>,
}

impl Members<'_> {
    pub(super) async fn ask(ask: &Ask) -> Members<'_> {
        let (cluster, statuses) = tokio::join!(
            ask.one(ask.here(), rpc!(ClusterClient.status(pb::ClusterStatusRequest {}))),
            ask.each(rpc!(NodeClient.status(pb::StatusRequest {})))
        );
        Members { names: ask.names().collect(), cluster, statuses }
    }

    fn member(&self, name: &str) -> Option<&pb::ClusterNode> {
        self.cluster.as_ref()?.nodes.iter().find(|node| node.name == name)
    }

    fn status(&self, name: &str) -> Option<&pb::StatusReply> {
        self.statuses.iter().find(|(node, _)| *node == name).map(|(_, status)| status)
    }

    /// The state that the cluster reports for a node; if that is `up`, the state that the node
    /// reports.
    pub(super) fn state(&self, name: &str) -> &str {
        match (self.member(name), self.status(name)) {
            (Some(member), _) if !member.is(MemberState::Up) => &member.state,
            (_, Some(status)) if status.state == "running" => "up",
            (_, Some(status)) => &status.state,
            (_, None) => "missing",
        }
    }

    pub(super) fn count_up(&self) -> usize {
        self.names.iter().filter(|name| self.state(name) == "up").count()
    }

    pub(super) fn calls(&self) -> u64 {
        self.statuses.iter().map(|(_, status)| status.calls).sum()
    }

    /// The CPU of the busiest node.
    pub(super) fn cpu(&self) -> Inline {
        let loads = self.statuses.iter().filter_map(|(_, status)| status.load.as_ref());
        Usage::fullest(loads.map(Usage::cpu))
    }

    fn addresses(&self, name: &str) -> Vec<&str> {
        let id = self.member(name).map(|member| member.id);
        let all = self.cluster.iter().flat_map(|cluster| &cluster.addresses);
        all.filter(|own| Some(own.holder) == id).map(|own| own.address.as_str()).collect()
    }

    /// Whether another node can take the calls of `name`. That needs a majority.
    fn has_successor(&self, name: &str) -> bool {
        let Some(cluster) = &self.cluster else { return false };
        cluster.quorum && cluster.has_other_node_up(self.member(name).map_or(0, |node| node.id))
    }

    /// The witnesses in the cluster's status. The console does not ask them for their own.
    pub(super) fn witnesses(&self) -> impl Iterator<Item = &pb::ClusterNode> {
        let members = self.cluster.iter().flat_map(|cluster| &cluster.nodes);
        members.filter(|member| member.has_role(MemberRole::Witness))
    }

    pub(super) fn table(&self) -> Table {
        let titles = ["Node", "State", "Role", "Virtual IPs", "Calls", "Up for", "Release"];
        let mut table =
            Table::new(&titles, "").wide(3).numbers(4..7).narrow(&[0, 1, 2], &[3, 4, 5]);
        for name in &self.names {
            let status = self.status(name);
            let said =
                |words: fn(&pb::StatusReply) -> String| text(status.map_or(String::new(), words));
            let cells = [
                text(*name),
                state(self.state(name)),
                text(self.member(name).map_or("", |member| &member.role)),
                join(self.addresses(name).into_iter().map(code), ", "),
                said(|status| words::count(status.calls)),
                said(|status| words::span(status.uptime_ms)),
                said(|status| status.version.clone()),
            ];
            table.linked_row(address::node(name), cells);
        }
        for witness in self.witnesses() {
            let mut cells = vec![text(&*witness.name), state(&witness.state), text(&*witness.role)];
            cells.resize(titles.len() - 1, Inline::default());
            cells.push(text(&*witness.software));
            table.row(cells);
        }
        table
    }

    /// The new calls of all nodes that answer; `None` unless each of them measures its load.
    pub(super) fn calls_per_second(&self) -> Option<f64> {
        let rates = self.statuses.iter().map(|(_, own)| Some(own.load.as_ref()?.calls_per_second));
        rates.reduce(|sum, rate| Some(sum? + rate?))?
    }

    /// Each node with its fullest disk and its fullest range of media ports.
    pub(super) fn load_table(&self) -> Table {
        let titles = ["Node", "Calls per second", "CPU", "Memory", "Disk", "Media ports"];
        let mut table = Table::new(&titles, "").numbers(1..6);
        for name in &self.names {
            let mut cells = vec![text(*name)];
            match self.status(name).and_then(|status| status.load.as_ref()) {
                Some(load) => cells.extend([
                    text(measure(Some(load.calls_per_second), 1, "")),
                    Usage::cpu(load).show(),
                    Usage::memory(load).show(),
                    Usage::fullest(load.disks.iter().map(Usage::disk)),
                    Usage::fullest(load.media_ports.iter().map(Usage::ports)),
                ]),
                None => cells.resize(titles.len(), text(words::UNKNOWN)),
            }
            table.linked_row(address::node(name), cells);
        }
        table
    }
}

/// The use of one resource of a node.
pub(super) struct Usage {
    /// `None` if the size of the resource is not known.
    share: Option<f64>,
    detail: String,
}

impl Usage {
    fn cpu(load: &pb::NodeLoad) -> Usage {
        let share = (load.cores > 0).then(|| load.cpu / f64::from(load.cores));
        Usage { share, detail: format!("of {}", words::several(load.cores.into(), "core")) }
    }

    fn memory(load: &pb::NodeLoad) -> Usage {
        let (used, limit) = (load.memory_bytes, load.memory_limit_bytes);
        let detail = format!("{} of {}", bytes(used), bytes(limit));
        Usage { share: words::quotient(used, limit), detail }
    }

    fn disk(disk: &pb::DiskUse) -> Usage {
        let share = words::quotient(disk.bytes.saturating_sub(disk.free_bytes), disk.bytes);
        Usage { share, detail: format!("{} of {} free", bytes(disk.free_bytes), bytes(disk.bytes)) }
    }

    pub(super) fn ports(ports: &pb::MediaPortUse) -> Usage {
        let (used, all) = (ports.used_pairs, ports.pairs);
        let detail = format!("{} of {}", words::count(used), words::several(all, "pair"));
        Usage { share: words::quotient(used, all), detail }
    }

    pub(super) fn is_scarce(&self) -> bool {
        self.share >= Some(SCARCE_SHARE)
    }

    fn show(&self) -> Inline {
        let share = measure(self.share.map(|share| share * 100.0), 0, "%");
        let figure =
            if self.is_scarce() { badge(Tone::Warn, share + ", high") } else { text(share) };
        figure.detail(self.detail.as_str())
    }

    fn fullest(all: impl Iterator<Item = Usage>) -> Inline {
        let fullest = all.reduce(|one, other| if other.share > one.share { other } else { one });
        fullest.map(|usage| usage.show()).unwrap_or_default()
    }
}

/// `120 MiB`, `7.8 GiB`.
fn bytes(bytes: u64) -> String {
    match bytes >> 20 {
        mebibytes @ 0..1_024 => format!("{mebibytes} MiB"),
        mebibytes => measure(words::quotient(mebibytes, 1_024), 1, "GiB"),
    }
}

#[derive(Template)]
#[template(path = "nodes.html")]
struct ListPage {
    frame: Frame,
    nodes: Table,
    load: Table,
    addresses: Table,
    cluster: Option<Facts>,
}

pub(crate) async fn list(context: SharedContext) -> Response {
    let members = Members::ask(&context.ask).await;
    let mut addresses = Table::new(&["Address", "Group", "Held by"], "")
        .wide(2)
        .numbers(1..2)
        .narrow(&[0, 2], &[1]);
    let cluster = members.cluster.as_ref().map(|cluster| {
        let node = |id| match cluster.nodes.iter().find(|node| node.id == id) {
            Some(node) if node.has_role(MemberRole::Witness) => text(&*node.name),
            Some(node) => link(address::node(&node.name), &node.name),
            None => state("missing"),
        };
        for own in &cluster.addresses {
            addresses.row([code(&own.address), text(own.group.to_string()), node(own.holder)]);
        }
        let mut facts = Facts::default();
        facts.add("Majority", state(if cluster.quorum { "up" } else { "missing" }));
        facts.add("Leader", node(cluster.leader));
        facts.add("Term", words::count(cluster.term));
        facts.add("Protected calls", words::count(cluster.dialogs));
        facts
    });
    let frame = context.frame("/nodes", "Nodes");
    let (nodes, load) = (members.table(), members.load_table());
    respond(StatusCode::OK, &ListPage { frame, nodes, load, addresses, cluster })
}

#[derive(Template)]
#[template(path = "node.html")]
struct NodePage {
    frame: Frame,
    facts: Facts,
    resources: Table,
    listeners: Table,
    drain: Vec<Note>,
    button: Inline,
}

pub(crate) async fn show(context: SharedContext, Path(name): Path<String>) -> Response {
    let members = Members::ask(&context.ask).await;
    if !members.names.contains(&name.as_str()) {
        let note = Note::new(Tone::Warn, format!("The cluster has no node {name}."));
        return context.problem(StatusCode::NOT_FOUND, "No such node", note);
    }
    let button = |label, action, question: &str| {
        context.button("/change/node", label, &[("name", &name), ("action", action)], question)
    };
    let (drain, button) = match members.state(&name) {
        "up" => {
            let question = format!("Drain {name}?");
            (consequences(&context.ask, &name).await, button("Drain", "drain", &question))
        }
        word @ ("draining" | "drained") => {
            let note = Note::new(Tone::Warn, format!("The node is {word}: it rejects new calls."));
            (vec![note], button("End the drain", "undo", ""))
        }
        word => {
            let what = format!("The node is {word}, and cannot be drained.");
            (vec![Note::new(Tone::Plain, what)], Inline::default())
        }
    };
    let page = NodePage {
        facts: facts(&members, &name),
        resources: resources(members.status(&name)),
        listeners: listeners(members.status(&name)),
        drain,
        button,
        frame: context.frame("/nodes", format!("Node {name}")),
    };
    respond(StatusCode::OK, &page)
}

/// The consequences of a drain of this node now.
async fn consequences(ask: &Ask, name: &str) -> Vec<Note> {
    let preview = ask.one(name, rpc!(TakeoverClient.preview_drain(pb::PreviewDrainRequest {})));
    let Some(preview) = preview.await else {
        return vec![Note::new(Tone::Warn, "The node does not say what a drain would do.")];
    };
    let plan = Note::new(Tone::Info, "If you drain it now");
    let warnings = preview.warnings.iter().map(|warning| Note::new(Tone::Warn, prose(warning)));
    [plan.advice(prose(&preview.consequences.join(" ")))].into_iter().chain(warnings).collect()
}

fn facts(members: &Members<'_>, name: &str) -> Facts {
    let mut facts = Facts::default();
    facts.add("State", state(members.state(name)));
    if let Some(member) = members.member(name) {
        facts.add("In the cluster", text(format!("{} at ", member.role)) + code(&member.address));
    }
    facts.add("Virtual IPs", join(members.addresses(name).into_iter().map(code), ", "));
    let Some(status) = members.status(name) else { return facts };
    facts.add("Release", status.version.as_str());
    facts.add("Up for", words::span(status.uptime_ms));
    facts.add("Calls", words::count(status.calls));
    if let Some(load) = &status.load {
        facts.add("Calls per second", measure(Some(load.calls_per_second), 1, ""));
    }
    facts.add("Media sessions", words::count(status.media_sessions));
    facts.add("Connections", words::count(status.connections));
    facts.add("Kernel relay", text(&status.kernel_way).detail(prose(&status.kernel_reason)));
    let configuration = address::with_query("/configuration", &[("node", name)]);
    let loaded = text("loaded ") + Time::short(status.config_loaded_ms);
    facts.add("Configuration", link(configuration, &status.config_path).detail(loaded));
    for alarm in &status.alarms {
        facts.add("Alarm", prose(alarm));
    }
    for warning in &status.routing_warnings {
        facts.add("Routing warning", prose(warning));
    }
    facts
}

fn resources(status: Option<&pb::StatusReply>) -> Table {
    let old = "The node runs an earlier release, which does not report its load.";
    let mut table = Table::new(&["Resource", "In use", "For"], old).wide(2);
    let Some(status) = status else { return table.unknown() };
    let Some(load) = &status.load else { return table };
    table.row([text("CPU"), Usage::cpu(load).show(), Inline::default()]);
    table.row([text("Memory"), Usage::memory(load).show(), Inline::default()]);
    for disk in &load.disks {
        let purpose = text(disk.contents.join(", ")).detail(code(&disk.path));
        table.row([text("Disk"), Usage::disk(disk).show(), purpose]);
    }
    for ports in &load.media_ports {
        let purpose = match ports.address.as_str() {
            INTERNAL_HOST => text("bots and queues"),
            address => text(&ports.interface).detail(code(address)),
        };
        table.row([text("Media ports"), Usage::ports(ports).show(), purpose]);
    }
    table
}

fn listeners(status: Option<&pb::StatusReply>) -> Table {
    let titles = ["Interface", "Transport", "Address", "Advertised as"];
    let mut table = Table::new(&titles, "The node has no listener.").wide(3);
    let Some(status) = status else { return table.unknown() };
    for listener in &status.listeners {
        let retired = if listener.retired { "closes when its calls have ended" } else { "" };
        table.row([
            text(&listener.interface),
            text(&listener.transport),
            code(&listener.local),
            code(&listener.advertise).detail(retired),
        ]);
    }
    table
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Drain {
    back: String,
    name: String,
    action: String,
}

pub(crate) async fn drain(context: SharedContext, Form(drain): Form<Drain>) -> Response {
    let result = match drain.action.as_str() {
        "drain" => begin_drain(&context.ask, &drain.name).await,
        "undo" => end_drain(&context.ask, &drain.name).await,
        action => Err(format!("There is no action {action:?} for a node.")),
    };
    back_to(&drain.back, result)
}

async fn begin_drain(ask: &Ask, name: &str) -> Result<String, String> {
    let members = Members::ask(ask).await;
    ask.change(name, rpc!(NodeClient.drain(pb::DrainRequest { undo: false, will_stop: false })))
        .await?;
    if !members.has_successor(name) {
        return Ok(format!("Node {name} rejects new calls. Active calls continue until they end."));
    }
    let itself = pb::ClusterDrainRequest { node: 0, undo: false };
    match ask.change(name, rpc!(ClusterClient.drain(itself))).await {
        Ok(_) => Ok(format!("Node {name} hands its calls and addresses to the others.")),
        Err(why) => Err(format!("Node {name} rejects new calls, but its calls cannot move. {why}")),
    }
}

async fn end_drain(ask: &Ask, name: &str) -> Result<String, String> {
    // The node also takes its drain back in the cluster.
    ask.change(name, rpc!(NodeClient.drain(pb::DrainRequest { undo: true, will_stop: false })))
        .await?;
    Ok(format!("Node {name} takes calls again."))
}
