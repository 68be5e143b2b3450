//! A proxy between a carrier and phones outside, and three servers and a stranger's trunk inside.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_core::contract::{
    Config, Destination, Event, Input, Output, ResolveError, ShardCore, WallClock,
};
use sbc_core::fixtures;
use sbc_core::media::fake::FakeAnchor;
use sbc_core::net::{
    ConnId, Flow, Interface, InterfaceId, Mode, SendError, Target, Transmit, Transport,
};
use sbc_core::routing::{
    CallLimits, GroupConfig, Member, Peer, ProxyOptions, RouteMatch, RouteTarget, RoutingConfig,
    Source, Strategy, Table, TrunkConfig,
};
use sbc_core::servers::Server;
use sbc_core::shard::Core;
use sbc_core::sip::{self, HeaderName, Limits, Message};

use crate::text::{Dialog, Text};

const OUTSIDE: [u8; 4] = [203, 0, 113, 9];
const INSIDE: [u8; 4] = [10, 0, 0, 9];

pub(crate) const CARRIER: Flow = udp([192, 0, 2, 1], 5060);
pub(crate) const PHONE: Flow = udp([198, 51, 100, 7], 40_000);
pub(crate) const APP1: Flow = udp([10, 0, 0, 1], 5060);
pub(crate) const APP2: Flow = udp([10, 0, 0, 2], 5060);
pub(crate) const APP3: Flow = udp([10, 0, 0, 3], 5060);
/// A trunk inside that is not in the farm.
pub(crate) const OTHER: Flow = udp([10, 0, 1, 1], 5060);
/// An address inside that no trunk has.
pub(crate) const UNKNOWN: Flow = udp([10, 6, 6, 6], 5060);

const NAMES: [(Flow, &str); 7] = [
    (CARRIER, "carrier"),
    (PHONE, "phone"),
    (APP1, "app1"),
    (APP2, "app2"),
    (APP3, "app3"),
    (OTHER, "other"),
    (UNKNOWN, "unknown"),
];

const fn address([a, b, c, d]: [u8; 4], port: u16) -> SocketAddr {
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::new(a, b, c, d)), port)
}

/// The flow of a peer. Those in 10.0.0.0/8 are inside.
pub(crate) const fn udp(ip: [u8; 4], port: u16) -> Flow {
    let (interface, local) = if ip[0] == 10 { (1, INSIDE) } else { (0, OUTSIDE) };
    Flow {
        interface: InterfaceId(interface),
        transport: Transport::Udp,
        local: address(local, 5060),
        remote: address(ip, port),
        conn: None,
    }
}

/// A connection from the host of a flow.
pub(crate) fn connected(flow: Flow, transport: Transport) -> Flow {
    Flow {
        transport,
        local: SocketAddr::new(flow.local.ip(), transport.default_port()),
        remote: SocketAddr::new(flow.remote.ip(), 50_000),
        conn: Some(ConnId(7)),
        ..flow
    }
}

pub(crate) fn peer(host: &str, transport: Transport) -> Peer {
    Peer { host: host.into(), port: Some(transport.default_port()), transport: Some(transport) }
}

/// The configuration before it is compiled.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) interfaces: Vec<Interface>,
    pub(crate) routing: RoutingConfig,
}

impl Setup {
    fn new() -> Setup {
        let interface = |id, name, ip| {
            let listeners =
                Transport::ALL.map(|it| fixtures::listener(it, address(ip, it.default_port())));
            Interface { mode: Mode::Proxy, ..fixtures::interface(id, name, listeners.into()) }
        };
        let trunk = |name, flow: Flow, source: &str| TrunkConfig {
            mode: Mode::Proxy,
            peers: vec![peer(&flow.remote.ip().to_string(), Transport::Udp)],
            sources: vec![Source {
                net: source.parse().expect("a network"),
                transport: None,
                port: None,
            }],
            ..TrunkConfig::new(name, flow.interface)
        };
        let farm = ["app1", "app2", "app3"];
        let route = |name, sources: &[&str], target: &str| {
            let trunks = sources.iter().map(|name| Arc::from(*name)).collect();
            let matches = RouteMatch { trunks, ..RouteMatch::default() };
            fixtures::route(name, matches, RouteTarget::To(target.into()))
        };
        let routing = RoutingConfig {
            trunks: vec![
                trunk("carrier", CARRIER, "192.0.2.0/28"),
                TrunkConfig { peers: Vec::new(), ..trunk("phones", PHONE, "0.0.0.0/0") },
                trunk("app1", APP1, "10.0.0.1/32"),
                trunk("app2", APP2, "10.0.0.2/32"),
                trunk("app3", APP3, "10.0.0.3/32"),
                trunk("other", OTHER, "10.0.1.1/32"),
            ],
            groups: vec![GroupConfig {
                name: "farm".into(),
                strategy: Strategy::Ordered,
                members: farm.map(|name| Member { trunk: name.into(), weight: 1 }).into(),
                max_trunks: None,
                limits: CallLimits::default(),
            }],
            routes: vec![
                route("in", &["carrier", "phones"], "farm"),
                route("out", &farm, "carrier"),
            ],
            ..RoutingConfig::default()
        };
        let interfaces = vec![interface(0, "outside", OUTSIDE), interface(1, "inside", INSIDE)];
        Setup { interfaces, routing }
    }

    pub(crate) fn trunk(&mut self, name: &str) -> &mut TrunkConfig {
        self.routing.trunks.iter_mut().find(|trunk| *trunk.name == *name).expect("a trunk")
    }

    /// The options of the route to the farm.
    pub(crate) fn options(&mut self) -> &mut ProxyOptions {
        &mut self.routing.routes[0].proxy
    }

    fn compile(self, previous: Option<&Table>, now: Instant) -> Config {
        let table = Table::build(self.routing, previous, now).expect("a routing table");
        fixtures::config(self.interfaces, Arc::new(table))
    }
}

/// A message of the proxy.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) transmit: Transmit,
    pub(crate) message: Message,
    /// The flow on which its receiver answers.
    pub(crate) flow: Flow,
}

impl Deref for Sent {
    type Target = Message;

    fn deref(&self) -> &Message {
        &self.message
    }
}

impl Sent {
    fn new(transmit: Transmit) -> Sent {
        let message = sip::parse(transmit.data.clone(), &Limits::NONE).expect("a message");
        let flow = match transmit.dest {
            Destination::Flow(flow) => flow,
            Destination::Target { interface, target: Target { transport, addr, local, .. } } => {
                let own =
                    address([OUTSIDE, INSIDE][usize::from(interface.0)], transport.default_port());
                let conn = transport.is_reliable().then_some(ConnId(99));
                Flow { interface, transport, local: local.unwrap_or(own), remote: addr, conn }
            }
        };
        Sent { transmit, message, flow }
    }

    pub(crate) fn text(&self) -> Text {
        Text::of(&self.transmit.data)
    }

    pub(crate) fn all(&self, name: HeaderName) -> Vec<&str> {
        self.message.values(name).collect()
    }

    pub(crate) fn response(&self, status: u16) -> Text {
        Text::response(&self.message, status, self.flow)
    }

    fn rung(&self) -> String {
        let what = match self.method() {
            Some(method) => method.to_string(),
            None => self.status().expect("a status").to_string(),
        };
        let to = Server::at(&self.transmit.dest).addr;
        match NAMES.iter().find(|(flow, _)| flow.remote.ip() == to.ip()) {
            Some((_, name)) => format!("{what}>{name}"),
            None => format!("{what}>{}", to.ip()),
        }
    }
}

/// The messages of one step, in order.
#[derive(Debug, Default)]
pub(crate) struct Step(pub(crate) Vec<Sent>);

impl Step {
    pub(crate) fn ladder(&self) -> String {
        self.0.iter().map(Sent::rung).collect::<Vec<_>>().join(" ")
    }

    /// Asserts the messages, such as `ACK>app1 486>carrier`.
    #[track_caller]
    pub(crate) fn is(self, ladder: &str) -> Vec<Sent> {
        assert_eq!(self.ladder(), ladder);
        self.0
    }

    /// Like [`Step::is`]; returns the last message.
    #[track_caller]
    pub(crate) fn one(self, ladder: &str) -> Sent {
        self.is(ladder).pop().expect("a message")
    }

    /// Leaves out the retransmissions within the step.
    pub(crate) fn distinct(mut self) -> Step {
        let mut seen = Vec::new();
        self.0.retain(|sent| {
            let is_new = !seen.contains(&sent.transmit.data);
            seen.push(sent.transmit.data.clone());
            is_new
        });
        self
    }
}

pub(crate) struct World {
    pub(crate) core: Core,
    pub(crate) config: Config,
    pub(crate) now: Instant,
    /// The DNS. Queries for other names are kept in `outputs`.
    pub(crate) names: HashMap<&'static str, Result<Vec<Target>, ResolveError>>,
    pub(crate) events: Vec<Event>,
    pub(crate) outputs: Vec<Output>,
    setup: Setup,
    anchor: FakeAnchor,
}

impl World {
    pub(crate) fn new() -> World {
        World::with(|_| {})
    }

    pub(crate) fn with(change: impl FnOnce(&mut Setup)) -> World {
        let mut setup = Setup::new();
        change(&mut setup);
        let now = Instant::now();
        let config = setup.clone().compile(None, now);
        World {
            core: Core::new(Arc::new(config.clone()), [1; 32], WallClock::new(now, 0)),
            config,
            now,
            names: HashMap::new(),
            events: Vec::new(),
            outputs: Vec::new(),
            setup,
            anchor: FakeAnchor::stateless(Vec::new()),
        }
    }

    /// Another node with the same key and addresses takes the place of this one.
    pub(crate) fn take_over(&mut self) {
        self.config = self.setup.clone().compile(None, self.now);
        self.core = Core::new(Arc::new(self.config.clone()), [2; 32], WallClock::new(self.now, 0));
    }

    pub(crate) fn reload(&mut self, change: impl FnOnce(&mut Setup)) {
        change(&mut self.setup);
        let compiled = self.setup.clone().compile(Some(&self.config.routing), self.now);
        self.configure(|config| {
            config.interfaces = compiled.interfaces;
            config.routing = compiled.routing;
        });
    }

    pub(crate) fn configure(&mut self, change: impl FnOnce(&mut Config)) {
        change(&mut self.config);
        self.input(Input::Configure(Arc::new(self.config.clone()))).is("");
    }

    pub(crate) fn input(&mut self, input: Input) -> Step {
        let mut step = Step::default();
        self.core.handle(self.now, input, &mut self.anchor);
        while let Some(output) = self.core.poll() {
            match output {
                Output::Transmit(transmit) => step.0.push(Sent::new(transmit)),
                Output::Resolve { id, query } if self.names.contains_key(&*query.host) => {
                    let result = self.names[&*query.host].clone();
                    self.core.handle(self.now, Input::Resolved { id, result }, &mut self.anchor);
                }
                Output::Event(Event::Cdr(_)) if !self.config.interfaces[0].proxy_cdrs => {
                    panic!("a CDR that no interface asks for")
                }
                Output::Store { .. } => panic!("a replicated record of the proxy"),
                Output::Event(event) => self.events.push(event),
                other => self.outputs.push(other),
            }
        }
        step
    }

    pub(crate) fn send(&mut self, flow: Flow, text: &Text) -> Step {
        self.input(Input::Message { flow, data: Bytes::from(text.0.clone()) })
    }

    pub(crate) fn reply(&mut self, request: &Sent, status: u16) -> Step {
        self.send(request.flow, &request.response(status))
    }

    pub(crate) fn in_dialog(&mut self, dialog: &Dialog, method: &str, cseq: u32) -> Step {
        self.send(dialog.flow, &dialog.request(method, cseq))
    }

    /// The edge could not send a message.
    pub(crate) fn fail(&mut self, sent: &Sent, error: SendError) -> Step {
        self.input(Input::SendFailed { token: sent.transmit.token.expect("a token"), error })
    }

    pub(crate) fn wait_ms(&mut self, ms: u64) -> Step {
        let until = self.now + Duration::from_millis(ms);
        let mut all = Step::default();
        while let Some(at) = self.core.deadline().filter(|at| *at <= until) {
            self.now = self.now.max(at);
            all.0.extend(self.input(Input::Tick).0);
        }
        self.now = until;
        all
    }

    /// A call that the first target answers. Returns the caller's and the callee's side.
    pub(crate) fn call(&mut self, flow: Flow, invite: &Text) -> (Dialog, Dialog) {
        let invite = self.send(flow, invite).0.remove(0);
        let ok = self.reply(&invite, 200).0.pop().expect("a 200");
        (Dialog::of_caller(&ok, flow), Dialog::of_callee(&invite, invite.flow))
    }

    /// Lets all timers run out, and returns the messages that they have caused.
    pub(crate) fn settle(&mut self) -> Step {
        let step = self.wait_ms(3_600_000);
        assert!(self.core.is_idle(), "{:?}", self.core.stats().proxy);
        step
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.settle();
        }
    }
}

/// The carrier's INVITE.
pub(crate) fn invite() -> Text {
    Text::request("INVITE", CARRIER)
}
