//! The cores of a front and two cells on virtual time. The link between them delivers at once.

use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use sbc_contract::guard::Guard;
use sbc_contract::media::SideSpec;
use sbc_contract::media::fake::FakeAnchor;
use sbc_contract::net::{ConnId, DomainId, Flow, Interface, Target, Transmit, Transport};
use sbc_contract::sip::{self, HeaderName, Limits, Message};
use sbc_contract::{
    Cdr, Destination, Event, Input, Output, ProxyKey, ResolveError, ShardCore, Trace, WallClock,
};
use sbc_core::shard::Core;

use super::*;

pub(super) const FRONT: usize = 0;
pub(super) const SDP: &str = "v=0\r\no=- 1 1 IN IP4 203.0.113.9\r\ns=-\r\nc=IN IP4 203.0.113.9\r\nt=0 0\r\n\
                              m=audio 4000 RTP/AVP 8\r\n";

pub(super) struct Node {
    pub(super) core: Core,
    pub(super) guard: Arc<Guard>,
    anchor: FakeAnchor,
    interfaces: Vec<Interface>,
    pub(super) is_dead: bool,
    /// Its datagrams come from this address, which the configuration lacks.
    pub(super) moved_to: Option<SocketAddr>,
    pub(super) cdrs: Vec<Cdr>,
    pub(super) traces: Vec<Trace>,
}

/// A party outside the fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Party(pub(super) Transport, pub(super) &'static str);

impl Party {
    pub(super) fn addr(self) -> SocketAddr {
        self.1.parse().unwrap()
    }
}

/// A datagram between front and cell.
#[derive(Clone)]
pub(super) struct Datagram {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    pub(super) data: Bytes,
}

pub(super) struct Lab {
    pub(super) now: Instant,
    clock: WallClock,
    /// The answers of the DNS.
    pub(super) names: BTreeMap<&'static str, Result<Vec<IpAddr>, ResolveError>>,
    /// The front, and then the cells.
    pub(super) nodes: Vec<Node>,
    pub(super) link: Vec<Datagram>,
    /// The messages to parties that no test has taken yet.
    pub(super) outside: VecDeque<(Transport, SocketAddr, Message)>,
    /// The name against which the latest message to a party had its certificate checked.
    pub(super) last_domain: DomainId,
    branches: u32,
}

fn core_config(
    text: &str,
    running: Option<&Table>,
    now: Instant,
) -> (sbc_contract::Config, Config) {
    let config = good(text);
    let keys = Keys::standalone(ProxyKey::new([7; 32]));
    (config.core(running, &keys, now).unwrap(), config)
}

impl Node {
    fn start(seed: u8, text: &str, now: Instant, clock: WallClock) -> Node {
        let (mut core, config) = core_config(text, None, now);
        let guard = Arc::new(Guard::new(config.guard, now));
        // Without a guard, the front passes on all that the cells must judge.
        core.guard = (seed > 0).then(|| guard.clone());
        let mut core = Core::new(Arc::new(core), [seed; 32], clock);
        core.probe_trunks(now, 0);
        core.sample(u64::MAX);
        let sides = config.media.interfaces.iter().filter_map(|side| {
            Some((SideSpec { interface: side.id, ipv6: false, group: 0 }, side.v4?.advertise))
        });
        let (anchor, interfaces) = (FakeAnchor::stateless(sides.collect()), config.interfaces);
        Node {
            core,
            guard,
            anchor,
            interfaces,
            is_dead: false,
            moved_to: None,
            cdrs: Vec::new(),
            traces: Vec::new(),
        }
    }
}

impl Lab {
    pub(super) fn new(shared: &str) -> Lab {
        let now = Instant::now();
        let clock = WallClock::new(now, 1_800_000_000_000);
        let node = |(seed, text): (u8, String)| Node::start(seed, &text, now, clock);
        let nodes =
            (0..).zip([front(shared), cell(1, shared), cell(2, shared)]).map(node).collect();
        let mut lab = Lab {
            now,
            clock,
            nodes,
            names: BTreeMap::new(),
            link: Vec::new(),
            outside: VecDeque::new(),
            last_domain: DomainId::default(),
            branches: 0,
        };
        lab.wait(2);
        lab
    }

    /// Replaces a node by one that has nothing but this file.
    pub(super) fn replace(&mut self, node: usize, text: &str) {
        self.nodes[node] = Node::start(u8::try_from(node).unwrap(), text, self.now, self.clock);
    }

    pub(super) fn reload(&mut self, node: usize, text: &str) {
        let running = self.nodes[node].core.routing().table().clone();
        let (config, _) = core_config(text, Some(&running), self.now);
        self.feed(node, Input::Configure(Arc::new(config)));
    }

    pub(super) fn wait(&mut self, seconds: u32) {
        for _ in 0..seconds * 4 {
            self.now += Duration::from_millis(250);
            (0..self.nodes.len()).for_each(|node| self.feed(node, Input::Tick));
        }
    }

    /// Lets a datagram arrive at the link of a node.
    pub(super) fn deliver(&mut self, Datagram { from, to, data }: Datagram) {
        let has_socket = |it: &&Interface| it.sockets().any(|socket| socket.local == to);
        let mut nodes = self.nodes.iter().enumerate();
        let found =
            nodes.find_map(|(at, node)| Some((at, node.interfaces.iter().find(has_socket)?.id)));
        let Some((node, interface)) = found else { return };
        let flow =
            Flow { interface, transport: Transport::Udp, local: to, remote: from, conn: None };
        self.feed(node, Input::Message { flow, data });
    }

    pub(super) fn feed(&mut self, at: usize, input: Input) {
        let node = &mut self.nodes[at];
        if node.is_dead {
            return;
        }
        node.core.handle(self.now, input, &mut node.anchor);
        let outputs: Vec<Output> = std::iter::from_fn(|| node.core.poll()).collect();
        for output in outputs {
            match output {
                Output::Transmit(transmit) => self.carry(at, transmit),
                Output::Resolve { id, query } => {
                    let transport = query.transport.unwrap_or(Transport::Udp);
                    let port = query.port.unwrap_or(transport.default_port());
                    let literal = query.host.parse::<IpAddr>().ok().map(|ip| Ok(vec![ip]));
                    let found = literal.or_else(|| self.names.get(&*query.host).cloned());
                    // Like the edge, which numbers the names of TLS peers in its own way.
                    let domain = match query.host.parse::<IpAddr>() {
                        Err(_) if transport.is_fronted() || transport.is_secure() => {
                            DomainId::of_fronted(&query.host)
                        }
                        _ => DomainId::default(),
                    };
                    let target =
                        |ip| Target { domain, ..Target::new(transport, SocketAddr::new(ip, port)) };
                    let result = found.unwrap_or(Err(ResolveError::NotFound));
                    let result = result.map(|all| all.into_iter().map(target).collect());
                    self.feed(at, Input::Resolved { id, result });
                }
                Output::Shard { input, .. } => self.feed(at, *input),
                Output::Event(Event::Cdr(cdr)) => self.nodes[at].cdrs.push(*cdr),
                Output::Event(Event::Trace(trace)) => self.nodes[at].traces.push(*trace),
                _ => {}
            }
        }
    }

    fn carry(&mut self, at: usize, Transmit { dest, data, .. }: Transmit) {
        let (interface, target) = match dest {
            Destination::Flow(flow) => (flow.interface, Target::of_flow(&flow)),
            Destination::Target { interface, target } => (interface, target),
        };
        let interface = self.nodes[at].interfaces.iter().find(|it| it.id == interface).unwrap();
        if *interface.name == *"fleet" {
            let from = self.nodes[at].moved_to.unwrap_or(interface.listeners[0].local);
            let datagram = Datagram { from, to: target.addr, data };
            self.link.push(datagram.clone());
            return self.deliver(datagram);
        }
        let text = String::from_utf8_lossy(&data).into_owned();
        assert!(at == FRONT && !text.contains("Fleet-Seal"), "node {at} sends\n{text}");
        let message = sip::parse(data, &Limits::default()).unwrap();
        self.last_domain = target.domain;
        self.outside.push_back((target.transport, target.addr, message));
    }

    /// Sends a message to the front.
    pub(super) fn send(&mut self, from: Party, data: impl Into<Bytes>) {
        let outside =
            self.nodes[FRONT].interfaces.iter().find(|it| *it.name == *"outside").unwrap();
        let local = outside.listeners.iter().find(|it| it.transport == from.0).unwrap().local;
        let conn = from.0.is_reliable().then(|| ConnId(u64::from(from.addr().port())));
        let flow =
            Flow { interface: outside.id, transport: from.0, local, remote: from.addr(), conn };
        self.feed(FRONT, Input::Message { flow, data: data.into() });
    }

    /// Takes the first message to a party that begins with `start`, and drops the earlier ones.
    pub(super) fn take(&mut self, to: Party, start: &str) -> Message {
        let is_for = |it: &(Transport, SocketAddr, Message)| (it.0, it.1) == (to.0, to.addr());
        let found = self
            .outside
            .iter()
            .position(|it| is_for(it) && it.2.as_bytes().starts_with(start.as_bytes()));
        let Some(found) = found else {
            let text = |it: &(_, SocketAddr, Message)| {
                format!("{}: {}", it.1, String::from_utf8_lossy(it.2.as_bytes()))
            };
            panic!(
                "no {start} for {to:?}, but\n{}",
                self.outside.iter().map(text).collect::<String>()
            );
        };
        let mut earlier: Vec<_> = self.outside.drain(..=found).collect();
        let (_, _, message) = earlier.pop().unwrap();
        earlier
            .into_iter()
            .rev()
            .filter(|it| !is_for(it))
            .for_each(|it| self.outside.push_front(it));
        message
    }

    /// The first line of a request, and a Via and a Contact with a private address.
    fn begin(&mut self, from: Party, method: &str, uri: &str) -> String {
        self.branches += 1;
        format!(
            "{method} {uri} SIP/2.0\r\nVia: SIP/2.0/{} 192.168.0.2;rport;branch=z9hG4bK{}\r\n\
             Contact: <sip:me@192.168.0.2>\r\nMax-Forwards: 70\r\n",
            from.0.via_token(),
            self.branches
        )
    }

    /// Sends a request outside dialogs, with further header lines. Returns its text.
    pub(super) fn request(
        &mut self,
        from: Party,
        method: &str,
        [caller, called]: [&str; 2],
        more: &str,
    ) -> String {
        let uri = if method == "REGISTER" { called.rsplit('@').next().unwrap() } else { called };
        let head = self.begin(from, method, &format!("sip:{uri}"));
        let text = format!(
            "{head}From: <sip:{caller}>;tag=a\r\nTo: <sip:{called}>\r\nCall-ID: call-{}\r\nCSeq: 1 {method}\r\n{more}{}",
            self.branches,
            body(method == "INVITE")
        );
        self.send(from, text.clone());
        text
    }

    /// Sends a request in the dialog of a 2xx. The callee gives the INVITE that it has answered.
    pub(super) fn in_dialog(&mut self, from: Party, method: &str, of: &Message) {
        let header = |name| of.header(name).unwrap();
        let mut routes: Vec<&str> = of.values(HeaderName::RecordRoute).collect();
        let (own, other) = match of.is_request() {
            true => (format!("{};tag=b", header(HeaderName::To)), header(HeaderName::From)),
            false => {
                routes.reverse();
                (header(HeaderName::From).to_owned(), header(HeaderName::To))
            }
        };
        let head = self.begin(from, method, of.contact().unwrap().unwrap().uri_str);
        let seq = if method == "ACK" { 1 } else { self.branches };
        let route = if routes.is_empty() {
            String::new()
        } else {
            format!("Route: {}\r\n", routes.join(", "))
        };
        let text = format!(
            "{head}{route}From: {own}\r\nTo: {other}\r\nCall-ID: {}\r\nCSeq: {seq} {method}\r\n{}",
            header(HeaderName::CallId),
            body(false)
        );
        self.send(from, text);
    }

    pub(super) fn answer(&mut self, from: Party, request: &Message, status: u16) {
        let mut head = format!("SIP/2.0 {status} Answer\r\nContact: <sip:me@192.168.0.3>\r\n");
        let names = [
            ("Via", HeaderName::Via),
            ("Record-Route", HeaderName::RecordRoute),
            ("From", HeaderName::From),
            ("Call-ID", HeaderName::CallId),
            ("CSeq", HeaderName::CSeq),
        ];
        for (name, id) in names {
            head.extend(request.lines(id).map(|value| format!("{name}: {value}\r\n")));
        }
        let tag = if request.to_tag().is_some() { "" } else { ";tag=b" };
        let has_sdp = status == 200 && request.as_bytes().starts_with(b"INVITE");
        let to = request.header(HeaderName::To).unwrap();
        self.send(from, format!("{head}To: {to}{tag}\r\n{}", body(has_sdp)));
    }

    /// Makes a call. Returns the 2xx that the caller has got, and the INVITE that the callee has got.
    pub(super) fn call(
        &mut self,
        caller: Party,
        names: [&str; 2],
        callee: Party,
    ) -> (Message, Message) {
        self.request(caller, "INVITE", names, "");
        let invite = self.take(callee, "INVITE");
        self.answer(callee, &invite, 200);
        let ok = self.take(caller, "SIP/2.0 200");
        self.in_dialog(caller, "ACK", &ok);
        self.take(callee, "ACK");
        (ok, invite)
    }

    pub(super) fn hang_up(&mut self, from: Party, of: &Message, other: Party) {
        self.in_dialog(from, "BYE", of);
        let bye = self.take(other, "BYE");
        self.answer(other, &bye, 200);
        self.take(from, "SIP/2.0 200");
    }

    /// The number of calls in each cell.
    pub(super) fn calls(&self) -> [u64; 2] {
        [1, 2].map(|cell| self.nodes[cell].core.stats().calls_up)
    }
}

/// The end of a message.
fn body(has_sdp: bool) -> String {
    match has_sdp {
        true => {
            format!("Content-Type: application/sdp\r\nContent-Length: {}\r\n\r\n{SDP}", SDP.len())
        }
        false => "Content-Length: 0\r\n\r\n".to_owned(),
    }
}
