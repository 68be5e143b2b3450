//! The state machine of one SMSC on one node. It holds the bind whenever no other live node does.

use std::time::{Duration, Instant};

use sbc_config::interconnect::SmscConfig;
use sbc_contract::WallClock;
use sbc_contract::sip::{Limits, parse};
use sbc_table::Write;

use crate::contract::{Input, NodeMembership, Output, Status};
use crate::intake::Intake;
use crate::link::Fault;
use crate::phones::Phones;
use crate::session::Session;
use crate::shared::{SharedState, Step};

/// A silent phone must not keep other nodes from the SMSC.
const CLEAR_WITHIN: Duration = Duration::from_secs(5);
/// The next holder sends every message again that a phone has not answered by then.
const PHONES_WITHIN: Duration = Duration::from_secs(1);

/// Call [`Gateway::handle`] with all inputs that have come, and with none once [`Gateway::deadline`] has passed
/// or the [`NodeMembership`] has changed. Then drain [`Gateway::poll`].
pub struct Gateway {
    shared: SharedState,
    intake: Intake,
    phones: Phones,
    role: Role,
    fault: Option<String>,
    is_stopping: bool,
}

enum Role {
    /// This node does not have the claim.
    Standby,
    Holding {
        session: Box<Session>,
        was_bound: bool,
    },
    /// The SMSC cannot be reached. The holder does the work that needs none.
    Clearing {
        until: Instant,
        session: Box<Session>,
    },
    /// The session has ended. The next role begins when its last writes have ended too, and when the phones have
    /// answered or `until` has passed.
    Leaving {
        until: Instant,
        needs_clearing: bool,
    },
}

impl Gateway {
    /// `node` is the id of this node in its cluster, and `seed` the source of all randomness.
    pub fn new(config: SmscConfig, node: u64, now: WallClock, seed: u64) -> Gateway {
        Gateway {
            shared: SharedState::new(config, node, now, seed),
            intake: Intake::default(),
            phones: Phones::default(),
            role: Role::Standby,
            fault: None,
            is_stopping: false,
        }
    }

    pub fn handle(
        &mut self,
        now: WallClock,
        membership: &NodeMembership,
        inputs: impl IntoIterator<Item = Input>,
    ) {
        self.shared.now = now;
        self.shared.live_nodes.clone_from(&membership.live_nodes);
        for input in inputs {
            self.take(input);
        }
        loop {
            while let Some((step, is_written)) = self.shared.writes.poll_end() {
                self.end(step, is_written);
            }
            self.hold_bind(membership);
            self.in_session(Session::work);
            let is_sender = self.is_sender();
            self.phones.work(&mut self.shared, is_sender);
            if !self.end_finished_session() && !self.shared.writes.has_ends() {
                break;
            }
        }
        if let Role::Holding { session, .. } = &mut self.role {
            session.flush(&mut self.shared);
        }
        debug_assert!(!self.is_bound() || membership.has_lease, "it submits without a lease");
        debug_assert!(self.deadline().is_none_or(|at| at > now.at), "a timer has not been handled");
    }

    pub fn poll(&mut self) -> Option<Output> {
        let SharedState { out, writes, .. } = &mut self.shared;
        out.pop_front()
            .or_else(|| writes.poll_refund().map(|(debit, parts)| Output::Refund(debit, parts)))
            .or_else(|| writes.poll().map(Output::Write))
    }

    pub fn deadline(&self) -> Option<Instant> {
        let (of_role, session) = match &self.role {
            Role::Standby => (self.shared.claim.deadline(), None),
            Role::Holding { session, .. } => (None, Some(session)),
            Role::Clearing { until, session } => (Some(*until), Some(session)),
            Role::Leaving { until, .. } => {
                (Some(*until).filter(|at| *at > self.shared.now.at), None)
            }
        };
        let of_session = session.and_then(|session| session.deadline(&self.shared));
        let of_phones = self.phones.deadline(&self.shared, self.is_sender());
        [of_role, of_session, of_phones].into_iter().flatten().min()
    }

    pub fn status(&self) -> Status {
        let SharedState { counts, outgoing, incoming, reports, .. } = &self.shared;
        Status {
            counts: *counts,
            waiting_out: outgoing.rows.len(),
            waiting_in: incoming.rows.len() + reports.rows.len(),
            is_bound: self.is_bound(),
            fault: self.fault.clone(),
        }
    }

    /// Whether it has done all that [`Input::Stop`] asks for, and no write is open.
    pub fn is_stopped(&self) -> bool {
        let is_free = self.shared.claim.is_free();
        self.is_stopping && is_free && !self.is_writing() && self.intake.is_idle()
    }

    pub fn is_writing(&self) -> bool {
        self.shared.writes.steps().next().is_some()
    }

    fn is_bound(&self) -> bool {
        matches!(&self.role, Role::Holding { session, .. } if session.is_bound())
    }

    /// Whether this node sends the messages for users.
    fn is_sender(&self) -> bool {
        match &self.role {
            Role::Holding { session, .. } => session.is_bound() && !session.is_leaving(),
            Role::Clearing { .. } => true,
            Role::Standby | Role::Leaving { .. } => false,
        }
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Rows(updates) => self.shared.take(&updates),
            Input::Sip(origin, data) => match parse(data, &Limits::NONE) {
                Ok(it) if it.is_request() => self.intake.receive(&mut self.shared, origin, &it),
                Ok(response) => self.phones.take_response(&mut self.shared, &response),
                Err(_) => {}
            },
            Input::Debited(branch, result) => self.intake.debited(&mut self.shared, branch, result),
            Input::Connected(line) => {
                if let Role::Holding { session, .. } = &mut self.role {
                    session.connected(&self.shared, line);
                }
            }
            Input::Received(line, data) => {
                self.in_session(|session, shared| session.receive(shared, line, &data));
                if let Role::Holding { session, was_bound, .. } = &mut self.role
                    && session.is_bound()
                    && !std::mem::replace(was_bound, true)
                {
                    self.fault = None;
                    self.write_claim(self.shared.claim.mark_bound());
                }
            }
            Input::Closed(why) => self.fail(&Fault::Connection(why)),
            Input::Configure(config) => {
                self.shared.config = *config;
                self.shared.claim.hurry();
                if let Role::Holding { session, .. } = &mut self.role {
                    session.leave(self.shared.now.at);
                }
            }
            Input::Stop => self.is_stopping = true,
        }
    }

    fn end(&mut self, step: Step, is_written: bool) {
        match step {
            Step::Holder => self.end_of_holder_write(is_written),
            Step::Accept(branch) => self.intake.stored(&mut self.shared, branch, is_written),
            Step::Withdraw => {}
            Step::Finish(queue, key) => {
                self.phones.finished(&mut self.shared, queue, &key, is_written)
            }
            Step::Submit(key) => self.in_session(|it, shared| it.settled(shared, &key, is_written)),
            Step::Desk => self.in_session(|it, shared| it.end_task(shared, is_written)),
        }
    }

    fn end_of_holder_write(&mut self, is_written: bool) {
        if self.shared.claim.written(self.shared.now.at, is_written) {
            let session = Box::new(Session::connect(&mut self.shared));
            self.role = Role::Holding { session, was_bound: false };
        }
    }

    fn hold_bind(&mut self, membership: &NodeMembership) {
        let now = self.shared.now.at;
        let may_work = membership.has_lease && self.shared.claim.is_own();
        if !may_work {
            self.fail(&Fault::Deposed);
            // The next holder may have finished these texts, and a write would bring one back.
            self.shared.writes.refuse(|step| matches!(step, Step::Submit(_) | Step::Desk));
        }
        let is_leaving_done = self.is_leaving_done();
        match &mut self.role {
            Role::Standby => self.try_claim(membership),
            Role::Holding { session, .. } if self.is_stopping => session.leave(now),
            Role::Leaving { .. } if !is_leaving_done => {}
            Role::Leaving { needs_clearing: true, .. } if may_work && !self.is_stopping => {
                let session = Box::new(Session::without_connections(&mut self.shared));
                self.role = Role::Clearing { until: now + CLEAR_WITHIN, session };
            }
            Role::Leaving { .. } => self.release(membership),
            Role::Holding { .. } | Role::Clearing { .. } => {}
        }
    }

    /// Whether a session has ended, with all its writes.
    fn is_leaving_done(&self) -> bool {
        let Role::Leaving { until, .. } = self.role else { return false };
        let is_late = until <= self.shared.now.at;
        let holds_up = |step: &Step| match step {
            Step::Holder | Step::Submit(_) | Step::Desk => true,
            Step::Finish(..) => !is_late,
            Step::Accept(_) | Step::Withdraw => false,
        };
        (is_late || self.phones.is_idle()) && !self.shared.writes.steps().any(holds_up)
    }

    /// Ends a session that has done its work. Returns whether the next role can begin.
    fn end_finished_session(&mut self) -> bool {
        let is_finished = match &self.role {
            Role::Holding { session, .. } => session.is_over(&self.shared),
            Role::Clearing { until, session } => {
                let is_done = session.is_over(&self.shared) && self.phones.is_idle();
                // The deletion of a message lets the next one for its user go.
                (is_done && !self.is_writing()) || self.is_stopping || *until <= self.shared.now.at
            }
            Role::Standby | Role::Leaving { .. } => false,
        };
        if is_finished {
            self.close();
        }
        self.is_leaving_done()
    }

    fn try_claim(&mut self, membership: &NodeMembership) {
        let claim = &mut self.shared.claim;
        if membership.has_lease && claim.is_bound_elsewhere(&membership.live_nodes) {
            self.fault = None;
        }
        let write = claim.pursue(self.shared.now.at, membership, !self.is_stopping);
        self.write_claim(write);
    }

    fn release(&mut self, membership: &NodeMembership) {
        // A node that stops without a majority would wait for the write in vain.
        let may_write = membership.has_lease || !self.is_stopping;
        let write = self.shared.claim.release(self.shared.now.at, may_write);
        self.write_claim(write);
        self.role = Role::Standby;
    }

    fn write_claim(&mut self, write: Option<Write>) {
        if let Some(write) = write {
            self.shared.begin(Step::Holder, write);
        }
    }

    fn in_session(
        &mut self,
        act: impl FnOnce(&mut Session, &mut SharedState) -> Result<(), Fault>,
    ) {
        if let Role::Holding { session, .. } | Role::Clearing { session, .. } = &mut self.role
            && let Err(fault) = act(session, &mut self.shared)
        {
            self.fail(&fault);
        }
    }

    /// Ends the session, if there is one. Returns whether that has cost a bind which was still wanted.
    fn close(&mut self) -> bool {
        let until = self.shared.now.at + PHONES_WITHIN;
        match std::mem::replace(&mut self.role, Role::Leaving { until, needs_clearing: false }) {
            Role::Holding { session, was_bound } => {
                let is_wanted = !session.is_leaving();
                if is_wanted {
                    self.shared.claim.note_loss(self.shared.now.at);
                }
                session.close(&mut self.shared);
                self.role = Role::Leaving { until, needs_clearing: is_wanted && !was_bound };
                return is_wanted;
            }
            Role::Clearing { session, .. } => session.close(&mut self.shared),
            role @ (Role::Standby | Role::Leaving { .. }) => self.role = role,
        }
        false
    }

    fn fail(&mut self, fault: &Fault) {
        if !self.close() {
            return;
        }
        let SmscConfig { server: (host, port), trunk, .. } = &self.shared.config;
        let why = format!("{host}:{port}: {fault}");
        if self.fault.as_ref() != Some(&why) {
            tracing::warn!(%trunk, error = why, "no bind to the SMSC");
        }
        self.fault = Some(why);
    }
}
