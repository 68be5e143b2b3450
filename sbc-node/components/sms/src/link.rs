//! SMPP on one connection: its frames, the requests that wait for their responses, and `enquire_link`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use rusmpp::pdus::DeliverSmResp;
use rusmpp::{Command, CommandStatus, Pdu};

use crate::pdu::{self, Delivery};

pub(crate) const ANSWER_WITHIN: Duration = Duration::from_secs(20);
const ENQUIRE_EVERY: Duration = Duration::from_secs(30);
/// A header, and a `message_payload` of the largest size with its other fields.
const PDU_BYTES: std::ops::RangeInclusive<usize> = 16..=68 * 1024;
const IS_RESPONSE: u32 = 1 << 31;
const DELIVER_SM: u32 = 5;

/// The reason why a connection is of no further use.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Connection(String),
    #[error("it does not speak SMPP")]
    NotSmpp,
    #[error("no response within {ANSWER_WITHIN:?}")]
    Silent,
    #[error("it has ended the bind")]
    Unbound,
    #[error("the account does not fit SMPP")]
    Account,
    #[error("it refuses the bind with {0:?}")]
    Refused(CommandStatus),
    #[error("it has forgotten the bind")]
    Forgotten,
    #[error("the cluster has not confirmed a write")]
    Unwritten,
    #[error("no majority confirms this node as the holder")]
    Deposed,
}

/// `R` names a request for its owner.
pub(crate) struct Link<R> {
    received: BytesMut,
    unsent: BytesMut,
    /// The deadline of each request by its sequence number. An `enquire_link` has no owner.
    pending: BTreeMap<u32, (Instant, Option<R>)>,
    sequence: u32,
    enquire_at: Instant,
}

pub(crate) enum Event<R> {
    /// With the id of a submitted message.
    Response(R, CommandStatus, Option<String>),
    /// A message of the centre, with the sequence number for [`Link::acknowledge`].
    Delivery(u32, Delivery),
}

impl<R> Link<R> {
    pub(crate) fn new(now: Instant) -> Link<R> {
        Link {
            received: BytesMut::new(),
            unsent: BytesMut::new(),
            pending: BTreeMap::new(),
            sequence: 0,
            enquire_at: now + ENQUIRE_EVERY,
        }
    }

    pub(crate) fn request(&mut self, now: Instant, pdu: Pdu, owner: Option<R>) {
        // SMPP 3.4 §5.1.4
        self.sequence = self.sequence % 0x7fff_ffff + 1;
        self.pending.insert(self.sequence, (now + ANSWER_WITHIN, owner));
        self.write(CommandStatus::EsmeRok, self.sequence, pdu);
    }

    /// Responds to a `deliver_sm`.
    pub(crate) fn acknowledge(&mut self, sequence: u32, status: CommandStatus) {
        self.write(status, sequence, DeliverSmResp::default().into());
    }

    pub(crate) fn receive(&mut self, data: &[u8]) {
        self.received.extend_from_slice(data);
    }

    /// Reads the bytes that have come, up to the next PDU that it cannot answer itself.
    pub(crate) fn poll_event(&mut self) -> Result<Option<Event<R>>, Fault> {
        while let Some(head) = self.received.first_chunk() {
            let length = u32::from_be_bytes(*head) as usize;
            if !PDU_BYTES.contains(&length) {
                return Err(Fault::NotSmpp);
            }
            if self.received.len() < length {
                break;
            }
            let frame = self.received.split_to(length).split_off(4);
            if let Some(event) = self.read(&frame)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    pub(crate) fn poll_bytes(&mut self) -> Option<Bytes> {
        (!self.unsent.is_empty()).then(|| self.unsent.split().freeze())
    }

    /// Asks regularly whether the centre is still there.
    pub(crate) fn tick(&mut self, now: Instant) -> Result<(), Fault> {
        if self.pending.values().any(|(until, _)| *until <= now) {
            return Err(Fault::Silent);
        }
        if self.enquire_at <= now {
            self.enquire_at = now + ENQUIRE_EVERY;
            self.request(now, Pdu::EnquireLink, None);
        }
        Ok(())
    }

    pub(crate) fn deadline(&self) -> Instant {
        self.pending.values().map(|(until, _)| *until).fold(self.enquire_at, Instant::min)
    }

    fn write(&mut self, status: CommandStatus, sequence: u32, pdu: Pdu) {
        self.unsent.extend_from_slice(&pdu::encode(&Command::new(status, sequence, pdu)));
    }

    fn read(&mut self, frame: &[u8]) -> Result<Option<Event<R>>, Fault> {
        // The header is read here, so that a PDU with a malformed body gets its response too.
        let mut words = frame.as_chunks().0.iter().copied().map(u32::from_be_bytes);
        let [id, status, sequence] = std::array::from_fn(|_| words.next().unwrap_or(0));
        match pdu::decode(frame).as_ref().and_then(Command::pdu) {
            pdu if id & IS_RESPONSE != 0 => {
                let id = match pdu {
                    Some(Pdu::SubmitSmResp(it)) => Some(it.message_id().as_str().to_owned()),
                    Some(_) | None => None,
                };
                let owner = self.pending.remove(&sequence).and_then(|(_, owner)| owner);
                return Ok(owner.map(|owner| Event::Response(owner, status.into(), id)));
            }
            Some(Pdu::DeliverSm(message)) if let Some(delivery) = pdu::delivery(message) => {
                return Ok(Some(Event::Delivery(sequence, delivery)));
            }
            _ if id == DELIVER_SM => self.acknowledge(sequence, CommandStatus::EsmeRxPAppn),
            Some(Pdu::EnquireLink) => {
                self.write(CommandStatus::EsmeRok, sequence, Pdu::EnquireLinkResp)
            }
            Some(Pdu::Unbind) => {
                self.write(CommandStatus::EsmeRok, sequence, Pdu::UnbindResp);
                return Err(Fault::Unbound);
            }
            Some(Pdu::AlertNotification(_)) => {}
            Some(_) | None => self.write(CommandStatus::EsmeRinvcmdid, sequence, Pdu::GenericNack),
        }
        Ok(None)
    }
}
