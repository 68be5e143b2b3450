//! Clusters with a witness: it has no call and no address, and leads only until a node can.

use std::time::Duration;

use super::world::World;
use super::{Plant, run, seeds};
use crate::config::Timing;
use crate::raft_node::{Input, RaftNode};
use crate::types::NodeId;

/// From this seed on, one founder is a witness.
pub(super) const WITNESS_SEEDS: u64 = 3_000_000_000;
/// The time that a message to a far witness takes, one way.
pub(super) const FAR_MS: u64 = 25;

impl World {
    pub(super) fn is_witness(&self, id: NodeId) -> bool {
        self.hosts.get(&id).is_some_and(|host| host.is_witness)
    }

    pub(super) fn check_witness(&mut self, id: NodeId) -> Result<(), String> {
        let host = &self.hosts[&id];
        let Some(core) = host.core.as_ref().filter(|_| host.is_witness) else { return Ok(()) };
        self.record.witness_terms.extend(core.leads_in_term());
        let tables = core.tables();
        let tables = tables.read();
        let has_address = tables.addresses().any(|(_, row)| row.holder == Some(id));
        if has_address || tables.dialogs_of(id).next().is_some() {
            return Err(format!("the witness {id} has an address or a call"));
        }
        Ok(())
    }

    pub(super) fn check_node_leads(&self) -> Result<(), String> {
        match self.leader().filter(|id| self.is_witness(*id)) {
            Some(id) => Err(format!("the witness {id} still leads")),
            None => Ok(()),
        }
    }

    /// Two nodes and a witness. Returns the holder of the first address, which leads, and the other node.
    fn pair_with_witness(seed: u64, witness_ms: u64) -> (World, NodeId, NodeId) {
        let mut world = World::calm(WITNESS_SEEDS + 6 * seed, 3);
        world.witness_ms = witness_ms;
        let (holder, _) = world.settle(true).expect("a calm cluster");
        let other = world.ids().into_iter().find(|id| *id != holder && !world.is_witness(*id));
        (world, holder, other.expect("two nodes"))
    }
}

#[test]
fn invariants_hold_with_a_witness() {
    let seeds = seeds(WITNESS_SEEDS, 3);
    let (mut failed, mut terms) = (Vec::new(), 0);
    for seed in seeds.clone() {
        match run(seed, Plant::None) {
            Ok(world) => terms += world.record.witness_terms.len(),
            Err(why) => failed.push(format!("SEED={seed}: {why}")),
        }
    }
    println!("{seeds:?}: a witness has led in {terms} terms");
    assert_eq!(failed, Vec::<String>::new());
    assert!(seeds.is_empty() || terms > 0, "no witness has led");
}

/// The limits are those of three nodes, with three round trips to a far witness.
#[test]
fn the_death_of_the_leader_takes_the_usual_time_even_if_only_the_witness_has_its_last_entries() {
    for case in 0..8 {
        let [is_far, is_ahead, has_guardian] = [1, 2, 4].map(|bit| case & bit != 0);
        let witness_ms = if is_far { FAR_MS } else { 0 };
        let (mut world, holder, other) = World::pair_with_witness(case, witness_ms);
        if is_ahead {
            world.one_way = [(holder, other)].into();
            world.wait(150);
        }
        let notice = world.die(holder).expect("it led");
        if has_guardian {
            world.tell(&notice, world.ids());
        }
        let gap = world.time_until_held();
        println!("far {is_far}, ahead {is_ahead}, guardian {has_guardian}: {gap:?}");
        let (usual, trips) = match has_guardian {
            true => (Duration::from_millis(130), 6),
            false => (Timing::DEFAULT.lease + Duration::from_millis(300), 3),
        };
        assert!(
            gap < usual + Duration::from_millis(trips * 2 * witness_ms),
            "case {case}: {gap:?}"
        );
        assert!(!is_ahead || !world.record.witness_terms.is_empty(), "case {case}");
        world.wait(1_500);
        assert_eq!([world.leader(), world.holder()], [Some(other); 2], "case {case}");
    }
}

/// Three of four must agree. The node that lacks entries calls the witness up while the other one stands.
#[test]
fn a_far_witness_and_a_node_do_not_split_the_votes() {
    for case in 0..12 {
        let mut world = World::calm(WITNESS_SEEDS + 6 * (case / 2), 4);
        world.witness_ms = FAR_MS;
        let (holder, _) = world.settle(true).expect("a calm cluster");
        let mut others = world.ids();
        others.retain(|id| *id != holder && !world.is_witness(*id));
        world.one_way = [(holder, others[usize::from(case % 2 == 1)])].into();
        world.wait(600 + 35 * case);
        let term = world.die(holder).expect("it led").term;
        world.time_until_held();
        let leader = &world.hosts[&world.leader().expect("a leader")];
        let won_in = leader.core.as_ref().and_then(RaftNode::leads_in_term);
        assert_eq!(won_in, Some(term + 1), "case {case}");
    }
}

/// Of three nodes, one is dead and two cannot reach each other. So only the witness can win.
#[test]
fn a_witness_stands_after_all_if_the_node_to_which_it_gave_way_cannot_win() {
    for case in 0..4 {
        let mut world = World::calm(WITNESS_SEEDS + 6 * (case / 2), 4);
        world.witness_ms = 0;
        let (holder, _) = world.settle(true).expect("a calm cluster");
        let mut others = world.ids();
        others.retain(|id| *id != holder && !world.is_witness(*id));
        others.rotate_left(usize::from(case % 2 == 1));
        let (behind, ahead) = (others[0], others[1]);
        world.one_way = [(holder, behind), (behind, ahead), (ahead, behind)].into();
        // The node that lacks entries asks for the second time at about the time of the other's first.
        world.wait(450);
        world.die(holder);
        // The witness's own timeout is 800 ms.
        world.wait(790);
        assert!(world.leader().is_some_and(|id| world.is_witness(id)), "case {case}");
    }
}

#[test]
fn a_witness_hands_the_leadership_to_the_holder_of_the_addresses() {
    for case in 0..4 {
        let (mut world, holder, other) = World::pair_with_witness(case, 0);
        let witness = world.ids().into_iter().find(|id| world.is_witness(*id)).expect("a witness");
        world.give(holder, Input::TransferLeader(witness)).expect("a transfer");
        world.wait(500);
        world.one_way = [(holder, other), (other, holder)].into();
        world.wait(800);
        assert_eq!([world.leader(), world.holder()], [Some(holder); 2], "case {case}");
    }
}

#[test]
fn a_witness_hands_the_leadership_to_the_node_that_keeps_up() {
    for is_holder_slow in [false, true] {
        let (mut world, holder, other) = World::pair_with_witness(0, 0);
        let (slow, quick) = if is_holder_slow { (holder, other) } else { (other, holder) };
        let witness = world.ids().into_iter().find(|id| world.is_witness(*id)).expect("a witness");
        world.give(holder, Input::TransferLeader(witness)).expect("a transfer");
        world.wait(900);
        assert_eq!(world.leader(), Some(witness));
        world.host(slow).hangs = true;
        world.wait(400);
        assert_eq!(world.leader(), Some(quick));
    }
}
