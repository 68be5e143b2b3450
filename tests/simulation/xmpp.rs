//! An XMPP server, a carrier that sends it messages, and the checks that one node uses the connection and
//! that every accepted message is delivered.
//!
//! The server accepts each component and never closes an old connection, so only the nodes keep each other out.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use sbc_stream::ConnectionEvent;
use sbc_xmpp::{Connect, ConnectionId};
use tokio::sync::mpsc;

use crate::clock::{Dice, ms, now};
use crate::message::Message;
use crate::network::{self, GROUPS, OUTSIDE, SIP_PORT};
use crate::plan::{Plan, READY};
use crate::report::{Kind, Mark};
use crate::sockets;
use crate::story::tell;
use crate::transactions::Transactions;
use crate::world::{Party, World};

const MESSAGES: usize = 24;
/// The time until the server answers a ping. A fault can strike between a message and its confirmation.
const PONG_AFTER: Duration = ms(60);

pub(crate) const ROUTE: &str = r#", { ruri = "juliet", methods = ["MESSAGE"], target = "chat" }"#;
pub(crate) const TRUNK: &str = "[[trunk]]\nname = \"chat\"\nxmpp = { server = \"10.9.0.2:5347\", \
    component = \"sip.example.com\", secret = \"simulated\", domains = \"example.com\" }\n";

thread_local! {
    /// The server of this thread's run.
    static SERVER: RefCell<Server> = RefCell::default();
}

#[derive(Default)]
struct Server {
    /// The machine of each connection that has completed its handshake, the newest last.
    accepted: Vec<usize>,
    /// The indexes of the accepted connections that are open.
    open: BTreeSet<usize>,
    /// The body of each message that has arrived.
    delivered: Vec<String>,
    /// The machines that have sent a message after another connection had replaced theirs.
    intruders: Vec<usize>,
}

/// The server's side of a connection.
struct Connection {
    machine: usize,
    /// Its index in [`Server::accepted`], after the handshake.
    index: std::cell::Cell<Option<usize>>,
    id: ConnectionId,
    events: mpsc::Sender<(ConnectionId, ConnectionEvent)>,
}

pub(crate) const CONNECT: Connect = |_, id, events| {
    events.try_send((id, ConnectionEvent::Connected)).expect("the queue has room");
    let machine = sockets::with(|sockets| sockets.machine);
    let connection = Connection { machine, index: None.into(), id, events };
    Box::new(move |data| {
        connection.receive(std::str::from_utf8(&data).expect("the gateway sends text"));
        None
    })
};

impl Connection {
    /// The gateway sends whole stanzas.
    fn receive(&self, xml: &str) {
        if xml.starts_with("<stream:stream") {
            let header = "<stream:stream id='1' xmlns='jabber:component:accept' \
                          xmlns:stream='http://etherx.jabber.org/streams'>";
            self.send(Duration::ZERO, header.to_owned());
        } else if xml.starts_with("<handshake") {
            tell(None, format!("the XMPP server accepts n{}", self.machine + 1));
            SERVER.with_borrow_mut(|server| {
                self.index.set(Some(server.accepted.len()));
                server.open.insert(server.accepted.len());
                server.accepted.push(self.machine);
            });
            self.send(Duration::ZERO, "<handshake/>".to_owned());
        }
        for (_, rest) in xml.match_indices("<body>").map(|(at, tag)| xml.split_at(at + tag.len())) {
            let body = rest.split('<').next().unwrap_or_default();
            tell(None, format!("the XMPP server gets {body} from n{}", self.machine + 1));
            SERVER.with_borrow_mut(|server| {
                server.delivered.push(body.to_owned());
                if self.index.get() != server.accepted.len().checked_sub(1) {
                    server.intruders.push(self.machine);
                }
            });
        }
        // Each query is a ping: to the recipient of a message, or to the component itself.
        for iq in xml.split("<iq").skip(1) {
            let [id, from, to] = ["id", "from", "to"].map(|name| attribute(iq, name));
            self.send(PONG_AFTER, format!("<iq type='result' id='{id}' from='{to}' to='{from}'/>"));
        }
    }

    fn send(&self, delay: Duration, xml: String) {
        let events = self.events.clone();
        let event = (self.id, ConnectionEvent::Received(xml.into()));
        tokio::spawn(async move {
            tokio::time::sleep(delay).await;
            // The process may have ended.
            let _ = events.send(event).await;
        });
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        if let Some(index) = self.index.get() {
            SERVER.with_borrow_mut(|server| server.open.remove(&index));
        }
    }
}

fn attribute<'x>(xml: &'x str, name: &str) -> &'x str {
    let (_, rest) = xml.split_once(&format!(" {name}=")).expect("a complete ping");
    rest.split(['\'', '"']).nth(1).unwrap_or_default()
}

/// The carrier, which sends each message once, to any address of the SBC.
pub(crate) struct Sender {
    /// The times and the addresses of the messages that it has yet to send.
    planned: Vec<(Duration, IpAddr)>,
    transactions: Transactions,
    sent: usize,
    /// The final status of each message, by its name, which is its Call-ID and its body.
    statuses: Vec<(String, u16)>,
}

impl Sender {
    pub(crate) fn new(plan: &Plan, mut dice: Dice) -> Sender {
        let mut planned = Vec::new();
        for _ in 0..if plan.has_xmpp { MESSAGES } else { 0 } {
            // Many messages are under way when a fault begins.
            let within_ms = dice.pick(&[150, 3_000]);
            let at = dice.pick(&plan.episodes).begins - ms(120) + dice.ms(0..within_ms);
            planned.push((at.max(READY), plan.entry(dice.pick(&GROUPS))));
        }
        Sender { planned, transactions: Transactions::default(), sent: 0, statuses: Vec::new() }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.planned.is_empty() && self.transactions.is_idle()
    }

    fn send(&mut self, sbc: IpAddr) {
        self.sent += 1;
        let name = format!("message{}", self.sent);
        let carrier = network::peer(OUTSIDE);
        let uri = format!("sip:juliet*example.com@{sbc}");
        let request = Message::request("MESSAGE", &uri)
            .with("Via", format_args!("SIP/2.0/UDP {carrier}:{SIP_PORT};branch=z9hG4bK-{name}"))
            .with("Max-Forwards", 70)
            .with("From", format_args!("<sip:romeo@{carrier}>;tag={name}"))
            .with("To", format_args!("<{uri}>"))
            .with("Call-ID", &name)
            .with("CSeq", "1 MESSAGE");
        self.transactions.request(request.with_body("text/plain", name));
    }
}

impl World {
    pub(crate) fn reach_sender(&mut self, response: &Message) {
        if let Some(status @ 200..) = response.status()
            && self.sender.transactions.take_response(response).is_some()
        {
            self.sender.statuses.push((response.value("Call-ID").to_owned(), status));
        }
    }

    pub(crate) fn advance_sender(&mut self) {
        let sender = &mut self.sender;
        sender.transactions.tick();
        for (_, sbc) in Vec::from_iter(sender.planned.extract_if(.., |(at, _)| *at <= now())) {
            sender.send(sbc);
        }
        let deadline =
            sender.planned.iter().map(|(at, _)| *at).chain(sender.transactions.deadline()).min();
        let address = SocketAddr::new(network::peer(OUTSIDE), SIP_PORT);
        for message in std::mem::take(&mut sender.transactions.sent) {
            self.send_datagram(None, (message.value("Call-ID"), address), &message);
        }
        self.wake(Party::Sender, deadline);
    }

    /// Whether the server has one connection, as it must once the cluster is whole again.
    pub(crate) fn has_one_xmpp_connection(&self) -> bool {
        SERVER.with_borrow(|server| server.open.len() == 1)
    }

    /// Sends one more message, which the whole cluster must accept.
    pub(crate) fn send_last_message(&mut self) {
        if self.plan.has_xmpp {
            self.sender.send(self.plan.entry(1));
            self.advance_sender();
        }
    }

    pub(crate) fn check_messages(&mut self) {
        if !self.plan.has_xmpp {
            return;
        }
        let Server { accepted, delivered, intruders, .. } = SERVER.take();
        for machine in intruders {
            let text = format!("n{} sends a message after another node has connected", machine + 1);
            self.report.violation(Kind::TwoConnections, None, &text);
        }
        if accepted.windows(2).any(|pair| pair[0] != pair[1]) {
            self.report.mark(Mark::XmppTakeover);
        }
        for (name, status) in &self.sender.statuses {
            match (status, delivered.iter().filter(|body| *body == name).count()) {
                (200, 0) => {
                    let text = format!("{name} is accepted, and never delivered");
                    self.report.violation(Kind::MessageLost, None, &text);
                }
                (200, 1) => self.report.mark(Mark::MessageDelivered),
                (200, _) => self.report.mark(Mark::MessageRepeated),
                _ => self.report.mark(Mark::MessageRefused),
            }
        }
        if !self.sender.statuses.contains(&(format!("message{}", self.sender.sent), 200)) {
            self.report.violation(Kind::MessageLost, None, "the whole cluster accepts no message");
        }
    }
}
