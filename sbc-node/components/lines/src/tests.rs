//! Several switchboards on a model of the log, which delays their writes and their news.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use sbc_line_types::AppearanceState::{Active, Alerting, Held, HeldPrivate, Progressing, Seized};
use sbc_line_types::*;
use sbc_table::{Memory, RowUpdates, Write};

use super::*;

const LINE: &str = "10@example.com";

#[derive(Clone)]
struct Members {
    live: Vec<u64>,
    calls: Vec<u64>,
    has_lease: bool,
}

impl Cluster for Members {
    fn has_lease(&self) -> bool {
        self.has_lease
    }

    fn live_nodes(&self) -> Vec<u64> {
        self.live.clone()
    }

    fn has_call(&self, call: u64) -> bool {
        self.calls.contains(&call)
    }
}

struct Node {
    board: Switchboard,
    writes: VecDeque<Write>,
    updates: VecDeque<RowUpdates>,
}

struct Nodes {
    now: Instant,
    all: [Node; 2],
    members: Members,
    log: Memory,
    written: usize,
    replies: Vec<(u64, LineReply)>,
}

impl Nodes {
    fn new() -> Nodes {
        let node = |id| Node {
            board: Switchboard::new(id),
            writes: VecDeque::new(),
            updates: VecDeque::new(),
        };
        Nodes {
            now: Instant::now(),
            all: [0, 1].map(node),
            members: Members { live: vec![0, 1], calls: Vec::new(), has_lease: true },
            log: Memory::default(),
            written: 0,
            replies: Vec::new(),
        }
    }

    fn give(&mut self, at: usize, input: Option<Input>) {
        let node = &mut self.all[at];
        node.board.handle(self.now, &self.members, input);
        while let Some(output) = node.board.poll() {
            match output {
                Output::Write(write) => node.writes.push_back(write),
                Output::Reply(ticket, reply) => self.replies.push((ticket.id, reply)),
                Output::Show(_, row) => assert!(row.is_sorted_by(|a, b| a.index < b.index)),
            }
        }
    }

    /// The log takes the next write of a node.
    fn commit(&mut self, at: usize) -> bool {
        let Some(write) = self.all[at].writes.pop_front() else { return false };
        self.written += 1;
        self.log.write(0, write);
        let updates = self.log.updates(0);
        self.all[1 - at].updates.push_back(RowUpdates { written: Vec::new(), ..updates.clone() });
        self.all[at].updates.push_back(updates);
        true
    }

    fn inform(&mut self, at: usize) -> bool {
        let Some(updates) = self.all[at].updates.pop_front() else { return false };
        self.give(at, Some(Input::Rows(updates)));
        true
    }

    fn live(&self) -> Vec<usize> {
        self.members.live.iter().map(|id| usize::try_from(*id).unwrap()).collect()
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            let steps = self.live().into_iter().filter(|at| self.commit(*at) | self.inform(*at));
            if steps.count() == 0 {
                return;
            }
        }
        panic!("the writes do not end");
    }

    fn wait_s(&mut self, seconds: u64) {
        for _ in 0..seconds * 10 {
            self.settle();
            self.now += Duration::from_millis(100);
            self.live().into_iter().for_each(|at| self.give(at, None));
        }
        self.settle();
    }

    fn ask(&mut self, at: usize, id: u64, query: LineQuery) {
        self.give(at, Some(Input::Query(Ticket { shard: 0, id }, query)));
    }

    /// The number `id` is that of the seizure, of its phone and of its ticket.
    fn seize(&mut self, at: usize, id: u64, index: u8) {
        let (holder, phone) = (Holder(id), PhoneId(id));
        self.ask(at, id, LineQuery::Seize { line: LINE.into(), holder, phone, index });
    }

    fn report(&mut self, at: usize, call: u64, used: LineUse) {
        self.give(at, Some(Input::Report(LineReport::Call(call, LineCall::Uses(vec![used])))));
    }

    fn end(&mut self, at: usize, call: u64, moving: &[u64]) {
        let moving = moving.iter().copied().map(Holder).collect();
        self.give(at, Some(Input::Report(LineReport::Call(call, LineCall::Over { moving }))));
    }

    fn rings(&mut self, at: usize, id: u64) {
        self.ask(at, id, LineQuery::Index { line: LINE.into(), holder: Holder(id) });
        self.report(at, id, using(id, Some(Alerting)));
    }

    /// The index, the holder and the state of each key, as the last node has them.
    fn keys(&mut self) -> Vec<(u8, u64, AppearanceState)> {
        self.settle();
        self.all[1].board.appearances().map(|(_, it)| (it.index, it.holder.0, it.state)).collect()
    }
}

fn using(holder: u64, state: Option<AppearanceState>) -> LineUse {
    LineUse {
        line: LINE.into(),
        appearance_count: 3,
        holder: Holder(holder),
        state,
        party: None,
        succeeds: Vec::new(),
        phone: None,
        wanted: None,
    }
}

proptest! {
    #[test]
    fn a_key_has_one_holder_in_any_order_of_writes_and_news(
        steps in prop::collection::vec((0..2usize, 0..6u8), 0..40),
    ) {
        let mut nodes = Nodes::new();
        let mut seizures = Vec::new();
        for (id, (at, step)) in (0..).zip(steps) {
            match step {
                0 => _ = nodes.commit(at),
                1 => _ = nodes.inform(at),
                2 => nodes.rings(at, id),
                _ => {
                    nodes.seize(at, id, step - 2);
                    seizures.push((id, step - 2));
                }
            }
        }
        let keys = nodes.keys();
        for (id, reply) in &nodes.replies {
            let holds = keys.iter().any(|(_, holder, _)| holder == id);
            prop_assert_eq!(*reply, if holds { LineReply::Granted } else { LineReply::Busy });
        }
        for (id, index) in seizures {
            prop_assert!(nodes.replies.iter().any(|(asker, _)| *asker == id));
            prop_assert!(keys.iter().any(|key| key.0 == index));
            prop_assert!(keys.iter().all(|key| key.1 != id || key.0 == index));
        }
    }
}

#[test]
fn a_call_at_any_node_takes_the_key_that_its_phone_has_seized_and_no_other() {
    let mut nodes = Nodes::new();
    nodes.seize(0, 1, 2);
    nodes.commit(0);
    // The second node has not seen the seizure yet.
    let dialled = |id| LineUse { wanted: Some(2), ..using(id, Some(Progressing)) };
    nodes.report(1, 7, LineUse { phone: Some(PhoneId(9)), ..dialled(7) });
    assert_eq!(nodes.keys(), [(1, 7, Progressing), (2, 1, Seized(PhoneId(1)))]);
    nodes.report(1, 8, LineUse { phone: Some(PhoneId(1)), ..dialled(8) });
    nodes.wait_s(30);
    assert_eq!(nodes.keys(), [(1, 7, Progressing), (2, 8, Progressing)]);
}

#[test]
fn a_successor_gets_the_key_and_its_predecessor_no_other() {
    let mut nodes = Nodes::new();
    nodes.report(0, 1, LineUse { wanted: Some(3), ..using(1, Some(Held)) });
    nodes.settle();
    nodes.report(1, 2, LineUse { succeeds: vec![Holder(1)], ..using(2, Some(Active)) });
    assert_eq!(nodes.keys(), [(3, 2, Active)]);
    nodes.end(0, 1, &[]);
    assert_eq!(nodes.keys(), [(3, 2, Active)]);
    nodes.end(1, 2, &[]);
    assert_eq!(nodes.keys(), []);
    assert!(nodes.all.iter().all(|node| node.board.is_idle()));
}

#[test]
fn a_dialog_keeps_its_key_through_a_transfer_in_either_order_of_the_reports() {
    for is_new_first in [false, true] {
        let mut nodes = Nodes::new();
        nodes.report(0, 1, LineUse { wanted: Some(2), ..using(5, Some(Active)) });
        nodes.settle();
        for is_new in [is_new_first, !is_new_first] {
            if is_new {
                nodes.report(0, 2, using(5, Some(Active)));
            } else {
                nodes.end(0, 1, &[5]);
            }
            nodes.wait_s(1);
            assert_eq!(nodes.keys(), [(2, 5, Active)]);
        }
        nodes.wait_s(10);
        nodes.end(0, 2, &[5]);
        assert_eq!(nodes.keys(), [(2, 5, Active)]);
        nodes.wait_s(4);
        assert_eq!(nodes.keys(), []);
    }
}

#[test]
fn only_the_calls_that_outlive_their_node_keep_their_keys_and_their_hold() {
    let mut nodes = Nodes::new();
    nodes.seize(0, 1, 1);
    nodes.rings(0, 2);
    nodes.report(0, 3, using(3, Some(HeldPrivate)));
    assert_eq!(nodes.keys().len(), 3);
    nodes.members = Members { live: vec![1], calls: vec![3], has_lease: true };
    nodes.wait_s(4);
    assert_eq!(nodes.keys(), [(3, 3, HeldPrivate)]);
    nodes.report(1, 3, using(3, None));
    nodes.members.calls.clear();
    nodes.wait_s(4);
    assert_eq!(nodes.keys(), [(3, 3, HeldPrivate)]);
}

#[test]
fn two_nodes_that_both_report_a_call_do_not_overwrite_each_other_for_ever() {
    let mut nodes = Nodes::new();
    nodes.report(0, 1, using(1, Some(Held)));
    nodes.settle();
    nodes.report(1, 1, using(1, Some(Active)));
    nodes.wait_s(5);
    assert_eq!((nodes.keys(), nodes.written), (vec![(1, 1, Active)], 2));
}

#[test]
fn without_a_majority_no_key_is_granted_and_a_call_gets_its_own_afterwards() {
    let mut nodes = Nodes::new();
    nodes.members.has_lease = false;
    nodes.seize(0, 1, 1);
    nodes.rings(0, 2);
    assert_eq!(nodes.replies, [(1, LineReply::Undecided), (2, LineReply::Undecided)]);
    nodes.wait_s(2);
    assert_eq!(nodes.written, 0);
    nodes.members.has_lease = true;
    nodes.wait_s(1);
    assert_eq!(nodes.keys(), [(1, 2, Alerting)]);
}

#[test]
fn a_seizure_that_is_committed_after_its_refusal_shows_no_key_for_long() {
    let mut nodes = Nodes::new();
    nodes.seize(0, 1, 1);
    let late = nodes.all[0].writes.pop_front().unwrap();
    nodes.wait_s(3);
    assert_eq!(nodes.replies, [(1, LineReply::Undecided)]);
    let timed_out =
        RowUpdates { written: vec![(late.name.clone(), false)], ..RowUpdates::default() };
    nodes.give(0, Some(Input::Rows(timed_out)));
    nodes.all[0].writes.push_back(late);
    assert_eq!(nodes.keys().len(), 1);
    nodes.wait_s(4);
    assert_eq!(nodes.keys(), []);
}

#[test]
fn a_seizure_lasts_while_any_node_renews_it() {
    let mut nodes = Nodes::new();
    nodes.seize(0, 1, 1);
    for _ in 0..4 {
        nodes.wait_s(10);
        nodes.give(1, Some(Input::Report(LineReport::Renewed(LINE.into(), Holder(1)))));
        assert_eq!(nodes.keys(), [(1, 1, Seized(PhoneId(1)))]);
    }
    nodes.wait_s(22);
    assert_eq!(nodes.keys(), []);
    assert!(nodes.all.iter().all(|node| node.board.is_idle()));
}
