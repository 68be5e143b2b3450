//! The gateways of several nodes on virtual time, between a core and a server that the tests play.

mod connection;
mod messages;
mod presence;
mod stream;

use std::mem::take;
use std::time::{Duration, Instant};

use sbc_contract::WallClock;
use sbc_contract::net::InterfaceId;
use sbc_contract::sip::{self, HeaderName, Limits, Message, parse, validate};
use sbc_runtime::ports::{Origin, flow_of};
use sbc_stream::ConnectionEvent;
use sbc_table::{Memory, NodeMembership, RowUpdates};

use crate::contract::{Input, Output, Status, Turn};
use crate::fuzz::{GREETING, config};
use crate::gateway::Gateway;
use crate::reader::{Reader, StreamPart};
use crate::xml::Element;

const JULIET: &str = "juliet*chat.example";
/// The header by which the core names the user 10.
const OF_USER: &str = "Return-Path: phones:10:10%40office.example\r\n";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Server {
    Up,
    Down,
    /// It takes connections, and answers nothing.
    Silent,
}

struct Node {
    gateway: Gateway,
    updates: RowUpdates,
    inputs: Vec<Input>,
    has_lease: bool,
    is_draining: bool,
    /// The server's side of its connection.
    stream: Option<Reader>,
}

struct World {
    began: Instant,
    now_ms: u64,
    rows: Memory,
    /// `None` once it is killed.
    nodes: Vec<Option<Node>>,
    server: Server,
    /// The stanzas that the server has got, and the messages that the core of each node has.
    stanzas: Vec<Element>,
    sip: Vec<(usize, Message)>,
    requests: u32,
}

impl World {
    /// The first node gets the connection, if the server is up.
    fn new(count: u64, server: Server) -> World {
        let began = Instant::now();
        let node = |id| Node {
            gateway: Gateway::new(config(), id, began, id),
            updates: RowUpdates::default(),
            inputs: Vec::new(),
            has_lease: true,
            is_draining: false,
            stream: None,
        };
        let mut world = World {
            began,
            now_ms: 0,
            rows: Memory::default(),
            nodes: (0..count).map(node).map(Some).collect(),
            server,
            stanzas: Vec::new(),
            sip: Vec::new(),
            requests: 0,
        };
        world.settle();
        world
    }

    fn node(&mut self, index: usize) -> &mut Node {
        self.nodes[index].as_mut().unwrap()
    }

    fn status(&mut self, index: usize) -> Status {
        self.node(index).gateway.status()
    }

    fn connected(&self) -> Vec<usize> {
        let is_connected = |node: &Node| node.gateway.status().is_connected;
        (0..self.nodes.len())
            .filter(|at| self.nodes[*at].as_ref().is_some_and(is_connected))
            .collect()
    }

    fn kill(&mut self, index: usize) {
        self.nodes[index] = None;
        self.settle();
    }

    fn count_rows(&self, prefix: &str) -> usize {
        self.rows.rows().filter(|(name, _)| name.starts_with(prefix)).count()
    }

    /// Lets time pass. The nodes get a turn only at their deadlines.
    fn pass_ms(&mut self, ms: u64) {
        let end_ms = self.now_ms + ms;
        while self.now_ms < end_ms {
            let next = self.nodes.iter().flatten().filter_map(|it| it.gateway.deadline()).min();
            let next_ms = next.map(|at| u64::try_from((at - self.began).as_millis()).unwrap());
            self.now_ms = next_ms.unwrap_or(end_ms).clamp(self.now_ms + 1, end_ms);
            self.settle();
        }
    }

    fn settle(&mut self) {
        for _ in 0..100 {
            self.spread(None);
            for index in 0..self.nodes.len() {
                self.turn(index);
            }
            if self.nodes.iter().flatten().all(|it| it.inputs.is_empty() && it.updates.is_empty()) {
                return;
            }
        }
        panic!("the nodes do not come to rest");
    }

    /// Gives the changes of the rows to all nodes, and the end of a write to its writer.
    fn spread(&mut self, writer: Option<usize>) {
        let updates = self.rows.updates(self.now_ms);
        for node in self.nodes.iter_mut().flatten() {
            node.updates.changes.extend(updates.changes.clone());
        }
        if let Some(writer) = writer {
            self.node(writer).updates.written.extend(updates.written);
        }
    }

    fn turn(&mut self, index: usize) {
        let live = (0..).zip(&self.nodes).filter(|(_, node)| node.is_some());
        let live_nodes = live.map(|(id, _)| id).collect();
        let now = WallClock::new(self.began + Duration::from_millis(self.now_ms), self.now_ms);
        let Some(node) = &mut self.nodes[index] else { return };
        let membership = &NodeMembership { has_lease: node.has_lease, live_nodes };
        let turn = Turn {
            now,
            membership,
            is_draining: node.is_draining,
            updates: &take(&mut node.updates),
        };
        node.gateway.handle(&turn, take(&mut node.inputs));
        while let Some(output) = self.node(index).gateway.poll() {
            self.carry_out(index, output);
        }
    }

    fn carry_out(&mut self, index: usize, output: Output) {
        let data = match output {
            Output::Write(write) if !self.node(index).has_lease => {
                return self.node(index).updates.written.push((write.name, false));
            }
            Output::Write(write) => {
                assert!(write.name.len() <= 128, "the log refuses {}", write.name);
                self.rows.write(self.now_ms, write);
                return self.spread(Some(index));
            }
            Output::Connect => return self.accept(index),
            Output::Close => return self.node(index).stream = None,
            Output::Send(data) => return self.read(index, &data),
            Output::Response(_, data) => data,
            Output::Request(request) => request.encode(config().peer, &request.tag),
        };
        let message = parse(data, &Limits::default()).unwrap();
        assert!(validate(&message).is_ok(), "{message:?}");
        self.sip.push((index, message));
    }

    fn accept(&mut self, index: usize) {
        let events = match self.server {
            Server::Down => vec![ConnectionEvent::Closed("refused".to_owned())],
            Server::Silent => vec![ConnectionEvent::Connected],
            Server::Up => {
                vec![ConnectionEvent::Connected, ConnectionEvent::Received(GREETING.into())]
            }
        };
        self.node(index).stream = Some(Reader::new());
        self.node(index).inputs.extend(events.into_iter().map(Input::Connection));
    }

    fn read(&mut self, index: usize, mut data: &[u8]) {
        while let Some(part) = self.node(index).stream.as_mut().unwrap().read(&mut data).unwrap() {
            let StreamPart::Stanza(stanza) = part else { continue };
            if stanza.name == "handshake" {
                assert_eq!(stanza.text, "3ca4ebcf5bfc32173bd880cb93abca93cee28925");
            } else if stanza.attribute("to") != config().component {
                self.stanzas.push(stanza);
            } else if self.server == Server::Up {
                let back = ConnectionEvent::Received(stanza.to_string().into());
                self.node(index).inputs.push(Input::Connection(back));
            }
        }
    }

    fn server_sends(&mut self, stanzas: &str) {
        let event = ConnectionEvent::Received(stanzas.to_owned().into());
        self.node(self.connected()[0]).inputs.push(Input::Connection(event));
        self.settle();
    }

    /// A presence of Juliet for the user 10. `from` follows her bare address.
    fn juliet_sends(&mut self, from: &str, attributes: &str, content: &str) {
        self.server_sends(&format!(
            "<presence from='juliet@chat.example{from}' to='10@sip.example' {attributes}>{content}</presence>"
        ));
    }

    fn core_sends(&mut self, index: usize, message: impl Into<bytes::Bytes>) {
        let origin = Origin { shard: 0, flow: flow_of(InterfaceId(0), config().peer) };
        self.node(index).inputs.push(Input::Sip(origin, message.into()));
        self.settle();
    }

    /// A request with a branch of its own, from the caller ID of the user 10. `rest` begins with a header.
    fn request(&mut self, method: &str, user: &str, to_tag: &str, rest: &str) -> String {
        self.requests += 1;
        let number = self.requests;
        let to_tag = if to_tag.is_empty() { String::new() } else { format!(";tag={to_tag}") };
        format!(
            "{method} sip:{user}@127.130.0.1 SIP/2.0\r\nVia: SIP/2.0/UDP core;branch=z9hG4bK{number}\r\n\
             From: <sip:+4930555@core>;tag=core\r\nTo: <sip:{user}@127.130.0.1>{to_tag}\r\nCall-ID: call\r\n\
             CSeq: {number} {method}\r\n{rest}"
        )
    }

    fn respond(&mut self, (index, request): &(usize, Message), status: u16, expires_s: u32) {
        let mut response = sip::response(request, status, "", Some("core"), None);
        response.header(HeaderName::Expires, expires_s);
        self.core_sends(*index, response.finish());
    }

    fn take_stanzas(&mut self) -> Vec<String> {
        take(&mut self.stanzas).iter().map(|it| it.to_string().replace('"', "'")).collect()
    }

    /// The one message that a core has got since the last call.
    #[track_caller]
    fn take_sip(&mut self) -> (usize, Message) {
        assert_eq!(self.sip.len(), 1, "{:?}", self.sip);
        self.sip.remove(0)
    }

    #[track_caller]
    fn take_status(&mut self) -> u16 {
        self.take_sip().1.status().unwrap()
    }
}

fn body(message: &Message) -> &str {
    str::from_utf8(message.body()).unwrap()
}

fn plain(text: &str) -> String {
    format!("{OF_USER}Content-Type: text/plain\r\n\r\n{text}")
}

fn error(condition: &str) -> String {
    format!(
        "<error type='cancel'><{condition} xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></error>"
    )
}
