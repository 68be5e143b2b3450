//! The state machine of one trunk on one node. It holds the connection whenever no other live node does.

use std::mem::{replace, take};
use std::time::{Duration, Instant};

use sbc_config::xmpp::XmppConfig;
use sbc_contract::sip::{Limits, Message, parse};
use sbc_stream::ConnectionEvent;
use sbc_table::RowUpdates;

use crate::contract::{Input, Output, Status, Turn};
use crate::deliveries::Deliveries;
use crate::errors::Condition;
use crate::intake::Intake;
use crate::link::{Fault, Link, LinkEvent};
use crate::notifier::Notifier;
use crate::session::Session;
use crate::shared::Shared;
use crate::subscribers::Farewells;

/// A gap that is shorter counts as a takeover: messages wait, and phones keep the last presence.
const DOWN_AFTER: Duration = Duration::from_secs(10);
/// More errors than this do not wait for the next connection.
const UNSENT_BYTES_MAX: usize = 256 * 1024;
const UNHELD: &str = "no node has the connection";

/// Call [`Gateway::handle`] with all inputs that have come, and with none once [`Gateway::deadline`] has passed
/// or the [`Turn`] has changed. Then drain [`Gateway::poll`].
pub(crate) struct Gateway {
    shared: Shared,
    intake: Intake,
    notifier: Notifier,
    deliveries: Deliveries,
    farewells: Farewells,
    role: Role,
    /// The time since which no node has had a connection.
    unheld_since: Option<Instant>,
    fault: Option<String>,
    is_stopping: bool,
}

enum Role {
    /// This node does not have the claim.
    Standby,
    Holding(Box<Holding>),
    /// The connection has ended. The claim is released once no write of it is open.
    Leaving,
}

struct Holding {
    link: Link,
    /// `None` until the server has accepted the component.
    session: Option<Session>,
}

impl Role {
    fn session(&mut self) -> Option<&mut Session> {
        match self {
            Role::Holding(holding) => holding.session.as_mut(),
            Role::Standby | Role::Leaving => None,
        }
    }
}

impl Gateway {
    /// `node` is the id of this node in its cluster, and `seed` the source of all randomness.
    pub(crate) fn new(config: XmppConfig, node: u64, now: Instant, seed: u64) -> Gateway {
        Gateway {
            shared: Shared::new(config, node, now, seed),
            intake: Intake::default(),
            notifier: Notifier::default(),
            deliveries: Deliveries::default(),
            farewells: Farewells::new(now),
            role: Role::Standby,
            unheld_since: Some(now),
            fault: None,
            is_stopping: false,
        }
    }

    pub(crate) fn handle(&mut self, turn: &Turn<'_>, inputs: impl IntoIterator<Item = Input>) {
        self.follow(turn);
        for input in inputs {
            self.take(input);
        }
        self.hold_connection(turn.is_draining);
        self.intake.work(&mut self.shared);
        self.notifier.work(&mut self.shared);
        self.deliveries.work(&mut self.shared);
        self.farewells.work(&mut self.shared);
        if let Some(session) = self.role.session() {
            session.work(&mut self.shared);
        }
        self.flush();
        debug_assert!(
            self.role.session().is_none() || turn.membership.has_lease,
            "it is connected without a lease"
        );
        debug_assert!(self.deadline().is_none_or(|at| at > turn.now.at), "a timer is still due");
    }

    pub(crate) fn poll(&mut self) -> Option<Output> {
        self.shared.out.pop_front()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let of_role = match &self.role {
            Role::Standby => [self.shared.claim.deadline(), None],
            Role::Holding(it) => {
                [Some(it.link.deadline()), it.session.as_ref().and_then(Session::deadline)]
            }
            Role::Leaving => [None, None],
        };
        let down = self.unheld_since.filter(|_| !self.shared.is_down).map(|it| it + DOWN_AFTER);
        let of_parts =
            [self.intake.deadline(), self.notifier.deadline(), self.deliveries.deadline()];
        of_role
            .into_iter()
            .chain(of_parts)
            .chain([down, self.farewells.deadline(self.shared.now)])
            .flatten()
            .min()
    }

    pub(crate) fn status(&self) -> Status {
        Status {
            counts: self.shared.counts,
            watchers: self.shared.watchers.len(),
            subscribers: self.shared.subscribers.len(),
            is_connected: matches!(&self.role, Role::Holding(it) if it.session.is_some()),
            fault: self.fault.clone().or_else(|| self.shared.is_down.then(|| UNHELD.to_owned())),
        }
    }

    /// Whether it has done all that [`Input::Stop`] asks for.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopping && self.shared.claim.is_free() && !self.is_writing()
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.shared.open_writes() > 0
    }

    /// Takes the time, the rows and the state of the cluster.
    fn follow(&mut self, Turn { now, membership, updates, .. }: &Turn<'_>) {
        let shared = &mut self.shared;
        let was_holder = shared.holder() == Some(shared.node);
        let before = replace(&mut shared.membership, (*membership).clone());
        shared.now = now.at;
        shared.now_ms = now.unix_ms.saturating_sub_signed(now.offset_ms.unwrap_or(0));
        shared.claim.take(updates);
        if matches!(self.role, Role::Holding(_)) && !(membership.has_lease && shared.claim.is_own())
        {
            self.fail(&Fault::Deposed);
        }
        self.take_rows(updates);

        let shared = &mut self.shared;
        self.unheld_since = match shared.holder() {
            Some(_) => None,
            None => self.unheld_since.or(Some(now.at)),
        };
        let is_down = self.unheld_since.is_some_and(|since| since + DOWN_AFTER <= now.at);
        let has_changed = replace(&mut shared.is_down, is_down) != is_down
            || (membership.has_lease && !before.has_lease);
        let is_holder = shared.holder() == Some(shared.node);
        if has_changed || is_holder != was_holder || before.live_nodes != membership.live_nodes {
            self.notifier.review_all(shared, has_changed);
        }
    }

    fn take_rows(&mut self, updates: &RowUpdates) {
        let shared = &mut self.shared;
        shared.subscribers.take(updates);
        let contacts = shared.contacts.take(updates);
        let watchers = shared.watchers.take(updates);
        let queued_requests = shared.queued_requests.take(updates);
        for key in contacts.keys() {
            self.notifier.contact_changed(shared, key);
        }
        for (tag, former) in &watchers {
            self.notifier.watcher_changed(shared, tag);
            if let Some(session) = self.role.session() {
                session.contacts.watcher_changed(shared, tag, former.as_ref());
            }
        }
        for key in queued_requests.keys() {
            self.intake.request_changed(shared, key);
            if let Some(session) = self.role.session() {
                session.request_changed(shared, key);
            }
        }
        for (name, is_applied) in &updates.written {
            if self.shared.end_write(name) {
                self.written(name, *is_applied);
            }
        }
    }

    fn written(&mut self, name: &str, is_applied: bool) {
        let shared = &mut self.shared;
        if name != shared.claim.name() {
            self.intake.written(shared, name, is_applied);
            if let Some(session) = self.role.session().filter(|_| !is_applied) {
                session.write_failed(shared, name);
            }
        } else if shared.claim.written(shared.now, is_applied) {
            self.role =
                Role::Holding(Box::new(Holding { link: Link::new(shared.now), session: None }));
            shared.out.push_back(Output::Connect);
        }
    }

    fn take(&mut self, input: Input) {
        match input {
            Input::Sip(origin, data) => match parse(data, &Limits::NONE) {
                Ok(request) if request.is_request() => {
                    let subscribers = self.role.session().map(|it| &mut it.subscribers);
                    self.intake.receive(&mut self.shared, subscribers, origin, &request);
                }
                Ok(response) => self.take_response(&response),
                Err(_) => {}
            },
            Input::Connection(event) => {
                if let Err(fault) = self.take_event(event) {
                    self.fail(&fault);
                }
            }
            Input::Stop => {
                self.is_stopping = true;
                self.intake.stop(&mut self.shared);
            }
        }
    }

    fn take_response(&mut self, response: &Message) {
        let (Some(status @ 200..), Ok(cseq)) = (response.status(), response.cseq()) else { return };
        let (shared, tag) = (&mut self.shared, response.from_tag());
        match (cseq.method, self.role.session()) {
            ("MESSAGE", _) => self.deliveries.take_response(shared, tag, status),
            ("NOTIFY", _) => self.notifier.take_response(shared, tag, cseq.number, status),
            (_, Some(session)) => session.subscribers.take_response(shared, response, status),
            (_, None) => {}
        }
    }

    fn take_event(&mut self, event: ConnectionEvent) -> Result<(), Fault> {
        let Role::Holding(holding) = &mut self.role else { return Ok(()) };
        let shared = &mut self.shared;
        let data = match event {
            ConnectionEvent::Connected => {
                holding.link.connected(shared);
                return Ok(());
            }
            ConnectionEvent::Closed(why) => return Err(Fault::Connection(why)),
            ConnectionEvent::Received(data) => data,
        };
        let mut rest = &data[..];
        while let Some(event) = holding.link.read(shared, &mut rest)? {
            match (event, &mut holding.session) {
                (LinkEvent::Ready, session) => {
                    *session = Some(Session::new(shared));
                    self.fault = None;
                }
                (LinkEvent::Stanza(it), Some(session)) => {
                    session.receive(shared, &mut self.deliveries, &it);
                }
                (LinkEvent::Unreadable(it), Some(_)) => shared.refuse(&it, Condition::POLICY),
                (LinkEvent::Stanza(_) | LinkEvent::Unreadable(_), None) => {}
            }
        }
        Ok(())
    }

    fn hold_connection(&mut self, is_draining: bool) {
        let is_wanted = !self.is_stopping && !is_draining;
        if let Role::Holding(holding) = &mut self.role {
            match holding.link.work(&mut self.shared) {
                _ if !is_wanted => self.close(),
                Err(fault) => self.fail(&fault),
                Ok(()) => {}
            }
        }
        let shared = &mut self.shared;
        let is_open = shared.is_open(&shared.claim.name());
        let write = match &self.role {
            Role::Standby => {
                if shared.claim.is_bound_elsewhere(&shared.membership.live_nodes) {
                    self.fault = None;
                }
                shared.claim.pursue(shared.now, &shared.membership, is_wanted)
            }
            Role::Holding(_) | Role::Leaving if is_open => None,
            // Until this is written, the nodes take the server for down.
            Role::Holding(it) if it.session.is_some() && shared.holder().is_none() => {
                shared.claim.mark_bound()
            }
            Role::Holding(_) => None,
            Role::Leaving => {
                self.role = Role::Standby;
                // A node that stops without a majority would wait for the write in vain.
                shared.claim.release(shared.now, shared.membership.has_lease || !self.is_stopping)
            }
        };
        if let Some(write) = write {
            shared.write(write);
        }
    }

    fn flush(&mut self) {
        let Shared { unsent, out, .. } = &mut self.shared;
        if self.role.session().is_some() && !unsent.is_empty() {
            out.push_back(Output::Send(take(unsent).into()));
        } else if unsent.len() > UNSENT_BYTES_MAX {
            unsent.clear();
        }
    }

    fn close(&mut self) {
        self.flush();
        if let Role::Holding(holding) = &self.role {
            holding.link.close(&mut self.shared);
        }
        self.shared.out.push_back(Output::Close);
        if let Role::Holding(holding) = replace(&mut self.role, Role::Leaving)
            && let Some(session) = holding.session
        {
            session.subscribers.close(&self.shared, &mut self.farewells);
        }
    }

    fn fail(&mut self, fault: &Fault) {
        self.close();
        self.shared.claim.note_loss(self.shared.now);
        let XmppConfig { server: (host, port), trunk, .. } = &self.shared.config;
        let why = format!("{host}:{port}: {fault}");
        if self.fault.as_ref() != Some(&why) {
            tracing::warn!(%trunk, error = why, "no connection to an XMPP server");
        }
        self.fault = Some(why);
    }
}
