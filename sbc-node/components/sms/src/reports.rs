//! Turns the receipts of a centre into one report for the sender of each text.

use std::time::Duration;

use rand::Rng as _;
use sbc_config::interconnect::Receipts;

use crate::folders::{Closed, Folders, ROW_TTL, Report, Verdict, add};
use crate::letter::{Outgoing, Submitted};
use crate::matching::{self, Base, Candidate, Choice};
use crate::receipt::{Receipt, Share};
use crate::writes::Batch;

/// A centre may repeat a receipt for this long. The repetition must not be taken for that of another message.
const CLOSED_TTL: Option<Duration> = Some(Duration::from_secs(3_600));
/// The readings of a longer id are too far apart to name two waiting messages.
const SHORT_ID_MAX: usize = 7;

impl Folders {
    /// Notes the id under which the centre has taken some parts of a message.
    pub(crate) fn await_receipt(
        &self,
        batch: &mut Batch,
        message: &Outgoing,
        id: &str,
        mut share: Share,
    ) {
        let key = matching::plain_id(id);
        let known = self.submitted.get(&key).and_then(|known| known.share);
        if let Some(known) = known.filter(|known| known.text == share.text) {
            share.numbers.extend(known.numbers);
        }
        let id = id.to_ascii_lowercase();
        let submitted = Submitted { message: message.shortened(), id, share: Some(share) };
        // A text without its receipt is better than one that is submitted again.
        if self.submitted.has_room_for(&key) {
            batch.attempt(self.submitted.put(&key, &submitted, ROW_TTL));
        }
    }

    pub(crate) fn take_receipt(&mut self, batch: &mut Batch, receipt: &Receipt) -> Verdict {
        self.apply(batch, receipt).unwrap_or_else(|| {
            let key = self.next_key("");
            add(batch, &self.unmatched, &key, receipt)
        })
    }

    /// Tries a receipt again that has fitted several messages.
    pub(crate) fn retry_receipt(&mut self, batch: &mut Batch, key: &str) {
        let Some(receipt) = self.unmatched.get(key) else { return };
        if self.apply(batch, &receipt) == Some(Verdict::Stored) {
            batch.push(self.unmatched.delete(key));
        }
    }

    /// `None` if the receipt fits several messages.
    fn apply(&mut self, batch: &mut Batch, receipt: &Receipt) -> Option<Verdict> {
        let mut bases = self.bases.get(&self.centre).unwrap_or_default();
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
                        batch.attempt(self.bases.put(&self.centre, &bases, ROW_TTL));
                    }
                    return Some(self.close(batch, *candidate, receipt.is_delivered));
                }
            }
        }
        (!is_ambiguous).then_some(Verdict::Stored)
    }

    fn candidates(&self, id: &str) -> Vec<Candidate> {
        let candidate = |(key, base): (String, Base)| match self.submitted.get(&key) {
            Some(submitted) => Some(Candidate { base, key: Some(key), submitted }),
            None => Some(Candidate { base, key: None, submitted: self.closed.get(&key)?.0 }),
        };
        matching::readings(id).into_iter().filter_map(candidate).collect()
    }

    fn close(&mut self, batch: &mut Batch, candidate: Candidate, is_delivered: bool) -> Verdict {
        let Candidate { key: Some(key), submitted, .. } = candidate else { return Verdict::Stored };
        let verdict =
            self.settle(batch, &submitted.message, submitted.share.as_ref(), is_delivered);
        if verdict != Verdict::Stored {
            return verdict;
        }
        if key.len() <= SHORT_ID_MAX && self.closed.has_room_for(&key) {
            let Outgoing { from, to, .. } = submitted.message;
            let message = Outgoing { from, to, ..Outgoing::default() };
            let closed = Closed(Submitted { message, id: submitted.id, share: None });
            batch.attempt(self.closed.put(&key, &closed, CLOSED_TTL));
        }
        // A centre that gives all parts one id may have taken a further part meanwhile.
        batch.attempt(self.submitted.swap(&key, None));
        Verdict::Stored
    }

    /// Takes the final state of some parts of a message; without `share`, of all.
    pub(crate) fn settle(
        &mut self,
        batch: &mut Batch,
        message: &Outgoing,
        share: Option<&Share>,
        is_delivered: bool,
    ) -> Verdict {
        let Some(share) = share else { return self.report(batch, message, is_delivered) };
        let known = self.tallies.get(&share.text);
        let is_known = known.is_some();
        let mut tally = known.unwrap_or_default();
        if let Some(is_delivered) = tally.take(share, is_delivered)
            && self.report(batch, message, is_delivered) != Verdict::Stored
        {
            return Verdict::Later;
        }
        if !tally.is_complete(share) {
            // Without room, the text gets no report of its delivery.
            add(batch, &self.tallies, &share.text, &tally);
        } else if is_known {
            batch.push(self.tallies.delete(&share.text));
        }
        Verdict::Stored
    }

    /// Gives the sender of a message its receipt, if it gets one.
    fn report(&mut self, batch: &mut Batch, message: &Outgoing, is_delivered: bool) -> Verdict {
        match is_delivered {
            true => self.fates.delivered += 1,
            false => self.fates.failed += 1,
        }
        let is_wanted = match self.config.receipts {
            Receipts::Off => false,
            Receipts::Failures => !is_delivered,
            Receipts::All => true,
        };
        match message.receipt(is_delivered, self.now.unix_ms, self.rng.next_u64()) {
            Some(receipt) if is_wanted || message.imdn.is_some() => {
                let key = self.next_key(&receipt.queue());
                add(batch, &self.reports.rows, &key, &Report(receipt))
            }
            Some(_) | None => Verdict::Stored,
        }
    }
}
