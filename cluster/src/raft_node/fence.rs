//! Calls that this node may no longer write, because they went to another node or are about to.
//!
//! The tables refuse a write to a call that another node owns. But once the new owner has ended the
//! call, they cannot tell a late write of the former owner from a new call: the call would come
//! back and end twice. So this node writes no call of an address group whose release it has
//! proposed (earlier proposals are applied before the release), and no call that was moved away
//! from it within the last minute.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::time::Duration;

use super::Time;
use crate::types::{DialogKey, NodeId};

/// The time that the rest of this node may take to learn that a call has moved to another node.
const REMEMBERED: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Fence {
    /// Address groups whose release was proposed and not applied yet, by the sequence number of the
    /// proposal.
    releasing: BTreeMap<u64, u32>,
    /// Calls that were moved away, and when.
    moved_away: HashMap<DialogKey, Time>,
    /// The keys of `moved_away`, oldest first, for expiry.
    batches: VecDeque<(Time, Vec<DialogKey>)>,
}

impl Fence {
    pub(super) fn note_release(&mut self, seq: u64, group: u32) {
        self.releasing.insert(seq, group);
    }

    /// Notes that calls moved from one node to another. `id` is this node.
    pub(super) fn note_moved(
        &mut self,
        now: Time,
        id: NodeId,
        (from, to): (NodeId, NodeId),
        dialogs: &[DialogKey],
    ) {
        if from == id {
            self.note_moved_away(now, dialogs.to_vec());
        } else if to == id {
            for key in dialogs {
                self.moved_away.remove(key);
            }
        }
    }

    /// Handles a snapshot that replaced the tables. A snapshot does not list moves, so `before`
    /// gives the calls that this node owned until then.
    pub(super) fn reload(
        &mut self,
        now: Time,
        mut before: Vec<DialogKey>,
        is_owned: impl Fn(&DialogKey) -> bool,
    ) {
        self.moved_away.retain(|key, _| !is_owned(key));
        before.retain(|key| !is_owned(key));
        self.note_moved_away(now, before);
    }

    fn note_moved_away(&mut self, now: Time, dialogs: Vec<DialogKey>) {
        self.forget(now);
        self.moved_away.extend(dialogs.iter().map(|key| (*key, now)));
        self.batches.push_back((now, dialogs));
    }

    /// Whether this node may no longer write a call. `pending` says whether a proposal is still
    /// outstanding.
    pub(super) fn covers(
        &mut self,
        now: Time,
        key: &DialogKey,
        group: u32,
        pending: impl Fn(u64) -> bool,
    ) -> bool {
        self.forget(now);
        self.releasing.retain(|seq, _| pending(*seq));
        self.moved_away.contains_key(key) || self.releasing.values().any(|g| *g == group)
    }

    fn forget(&mut self, now: Time) {
        while let Some((at, _)) = self.batches.front()
            && now.saturating_sub(*at) > REMEMBERED
            && let Some((at, keys)) = self.batches.pop_front()
        {
            for key in keys {
                if self.moved_away.get(&key) == Some(&at) {
                    self.moved_away.remove(&key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALLS: [DialogKey; 3] = [DialogKey([1; 16]), DialogKey([2; 16]), DialogKey([3; 16])];

    fn at(seconds: u64) -> Time {
        Time::ZERO + Duration::from_secs(seconds)
    }

    #[test]
    fn a_group_is_fenced_while_its_release_is_pending() {
        let mut fence = Fence::default();
        fence.note_release(7, 2);
        assert!(fence.covers(at(0), &CALLS[0], 2, |seq| seq == 7));
        assert!(!fence.covers(at(0), &CALLS[0], 1, |seq| seq == 7));
        assert!(!fence.covers(at(0), &CALLS[0], 2, |_| false));
        assert!(fence.releasing.is_empty());
    }

    #[test]
    fn calls_that_left_are_remembered_until_they_come_back_or_a_minute_is_over() {
        let mut fence = Fence::default();
        let has =
            |fence: &mut Fence, now| CALLS.map(|key| fence.covers(at(now), &key, 0, |_| true));
        let (we, they) = (NodeId(1), NodeId(2));
        fence.note_moved(at(0), we, (we, they), &CALLS);
        fence.note_moved(at(0), we, (they, NodeId(3)), &[DialogKey([4; 16])]);
        assert_eq!(has(&mut fence, 0), [true; 3]);
        fence.note_moved(at(9), we, (they, we), &CALLS[..2]);
        fence.note_moved(at(30), we, (we, they), &CALLS[1..2]);
        assert_eq!(has(&mut fence, 60), [false, true, true]);
        assert_eq!(has(&mut fence, 61), [false, true, false], "it left once more since");
        assert_eq!(has(&mut fence, 91), [false; 3]);
        assert!(fence.moved_away.is_empty() && fence.batches.is_empty());
    }

    #[test]
    fn after_a_snapshot_the_calls_of_other_nodes_are_fenced() {
        let mut fence = Fence::default();
        let (we, they) = (NodeId(1), NodeId(2));
        fence.note_moved(at(0), we, (we, they), &CALLS[..1]);
        fence.reload(at(1), CALLS[1..].to_vec(), |key| *key != CALLS[2]);
        let has = CALLS.map(|key| fence.covers(at(1), &key, 0, |_| true));
        assert_eq!(has, [false, false, true]);
    }
}
