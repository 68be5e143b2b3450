//! The node that makes a callback.

use super::*;

/// A callback waits on node 0, and its only agent is logged out.
fn booked() -> Two {
    let mut two = Two::new(&["a"], 10);
    two.switch("a", false);
    two.books();
    two
}

fn replace_first_node(two: &mut Two) {
    two.nodes[0] = Dispatcher::new(7);
    two.configure(&["a"], 10);
    let changes = two.rows.rows().map(|(name, value)| (name.into(), Some(value.clone()))).collect();
    two.tell(0, Input::Rows(RowUpdates { changes, are_all: true, written: Vec::new() }));
}

fn assert_made_by(two: &mut Two, node: usize) {
    two.ends_callback(node, CallbackResult::Connected);
    two.pass_s(3);
    assert!(two.commands.is_empty() && two.nodes.iter().all(Dispatcher::is_idle));
}

#[test]
fn a_callback_outlives_its_node_and_is_made_once_before_later_callers() {
    let mut two = booked();
    // A release without callbacks would delete a row of callers.
    assert!(two.rows.rows().all(|(name, _)| !name.starts_with("queue/caller/")));
    two.waits(1, 2, 0);
    replace_first_node(&mut two);
    two.switch("a", true);
    // Both nodes try to adopt it.
    [1, 0].into_iter().for_each(|node| two.sweeps(node, &[1, 7]));
    two.pass_s(1);
    two.ends_callback(1, CallbackResult::Connected);
    assert_eq!(two.offers(), [(2, "a")]);
    two.report(1, 2, CallReport::Over);
    two.pass_s(3);
    assert!(two.nodes.iter().all(Dispatcher::is_idle));
}

#[test]
fn a_caller_that_returns_before_its_callback_is_adopted_is_not_called_back() {
    let mut two = booked();
    replace_first_node(&mut two);
    let waiting = WaitingCaller { caller: "+49".into(), ..two.arrival(0, None) };
    two.report(1, 2, CallReport::State(waiting.into()));
    two.pass_s(1);
    two.sweeps(0, &[1, 7]);
    two.pass_s(1);
    two.switch("a", true);
    two.pass_s(1);
    assert_eq!(two.offers(), [(2, "a")]);
    two.report(1, 2, CallReport::Over);
    two.pass_s(3);
    assert!(two.commands.len() == 1 && two.nodes.iter().all(Dispatcher::is_idle));
}

#[test]
fn a_node_that_makes_no_calls_leaves_its_callbacks_to_another_before_their_turn() {
    let mut two = booked();
    two.makes_calls[0] = false;
    two.pass_s(1);
    two.switch("a", true);
    assert_made_by(&mut two, 1);
}

#[test]
fn a_callback_that_its_node_cannot_begin_costs_its_agent_no_rest() {
    let mut two = booked();
    two.switch("a", true);
    two.makes_calls[0] = false;
    two.ends_callback(0, CallbackResult::NotHere);
    assert_made_by(&mut two, 1);
}

#[test]
fn the_first_node_that_makes_calls_again_makes_the_callback_within_a_second() {
    for node in [0, 1] {
        let mut two = booked();
        two.switch("a", true);
        two.makes_calls = [false; 2];
        two.pass_s(1);
        two.ends_callback(0, CallbackResult::NotHere);
        assert_eq!(two.commands, []);
        two.makes_calls[node] = true;
        two.pass_s(1);
        assert_made_by(&mut two, node);
    }
}

#[test]
fn a_callback_that_no_node_can_make_keeps_no_agent_from_the_callers_behind_it_and_expires() {
    let mut two = booked();
    two.makes_calls = [false; 2];
    two.waits(1, 2, 0);
    two.pass_s(1);
    two.switch("a", true);
    two.pass_s(3);
    assert_eq!(two.offers(), [(2, "a")]);
    two.report(1, 2, CallReport::Over);
    two.now_ms += 7_200_000;
    two.pass_s(3);
    assert!(two.commands.len() == 1 && two.nodes.iter().all(Dispatcher::is_idle));
}

#[test]
fn a_node_that_makes_calls_again_while_another_adopts_its_callback_calls_no_agent() {
    let mut two = booked();
    two.switch("a", true);
    let Some((ticket, QueueCommand::CallBack(command))) = two.commands.pop() else { panic!() };
    two.report(0, ticket, CallReport::CalledBack(command.serial, CallbackResult::NotHere));
    two.commit(0);
    // The write that strands the ticket is still open when the claim follows it.
    two.now_ms += 250;
    two.tell(0, Input::Calls(Vec::new()));
    two.tell(0, Input::Agents(AgentReport::MakesCalls(true)));
    two.pass_s(6);
    assert_eq!(two.offers(), [(ticket, "a")]);
}
