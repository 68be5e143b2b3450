//! The real switchboard of shared lines beside one shard, for tests.

use std::mem::take;

use sbc_lines::{Cluster, Input as LineInput, Output, Switchboard, Ticket};

use super::world::World;
use crate::consult::{Reply, ServiceQuery};
use crate::contract::{ComponentCommand, Input, ResolveId, ShardCore, WatchReport};

pub(super) struct Lines {
    pub(super) board: Switchboard,
    pub(super) rows: sbc_table::Memory,
    /// Its writes are never committed.
    pub(super) is_cut_off: bool,
}

/// The only node that is alive.
impl Cluster for World {
    fn has_lease(&self) -> bool {
        true
    }

    fn live_nodes(&self) -> Vec<u64> {
        Vec::new()
    }

    fn has_call(&self, id: u64) -> bool {
        self.core.calls().any(|call| call.id.0 == id)
    }
}

impl Lines {
    pub(super) fn new(node: u8) -> Lines {
        Lines { board: Switchboard::new(node.into()), rows: Default::default(), is_cut_off: false }
    }

    /// Does one turn of the runtime. Returns whether the switchboard has had any output.
    pub(super) fn turn(&mut self, w: &mut World) -> bool {
        let mut inputs = vec![LineInput::Rows(self.rows.updates(0))];
        for report in take(&mut w.watched) {
            match report {
                WatchReport::Line(report) => inputs.push(LineInput::Report(report)),
                other => w.watched.push(other),
            }
        }
        for (id, query) in take(&mut w.service_queries) {
            match query {
                ServiceQuery::Line(query) => {
                    inputs.push(LineInput::Query(Ticket { shard: 0, id: id.0 }, query));
                }
                other => w.service_queries.push_back((id, other)),
            }
        }
        self.board.handle(w.now, w, inputs);
        let outputs: Vec<_> = std::iter::from_fn(|| self.board.poll()).collect();
        let has_output = !outputs.is_empty();
        for output in outputs {
            match output {
                Output::Write(_) if self.is_cut_off => {}
                Output::Write(write) => self.rows.write(0, write),
                Output::Show(line, appearances) => {
                    w.order(ComponentCommand::Line(line, appearances))
                }
                Output::Reply(ticket, reply) => {
                    w.input(Input::Answered {
                        id: ResolveId(ticket.id),
                        reply: Reply::Line(reply),
                    });
                }
            }
        }
        has_output
    }
}
