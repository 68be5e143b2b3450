//! Looks for the record of a call that is over: in the history and the files of this node, then on the other nodes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_base::supervisor::supervised;
use sbc_cdrs::writer::CdrSink;
use sbc_contract::call_id::CallId;
use sbc_edge::shard::shards::Shards;
use sbc_proto::admin::v1::PastCallRequest;
use sbc_proto::record::v1 as wire;
use sbc_proto::record::v1::cdr_answer::Found;
use sbc_proto::record::v1::link::Body;
use sbc_store::cdr_search::{CdrSearchResult, encode};

use crate::assembly::Assembly;
use crate::component::Component;
use crate::history::History;
use crate::replication::Replication;

/// The time that the search in history may take.
const HISTORY_TIME: Duration = Duration::from_secs(2);

/// Finds the CDR of a call, also for other nodes.
pub struct CdrFinder {
    node: Arc<str>,
    cdrs: CdrSink,
    history: Option<History>,
    shards: Arc<Shards>,
    cluster: Option<Arc<Replication>>,
}

pub fn assemble(node: &mut Assembly) -> anyhow::Result<()> {
    node.add(CdrFinder {
        node: Arc::clone(&node.config.node.name),
        cdrs: node.get()?,
        history: node.find(),
        shards: Arc::clone(&node.shards),
        cluster: Replication::for_components(node),
    });
    Ok(())
}

impl Component for CdrFinder {
    fn start(self: Arc<Self>) {
        if let Some(cluster) = self.cluster.clone() {
            tokio::spawn(supervised("questions for CDRs", self.serve(cluster)));
        }
    }
}

impl CdrFinder {
    /// Looks for a call, by its id or by the Call-ID of a leg: here first, then on the other nodes.
    pub async fn find(&self, call: &str) -> CdrSearchResult {
        let mut outcome = CdrSearchResult::default();
        if !outcome.note(self.node.to_string(), self.find_here(call).await)
            && let Some(cluster) = &self.cluster
        {
            cluster.cdrs.search_other_nodes(call, &mut outcome).await;
        }
        outcome
    }

    async fn find_here(&self, call: &str) -> Option<Found> {
        if let Some(record) = self.find_in_history(call).await {
            return Some(Found::Record(record));
        }
        let problem = match self.cdrs.file() {
            Some(file) => {
                let id = call.to_owned();
                let search =
                    move || sbc_record::search::find(&id, &file).map_err(|e| e.to_string());
                match tokio::task::spawn_blocking(search).await {
                    Ok(Ok(Some(record))) => return Some(Found::Record(record)),
                    Ok(Ok(None)) => None,
                    Ok(Err(error)) => Some(error),
                    Err(error) => Some(error.to_string()),
                }
            }
            None => Some("it writes no CDRs: set file in [cdr]".to_owned()),
        };
        if let Ok(id) = call.parse::<CallId>() {
            let answers = self.shards.ask(move |core, _, _| core.call(id).is_some()).await;
            if answers.iter().any(|(_, up)| *up) {
                return Some(Found::Up(true));
            }
        }
        problem.map(Found::Problem)
    }

    /// History is faster than the files, and has the calls of nodes that are gone. It may lack a call that
    /// the files have.
    async fn find_in_history(&self, call: &str) -> Option<String> {
        let reader = self.history.as_ref()?.reader();
        let request = PastCallRequest { local: true, id: call.to_owned() };
        let read = move || reader.call(&request, Instant::now() + HISTORY_TIME);
        let reply = tokio::task::spawn_blocking(read).await.ok()?.ok()?;
        (!reply.record.is_empty()).then_some(reply.record)
    }

    /// Answers the queries of other nodes, one after the other.
    async fn serve(self: Arc<Self>, cluster: Arc<Replication>) {
        let mut incoming = cluster.cdrs.incoming.lock().await;
        while let Some((from, wire::CdrQuestion { number, call })) = incoming.recv().await {
            let found = self.find_here(&call).await;
            let answer = encode(Body::CdrAnswer(wire::CdrAnswer { number, found }));
            if let Err(error) = cluster.handle.relay(from, answer) {
                tracing::warn!(from = from.0, %error, "a CDR was not passed on");
            }
        }
    }
}
