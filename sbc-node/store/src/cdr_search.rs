//! Finds the record of a call that is over in the whole cluster. Each node keeps the records that
//! it wrote, so this node queries the others by messages outside the log (`link.rs`).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::Mutex;
use prost::Message as _;
use sbc_cluster::{Handle, NodeId};
use sbc_proto::record::v1 as wire;
use sbc_proto::record::v1::cdr_answer::Found;
use sbc_proto::record::v1::link::Body;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::replicated_call::VERSION;

/// The time that other nodes may take to search their files.
const ANSWER_TIME: Duration = Duration::from_secs(20);
/// Maximum number of queries of other nodes that wait. They are answered one after the other.
const QUERIES_MAX: usize = 16;

/// Takes the answers to one query: the result of each node.
type Answers = mpsc::Sender<(NodeId, Option<Found>)>;

/// This node's side of the search: its queries to other nodes, and their queries to it.
pub struct CdrSearch {
    handle: Handle,
    queries: mpsc::Sender<(NodeId, wire::CdrQuestion)>,
    pub incoming: tokio::sync::Mutex<mpsc::Receiver<(NodeId, wire::CdrQuestion)>>,
    /// This node's open queries, by their number.
    pending: Mutex<HashMap<u64, Answers>>,
    numbers: AtomicU64,
}

/// The result of a search.
#[derive(Debug, Default)]
pub struct CdrSearchResult {
    /// The node that knows the call, by name, and what it knows.
    pub found: Option<(String, Found)>,
    /// The nodes that could not search, each with the reason.
    pub unsearched: BTreeMap<String, String>,
}

impl CdrSearchResult {
    /// Notes what a node has found; true if that ends the search.
    pub fn note(&mut self, node: String, found: Option<Found>) -> bool {
        match found {
            Some(Found::Problem(reason)) => {
                self.unsearched.insert(node, reason);
            }
            Some(found) => self.found = Some((node, found)),
            None => {}
        }
        self.found.is_some()
    }
}

impl CdrSearch {
    pub fn new(handle: Handle) -> CdrSearch {
        let (queries, incoming) = mpsc::channel(QUERIES_MAX);
        CdrSearch {
            handle,
            queries,
            incoming: tokio::sync::Mutex::new(incoming),
            pending: Mutex::default(),
            numbers: AtomicU64::default(),
        }
    }

    /// Takes another node's query; false if too many wait.
    pub fn query(&self, from: NodeId, query: wire::CdrQuestion) -> bool {
        self.queries.try_send((from, query)).is_ok()
    }

    /// Takes another node's answer; false if nobody waits for it any more.
    pub fn answer(&self, from: NodeId, answer: wire::CdrAnswer) -> bool {
        let pending = self.pending.lock();
        let waits = pending.get(&answer.number);
        waits.is_some_and(|answers| answers.try_send((from, answer.found)).is_ok())
    }

    /// Asks the other nodes, until one of them knows the call.
    pub async fn search_other_nodes(&self, call: &str, outcome: &mut CdrSearchResult) {
        let own = self.handle.id();
        let mut others: BTreeMap<NodeId, String> = self.handle.read(|tables| {
            let others = tables.nodes().filter(|(id, _)| *id != own);
            others.map(|(id, node)| (id, node.name.clone())).collect()
        });
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let (sender, mut answers) = mpsc::channel(others.len().max(1));
        {
            let mut pending = self.pending.lock();
            pending.retain(|_, answers| !answers.is_closed());
            pending.insert(number, sender);
        }
        let query = wire::CdrQuestion { number, call: call.to_owned() };
        let query = encode(Body::CdrQuestion(query));
        others.retain(|id, name| match self.handle.relay(*id, query.clone()) {
            Ok(()) => true,
            Err(error) => {
                outcome.unsearched.insert(name.clone(), error.to_string());
                false
            }
        });
        let until = Instant::now() + ANSWER_TIME;
        while !others.is_empty()
            && let Ok(Some((from, found))) = timeout_at(until, answers.recv()).await
        {
            if let Some(name) = others.remove(&from)
                && outcome.note(name, found)
            {
                return;
            }
        }
        let silent = others.into_values().map(|name| (name, "no answer".to_owned()));
        outcome.unsearched.extend(silent);
    }
}

pub fn encode(body: Body) -> Bytes {
    wire::Link { version: VERSION, body: Some(body) }.encode_to_vec().into()
}
