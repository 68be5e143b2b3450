//! The holder's work on its connections: it binds, submits messages, and passes those of the SMSC to the desk.
//!
//! Submits run side by side, because each is for another text. A session without connections does what needs no
//! SMSC: it moves texts to other SMSCs, and reports those that have waited too long.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use rusmpp::CommandStatus;
use sbc_config::interconnect::BindMode;

use crate::contract::{Line, Output};
use crate::desk::{Desk, Done};
use crate::link::{Event, Fault, Link, Phase};
use crate::pdu;
use crate::shared::SharedState;
use crate::submits::{Part, Setback, Turn};

/// The wait for open responses before an `unbind`.
pub(crate) const LEAVE_WITHIN: Duration = Duration::from_secs(25);
/// A timer that is late by less does not lower the rate.
const TIMER_SLACK: Duration = Duration::from_millis(10);
/// The texts that a session without connections handles at once.
const MOVES_MAX: usize = 64;
/// Longer than such a session lasts.
const UNTIL_NEXT_SESSION: Duration = Duration::from_secs(3_600);

pub(crate) struct Session {
    links: BTreeMap<Line, Link<Box<Part>>>,
    desk: Desk,
    /// The rate allows no submit before this time.
    submit_at: Instant,
    is_leaving: bool,
}

impl Session {
    pub(crate) fn without_connections(shared: &mut SharedState) -> Session {
        let now = shared.now.at;
        shared.outgoing.turns.release_all();
        Session { links: BTreeMap::new(), desk: Desk::new(now), submit_at: now, is_leaving: false }
    }

    pub(crate) fn connect(shared: &mut SharedState) -> Session {
        let mut session = Session::without_connections(shared);
        let receiver = (shared.config.bind == BindMode::Separate).then_some(Line::Receiver);
        for line in [Line::Main].into_iter().chain(receiver) {
            session.links.insert(line, Link::new(shared.now.at, shared.config.response_timeout));
            shared.out.push_back(Output::Connect(line));
        }
        session
    }

    pub(crate) fn connected(&mut self, shared: &SharedState, line: Line) {
        let id = match (line, shared.config.bind) {
            (Line::Main, BindMode::Transceiver) => pdu::BIND_TRANSCEIVER,
            (Line::Main, BindMode::Separate | BindMode::Transmitter) => pdu::BIND_TRANSMITTER,
            (Line::Receiver, _) => pdu::BIND_RECEIVER,
        };
        if let Some(link) = self.links.get_mut(&line).filter(|it| it.phase() == Phase::Connecting) {
            link.bind(shared.now.at, id, &pdu::bind(&shared.config));
        }
    }

    pub(crate) fn is_bound(&self) -> bool {
        let is_bound = |link: &Link<_>| matches!(link.phase(), Phase::Bound { .. });
        !self.links.is_empty() && self.links.values().all(is_bound)
    }

    /// Submits no more, waits for the open responses and writes, and unbinds.
    pub(crate) fn leave(&mut self, now: Instant) {
        if !std::mem::replace(&mut self.is_leaving, true) {
            self.links.values_mut().for_each(|link| link.hurry(now, now + LEAVE_WITHIN));
        }
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Whether it has no work, and no connection that is of use.
    pub(crate) fn is_over(&self, shared: &SharedState) -> bool {
        self.is_idle(shared) && self.links.values().all(|link| link.phase() == Phase::Over)
    }

    /// Ends it, whatever is open.
    pub(crate) fn close(mut self, shared: &mut SharedState) {
        for link in self.links.values_mut() {
            link.submits().for_each(|part| shared.take_loss(part));
            link.unbind(shared.now.at);
        }
        self.flush(shared);
        shared.out.extend((!self.links.is_empty()).then_some(Output::Close));
    }

    pub(crate) fn flush(&mut self, shared: &mut SharedState) {
        for (line, link) in &mut self.links {
            shared.out.extend(link.poll_bytes().map(|bytes| Output::Send(*line, bytes)));
        }
    }

    pub(crate) fn deadline(&self, shared: &SharedState) -> Option<Instant> {
        let of_rate = Some(self.submit_at).filter(|at| *at > shared.now.at);
        let of_sweep = self.desk.sweep_deadline(shared).filter(|_| self.takes_work());
        let own = [shared.outgoing.turns.deadline(), self.desk.deadline(), of_rate, of_sweep];
        self.links.values().map(Link::deadline).chain(own).flatten().min()
    }

    pub(crate) fn receive(
        &mut self,
        shared: &mut SharedState,
        line: Line,
        data: &[u8],
    ) -> Result<(), Fault> {
        let now = shared.now.at;
        let Some(link) = self.links.get_mut(&line) else { return Ok(()) };
        link.receive(data);
        while let Some(event) = link.poll_event(now)? {
            match event {
                Event::Response(part, CommandStatus::EsmeRok, id) => {
                    shared.take_success(*part, &id)
                }
                Event::Response(_, CommandStatus::EsmeRinvbndsts, _) => {
                    return Err(Fault::Forgotten);
                }
                Event::Response(part, status, _) => {
                    self.desk.note_settled(&part.key);
                    if let Some(setback) = shared.take_refusal(part, status) {
                        self.desk.add_setback(setback);
                    }
                }
                // The SMSC repeats it on the next bind.
                Event::Delivery(..) if self.is_leaving && !shared.outgoing.turns.is_busy() => {}
                Event::Delivery(ticket, delivery) => {
                    if !self.desk.add_arrival(now, (line, ticket), delivery) {
                        link.acknowledge(ticket, CommandStatus::EsmeRxTAppn);
                    }
                }
            }
        }
        Ok(())
    }

    /// Begins all that is due. Call it only while this node is the holder and has its lease.
    pub(crate) fn work(&mut self, shared: &mut SharedState) -> Result<(), Fault> {
        let now = shared.now.at;
        for link in self.links.values_mut() {
            for part in link.tick(now)? {
                self.desk.note_settled(&part.key);
                self.desk.add_setback(Setback::Unconfirmed(part));
            }
        }
        while let Some(key) =
            shared.outgoing.turns.next(now, self.window(shared.config.window, now))
        {
            self.take_turn(shared, key);
        }
        if self.takes_work() {
            self.desk.sweep(shared);
        }
        self.desk.work(shared);
        if self.is_leaving && self.is_idle(shared) {
            self.links.values_mut().for_each(|link| link.unbind(now));
        }
        Ok(())
    }

    /// Takes the end of a `Step::Submit`.
    pub(crate) fn settled(
        &mut self,
        shared: &mut SharedState,
        key: &str,
        is_written: bool,
    ) -> Result<(), Fault> {
        self.desk.note_settled(key);
        shared.outgoing.turns.release(key);
        let is_gone = shared.outgoing.rows.value(key).is_none();
        if is_written || is_gone { Ok(()) } else { Err(Fault::Unwritten) }
    }

    /// Takes the end of a `Step::Desk`.
    pub(crate) fn end_task(
        &mut self,
        shared: &mut SharedState,
        is_written: bool,
    ) -> Result<(), Fault> {
        match self.desk.end_task(shared, is_written) {
            Some(Done::Settled(key)) => return self.settled(shared, &key, is_written),
            Some(Done::Acknowledge((line, ticket), status)) => {
                if let Some(link) = self.links.get_mut(&line) {
                    link.acknowledge(ticket, status);
                }
            }
            None => {}
        }
        Ok(())
    }

    fn is_idle(&self, shared: &SharedState) -> bool {
        self.desk.is_idle() && !shared.outgoing.turns.is_busy()
    }

    fn takes_work(&self) -> bool {
        !self.is_leaving && (self.links.is_empty() || self.is_bound())
    }

    /// The texts that may be under way now.
    fn window(&self, configured: usize, now: Instant) -> usize {
        if !self.takes_work() || now < self.submit_at {
            return 0;
        }
        if self.links.is_empty() { MOVES_MAX } else { configured }
    }

    fn take_turn(&mut self, shared: &mut SharedState, key: String) {
        let now = shared.now.at;
        let link = self.links.get_mut(&Line::Main);
        match (shared.take_turn(key, link.is_some()), link) {
            (Turn::Submit(part, body), Some(link)) => {
                let due = if now - self.submit_at < TIMER_SLACK { self.submit_at } else { now };
                self.submit_at = due + shared.config.spacing;
                self.desk.note_submit(part.key.clone());
                link.submit(now, &body, part);
            }
            (Turn::Submit(part, _), None) => {
                shared.outgoing.turns.pause(&part.key, now + UNTIL_NEXT_SESSION);
            }
            (Turn::Setback(setback), _) => self.desk.add_setback(setback),
            (Turn::Written, _) => {}
        }
    }
}
