//! The network between the SBC and its peers. It carries their SIP messages, and enters them in the story.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::call::{CALLER, Call, Protection};
use crate::clock::{ms, now};
use crate::connections::{LATENCY, Received};
use crate::message::Message;
use crate::network::{Frame, Payload, SIP_PORT};
use crate::report::Mark;
use crate::sockets;
use crate::story::tell;
use crate::world::{Event, Party, World};

/// The time after a message is first sent in which the network may lose it. Faults may take all copies
/// until then, and no SBC can answer a request that it never gets.
const LOST_WITHIN: Duration = ms(15_000);

impl World {
    /// Sends the packets that a machine has just sent.
    pub(crate) fn send_frames(&mut self, node: usize) {
        for frame in sockets::with(|sockets| sockets.take_sent()) {
            match &frame.payload {
                Payload::Datagram(data) => {
                    let [message] = &read(data)[..] else { panic!("a datagram has one message") };
                    let (call, text) = self.leave_sbc(node, message);
                    if self.ailments.is_offline(node) {
                        tell(call, text + " (no link)");
                    } else {
                        self.travel(call, text, Event::ToPeer(frame));
                    }
                    continue;
                }
                Payload::Data(data) => {
                    for message in read(data) {
                        let (call, text) = self.leave_sbc(node, &message);
                        tell(call, text + " (TCP)");
                    }
                }
                Payload::End => {
                    tell(
                        None,
                        format!("n{} ends the connection {} - {}", node + 1, frame.from, frame.to),
                    );
                }
                Payload::Open | Payload::Accept => {}
            }
            self.schedule(now() + LATENCY, Event::ToPeer(frame));
        }
    }

    /// Returns the call of a message, and its line in the story.
    fn leave_sbc(&mut self, node: usize, message: &Message) -> (Option<usize>, String) {
        let mut hasher = DefaultHasher::new();
        (self.report.fingerprint, message.to_string()).hash(&mut hasher);
        self.report.fingerprint = hasher.finish();
        let call_id = message.value("Call-ID");
        let found = self.phone_of(message);
        if let Some((call, CALLER)) = found
            && self.calls[call].protection == Protection::Unanswered
            && (message.status(), message.method()) == (Some(200), "INVITE")
        {
            let record = self.nodes.iter().find_map(|node| node.process()?.committed_call(call_id));
            let callee = record.map(|record| record.b.dialog.call_id);
            self.calls[call].note_answer(callee.as_deref());
            self.report.mark(if callee.is_some() {
                Mark::ProtectedCall
            } else {
                Mark::UnprotectedCall
            });
        }
        self.note_for_queue(message);
        let of_centre = self.centre.name_of(call_id);
        let name = match found {
            Some((call, phone)) => &self.calls[call].phones[phone].name,
            None if matches!(message.method(), "REGISTER" | "MESSAGE") => call_id,
            None if self.plan.has_shared_line => call_id,
            None => of_centre.as_deref().unwrap_or("pbx"),
        };
        let call = found.map(|(call, _)| call).or(Call::number_in(message));
        (call, format!("{name} <- n{}  {}", node + 1, title(message)))
    }

    /// Puts a datagram on the network, which may lose it or let the next one overtake it.
    fn travel(&mut self, call: Option<usize>, text: String, arrival: Event) {
        let is_late = self.plan.loss_percent > 0 && self.is_late(&text);
        if now() < self.plan.losses_end() && self.dice.percent(self.plan.loss_percent) && !is_late {
            self.centre.note_loss(&text);
            return tell(call, text + " (lost)");
        }
        tell(call, text);
        let takes = if self.plan.loss_percent == 0 { ms(2) } else { self.dice.ms(1..8) };
        self.schedule(now() + takes, arrival);
    }

    /// Whether a datagram is one of the last retransmissions of its message.
    fn is_late(&mut self, text: &str) -> bool {
        now() >= *self.first_sent.entry(text.to_owned()).or_insert_with(now) + LOST_WITHIN
    }

    pub(crate) fn reach_sbc(&mut self, frame: Frame) {
        let address = frame.to.ip();
        let holder = self.holder_of(address).filter(|node| !self.is_misdirected(address, *node));
        if let Some(node) = holder.filter(|node| !self.ailments.is_offline(*node)) {
            sockets::with(|sockets| sockets.deliver(node, frame));
            self.send_frames(node);
            self.turn(node);
        }
    }

    pub(crate) fn send_segments(&mut self) {
        let answers = |address| self.nodes.iter().any(|node| node.kernel.answers(address));
        for frame in self.connections.take_due(answers) {
            self.reach_sbc(frame);
        }
        self.wake(Party::Connections, self.connections.deadline());
    }

    pub(crate) fn reach_peer(&mut self, frame: Frame) {
        let received = match frame.payload {
            Payload::Datagram(data) => Received::Data(data),
            Payload::Open | Payload::Accept | Payload::Data(_) | Payload::End => {
                self.connections.receive(frame)
            }
        };
        match received {
            Received::Nothing => {}
            Received::Data(data) => {
                read(&data).iter().for_each(|message| self.reach_phone(message))
            }
            Received::End(sbc) => {
                for call in 0..self.calls.len() {
                    if self.plan.entry(self.calls[call].group) == sbc {
                        self.calls[call].lose_connection(&mut self.report);
                        self.advance(call);
                    }
                }
            }
        }
        self.wake(Party::Connections, self.connections.deadline());
    }

    fn phone_of(&self, message: &Message) -> Option<(usize, usize)> {
        let call_id = message.value("Call-ID");
        self.calls.iter().find_map(|call| {
            Some((call.number, call.phones.iter().position(|phone| phone.call_id == call_id)?))
        })
    }

    fn reach_phone(&mut self, message: &Message) {
        let call_id = message.value("Call-ID");
        if let Some((call, phone)) = self.phone_of(message) {
            self.calls[call].phones[phone].receive(message);
            self.advance(call);
        } else if let Some(number) = self.registrants.iter().position(|it| it.name == call_id) {
            self.registrants[number].receive(message, &mut self.report);
            self.advance_registrant(number);
        } else if let Some(call) = Call::number_in(message).filter(|_| message.method() == "INVITE")
        {
            self.calls[call].ring(message);
            self.advance(call);
        } else if self.plan.has_shared_line {
            self.reach_shared_line(message);
        } else if self.plan.has_xmpp {
            self.reach_sender(message);
        } else {
            self.reach_centre(message);
        }
    }

    /// Lets the users and phones of a call act, and sends what they have sent.
    pub(crate) fn advance(&mut self, call: usize) {
        self.calls[call].advance(&mut self.report);
        for index in 0..self.calls[call].phones.len() {
            for message in std::mem::take(&mut self.calls[call].phones[index].transactions.sent) {
                let phone = &self.calls[call].phones[index];
                if phone.transactions.is_reliable {
                    tell(Some(call), line(&phone.name, &message) + " (TCP)");
                    self.connections.send(destination(&message), message.to_string().into());
                    self.wake(Party::Connections, self.connections.deadline());
                } else {
                    self.send_datagram(Some(call), (&phone.name.clone(), phone.address), &message);
                }
            }
        }
        self.wake(Party::Call(call), self.calls[call].deadline());
    }

    /// A phone with this name and address sends a message by UDP.
    pub(crate) fn send_datagram(
        &mut self,
        call: Option<usize>,
        (name, from): (&str, SocketAddr),
        message: &Message,
    ) {
        self.travel(call, line(name, message), datagram(from, destination(message), message));
    }

    /// The same for a message whose Request-URI has a domain instead of the SBC's address.
    pub(crate) fn send_datagram_to(
        &mut self,
        sbc: IpAddr,
        (name, from): (&str, SocketAddr),
        message: &Message,
    ) {
        self.travel(
            None,
            format!("{name} -> {sbc}  {}", title(message)),
            datagram(from, sbc, message),
        );
    }

    pub(crate) fn advance_registrant(&mut self, number: usize) {
        self.registrants[number].advance();
        for message in std::mem::take(&mut self.registrants[number].transactions.sent) {
            let phone = &self.registrants[number];
            self.send_datagram_to(phone.sbc(), (&phone.name.clone(), phone.address), &message);
        }
        self.wake(Party::Registrant(number), self.registrants[number].deadline());
    }
}

/// The line in the story for a message of a phone.
fn line(name: &str, message: &Message) -> String {
    format!("{name} -> {}  {}", destination(message), title(message))
}

fn datagram(from: SocketAddr, sbc: IpAddr, message: &Message) -> Event {
    let to = SocketAddr::new(sbc, SIP_PORT);
    Event::ToSbc(Frame { from, to, payload: Payload::Datagram(message.to_string().into()) })
}

/// The host of the Request-URI, or of the Via of a response.
fn destination(message: &Message) -> IpAddr {
    let place = if message.status().is_some() { message.value("Via") } else { message.uri() };
    let mut parts = place.split([' ', ':', '@', ';']);
    parts.find_map(|part| part.parse().ok()).unwrap_or_else(|| panic!("{place} has no address"))
}

/// The messages in a datagram or a segment. The answer to a keepalive is none.
fn read(data: &[u8]) -> Vec<Message> {
    let mut text = std::str::from_utf8(data).expect("the SBC sends text").trim_start();
    let mut messages = Vec::new();
    while let Some((head, _)) = text.split_once("\r\n\r\n") {
        let length =
            head.lines().find_map(|line| line.strip_prefix("Content-Length: ")?.parse().ok());
        let length: usize = length.expect("the SBC sends Content-Length");
        let (message, rest) = text.split_at(head.len() + "\r\n\r\n".len() + length);
        messages.push(Message::read(message).expect("the SBC sends SIP"));
        text = rest.trim_start();
    }
    assert_eq!(text, "", "the SBC sends whole messages");
    messages
}

/// A message as the story shows it: with the direction of its SDP, the status that it reports, or its expiry.
fn title(message: &Message) -> String {
    let is_telling = |line: &&str| {
        ["a=send", "a=recv", "a=inactive", "SIP/2.0"].iter().any(|start| line.starts_with(start))
    };
    let detail = message.body.lines().find(is_telling).or(message.header("Reason"));
    format!("{} {}", message.title(), detail.or(message.header("Expires")).unwrap_or_default())
}
