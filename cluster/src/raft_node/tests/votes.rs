//! Two nodes and a witness, of which one is down while another one stops.

use super::conditions::Trio;
use super::*;
use crate::condition::{Admission, Condition};

const NODES: [NodeId; 2] = [NodeId(1), NodeId(2)];
const WITNESS: NodeId = NodeId(3);

impl Trio {
    fn admit(&self, id: NodeId, admission: Admission) {
        self.cells[Trio::index(id)].set_condition(Condition { admission, ..Default::default() });
    }

    /// The member reports its stop, and exits a while later.
    fn stop(&mut self, id: NodeId) {
        self.admit(id, Admission::Stopping);
        self.run_ms(1_500);
        self.switch_off(id);
    }

    fn switch_off(&mut self, id: NodeId) {
        self.absent.insert(id);
        self.run_ms(3_000);
    }

    fn bring_back(&mut self, id: NodeId) {
        self.admit(id, Admission::Open);
        self.absent.remove(&id);
        self.run_ms(3_000);
    }

    fn voters(&mut self, at: NodeId) -> Vec<u64> {
        self.core(at).progress().voters.iter().map(|id| id.0).collect()
    }

    fn has_lease(&self, id: NodeId) -> bool {
        self.cells[Trio::index(id)].is_valid(self.now)
    }
}

/// Each choice of the member that is down, the one that stops, and the node that stays.
fn roles() -> impl Iterator<Item = [NodeId; 3]> {
    let [one, two] = NODES;
    [[WITNESS, one, two], [WITNESS, two, one], [one, WITNESS, two], [two, WITNESS, one]].into_iter()
}

#[test]
fn the_last_node_keeps_its_lease_and_the_first_member_back_restores_all_votes() {
    for [down, stopping, staying] in roles() {
        for returning in [down, stopping] {
            let mut trio = Trio::with_witness(Some(WITNESS));
            trio.switch_off(down);
            let lapses = trio.core(staying).counters.lease_lapses;
            trio.stop(stopping);
            assert_eq!(trio.voters(staying), [staying.0]);
            trio.bring_back(returning);
            assert_eq!(trio.voters(staying), [1, 2, 3]);
            assert!(trio.has_lease(staying) && trio.has_lease(returning));
            assert_eq!(trio.core(staying).counters.lease_lapses, lapses);
        }
    }
}

#[test]
fn the_members_that_gave_up_their_votes_form_no_majority_of_their_own() {
    for [down, stopping, staying] in roles() {
        let mut trio = Trio::with_witness(Some(WITNESS));
        trio.switch_off(down);
        trio.stop(stopping);
        trio.switch_off(staying);
        trio.bring_back(down);
        trio.bring_back(stopping);
        assert!(!trio.has_lease(down) && !trio.has_lease(stopping));
    }
}

#[test]
fn a_node_that_got_its_vote_back_while_it_was_down_replaces_the_other_one() {
    let [stopping, staying] = NODES;
    let mut trio = Trio::with_witness(Some(WITNESS));
    trio.switch_off(WITNESS);
    trio.stop(stopping);
    trio.bring_back(WITNESS);
    trio.switch_off(staying);
    trio.bring_back(stopping);
    assert!(trio.has_lease(stopping));
}

#[test]
fn no_vote_changes_while_the_others_are_a_majority() {
    for stopping in [NODES[0], NODES[1], WITNESS] {
        let mut trio = Trio::with_witness(Some(WITNESS));
        trio.stop(stopping);
        assert!((1..=3).all(|id| trio.voters(NodeId(id)) == [1, 2, 3]));
    }
}

#[test]
fn no_vote_changes_after_a_crash_or_without_a_witness() {
    let [gone, staying] = NODES;
    for witness in [Some(WITNESS), None] {
        let mut trio = Trio::with_witness(witness);
        trio.switch_off(NodeId(3));
        if witness.is_some() {
            trio.switch_off(gone)
        } else {
            trio.stop(gone)
        }
        assert_eq!(trio.voters(staying), [1, 2, 3]);
        assert!(!trio.has_lease(staying));
    }
}
