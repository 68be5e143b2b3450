//! This node's share of the limits of one trunk, group, set of prefixes or user.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::MS;
use super::contract::{Log, Message, Output, Requester, ShareMembership, WriteId, Writer};
use super::row::{self, Row};
use crate::routing::{CallLimits, Capacity, Demand, Gate, LimitKey, RejectCause, Table};

/// The time for which a node keeps spare capacity after its last call.
const SPARE_FOR_NS: u64 = 60_000 * MS;
/// The time after a recall for which a node keeps none.
const SCARCE_FOR_NS: u64 = 1_000 * MS;
/// The least time between two recalls. The calls of a storm at a full limit share one.
const RECALL_PAUSE_NS: u64 = 5 * MS;
/// The time after which a recall counts as lost.
const RECALL_WITHIN_NS: u64 = 500 * MS;
/// A recall frees one slot of a full rate, and one more for each so many slots in use. One slot at a
/// time would move a large rate too slowly to a burst at another node.
const SLOTS_PER_FREED: u32 = 64;
/// The pause after a write that has failed.
const WRITE_PAUSE_NS: u64 = 100 * MS;

/// The surroundings of one look at a limit.
pub(super) struct Scope<'a> {
    pub(super) now_ns: u64,
    pub(super) table: &'a Table,
    pub(super) log: &'a dyn Log,
    pub(super) membership: ShareMembership,
    /// The lease has been missing for longer than an election takes.
    pub(super) is_cut_off: bool,
    /// The longest wait of a claim.
    pub(super) wait_ns: u64,
    /// The other live nodes that answer recalls.
    pub(super) recallable: &'a [u64],
    pub(super) out: &'a mut VecDeque<Output>,
}

/// The next time at which a limit needs a look, beside the ticks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Next {
    Tick,
    At(u64),
    /// The node holds and needs nothing.
    Never,
}

/// The latest write of a limit's rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Write {
    /// A share in the log is that of an earlier run, and may be about to expire.
    None,
    UnderWay {
        left: u8,
        has_failed: bool,
        epoch: u64,
    },
    Committed {
        epoch: u64,
    },
    /// It may still be applied, and lower the share.
    Failed {
        retry_ns: u64,
    },
}

/// A recall that this node has sent.
#[derive(Debug)]
struct Recall {
    /// Also its id.
    sent_ns: u64,
    /// Its result holds for the claims below this ticket: they waited before it was sent.
    ticket: u64,
    /// The nodes that were asked, with their answers.
    kept: Vec<(u64, Option<[u32; 2]>)>,
}

/// A recall of another node that has no answer yet.
#[derive(Clone, Copy, Debug)]
struct Recalled {
    node: u64,
    id: u64,
    /// The write that gives capacity back has begun.
    is_served: bool,
}

#[derive(Debug)]
pub(super) struct Limit {
    gate: Arc<Gate>,
    keys: [u64; 2],
    /// The share that the gate admits calls by. It is lowered before a write and raised after it.
    share: Capacity,
    write: Write,
    /// The calls that wait, by ticket.
    requests: BTreeMap<u64, Requester>,
    recall: Option<Recall>,
    next_recall_ns: u64,
    recalled: Vec<Recalled>,
    scarce_until_ns: u64,
    /// The limits and the state at the last look, if that left nothing to do.
    settled: Option<(CallLimits, Capacity, bool)>,
}

fn both(capacity: Capacity) -> [u32; 2] {
    [capacity.calls, capacity.starts]
}

fn capacity([calls, starts]: [u32; 2]) -> Capacity {
    Capacity { calls, starts }
}

/// The number of further calls that the other nodes leave room for, by row.
fn room(rows: &[Row; 2], demand: &Demand) -> [u32; 2] {
    [0, 1].map(|at| rows[at].available().saturating_sub(both(demand.used)[at]))
}

impl Limit {
    pub(super) fn new(gate: Arc<Gate>, keys: [u64; 2]) -> Limit {
        Limit {
            gate,
            keys,
            share: Capacity::default(),
            write: Write::None,
            requests: BTreeMap::new(),
            recall: None,
            next_recall_ns: 0,
            recalled: Vec::new(),
            scarce_until_ns: 0,
            settled: None,
        }
    }

    pub(super) fn has(&self, gate: &Arc<Gate>) -> bool {
        Arc::ptr_eq(&self.gate, gate)
    }

    /// Goes on with the gate of an owner that was removed and made again.
    pub(super) fn replace_gate(
        &mut self,
        gate: Arc<Gate>,
        now_ns: u64,
        out: &mut VecDeque<Output>,
    ) {
        lift(&self.gate, now_ns);
        self.gate = gate;
        out.extend(std::mem::take(&mut self.requests).into_values().map(Output::Answer));
        self.recall = None;
    }

    pub(super) fn request(&mut self, ticket: u64, requester: Requester) {
        self.requests.insert(ticket, requester);
    }

    pub(super) fn written(&mut self, is_committed: bool, now_ns: u64) {
        let Write::UnderWay { left, has_failed, epoch } = self.write else { return };
        let has_failed = has_failed || !is_committed;
        self.write = match (left, has_failed) {
            (2.., _) => Write::UnderWay { left: left - 1, has_failed, epoch },
            (_, true) => Write::Failed { retry_ns: now_ns + WRITE_PAUSE_NS },
            (_, false) => Write::Committed { epoch },
        };
    }

    pub(super) fn recalled(&mut self, node: u64, id: u64, now_ns: u64) {
        self.recalled.retain(|earlier| earlier.node != node);
        self.recalled.push(Recalled { node, id, is_served: false });
        self.scarce_until_ns = now_ns + SCARCE_FOR_NS;
    }

    pub(super) fn kept(&mut self, node: u64, id: u64, amounts: [u32; 2]) {
        let Some(recall) = self.recall.as_mut().filter(|recall| recall.sent_ns == id) else {
            return;
        };
        if let Some((_, answer)) = recall.kept.iter_mut().find(|(asked, _)| *asked == node) {
            *answer = Some(amounts);
        }
    }

    /// Whether a look would find what the last one found, unless other nodes have changed their shares.
    pub(super) fn is_settled(&self, now_ns: u64) -> bool {
        self.settled.is_some_and(|(limits, used, keeps_spare)| {
            let demand = self.gate.demand(&limits, now_ns);
            demand.used == used && self.keeps_spare(&demand, now_ns) == keeps_spare
        })
    }

    fn is_user(&self) -> bool {
        matches!(self.gate.key(), Some(LimitKey::User(_)))
    }

    /// Users keep no spare capacity, because there are too many of them for the table of the log.
    fn keeps_spare(&self, demand: &Demand, now_ns: u64) -> bool {
        let is_busy = demand.last_claim_ns.is_some_and(|at| now_ns < at + SPARE_FOR_NS);
        is_busy && now_ns >= self.scarce_until_ns && !self.is_user()
    }

    /// Compares the share with the demand, and takes the next step. Without `is_tick` a share
    /// shrinks only for a recall, so that a call that begins and ends need not cost a write.
    pub(super) fn look(&mut self, scope: &mut Scope<'_>, is_tick: bool) -> Next {
        let limits = scope.table.limits_of(&self.gate);
        let (rows, window_ns) =
            row::read(scope.log, self.keys, &limits, self.is_user(), scope.recallable);
        let mut look = Look { scope, limits, rows, window_ns };
        self.gate.deny_overdue(look.scope.wait_ns, &limits, look.scope.now_ns);
        let mut next = Next::Tick;
        if look.scope.membership.has_lease {
            next = self.adjust(&mut look, is_tick);
        } else if look.scope.is_cut_off {
            self.take_even_part(&look);
        } else {
            self.stay_within(&look.rows);
        }
        let demand = self.assign(&look);
        let waiting = self.requests.split_off(&demand.first_waiting);
        let decided = std::mem::replace(&mut self.requests, waiting);
        look.scope.out.extend(decided.into_values().map(Output::Answer));

        let is_quiet = matches!(self.write, Write::None | Write::Committed { .. })
            && demand.waiting == 0
            && self.recalled.is_empty()
            && look.scope.now_ns >= self.next_recall_ns;
        let keeps_spare = self.keeps_spare(&demand, look.scope.now_ns);
        self.settled = (is_quiet && is_tick).then_some((limits, demand.used, keeps_spare));
        if is_quiet && look.rows.iter().all(|row| row.own == 0) && self.retire(&look) {
            return Next::Never;
        }
        next
    }

    /// Takes the share away from a gate that uses none of it; `false` if it does.
    fn retire(&mut self, look: &Look<'_, '_>) -> bool {
        let share = std::mem::take(&mut self.share);
        let demand = self.assign(look);
        if demand.used == Capacity::default() && demand.waiting == 0 {
            return true;
        }
        self.share = share;
        self.assign(look);
        false
    }

    fn assign(&self, look: &Look<'_, '_>) -> Demand {
        self.gate.assign(self.share, look.window_ns, &look.limits, look.scope.now_ns)
    }

    /// Lowers the share to that in the log. It does not rise, because the log may be out of date.
    fn stay_within(&mut self, rows: &[Row; 2]) {
        self.share = capacity([0, 1].map(|at| both(self.share)[at].min(rows[at].held())));
    }

    /// Decides all claims without the other nodes.
    fn take_even_part(&mut self, look: &Look<'_, '_>) {
        let nodes = look.scope.membership.nodes;
        self.stay_within(&look.rows);
        self.share = capacity([0, 1].map(|at| {
            let row = &look.rows[at];
            // The calls of a user on a node that may be dead must not keep the user from calling.
            let most = if self.is_user() { u32::MAX } else { row.available() };
            row.even_part(nodes).min(most).max(both(self.share)[at])
        }));
        self.gate.free_starts(self.assign(look).waiting, look.scope.now_ns);
        self.assign(look);
        self.gate.deny_overdue(0, &look.limits, look.scope.now_ns);
        self.recall = None;
        self.recalled.clear();
    }

    fn adjust(&mut self, look: &mut Look<'_, '_>, is_tick: bool) -> Next {
        let is_confirmed = self.write == Write::Committed { epoch: look.scope.membership.epoch };
        if is_confirmed {
            self.share = capacity(look.rows.each_ref().map(Row::held));
        } else {
            self.stay_within(&look.rows);
        }
        let mut demand = self.assign(look);
        match self.write {
            Write::UnderWay { .. } => return Next::Tick,
            Write::Failed { retry_ns } if look.scope.now_ns < retry_ns => return Next::Tick,
            Write::None | Write::Committed { .. } | Write::Failed { .. } => {}
        }
        if is_confirmed {
            self.answer_recalls(look, &demand, |recalled| recalled.is_served);
        }
        let [_, rate_room] = room(&look.rows, &demand);
        let freed = 1 + demand.used.starts / SLOTS_PER_FREED;
        // This node may not have applied the write that took the slots of the last recall. So the rate
        // counts as full even if those slots still look free.
        if rate_room <= freed && self.recalled.iter().any(|recalled| !recalled.is_served) {
            self.gate.free_starts(freed, look.scope.now_ns);
            demand = self.assign(look);
        }
        self.conclude_recall(look, &mut demand);
        let next = self.begin_recall(look, &mut demand);
        if self.reserve(look, &demand, is_confirmed, is_tick || !self.recalled.is_empty()) {
            self.recalled.iter_mut().for_each(|recalled| recalled.is_served = true);
        } else {
            self.answer_recalls(look, &demand, |_| true);
        }
        next
    }

    fn answer_recalls(
        &mut self,
        look: &mut Look<'_, '_>,
        demand: &Demand,
        is_due: fn(&Recalled) -> bool,
    ) {
        let amounts = [0, 1].map(|at| look.rows[at].amount(both(demand.used)[at]));
        for Recalled { node, id, .. } in self.recalled.extract_if(.., |recalled| is_due(recalled)) {
            let message = Message::Kept { id, calls_row: self.keys[0], amounts };
            look.scope.out.push_back(Output::Send { to: node, message });
        }
    }

    /// Once all nodes have answered the recall, puts their answers in place of their shares, which
    /// this node may not have applied yet.
    fn conclude_recall(&mut self, look: &mut Look<'_, '_>, demand: &mut Demand) {
        let now_ns = look.scope.now_ns;
        self.recall
            .take_if(|recall| demand.waiting == 0 || now_ns >= recall.sent_ns + RECALL_WITHIN_NS);
        let is_answered = |recall: &mut Recall| recall.kept.iter().all(|(_, kept)| kept.is_some());
        let Some(recall) = self.recall.take_if(is_answered) else { return };
        for (at, row) in look.rows.iter_mut().enumerate() {
            for (node, share) in &mut row.holders {
                let kept =
                    recall.kept.iter().find(|(asked, _)| asked == node).and_then(|kept| kept.1);
                // A node that was not asked has got its share since, and may not use it.
                *share = kept.map_or(0, |kept| kept[at].min(*share));
            }
        }
        self.deny_if_full(look, demand, recall.ticket);
    }

    fn deny_if_full(&self, look: &Look<'_, '_>, demand: &mut Demand, below: u64) {
        if matches!(room(&look.rows, demand), [calls, 0] if calls > 0) {
            self.gate.free_starts(demand.waiting, look.scope.now_ns);
            *demand = self.assign(look);
        }
        let (row, cause) = match room(&look.rows, demand) {
            [0, _] => (&look.rows[0], RejectCause::MaxCalls),
            [_, 0] => (&look.rows[1], RejectCause::MaxCps),
            [_, _] => return,
        };
        self.gate.deny(below, cause, row.fixed == 0);
        *demand = self.assign(look);
    }

    /// Asks the other nodes for their spare capacity, if claims wait and the log has no room for them.
    fn begin_recall(&mut self, look: &mut Look<'_, '_>, demand: &mut Demand) -> Next {
        let now_ns = look.scope.now_ns;
        if demand.waiting == 0 || !room(&look.rows, demand).contains(&0) {
            return Next::Tick;
        }
        self.scarce_until_ns = now_ns + SCARCE_FOR_NS;
        if self.recall.is_some() {
            return Next::Tick;
        }
        if now_ns < self.next_recall_ns {
            return Next::At(self.next_recall_ns);
        }
        let asked = self.send_recall(look);
        let ticket = demand.next_ticket;
        if asked.is_empty() {
            self.deny_if_full(look, demand, ticket);
        } else {
            let kept = asked.into_iter().map(|node| (node, None)).collect();
            self.recall = Some(Recall { sent_ns: now_ns, ticket, kept });
            self.next_recall_ns = now_ns + RECALL_PAUSE_NS;
        }
        Next::Tick
    }

    /// Returns the nodes that get the recall.
    fn send_recall(&self, look: &mut Look<'_, '_>) -> Vec<u64> {
        let mut nodes: Vec<u64> =
            look.rows.iter().flat_map(|row| &row.holders).map(|(node, _)| *node).collect();
        nodes.sort_unstable();
        nodes.dedup();
        let message = Message::Recall { id: look.scope.now_ns, rows: self.keys };
        look.scope.out.extend(nodes.iter().map(|to| Output::Send { to: *to, message }));
        nodes
    }

    /// Writes the rows whose share is wrong or in doubt; `false` if there is none.
    fn reserve(
        &mut self,
        look: &mut Look<'_, '_>,
        demand: &Demand,
        is_confirmed: bool,
        may_shrink: bool,
    ) -> bool {
        let ShareMembership { epoch, nodes, is_draining, .. } = look.scope.membership;
        let admitted = room(&look.rows, demand).into_iter().fold(demand.waiting, u32::min);
        let keeps_spare = !is_draining && self.keeps_spare(demand, look.scope.now_ns);
        let has_failed = matches!(self.write, Write::Failed { .. });
        let targets = [0, 1].map(|at| {
            let row = &look.rows[at];
            let need = both(demand.used)[at].saturating_add(admitted);
            let spare = if keeps_spare { row.spare(need, nodes) } else { 0 };
            let is_in_doubt = !is_confirmed && (row.own > 0 || (has_failed && row.is_limited()));
            row.correction(need, spare, may_shrink)
                .or(is_in_doubt.then_some(need.saturating_add(spare)))
        });
        if targets == [None; 2] {
            if has_failed {
                self.write = Write::None;
            }
            return false;
        }
        // The gate stops using capacity before the log can give it to another node.
        self.share =
            capacity([0, 1].map(|at| both(self.share)[at].min(targets[at].unwrap_or(u32::MAX))));
        let used = both(self.assign(look).used);
        let id = WriteId(Writer::Limit(self.keys[0]));
        let mut left = 0;
        for (at, row) in look.rows.iter().enumerate() {
            let Some(calls) = targets[at] else { continue };
            let reservation = row.reservation(calls, used[at]);
            look.scope.out.push_back(Output::Reserve { id, reservation });
            left += 1;
        }
        self.write = Write::UnderWay { left, has_failed: false, epoch };
        // Forced calls that take the shares past the limit leave no room for spare capacity elsewhere.
        if used[0] > look.rows[0].held().max(look.rows[0].available()) {
            self.send_recall(look);
        }
        true
    }
}

/// Lets in all calls that wait at the gate of an owner that was removed.
pub(super) fn lift(gate: &Gate, now_ns: u64) {
    gate.assign(Capacity::default(), 0, &CallLimits::default(), now_ns);
}

/// One look at a limit.
struct Look<'s, 'a> {
    scope: &'s mut Scope<'a>,
    limits: CallLimits,
    rows: [Row; 2],
    window_ns: u64,
}
