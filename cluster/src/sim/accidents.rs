//! Accidents of operators, each in an otherwise calm run.

use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use protobuf::Message as _;
use raft::eraftpb::{Entry, Message, MessageType};
use sbc_proto::cluster::v1 as pb;

use super::world::World;
use crate::command::Command;
use crate::config::Timing;
use crate::raft_node::{Input, RaftNode};
use crate::state::BATCHES;
use crate::state::batch::Packer;
use crate::types::{AorKey, NodeId};

impl World {
    pub(super) fn pass(&mut self, seconds: u64) -> Result<(), String> {
        let end = self.now + Duration::from_secs(seconds);
        self.run_until(end, |_| false)?;
        self.now = end;
        Ok(())
    }

    pub(super) fn restart(&mut self, id: NodeId) -> Result<(), String> {
        self.crash(id);
        self.start_after(id, 10);
        self.pass(2)
    }

    fn third(&self, one: NodeId, other: NodeId) -> NodeId {
        self.ids().into_iter().find(|id| ![one, other].contains(id)).expect("three nodes")
    }

    /// Sets the disk of a follower back to a snapshot from before two restarts. `boots` is how far
    /// the clock moves its boot number on.
    fn set_disk_back(&mut self, new_leader: bool, boots: u64) -> Result<(), String> {
        let (victim, leader) = self.settle(false)?;
        let mut snapshot = self.host(victim).disk.copy();
        self.restart(victim)?;
        self.restart(victim)?;
        self.propose(victim, Command::set_counts(&[]), None)?;
        self.pass(1)?;
        self.crash(victim);
        self.pass(3)?;
        if new_leader {
            self.give(leader, Input::TransferLeader(self.third(victim, leader)))?;
            self.pass(1)?;
        }
        snapshot.boot += boots;
        self.host(victim).disk = snapshot;
        self.start_after(victim, 10);
        self.pass(3)
    }
}

#[test]
fn a_node_that_has_forgotten_entries_that_it_acknowledged_stops_and_says_why() {
    let reason = World::calm(0, 3).set_disk_back(false, 100).expect_err("it stops");
    assert!(reason.contains("earlier state") && reason.contains("has acknowledged"), "{reason}");
}

#[test]
fn a_node_whose_writes_would_count_as_duplicates_stops_and_says_why() {
    let reason = World::calm(0, 3).set_disk_back(true, 0).expect_err("it stops");
    assert!(reason.contains("earlier state") && reason.contains("later writes"), "{reason}");
}

#[test]
fn a_disk_that_was_set_back_catches_up_with_a_new_leader() {
    let mut world = World::calm(0, 3);
    world.set_disk_back(true, 100).expect("it runs");
    world.run().expect("all nodes agree");
}

/// Each step of a run checks that no address has two holders.
#[test]
fn every_leader_waits_for_the_lease_that_the_holder_has() {
    let lease = Duration::from_secs(5);
    let long = Timing { lease, handover: lease + Duration::from_millis(230), ..Timing::DEFAULT };
    for (seed, leads) in [(0, false), (2, true)] {
        let mut world = World::calm(seed, 3);
        // The first address prefers no node, so learn from a first run which node gets it.
        let (holder, _) = World::calm(seed, 3).settle(leads).expect("settles");
        world.host(holder).timing = long;
        let (now_holder, _) = world.settle(leads).expect("settles");
        assert_eq!(now_holder, holder);
        world.side = [holder].into();
        world.pass(4).expect("one holder");
        assert_eq!(world.holder(), Some(holder), "its lease runs; leads: {leads}");
        world.pass(3).expect("one holder");
        assert!(world.holder().is_some_and(|successor| successor != holder), "leads: {leads}");
    }
}

/// The phone may have gone to another node, and registered or unregistered there.
#[test]
fn a_binding_of_a_node_that_was_cut_off_is_not_written_when_it_returns() {
    let mut world = World::calm(0, 3);
    let (victim, leader) = world.settle(false).expect("settles");
    let aor = AorKey([7; 16]);
    let put = |contact| {
        let ttl = Duration::from_secs(600);
        Command::put_binding(aor, contact, ttl, false, Bytes::from_static(b"contact"))
    };
    world.side = [victim].into();
    world.propose(victim, put(1), None).expect("within the lease");
    world.pass(2).expect("runs");
    world.propose(victim, put(2), None).expect("after the lease");
    world.pass(1).expect("runs");
    world.side.clear();
    world.pass(2).expect("runs");
    world.propose(victim, put(3), None).expect("with a new lease");
    world.pass(2).expect("runs");
    let tables = world.host(leader).core.as_ref().map(RaftNode::tables).expect("it runs");
    let tables = tables.read();
    assert_eq!(tables.bindings(aor).map(|(contact, _)| contact).collect::<Vec<_>>(), [3]);
}

/// A stalled connection delivers its data when the partition ends.
#[test]
fn a_write_of_a_binding_that_arrives_after_its_node_was_declared_down_changes_nothing() {
    let aor = AorKey([7; 16]);
    let put = |contact| {
        let ttl = Duration::from_secs(600);
        Command::put_binding(aor, contact, ttl, false, Bytes::from_static(b"contact"))
    };
    let writes = [Command::delete_binding(aor, 1), put(2)];
    let in_each_format = |late: Command| [(late.clone(), BATCHES - 1), (late, BATCHES)];
    for (late, version) in writes.into_iter().flat_map(in_each_format) {
        let mut world = World::calm(0, 3);
        let (victim, leader) = world.settle(false).expect("settles");
        let tables = world.host(leader).core.as_ref().map(RaftNode::tables).expect("it runs");
        let epoch = tables.read().node(victim).expect("a member").epoch;
        world.side = [victim].into();
        world.pass(3).expect("runs");
        world.propose(leader, put(1), None).expect("the phone has gone to the leader");
        world.pass(1).expect("runs");

        let (boot, prev) = tables.read().session_of(victim);
        let (node, seq) = (victim.0, prev + 1);
        let mut proposal =
            pb::Proposal { version, node, boot, seq, prev, epoch, ..pb::Proposal::default() };
        if version < BATCHES {
            proposal.command = Some(late.0);
        } else {
            let mut packer = Packer::default();
            packer.add(&late.0);
            proposal.batch = Some(packer.finish());
        }
        let mut message = Message { from: victim.0, to: leader.0, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        message.entries.push(Entry { data: proposal.encode_to_vec().into(), ..Entry::default() });
        let bytes = message.write_to_bytes().expect("bytes").into();
        world.give(leader, Input::Message { from: victim, bytes }).expect("takes it");
        world.pass(1).expect("runs");

        let tables = tables.read();
        assert_eq!(tables.session_of(victim), (boot, prev + 1));
        assert_eq!(tables.bindings(aor).map(|(contact, _)| contact).collect::<Vec<_>>(), [1]);
    }
}
