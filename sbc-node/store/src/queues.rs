//! The rows of queues among the cluster's items: their changes for a dispatcher, and its writes.

use bytes::Bytes;
use sbc_cluster::{ChangePlace, Command, NodeId, NodeState, RowWrite, Tables};
use sbc_core::call_id::CallId;
use sbc_edge::cluster::keys::dialog_key;
use sbc_queues::{AGENT_ROWS, CALLER_ROWS, Dispatcher, Input, Write};

const PREFIXES: [&[u8]; 2] = [CALLER_ROWS.as_bytes(), AGENT_ROWS.as_bytes()];

/// The place up to which a dispatcher has the rows.
#[derive(Debug, Default)]
pub struct QueueRows(ChangePlace);

impl QueueRows {
    /// All changes since the last call, so that the dispatcher sees the rows as they are at one entry.
    pub fn changes(&mut self, tables: &Tables) -> Option<Input> {
        let change = |name: &[u8]| {
            let value = tables.item(name).map(|item| Bytes::copy_from_slice(&item.value));
            (Bytes::copy_from_slice(name), value)
        };
        let Some(names) = tables.items_since(&mut self.0, usize::MAX) else {
            let items = PREFIXES.into_iter().flat_map(|prefix| tables.items(prefix));
            return Some(Input::Rows {
                changes: items.map(|(name, _)| change(name)).collect(),
                are_all: true,
            });
        };
        let is_ours = |name: &&[u8]| PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        let changes: Vec<_> =
            names.iter().map(|name| &*name.0).filter(is_ours).map(change).collect();
        (!changes.is_empty()).then_some(Input::Rows { changes, are_all: false })
    }
}

pub fn command(Write { name, expected, value }: Write) -> Command {
    Command::write_rows(None, vec![RowWrite::new(name, value).in_place_of(&expected)])
}

/// The calls in a dispatcher's rows that have ended with their node, or after they had left it.
pub fn vanished(tables: &Tables, dispatcher: &Dispatcher) -> Option<Input> {
    let is_alive = |id| tables.node(NodeId(id)).is_some_and(|node| node.state != NodeState::Down);
    let mut calls = dispatcher.suspects(is_alive);
    calls.retain(|call| tables.dialog(&dialog_key(CallId(call.0))).is_none());
    (!calls.is_empty()).then_some(Input::Vanished(calls))
}
