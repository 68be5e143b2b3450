//! A message centre that speaks SMPP 3.4. It repeats each of its messages until that is acknowledged.

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::{Fate, Ledger, numbers_in, part_of};
use crate::clock::Dice;

const SUBMIT_SM: u32 = 4;
const DELIVER_SM: u32 = 5;
const BIND_TRANSCEIVER: u32 = 9;
const IS_RESPONSE: u32 = 1 << 31;
const ESME_RINVDSTADR: u32 = 0x0b;
const ESME_RMSGQFUL: u32 = 0x14;
const ESME_RTHROTTLED: u32 = 0x58;
const IS_RECEIPT: u8 = 0x04;
const HAS_HEADER: u8 = 0x40;

#[derive(Default)]
pub(super) struct Centre {
    /// The connections with a bind. The newest gets the centre's messages.
    pub(super) bound: BTreeSet<u64>,
    /// The bodies of the `deliver_sm` that are not acknowledged, by their sequence number, and the
    /// connection that has got each.
    waiting: BTreeMap<u32, (Vec<u8>, Option<u64>)>,
    sequence: u32,
    /// The text of each id.
    ids: Vec<usize>,
}

fn pdu(id: u32, status: u32, sequence: u32, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(16 + body.len()).expect("a short body");
    [[length, id, status, sequence].map(u32::to_be_bytes).as_flattened(), body].concat()
}

fn word(pdu: &[u8], index: usize) -> u32 {
    u32::from_be_bytes(pdu.as_chunks().0[index])
}

/// The PDUs in the bytes of one `Output::Send`.
pub(super) fn frames(mut data: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || data.split_off(..word(data.get(..16)?, 0) as usize))
}

impl Centre {
    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(super) fn text_of(&self, id: &str) -> usize {
        self.ids[id.trim_start_matches('m').parse::<usize>().expect("an id")]
    }

    /// A mobile phone writes a text. Its parts come in any order.
    pub(super) fn write(&mut self, text: usize, parts: usize, dice: &mut Dice) {
        let first = dice.index(parts);
        for number in (0..parts).map(|at| (first + at) % parts + 1) {
            let data = part_of(text, number).into_bytes();
            let header =
                [5, 0, 3, text, parts, number].map(|it| u8::try_from(it).expect("an octet"));
            match parts {
                1 => self.add(0, &data),
                _ => self.add(HAS_HEADER, &[&header[..], &data].concat()),
            }
        }
    }

    /// The messages that the bound connection has not got yet, or has asked to have repeated.
    pub(super) fn due(&mut self) -> Vec<u8> {
        let newest = self.bound.last().copied();
        let mut bytes = Vec::new();
        for (sequence, (body, connection)) in &mut self.waiting {
            if newest.is_some() && std::mem::replace(connection, newest) != newest {
                bytes.extend(pdu(DELIVER_SM, 0, *sequence, body));
            }
        }
        bytes
    }

    /// Returns the response.
    pub(super) fn receive(
        &mut self,
        connection: u64,
        request: &[u8],
        (ledger, has_faults): (&mut Ledger, bool),
        dice: &mut Dice,
    ) -> Option<Vec<u8>> {
        let [id, status, sequence] = [1, 2, 3].map(|index| word(request, index));
        let (status, body) = match id {
            BIND_TRANSCEIVER => {
                self.bound.insert(connection);
                (0, "centre\0".to_owned())
            }
            SUBMIT_SM if dice.percent(8) => (ESME_RTHROTTLED, "\0".to_owned()),
            SUBMIT_SM if dice.percent(1) => (ESME_RMSGQFUL, "\0".to_owned()),
            SUBMIT_SM => self.submit(request, ledger, has_faults),
            _ if id == DELIVER_SM | IS_RESPONSE => {
                let (body, _) = self.waiting.remove(&sequence)?;
                self.waiting.extend((status != 0).then_some((sequence, (body, None))));
                return None;
            }
            _ => (0, String::new()),
        };
        Some(pdu(id | IS_RESPONSE, status, sequence, body.as_bytes()))
    }

    fn submit(&mut self, request: &[u8], ledger: &mut Ledger, has_faults: bool) -> (u32, String) {
        let at = request.iter().rposition(|byte| *byte == b'#').expect("a text");
        let (text, number) = numbers_in(str::from_utf8(&request[at..]).expect("ASCII"));
        let sent = &ledger.sent[text];
        let state = match sent.fate {
            Fate::Refused if number == sent.parts => return (ESME_RINVDSTADR, "\0".to_owned()),
            Fate::Undeliverable if number == sent.parts => "UNDELIV",
            Fate::Delivered | Fate::Undeliverable | Fate::Refused => "DELIVRD",
        };
        ledger.take(text, number, has_faults);
        let id = format!("m{}", self.ids.len());
        self.ids.push(text);
        self.add(IS_RECEIPT, format!("id:{id} done date:2701010000 stat:{state}").as_bytes());
        (0, format!("{id}\0"))
    }

    fn add(&mut self, class: u8, data: &[u8]) {
        let length = u8::try_from(data.len()).expect("a short message");
        let addresses = b"\0\x01\x014915100\0\x01\x014930100\0";
        let body = [&addresses[..], &[class, 0, 0, 0, 0, 0, 0, 0, 0, length], data].concat();
        self.sequence += 1;
        self.waiting.insert(self.sequence, (body, None));
    }
}
