//! The state machine of one message centre on one node. It holds the bind whenever no other live node does.

use std::time::{Duration, Instant};

use sbc_base::backoff::Backoff;
use sbc_config::interconnect::CentreConfig;
use sbc_core::contract::WallClock;

use crate::contract::{Input, Output, Standing, Status};
use crate::folders::{Folders, Holder, Step};
use crate::link::Fault;
use crate::phones::Phones;
use crate::session::Session;

const CLAIM_AGAIN_AFTER: Duration = Duration::from_millis(100);
const RECONNECT: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

/// Call [`Gateway::handle`] with all inputs that have come, and with none once [`Gateway::deadline`] has passed
/// or the [`Standing`] has changed. The first call must have all rows. Then drain [`Gateway::poll`].
pub struct Gateway {
    folders: Folders,
    phones: Phones,
    role: Role,
    /// The pause after the next fault.
    pause: Duration,
    fault: Option<String>,
    is_stopping: bool,
}

enum Role {
    Standby,
    Paused {
        until: Instant,
    },
    Claiming,
    Connecting {
        since: Instant,
    },
    Connected {
        since: Instant,
        session: Box<Session>,
    },
    /// The connection has ended. The bind is released when its last writes have ended too.
    Leaving,
    /// The row of the holder is being deleted: another node may be able to reach the centre.
    Releasing,
}

impl Gateway {
    /// `node` is the id of this node in its cluster, and `seed` the source of all randomness.
    pub fn new(config: CentreConfig, node: u64, now: WallClock, seed: u64) -> Gateway {
        Gateway {
            folders: Folders::new(config, node, now, seed),
            phones: Phones::default(),
            role: Role::Standby,
            pause: RECONNECT.first,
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
        for input in inputs {
            self.take(input);
        }
        loop {
            while let Some((step, is_written)) = self.folders.writes.poll_end() {
                self.end(step, is_written);
            }
            self.hold_bind(standing);
            self.in_session(Session::work);
            // The work may have ended the connection.
            self.hold_bind(standing);
            let is_bound = self.is_bound();
            self.phones.work(&mut self.folders, is_bound);
            if !self.folders.writes.has_ends() {
                break;
            }
        }
        self.flush();
        debug_assert!(!self.is_bound() || standing.has_lease, "it submits without a lease");
        debug_assert!(self.deadline().is_none_or(|at| at > now.at), "a timer has not been handled");
    }

    pub fn poll(&mut self) -> Option<Output> {
        self.folders.out.pop_front().or_else(|| self.folders.writes.poll().map(Output::Write))
    }

    pub fn deadline(&self) -> Option<Instant> {
        let of_role = match &self.role {
            Role::Paused { until } => Some(*until),
            Role::Connected { session, .. } => Some(session.deadline(&self.folders)),
            Role::Standby
            | Role::Claiming
            | Role::Connecting { .. }
            | Role::Leaving
            | Role::Releasing => None,
        };
        of_role.into_iter().chain(self.phones.deadline(&self.folders, self.is_bound())).min()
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
        let is_free = matches!(self.role, Role::Standby | Role::Paused { .. });
        self.is_stopping && is_free && !self.is_writing()
    }

    pub fn is_writing(&self) -> bool {
        self.folders.writes.steps().next().is_some()
    }

    /// Recognises the retransmissions of the MESSAGEs that the gateway of the former settings has answered.
    pub fn inherit(&mut self, former: Gateway) {
        self.phones.inherit(former.phones);
    }

    fn is_bound(&self) -> bool {
        matches!(&self.role, Role::Connected { session, .. } if session.is_bound())
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Rows(news) => self.folders.take(&news),
            Input::Sip(origin, data) => self.phones.receive(&mut self.folders, origin, data),
            Input::Connected => {
                let Role::Connecting { since } = self.role else { return };
                self.role =
                    Role::Connected { since, session: Box::new(Session::begin(&mut self.folders)) };
            }
            Input::Received(data) => {
                let was_bound = self.is_bound();
                self.in_session(|session, folders| session.receive(folders, &data));
                if self.is_bound() && !was_bound {
                    self.fault = None;
                    self.claim(true);
                }
            }
            Input::Closed(why) => self.fail(&Fault::Connection(why)),
            Input::Stop => self.is_stopping = true,
        }
    }

    fn end(&mut self, step: Step, is_written: bool) {
        match step {
            Step::Holder => self.end_of_holder_write(is_written),
            Step::Accept(branch) => self.phones.accepted(&mut self.folders, branch, is_written),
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
        let now = self.folders.now.at;
        match self.role {
            Role::Claiming if is_written => {
                self.role = Role::Connecting { since: now };
                self.folders.out.push_back(Output::Connect);
            }
            Role::Claiming => self.role = Role::Paused { until: now + CLAIM_AGAIN_AFTER },
            Role::Releasing => self.rest(),
            // Its `is_bound` only ends the alarms of other nodes.
            Role::Connected { .. } | Role::Leaving => {}
            Role::Standby | Role::Paused { .. } | Role::Connecting { .. } => {
                debug_assert!(false, "a write of the holder's row has outlasted its role");
            }
        }
    }

    fn hold_bind(&mut self, standing: &Standing) {
        let holder = self.folders.holders.get(&self.folders.centre);
        let is_ours = holder.as_ref().is_some_and(|holder| holder.node == self.folders.node);
        if matches!(self.role, Role::Paused { until } if until <= self.folders.now.at) {
            self.role = Role::Standby;
        }
        if self.is_stopping {
            self.close();
        }
        if !standing.has_lease || !is_ours {
            self.fail(&Fault::Deposed);
            // The next holder may have finished these texts, and a write would bring one back.
            self.folders.writes.refuse(|step| matches!(step, Step::Submit(_) | Step::Desk));
        }
        let is_of_bind = |step: &Step| matches!(step, Step::Holder | Step::Submit(_) | Step::Desk);
        match self.role {
            Role::Standby if standing.has_lease && !self.is_stopping => {
                match holder.filter(|it| !is_ours && standing.live_nodes.contains(&it.node)) {
                    Some(other) => drop(self.fault.take_if(|_| other.is_bound)),
                    None => {
                        self.role = Role::Claiming;
                        self.claim(false);
                    }
                }
            }
            Role::Leaving if self.folders.writes.steps().any(is_of_bind) => {}
            Role::Leaving if is_ours => {
                self.role = Role::Releasing;
                self.folders
                    .begin(Step::Holder, self.folders.holders.swap(&self.folders.centre, None));
            }
            Role::Leaving => self.rest(),
            Role::Standby
            | Role::Paused { .. }
            | Role::Claiming
            | Role::Connecting { .. }
            | Role::Connected { .. }
            | Role::Releasing => {}
        }
    }

    /// Writes this node into the row of the holder, unless another live node has taken that.
    fn claim(&mut self, is_bound: bool) {
        let Folders { holders, centre, node, .. } = &self.folders;
        if is_bound && holders.get(centre).is_none_or(|holder| holder.node != *node) {
            return;
        }
        let write = holders.swap(centre, Some(&Holder { node: *node, is_bound }));
        self.folders.begin(Step::Holder, write);
    }

    fn rest(&mut self) {
        self.role = Role::Paused { until: self.folders.now.at + self.pause };
        self.pause = RECONNECT.after(self.pause);
    }

    fn in_session(&mut self, act: impl FnOnce(&mut Session, &mut Folders) -> Result<(), Fault>) {
        if let Role::Connected { session, .. } = &mut self.role
            && let Err(fault) = act(session, &mut self.folders)
        {
            self.fail(&fault);
        }
    }

    fn flush(&mut self) {
        if let Role::Connected { session, .. } = &mut self.role {
            self.folders.out.extend(session.poll_bytes().map(Output::Send));
        }
    }

    /// Ends the connection, and returns whether there was one.
    fn close(&mut self) -> bool {
        let (Role::Connecting { since } | Role::Connected { since, .. }) = self.role else {
            return false;
        };
        if self.folders.now.at - since > RECONNECT.max {
            self.pause = RECONNECT.first;
        }
        self.flush();
        self.folders.out.push_back(Output::Close);
        self.role = Role::Leaving;
        true
    }

    fn fail(&mut self, fault: &Fault) {
        if !self.close() {
            return;
        }
        let CentreConfig { server: (host, port), trunk, .. } = &self.folders.config;
        let why = format!("{host}:{port}: {fault}");
        if self.fault.as_ref() != Some(&why) {
            tracing::warn!(%trunk, error = why, "no bind to a message centre");
        }
        self.fault = Some(why);
    }
}
