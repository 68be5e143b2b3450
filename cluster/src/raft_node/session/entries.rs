//! Makes log entries of this node's proposals. From format 8 on, the frequent commands share entries, and a
//! dialog that has a row is written as a patch.
//!
//! The session keeps each proposal whole, and its entry is made again whenever it is sent.

use prost::Message as _;
use raft::eraftpb::Entry;
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use super::{BATCH_BYTES_MAX, Pending, Session, row_of};
use crate::raft_node::RaftNode;
use crate::state::batch::{self, Packer};
use crate::state::patch::Base;
use crate::state::{BATCHES, Tables};

/// The most proposals that are sent and not applied.
const WINDOW: usize = 4_096;

impl Session {
    /// The proposals that may be sent now.
    fn unsent(&self) -> impl Iterator<Item = (u64, &Pending)> {
        let mut bytes = 0;
        let unsent = self.pending.range(self.sent + 1..).map(|(seq, pending)| (*seq, pending));
        unsent.take(WINDOW.saturating_sub(self.in_flight)).take_while(move |(_, pending)| {
            let has_room = bytes <= 16 * BATCH_BYTES_MAX;
            bytes += pending.bytes;
            has_room
        })
    }

    /// The patch that stands for a proposal, if it writes a dialog whose row is known.
    fn patch(&self, tables: &Tables, seq: u64, pending: &Pending) -> Option<pb::Command> {
        let Some(Op::PutDialog(write)) = &pending.command.op else { return None };
        if seq <= self.whole_until {
            return None;
        }
        let base = match pending.follows.and_then(|earlier| self.pending.get(&earlier)) {
            Some(earlier) => match &earlier.command.op {
                Some(Op::PutDialog(earlier)) => Base::of_write(earlier),
                _ => return None,
            },
            None => Base::of_row(tables.dialog(&row_of(&pending.command)?)?),
        };
        Some(pb::Command { op: Some(Op::PatchDialog(base.patch(write)?)) })
    }
}

impl RaftNode {
    /// Adds the entries of the next proposals. Returns the sequence number of the last one, and their number.
    pub(super) fn add_unsent(&self, entries: &mut Vec<Entry>) -> (u64, usize) {
        let session = &self.session;
        let mut unsent = session.unsent().peekable();
        if self.leader.is_none() || unsent.peek().is_none() {
            return (session.sent, 0);
        }
        let last_sent = session.pending.range(..=session.sent).next_back();
        let mut last = last_sent.map_or(session.done, |(seq, _)| *seq);
        let mut count = 0;
        let version = self.format();
        let tables = self.tables.read();
        let mut packer = Packer::default();
        while let Some((seq, first)) = unsent.next() {
            let mut proposal = pb::Proposal {
                version,
                node: self.config.id.0,
                boot: self.config.boot,
                seq,
                prev: last,
                epoch: first.epoch,
                ..pb::Proposal::default()
            };
            if version >= BATCHES && batch::takes(&first.command) {
                let mut next = Some((seq, first));
                while let Some((seq, pending)) = next {
                    let patch = session.patch(&tables, seq, pending);
                    packer.add(patch.as_ref().unwrap_or(&pending.command));
                    last = seq;
                    count += 1;
                    next = unsent.next_if(|(seq, pending)| {
                        *seq == last + 1
                            && pending.epoch == first.epoch
                            && batch::takes(&pending.command)
                            && !packer.is_full()
                    });
                }
                proposal.batch = Some(packer.finish());
            } else {
                proposal.command = Some(first.command.clone());
                last = seq;
                count += 1;
            }
            entries.push(Entry { data: proposal.encode_to_vec().into(), ..Entry::default() });
        }
        (last, count)
    }
}
