//! The holder's work on one connection: it binds, submits messages, and stores those of the centre.
//!
//! Submits run side by side, because each is for another text. All else is done at the *desk*, one task
//! after the writes of the last, so that a text is joined and reported once.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;
use rusmpp::{CommandStatus, Pdu};
use sbc_config::interconnect::Receipts;

use crate::folders::{Folders, Parts, ROW_TTL, Step, Verdict};
use crate::letter::Outgoing;
use crate::link::{Event, Fault, Link};
use crate::pdu::{self, Delivery};
use crate::receipt::Share;
use crate::text;
use crate::writes::Batch;

/// The messages under way to the centre. Most centres allow 10.
const SUBMITS_MAX: usize = 8;
/// The messages of the centre that wait for the desk. It has to repeat further ones.
const DELIVERIES_MAX: usize = 256;
/// An older message is not submitted, and its sender learns that.
const SUBMIT_WITHIN_MS: u64 = 24 * 3_600_000;
const THROTTLED_FOR: Duration = Duration::from_secs(1);
const QUEUE_FULL_FOR: Duration = Duration::from_secs(30);
/// The interval of the search for overdue parts, and for receipts that can be matched now.
const SWEEP_EVERY: Duration = Duration::from_secs(10);

pub(crate) struct Session {
    link: Link<Request>,
    bind: Bind,
    /// The number of submits so far.
    submits: u64,
    /// The keys of the submits whose ids may not be in the rows yet, each with its number.
    unsettled: BTreeMap<String, u64>,
    desk: Option<Task>,
    chores: VecDeque<Chore>,
    deliveries: VecDeque<Arrival>,
    /// Chores and deliveries take turns, so that a backlog of either holds up neither.
    prefers_delivery: bool,
    sweep_at: Instant,
}

#[derive(PartialEq, Eq)]
enum Bind {
    Due,
    Sent,
    Accepted,
}

enum Request {
    Bind,
    Submit(Box<Part>),
}

/// The next part of a message.
struct Part {
    key: String,
    message: Outgoing,
    /// The number of all its parts.
    total: usize,
}

struct Arrival {
    sequence: u32,
    delivery: Delivery,
    /// The submits before it. A receipt may come sooner than their responses.
    submits: u64,
}

enum Chore {
    /// Reports the parts of a message that the centre will never have.
    GiveUp(Box<Part>),
    Join(String),
    RetryReceipt(String),
}

/// The task whose writes are under way.
enum Task {
    /// `bases` is the row of that name as it was before.
    Store {
        sequence: u32,
        verdict: Verdict,
        bases: Option<Bytes>,
    },
    GiveUp(String),
    /// The next sweep repeats it if it fails.
    Sweep,
}

impl Part {
    /// This part and those after it, up to the one with the number `last`.
    fn share(&self, last: usize) -> Share {
        Share {
            text: self.key.clone(),
            numbers: (self.message.parts_sent + 1..=last).collect(),
            total: self.total.saturating_sub(self.message.parts_unwatched.unwrap_or(0)),
        }
    }

    fn wants_receipt(&self, folders: &Folders) -> bool {
        self.message.imdn.is_some() || folders.config.receipts != Receipts::Off
    }

    fn pdu(&self, (coding, parts): &(u8, Vec<Vec<u8>>), wants_receipt: bool) -> Option<Pdu> {
        let Outgoing { from, to, reference, parts_sent, .. } = &self.message;
        let data = parts.get(*parts_sent)?;
        let (total, number) = (u8::try_from(self.total).ok()?, u8::try_from(parts_sent + 1).ok()?);
        let header = (total > 1).then(|| text::header(*reference, total, number));
        pdu::submit((from, to), *coding, (header, data), wants_receipt)
    }
}

impl Session {
    pub(crate) fn begin(folders: &mut Folders) -> Session {
        let now = folders.now.at;
        folders.outgoing.turns.release_all();
        Session {
            link: Link::new(now),
            bind: Bind::Due,
            submits: 0,
            unsettled: BTreeMap::new(),
            desk: None,
            chores: VecDeque::new(),
            deliveries: VecDeque::new(),
            prefers_delivery: false,
            sweep_at: now + SWEEP_EVERY,
        }
    }

    pub(crate) fn is_bound(&self) -> bool {
        self.bind == Bind::Accepted
    }

    pub(crate) fn poll_bytes(&mut self) -> Option<Bytes> {
        self.link.poll_bytes()
    }

    pub(crate) fn deadline(&self, folders: &Folders) -> Instant {
        let needs_sweep = !folders.parts.is_empty() || !folders.unmatched.is_empty();
        let of_work = [folders.outgoing.turns.deadline(), needs_sweep.then_some(self.sweep_at)];
        of_work
            .into_iter()
            .flatten()
            .filter(|_| self.is_bound())
            .fold(self.link.deadline(), Instant::min)
    }

    pub(crate) fn receive(&mut self, folders: &mut Folders, data: &[u8]) -> Result<(), Fault> {
        self.link.receive(data);
        while let Some(event) = self.link.poll_event()? {
            match event {
                Event::Response(Request::Bind, CommandStatus::EsmeRok, _) => {
                    self.bind = Bind::Accepted
                }
                Event::Response(Request::Bind, status, _) => return Err(Fault::Refused(status)),
                Event::Response(Request::Submit(part), status, id) => {
                    self.take_response(folders, part, status, id)?;
                }
                Event::Delivery(sequence, _) if self.deliveries.len() >= DELIVERIES_MAX => {
                    self.link.acknowledge(sequence, CommandStatus::EsmeRxTAppn);
                }
                Event::Delivery(sequence, delivery) => {
                    self.deliveries.push_back(Arrival {
                        sequence,
                        delivery,
                        submits: self.submits,
                    });
                }
            }
        }
        Ok(())
    }

    /// Begins all that is due. Call it only while this node is the holder and has its lease.
    pub(crate) fn work(&mut self, folders: &mut Folders) -> Result<(), Fault> {
        let now = folders.now.at;
        self.link.tick(now)?;
        if self.bind == Bind::Due {
            self.bind = Bind::Sent;
            self.link.request(
                now,
                pdu::bind(&folders.config).ok_or(Fault::Account)?,
                Some(Request::Bind),
            );
        }
        if self.is_bound() {
            while let Some(key) = folders.outgoing.turns.next(now, SUBMITS_MAX) {
                self.submit(folders, key);
            }
            self.sweep(folders);
        }
        if self.desk.is_none() {
            let mut batch = Batch::default();
            self.desk = self.next_task(folders, &mut batch);
            if self.desk.is_some() {
                folders.writes.begin(Step::Desk, batch);
            }
        }
        debug_assert!(self.unsettled.len() <= SUBMITS_MAX, "the window is exceeded");
        Ok(())
    }

    /// Takes the end of a [`Step::Submit`].
    pub(crate) fn settled(
        &mut self,
        folders: &mut Folders,
        key: &str,
        is_written: bool,
    ) -> Result<(), Fault> {
        self.unsettled.remove(key);
        folders.outgoing.turns.release(key);
        if is_written { Ok(()) } else { Err(Fault::Unwritten) }
    }

    /// Takes the end of a [`Step::Desk`].
    pub(crate) fn end_task(
        &mut self,
        folders: &mut Folders,
        is_written: bool,
    ) -> Result<(), Fault> {
        debug_assert!(self.desk.is_some(), "the end of a task of another session");
        match self.desk.take() {
            Some(Task::Store { sequence, verdict, bases }) => {
                // The centre repeats every message that is not acknowledged.
                let status = match verdict {
                    Verdict::Stored if is_written => CommandStatus::EsmeRok,
                    Verdict::Stored | Verdict::Later => CommandStatus::EsmeRxTAppn,
                    Verdict::Never => CommandStatus::EsmeRxPAppn,
                };
                self.link.acknowledge(sequence, status);
                if folders.bases.value(&folders.centre) != bases.as_ref() {
                    self.retry_receipts(folders);
                }
            }
            Some(Task::GiveUp(key)) => return self.settled(folders, &key, is_written),
            Some(Task::Sweep) | None => {}
        }
        Ok(())
    }

    fn submit(&mut self, folders: &mut Folders, key: String) {
        let Some(mut message) = folders.outgoing.rows.get(&key) else {
            return discard(folders, key);
        };
        message.parts_unwatched.get_or_insert(message.parts_sent);
        let split = text::split(&message.text);
        let part = Box::new(Part { key, message, total: split.1.len() });
        if folders.age_ms(&part.key).is_some_and(|age_ms| age_ms > SUBMIT_WITHIN_MS) {
            return self.chores.push_back(Chore::GiveUp(part));
        }
        let Some(pdu) = part.pdu(&split, part.wants_receipt(folders)) else {
            return discard(folders, part.key);
        };
        self.submits += 1;
        self.unsettled.insert(part.key.clone(), self.submits);
        self.link.request(folders.now.at, pdu, Some(Request::Submit(part)));
    }

    fn take_response(
        &mut self,
        folders: &mut Folders,
        part: Box<Part>,
        status: CommandStatus,
        id: Option<String>,
    ) -> Result<(), Fault> {
        if status != CommandStatus::EsmeRok {
            self.unsettled.remove(&part.key);
        }
        let now = folders.now.at;
        match status {
            CommandStatus::EsmeRok => note_submitted(folders, *part, id),
            // The full queue is usually that of one recipient.
            CommandStatus::EsmeRmsgqful => {
                folders.outgoing.turns.pause(&part.key, now + QUEUE_FULL_FOR)
            }
            CommandStatus::EsmeRthrottled => {
                folders.outgoing.turns.release_at(&part.key, now + THROTTLED_FOR)
            }
            CommandStatus::EsmeRinvbndsts => return Err(Fault::Forgotten),
            status => {
                tracing::info!(trunk = %folders.config.trunk, ?status, "a message centre refuses a message");
                self.chores.push_back(Chore::GiveUp(part));
            }
        }
        Ok(())
    }

    fn sweep(&mut self, folders: &Folders) {
        if folders.now.at < self.sweep_at {
            return;
        }
        self.sweep_at = folders.now.at + SWEEP_EVERY;
        // The chores of the last sweep may still wait.
        if self.chores.iter().all(|chore| matches!(chore, Chore::GiveUp(_))) {
            self.retry_receipts(folders);
            self.chores.extend(folders.overdue_parts().map(|key| Chore::Join(key.to_owned())));
        }
    }

    fn retry_receipts(&mut self, folders: &Folders) {
        self.chores.retain(|chore| !matches!(chore, Chore::RetryReceipt(_)));
        self.chores
            .extend(folders.unmatched.keys_from("").map(|key| Chore::RetryReceipt(key.to_owned())));
    }

    fn next_task(&mut self, folders: &mut Folders, batch: &mut Batch) -> Option<Task> {
        if (self.prefers_delivery || self.chores.is_empty())
            && let Some(task) = self.take_delivery(folders, batch)
        {
            self.prefers_delivery = false;
            return Some(task);
        }
        let chore = self.chores.pop_front()?;
        self.prefers_delivery = true;
        Some(do_chore(folders, batch, chore))
    }

    fn take_delivery(&mut self, folders: &mut Folders, batch: &mut Batch) -> Option<Task> {
        let is_early = |it: &Arrival| self.unsettled.values().any(|number| *number <= it.submits);
        let Arrival { sequence, delivery, .. } = self
            .deliveries
            .pop_front_if(|it| !(matches!(it.delivery, Delivery::Receipt(_)) && is_early(it)))?;
        let bases = folders.bases.value(&folders.centre).cloned();
        let verdict = match delivery {
            Delivery::Progress => Verdict::Stored,
            Delivery::Receipt(receipt) => folders.take_receipt(batch, &receipt),
            Delivery::Text { from, to, coding, place, data } => folders.take_text(
                batch,
                Parts { from, to, coding, ..Parts::default() },
                place,
                data,
            ),
        };
        Some(Task::Store { sequence, verdict, bases })
    }
}

/// Deletes a row that is not a message which can be sent.
fn discard(folders: &mut Folders, key: String) {
    let write = folders.outgoing.rows.delete(&key);
    folders.begin(Step::Submit(key), write);
}

/// The centre has taken a part under this id.
fn note_submitted(folders: &mut Folders, part: Part, id: Option<String>) {
    let mut batch = Batch::default();
    let parts_sent = part.message.parts_sent + 1;
    if let Some(id) = id.filter(|id| part.wants_receipt(folders) && !id.is_empty()) {
        folders.await_receipt(&mut batch, &part.message, &id, part.share(parts_sent));
    }
    let Part { key, message, total } = part;
    if parts_sent < total {
        batch.push(folders.outgoing.rows.put(&key, &Outgoing { parts_sent, ..message }, ROW_TTL));
    } else {
        folders.fates.submitted += 1;
        batch.push(folders.outgoing.rows.delete(&key));
    }
    folders.writes.begin(Step::Submit(key), batch);
}

fn do_chore(folders: &mut Folders, batch: &mut Batch, chore: Chore) -> Task {
    match chore {
        Chore::GiveUp(part) => {
            // Without room for its report, the message must still leave the window.
            folders.settle(batch, &part.message.shortened(), Some(&part.share(part.total)), false);
            batch.push(folders.outgoing.rows.delete(&part.key));
            return Task::GiveUp(part.key);
        }
        Chore::Join(key) => {
            if let Some(parts) = folders.parts.get(&key) {
                folders.join(batch, &key, parts);
            }
        }
        Chore::RetryReceipt(key) => folders.retry_receipt(batch, &key),
    }
    Task::Sweep
}
