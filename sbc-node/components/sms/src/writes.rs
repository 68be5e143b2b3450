//! The writes that are under way. Those of one step go to the log one after another, in an order in which a
//! node may die between any two: a message is in its next row before it leaves the last.

use std::collections::{BTreeMap, VecDeque};

use sbc_table::Write;

/// The writes of one step, each with whether the step fails with it.
#[derive(Debug, Default)]
pub(crate) struct Batch(VecDeque<(Write, bool)>);

impl Batch {
    pub(crate) fn of(write: Write) -> Batch {
        Batch([(write, true)].into())
    }

    pub(crate) fn push(&mut self, write: Write) {
        self.0.push_back((write, true));
    }

    /// The step goes on even if this write fails.
    pub(crate) fn attempt(&mut self, write: Write) {
        self.0.push_back((write, false));
    }
}

/// `S` names a step for its owner.
#[derive(Debug)]
pub(crate) struct Writes<S> {
    /// The steps by the name of their next write. Only the first one's is open.
    by_name: BTreeMap<String, VecDeque<(S, Batch)>>,
    due: VecDeque<Write>,
    ended: VecDeque<(S, bool)>,
}

impl<S> Writes<S> {
    pub(crate) fn new() -> Writes<S> {
        Writes { by_name: BTreeMap::new(), due: VecDeque::new(), ended: VecDeque::new() }
    }

    pub(crate) fn begin(&mut self, step: S, batch: Batch) {
        let Some((write, _)) = batch.0.front() else { return self.ended.push_back((step, true)) };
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
            Some((write, _)) => self.due.push_back(write.clone()),
            None => drop(self.by_name.remove(name)),
        }
        let is_needed = batch.0.pop_front().is_some_and(|(_, is_needed)| is_needed);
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

    /// A step that has ended, and whether the rows have all that it needs.
    pub(crate) fn poll_end(&mut self) -> Option<(S, bool)> {
        self.ended.pop_front()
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
