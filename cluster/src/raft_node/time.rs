//! The cluster's clock, by which rows expire, and the wall clocks of the members.
//!
//! The cluster's clock never steps, whatever the wall clocks do. It runs with the leader's time since
//! boot, and each node follows it. A [`pb::ClockStamp`] behind three Raft messages carries the readings:
//!
//! ```text
//! lease request    the offset of the sender's wall clock from the cluster's clock
//! lease answer     the cluster's clock, read between the request and the answer's arrival
//! vote             the cluster's clock as the voter follows it, or else the voter's guess
//! ```
//!
//! A new leader goes on from the readings of its voters. If none of them has followed the clock since
//! its start, only wall clocks tell how long the cluster was down. The leader then takes the median of the
//! guesses that are not before the clock's last entry. Of two it takes the earlier, which expires nothing
//! too soon. A member that returns later may confirm the other one: see `missed_time.rs`.
//!
//! Each entry of the clock has the offsets of all members. Their median gives the agreed time of day.

use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message as _;
use raft::eraftpb::{Entry, EntryType, Message, MessageType};
use sbc_proto::cluster::v1 as pb;
use sbc_proto::cluster::v1::command::Op;

use super::missed_time::FormerRows;
use super::{RaftNode, Time};
use crate::state::{CLOCK_EVERY_MS, GAP_MIN_MS, SAME_WITHIN_MS, offset_of};
use crate::time_of_day::Origins;
use crate::types::NodeId;

const CLOCK_EVERY: Duration = Duration::from_millis(CLOCK_EVERY_MS);
/// The time within which an entry of the clock follows the report of a wall clock that has stepped.
const STEP_WITHIN: Duration = Duration::from_millis(100);
const STEP_MIN_MS: u64 = 500;
/// The assumed length of an outage after which all wall clocks are behind. It must leave a gap that counts as
/// an outage.
const UNKNOWN_OUTAGE_MS: i64 = GAP_MIN_MS.cast_signed() + 2_100;
/// The most votes that a node keeps: those of a full nodes table.
const VOTES_MAX: usize = 64;

/// This node's view of the clocks.
pub(super) struct Timekeeper {
    /// This node's wall clock at [`Time`] zero.
    wall_origin_ms: i64,
    /// The cluster's clock at [`Time`] zero; `None` until this node has led, or heard from a leader.
    origin_ms: Option<i64>,
    /// The latest term in which this node has led.
    led_term: u64,
    next_entry_at: Time,
    /// The offsets that other nodes have reported to this leader.
    offsets: BTreeMap<NodeId, i64>,
    /// The readings of those who have voted for this node in `vote_term`.
    votes: BTreeMap<NodeId, Reading>,
    vote_term: u64,
    pub(super) former_rows: Option<FormerRows>,
}

/// A node's idea of the cluster's clock at the [`Time`] zero of this node.
#[derive(Clone, Copy)]
struct Reading {
    origin_ms: i64,
    is_guess: bool,
}

impl Timekeeper {
    pub(super) fn new(wall_origin_ms: i64) -> Timekeeper {
        Timekeeper {
            wall_origin_ms,
            origin_ms: None,
            led_term: 0,
            next_entry_at: Time::ZERO,
            offsets: BTreeMap::new(),
            votes: BTreeMap::new(),
            vote_term: 0,
            former_rows: None,
        }
    }

    fn own_offset_ms(&self) -> Option<i64> {
        Some(self.wall_origin_ms.saturating_sub(self.origin_ms?))
    }
}

fn millis(time: Time) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}

fn signed(clock_ms: u64) -> i64 {
    i64::try_from(clock_ms).unwrap_or(i64::MAX)
}

/// The origin with which a new leader goes on. `least_ms` is the one that continues from the last entry.
fn first_origin(readings: &[Reading], least_ms: i64) -> i64 {
    let origins = |is_guess| {
        let of_kind = readings.iter().filter(move |reading| reading.is_guess == is_guess);
        of_kind.map(|reading| reading.origin_ms)
    };
    let mut guesses = Vec::from_iter(origins(true).filter(|origin_ms| *origin_ms >= least_ms));
    guesses.sort_unstable();
    let guessed = guesses.get(guesses.len().saturating_sub(1) / 2).copied();
    origins(false).max().or(guessed).unwrap_or(least_ms + UNKNOWN_OUTAGE_MS).max(least_ms)
}

/// The content of an entry of the clock; `None` for any other entry.
fn clock_in(entry: &Entry) -> Option<pb::Clock> {
    let is_normal = entry.get_entry_type() == EntryType::EntryNormal;
    let proposal = is_normal.then(|| pb::Proposal::decode(entry.data.clone()))?.ok()?;
    let Op::Clock(clock) = proposal.command?.op? else { return None };
    Some(clock)
}

/// The median. An even number has two values in the middle, and `before` then changes as little as it can.
fn agree(mut offsets: Vec<i64>, before: i64) -> i64 {
    offsets.sort_unstable();
    let lower = offsets.get(offsets.len().saturating_sub(1) / 2);
    match (lower, offsets.get(offsets.len() / 2)) {
        (Some(lower), Some(upper)) => before.clamp(*lower, *upper),
        _ => before,
    }
}

impl RaftNode {
    /// Must be called soon after the machine's wall clock has stepped.
    pub(crate) fn set_wall_origin(&mut self, origin_ms: i64) {
        let before_ms = std::mem::replace(&mut self.time.wall_origin_ms, origin_ms);
        self.hurry_after_step(Some(before_ms), origin_ms);
    }

    fn hurry_after_step(&mut self, before_ms: Option<i64>, after_ms: i64) {
        if before_ms.is_none_or(|before_ms| before_ms.abs_diff(after_ms) >= STEP_MIN_MS) {
            self.time.next_entry_at = self.time.next_entry_at.min(self.now + STEP_WITHIN);
        }
    }

    /// The clocks for other threads. `None` without a lease, because the tables may then be old.
    pub(crate) fn origins(&self) -> Option<Origins> {
        if self.now >= self.lease.until() {
            return None;
        }
        let cluster_ms = self.time.origin_ms?;
        let agreed_ms = self.tables.read().wall_clocks().map(|clocks| clocks.agreed_ms);
        let day_ms = agreed_ms.map(|agreed_ms| cluster_ms.saturating_add(agreed_ms));
        Some(Origins { cluster_ms, day_ms })
    }

    fn own_reading(&self) -> Reading {
        if let Some(origin_ms) = self.time.origin_ms {
            return Reading { origin_ms, is_guess: false };
        }
        let offset_ms = self.former_offset_ms(self.config.id);
        Reading { origin_ms: self.time.wall_origin_ms.saturating_sub(offset_ms), is_guess: true }
    }

    /// The offset by which a node turns its wall clock into a guess.
    fn former_offset_ms(&self, node: NodeId) -> i64 {
        let clocks = self.last_wall_clocks().unwrap_or_default();
        offset_of(&clocks, node).unwrap_or(clocks.agreed_ms)
    }

    fn clock_ms_from(&self, origin_ms: i64) -> u64 {
        u64::try_from(origin_ms.saturating_add(millis(self.now))).unwrap_or(0)
    }

    /// Appends this node's stamp to the `bytes` of a message that takes one.
    pub(super) fn stamp(&self, message: &Message, bytes: &mut Vec<u8>) {
        let mut stamp = pb::ClockStamp { node: self.config.id.0, ..pb::ClockStamp::default() };
        match message.get_msg_type() {
            MessageType::MsgReadIndex if message.from == self.config.id.0 => {
                stamp.offset_ms = self.time.own_offset_ms();
            }
            MessageType::MsgReadIndexResp | MessageType::MsgRequestVoteResponse => {
                let Reading { origin_ms, is_guess } = self.own_reading();
                stamp.clock_ms = Some(self.clock_ms_from(origin_ms));
                stamp.is_guess = is_guess;
            }
            _ => return,
        }
        bytes.extend(stamp.encode_to_vec());
    }

    /// Reads the stamp in the `bytes` of a message. Earlier releases send none.
    pub(super) fn read_stamp(&mut self, message: &Message, bytes: &[u8]) {
        let stamp = || pb::ClockStamp::decode(bytes).unwrap_or_default();
        match message.get_msg_type() {
            MessageType::MsgReadIndex if self.is_leader() => self.note_offset(stamp()),
            MessageType::MsgReadIndexResp => self.follow_clock(message, stamp()),
            MessageType::MsgRequestVoteResponse if !message.reject => {
                self.note_reading(message, stamp());
            }
            _ => {}
        }
    }

    fn note_offset(&mut self, stamp: pb::ClockStamp) {
        let Some(offset_ms) = stamp.offset_ms else { return };
        let node = NodeId(stamp.node);
        if self.is_member(node) {
            let before_ms = self.time.offsets.insert(node, offset_ms);
            let before_ms = before_ms.or_else(|| self.tables.read().wall_offset_ms(node));
            self.hurry_after_step(before_ms, offset_ms);
        }
    }

    /// Moves this node's reading as little as it must, so that a slow answer does not disturb it.
    fn follow_clock(&mut self, answer: &Message, stamp: pb::ClockStamp) {
        let (Some(clock_ms), Some(asked_at)) = (stamp.clock_ms, self.lease_asked_at(answer)) else {
            return;
        };
        if stamp.is_guess || self.is_leader() {
            return;
        }
        let earliest = signed(clock_ms) - millis(self.now);
        let latest = signed(clock_ms) - millis(asked_at);
        self.time.origin_ms = Some(self.time.origin_ms.unwrap_or(earliest).clamp(earliest, latest));
    }

    fn note_reading(&mut self, vote: &Message, stamp: pb::ClockStamp) {
        let Some(clock_ms) = stamp.clock_ms else { return };
        if vote.term != self.raft.raft.term {
            return;
        }
        if std::mem::replace(&mut self.time.vote_term, vote.term) != vote.term {
            self.time.votes.clear();
        }
        if self.time.votes.len() < VOTES_MAX {
            let origin_ms = signed(clock_ms) - millis(self.now);
            let reading = Reading { origin_ms, is_guess: stamp.is_guess };
            self.time.votes.insert(NodeId(vote.from), reading);
        }
    }

    /// A new leader first writes the cluster's clock. Expiry times are relative to its last entry,
    /// which may be old.
    pub(super) fn begin_clock(&mut self) {
        let term = self.raft.raft.term;
        if !self.is_leader() || self.time.led_term == term {
            return;
        }
        let mut votes = std::mem::take(&mut self.time.votes);
        if self.time.vote_term != term {
            votes.clear();
        }
        votes.insert(self.config.id, self.own_reading());
        let readings = Vec::from_iter(votes.values().copied());
        let last_ms = self.last_clock_ms();
        let origin_ms = first_origin(&readings, signed(last_ms) - millis(self.now));
        self.time.origin_ms = Some(origin_ms);
        self.time.led_term = term;
        self.time.offsets.clear();
        let is_new_cluster = last_ms == 0;
        if readings.iter().all(|reading| reading.is_guess) && !is_new_cluster {
            self.note_later_guesses(&votes, origin_ms);
        }
        self.time.next_entry_at = self.now;
        self.move_clock();
    }

    /// The last entry of the clock among those that this node has not applied yet. A new leader commits them.
    fn unapplied_clock(&self) -> Option<pb::Clock> {
        let log = self.raft.store();
        log.between(self.applied, log.last())?.rev().find_map(clock_in)
    }

    /// The last time in this node's log.
    fn last_clock_ms(&self) -> u64 {
        let logged_ms = self.unapplied_clock().map_or(0, |clock| clock.now_ms);
        self.tables.read().clock_ms().max(logged_ms)
    }

    /// The last offsets in this node's log.
    fn last_wall_clocks(&self) -> Option<pb::WallClocks> {
        let logged = self.unapplied_clock().and_then(|clock| clock.wall_clocks);
        logged.or_else(|| self.tables.read().wall_clocks().cloned())
    }

    /// Puts the guesses that would have made the outage longer into the first entry, as the offsets of
    /// their wall clocks.
    fn note_later_guesses(&mut self, guesses: &BTreeMap<NodeId, Reading>, origin_ms: i64) {
        for (node, guess) in guesses {
            let ahead_ms = guess.origin_ms.saturating_sub(origin_ms);
            if ahead_ms > signed(SAME_WITHIN_MS) {
                let offset_ms = self.former_offset_ms(*node).saturating_add(ahead_ms);
                self.time.offsets.insert(*node, offset_ms);
            }
        }
        if !self.time.offsets.is_empty() {
            tracing::warn!("the wall clocks differ about the length of the outage");
            let rows = FormerRows::of(&self.tables.read(), self.clock_ms_from(origin_ms));
            self.time.former_rows = Some(rows);
        }
    }

    /// As a leader: writes the next entry of the clock when it is due.
    pub(super) fn move_clock(&mut self) {
        let is_begun = self.time.led_term == self.raft.raft.term;
        let Some(origin_ms) = self.time.origin_ms else { return };
        if !is_begun || self.now < self.time.next_entry_at {
            return;
        }
        self.time.next_entry_at = self.now + CLOCK_EVERY;
        let now_ms = self.clock_ms_from(origin_ms);
        let wall_clocks = self.wall_clocks_at(now_ms);
        self.propose_system(Op::Clock(pb::Clock { now_ms, wall_clocks }));
    }

    /// The offsets for an entry of the clock. In the entry that ends an outage, a wall clock that has gained
    /// puts the outage's length in doubt. So a leader without such a doubt repeats the offsets of the entry before.
    fn wall_clocks_at(&self, now_ms: u64) -> Option<pb::WallClocks> {
        let tables = self.tables.read();
        let has_doubt = self.time.former_rows.as_ref().is_some_and(|it| it.await_entry(&tables));
        let repeats = tables.ends_outage(now_ms) && !has_doubt;
        drop(tables);
        if repeats { self.last_wall_clocks() } else { Some(self.wall_clocks()) }
    }

    /// The latest offset of each member. That of a node which is down still counts.
    fn wall_clocks(&self) -> pb::WallClocks {
        let last = self.last_wall_clocks().unwrap_or_default();
        let tables = self.tables.read();
        let of = |(id, _)| {
            let reported = match id == self.config.id {
                true => self.time.own_offset_ms(),
                false => self.time.offsets.get(&id).copied(),
            };
            let offset_ms = reported.or_else(|| offset_of(&last, id))?;
            Some(pb::WallClock { node: id.0, offset_ms })
        };
        let nodes: Vec<pb::WallClock> = tables.members().filter_map(of).collect();
        let agreed_ms = agree(nodes.iter().map(|node| node.offset_ms).collect(), last.agreed_ms);
        let has_reported = |id| id == self.config.id || self.time.offsets.contains_key(&id);
        let is_complete = tables.members().all(|(id, _)| has_reported(id));
        pb::WallClocks { agreed_ms, nodes, is_complete }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    fn followed(origin_ms: i64) -> Reading {
        Reading { origin_ms, is_guess: false }
    }

    fn guess(origin_ms: i64) -> Reading {
        Reading { origin_ms, is_guess: true }
    }

    #[test]
    fn a_new_leader_prefers_a_followed_clock_to_any_guess() {
        assert_eq!(first_origin(&[guess(HOUR_MS), followed(700)], 0), 700);
        assert_eq!(first_origin(&[followed(700), guess(100)], 0), 700);
        assert_eq!(first_origin(&[followed(-5)], 0), 0, "the clock never goes back");
    }

    #[test]
    fn one_wrong_wall_clock_does_not_change_the_length_of_an_outage() {
        for wrong in [HOUR_MS, -HOUR_MS] {
            assert_eq!(first_origin(&[guess(wrong), guess(9_000)], 0), 9_000);
        }
        assert_eq!(first_origin(&[guess(-HOUR_MS)], 0), UNKNOWN_OUTAGE_MS);
        let slow = [guess(3 * HOUR_MS), guess(HOUR_MS), guess(3 * HOUR_MS)];
        assert_eq!(first_origin(&slow, 0), 3 * HOUR_MS);
    }

    #[test]
    fn a_minority_of_wall_clocks_does_not_move_the_agreed_time() {
        assert_eq!(agree(vec![HOUR_MS, 3, -HOUR_MS], 0), 3);
        assert_eq!(agree(vec![HOUR_MS, HOUR_MS, 3], 0), HOUR_MS);
        for wrong in [HOUR_MS, -HOUR_MS] {
            assert_eq!(agree(vec![wrong, 3], 3), 3, "half of them are not a majority");
        }
        assert_eq!(agree(vec![HOUR_MS, HOUR_MS + 8], 3), HOUR_MS);
    }
}
