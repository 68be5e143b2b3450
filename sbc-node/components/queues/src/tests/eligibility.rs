//! Callers that are refused or not ready, as the other node sees them.

use sbc_queue_types::Miss;

use super::*;

impl Two {
    fn changes(&mut self, node: usize, call: u64, change: impl FnOnce(&mut WaitingCaller)) {
        let mut waiting = self.arrival(0, None);
        change(&mut waiting);
        let state = CallState::from(waiting);
        self.report(node, call, CallReport::State(state));
        self.pass_s(0);
    }

    /// The last call to an agent fails. Its caller is on node 0.
    fn misses(&mut self, miss: Miss) {
        let Some((call, QueueCommand::Call { serial, .. })) = self.commands.last().cloned() else {
            panic!("{:?}", self.commands)
        };
        self.changes(0, call, |waiting| waiting.failed = Some((serial, miss)));
    }
}

#[test]
fn no_node_holds_an_agent_for_a_caller_that_it_has_refused_even_after_a_move() {
    let mut two = Two::new(&["a"], 10);
    two.waits(0, 1, 0);
    two.pass_s(0);
    two.waits(1, 2, 0);
    two.misses(Miss::Refused);
    assert_eq!(two.offers(), [(1, "a"), (2, "a")]);
    two.report(0, 1, CallReport::Moved);
    two.waits(1, 1, 1);
    two.report(1, 2, CallReport::Over);
    two.pass_s(20);
    assert_eq!(two.offers().len(), 2);
    two.pass_s(10);
    assert_eq!(two.offers().last(), Some(&(1, "a")));
}

#[test]
fn a_caller_whose_call_is_being_changed_keeps_its_turn_only_for_a_while() {
    for (seconds, served) in [(2, 1), (4, 2)] {
        let mut two = Two::new(&["a"], 10);
        two.changes(0, 1, |waiting| waiting.is_free = false);
        two.waits(1, 2, 0);
        two.pass_s(seconds);
        two.changes(0, 1, |_| {});
        assert_eq!(two.offers(), [(served, "a")]);
    }
}

#[test]
fn a_caller_that_more_agents_refuse_than_its_row_names_causes_no_flood() {
    let names: Vec<String> = (0..100).map(|number| number.to_string()).collect();
    let mut two = Two::new(&Vec::from_iter(names.iter().map(String::as_str)), 10);
    two.waits(0, 1, 0);
    two.pass_s(0);
    for _ in 0..=64 {
        two.misses(Miss::Refused);
    }
    two.pass_s(25);
    assert_eq!(two.offers().len(), 65);
    two.pass_s(5);
    assert_eq!(two.offers().len(), 66);
}

/// A node of an earlier release ignores the eligibility, and may claim any free agent for its own callers.
#[test]
fn a_claim_of_an_earlier_release_keeps_the_agent_from_a_second_call() {
    let mut two = Two::new(&["a"], 10);
    two.waits(0, 1, 0);
    two.commit(0);
    let row = concat!(
        r#"{"version":1,"is_logged_out":false,"pause":null,"misses":0,"idle_since_ms":0,"#,
        r#""rests_until_ms":0,"calls":[{"call":7,"node":2,"role":"claimed"}]}"#
    );
    let terms = Terms::Always { lifetime: None };
    two.apply(Write { name: "queue/agent/a".into(), value: Some(row.into()), terms });
    two.pass_s(2);
    assert_eq!(two.offers(), []);
    two.tell(0, Input::Vanished(vec![CallRef(7)]));
    two.pass_s(6);
    assert_eq!(two.offers(), [(1, "a")]);
}
