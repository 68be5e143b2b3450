//! Stores the texts of the centre, and joins the parts of long ones.

use crate::folders::{Folders, Parts, Verdict, add};
use crate::letter::Incoming;
use crate::text::{self, Place};
use crate::writes::Batch;

/// A long message is delivered with gaps after this time.
const PARTS_WAIT_MS: u64 = 600_000;
/// The parts of a message with more of them, or with larger ones, are delivered one by one.
const PARTS_MAX: u8 = 32;
const PART_BYTES_MAX: usize = 256;
/// A longer text is refused. It must fit a row, and a MESSAGE.
const TEXT_BYTES_MAX: usize = 8 * 1024;

impl Parts {
    /// The octets are joined first, because a sender may cut a character in two.
    fn joined(self) -> Incoming {
        let numbers: Vec<_> = (1..=self.total).map(|number| self.by_number.get(&number)).collect();
        let runs = numbers.split(Option::is_none).map(|run| {
            let data: Vec<u8> = run.iter().flatten().copied().flatten().copied().collect();
            text::decode(self.coding, &data).unwrap_or_default()
        });
        Incoming::plain(self.from, self.to, runs.collect::<Vec<_>>().join("…"))
    }
}

impl Folders {
    /// `new` has the addresses and the coding of the text, and no parts yet.
    pub(crate) fn take_text(
        &mut self,
        batch: &mut Batch,
        new: Parts,
        place: Option<Place>,
        data: Vec<u8>,
    ) -> Verdict {
        let body = text::decode(new.coding, &data).filter(|text| text.len() <= TEXT_BYTES_MAX);
        let Some(body) = body else {
            self.fates.dropped += 1;
            return Verdict::Never;
        };
        let place = place.filter(|it| it.total <= PARTS_MAX && data.len() <= PART_BYTES_MAX);
        let Some(Place { reference, total, number }) = place else {
            return self.add_incoming(batch, &Incoming::plain(new.from, new.to, body));
        };
        let key = format!("{} {} {reference} {total}", new.from, new.to);
        let mut parts = self.parts.get(&key).unwrap_or(Parts {
            since_ms: self.now.unix_ms,
            clock_offset_ms: self.now.offset_ms,
            total,
            ..new
        });
        parts.by_number.insert(number, data);
        if parts.by_number.len() < usize::from(total) {
            return add(batch, &self.parts, &key, &parts);
        }
        self.join(batch, &key, parts)
    }

    /// The keys of the long messages whose missing parts are overdue.
    pub(crate) fn overdue_parts(&self) -> impl Iterator<Item = &str> {
        let is_overdue =
            |it: &Parts| self.since_ms(it.since_ms, it.clock_offset_ms) > PARTS_WAIT_MS;
        self.parts.rows().filter(move |(_, parts)| is_overdue(parts)).map(|(key, _)| key)
    }

    /// Replaces the parts of a message with its text.
    pub(crate) fn join(&mut self, batch: &mut Batch, key: &str, parts: Parts) -> Verdict {
        let verdict = self.add_incoming(batch, &parts.joined());
        if verdict == Verdict::Stored {
            batch.push(self.parts.delete(key));
        }
        verdict
    }

    fn add_incoming(&mut self, batch: &mut Batch, message: &Incoming) -> Verdict {
        let key = self.next_key(&message.to);
        add(batch, &self.incoming.rows, &key, message)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_joined_before_they_are_read_and_a_missing_one_leaves_a_gap() {
        let by_number =
            [(1, vec![0, b'a', 0xd8, 0x3d]), (2, vec![0xde, 0]), (4, vec![0, b'z'])].into();
        let parts = Parts { coding: text::UCS2, total: 4, by_number, ..Parts::default() };
        assert_eq!(parts.joined().body, "a😀…z");
    }
}
