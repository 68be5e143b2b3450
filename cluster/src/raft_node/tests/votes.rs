//! Two nodes and a witness, of which one is down while another one stops.

use raft::eraftpb::{ConfChangeType, ConfChangeV2};
use sbc_proto::cluster::v1::PeerStamp;

use super::conditions::Trio;
use super::*;
use crate::condition::{Admission, Condition};
use crate::raft_node::leadership::single;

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

#[test]
fn the_first_member_back_restores_the_majority_whenever_the_stopping_one_has_exited() {
    for [down, stopping, staying] in roles() {
        for ticks in 0..30 {
            let mut trio = Trio::with_witness(Some(WITNESS));
            trio.switch_off(down);
            trio.admit(stopping, Admission::Stopping);
            for _ in 0..ticks {
                trio.run_ms(1);
            }
            trio.switch_off(stopping);
            trio.bring_back(down);
            assert!(trio.has_lease(staying), "{stopping} has exited after {ticks} ticks");
        }
    }
}

#[test]
fn a_member_may_stop_right_after_another_one_has_exited() {
    for [first, second, staying] in roles() {
        let mut trio = Trio::with_witness(Some(WITNESS));
        trio.admit(first, Admission::Stopping);
        trio.run_ms(500);
        trio.absent.insert(first);
        trio.admit(second, Admission::Stopping);
        trio.run_ms(4_000);
        trio.switch_off(second);
        assert_eq!(trio.voters(staying), [staying.0]);
        assert!(trio.has_lease(staying));
    }
}

#[test]
fn a_leader_that_has_become_a_learner_steps_down() {
    let mut trio = Trio::with_witness(Some(WITNESS));
    let leader = trio.core(WITNESS).leader.expect("a leader");
    let demotion = |id| single(ConfChangeType::AddLearnerNode, id);
    let mut change = ConfChangeV2::default();
    change.set_changes(vec![demotion(leader), demotion(WITNESS)].into());
    trio.core(leader).raft.propose_conf_change(Vec::new(), change).expect("a proposal");
    trio.run_ms(200);
    assert!(!trio.core(leader).is_leader());
}

#[test]
fn a_sole_voter_has_no_lease_while_both_other_members_are_on_another_branch() {
    let [stopping, staying] = NODES;
    let mut trio = Trio::with_witness(Some(WITNESS));
    trio.switch_off(WITNESS);
    trio.stop(stopping);
    let stamp = PeerStamp { has_diverged: true, ..PeerStamp::default() };
    for (peer, has_lease) in [(stopping, true), (WITNESS, false)] {
        trio.core(staying).compare_logs(peer, &stamp);
        trio.run_ms(1_500);
        assert_eq!(trio.has_lease(staying), has_lease);
    }
}
