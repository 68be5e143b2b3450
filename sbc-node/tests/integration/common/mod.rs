//! Shared by the tests of sockets and shards: an echo machine on its own shards,
//! and clients that speak SIP.

use std::collections::VecDeque;
use std::io::Read;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use bytes::Bytes;
use sbc_contract::media::Anchor;
use sbc_contract::media::fake::FakeAnchor;
use sbc_contract::net::{Flow, Interface, InterfaceId, Listener, Target, Transmit, Transport};
use sbc_contract::{
    Destination, Event, Input, Output, Record, ResolveId, ResolveQuery, SendError, SendToken,
    StoreId, fixtures,
};
use sbc_edge::resolve::Request;
use sbc_edge::shard::command::Command;
use sbc_edge::shard::queue::{Handle, mailbox_with};
use sbc_edge::shard::run::{NodeHandle, Parts, Shard};
use sbc_edge::shard::{Machine, Settings};
use sbc_edge::telemetry::shard_stats::ShardStats;
use sbc_edge::transport;
use tokio::sync::mpsc;

/// The longest time to wait for anything.
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

/// Answers each message with `SIP/2.0 200 OK` and the number of its shard, and records the inputs.
#[derive(Default)]
pub(crate) struct Echo {
    pub shard: usize,
    pub outputs: VecDeque<Output>,
    pub failed: Vec<(SendToken, SendError)>,
    pub closed: usize,
    /// The number of messages received before the last connection closed.
    pub before_close: usize,
    pub resolved: Vec<(ResolveId, Result<Vec<Target>, sbc_contract::ResolveError>)>,
    pub messages: Vec<Bytes>,
    pub flows: Vec<Flow>,
}

impl Machine for Echo {
    fn handle(&mut self, _: Instant, input: Input, _: &mut dyn Anchor) {
        match input {
            Input::Message { flow, data } => {
                if !data.starts_with(b"SIP/2.0") {
                    let head = format!("SIP/2.0 200 OK\r\nX-Shard: {}\r\n", self.shard);
                    let answer = format!("{head}Content-Length: 0\r\n\r\n");
                    let dest = Destination::Flow(flow);
                    self.outputs.push_back(Output::Transmit(Transmit {
                        dest,
                        data: Bytes::from(answer),
                        token: None,
                    }));
                }
                self.messages.push(data);
                self.flows.push(flow);
            }
            Input::SendFailed { token, error } => self.failed.push((token, error)),
            Input::ConnClosed { .. } => {
                (self.closed, self.before_close) = (self.closed + 1, self.messages.len())
            }
            Input::Resolved { id, result } => self.resolved.push((id, result)),
            _ => {}
        }
    }

    fn poll(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn deadline(&self) -> Option<Instant> {
        None
    }

    /// `X-To: n` names the shard that owns the message.
    fn owner(&self, _: &Flow, data: &[u8], shards: usize) -> Option<usize> {
        let text = std::str::from_utf8(data).ok()?;
        let value = text.lines().find_map(|l| l.strip_prefix("X-To: "))?;
        value.parse::<usize>().ok().map(|n| n % shards)
    }

    fn overloaded(data: &[u8]) -> Option<Bytes> {
        let request = !data.starts_with(b"SIP/2.0");
        request.then(|| Bytes::from_static(b"SIP/2.0 503 Service Unavailable\r\n\r\n"))
    }
}

/// The node's place in a cluster, which a test changes.
#[derive(Default)]
pub(crate) struct Membership {
    pub lacks_lease: AtomicBool,
}

struct TestNode {
    resolver: Option<mpsc::Sender<Request>>,
    membership: Arc<Membership>,
}

impl NodeHandle for TestNode {
    fn event(&mut self, _: Event) {}

    fn store(&mut self, _: StoreId, _: Option<Duration>, _: Record) -> bool {
        false
    }

    fn resolve(&mut self, request: Request) -> bool {
        self.resolver.as_ref().is_some_and(|s| s.try_send(request).is_ok())
    }

    fn lease_term(&self) -> Option<u64> {
        (!self.membership.lacks_lease.load(Ordering::Relaxed)).then_some(0)
    }

    fn next_input(&mut self) -> Option<Input> {
        None
    }
}

/// The settings from which a test's shards are built.
pub(crate) struct Bench {
    pub shards: usize,
    pub listen: Vec<(Transport, &'static str)>,
    pub transport: transport::Settings,
    pub messages_max: usize,
    /// Whether all listeners use the same port.
    pub share: bool,
    pub resolver: Option<mpsc::Sender<Request>>,
}

impl Default for Bench {
    fn default() -> Self {
        Bench {
            shards: 1,
            listen: vec![(Transport::Udp, "127.0.0.1")],
            transport: transport::Settings::default(),
            messages_max: 1_024,
            share: false,
            resolver: None,
        }
    }
}

/// Running shards, which stop when this is dropped.
pub(crate) struct Running {
    pub handles: Vec<Handle<Echo>>,
    pub stats: Vec<Arc<ShardStats>>,
    pub locals: Vec<(InterfaceId, Transport, SocketAddr)>,
    pub membership: Arc<Membership>,
    threads: Vec<JoinHandle<()>>,
}

impl Bench {
    /// Binds free ports, the same for every shard, and starts the threads.
    pub(crate) fn start(self) -> Running {
        let mut shared_port = None;
        let listeners: Vec<Listener> = self
            .listen
            .iter()
            .map(|(transport, ip)| {
                let ip = ip.parse().unwrap();
                let shared = *shared_port.get_or_insert_with(|| sbc_kit::ports::free(ip).port());
                let local =
                    if self.share { SocketAddr::new(ip, shared) } else { sbc_kit::ports::free(ip) };
                fixtures::listener(*transport, local)
            })
            .collect();
        let plain = fixtures::interface(0, "test", listeners);
        let interface = Interface { media: false, large_by_tcp: true, ..plain };
        let interfaces: Arc<[Interface]> = Arc::from([interface]);
        let pairs: Vec<_> =
            (0..self.shards).map(|_| mailbox_with(1_024, self.messages_max).unwrap()).collect();
        let (handles, mailboxes): (Vec<_>, Vec<_>) = pairs.into_iter().unzip();
        let mut running = Running {
            handles,
            stats: Vec::new(),
            locals: Vec::new(),
            membership: Arc::default(),
            threads: Vec::new(),
        };
        for (index, mailbox) in mailboxes.into_iter().enumerate() {
            let stats = Arc::new(ShardStats::default());
            running.stats.push(Arc::clone(&stats));
            let shard = Shard::new(Parts {
                index,
                machine: Echo { shard: index, ..Echo::default() },
                anchor: Box::new(FakeAnchor::default()),
                node: Box::new(TestNode {
                    resolver: self.resolver.clone(),
                    membership: Arc::clone(&running.membership),
                }),
                mailbox,
                shards: running.handles.clone(),
                interfaces: Arc::clone(&interfaces),
                settings: Settings::default(),
                transport: self.transport.clone(),
                stats,
                seed: 1,
            });
            let shard = shard.unwrap();
            running.locals = shard.locals();
            let run = move || shard.run().unwrap();
            running.threads.push(std::thread::spawn(run));
        }
        running
    }
}

impl Running {
    pub(crate) fn local(&self, transport: Transport) -> SocketAddr {
        self.locals.iter().find(|(_, t, _)| *t == transport).unwrap().2
    }

    /// Runs `f` on the machine of one shard.
    pub(crate) fn ask<T: Send + 'static>(
        &self,
        shard: usize,
        f: impl FnOnce(&mut Echo) -> T + Send + 'static,
    ) -> T {
        let (sender, receiver) = std::sync::mpsc::channel();
        let job = Box::new(move |m: &mut Echo, _: Instant, _: &mut dyn Anchor| {
            sender.send(f(m)).unwrap();
        });
        self.handles[shard].command(Command::Job(job)).unwrap();
        receiver.recv_timeout(PATIENCE).unwrap()
    }

    /// Blocks a shard until the sender is dropped.
    pub(crate) fn hold(&self, shard: usize) -> std::sync::mpsc::Sender<()> {
        let (sender, gate) = std::sync::mpsc::channel();
        let job = Box::new(move |_: &mut Echo, _: Instant, _: &mut dyn Anchor| {
            let _ = gate.recv_timeout(PATIENCE);
        });
        self.handles[shard].command(Command::Job(job)).unwrap();
        sender
    }

    /// Makes a shard send to a target.
    pub(crate) fn send(
        &self,
        shard: usize,
        transport: Transport,
        addr: SocketAddr,
        data: &str,
        token: u64,
    ) {
        self.send_to(shard, Target::new(transport, addr), data, token);
    }

    pub(crate) fn send_to(&self, shard: usize, target: Target, data: &str, token: u64) {
        let dest = Destination::Target { interface: InterfaceId(0), target };
        let data = Bytes::from(data.to_owned());
        let token = Some(SendToken(token));
        self.ask(shard, move |m| {
            m.outputs.push_back(Output::Transmit(Transmit { dest, data, token }));
        });
    }

    /// Makes a shard resolve a name.
    pub(crate) fn resolve(&self, id: u64, query: ResolveQuery) {
        self.ask(0, move |m| {
            m.outputs.push_back(Output::Resolve { id: ResolveId(id), query });
        });
    }

    /// Sums one counter over the shards.
    pub(crate) fn total(&self, f: impl Fn(&ShardStats) -> u64) -> u64 {
        self.stats.iter().map(|s| f(s)).sum()
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        for handle in &self.handles {
            handle.command(Command::Stop).unwrap();
        }
        for thread in self.threads.drain(..) {
            let ended = thread.join();
            if !std::thread::panicking() {
                ended.unwrap();
            }
        }
    }
}

/// Reads until the text ends with `end`.
pub(crate) fn read_until(stream: &mut impl Read, end: &str) -> String {
    let mut text = Vec::new();
    let mut byte = [0];
    while !text.ends_with(end.as_bytes()) {
        stream.read_exact(&mut byte).unwrap();
        text.push(byte[0]);
    }
    String::from_utf8(text).unwrap()
}

/// A request that belongs to shard `to`.
pub(crate) fn options(to: usize) -> String {
    format!("OPTIONS sip:x SIP/2.0\r\nX-To: {to}\r\nContent-Length: 0\r\n\r\n")
}
