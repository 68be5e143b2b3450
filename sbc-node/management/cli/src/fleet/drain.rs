//! `cell drain`: a cell gets no new calls, and the command waits for the end of its last one.
//!
//! A front has one trunk for each cell. The drain is an operator's switch of that trunk, so it holds on all
//! nodes of the front, over restarts and over changes of the configuration.

use std::time::Duration;

use clap::Subcommand;
use sbc_fleet::Cell;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::cluster_client::ClusterClient;
use sbc_proto::admin::v1::config_client::ConfigClient;
use sbc_proto::admin::v1::node_client::NodeClient;
use sbc_proto::admin::v1::trunks_client::TrunksClient;
use sbc_proto::words::{MemberRole, MemberState};
use sbc_routing::fleet::trunk_of_cell;
use serde::Serialize;
use tokio::time::{Instant, sleep};
use tonic::transport::Channel;

use super::ask::{self, Answers, CellReply};
use super::document::Document;
use crate::run::{Done, show};
use crate::{Failure, bans};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// An INVITE may be on its way from the front during the first look without calls.
const EMPTY_LOOKS: u32 = 2;
/// The pause between two lines about the calls that are left.
const SAY_EVERY: Duration = Duration::from_secs(10);

#[derive(Subcommand)]
pub(crate) enum CellCommand {
    /// Stop sending new calls to a site cluster (cell), and wait until its last call has ended.
    Drain {
        name: String,
        /// Accept calls again.
        #[arg(long, conflicts_with_all = ["timeout", "accept_losses"])]
        undo: bool,
        /// Maximum wait: 90s, 2h. On timeout the exit code is 1, and the drain continues.
        #[arg(long, value_parser = bans::span, value_name = "TIME")]
        timeout: Option<Duration>,
        /// Drain even if no other cell accepts calls, or if this cell hosts tenants or trunks.
        #[arg(long)]
        accept_losses: bool,
    },
}

#[derive(Serialize)]
struct CellState<'a> {
    cell: &'a str,
    state: &'a str,
}

pub(super) async fn run(all: &[Cell], command: CellCommand, json: bool) -> Done {
    let CellCommand::Drain { name, undo, timeout, accept_losses } = command;
    let (fronts, cells): (Vec<Cell>, Vec<Cell>) = all.iter().cloned().partition(|it| it.is_front);
    let names: Vec<&str> = cells.iter().map(|cell| &*cell.name).collect();
    let unknown = format!("there is no cell {name:?}: the cells are {}", names.join(", "));
    let (cell, others): (Vec<Cell>, Vec<Cell>) = cells.into_iter().partition(|it| it.name == name);
    if cell.is_empty() {
        return Err(Failure::Refused(unknown));
    }
    let is_guarded = !undo && !accept_losses;
    match fronts.is_empty() {
        true => switch_nodes(&cell, &name, &others, undo, is_guarded).await?,
        false => switch_fronts(&fronts, &name, &others, undo, is_guarded).await?,
    }
    if !undo {
        await_last_call(&cell, timeout).await?;
    }
    let state = CellState { cell: &name, state: if undo { "running" } else { "drained" } };
    show(json, &state, |state| println!("{}: {}", state.cell, state.state))
}

fn last_cell() -> Failure {
    let text = "calls would be lost (--accept-losses permits that): no other cell takes calls";
    Failure::Refused(text.to_owned())
}

pub(super) async fn trunks(channel: Channel) -> Result<pb::ListTrunksReply, Failure> {
    Ok(client!(TrunksClient, channel).list(pb::ListTrunksRequest {}).await?.into_inner())
}

pub(super) fn trunk_to<'a>(
    front: &'a pb::ListTrunksReply,
    cell: &str,
) -> Option<&'a pb::TrunkStatus> {
    let name = trunk_of_cell(cell);
    front.trunks.iter().find(|trunk| trunk.name == name)
}

/// The cells that a front sends no new calls to.
pub(super) async fn drained<'a>(cells: &'a [Cell], answering: &[Cell]) -> Vec<&'a str> {
    let fronts: Vec<Cell> = answering.iter().filter(|cell| cell.is_front).cloned().collect();
    let fronts = ask::each_cell(&fronts, trunks).await.replies;
    let is_drained = |cell: &&str| {
        fronts.iter().any(|front| trunk_to(&front.reply, cell).is_some_and(|it| !it.enabled))
    };
    cells.iter().map(|cell| &*cell.name).filter(is_drained).collect()
}

async fn switch_fronts(
    fronts: &[Cell],
    name: &str,
    others: &[Cell],
    undo: bool,
    is_guarded: bool,
) -> Done {
    let Answers { replies, gaps } = ask::each_cell(fronts, trunks).await;
    gaps.report()?;
    for CellReply { cell: front, reply } in &replies {
        if trunk_to(reply, name).is_none() {
            return Err(Failure::Refused(format!("{front} has no [[fleet.cell]] called {name:?}")));
        }
        let mut successors = others.iter().filter_map(|other| trunk_to(reply, &other.name));
        if is_guarded && !successors.any(|trunk| trunk.enabled && trunk.state != "down") {
            return Err(last_cell());
        }
    }
    let fronts = gaps.answering(fronts);
    if is_guarded {
        check_residents(&fronts, name).await?;
    }
    let switch = async |channel| {
        let mut client = client!(TrunksClient, channel);
        let request = pb::TrunkRequest { name: trunk_of_cell(name) };
        let reply = if undo { client.enable(request).await } else { client.disable(request).await };
        Ok(reply?.into_inner().notes)
    };
    // The nodes of a front need not be a cluster.
    let Answers { replies, gaps } = ask::each_node(&fronts, switch).await;
    for CellReply { cell, reply: notes } in &replies {
        notes.iter().for_each(|note| eprintln!("{cell}: note: {note}"));
    }
    gaps.report()
}

/// No other cell can serve the tenants and trunks that live in this one, so their calls would still come.
async fn check_residents(asked: &[Cell], name: &str) -> Done {
    let show = async |channel: Channel| {
        Ok(client!(ConfigClient, channel).show(pb::ShowConfigRequest {}).await?.into_inner().toml)
    };
    let Answers { replies, gaps } = ask::each_cell(asked, show).await;
    gaps.report()?;
    let mut residents = replies.iter().map(|it| Document::read(&it.reply).residents(name));
    let Some(residents) = residents.find(|residents| !residents.is_empty()) else { return Ok(()) };
    Err(Failure::Refused(format!(
        "a stop of {name} would lose calls (--accept-losses permits that), because that cell hosts: {}",
        residents.join(", ")
    )))
}

async fn status(channel: Channel) -> Result<pb::StatusReply, Failure> {
    Ok(client!(NodeClient, channel).status(pb::StatusRequest {}).await?.into_inner())
}

/// Without a front, the cell answers 503, and its peers try the next one (RFC 3263 §4.3).
async fn switch_nodes(
    cell: &[Cell],
    name: &str,
    others: &[Cell],
    undo: bool,
    is_guarded: bool,
) -> Done {
    if is_guarded {
        let nodes = ask::each_node(others, status).await.replies;
        if !nodes.iter().any(|node| node.reply.state == "running") {
            return Err(last_cell());
        }
        check_residents(cell, name).await?;
    }
    let switch = async |channel| {
        Ok(client!(NodeClient, channel).drain(pb::DrainRequest { undo, will_stop: false }).await?)
    };
    let gaps = ask::each_node(cell, switch).await.gaps;
    gaps.report()?;
    if !gaps.silent.is_empty() {
        return Err(Failure::Unavailable(
            "a node did not receive the command: repeat it".to_owned(),
        ));
    }
    if !undo {
        eprintln!(
            "note: the file names no [[front]], so the nodes refuse new calls until they restart"
        );
    }
    Ok(())
}

async fn await_last_call(cell: &[Cell], limit: Option<Duration>) -> Done {
    let began = Instant::now();
    let (mut empty_looks, mut next_line) = (0, began);
    while empty_looks < EMPTY_LOOKS {
        sleep(LOOK_EVERY).await;
        let Some(left) = calls_left(cell).await? else {
            empty_looks += 1;
            continue;
        };
        empty_looks = 0;
        if limit.is_some_and(|limit| began.elapsed() >= limit) {
            return Err(Failure::Refused(format!("{left}; the drain goes on")));
        }
        if Instant::now() >= next_line {
            eprintln!("{left}");
            next_line = Instant::now() + SAY_EVERY;
        }
    }
    Ok(())
}

/// The calls of a cell in words; `None` if it is known to have none.
async fn calls_left(cell: &[Cell]) -> Result<Option<String>, Failure> {
    let count = async |channel: Channel| {
        let own = status(channel.clone()).await?;
        match client!(ClusterClient, channel).status(pb::ClusterStatusRequest {}).await {
            Ok(cluster) => Ok((own, Some(cluster.into_inner()))),
            // Only this code means that the node has no cluster.
            Err(error) if error.code() == tonic::Code::FailedPrecondition => Ok((own, None)),
            Err(error) => Err(error.into()),
        }
    };
    let Answers { replies, gaps } = ask::each_node(cell, count).await;
    if replies.is_empty() {
        gaps.report()?;
    }
    let nodes = || replies.iter().map(|node| &node.reply.0);
    let mut calls: u64 = nodes().map(|node| node.calls).sum();
    let mut unseen: Vec<&str> = gaps.silent.iter().map(|silent| &*silent.node).collect();
    // A cluster knows which members are down, and counts the calls that they have left to the others.
    let clusters = replies.iter().filter_map(|node| node.reply.1.as_ref());
    if let Some(cluster) = clusters.max_by_key(|cluster| cluster.quorum) {
        calls = calls.max(cluster.dialogs);
        let living = cluster
            .nodes
            .iter()
            .filter(|it| !it.is(MemberState::Down) && !it.has_role(MemberRole::Witness));
        unseen =
            living.map(|it| &*it.name).filter(|name| nodes().all(|it| it.node != *name)).collect();
    }
    Ok(match (calls, &unseen[..]) {
        (0, []) => None,
        (_, []) => Some(format!("{calls} calls left")),
        (_, _) => Some(format!("{calls} calls left, and no answer from {}", unseen.join(", "))),
    })
}
