//! A shard between two networks on a virtual clock. All tests of calls run in it.
//!
//! Peers send only what a test makes them send. Everything that crosses is written into a ladder.

mod settings;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

pub(super) use self::settings::{Settings, next, peer};
pub(super) use super::wire_form::wire_form;
use crate::call_id::CallId;
use crate::contract::{
    Cdr, ComponentCommand, Config, Control, Destination, Event, Input, NotDialled, Obstacle,
    Output, Record, RefusedRequest, ReplicatedCall, ResolveId, SendError, ShardCore, StoreId,
    WallClock, WatchReport,
};
pub(super) use crate::media::fake::FakeAnchor;
use crate::net::{ConnId, Flow, InterfaceId, Transmit, Transport};
use crate::routing::{CapacityRequest, LimitKey, RejectCause};
use crate::shard::Core;
use crate::sip::{HeaderName, Message, parse};

pub(super) const INSIDE: InterfaceId = InterfaceId(0);
pub(super) const OUTSIDE: InterfaceId = InterfaceId(1);

/// Our second public address, see [`Settings::second_port`].
pub(super) const SECOND: &str = "198.51.100.9:5080";

/// The peers: A is a PBX on the inside, B and C are carriers on the outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Who {
    A,
    B,
    C,
}

impl Who {
    pub(super) fn addr(self) -> SocketAddr {
        ["10.0.0.1:5060", "192.0.2.1:5060", "192.0.2.2:5060"][self as usize].parse().unwrap()
    }

    fn interface(self) -> InterfaceId {
        match self {
            Who::A => INSIDE,
            Who::B | Who::C => OUTSIDE,
        }
    }

    /// The peer whose host has this address, whatever the port.
    fn of(addr: SocketAddr) -> Option<Who> {
        let by = |w: &Who| [w.addr().ip(), w.flow6().remote.ip()].contains(&addr.ip());
        [Who::A, Who::B, Who::C].into_iter().find(by)
    }

    /// The peer's flow by IPv6, if [`Settings::ipv6`] is on.
    pub(super) fn flow6(self) -> Flow {
        let remote = match self {
            Who::A => "[fd00::1]:5060",
            Who::B => "[2001:db8::1]:5060",
            Who::C => "[2001:db8::2]:5060",
        };
        let remote = remote.parse().unwrap();
        Flow { local: "[2001:db8::9]:5060".parse().unwrap(), remote, ..self.flow() }
    }

    pub(super) fn flow(self) -> Flow {
        let local = match self.interface() {
            INSIDE => "10.0.0.9:5060",
            _ => "198.51.100.9:5060",
        };
        Flow {
            interface: self.interface(),
            transport: Transport::Udp,
            local: local.parse().unwrap(),
            remote: self.addr(),
            conn: None,
        }
    }
}

/// The shard, its networks and its clock.
pub(super) struct World {
    pub(super) core: Core,
    pub(super) anchor: FakeAnchor,
    pub(super) t0: Instant,
    pub(super) now: Instant,
    inbox: BTreeMap<Who, VecDeque<Message>>,
    /// Every message that each peer received.
    pub(super) seen: BTreeMap<Who, Vec<Bytes>>,
    pub(super) ladder: String,
    /// CDRs of answered calls, to be used after a crash.
    pub(super) answered: Vec<Cdr>,
    pub(super) cdrs: Vec<Cdr>,
    pub(super) records: Vec<ReplicatedCall>,
    pub(super) ended: usize,
    pub(super) overruled: Vec<CallId>,
    /// Written and deleted subscriptions.
    pub(super) subscriptions: Vec<crate::contract::ReplicatedSubscription>,
    pub(super) unsubscribed: Vec<Box<str>>,
    pub(super) aors: Vec<crate::registrar::AorRecord>,
    /// The presence rows that other nodes get.
    pub(super) rows: Vec<crate::presence::Row>,
    /// The receiver and transport of each message.
    pub(super) sent_by: Vec<(Who, Transport)>,
    /// The address that the last message went to, and ours that it came from.
    pub(super) sent_to: Option<SocketAddr>,
    pub(super) sent_from: Option<SocketAddr>,
    pub(super) config: Arc<Config>,
    /// Reports and agents' wishes for the dispatcher of queues.
    pub(super) for_queues: Vec<sbc_queues::Input>,
    /// The reports for other components.
    pub(super) watched: Vec<WatchReport>,
    /// STUN messages to the peers.
    pub(super) stun: VecDeque<(Who, Bytes)>,
    /// The receivers of CRLF keepalives.
    pub(super) pinged: Vec<Who>,
    /// Lookups of users in another system.
    pub(super) asked: Vec<(crate::contract::ResolveId, crate::registrar::AskUser)>,
    /// Requests to the cluster for capacity in a limit. They wait, unless `grants_capacity` is set.
    pub(super) rooms: Vec<(crate::contract::ResolveId, CapacityRequest)>,
    pub(super) grants_capacity: bool,
    /// Queries to services outside the node.
    pub(super) service_queries: VecDeque<(ResolveId, crate::consult::ServiceQuery)>,
    /// Messages to other shards.
    pub(super) shards: Vec<(u32, Input)>,
    /// Messages of pickups to other nodes.
    pub(super) pickups:
        Vec<(Option<crate::contract::ShardAddress>, crate::contract::PickupMessage)>,
    /// Messages that may belong to another node.
    pub(super) elsewhere: Vec<(crate::contract::MessageOwner, crate::net::Flow, Bytes)>,
    pub(super) traces: Vec<String>,
    pub(super) refused: Vec<RefusedRequest>,
    pub(super) drained: bool,
    pub(super) recording: Vec<crate::contract::RecordingEvent>,
    pub(super) audio: Vec<crate::contract::AudioEvent>,
    pub(super) mos_reports: Vec<(Arc<str>, crate::media::Mos)>,
    /// Settings that users have changed.
    pub(super) settings: Vec<(Box<str>, crate::registrar::UserSettings)>,
    /// Connections to keep open, and until when.
    pub(super) kept: Vec<(Flow, Instant)>,
    pub(super) resolves: VecDeque<(ResolveId, String)>,
    pub(super) queries: Vec<(ResolveId, crate::contract::ResolveQuery)>,
    /// Commits are answered at once unless held.
    pub(super) hold_stores: bool,
    pub(super) held: VecDeque<StoreId>,
    /// The time that the last awaited commit may take.
    pub(super) last_wait: Option<Duration>,
    /// The only connection that still works; without one, all of them do.
    pub(super) only_conn: Option<ConnId>,
    /// The connection of the last message to a peer.
    pub(super) last_conn: Option<ConnId>,
    /// Nothing can be sent, for this reason.
    pub(super) send_error: Option<SendError>,
    branch: u32,
}

impl World {
    fn on(config: Arc<Config>, seed: [u8; 32], t0: Instant) -> Self {
        let clock = WallClock::new(t0, 1_000_000);
        World {
            anchor: FakeAnchor::default(),
            t0,
            now: t0,
            inbox: BTreeMap::new(),
            seen: BTreeMap::new(),
            ladder: String::new(),
            answered: Vec::new(),
            cdrs: Vec::new(),
            records: Vec::new(),
            ended: 0,
            overruled: Vec::new(),
            subscriptions: Vec::new(),
            unsubscribed: Vec::new(),
            aors: Vec::new(),
            rows: Vec::new(),
            service_queries: VecDeque::new(),
            shards: Vec::new(),
            pickups: Vec::new(),
            stun: VecDeque::new(),
            pinged: Vec::new(),
            sent_by: Vec::new(),
            sent_to: None,
            sent_from: None,
            config: config.clone(),
            for_queues: Vec::new(),
            watched: Vec::new(),
            asked: Vec::new(),
            rooms: Vec::new(),
            elsewhere: Vec::new(),
            traces: Vec::new(),
            refused: Vec::new(),
            drained: false,
            recording: Vec::new(),
            audio: Vec::new(),
            mos_reports: Vec::new(),
            settings: Vec::new(),
            kept: Vec::new(),
            resolves: VecDeque::new(),
            queries: Vec::new(),
            hold_stores: false,
            held: VecDeque::new(),
            last_wait: None,
            only_conn: None,
            last_conn: None,
            send_error: None,
            branch: 0,
            grants_capacity: false,
            core: Core::new(config, seed, clock),
        }
    }

    pub(super) fn new() -> Self {
        Settings::new().begin()
    }

    pub(super) fn control(&mut self, call: CallId, control: &Control) -> Result<(), Obstacle> {
        let result = self.core.control(self.now, &mut self.anchor, call, control);
        self.drain();
        result
    }

    pub(super) fn dial(&mut self, dial: &crate::contract::Dial) -> Result<CallId, NotDialled> {
        let result = self.core.dial(self.now, &mut self.anchor, dial);
        self.drain();
        result
    }

    pub(super) fn input(&mut self, input: Input) {
        self.core.handle(self.now, input, &mut self.anchor);
        self.drain();
    }

    /// Raises the share for the oldest request for capacity by one call. Returns whose limit it is.
    pub(super) fn grant_capacity(&mut self) -> LimitKey {
        let (id, CapacityRequest { gate, .. }) = self.rooms.remove(0);
        let table = self.core.routing().table();
        let limits = table.limits_of(&gate);
        let mut share = gate.demand(&limits, table.ns(self.now)).used;
        share.calls += 1;
        gate.assign(share, 0, &limits, table.ns(self.now));
        self.input(Input::CapacityAnswered { id });
        gate.key().unwrap().clone()
    }

    /// Answers the oldest request for capacity: other nodes fill the limit.
    pub(super) fn deny_capacity(&mut self) -> LimitKey {
        let (id, CapacityRequest { gate, ticket }) = self.rooms.remove(0);
        gate.deny(ticket + 1, RejectCause::MaxCalls, true);
        self.input(Input::CapacityAnswered { id });
        gate.key().unwrap().clone()
    }

    fn drain(&mut self) {
        while let Some(output) = self.core.poll() {
            match output {
                Output::Transmit(Transmit { dest, data, token }) => {
                    if let (Some(error), Some(token)) = (self.send_error, token) {
                        let failed = Input::SendFailed { token, error };
                        self.core.handle(self.now, failed, &mut self.anchor);
                    } else if self.reaches(&dest) {
                        self.sent(&dest, data);
                    } else if let Some(token) = token {
                        let failed = Input::SendFailed { token, error: SendError::Closed };
                        self.core.handle(self.now, failed, &mut self.anchor);
                    }
                }
                Output::KeepPhoneConnection { flow, until } => self.kept.push((flow, until)),
                Output::Resolve { id, query } => {
                    self.resolves.push_back((id, query.host.clone()));
                    self.queries.push((id, query));
                }
                Output::KeepServerConnection { .. } => {}
                Output::Store { id, wait, record } => {
                    match record {
                        Record::Call(call) => {
                            let mut streams =
                                call.streams.iter().zip(sbc_b2bua::standby_settings(&call));
                            let lies =
                                streams.any(|(s, orders)| s.is_plain && orders != <_>::default());
                            assert!(!lies, "a stream that has orders is written as plain");
                            self.records.push(*call);
                        }
                        Record::CallEnded(_) => self.ended += 1,
                        Record::Aor(aor) => self.aors.push(*aor),
                        Record::Subscription(record) => self.subscriptions.push(*record),
                        Record::SubscriptionEnded(name) => self.unsubscribed.push(name),
                        Record::EndOverruled(call) => self.overruled.push(call),
                        Record::Registration { .. } => {}
                        Record::User(row) => self.rows.push(*row),
                    }
                    self.last_wait = wait.or(self.last_wait);
                    match (wait, self.hold_stores) {
                        (Some(_), true) => self.held.push_back(id),
                        (Some(_), false) => {
                            self.core.handle(
                                self.now,
                                Input::Stored { id, replicated: true },
                                &mut self.anchor,
                            );
                        }
                        (None, _) => {}
                    }
                }
                Output::Event(Event::Answered(cdr) | Event::Unprotected(cdr)) => {
                    self.answered.push(*cdr);
                }
                Output::Event(Event::Cdr(cdr)) => self.cdrs.push(*cdr),
                Output::Event(Event::Trace(t)) => {
                    let data = t.data.redacted();
                    let line = String::from_utf8_lossy(&data);
                    let first = line.lines().next().unwrap_or("").to_owned();
                    let mut traced = format!("{:?} {:?} {first}", t.side, t.direction);
                    if !t.rules.is_empty() {
                        traced.push_str(&format!(" [{}]", t.rules.join(" ")));
                    }
                    self.traces.push(traced);
                }
                Output::Event(Event::Refused(refused)) => self.refused.push(*refused),
                Output::Event(Event::Audio(event)) => self.audio.push(*event),
                Output::Event(Event::Quality { trunk, mos, .. }) => {
                    self.mos_reports.push((trunk, mos))
                }
                // The same entries are in the CDRs.
                Output::Event(Event::Supervision { .. }) => {}
                Output::Event(Event::Recording(event)) => self.recording.push(*event),
                Output::Event(Event::TakenOver(_)) => self.traces.push("taken over".to_owned()),
                Output::Event(Event::Connected { .. }) => {}
                Output::Event(Event::Watched(report)) => match *report {
                    WatchReport::Queued(call, report) => {
                        let reports = vec![(sbc_queue_types::CallRef(call.0), report)];
                        self.for_queues.push(sbc_queues::Input::Calls(reports));
                    }
                    WatchReport::Agents(report) => {
                        self.for_queues.push(sbc_queues::Input::Agents(report));
                    }
                    other => self.watched.push(other),
                },
                Output::Event(Event::Agent { agent, change }) => {
                    self.for_queues.push(sbc_queues::Input::Agent(agent, change));
                }
                Output::Event(Event::Drained) => self.drained = true,
                Output::Event(Event::UserSettings { aor, settings }) => {
                    self.settings.push((aor, *settings));
                }
                Output::Event(
                    Event::Registration(_)
                    | Event::Proxied(_)
                    | Event::ProxiedMessage(_)
                    | Event::Peer { .. }
                    | Event::TrunkRegistration { .. },
                ) => {}
                Output::Shard { shard, input } => self.shards.push((shard, *input)),
                Output::Pickup { to, message } => self.pickups.push((to, *message)),
                Output::FindUser { id, ask } => self.asked.push((id, *ask)),
                Output::RequestCapacity { id, request } => {
                    self.rooms.push((id, request));
                    if self.grants_capacity {
                        self.grant_capacity();
                    }
                }
                Output::Ask { id, query } => self.service_queries.push_back((id, *query)),
                Output::FindNode { wanted, flow, data } => {
                    self.elsewhere.push((wanted, flow, data));
                }
            }
        }
    }

    pub(super) fn order(&mut self, order: ComponentCommand) {
        self.input(Input::Component(Box::new(order)));
    }

    /// Whether the peer can still be reached this way; only a connection can fail.
    fn reaches(&mut self, dest: &Destination) -> bool {
        let (transport, conn) = match dest {
            Destination::Flow(flow) => (flow.transport, flow.conn),
            Destination::Target { target, .. } => (target.transport, None),
        };
        self.last_conn = conn.filter(|_| transport.is_reliable());
        let open = self.only_conn.is_none_or(|only| conn == Some(only));
        open || !transport.is_reliable()
    }

    fn sent(&mut self, dest: &Destination, data: Bytes) {
        let (addr, transport, from) = match dest {
            Destination::Flow(flow) => (flow.remote, flow.transport, Some(flow.local)),
            Destination::Target { interface, target } => {
                let listener =
                    self.config.interfaces[usize::from(interface.0)].listener_for(target);
                (target.addr, target.transport, listener.map(|l| l.local))
            }
        };
        self.sent_from = from;
        let who = Who::of(addr).unwrap_or_else(|| panic!("sent to {addr}"));
        self.sent_by.push((who, transport));
        self.sent_to = Some(addr);
        if data == "\r\n\r\n" {
            return self.pinged.push(who);
        }
        if crate::stun::is_stun(&data) {
            return self.stun.push_back((who, data));
        }
        let message = parse(data.clone(), &Default::default()).expect("we send what parses");
        // A refusal of a malformed request repeats its malformed headers.
        if message.status() != Some(400) {
            crate::sip::validate(&message).unwrap_or_else(|e| {
                panic!("we send what is valid: {e}\n{}", String::from_utf8_lossy(&data))
            });
        }
        self.rung(who, "<-", &message);
        self.seen.entry(who).or_default().push(data);
        self.inbox.entry(who).or_default().push_back(message);
    }

    /// One line of the ladder: side A on the left, the others on the right.
    fn rung(&mut self, who: Who, arrow: &str, message: &Message) {
        let ms = (self.now - self.t0).as_millis();
        let what = match message.start_line() {
            crate::sip::StartLine::Request { method, .. } => method.to_string(),
            crate::sip::StartLine::Response { status, .. } => {
                // A refusal of a malformed request repeats its CSeq, which may be unreadable.
                format!("{status} ({})", message.cseq().map_or("?", |c| c.method))
            }
        };
        let sdp = if message.body().starts_with(b"v=0") { " sdp" } else { "" };
        // Towards the SBC is "->" on side A and "<-" on the other.
        let arrow = match (who, arrow) {
            (Who::A, a) => a,
            (_, "->") => "<-",
            (_, _) => "->",
        };
        let line = match who {
            Who::A => format!("{ms:>6} A {arrow} {what}{sdp}"),
            Who::B | Who::C => format!("{ms:>6} {:26}{arrow} {who:?} {what}{sdp}", ""),
        };
        self.ladder.push_str(line.trim_end());
        self.ladder.push('\n');
    }

    /// A peer sends a message. LF line ends become CRLF, Content-Length is set.
    pub(super) fn says(&mut self, who: Who, text: &str) {
        let text = wire_form(text);
        let data = Bytes::from(text);
        if let Ok(message) = parse(data.clone(), &Default::default()) {
            self.rung(who, "->", &message);
        }
        self.input(Input::Message { flow: who.flow(), data });
    }

    /// Peers send messages that arrive together.
    pub(super) fn together(&mut self, said: &[(Who, &str)]) {
        let heard = said.iter().map(|(who, text)| (who.flow(), Bytes::from(wire_form(text))));
        self.core.handle_messages(self.now, heard, &mut self.anchor);
        self.drain();
    }

    /// The messages that a peer received and no test has read yet.
    pub(super) fn all(&mut self, who: Who) -> Vec<Message> {
        self.inbox.remove(&who).unwrap_or_default().into()
    }

    /// The next message that a peer received.
    pub(super) fn got(&mut self, who: Who) -> Message {
        let ladder = &self.ladder;
        let next = self.inbox.entry(who).or_default().pop_front();
        next.unwrap_or_else(|| panic!("{who:?} got nothing\n{ladder}"))
    }

    /// The next message that a peer received, which must begin with `start`.
    pub(super) fn expect(&mut self, who: Who, start: &str) -> Message {
        let message = self.got(who);
        let text = String::from_utf8_lossy(message.as_bytes()).into_owned();
        let head = text.strip_prefix("SIP/2.0 ").unwrap_or(&text);
        assert!(head.starts_with(start), "{who:?} wanted {start}, got\n{text}\n{}", self.ladder);
        message
    }

    /// The next message, if there is one.
    pub(super) fn next(&mut self, who: Who) -> Option<Message> {
        self.inbox.entry(who).or_default().pop_front()
    }

    /// Discards the messages that a peer has received so far.
    pub(super) fn forget(&mut self, who: Who) {
        self.inbox.remove(&who);
    }

    pub(super) fn nothing(&mut self, who: Who) {
        let next = self.inbox.entry(who).or_default().pop_front();
        assert!(next.is_none(), "{who:?} got {next:?}\n{}", self.ladder);
    }

    pub(super) fn has_message(&self, who: Who) -> bool {
        self.inbox.get(&who).is_some_and(|inbox| !inbox.is_empty())
    }

    /// Moves the clock from one deadline of the core to the next.
    pub(super) fn advance(&mut self, by: Duration) {
        let end = self.now + by;
        while let Some(at) = self.core.deadline().filter(|at| *at <= end) {
            self.now = self.now.max(at);
            self.input(Input::Tick);
        }
        self.now = end;
    }

    /// Moves the clock until a peer receives something.
    pub(super) fn until(&mut self, who: Who) {
        let end = self.now + Duration::from_secs(3600);
        while self.inbox.get(&who).is_none_or(VecDeque::is_empty) && self.now < end {
            self.ms(50);
        }
    }

    pub(super) fn ms(&mut self, ms: u64) {
        self.advance(Duration::from_millis(ms));
    }

    /// A fresh branch for a peer's request.
    pub(super) fn branch(&mut self) -> String {
        self.branch += 1;
        format!("z9hG4bKpeer{}", self.branch)
    }

    /// A peer answers a request.
    pub(super) fn answer(
        &mut self,
        who: Who,
        request: &Message,
        status: u16,
        tag: &str,
        rest: &str,
    ) {
        let text = response_text(who, request, status, tag, rest);
        self.says(who, &text);
    }

    /// Checks that every table is empty and every port free after all timeouts.
    pub(super) fn assert_clean(&mut self) {
        self.ms(70_000);
        assert!(self.anchor.sessions.is_empty(), "media left: {:?}", self.anchor.sessions);
        assert_eq!(self.core.calls().count(), 0, "calls left\n{}", self.ladder);
        assert!(
            self.core.is_idle(),
            "not idle: {:?}\n{}",
            self.core.transaction_stats(),
            self.ladder
        );
    }
}

/// A response of a peer. `rest` is further headers, a blank line and a body.
pub(super) fn response_text(
    who: Who,
    request: &Message,
    status: u16,
    tag: &str,
    rest: &str,
) -> String {
    let mut text = format!("SIP/2.0 {status} {}\n", crate::sip::reason_phrase(status));
    for name in [HeaderName::Via, HeaderName::RecordRoute, HeaderName::From] {
        for value in request.lines(name) {
            text.push_str(&format!("{name}: {value}\n"));
        }
    }
    let to = request.header(HeaderName::To).unwrap();
    let tagged = request.to_tag().is_some() || tag.is_empty();
    let to = if tagged { to.to_owned() } else { format!("{to};tag={tag}") };
    text.push_str(&format!("To: {to}\n"));
    text.push_str(&format!("Call-ID: {}\n", request.call_id().unwrap()));
    text.push_str(&format!("CSeq: {}\n", request.header(HeaderName::CSeq).unwrap()));
    if !rest.contains("Contact:") && status > 100 && status < 300 {
        text.push_str(&format!("Contact: <sip:peer@{}>\n", who.addr()));
    }
    text.push_str(rest);
    text
}
