//! The state machine of one message centre on one node. It holds the bind whenever no other live node does.

use std::time::{Duration, Instant};

use sbc_config::interconnect::CentreConfig;
use sbc_contract::WallClock;
use sbc_contract::sip::{Limits, parse};
use sbc_table::Write;

use crate::contract::{Input, Output, Standing, Status};
use crate::folders::{Folders, Step};
use crate::intake::Intake;
use crate::link::Fault;
use crate::phones::Phones;
use crate::session::Session;

/// A silent phone must not keep other nodes from the centre.
const CLEAR_WITHIN: Duration = Duration::from_secs(5);
/// The next holder sends every message again that a phone has not answered by then.
const PHONES_WITHIN: Duration = Duration::from_secs(1);

/// Call [`Gateway::handle`] with all inputs that have come, and with none once [`Gateway::deadline`] has passed
/// or the [`Standing`] has changed. Then drain [`Gateway::poll`].
pub struct Gateway {
    folders: Folders,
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
    /// The centre cannot be reached. The holder does the work that needs none.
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
    pub fn new(config: CentreConfig, node: u64, now: WallClock, seed: u64) -> Gateway {
        Gateway {
            folders: Folders::new(config, node, now, seed),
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
        standing: &Standing,
        inputs: impl IntoIterator<Item = Input>,
    ) {
        self.folders.now = now;
        self.folders.live_nodes.clone_from(&standing.live_nodes);
        for input in inputs {
            self.take(input);
        }
        loop {
            while let Some((step, is_written)) = self.folders.writes.poll_end() {
                self.end(step, is_written);
            }
            self.hold_bind(standing);
            self.in_session(Session::work);
            let is_sender = self.is_sender();
            self.phones.work(&mut self.folders, is_sender);
            if !self.end_finished_session() && !self.folders.writes.has_ends() {
                break;
            }
        }
        if let Role::Holding { session, .. } = &mut self.role {
            session.flush(&mut self.folders);
        }
        debug_assert!(!self.is_bound() || standing.has_lease, "it submits without a lease");
        debug_assert!(self.deadline().is_none_or(|at| at > now.at), "a timer has not been handled");
    }

    pub fn poll(&mut self) -> Option<Output> {
        let Folders { out, writes, .. } = &mut self.folders;
        out.pop_front()
            .or_else(|| writes.poll_refund().map(|(debit, parts)| Output::Refund(debit, parts)))
            .or_else(|| writes.poll().map(Output::Write))
    }

    pub fn deadline(&self) -> Option<Instant> {
        let (of_role, session) = match &self.role {
            Role::Standby => (self.folders.claim.deadline(), None),
            Role::Holding { session, .. } => (None, Some(session)),
            Role::Clearing { until, session } => (Some(*until), Some(session)),
            Role::Leaving { until, .. } => {
                (Some(*until).filter(|at| *at > self.folders.now.at), None)
            }
        };
        let of_session = session.and_then(|session| session.deadline(&self.folders));
        let of_phones = self.phones.deadline(&self.folders, self.is_sender());
        [of_role, of_session, of_phones].into_iter().flatten().min()
    }

    pub fn status(&self) -> Status {
        let Folders { fates, outgoing, incoming, reports, .. } = &self.folders;
        Status {
            fates: *fates,
            waiting_out: outgoing.rows.len(),
            waiting_in: incoming.rows.len() + reports.rows.len(),
            is_bound: self.is_bound(),
            fault: self.fault.clone(),
        }
    }

    /// Whether it has done all that [`Input::Stop`] asks for, and no write is open.
    pub fn is_stopped(&self) -> bool {
        let is_free = self.folders.claim.is_free();
        self.is_stopping && is_free && !self.is_writing() && self.intake.is_idle()
    }

    pub fn is_writing(&self) -> bool {
        self.folders.writes.steps().next().is_some()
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
            Input::Rows(news) => self.folders.take(&news),
            Input::Sip(origin, data) => match parse(data, &Limits::NONE) {
                Ok(it) if it.is_request() => self.intake.receive(&mut self.folders, origin, &it),
                Ok(response) => self.phones.take_response(&mut self.folders, &response),
                Err(_) => {}
            },
            Input::Debited(branch, result) => {
                self.intake.debited(&mut self.folders, branch, result)
            }
            Input::Connected(line) => {
                if let Role::Holding { session, .. } = &mut self.role {
                    session.connected(&self.folders, line);
                }
            }
            Input::Received(line, data) => {
                self.in_session(|session, folders| session.receive(folders, line, &data));
                if let Role::Holding { session, was_bound, .. } = &mut self.role
                    && session.is_bound()
                    && !std::mem::replace(was_bound, true)
                {
                    self.fault = None;
                    self.write_claim(self.folders.claim.mark_bound());
                }
            }
            Input::Closed(why) => self.fail(&Fault::Connection(why)),
            Input::Configure(config) => {
                self.folders.config = *config;
                self.folders.claim.hurry();
                if let Role::Holding { session, .. } = &mut self.role {
                    session.leave(self.folders.now.at);
                }
            }
            Input::Stop => self.is_stopping = true,
        }
    }

    fn end(&mut self, step: Step, is_written: bool) {
        match step {
            Step::Holder => self.end_of_holder_write(is_written),
            Step::Accept(branch) => self.intake.stored(&mut self.folders, branch, is_written),
            Step::Withdraw => {}
            Step::Finish(folder, key) => {
                self.phones.finished(&mut self.folders, folder, &key, is_written)
            }
            Step::Submit(key) => {
                self.in_session(|it, folders| it.settled(folders, &key, is_written))
            }
            Step::Desk => self.in_session(|it, folders| it.end_task(folders, is_written)),
        }
    }

    fn end_of_holder_write(&mut self, is_written: bool) {
        if self.folders.claim.written(self.folders.now.at, is_written) {
            let session = Box::new(Session::connect(&mut self.folders));
            self.role = Role::Holding { session, was_bound: false };
        }
    }

    fn hold_bind(&mut self, standing: &Standing) {
        let now = self.folders.now.at;
        let may_work = standing.has_lease && self.folders.claim.is_own();
        if !may_work {
            self.fail(&Fault::Deposed);
            // The next holder may have finished these texts, and a write would bring one back.
            self.folders.writes.refuse(|step| matches!(step, Step::Submit(_) | Step::Desk));
        }
        let is_leaving_done = self.is_leaving_done();
        match &mut self.role {
            Role::Standby => self.try_claim(standing),
            Role::Holding { session, .. } if self.is_stopping => session.leave(now),
            Role::Leaving { .. } if !is_leaving_done => {}
            Role::Leaving { needs_clearing: true, .. } if may_work && !self.is_stopping => {
                let session = Box::new(Session::without_connections(&mut self.folders));
                self.role = Role::Clearing { until: now + CLEAR_WITHIN, session };
            }
            Role::Leaving { .. } => self.release(standing),
            Role::Holding { .. } | Role::Clearing { .. } => {}
        }
    }

    /// Whether a session has ended, with all its writes.
    fn is_leaving_done(&self) -> bool {
        let Role::Leaving { until, .. } = self.role else { return false };
        let is_late = until <= self.folders.now.at;
        let holds_up = |step: &Step| match step {
            Step::Holder | Step::Submit(_) | Step::Desk => true,
            Step::Finish(..) => !is_late,
            Step::Accept(_) | Step::Withdraw => false,
        };
        (is_late || self.phones.is_idle()) && !self.folders.writes.steps().any(holds_up)
    }

    /// Ends a session that has done its work. Returns whether the next role can begin.
    fn end_finished_session(&mut self) -> bool {
        let is_finished = match &self.role {
            Role::Holding { session, .. } => session.is_over(&self.folders),
            Role::Clearing { until, session } => {
                let is_done = session.is_over(&self.folders) && self.phones.is_idle();
                // The deletion of a message lets the next one for its user go.
                (is_done && !self.is_writing()) || self.is_stopping || *until <= self.folders.now.at
            }
            Role::Standby | Role::Leaving { .. } => false,
        };
        if is_finished {
            self.close();
        }
        self.is_leaving_done()
    }

    fn try_claim(&mut self, standing: &Standing) {
        let claim = &mut self.folders.claim;
        if standing.has_lease && claim.is_bound_elsewhere(&standing.live_nodes) {
            self.fault = None;
        }
        let write = claim.pursue(self.folders.now.at, standing, !self.is_stopping);
        self.write_claim(write);
    }

    fn release(&mut self, standing: &Standing) {
        // A node that stops without a majority would wait for the write in vain.
        let may_write = standing.has_lease || !self.is_stopping;
        let write = self.folders.claim.release(self.folders.now.at, may_write);
        self.write_claim(write);
        self.role = Role::Standby;
    }

    fn write_claim(&mut self, write: Option<Write>) {
        if let Some(write) = write {
            self.folders.begin(Step::Holder, write);
        }
    }

    fn in_session(&mut self, act: impl FnOnce(&mut Session, &mut Folders) -> Result<(), Fault>) {
        if let Role::Holding { session, .. } | Role::Clearing { session, .. } = &mut self.role
            && let Err(fault) = act(session, &mut self.folders)
        {
            self.fail(&fault);
        }
    }

    /// Ends the session, if there is one. Returns whether that has cost a bind which was still wanted.
    fn close(&mut self) -> bool {
        let until = self.folders.now.at + PHONES_WITHIN;
        match std::mem::replace(&mut self.role, Role::Leaving { until, needs_clearing: false }) {
            Role::Holding { session, was_bound } => {
                let is_wanted = !session.is_leaving();
                if is_wanted {
                    self.folders.claim.note_loss(self.folders.now.at);
                }
                session.close(&mut self.folders);
                self.role = Role::Leaving { until, needs_clearing: is_wanted && !was_bound };
                return is_wanted;
            }
            Role::Clearing { session, .. } => session.close(&mut self.folders),
            role @ (Role::Standby | Role::Leaving { .. }) => self.role = role,
        }
        false
    }

    fn fail(&mut self, fault: &Fault) {
        if !self.close() {
            return;
        }
        let CentreConfig { server: (host, port), trunk, .. } = &self.folders.config;
        let why = format!("{host}:{port}: {fault}");
        if self.fault.as_ref() != Some(&why) {
            tracing::warn!(%trunk, error = why, "no bind to the SMSC");
        }
        self.fault = Some(why);
    }
}
