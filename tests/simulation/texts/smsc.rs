//! An SMSC that speaks SMPP 3.4. It repeats each of its messages until that is acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::ledger::{Fate, Ledger, Mark, numbers_in, part_of};
use crate::clock::Dice;

const BIND_RECEIVER: u32 = 1;
const SUBMIT_SM: u32 = 4;
const DELIVER_SM: u32 = 5;
const UNBIND: u32 = 6;
const BIND_TRANSCEIVER: u32 = 9;
const IS_RESPONSE: u32 = 1 << 31;
const ESME_RINVDSTADR: u32 = 0x0b;
const ESME_RMSGQFUL: u32 = 0x14;
const ESME_RTHROTTLED: u32 = 0x58;
/// ESME_RSYSERR, ESME_RSUBMITFAIL and ESME_RX_T_APPN.
const PASSING_ERRORS: [u32; 3] = [0x08, 0x45, 0x64];
const IS_RECEIPT: u8 = 0x04;
const HAS_HEADER: u8 = 0x40;

#[derive(Default)]
pub(super) struct Smsc {
    index: usize,
    pub(super) down_until: Duration,
    pub(super) slow_until: Duration,
    pub(super) failing_until: Duration,
    /// The connections that may receive. The newest gets the SMSC's messages.
    pub(super) bound: BTreeSet<u64>,
    /// The bodies of the `deliver_sm` that are not acknowledged, by their sequence number, and the
    /// connection that has got each.
    waiting: BTreeMap<u32, (Vec<u8>, Option<u64>)>,
    sequence: u32,
    ids: usize,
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

impl Smsc {
    pub(super) fn new(index: usize) -> Smsc {
        Smsc { index, ..Smsc::default() }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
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

    /// Returns the response, and the time that the SMSC holds it back.
    pub(super) fn receive(
        &mut self,
        connection: u64,
        request: &[u8],
        (ledger, now): (&mut Ledger, Duration),
        dice: &mut Dice,
    ) -> Option<(Vec<u8>, Duration)> {
        let [id, status, sequence] = [1, 2, 3].map(|index| word(request, index));
        let (status, body) = match id {
            BIND_TRANSCEIVER | BIND_RECEIVER => {
                self.bound.insert(connection);
                (0, "centre\0".to_owned())
            }
            UNBIND => {
                ledger.mark(Mark::Unbound);
                self.bound.remove(&connection);
                (0, String::new())
            }
            SUBMIT_SM if now < self.failing_until => {
                ledger.mark(Mark::PassingError);
                (dice.pick(&PASSING_ERRORS), "\0".to_owned())
            }
            SUBMIT_SM if dice.percent(8) => (ESME_RTHROTTLED, "\0".to_owned()),
            SUBMIT_SM if dice.percent(1) => (ESME_RMSGQFUL, "\0".to_owned()),
            SUBMIT_SM => self.submit(request, ledger),
            _ if id == DELIVER_SM | IS_RESPONSE => {
                let (body, _) = self.waiting.remove(&sequence)?;
                self.waiting.extend((status != 0).then_some((sequence, (body, None))));
                return None;
            }
            _ => (0, String::new()),
        };
        let is_slow = id == SUBMIT_SM && now < self.slow_until;
        let delay = if is_slow { dice.ms(1_000..90_000) } else { Duration::ZERO };
        Some((pdu(id | IS_RESPONSE, status, sequence, body.as_bytes()), delay))
    }

    fn submit(&mut self, request: &[u8], ledger: &mut Ledger) -> (u32, String) {
        let at = request.iter().rposition(|byte| *byte == b'#').expect("a text");
        let (text, number) = numbers_in(str::from_utf8(&request[at..]).expect("ASCII"));
        let sent = &ledger.sent[text];
        let state = match sent.fate {
            Fate::Refused if number == sent.parts => return (ESME_RINVDSTADR, "\0".to_owned()),
            Fate::Undeliverable if number == sent.parts => "UNDELIV",
            Fate::Delivered | Fate::Undeliverable | Fate::Refused => "DELIVRD",
        };
        ledger.take(self.index, text, number);
        let id = format!("m{}", self.ids);
        self.ids += 1;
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
