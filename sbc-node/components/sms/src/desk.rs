//! The holder's tasks that read rows and then write them. Each begins after the writes of the last, so that a
//! text is joined and reported once.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rusmpp::CommandStatus;

use crate::contract::Line;
use crate::link::Ticket;
use crate::pdu::Delivery;
use crate::shared::{SharedState, Step, Verdict};
use crate::submits::Setback;
use crate::writes::Batch;

/// The messages of the SMSC that may wait. It has to repeat further ones.
const ARRIVALS_MAX: usize = 256;
/// The interval of the search for due parts, and for receipts that can be matched now.
const SWEEP_EVERY: Duration = Duration::from_secs(5);
/// A receipt waits this long for the responses to earlier submits, and then in a row. The SMSC may send
/// nothing else until it is acknowledged.
const EARLY_WAIT: Duration = Duration::from_secs(2);

pub(crate) struct Desk {
    task: Option<Task>,
    chores: VecDeque<Chore>,
    arrivals: VecDeque<Arrival>,
    /// Chores and arrivals take turns, so that a backlog of either holds up neither.
    prefers_arrival: bool,
    sweep_at: Instant,
    /// The number of submits so far.
    submits: u64,
    /// The keys of the submits whose ids may not be in the rows yet, each with its number.
    unsettled: BTreeMap<String, u64>,
    /// The keys of the receipts that wait for those ids in rows, each with the submits before it.
    parked: BTreeMap<String, u64>,
}

struct Arrival {
    to: (Line, Ticket),
    delivery: Delivery,
    /// The submits before it. A receipt may come sooner than their responses.
    submits: u64,
    until: Instant,
}

enum Chore {
    Setback(Setback),
    Join(String),
    RetryReceipt(String),
}

/// The task whose writes are under way.
enum Task {
    /// `bases` is the row of that name as it was before.
    Store {
        to: (Line, Ticket),
        verdict: Verdict,
        bases: Option<Bytes>,
    },
    Setback(String),
    /// The next sweep repeats it if it fails.
    Sweep,
}

/// The work that the end of a task leaves to the session.
pub(crate) enum Done {
    Acknowledge((Line, Ticket), CommandStatus),
    /// The step of the outgoing text with this key has ended.
    Settled(String),
}

impl Desk {
    pub(crate) fn new(now: Instant) -> Desk {
        Desk {
            task: None,
            chores: VecDeque::new(),
            arrivals: VecDeque::new(),
            prefers_arrival: false,
            sweep_at: now,
            submits: 0,
            unsettled: BTreeMap::new(),
            parked: BTreeMap::new(),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.task.is_none() && self.chores.is_empty() && self.arrivals.is_empty()
    }

    pub(crate) fn note_submit(&mut self, key: String) {
        self.submits += 1;
        self.unsettled.insert(key, self.submits);
    }

    /// The id of a submit is in its row, or never will be.
    pub(crate) fn note_settled(&mut self, key: &str) {
        self.unsettled.remove(key);
    }

    pub(crate) fn add_setback(&mut self, setback: Setback) {
        self.chores.push_back(Chore::Setback(setback));
    }

    /// `false` if it has no room.
    pub(crate) fn add_arrival(
        &mut self,
        now: Instant,
        to: (Line, Ticket),
        delivery: Delivery,
    ) -> bool {
        let has_room = self.arrivals.len() < ARRIVALS_MAX;
        if has_room {
            let until = now + EARLY_WAIT;
            self.arrivals.push_back(Arrival { to, delivery, submits: self.submits, until });
        }
        has_room
    }

    /// Begins the next task, if it is free.
    pub(crate) fn work(&mut self, shared: &mut SharedState) {
        if self.task.is_none() {
            let mut batch = Batch::default();
            self.task = self.next_task(shared, &mut batch);
            if self.task.is_some() {
                shared.writes.begin(Step::Desk, batch);
            }
        }
    }

    /// The end of the wait of an early receipt.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.arrivals.front().map(|arrival| arrival.until).filter(|_| self.task.is_none())
    }

    pub(crate) fn sweep_deadline(&self, shared: &SharedState) -> Option<Instant> {
        (!shared.parts.is_empty() || !shared.unmatched.is_empty()).then_some(self.sweep_at)
    }

    pub(crate) fn sweep(&mut self, shared: &SharedState) {
        if shared.now.at < self.sweep_at {
            return;
        }
        self.sweep_at = shared.now.at + SWEEP_EVERY;
        // The chores of the last sweep may still wait.
        if self.chores.iter().all(|chore| matches!(chore, Chore::Setback(_))) {
            self.retry_receipts(shared);
            self.chores.extend(shared.due_parts().map(|key| Chore::Join(key.to_owned())));
        }
    }

    /// Takes the end of a [`Step::Desk`].
    pub(crate) fn end_task(&mut self, shared: &SharedState, is_written: bool) -> Option<Done> {
        debug_assert!(self.task.is_some(), "the end of a task of another session");
        match self.task.take()? {
            Task::Store { to, verdict, bases } => {
                if shared.bases.value(&shared.smsc) != bases.as_ref() {
                    self.retry_receipts(shared);
                }
                // The SMSC repeats every message that is not acknowledged.
                let status = match verdict {
                    Verdict::Stored if is_written => CommandStatus::EsmeRok,
                    Verdict::Stored | Verdict::Later => CommandStatus::EsmeRxTAppn,
                    Verdict::Never => CommandStatus::EsmeRxPAppn,
                };
                Some(Done::Acknowledge(to, status))
            }
            Task::Setback(key) => Some(Done::Settled(key)),
            Task::Sweep => None,
        }
    }

    /// Whether one of so many first submits is still unsettled.
    fn is_early(&self, submits: u64) -> bool {
        self.unsettled.values().any(|number| *number <= submits)
    }

    fn retry_receipts(&mut self, shared: &SharedState) {
        let oldest = self.unsettled.values().min();
        self.parked.retain(|_, submits| oldest.is_some_and(|oldest| *oldest <= *submits));
        self.chores.retain(|chore| !matches!(chore, Chore::RetryReceipt(_)));
        let keys = shared.unmatched.keys_from("").filter(|key| !self.parked.contains_key(*key));
        self.chores.extend(keys.map(|key| Chore::RetryReceipt(key.to_owned())));
    }

    fn next_task(&mut self, shared: &mut SharedState, batch: &mut Batch) -> Option<Task> {
        if (self.prefers_arrival || self.chores.is_empty())
            && let Some(task) = self.take_arrival(shared, batch)
        {
            self.prefers_arrival = false;
            return Some(task);
        }
        let chore = self.chores.pop_front()?;
        self.prefers_arrival = true;
        match chore {
            Chore::Setback(it) => return Some(Task::Setback(shared.take_setback(batch, it))),
            Chore::Join(key) => shared.join(batch, &key),
            Chore::RetryReceipt(key) => shared.retry_receipt(batch, &key),
        }
        Some(Task::Sweep)
    }

    fn take_arrival(&mut self, shared: &mut SharedState, batch: &mut Batch) -> Option<Task> {
        let waits = |it: &Arrival| {
            matches!(it.delivery, Delivery::Receipt(_))
                && self.is_early(it.submits)
                && shared.now.at < it.until
        };
        let next = self.arrivals.iter().position(|arrival| !waits(arrival))?;
        let Arrival { to, delivery, submits, .. } = self.arrivals.remove(next)?;
        let bases = shared.bases.value(&shared.smsc).cloned();
        let verdict = match delivery {
            Delivery::Nothing => Verdict::Stored,
            Delivery::Text(piece) => shared.take_text(batch, piece),
            Delivery::Receipt(receipt) if self.is_early(submits) => {
                let (key, verdict) = shared.park_receipt(batch, &receipt);
                self.parked.extend((verdict == Verdict::Stored).then_some((key, submits)));
                verdict
            }
            Delivery::Receipt(receipt) => shared.take_receipt(batch, &receipt),
        };
        Some(Task::Store { to, verdict, bases })
    }
}
