//! A caller that takes the place of another, by an attended transfer.

use sbc_queue_types::{CallRef, QueueOrder};

use super::Dispatcher;
use crate::caller::Caller;
use crate::contract::Output;
use crate::rows::CallerRow;

impl Dispatcher {
    /// Gives a new row the place of the call that it succeeds. If that row has gone already, the time of the
    /// arrival stands for the place.
    pub(super) fn inherit_place(&self, row: &mut CallerRow) {
        if let Some(former) = row.succeeds.and_then(|former| self.table.caller(former)) {
            row.since_ms = former.since_ms;
            row.priority = row.priority.max(former.priority);
        }
    }

    /// Frees the place and the agent of the caller `former`, if the log has its successor. The node of the transfer
    /// cannot reach a call of another node, so each node ends its own. Runs when the row or the call changes.
    pub(super) fn give_way(&mut self, now_ms: u64, former: CallRef) {
        let Some(successor) = self.table.successor_of(former) else { return };
        if self.caller(former).is_some() {
            self.change_claim(former, Caller::give_way);
            self.out.push_back(Output::Order(former, QueueOrder::GiveWay));
        } else if self.calls.contains_key(&successor) && !self.calls.contains_key(&former) {
            self.ended.insert(former, now_ms);
        }
        // An agent that has answered the transferor a moment too late would wait for the caller in vain.
        let served = self.calls.iter().filter(|(_, local)| local.ended_wait == Some(former));
        self.out.extend(served.map(|(call, _)| Output::Order(*call, QueueOrder::GiveWay)));
        self.mark_rows_of(former);
    }
}
