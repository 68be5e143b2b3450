//! A caller that takes the place of another, by an attended transfer.

use sbc_queue_types::{CallRef, QueueCommand, QueueOutcome};

use super::Dispatcher;
use super::calls::EndedCall;
use crate::contract::Output;
use crate::rows::CallerRow;

/// The time for which a succession outlasts the successor's row. An agent may serve the successor before the
/// transferor's call has reached its next node.
const REMEMBERED_MS: u64 = 60_000;

#[derive(Clone, Copy, Debug)]
pub(super) struct Succession {
    successor: CallRef,
    /// The last time at which the log had the successor's row.
    seen_ms: u64,
}

impl Dispatcher {
    /// Gives a new row the position of the call that it succeeds. If that row has gone already, the time of the
    /// arrival stands for the position.
    pub(super) fn inherit_position(&self, row: &mut CallerRow) {
        if let Some(former) = row.succeeds.and_then(|former| self.table.caller(former)) {
            row.since_ms = former.since_ms;
            row.priority = row.priority.max(former.priority);
            // A PBX may consult with the caller's number, and the agents then see the same caller again.
            if former.caller == row.caller {
                row.eligibility.inherit_misses(&former.eligibility);
            }
        }
    }

    pub(super) fn note_successor(&mut self, now_ms: u64, successor: CallRef) {
        if let Some(former) = self.table.caller(successor).and_then(|row| row.succeeds) {
            self.successions.insert(former, Succession { successor, seen_ms: now_ms });
            self.give_way(now_ms, former);
        }
    }

    pub(super) fn forget_successions(&mut self, now_ms: u64) {
        self.successions.retain(|_, it| {
            if self.table.caller(it.successor).is_some() {
                it.seen_ms = now_ms;
            }
            now_ms < it.seen_ms + REMEMBERED_MS
        });
    }

    /// Frees the position and the agent of the caller `former`, if it has a successor. The node of the transfer
    /// cannot reach a call of another node, so each node ends its own. Runs when the row or the call changes.
    pub(super) fn give_way(&mut self, now_ms: u64, former: CallRef) {
        let Some(&Succession { successor, .. }) = self.successions.get(&former) else { return };
        if self.caller(former).is_some_and(|caller| !caller.is_hung_up()) {
            self.change_claim(former, |caller| caller.end_wait(now_ms, QueueOutcome::Transferred));
            self.out.push_back(Output::Command(former, QueueCommand::GiveWay));
        } else if self.calls.contains_key(&successor) && !self.calls.contains_key(&former) {
            self.ended.insert(former, EndedCall::everywhere(now_ms));
        }
        // An agent that has answered the transferor a moment too late would wait for the caller in vain.
        for (call, local) in &mut self.calls {
            if local.ended_wait.take_if(|wait| *wait == former).is_some() {
                self.out.push_back(Output::Command(*call, QueueCommand::GiveWay));
            }
        }
        self.mark_rows_of(former);
    }
}
