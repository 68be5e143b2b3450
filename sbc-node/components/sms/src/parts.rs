//! Stores the texts of the SMSC, and joins the parts of long ones.
//!
//! An SMSC repeats a part whose response it has missed, and some senders give every text the same reference.
//! So a part that equals one of a delivered text is *doubtful*. Any other part with its number replaces it, and
//! it counts only if it fits the order of the new text and has been left alone for a while.

use sbc_config::interconnect::Alphabet;
use sbc_contract::DeliveryStatus;
use sbc_edge::cluster::keys::lookup;

use crate::pdu::Piece;
use crate::shared::{Joined, Parts, ROW_TTL, SharedState, Verdict, WAITING_TTL};
use crate::short_message::Incoming;
use crate::text::{self, PartPosition};
use crate::writes::Batch;

/// A long message is delivered with gaps after this time.
const PARTS_WAIT_MS: u64 = 600_000;
/// The time in which a doubtful part can still be replaced.
const QUIET_MS: u64 = 5_000;
/// A doubtful part that has come longer before the first new one belongs to no text.
const LEAD_MAX_MS: u64 = 60_000;
/// The parts of a message with more of them, or with larger ones, are delivered one by one.
const PARTS_MAX: u8 = 32;
const PART_BYTES_MAX: usize = 256;
const FINGERPRINTS_MAX: usize = 2 * PARTS_MAX as usize;
/// A longer text is refused. It must fit a row, and a MESSAGE.
const TEXT_BYTES_MAX: usize = 8 * 1024;

/// The two rows of one key, while they change.
struct Joiner {
    parts: Parts,
    joined: Joined,
    alphabet: Alphabet,
    /// The texts that are to be delivered.
    done: Vec<String>,
}

fn fingerprint(number: u8, data: &[u8]) -> u64 {
    lookup(&format!("{number} {}", text::from_latin1(data)))
}

impl Joiner {
    fn add(&mut self, number: u8, coding: u8, data: Vec<u8>) {
        if let Some((first_coding, first)) = self.parts.next_first.take() {
            if number != 1 {
                self.finish();
            }
            self.place(1, first_coding, first);
        }
        if let Some(known) = self.parts.by_number.get(&number) {
            let is_same = *known == data;
            let is_doubtful = self.is_doubtful(number);
            if is_same && !is_doubtful {
                return;
            }
            if number == 1 && self.is_whole() {
                if is_doubtful && !is_same {
                    self.parts.next_first = Some((coding, data));
                    return;
                }
                self.finish();
            } else if !is_doubtful {
                if self.joined.0.contains(&fingerprint(number, &data)) {
                    return;
                }
                // The next text has begun, so this one keeps its gaps.
                self.finish();
            }
        }
        self.place(number, coding, data);
    }

    /// No part has come for this long.
    fn rest(&mut self, quiet_ms: u64) {
        if quiet_ms < QUIET_MS {
            return;
        }
        if let Some((first_coding, first)) = self.parts.next_first.take() {
            self.place(1, first_coding, first);
        }
        if self.is_whole() || quiet_ms > PARTS_WAIT_MS {
            self.finish();
        }
    }

    fn place(&mut self, number: u8, coding: u8, data: Vec<u8>) {
        let former = std::mem::replace(&mut self.parts.coding, coding);
        for known in self.parts.by_number.keys().filter(|_| former != coding) {
            self.parts.codings.entry(*known).or_insert(former);
        }
        self.parts.codings.remove(&number);
        self.parts.by_number.insert(number, data);
        self.parts.arrivals.retain(|(known, _)| *known != number);
        self.parts.arrivals.push((number, 0));
        if self.is_whole() && !(1..=self.parts.total).any(|number| self.is_doubtful(number)) {
            self.finish();
        }
    }

    fn is_doubtful(&self, number: u8) -> bool {
        let data = self.parts.by_number.get(&number);
        data.is_some_and(|data| self.joined.0.contains(&fingerprint(number, data)))
    }

    /// The part with this number, if it belongs to the text.
    fn usable(&self, number: u8) -> Option<&[u8]> {
        let data = self.parts.by_number.get(&number)?.as_slice();
        if !self.is_doubtful(number) {
            return Some(data);
        }
        let mut arrivals = self.parts.arrivals.iter().enumerate();
        let (at, (_, age_ms)) = arrivals.clone().find(|(_, (known, _))| *known == number)?;
        let fits = match arrivals.find(|(_, (known, _))| !self.is_doubtful(*known)) {
            Some((new_at, (new, new_age_ms))) => {
                new_at < at || (number < *new && age_ms.saturating_sub(*new_age_ms) <= LEAD_MAX_MS)
            }
            // The sender may have written the same text again.
            None => self.parts.by_number.len() == usize::from(self.parts.total),
        };
        fits.then_some(data)
    }

    fn is_whole(&self) -> bool {
        (1..=self.parts.total).all(|number| self.usable(number).is_some())
    }

    /// Ends the text. Octets of one coding are joined first, because a sender may cut a character in two.
    fn finish(&mut self) {
        let all: Vec<_> = (1..=self.parts.total).map(|number| self.usable(number)).collect();
        let coding = |number: u8| *self.parts.codings.get(&number).unwrap_or(&self.parts.coding);
        let coded: Vec<Option<(u8, &[u8])>> =
            all.iter().zip(1..).map(|(data, number)| Some((coding(number), (*data)?))).collect();
        let mut text = String::new();
        for run in coded.chunk_by(|one, next| one.zip(*next).is_some_and(|(a, b)| a.0 == b.0)) {
            let Some(Some((coding, _))) = run.first() else {
                text.push('…');
                continue;
            };
            let data: Vec<u8> =
                run.iter().flatten().flat_map(|(_, data)| data.iter().copied()).collect();
            text.push_str(&text::decode(*coding, self.alphabet, &data).unwrap_or_default());
        }
        let fingerprints =
            all.iter().zip(1..).filter_map(|(data, n)| Some(fingerprint(n, (*data)?)));
        let fingerprints: Vec<u64> = fingerprints.collect();
        self.done.extend((!fingerprints.is_empty()).then_some(text));
        let known = &mut self.joined.0;
        known.retain(|fingerprint| !fingerprints.contains(fingerprint));
        known.extend(fingerprints);
        known.drain(..known.len().saturating_sub(FINGERPRINTS_MAX));
        self.parts.by_number.clear();
        self.parts.arrivals.clear();
        self.parts.codings.clear();
    }
}

impl SharedState {
    pub(crate) fn take_text(&mut self, batch: &mut Batch, piece: Piece) -> Verdict {
        let Piece { from, to, coding, position, data } = piece;
        let body = text::decode(coding, self.config.alphabet, &data);
        let Some(body) = body.filter(|text| text.len() <= TEXT_BYTES_MAX) else {
            let key = self.next_key(&to);
            let said = format!("{} octets with data_coding {coding}", data.len());
            self.counts.dropped += 1;
            self.record_came(&key, [&from, &to], DeliveryStatus::Dropped, Some(said));
            return Verdict::Never;
        };
        if !self.incoming.has_room(&to, 0) {
            return Verdict::Later;
        }
        let position = position.filter(|it| it.total <= PARTS_MAX && data.len() <= PART_BYTES_MAX);
        let Some(PartPosition { reference, total, number }) = position else {
            self.add_incoming(batch, &Incoming::plain(from, to, body));
            return Verdict::Stored;
        };
        let key = format!("{from} {to} {reference} {total}");
        if !self.parts.has_room_for(&key) {
            return Verdict::Later;
        }
        let parts = self.parts.get(&key).unwrap_or(Parts { from, to, total, ..Parts::default() });
        let (mut joiner, quiet_ms) = self.joiner(&key, parts);
        joiner.rest(quiet_ms);
        for (_, age_ms) in &mut joiner.parts.arrivals {
            *age_ms = age_ms.saturating_add(quiet_ms);
        }
        joiner.parts.since_ms = self.now.unix_ms;
        joiner.parts.clock_offset_ms = self.now.offset_ms;
        joiner.add(number, coding, data);
        self.store(batch, &key, joiner);
        Verdict::Stored
    }

    /// The keys of the long messages that have waited long enough.
    pub(crate) fn due_parts(&self) -> impl Iterator<Item = &str> {
        self.parts.rows().filter_map(|(key, parts)| self.rested(key, parts).map(|_| key))
    }

    pub(crate) fn join(&mut self, batch: &mut Batch, key: &str) {
        let joiner = self.parts.get(key).and_then(|parts| self.rested(key, parts));
        if let Some(joiner) = joiner.filter(|it| self.incoming.has_room(&it.parts.to, 0)) {
            self.store(batch, key, joiner);
        }
    }

    /// `None` unless the time has changed the row.
    fn rested(&self, key: &str, parts: Parts) -> Option<Joiner> {
        let had_next = parts.next_first.is_some();
        let (mut joiner, quiet_ms) = self.joiner(key, parts);
        joiner.rest(quiet_ms);
        let Parts { by_number, next_first, .. } = &joiner.parts;
        (by_number.is_empty() || had_next != next_first.is_some()).then_some(joiner)
    }

    /// With the time since the last part.
    fn joiner(&self, key: &str, parts: Parts) -> (Joiner, u64) {
        let quiet_ms = self.since_ms(parts.since_ms, parts.clock_offset_ms);
        let joined = self.joined.get(key).unwrap_or_default();
        (Joiner { parts, joined, alphabet: self.config.alphabet, done: Vec::new() }, quiet_ms)
    }

    fn store(&mut self, batch: &mut Batch, key: &str, Joiner { parts, joined, done, .. }: Joiner) {
        let has_joined = !done.is_empty();
        for text in done {
            self.add_incoming(batch, &Incoming::plain(parts.from.clone(), parts.to.clone(), text));
        }
        if has_joined && self.joined.has_room_for(key) {
            batch.push(self.joined.put(key, &joined, ROW_TTL));
        }
        batch.push(match parts.by_number.is_empty() {
            true => self.parts.delete(key),
            false => self.parts.put(key, &parts, WAITING_TTL),
        });
    }

    fn add_incoming(&mut self, batch: &mut Batch, message: &Incoming) {
        let key = self.next_key(&message.to);
        batch.push(self.incoming.rows.put(&key, message, WAITING_TTL));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joiner(total: u8) -> Joiner {
        let parts = Parts { total, ..Parts::default() };
        Joiner { parts, joined: Joined::default(), alphabet: Alphabet::Gsm, done: Vec::new() }
    }

    #[test]
    fn parts_are_joined_before_they_are_read_and_a_missing_one_leaves_a_gap() {
        let mut joiner = joiner(4);
        for (number, data) in
            [(1, vec![0, b'a', 0xd8, 0x3d]), (2, vec![0xde, 0]), (4, vec![0, b'z'])]
        {
            joiner.add(number, text::UCS2, data);
        }
        joiner.rest(PARTS_WAIT_MS + 1);
        assert_eq!(joiner.done, ["a😀…z"]);
    }

    #[test]
    fn each_part_is_read_in_its_own_coding() {
        let mut joiner = joiner(3);
        joiner.add(3, text::GSM, b"!".to_vec());
        joiner.add(2, text::UCS2, vec![0x04, 0x16]);
        joiner.add(1, text::GSM, b"Hello ".to_vec());
        assert_eq!(joiner.done, ["Hello Ж!"]);
    }

    /// A word is the number and the content of a part, or `-` for a pause. The text `aa` has come before.
    #[test]
    fn ts23040_9_2_3_24_1_a_repeated_part_changes_no_other_text() {
        for (arrivals, wanted) in [
            ("2a", ""),
            ("2a 1b 2b", "bb"),
            ("2a 1b - 2b", "bb"),
            ("1a 2b 1b", "bb"),
            ("1b 2a 2b", "bb"),
            ("1b 1a 1b 2b", "bb"),
            ("2a 1b", "b…"),
            ("1b 2b 2a 1c 2c", "bb cc"),
            ("1a 2b", "ab"),
            ("1b 2a", "ba"),
            ("2a 1a 2b", "ab"),
            ("1a 2b 1a 2c", "ab ac"),
            ("1a 2b 1c 2c", "ab cc"),
            ("1a 2a 1b 2b", "aa bb"),
            ("1b 1c 2c", "b… cc"),
        ] {
            let mut joiner = joiner(2);
            for word in format!("1a 2a {arrivals}").split(' ') {
                match word.as_bytes() {
                    [number, data] => joiner.add(number - b'0', text::GSM, vec![*data]),
                    _ => joiner.rest(QUIET_MS),
                }
            }
            joiner.rest(PARTS_WAIT_MS + 1);
            assert_eq!(joiner.done[1..].join(" "), wanted, "{arrivals}");
        }
    }
}
