//! Dispatchers of two nodes on one log, whose writes a test can delay. The tests of the core and the
//! simulation have them with real calls.

#![expect(clippy::indexing_slicing, reason = "tests")]

mod callbacks;
mod eligibility;

use std::collections::BTreeMap;
use std::sync::Arc;

use proptest::prelude::*;
use sbc_queue_types::{
    AgentChange, AgentReport, CallRef, CallReport, CallState, CallbackKey, CallbackResult,
    CallerRequest, Miss, Part, Queue, QueueCommand, QueueOutcome, QueuePlan, QueueSign,
    WaitingCaller,
};
use sbc_table::{Memory, RowUpdates, Terms, Write};

use crate::{AgentState, Dispatcher, Input, Output};

struct Two {
    now_ms: u64,
    nodes: [Dispatcher; 2],
    /// The answer of each node's shards to a survey.
    makes_calls: [bool; 2],
    rows: Memory,
    writes: Vec<(usize, Write)>,
    commands: Vec<(u64, QueueCommand)>,
}

fn written(name: String, is_applied: bool) -> Input {
    Input::Rows(RowUpdates { written: vec![(name, is_applied)], ..RowUpdates::default() })
}

impl Two {
    fn new(agents: &[&str], size: usize) -> Two {
        let (rows, writes, commands) = Default::default();
        let nodes = [0, 1].map(Dispatcher::new);
        let mut two = Two { now_ms: 1_000, nodes, makes_calls: [true; 2], rows, writes, commands };
        two.configure(agents, size);
        two
    }

    fn configure(&mut self, agents: &[&str], size: usize) {
        let agents = agents.iter().map(|agent| (*agent).into()).collect();
        let callback = Some(CallbackKey::new('1', "promise".into()));
        let queue = Queue { size, callback, ..Queue::new("music".into(), agents) };
        let plan = QueuePlan::new(BTreeMap::new(), [("q".into(), queue)].into(), &[]);
        self.tell_all(&Input::Configure(Arc::new(plan)));
    }

    fn tell(&mut self, node: usize, input: Input) {
        self.nodes[node].handle(self.now_ms, [input]);
        while let Some(output) = self.nodes[node].poll() {
            match output {
                Output::Write(write) => self.writes.push((node, write)),
                Output::Command(call, command) => self.commands.push((call.0, command)),
                Output::Sign(QueueSign::Survey(_)) => {
                    let report = AgentReport::MakesCalls(self.makes_calls[node]);
                    self.nodes[node].handle(self.now_ms, [Input::Agents(report)]);
                }
                Output::Sign(_) | Output::Event(_) => {}
            }
        }
    }

    fn tell_all(&mut self, input: &Input) {
        (0..2).for_each(|node| self.tell(node, input.clone()));
    }

    fn report(&mut self, node: usize, call: u64, report: CallReport) {
        self.tell(node, Input::Calls(vec![(CallRef(call), report)]));
    }

    fn waits(&mut self, node: usize, call: u64, takeovers: usize) {
        self.waits_with(node, call, takeovers, None);
    }

    /// Call 1 asks for a callback on node 0, and is hung up.
    fn books(&mut self) {
        self.waits_with(0, 1, 0, Some(CallerRequest::CallBack(Some("1@x".into()))));
        assert_eq!(self.commands, [], "promised before it is in the log");
        self.pass_s(0);
        assert_eq!(
            std::mem::take(&mut self.commands),
            [(1, QueueCommand::HangUp(QueueOutcome::Callback))]
        );
        self.report(0, 1, CallReport::Over);
        self.pass_s(3);
    }

    /// Lets a node look for rows that no live node answers for.
    fn sweeps(&mut self, node: usize, alive: &[u64]) {
        let lost = self.nodes[node].suspects(|node| alive.contains(&node));
        self.tell(node, Input::Vanished(lost));
    }

    fn ends_callback(&mut self, node: usize, result: CallbackResult) {
        let Some((ticket, QueueCommand::CallBack(command))) = self.commands.pop() else { panic!() };
        assert_eq!(self.commands, []);
        self.report(node, ticket, CallReport::CalledBack(command.serial, result));
        self.pass_s(1);
    }

    fn waits_with(
        &mut self,
        node: usize,
        call: u64,
        takeovers: usize,
        caller_request: Option<CallerRequest>,
    ) {
        let waiting = self.arrival(takeovers, caller_request);
        self.report(node, call, CallReport::State(waiting.into()));
    }

    /// Call 3 takes the place of call 1.
    fn succeeds(&mut self, node: usize) {
        let waiting = WaitingCaller { succeeds: Some(CallRef(1)), ..self.arrival(0, None) };
        self.report(node, 3, CallReport::State(waiting.into()));
    }

    fn arrival(
        &mut self,
        takeovers: usize,
        caller_request: Option<CallerRequest>,
    ) -> WaitingCaller {
        self.now_ms += 1;
        WaitingCaller {
            queue: "q".into(),
            since_ms: self.now_ms,
            caller: if caller_request.is_some() { "+49" } else { "1" }.into(),
            dialled: "2".into(),
            succeeds: None,
            parker: None,
            takeovers,
            caller_request: caller_request.map(|caller_request| (0, caller_request)),
            is_free: true,
            failed: None,
        }
    }

    /// Enters a write in the log. Returns whether it has taken effect.
    fn apply(&mut self, write: Write) -> bool {
        self.rows.write(0, write);
        let mut updates = self.rows.updates(0);
        let (_, is_applied) = updates.written.remove(0);
        if is_applied {
            self.tell_all(&Input::Rows(updates));
        }
        is_applied
    }

    fn commit(&mut self, index: usize) {
        let (node, write) = self.writes.remove(index);
        let name = write.name.clone();
        let is_applied = self.apply(write);
        self.tell(node, written(name, is_applied));
    }

    /// Commits all writes, also those of the next seconds.
    fn pass_s(&mut self, seconds: u64) {
        for _ in 0..=seconds * 4 {
            self.tell_all(&Input::Calls(Vec::new()));
            while !self.writes.is_empty() {
                self.commit(0);
            }
            self.now_ms += 250;
        }
    }

    fn switch(&mut self, agent: &str, logged_in: bool) {
        let change = AgentChange { logged_in: Some(logged_in), ..AgentChange::default() };
        self.tell(0, Input::Agent(agent.into(), change));
        self.pass_s(0);
    }

    /// The calls for which an agent was called, with that agent.
    fn offers(&self) -> Vec<(u64, &str)> {
        let commands = self.commands.iter();
        let offers = commands.filter_map(|(call, command)| match command {
            QueueCommand::Call { to, .. } => Some((*call, &**to)),
            QueueCommand::CallBack(command) => Some((*call, &*command.agent)),
            QueueCommand::Announce(_)
            | QueueCommand::Withdraw
            | QueueCommand::CallOff
            | QueueCommand::GiveWay
            | QueueCommand::HangUp(_) => None,
        });
        offers.collect()
    }
}

#[test]
fn callers_of_two_nodes_are_served_in_the_order_of_their_arrival() {
    let mut two = Two::new(&["a"], 10);
    two.switch("a", false);
    for (node, call) in [(1, 9), (0, 3), (1, 5)] {
        two.waits(node, call, 0);
        two.pass_s(0);
    }
    two.switch("a", true);
    for (node, call) in [(1, 9), (0, 3), (1, 5)] {
        assert_eq!(two.offers().last(), Some(&(call, "a")));
        two.report(node, call, CallReport::Over);
        two.pass_s(0);
    }
    two.pass_s(3);
    assert!(two.offers().len() == 3 && two.nodes.iter().all(Dispatcher::is_idle));
}

#[test]
fn a_caller_that_moves_keeps_its_position_and_its_agent() {
    let mut two = Two::new(&["a"], 10);
    two.switch("a", false);
    two.waits(0, 1, 0);
    two.waits(1, 2, 0);
    two.pass_s(0);
    two.report(0, 1, CallReport::Moved);
    two.switch("a", true);
    two.pass_s(2);
    assert_eq!(two.offers(), []);
    two.waits(1, 1, 1);
    two.pass_s(0);
    assert_eq!(two.offers(), [(1, "a")]);
}

#[test]
fn an_end_on_a_cut_off_node_frees_no_agent_whose_call_another_node_carries_on() {
    let mut two = Two::new(&["a"], 9);
    let parties = vec![("a".into(), Part::Serves("q".into()))];
    let talk = CallReport::State(CallState { parties, ..CallState::default() });
    two.report(0, 1, talk.clone());
    two.pass_s(0);
    two.waits(1, 2, 0);
    two.pass_s(0);
    two.report(0, 1, CallReport::Over);
    let late = std::mem::take(&mut two.writes);
    two.report(1, 1, talk);
    two.writes.extend(late);
    two.commit(0);
    two.commit(0);
    assert!(two.writes.is_empty(), "the agent is freed");
    two.pass_s(5);
    assert_eq!(two.offers(), []);
    two.report(1, 1, CallReport::Over);
    two.pass_s(5);
    assert_eq!(two.offers(), [(2, "a")]);
}

#[test]
fn an_end_on_a_cut_off_node_takes_no_position_from_a_caller_that_another_node_carries_on() {
    let mut two = Two::new(&[], 9);
    two.waits(0, 1, 0);
    two.pass_s(0);
    two.report(0, 1, CallReport::Over);
    two.waits(1, 1, 1);
    two.commit(1);
    two.commit(0);
    assert!(two.writes.is_empty(), "the place is freed");
    two.waits(0, 2, 0);
    two.pass_s(0);
    two.configure(&["a"], 9);
    two.pass_s(1);
    assert_eq!(two.offers(), [(1, "a")]);
}

#[test]
fn a_caller_that_has_died_with_its_node_frees_its_agent() {
    let mut two = Two::new(&["a"], 10);
    two.waits(0, 1, 0);
    two.pass_s(0);
    two.nodes[0] = Dispatcher::new(0);
    two.waits(1, 2, 0);
    assert_eq!(two.nodes[1].suspects(|_| true), []);
    let lost = two.nodes[1].suspects(|node| node != 0);
    two.tell(1, Input::Vanished(lost));
    two.pass_s(6);
    assert_eq!(two.offers(), [(1, "a"), (2, "a")]);
}

#[test]
fn of_two_callers_for_the_last_position_the_later_one_leaves() {
    let mut two = Two::new(&[], 1);
    two.waits(1, 2, 0);
    two.waits(0, 1, 0);
    two.pass_s(4);
    assert_eq!(two.commands, [(1, QueueCommand::HangUp(QueueOutcome::Full))]);
}

#[test]
fn waiting_callers_keep_their_places_when_the_queue_gets_other_agents_and_fewer_places() {
    let mut two = Two::new(&["a"], 10);
    two.switch("a", false);
    for (node, call) in [(1, 9), (0, 3), (1, 5)] {
        two.waits(node, call, 0);
        two.pass_s(0);
    }
    two.pass_s(4);
    two.configure(&["b"], 1);
    for (node, call) in [(1, 9), (0, 3), (1, 5)] {
        two.pass_s(1);
        assert_eq!(two.offers().last(), Some(&(call, "b")));
        two.report(node, call, CallReport::Over);
    }
    assert_eq!(two.commands.len(), 3);
}

#[test]
fn the_callers_of_a_removed_queue_are_hung_up_unless_it_soon_comes_back() {
    let mut two = Two::new(&[], 10);
    two.waits(0, 1, 0);
    two.pass_s(1);
    two.tell_all(&Input::Configure(Arc::default()));
    two.pass_s(3);
    two.configure(&[], 10);
    two.pass_s(6);
    assert_eq!(two.commands, []);
    two.tell_all(&Input::Configure(Arc::default()));
    two.pass_s(6);
    assert_eq!(two.commands, [(1, QueueCommand::HangUp(QueueOutcome::Closed))]);
    two.report(0, 1, CallReport::Over);
    two.pass_s(3);
    assert!(two.rows.rows().next().is_none() && two.nodes.iter().all(Dispatcher::is_idle));
}

#[test]
fn the_rows_have_the_bytes_that_releases_have_stored() {
    let mut two = Two::new(&["a"], 10);
    two.waits(1, 0xab, 0);
    two.pass_s(0);
    let rows =
        two.rows.rows().map(|(name, value)| format!("{name} {}", String::from_utf8_lossy(value)));
    assert_eq!(
        rows.collect::<Vec<_>>(),
        [
            concat!(
                r#"queue/agent/a {"version":1,"is_logged_out":false,"pause":null,"misses":0,"#,
                r#""idle_since_ms":0,"rests_until_ms":0,"calls":[{"call":171,"node":1,"role":"claimed"}]}"#
            ),
            concat!(
                r#"queue/caller/00000000000000ab {"queue":"q","priority":0,"since_ms":1001,"#,
                r#""caller":"1","node":1}"#
            ),
        ]
    );
}

#[test]
fn a_write_that_comes_after_its_timeout_undoes_nothing() {
    let mut two = Two::new(&["a"], 10);
    two.switch("a", true);
    let change = AgentChange { logged_in: Some(false), ..AgentChange::default() };
    two.tell(0, Input::Agent("a".into(), change));
    let (node, late) = two.writes.remove(0);
    two.tell(node, written(late.name.clone(), false));
    two.pass_s(1);
    two.switch("a", true);
    assert!(!two.apply(late));
    assert_eq!(two.nodes[1].agent(two.now_ms, &"a".into()).state, AgentState::Idle);
}

proptest! {
    #[test]
    fn in_any_order_of_writes_each_agent_gets_one_caller(
        steps in prop::collection::vec((0..2usize, any::<prop::sample::Index>(), 0..4usize), 3..12),
    ) {
        let mut two = Two::new(&["a", "b", "c"], 100);
        for (call, (node, index, commits)) in (0..).zip(steps) {
            two.waits(node, call, 0);
            for _ in 0..commits.min(two.writes.len()) {
                two.commit(index.index(two.writes.len()));
            }
        }
        two.pass_s(2);
        let (mut calls, mut agents): (Vec<u64>, Vec<&str>) = two.offers().into_iter().unzip();
        agents.sort_unstable();
        calls.sort_unstable();
        calls.dedup();
        prop_assert_eq!((agents, calls.len()), (vec!["a", "b", "c"], 3));
    }

    #[test]
    fn a_row_that_cannot_be_read_is_overwritten(
        value in prop_oneof![".{1,40}", r#"\{"(calls|pause|version|queue)":(\[\{\}\]|"x"|-1|1e99)\}"#],
    ) {
        let mut two = Two::new(&["a"], 10);
        for name in ["queue/agent/a", "queue/caller/0000000000000001", "queue/caller/x"] {
            let value = Some(value.clone().into());
            two.apply(Write { name: name.into(), value, terms: Terms::Always { lifetime: None } });
        }
        two.waits(0, 1, 0);
        two.pass_s(1);
        prop_assert_eq!(two.offers(), [(1, "a")]);
    }
}

#[test]
fn a_successor_on_another_node_has_the_position_in_a_full_queue_and_its_predecessor_is_hung_up() {
    let mut two = Two::new(&[], 2);
    for call in [1, 2] {
        two.waits(0, call, 0);
        two.pass_s(1);
    }
    two.succeeds(1);
    two.pass_s(0);
    assert_eq!(std::mem::take(&mut two.commands), [(1, QueueCommand::GiveWay)]);
    two.report(0, 1, CallReport::Over);
    two.pass_s(5);
    two.configure(&["a"], 2);
    two.pass_s(1);
    assert!(matches!(two.commands[..], [(3, QueueCommand::Call { .. })]), "{:?}", two.commands);
}

#[test]
fn a_transferor_gives_way_also_if_its_node_learns_of_its_call_after_the_successor() {
    for (is_answered, is_successor_gone) in [(false, false), (true, false), (false, true)] {
        let mut two = Two::new(&[], 5);
        two.succeeds(1);
        two.pass_s(1);
        if is_successor_gone {
            two.report(1, 3, CallReport::Over);
            two.pass_s(5);
        }
        let (call, state) = match is_answered {
            false => (1, two.arrival(1, None).into()),
            true => (2, CallState { ended_wait: Some(CallRef(1)), ..CallState::default() }),
        };
        two.report(0, call, CallReport::State(state));
        two.pass_s(1);
        assert_eq!(two.commands, [(call, QueueCommand::GiveWay)]);
    }
}

#[test]
fn the_agent_of_a_transferor_waits_for_the_successor_and_not_for_the_next_caller() {
    let mut two = Two::new(&["a"], 5);
    for call in [1, 2] {
        two.waits(0, call, 0);
        two.pass_s(0);
    }
    two.commands.clear();
    // The successor's call is on another shard, whose report comes later.
    two.report(0, 1, CallReport::Moved);
    two.pass_s(0);
    two.succeeds(0);
    two.pass_s(1);
    assert!(matches!(two.commands[..], [(3, QueueCommand::Call { .. })]), "{:?}", two.commands);
}

#[test]
fn an_agent_that_has_refused_a_transferor_gets_its_successor_only_if_that_has_another_number() {
    for (caller, offers) in [("1", vec![]), ("7", vec![(3, "a")])] {
        let mut two = Two::new(&["a"], 5);
        two.waits(0, 1, 0);
        two.pass_s(0);
        let Some((1, QueueCommand::Call { serial, .. })) = two.commands.pop() else { panic!() };
        let refused =
            WaitingCaller { failed: Some((serial, Miss::Refused)), ..two.arrival(0, None) };
        two.report(0, 1, CallReport::State(refused.into()));
        two.pass_s(1);
        let succeeds = Some(CallRef(1));
        let successor = WaitingCaller { succeeds, caller: caller.into(), ..two.arrival(0, None) };
        two.report(1, 3, CallReport::State(successor.into()));
        two.pass_s(5);
        assert_eq!(two.offers(), offers);
    }
}
