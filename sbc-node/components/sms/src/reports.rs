//! Turns the receipts of an SMSC into one report for the sender of each text.

use std::cmp::Reverse;
use std::time::Duration;

use rand::Rng as _;
use sbc_config::interconnect::Receipts;
use sbc_contract::DeliveryStatus;
use sbc_edge::cluster::keys::lookup;
use sbc_table::{Row, Table};

use crate::matching::{self, Candidate, Choice};
use crate::receipt::{PartOutcome, Receipt, Share, Tally};
use crate::shared::{Closed, ROW_TTL, Report, SharedState, Verdict, WAITING_TTL, add};
use crate::short_message::{Outgoing, Submitted};
use crate::writes::Batch;

/// An SMSC may repeat a receipt for this long. The repetition must not be taken for that of another message.
const CLOSED_TTL: Option<Duration> = Some(Duration::from_secs(3_600));
/// The readings of a longer id are too far apart to name two waiting messages.
const SHORT_ID_MAX: usize = 7;
/// The messages that may wait under one id. A further one replaces the oldest.
const SAME_ID_MAX: usize = 8;

/// The rows under a plain id, with their keys.
fn with_id<R: Row>(table: &Table<R>, plain: &str) -> Vec<(String, R)> {
    let prefix = format!("{plain} #");
    let further = table.keys_from(&prefix).take_while(|key| key.starts_with(&prefix));
    let keys = [plain].into_iter().chain(further.take(4 * SAME_ID_MAX));
    keys.filter_map(|key| Some((key.to_owned(), table.get(key)?))).collect()
}

impl SharedState {
    /// Notes the id under which the SMSC has taken some parts of a message.
    pub(crate) fn await_receipt(
        &self,
        batch: &mut Batch,
        message: &Outgoing,
        id: &str,
        mut share: Share,
    ) {
        let plain = matching::plain_id(id);
        let rows = self.rows_with_id(&plain);
        let own = rows.iter().find_map(|(key, row)| {
            Some((key, row.share.as_ref().filter(|known| known.text == share.text)?))
        });
        let key = match (own, rows.last()) {
            (Some((key, known)), _) => {
                share.numbers.extend(&known.numbers);
                key.clone()
            }
            (None, None) if !self.writes.is_open(&self.submitted.name(&plain)) => plain,
            (None, Some((oldest, _))) if rows.len() >= SAME_ID_MAX => oldest.clone(),
            (None, _) => format!("{plain} #{:x}", lookup(&share.text)),
        };
        let id = id.to_ascii_lowercase();
        let submitted = Submitted { message: message.shortened(), id, share: Some(share) };
        // Without room, the text leaves without a receipt.
        if self.submitted.has_room_for(&key) {
            batch.push(self.submitted.put(&key, &submitted, ROW_TTL));
        }
    }

    pub(crate) fn take_receipt(&mut self, batch: &mut Batch, receipt: &Receipt) -> Verdict {
        self.apply(batch, receipt).unwrap_or_else(|| self.park_receipt(batch, receipt).1)
    }

    /// Keeps a receipt whose message is not known yet. Returns its key.
    pub(crate) fn park_receipt(
        &mut self,
        batch: &mut Batch,
        receipt: &Receipt,
    ) -> (String, Verdict) {
        let key = self.next_key("");
        let verdict = add(batch, &self.unmatched, &key, receipt);
        (key, verdict)
    }

    /// Tries a parked receipt again.
    pub(crate) fn retry_receipt(&mut self, batch: &mut Batch, key: &str) {
        let Some(receipt) = self.unmatched.get(key) else { return };
        if self.apply(batch, &receipt) == Some(Verdict::Stored) {
            batch.push(self.unmatched.delete(key));
        }
    }

    /// `None` if the receipt fits several messages.
    fn apply(&mut self, batch: &mut Batch, receipt: &Receipt) -> Option<Verdict> {
        let mut bases = self.bases.get(&self.smsc).unwrap_or_default();
        let mut is_ambiguous = false;
        for (id, usual) in receipt.ids.iter().zip(&mut bases.0) {
            let Some(id) = id else { continue };
            let has_hexadecimal_ids = || self.submitted.keys_from("").any(matching::is_hexadecimal);
            match matching::choose((receipt, id), self.candidates(id), *usual, has_hexadecimal_ids)
            {
                Choice::Unknown => {}
                Choice::Ambiguous => is_ambiguous = true,
                Choice::Found { candidate, is_proof } => {
                    if is_proof && usual.replace(candidate.base) != Some(candidate.base) {
                        batch.attempt(self.bases.put(&self.smsc, &bases, ROW_TTL));
                    }
                    return Some(self.close(batch, *candidate, receipt));
                }
            }
        }
        (!is_ambiguous).then_some(Verdict::Stored)
    }

    /// The messages that wait under a plain id with their keys, the newest first. An SMSC may use an id again.
    fn rows_with_id(&self, plain: &str) -> Vec<(String, Submitted)> {
        let mut rows = with_id(&self.submitted, plain);
        rows.sort_by_cached_key(|(_, row)| Reverse(row.share.as_ref().map(|it| it.text.clone())));
        rows
    }

    fn candidates(&self, id: &str) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        for (plain, base) in matching::readings(id) {
            let open = self.rows_with_id(&plain).into_iter().map(|(key, row)| (Some(key), row));
            let all =
                open.chain(with_id(&self.closed, &plain).into_iter().map(|(_, row)| (None, row.0)));
            candidates.extend(all.map(|(key, submitted)| Candidate { base, key, submitted }));
        }
        candidates
    }

    fn close(&mut self, batch: &mut Batch, candidate: Candidate, receipt: &Receipt) -> Verdict {
        let Candidate { key: Some(key), submitted, .. } = candidate else { return Verdict::Stored };
        let Submitted { message, id, share } = submitted;
        let share = share.unwrap_or_else(|| Share {
            text: format!("id {key}"),
            numbers: [1].into(),
            total: 1,
        });
        let (outcome, delivery_status) = match receipt.is_delivered {
            true => (PartOutcome::Delivered, DeliveryStatus::Delivered),
            false => (PartOutcome::Failed, DeliveryStatus::Undelivered),
        };
        if !self.reports.has_room(&message.receipt_share(), 0) && self.is_wanted(&message, outcome)
        {
            return Verdict::Later;
        }
        let known = self.tally(&share.text).0.closed;
        let mut unpaid =
            if receipt.is_delivered { 0 } else { share.numbers.difference(&known).count() };
        if self.settle(batch, &message, &share, outcome) {
            let said = (!receipt.is_delivered).then(|| receipt.said.clone());
            self.record_receipt(&share.text, &message, delivery_status, said);
        }
        let Outgoing { from, to, debit, .. } = message;
        // Until the text is complete, the row of its tally tells that these parts are settled.
        if known.union(&share.numbers).count() < share.total {
            batch.refund(debit.as_ref(), std::mem::take(&mut unpaid));
        }
        let plain = key.split(" #").next().unwrap_or(&key);
        let is_reused = key != plain || with_id(&self.submitted, plain).len() > 1;
        if (is_reused || plain.len() <= SHORT_ID_MAX) && self.closed.has_room_for(&key) {
            let message = Outgoing { from, to, ..Outgoing::default() };
            let closed = Closed(Submitted { message, id, share: None });
            batch.attempt(self.closed.put(&key, &closed, CLOSED_TTL));
        }
        // An SMSC that gives all parts one id may have taken a further part meanwhile.
        batch.attempt(self.submitted.swap(&key, None));
        batch.refund(debit.as_ref(), unpaid);
        Verdict::Stored
    }

    /// The sum of the rows of a text, and their keys.
    fn tally(&self, text: &str) -> (Tally, Vec<String>) {
        let first = format!("{text} #");
        let keys = self.tallies.keys_from(&first).take_while(|key| key.starts_with(&first));
        let keys: Vec<String> = keys.map(str::to_owned).collect();
        let mut sum = Tally::default();
        keys.iter().filter_map(|key| self.tallies.get(key)).for_each(|row| sum.add(&row));
        (sum, keys)
    }

    /// Takes the final state of some parts of a message. Returns whether that has decided the whole text: the
    /// first failure does, or the last delivery.
    pub(crate) fn settle(
        &mut self,
        batch: &mut Batch,
        message: &Outgoing,
        share: &Share,
        outcome: PartOutcome,
    ) -> bool {
        let own =
            Tally { closed: share.numbers.clone(), has_failed: outcome != PartOutcome::Delivered };
        let (mut sum, keys) = self.tally(&share.text);
        let was_decided = sum.has_failed;
        sum.add(&own);
        let is_complete = sum.closed.len() >= share.total;
        let is_decided = !was_decided && (own.has_failed || is_complete);
        if is_decided {
            self.report(batch, message, outcome);
        }
        if is_complete {
            keys.iter().for_each(|key| batch.push(self.tallies.delete(key)));
        } else {
            let numbers = Vec::from_iter(own.closed.iter().map(usize::to_string)).join(",");
            let key =
                format!("{} #{numbers}{}", share.text, if own.has_failed { "-" } else { "+" });
            // Without room, the text gets no report of its delivery.
            add(batch, &self.tallies, &key, &own);
        }
        is_decided
    }

    fn is_wanted(&self, message: &Outgoing, outcome: PartOutcome) -> bool {
        let is_configured = match self.config.receipts {
            Receipts::Off => false,
            Receipts::Failures => outcome != PartOutcome::Delivered,
            Receipts::All => true,
        };
        is_configured || message.imdn.is_some()
    }

    /// Gives the sender of a message its receipt, if it gets one and the table has room.
    fn report(&mut self, batch: &mut Batch, message: &Outgoing, outcome: PartOutcome) {
        match outcome {
            PartOutcome::Delivered => self.counts.delivered += 1,
            PartOutcome::Failed | PartOutcome::Unknown => self.counts.failed += 1,
        }
        let receipt = message.receipt(outcome, self.now.unix_ms, self.rng.next_u64());
        let Some(receipt) = receipt.filter(|_| self.is_wanted(message, outcome)) else { return };
        let share = message.receipt_share();
        if self.reports.has_room(&share, 0) {
            let key = self.next_key(&share);
            batch.push(self.reports.rows.put(&key, &Report(receipt), WAITING_TTL));
        }
    }
}
