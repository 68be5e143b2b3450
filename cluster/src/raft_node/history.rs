//! A summary of the committed log that outlasts compaction, so that two members can compare their logs.
//!
//! A stamp states only facts about entries that its sender has applied: "these indexes have this term",
//! "this is the first clock entry of that term", and "the entry at this index has this hash". Raft never
//! commits two different entries at one index. So a contradiction proves a fork, and a member that lags or
//! knows less of the past causes none.
//!
//! Terms alone do not suffice. A restored majority may use a term again, or continue in it if the machines
//! were restored with their memory. The hashes are those of clock entries, which differ between branches.

use raft::eraftpb::Entry;
use sbc_proto::cluster::v1 as pb;

use super::log::MirrorLog;
use crate::state::{Hasher, Position};

/// The most terms that are kept. Terms without a committed entry do not count.
const TERMS_MAX: usize = 256;

pub(super) struct History {
    /// Oldest first. Each ends where the next begins, and the last one at `applied`.
    terms: Vec<pb::TermSpan>,
    applied: u64,
    latest_clock: Option<pb::EntryHash>,
}

fn hash_of(entry: &Entry) -> pb::EntryHash {
    let hash = Hasher::new(0).u64(entry.term).bytes(&entry.data).finish();
    pb::EntryHash { index: entry.index, hash: u64::try_from(hash >> 64).unwrap_or_default() }
}

impl History {
    pub(super) fn at(snapshot: &Position) -> History {
        let mut history = History { terms: snapshot.terms.clone(), applied: 0, latest_clock: None };
        // A snapshot of an earlier release shows only the term of its last entry.
        if snapshot.index > 0 {
            history.note_term(snapshot.index, snapshot.term);
        }
        history
    }

    /// Must be called for every applied entry, in order.
    pub(super) fn note_term(&mut self, index: u64, term: u64) {
        self.applied = index;
        if self.terms.last().is_none_or(|span| span.term != term) {
            self.terms.drain(..self.terms.len().saturating_sub(TERMS_MAX - 1));
            self.terms.push(pb::TermSpan { term, first_index: index, first_clock: None });
        }
    }

    /// Notes that the entry which was applied last has moved the cluster's clock.
    pub(super) fn note_clock(&mut self, entry: &Entry) {
        let hash = hash_of(entry);
        self.latest_clock = Some(hash);
        // This node may have missed the beginning of the oldest term that it knows.
        if let [_, .., span] = &mut self.terms[..] {
            span.first_clock.get_or_insert(hash);
        }
    }

    /// The part that a snapshot stores.
    pub(super) fn terms(&self) -> Vec<pb::TermSpan> {
        self.terms.clone()
    }

    pub(super) fn stamp(&self) -> pb::PeerStamp {
        pb::PeerStamp {
            applied: self.applied,
            span: self.terms.last().copied(),
            latest_clock: self.latest_clock,
            ..pb::PeerStamp::default()
        }
    }

    /// Whether a peer has committed another entry than this node at some index. Of two members, at
    /// least the one that has applied more can tell.
    pub(super) fn contradicts(&self, stamp: &pb::PeerStamp, log: &MirrorLog) -> bool {
        let Some(span) = stamp.span else { return false };
        self.has_other_term(span, stamp.applied)
            || self.has_other_first_clock(span)
            || stamp.latest_clock.is_some_and(|theirs| self.has_other_entry(theirs, log))
    }

    fn has_other_first_clock(&self, theirs: pb::TermSpan) -> bool {
        let own = self.terms.iter().rfind(|own| own.term == theirs.term);
        let both = own.and_then(|own| own.first_clock).zip(theirs.first_clock);
        both.is_some_and(|(own, theirs)| own != theirs)
    }

    fn has_other_term(&self, theirs: pb::TermSpan, their_last: u64) -> bool {
        let mut own_last = self.applied;
        for own in self.terms.iter().rev() {
            if own_last < theirs.first_index {
                break;
            }
            if own.first_index <= their_last && own.term != theirs.term {
                return true;
            }
            own_last = own.first_index.saturating_sub(1);
        }
        false
    }

    fn has_other_entry(&self, theirs: pb::EntryHash, log: &MirrorLog) -> bool {
        theirs.index <= self.applied
            && log.entry(theirs.index).is_some_and(|own| hash_of(own) != theirs)
    }
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::HardState;

    use super::*;

    /// A member that has applied entries from index 2 on, each a term and the data of a clock entry.
    struct Member(History, MirrorLog);

    impl Member {
        fn new(entries: &[(u64, &'static str)]) -> Member {
            let genesis = Position::genesis(&[]);
            let mut history = History::at(&genesis);
            let mut log = MirrorLog::new(genesis, HardState::default(), Vec::new());
            for (index, &(term, data)) in (2..).zip(entries) {
                let entry = Entry { index, term, data: data.into(), ..Entry::default() };
                history.note_term(index, term);
                history.note_clock(&entry);
                log.append(&[entry]);
            }
            Member(history, log)
        }

        /// The same member after a start from a snapshot, which an earlier release writes without terms.
        fn compacted(&self, has_terms: bool) -> Member {
            let index = self.0.applied;
            let term = self.1.term_of(index).expect("the last entry");
            let terms = if has_terms { self.0.terms() } else { Vec::new() };
            let snapshot = Position { index, term, terms, ..Position::default() };
            Member(History::at(&snapshot), MirrorLog::new(snapshot, HardState::default(), vec![]))
        }

        fn differs_from(&self, other: &Member) -> bool {
            self.0.contradicts(&other.0.stamp(), &self.1)
                || other.0.contradicts(&self.0.stamp(), &other.1)
        }
    }

    const LOG: [(u64, &str); 6] = [(2, "a"), (2, "b"), (3, "c"), (3, "d"), (3, "e"), (7, "f")];

    #[test]
    fn prefixes_of_one_log_never_differ_however_they_were_compacted() {
        let forms = |length| {
            let whole = Member::new(&LOG[..length]);
            [whole.compacted(true), whole.compacted(false), whole]
        };
        let members: Vec<Member> = (0..=LOG.len()).flat_map(forms).collect();
        for one in &members {
            assert!(members.iter().all(|other| !one.differs_from(other)));
        }
    }

    #[test]
    fn branches_differ_after_compaction_even_with_the_same_term_and_index() {
        let branches: [&[_]; 5] = [
            &[(2, "a"), (2, "b"), (2, "x"), (3, "x")],
            &[(2, "a"), (4, "x")],
            &[(2, "a"), (2, "b"), (3, "x")],
            &[(2, "a"), (2, "b"), (3, "c"), (3, "d"), (3, "e"), (7, "x")],
            &[(2, "a"), (4, "x"), (4, "x"), (4, "x"), (4, "x"), (4, "x"), (7, "x")],
        ];
        for branch in branches {
            let (one, other) = (Member::new(&LOG), Member::new(branch));
            assert!(one.compacted(true).differs_from(&other.compacted(true)), "{branch:?}");
        }
    }

    #[test]
    fn a_member_that_has_missed_the_beginning_of_a_term_does_not_differ() {
        let mut updated = Member::new(&LOG[..3]).compacted(false);
        let whole = Member::new(&LOG[..4]);
        let next = whole.1.entry(5).expect("the last entry");
        updated.0.note_term(next.index, next.term);
        updated.0.note_clock(next);
        assert!(!updated.differs_from(&whole));
    }

    #[test]
    fn a_fork_within_one_term_shows_in_the_latest_clock_entry() {
        let branch = Member::new(&[(2, "a"), (2, "b"), (3, "c"), (3, "x")]);
        assert!(Member::new(&LOG).differs_from(&branch));
    }

    #[test]
    fn only_the_latest_terms_are_kept() {
        let entries: Vec<_> = (2..1_000).map(|term| (term, "")).collect();
        assert_eq!(Member::new(&entries).0.terms.len(), TERMS_MAX);
    }
}
