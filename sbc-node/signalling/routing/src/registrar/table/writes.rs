//! The replicated writes of the table: those that a response waits for, and those that have failed.

use std::time::Instant;

use super::{Bindings, Due};
use crate::registrar::binding::{AorRecord, Binding, Gone};

impl Bindings {
    /// Whether [`Bindings::poll`] has changes to replicate.
    pub fn has_writes(&self) -> bool {
        self.due.iter().any(|due| matches!(due, Due::Store(_)))
    }

    /// Takes the oldest change of an address of record out of the queue of [`Bindings::poll`].
    pub fn take_write(&mut self, aor: &str) -> Option<AorRecord> {
        let is_of_aor = |due: &Due| matches!(due, Due::Store(record) if *record.aor == *aor);
        let at = self.due.iter().position(is_of_aor)?;
        let Due::Store(record) = self.due.remove(at)? else { return None };
        Some(record)
    }

    /// A replicated write was refused; the next refresh repeats it.
    pub fn unstored(&mut self, aor: &str) {
        for b in self.of_mut(aor).iter_mut().filter(|b| b.own) {
            b.stored_s = 0;
        }
    }

    /// Drops the contacts that a phone has registered without a commit and without a response. Its
    /// repetition is a new request at any node, and no late write undoes what the phone does there.
    pub fn take_back(&mut self, now: Instant, aor: &str, call_id: &str, contacts: &[u64]) {
        let stays =
            |b: &&Binding| !(b.own && b.call_id() == call_id && contacts.contains(&b.key()));
        let rest = self.of(aor).iter().filter(stays).map(Binding::copy).collect();
        let now_s = self.seconds(now);
        if let Ok(Some(index)) = self.swap(now_s, aor, rest) {
            self.settle(index, now_s);
        }
    }

    /// Deletes contacts from the replicated state whose records this node has not seen. It may be behind
    /// the node at which they have registered.
    pub(in crate::registrar) fn delete_unseen(&mut self, aor: &str, gone: Vec<Gone>) {
        let is_queued =
            |due: &Due| matches!(due, Due::Store(it) if *it.aor == *aor && it.gone == gone);
        if self.replicated && !gone.is_empty() && !self.due.iter().any(is_queued) {
            let record = AorRecord { aor: aor.into(), bindings: Vec::new(), gone };
            self.due.push_back(Due::Store(record));
        }
    }

    /// Repeats writes that were not committed: the bindings that this node has now, and the
    /// deletions in `gone` of contacts that have not registered here again.
    pub fn rewrite(&mut self, now: Instant, aor: &str, mut gone: Vec<Gone>) {
        self.unstored(aor);
        self.of_mut(aor).iter_mut().for_each(|b| b.rewritten = b.own);
        let bindings = self.of(aor);
        gone.retain(|gone| !bindings.iter().any(|b| b.own && b.key() == gone.contact));
        if let Some(index) = self.find(aor) {
            self.store(index, self.seconds(now), gone);
        } else {
            self.delete_unseen(aor, gone);
        }
    }
}
