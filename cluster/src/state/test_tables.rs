//! Tables without Raft, for the tests of code that acts on them.

use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use super::{Conditions, Effect, FORMAT_VERSION, Node, Tables, Writer};
use crate::command::Command;
use crate::condition::Condition;
use crate::types::{CommandResult, DialogKey, NodeId};

/// The tables of a cluster in which every command is committed at once.
pub struct TestTables {
    tables: Tables,
    index: u64,
    moves: Vec<(NodeId, NodeId, Vec<DialogKey>)>,
}

impl TestTables {
    /// A cluster whose members `n1`, `n2`, … are up.
    pub fn new(members: u64) -> TestTables {
        let member = |n| (NodeId(n), Node::founder(format!("n{n}"), String::new(), FORMAT_VERSION));
        let members: Vec<_> = (1..=members).map(member).collect();
        TestTables { tables: Tables::genesis(b"test", &members), index: 1, moves: Vec::new() }
    }

    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Applies a command that `node` writes.
    pub fn write(&mut self, node: NodeId, command: Command) -> CommandResult {
        let Some(op) = command.0.op else { return CommandResult::Done { changed: false } };
        self.index += 1;
        let epoch = self.epoch(node);
        let writer = Writer { version: FORMAT_VERSION, node, boot: 1, epoch, index: self.index };
        let mut effects = Vec::new();
        let result = self.tables.execute(writer, op, &mut effects);
        for effect in effects {
            if let Effect::Moved { from, to, dialogs } = effect {
                self.moves.push((from, to, dialogs));
            }
        }
        result.unwrap_or_else(CommandResult::Rejected)
    }

    /// Declares a member down, as the leader does.
    pub fn declare_down(&mut self, node: NodeId) {
        let op = Op::NodeDown(pb::NodeDown { id: node.0, epoch: self.epoch(node) });
        self.write(node, Command::new(op));
    }

    /// Declares a member up, as the leader does.
    pub fn declare_up(&mut self, node: NodeId) {
        let op = Op::NodeUp(pb::NodeUp { id: node.0, epoch: self.epoch(node) });
        self.write(node, Command::new(op));
    }

    /// Begins or ends one drain, as the leader does.
    pub fn review_conditions(&mut self, conditions: impl IntoIterator<Item = (NodeId, Condition)>) {
        let commands = self.tables.next_eligibility_change(&Conditions::from_iter(conditions));
        for command in commands {
            self.write(NodeId(0), command);
        }
    }

    /// Writes an entry of the clock, with the offset of each member's wall clock and their median.
    pub fn move_clock(&mut self, now_ms: u64, offsets_ms: &[i64], agreed_ms: i64) {
        let clock = |(node, &offset_ms)| pb::WallClock { node, offset_ms };
        let nodes = (1..).zip(offsets_ms).map(clock).collect();
        let wall_clocks = Some(pb::WallClocks { agreed_ms, nodes, is_complete: false });
        self.write(NodeId(0), Command::new(Op::Clock(pb::Clock { now_ms, wall_clocks })));
    }

    /// The dialogs that have moved since the last call, with their former and their new owner.
    pub fn take_moves(&mut self) -> Vec<(NodeId, NodeId, Vec<DialogKey>)> {
        std::mem::take(&mut self.moves)
    }

    fn epoch(&self, node: NodeId) -> u64 {
        self.tables.node(node).map_or(0, |node| node.epoch)
    }
}
