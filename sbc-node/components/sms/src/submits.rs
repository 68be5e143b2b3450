//! The path of an outgoing text: its next part, the SMSC's response, and its move to another SMSC.

use std::time::Duration;

use rusmpp::CommandStatus;
use sbc_base::backoff::Backoff;
use sbc_config::interconnect::{BindMode, Receipts};
use sbc_contract::DeliveryStatus;
use sbc_table::Write;

use crate::pdu::Submit;
use crate::receipt::{PartOutcome, Share};
use crate::shared::{SharedState, Step, WAITING_TTL};
use crate::short_message::{Outgoing, StoredSmscTarget};
use crate::text;
use crate::writes::Batch;

/// Without `validity`, an older message is not submitted.
const WAIT_MAX: Duration = Duration::from_secs(24 * 3_600);
/// The shortest `validity_period` that SMSCs take.
const VALIDITY_MIN_S: u64 = 300;
const THROTTLED_FOR: Duration = Duration::from_secs(1);
const AFTER_FULL_QUEUE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
const AFTER_ERROR: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(300));
/// With their pauses, they take about an hour.
const ERRORS_MAX: u32 = 20;
/// A part that was under way on so many lost connections may be their cause. It is not sent again.
const LOSSES_MAX: u32 = 3;
/// After so many failures a text goes to another SMSC, if it can.
const FAILURES_BEFORE_MOVE: u32 = 2;

/// The next part of a message.
pub(crate) struct Part {
    pub(crate) key: String,
    message: Outgoing,
    /// The number of all its parts.
    total: usize,
    wants_receipt: bool,
}

/// The end of a part that needs a report. It is a task for the desk.
pub(crate) enum Setback {
    /// The SMSC will never have this part and the later ones.
    GiveUp(Box<Part>, DeliveryStatus, Option<CommandStatus>),
    /// The SMSC may have taken it.
    Unconfirmed(Box<Part>),
}

/// The next step of a text whose turn it is.
pub(crate) enum Turn {
    /// With the body of its `submit_sm`.
    Submit(Box<Part>, Vec<u8>),
    Setback(Setback),
    /// Its row is being moved or deleted.
    Written,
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

    fn encode(
        &self,
        shared: &SharedState,
        coding: u8,
        data: &[u8],
        left: Duration,
    ) -> Option<Vec<u8>> {
        let Outgoing { from, to, reference, parts_sent, .. } = &self.message;
        let total = u8::try_from(self.total).ok()?;
        let number = u8::try_from(parts_sent + 1).ok()?;
        let header = (total > 1).then(|| text::header(*reference, total, number));
        let validity_s = shared.config.validity.map(|_| left.as_secs().max(VALIDITY_MIN_S));
        let wants_receipt = self.wants_receipt;
        Submit { from, to, coding, header, data, wants_receipt, validity_s }.encode(&shared.config)
    }
}

impl SharedState {
    pub(crate) fn take_turn(&mut self, key: String, is_bound: bool) -> Turn {
        let Some(mut message) = self.outgoing.rows.get(&key) else { return self.discard(key) };
        if message.parts_sent == 0 && self.has_moved(&key, &message) {
            return self.discard(key);
        }
        if let Some(write) = self.end_of_move(&key, &message) {
            // The former holder may delete it first.
            let mut batch = Batch::default();
            batch.attempt(write);
            self.writes.begin(Step::Submit(key), batch);
            return Turn::Written;
        }
        let age = Duration::from_millis(self.age_ms(&key).unwrap_or(0));
        let left = self.config.validity.unwrap_or(WAIT_MAX).checked_sub(age);
        let tries = self.tries.get(&key).copied().unwrap_or_default();
        let failures = tries.errors + tries.full_queues + tries.losses;
        // A phone joins only the parts that come from one SMSC.
        if (!is_bound || failures >= FAILURES_BEFORE_MOVE)
            && left.is_some()
            && message.parts_sent == 0
            && let Some(target) =
                message.targets.iter().find(|target| self.is_open(&target.smsc)).cloned()
        {
            let moves = message.moves.get_or_insert_default();
            moves.count = moves.count.wrapping_add(1);
            moves.errors = moves.errors.saturating_add(tries.errors);
            return self.move_to(key, message, target);
        }
        message.parts_unwatched.get_or_insert(message.parts_sent);
        let (coding, parts) = text::split(&message.text, self.config.alphabet);
        let wants_receipt = self.config.bind != BindMode::Transmitter
            && (message.imdn.is_some() || self.config.receipts != Receipts::Off);
        let part = Box::new(Part { key, message, total: parts.len(), wants_receipt });
        if tries.losses >= LOSSES_MAX {
            return Turn::Setback(Setback::Unconfirmed(part));
        }
        let Some(left) = left else {
            return Turn::Setback(Setback::GiveUp(part, DeliveryStatus::Expired, None));
        };
        let data = parts.get(part.message.parts_sent);
        match data.and_then(|data| part.encode(self, coding, data, left)) {
            Some(body) => Turn::Submit(part, body),
            None => self.discard(part.key),
        }
    }

    /// Deletes a row that is not a message for this SMSC.
    fn discard(&mut self, key: String) -> Turn {
        let write = self.outgoing.rows.swap(&key, None);
        self.begin(Step::Submit(key), write);
        Turn::Written
    }

    fn move_to(
        &mut self,
        key: String,
        message: Outgoing,
        StoredSmscTarget { smsc, from, to }: StoredSmscTarget,
    ) -> Turn {
        let moved = Outgoing { from, to, ..message };
        let mut batch = Batch::of(Write::put(&format!("{smsc}/{key}"), &moved, WAITING_TTL));
        batch.push(self.outgoing.rows.swap(&key, None));
        self.writes.begin(Step::Submit(key), batch);
        Turn::Written
    }

    /// The SMSC has taken a part under this id.
    pub(crate) fn take_success(&mut self, part: Part, id: &str) {
        let mut batch = Batch::default();
        if part.wants_receipt && !id.is_empty() && self.outgoing.rows.value(&part.key).is_some() {
            let share = part.share(part.message.parts_sent + 1);
            self.await_receipt(&mut batch, &part.message, id, share);
        }
        let key = self.advance(&mut batch, part);
        self.writes.begin(Step::Submit(key), batch);
    }

    /// Lets a refused part wait for its next try, unless it has had its last.
    pub(crate) fn take_refusal(
        &mut self,
        part: Box<Part>,
        status: CommandStatus,
    ) -> Option<Setback> {
        use CommandStatus::*;
        let now = self.now.at;
        let mut tries = self.tries.get(&part.key).copied().unwrap_or_default();
        let errors = tries.errors.saturating_add(part.message.moves.unwrap_or_default().errors);
        let pause = match status {
            EsmeRthrottled => {
                self.outgoing.turns.release_at(&part.key, now + THROTTLED_FOR);
                return None;
            }
            // The full queue is usually that of one recipient.
            EsmeRmsgqful => {
                tries.full_queues += 1;
                AFTER_FULL_QUEUE.nth(tries.full_queues - 1)
            }
            // ESME_RSUBMITFAIL also means that the account's window is full.
            EsmeRsyserr | EsmeRxTAppn | EsmeRsubmitfail | EsmeRunknownerr | EsmeRsertypunavail
                if errors < ERRORS_MAX =>
            {
                tries.errors += 1;
                AFTER_ERROR.nth(errors)
            }
            _ => return Some(Setback::GiveUp(part, DeliveryStatus::Refused, Some(status))),
        };
        if self.outgoing.rows.value(&part.key).is_some() {
            self.tries.insert(part.key.clone(), tries);
        }
        self.outgoing.turns.pause(&part.key, now + pause);
        None
    }

    /// The connection has ended before the response.
    pub(crate) fn take_loss(&mut self, part: &Part) {
        if self.outgoing.rows.value(&part.key).is_some() {
            self.tries.entry(part.key.clone()).or_default().losses += 1;
        }
    }

    /// Returns the key of the text.
    pub(crate) fn take_setback(&mut self, batch: &mut Batch, setback: Setback) -> String {
        let (Setback::GiveUp(part, ..) | Setback::Unconfirmed(part)) = &setback;
        // An erasure has taken it.
        if self.outgoing.rows.value(&part.key).is_none() {
            return part.key.clone();
        }
        let quoted = part.message.shortened();
        match setback {
            Setback::GiveUp(part, delivery_status, status) => {
                self.settle(batch, &quoted, &part.share(part.total), PartOutcome::Failed);
                self.record_sent(
                    &part.key,
                    &quoted,
                    delivery_status,
                    status.map(|it| format!("{it:?}")),
                );
                batch.push(self.outgoing.rows.swap(&part.key, None));
                batch.refund(quoted.debit.as_ref(), part.total.saturating_sub(quoted.parts_sent));
                part.key
            }
            Setback::Unconfirmed(mut part) => {
                self.settle(
                    batch,
                    &quoted,
                    &part.share(quoted.parts_sent + 1),
                    PartOutcome::Unknown,
                );
                part.message.is_unconfirmed = true;
                self.advance(batch, *part)
            }
        }
    }

    /// Goes on to the next part, or ends the text. Returns its key.
    fn advance(&mut self, batch: &mut Batch, Part { key, mut message, total, .. }: Part) -> String {
        // An erasure has taken it, and a write would bring it back.
        if self.outgoing.rows.value(&key).is_none() {
            return key;
        }
        message.parts_sent += 1;
        if message.parts_sent < total {
            batch.push(self.outgoing.rows.put(&key, &message, WAITING_TTL));
            return key;
        }
        self.counts.submitted += 1;
        let delivery_status = if message.is_unconfirmed {
            DeliveryStatus::Unconfirmed
        } else {
            DeliveryStatus::Submitted
        };
        self.record_sent(&key, &message, delivery_status, None);
        batch.push(self.outgoing.rows.delete(&key));
        key
    }
}
