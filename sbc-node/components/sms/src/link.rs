//! SMPP on one connection: its bind, its frames, and the requests that wait for their responses.
//!
//! SMPP cannot mark a repetition. So a `submit_sm` is sent again only if the connection is dead. Once the SMSC
//! has answered a later request, it has also read that one.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use rusmpp::CommandStatus;

use crate::pdu::{self, Delivery, IS_RESPONSE};

/// The wait for a response while no `submit_sm` may hold it up.
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
const ENQUIRE_EVERY: Duration = Duration::from_secs(30);
const UNBIND_WITHIN: Duration = Duration::from_secs(1);
/// A header, and a `message_payload` of the largest size with its other fields.
const PDU_BYTES: std::ops::RangeInclusive<usize> = 16..=68 * 1024;

/// The reason why a connection is of no further use.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("{0}")]
    Connection(String),
    #[error("it does not speak SMPP")]
    NotSmpp,
    #[error("no response within {0:?}")]
    Silent(Duration),
    #[error("it has ended the bind")]
    Unbound,
    #[error("it refuses the bind with {0:?}")]
    Refused(CommandStatus),
    #[error("it has forgotten the bind")]
    Forgotten,
    #[error("a write was not confirmed")]
    Unwritten,
    #[error("no majority confirms this node as the holder")]
    Deposed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    Connecting,
    Binding,
    Bound { enquire_at: Instant },
    Unbinding { until: Instant },
    Over,
}

/// `S` names a `submit_sm` for its owner.
pub(crate) struct Link<S> {
    phase: Phase,
    received: BytesMut,
    unsent: BytesMut,
    /// In the order in which they were sent.
    pending: VecDeque<Pending<S>>,
    sequence: u32,
    answered_at: Instant,
    response_timeout: Duration,
    /// No response is waited for beyond this time.
    last_wait: Option<Instant>,
}

struct Pending<S> {
    sequence: u32,
    id: u32,
    sent: Instant,
    /// The SMSC has answered a later request.
    is_read: bool,
    submit: Option<S>,
}

/// A message of the SMSC that waits for [`Link::acknowledge`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    id: u32,
    sequence: u32,
}

pub(crate) enum Event<S> {
    /// With the id of the message.
    Response(S, CommandStatus, String),
    Delivery(Ticket, Delivery),
}

impl<S> Link<S> {
    pub(crate) fn new(now: Instant, response_timeout: Duration) -> Link<S> {
        Link {
            phase: Phase::Connecting,
            received: BytesMut::new(),
            unsent: BytesMut::new(),
            pending: VecDeque::new(),
            sequence: 0,
            answered_at: now,
            response_timeout,
            last_wait: None,
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase
    }

    pub(crate) fn bind(&mut self, now: Instant, id: u32, body: &[u8]) {
        self.phase = Phase::Binding;
        self.request(now, id, body, None);
    }

    pub(crate) fn submit(&mut self, now: Instant, body: &[u8], submit: S) {
        // If the response is slow, an `enquire_link` shows in time whether the connection lives.
        self.enquire_by(now + self.response_timeout / 2);
        self.request(now, pdu::SUBMIT_SM, body, Some(submit));
    }

    /// Ends the wait for the open responses by this time.
    pub(crate) fn hurry(&mut self, now: Instant, until: Instant) {
        self.last_wait = Some(until);
        if self.submits().next().is_some() {
            self.enquire_by(now);
        }
    }

    /// SMPP 3.4 §4.2. An SMSC may count a bind that was only dropped, and refuse the next one.
    pub(crate) fn unbind(&mut self, now: Instant) {
        match self.phase {
            Phase::Bound { .. } => {
                self.phase = Phase::Unbinding { until: now + UNBIND_WITHIN };
                self.request(now, pdu::UNBIND, &[], None);
            }
            Phase::Connecting | Phase::Binding => self.phase = Phase::Over,
            Phase::Unbinding { .. } | Phase::Over => {}
        }
    }

    /// The submits without a response.
    pub(crate) fn submits(&self) -> impl Iterator<Item = &S> {
        self.pending.iter().filter_map(|pending| pending.submit.as_ref())
    }

    pub(crate) fn acknowledge(&mut self, Ticket { id, sequence }: Ticket, status: CommandStatus) {
        self.write(id | IS_RESPONSE, status, sequence, b"\0");
    }

    pub(crate) fn receive(&mut self, data: &[u8]) {
        self.received.extend_from_slice(data);
    }

    /// Reads the bytes that have come, up to the next PDU that it cannot answer itself.
    pub(crate) fn poll_event(&mut self, now: Instant) -> Result<Option<Event<S>>, Fault> {
        while let Some(head) = self.received.first_chunk() {
            let length = u32::from_be_bytes(*head) as usize;
            if !PDU_BYTES.contains(&length) {
                return Err(Fault::NotSmpp);
            }
            if self.received.len() < length {
                break;
            }
            let frame = self.received.split_to(length);
            if let Some(event) = self.read(now, &frame)? {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    pub(crate) fn poll_bytes(&mut self) -> Option<Bytes> {
        (!self.unsent.is_empty()).then(|| self.unsent.split().freeze())
    }

    /// Asks regularly whether the SMSC is still there. Returns the submits that it has read and will not answer.
    pub(crate) fn tick(&mut self, now: Instant) -> Result<Vec<S>, Fault> {
        match self.phase {
            Phase::Unbinding { until } if until <= now => self.phase = Phase::Over,
            Phase::Bound { enquire_at } if enquire_at <= now => {
                self.phase = Phase::Bound { enquire_at: now + ENQUIRE_EVERY };
                self.request(now, pdu::ENQUIRE_LINK, &[], None);
            }
            Phase::Connecting
            | Phase::Binding
            | Phase::Bound { .. }
            | Phase::Unbinding { .. }
            | Phase::Over => {}
        }
        if let Some((_, wait)) = self.dead_at().filter(|(at, _)| *at <= now) {
            return Err(Fault::Silent(wait));
        }
        let mut unanswered = Vec::new();
        while self.given_up_at().is_some_and(|at| at <= now) {
            unanswered.extend(self.pending.pop_front().and_then(|pending| pending.submit));
        }
        Ok(unanswered)
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let of_phase = match self.phase {
            Phase::Bound { enquire_at: at } | Phase::Unbinding { until: at } => Some(at),
            Phase::Connecting | Phase::Binding | Phase::Over => None,
        };
        [of_phase, self.dead_at().map(|(at, _)| at), self.given_up_at()].into_iter().flatten().min()
    }

    /// The end of the wait for the oldest request, if the SMSC has read that.
    fn given_up_at(&self) -> Option<Instant> {
        let oldest = self.pending.front().filter(|oldest| oldest.is_read)?;
        Some(self.capped(oldest.sent + self.response_timeout))
    }

    /// The time at which the connection counts as dead, and the silence before it. An SMSC may handle one
    /// request after another, so each response begins the wait again.
    fn dead_at(&self) -> Option<(Instant, Duration)> {
        let mut unread = self.pending.iter().filter(|pending| !pending.is_read).peekable();
        let since = unread.peek()?.sent.max(self.answered_at);
        match unread.any(|pending| pending.submit.is_some()) {
            true => Some((self.capped(since + self.response_timeout), self.response_timeout)),
            false => Some((since + ANSWER_WITHIN, ANSWER_WITHIN)),
        }
    }

    fn capped(&self, at: Instant) -> Instant {
        self.last_wait.map_or(at, |last| at.min(last))
    }

    fn enquire_by(&mut self, at: Instant) {
        if let Phase::Bound { enquire_at } = &mut self.phase {
            *enquire_at = at.min(*enquire_at);
        }
    }

    fn request(&mut self, now: Instant, id: u32, body: &[u8], submit: Option<S>) {
        // SMPP 3.4 §5.1.4
        self.sequence = self.sequence % 0x7fff_ffff + 1;
        let sequence = self.sequence;
        self.pending.push_back(Pending { sequence, id, sent: now, is_read: false, submit });
        self.write(id, CommandStatus::EsmeRok, sequence, body);
    }

    fn write(&mut self, id: u32, status: CommandStatus, sequence: u32, body: &[u8]) {
        self.unsent.extend_from_slice(&pdu::frame(id, status.into(), sequence, body));
    }

    fn read(&mut self, now: Instant, frame: &[u8]) -> Result<Option<Event<S>>, Fault> {
        let (head, body) = frame.split_first_chunk::<16>().ok_or(Fault::NotSmpp)?;
        let mut words = head.as_chunks().0.iter().copied().map(u32::from_be_bytes);
        let [_, id, status, sequence] = std::array::from_fn(|_| words.next().unwrap_or(0));
        let ticket = Ticket { id, sequence };
        match id {
            pdu::GENERIC_NACK if status == 0 => {
                return self.take_response(now, sequence, CommandStatus::EsmeRunknownerr, &[]);
            }
            IS_RESPONSE.. => return self.take_response(now, sequence, status.into(), body),
            pdu::DELIVER_SM | pdu::DATA_SM => match pdu::delivery(id, body) {
                Some(delivery) => return Ok(Some(Event::Delivery(ticket, delivery))),
                None => self.acknowledge(ticket, CommandStatus::EsmeRxPAppn),
            },
            pdu::ENQUIRE_LINK => {
                self.write(id | IS_RESPONSE, CommandStatus::EsmeRok, sequence, &[])
            }
            pdu::UNBIND => {
                self.write(id | IS_RESPONSE, CommandStatus::EsmeRok, sequence, &[]);
                self.phase = Phase::Over;
                return Err(Fault::Unbound);
            }
            pdu::ALERT_NOTIFICATION => {}
            _ => self.write(pdu::GENERIC_NACK, CommandStatus::EsmeRinvcmdid, sequence, &[]),
        }
        Ok(None)
    }

    fn take_response(
        &mut self,
        now: Instant,
        sequence: u32,
        status: CommandStatus,
        body: &[u8],
    ) -> Result<Option<Event<S>>, Fault> {
        let position = self.pending.iter().position(|pending| pending.sequence == sequence);
        let Some(position) = position else { return Ok(None) };
        self.answered_at = now;
        self.pending.iter_mut().take(position).for_each(|earlier| earlier.is_read = true);
        let Some(Pending { id, submit, .. }) = self.pending.remove(position) else {
            return Ok(None);
        };
        if id == pdu::UNBIND {
            self.phase = Phase::Over;
        } else if self.phase == Phase::Binding {
            if status != CommandStatus::EsmeRok {
                return Err(Fault::Refused(status));
            }
            self.phase = Phase::Bound { enquire_at: now + ENQUIRE_EVERY };
        }
        Ok(submit.map(|submit| Event::Response(submit, status, pdu::c_string(body))))
    }
}
