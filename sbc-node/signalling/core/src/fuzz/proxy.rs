//! Any messages through a proxy between a phone and two servers.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::contract::{Config, Input, Output, ResolveError, ShardCore, WallClock};
use crate::fixtures;
use crate::media::fake::FakeAnchor;
use crate::net::{Flow, Interface, InterfaceId, Mode, Transport};
use crate::routing::{
    Peer, ProxyOptions, RouteConfig, RouteMatch, RouteTarget, RoutingConfig, Source, Table,
    TrunkConfig,
};
use crate::servers::Server;
use crate::shard::Core;
use crate::sip::{self, HeaderName, Limits, Message};

const PROXY: [u8; 4] = [203, 0, 113, 9];
/// The phone, and the two peers of the trunk that its requests go to.
const PARTIES: [([u8; 4], u16); 3] =
    [([198, 51, 100, 7], 40_000), ([10, 0, 0, 1], 5070), ([10, 0, 0, 2], 5070)];
/// In the place of a sender: another node takes over.
const TAKEOVER: u8 = b'!';
const MESSAGES_MAX: usize = 16;
/// A fuzzer cannot guess a signature, so these words stand for the proxy's last values of a header.
const WORDS: [(&str, HeaderName); 3] =
    [("$V", HeaderName::Via), ("$R", HeaderName::RecordRoute), ("$P", HeaderName::Path)];

fn config(now: Instant, choice: u8) -> Config {
    let listener = fixtures::listener(Transport::Udp, (PROXY, 5060).into());
    let interface =
        Interface { mode: Mode::Proxy, ..fixtures::interface(0, "edge", vec![listener]) };
    let trunk = |name| TrunkConfig { mode: Mode::Proxy, ..TrunkConfig::new(name, InterfaceId(0)) };
    let peer = |(ip, port): &([u8; 4], u16)| Peer {
        host: IpAddr::from(*ip).to_string().into(),
        port: Some(*port),
        transport: None,
    };
    let anybody =
        Source { net: "0.0.0.0/0".parse().expect("a network"), transport: None, port: None };
    let proxy = ProxyOptions {
        stateless: choice % 3 == 1,
        parallel: choice % 3 == 2,
        path: true,
        rewrite_contact: choice % 2 == 1,
        ..ProxyOptions::default()
    };
    let route = fixtures::route("all", RouteMatch::default(), RouteTarget::To("servers".into()));
    let routing = RoutingConfig {
        trunks: vec![
            TrunkConfig { sources: vec![anybody], ..trunk("phones") },
            TrunkConfig { peers: PARTIES[1..].iter().map(peer).collect(), ..trunk("servers") },
        ],
        routes: vec![RouteConfig { proxy, ..route }],
        ..RoutingConfig::default()
    };
    let table = Table::build(routing, None, now).expect("a routing table");
    let mut config = fixtures::config(vec![interface], Arc::new(table));
    config.transactions.max_servers = 8;
    config.transactions.max_clients = 8;
    config
}

struct Run {
    core: Core,
    anchor: FakeAnchor,
    now: Instant,
    /// The values for [`WORDS`].
    values: [String; 3],
    /// The addresses at which senders have asked for responses: their host, and the port of their Via.
    in_via: Vec<SocketAddr>,
    /// The same with the port of their Contact.
    in_contact: Vec<SocketAddr>,
}

impl Run {
    /// Notes the ports that the sender of a request names for itself.
    fn note_ports(&mut self, source: IpAddr, data: Bytes) {
        let Some(request) = sip::salvage(data, &Limits::NONE) else { return };
        let Ok(via) = request.via() else { return };
        self.in_via.push((source, via.port.unwrap_or(5060)).into());
        let contact = request.contact().ok().flatten().and_then(|it| it.uri().ok()?.port());
        self.in_contact.extend(contact.map(|port| SocketAddr::new(source, port)));
    }

    /// The promise of "Destinations" in `proxy.md`.
    fn may_go_to(&self, to: SocketAddr, is_request: bool) -> bool {
        let [phone, servers @ ..] = PARTIES.map(SocketAddr::from);
        if to == phone || servers.contains(&to) {
            return true;
        }
        if !is_request {
            return self.in_via.contains(&to);
        }
        let is_named = self.in_via.contains(&to) || self.in_contact.contains(&to);
        servers.iter().any(|it| it.ip() == to.ip())
            && (matches!(to.port(), 5060 | 5061) || is_named)
    }

    fn feed(&mut self, input: Input) {
        self.core.handle(self.now, input, &mut self.anchor);
        while let Some(output) = self.core.poll() {
            match output {
                Output::Transmit(sent) => {
                    let to = Server::at(&sent.dest).addr;
                    let message = sip::parse(sent.data, &Limits::NONE).expect("it parses");
                    assert!(self.may_go_to(to, message.is_request()), "{message:?} to {to}");
                    self.read(&message);
                }
                Output::Resolve { id, .. } => {
                    let input = Input::Resolved { id, result: Err(ResolveError::NotFound) };
                    self.core.handle(self.now, input, &mut self.anchor);
                }
                Output::Store { .. } => panic!("the proxy stores nothing"),
                _ => {}
            }
        }
    }

    fn read(&mut self, message: &Message) {
        if !message.is_request() {
            return;
        }
        let length = message.content_length().ok().flatten();
        assert_eq!(length, Some(message.body().len() as u64), "a stream can frame it");
        for (value, (_, name)) in self.values.iter_mut().zip(WORDS) {
            if message.has(name) {
                *value = message.lines(name).collect::<Vec<_>>().join(", ");
            }
        }
    }
}

/// Messages between bytes of the value 1, each after a byte that chooses its sender. The very first byte
/// chooses the kind of route. All that the proxy sends is well-formed and goes to these senders at their
/// own ports, and its tables are empty in the end.
pub fn fuzz_proxy(now: Instant, data: &[u8]) {
    let Some((&choice, data)) = data.split_first() else { return };
    let node = || Core::new(Arc::new(config(now, choice)), [1; 32], WallClock::new(now, 0));
    let mut run = Run {
        core: node(),
        anchor: FakeAnchor::stateless(Vec::new()),
        now,
        values: Default::default(),
        in_via: Vec::new(),
        in_contact: Vec::new(),
    };
    for step in data.split(|byte| *byte == 1).take(MESSAGES_MAX) {
        let Some((&sender, text)) = step.split_first() else { continue };
        if sender == TAKEOVER {
            run.core = node();
            continue;
        }
        let mut text = text.to_vec();
        for (value, (word, _)) in run.values.iter().zip(WORDS) {
            if let Some(at) = memchr::memmem::find(&text, word.as_bytes()) {
                text.splice(at..at + word.len(), value.bytes());
            }
        }
        let flow = Flow {
            interface: InterfaceId(0),
            transport: Transport::Udp,
            local: (PROXY, 5060).into(),
            remote: PARTIES[usize::from(sender) % PARTIES.len()].into(),
            conn: None,
        };
        let data = Bytes::from(text);
        run.note_ports(flow.remote.ip(), data.clone());
        run.feed(Input::Message { flow, data });
    }
    // A longer step would be a stall, after which a BYE is repeated for its whole time again.
    for _ in 0..200 {
        run.now += Duration::from_secs(4);
        run.feed(Input::Tick);
    }
    assert!(run.core.is_idle(), "{:?}", run.core.stats().proxy);
}
