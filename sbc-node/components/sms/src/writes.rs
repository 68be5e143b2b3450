//! The writes that are under way. Those of one step go to the log one after another, in an order in which a
//! node may die between any two: a message is in its next row before it leaves the last.

use std::collections::{BTreeMap, VecDeque};

use sbc_runtime::text_credit::TextDebit;
use sbc_table::Write;

/// A payment, and the number of its parts that are to be given back.
pub(crate) type Refund = (TextDebit, u32);

/// The writes of one step.
#[derive(Debug, Default)]
pub(crate) struct Batch(VecDeque<Entry>);

#[derive(Debug)]
struct Entry {
    write: Write,
    /// The step fails with it.
    is_needed: bool,
    refund: Option<Refund>,
}

impl Batch {
    pub(crate) fn of(write: Write) -> Batch {
        let mut batch = Batch::default();
        batch.push(write);
        batch
    }

    pub(crate) fn push(&mut self, write: Write) {
        self.0.push_back(Entry { write, is_needed: true, refund: None });
    }

    /// The step goes on even if this write fails.
    pub(crate) fn attempt(&mut self, write: Write) {
        self.0.push_back(Entry { write, is_needed: false, refund: None });
    }

    /// Gives parts of a payment back once the last write is applied. That write must keep the next holder
    /// from doing the same.
    pub(crate) fn refund(&mut self, debit: Option<&TextDebit>, parts: usize) {
        let (Some(last), Some(debit)) = (self.0.back_mut(), debit) else { return };
        let parts = u32::try_from(parts).unwrap_or(u32::MAX).min(debit.parts);
        last.refund = (parts > 0).then(|| (debit.clone(), parts));
    }
}

/// `S` names a step for its owner.
#[derive(Debug)]
pub(crate) struct Writes<S> {
    /// The steps by the name of their next write. Only the first one's is open.
    by_name: BTreeMap<String, VecDeque<(S, Batch)>>,
    due: VecDeque<Write>,
    ended: VecDeque<(S, bool)>,
    refunds: VecDeque<Refund>,
}

impl<S> Writes<S> {
    pub(crate) fn new() -> Writes<S> {
        Writes {
            by_name: BTreeMap::new(),
            due: VecDeque::new(),
            ended: VecDeque::new(),
            refunds: VecDeque::new(),
        }
    }

    pub(crate) fn begin(&mut self, step: S, batch: Batch) {
        let Some(Entry { write, .. }) = batch.0.front() else {
            return self.ended.push_back((step, true));
        };
        let steps = self.by_name.entry(write.name.clone()).or_default();
        if steps.is_empty() {
            self.due.push_back(write.clone());
        }
        steps.push_back((step, batch));
    }

    pub(crate) fn written(&mut self, name: &str, is_applied: bool) {
        debug_assert!(self.by_name.contains_key(name), "the end of a write that was not begun");
        let Some(steps) = self.by_name.get_mut(name) else { return };
        let Some((step, mut batch)) = steps.pop_front() else { return };
        match steps.front().and_then(|(_, next)| next.0.front()) {
            Some(Entry { write, .. }) => self.due.push_back(write.clone()),
            None => drop(self.by_name.remove(name)),
        }
        let Some(Entry { is_needed, refund, .. }) = batch.0.pop_front() else { return };
        match refund {
            Some(refund) if is_applied => self.refunds.push_back(refund),
            Some((debit, parts)) => {
                tracing::warn!(text = %debit.id, parts, "the refund of an SMS may be missing");
            }
            None => {}
        }
        if is_applied || !is_needed {
            self.begin(step, batch);
        } else {
            self.ended.push_back((step, false));
        }
    }

    /// Lets these steps fail instead of beginning a further write.
    pub(crate) fn refuse(&mut self, is_refused: impl Fn(&S) -> bool) {
        let mut allowed = VecDeque::new();
        while let Some(write) = self.due.pop_front() {
            match self.by_name.get_mut(&write.name).and_then(VecDeque::front_mut) {
                Some((step, batch)) if is_refused(step) => {
                    *batch = Batch::of(write.clone());
                    self.written(&write.name, false);
                }
                Some(_) | None => allowed.push_back(write),
            }
        }
        self.due = allowed;
    }

    pub(crate) fn poll(&mut self) -> Option<Write> {
        self.due.pop_front()
    }

    pub(crate) fn poll_refund(&mut self) -> Option<Refund> {
        self.refunds.pop_front()
    }

    /// A step that has ended, and whether the rows have all that it needs.
    pub(crate) fn poll_end(&mut self) -> Option<(S, bool)> {
        self.ended.pop_front()
    }

    pub(crate) fn is_open(&self, name: &str) -> bool {
        self.by_name.contains_key(name)
    }

    pub(crate) fn has_ends(&self) -> bool {
        !self.ended.is_empty()
    }

    /// The steps whose end has not been polled.
    pub(crate) fn steps(&self) -> impl Iterator<Item = &S> {
        let open = self.by_name.values().flatten().map(|(step, _)| step);
        open.chain(self.ended.iter().map(|(step, _)| step))
    }
}
