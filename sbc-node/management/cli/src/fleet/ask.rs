//! Reaches the nodes of a fleet, and names those that give no answer.

use std::cell::RefCell;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use sbc_fleet::{Address, Cell};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::versions_client::VersionsClient;
use serde::Serialize;
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::run::Done;
use crate::{Failure, client};

/// The time that a node may take for its answer, connecting included.
pub(super) const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// The time for a change, which may replay calls and write a large version at a limited rate.
pub(super) const CHANGE_WITHIN: Duration = Duration::from_secs(300);
/// The most nodes that are asked at a time.
const AT_ONCE: usize = 64;

/// A node that gave no answer.
#[derive(Serialize)]
pub(super) struct Silent {
    pub(super) cell: String,
    pub(super) node: String,
    pub(super) reason: String,
    /// The node was reached, and a repetition would get the same answer.
    #[serde(skip)]
    pub(super) has_refused: bool,
}

/// One answer of a cell.
#[derive(Serialize)]
pub(super) struct CellReply<T> {
    pub(super) cell: String,
    #[serde(flatten)]
    pub(super) reply: T,
}

/// Both are in the order of the file.
pub(super) struct Answers<T> {
    pub(super) replies: Vec<CellReply<T>>,
    pub(super) gaps: Gaps,
}

#[derive(Default)]
pub(super) struct Gaps {
    pub(super) silent: Vec<Silent>,
    /// The cells of which no node has answered.
    pub(super) missing: Vec<String>,
}

impl Gaps {
    /// Names the nodes that did not answer. If that was a whole cell, the command fails.
    pub(super) fn report(&self) -> Done {
        for Silent { cell, node, reason, .. } in &self.silent {
            eprintln!("{cell}: {node}: {reason}");
        }
        if self.missing.is_empty() {
            return Ok(());
        }
        Err(Failure::Unreachable(format!("no answer from {}", self.missing.join(", "))))
    }

    /// The cells without their silent nodes, so that the next query does not wait for those again.
    pub(super) fn answering(&self, cells: &[Cell]) -> Vec<Cell> {
        let mut cells = cells.to_vec();
        for Cell { name, nodes, .. } in &mut cells {
            let silent: Vec<_> = self.silent.iter().filter(|it| it.cell == *name).collect();
            nodes.retain(|node| silent.iter().all(|it| it.node != node.to_string()));
        }
        cells.retain(|cell| !cell.nodes.is_empty());
        cells
    }
}

/// Asks all nodes at the same time.
pub(super) async fn each_node<T>(
    cells: &[Cell],
    request: impl AsyncFn(Channel) -> Result<T, Failure>,
) -> Answers<T> {
    let sets = cells.iter().flat_map(|cell| cell.nodes.chunks(1).map(move |node| (cell, node)));
    each_set(cells, sets.collect(), request).await
}

/// Asks all cells at the same time, and in each one node after the other until one answers.
pub(super) async fn each_cell<T>(
    cells: &[Cell],
    request: impl AsyncFn(Channel) -> Result<T, Failure>,
) -> Answers<T> {
    each_set(cells, cells.iter().map(|cell| (cell, &cell.nodes[..])).collect(), request).await
}

async fn each_set<T>(
    cells: &[Cell],
    sets: Vec<(&Cell, &[Address])>,
    request: impl AsyncFn(Channel) -> Result<T, Failure>,
) -> Answers<T> {
    let asked = sets.iter().map(|(cell, nodes)| first_answer(cell, nodes, &request));
    let results: Vec<_> = stream::iter(asked).buffered(AT_ONCE).collect().await;
    let (mut replies, mut gaps) = (Vec::new(), Gaps::default());
    for ((cell, _), (reply, silent)) in sets.iter().zip(results) {
        replies.extend(reply.map(|reply| CellReply { cell: cell.name.clone(), reply }));
        gaps.silent.extend(silent);
    }
    let missing = cells.iter().filter(|cell| replies.iter().all(|it| it.cell != cell.name));
    gaps.missing = missing.map(|cell| cell.name.clone()).collect();
    Answers { replies, gaps }
}

async fn first_answer<T>(
    cell: &Cell,
    nodes: &[Address],
    request: &impl AsyncFn(Channel) -> Result<T, Failure>,
) -> (Option<T>, Vec<Silent>) {
    let mut silent = Vec::new();
    for node in nodes {
        let answer = async { request(client::connect_to(node).await?).await };
        let failure = match within(ANSWER_WITHIN, answer).await {
            Ok(reply) => return (Some(reply), silent),
            Err(failure) => failure,
        };
        silent.push(Silent {
            cell: cell.name.clone(),
            node: node.to_string(),
            reason: failure.to_string(),
            has_refused: matches!(failure, Failure::Refused(_)),
        });
    }
    (None, silent)
}

async fn within<T>(
    limit: Duration,
    answer: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let late = |_| Failure::Unavailable("no answer in time".to_owned());
    timeout(limit, answer).await.map_err(late)?
}

/// Only a node with a majority gives them, and no witness.
pub(super) async fn digests(channel: Channel) -> Result<pb::ConfigDigests, Failure> {
    let request = pb::ConfigDigestsRequest { last_change: false };
    let reply = client!(VersionsClient, channel).digests(request).await;
    let lack = "the node runs a release without the commands for a fleet: update it";
    Ok(reply.map_err(|status| Failure::of_new_method(status, lack))?.into_inner())
}

/// A connection to a node that can change its cell.
pub(super) struct Link {
    pub(super) cell: Cell,
    channel: RefCell<Channel>,
}

impl Link {
    pub(super) async fn open(cell: Cell) -> Result<(Link, pb::ConfigDigests), Failure> {
        let (channel, digests) = Link::choose(&cell).await?;
        Ok((Link { cell, channel: RefCell::new(channel) }, digests))
    }

    async fn choose(cell: &Cell) -> Result<(Channel, pb::ConfigDigests), Failure> {
        let request = async |channel: Channel| Ok((channel.clone(), digests(channel).await?));
        let (answer, silent) = first_answer(cell, &cell.nodes, &request).await;
        answer.ok_or_else(|| {
            let reasons: Vec<&str> = silent.iter().map(|node| &*node.reason).collect();
            match silent.iter().all(|node| node.has_refused) {
                true => Failure::Refused(reasons.join("; ")),
                false => Failure::Unavailable(reasons.join("; ")),
            }
        })
    }

    /// If the node is lost, the request is repeated once at a node that answers then.
    pub(super) async fn ask<T>(
        &self,
        limit: Duration,
        request: impl AsyncFn(Channel) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let channel = self.channel.borrow().clone();
        match within(limit, request(channel)).await {
            Err(Failure::Unreachable(_) | Failure::Unavailable(_)) => {}
            result => return result,
        }
        // The first request may have had its effect, so no failure from here on is a refusal.
        let repeated = async {
            let (channel, _) = Link::choose(&self.cell).await?;
            self.channel.replace(channel.clone());
            within(limit, request(channel)).await
        };
        repeated.await.map_err(|failure| Failure::Unavailable(failure.to_string()))
    }
}
