//! A small SIP phone controlled by the test: both ends of a call and their media run in one thread,
//! so that the test knows the order of events.
//!
//! It speaks UDP, handles one call at a time and repeats nothing, as the
//! namespaces lose no packets.

use std::cell::Cell;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use sbc_kit::again;
use sbc_kit::dialog::Dialog;
use sbc_kit::message::{cseq, is_final, media_of, response, status};
use sbc_kit::phone::{Phone, Received};

use crate::net::socket_in;

const PATIENCE: Duration = Duration::from_secs(10);

/// A phone: its signalling socket and, during a call, its dialog.
pub struct Agent {
    ns: String,
    sip: Phone,
    name: &'static str,
    /// The destination of its requests.
    peer: SocketAddr,
    dialog: Dialog,
    version: u32,
    /// The last INVITE that it has answered, whose retransmissions may still wait in the socket.
    picked_up: String,
    /// Whether the ACK of that INVITE has yet to come.
    awaits_ack: Cell<bool>,
    patience: Duration,
}

/// A media socket that numbers its packets and reads the numbers of received ones.
pub struct Audio {
    pub socket: UdpSocket,
    /// The address to which the SBC wants the media.
    pub to: SocketAddr,
    ssrc: u32,
    seq: u16,
}

/// The direction of a stream in SDP.
#[derive(Clone, Copy, Debug)]
pub enum Direction {
    Both,
    SendOnly,
    RecvOnly,
}

impl Direction {
    fn attribute(self) -> &'static str {
        match self {
            Direction::Both => "sendrecv",
            Direction::SendOnly => "sendonly",
            Direction::RecvOnly => "recvonly",
        }
    }
}

impl Agent {
    /// A phone at `address` in a namespace, which uses the SBC at `peer`.
    pub fn new(ns: &str, name: &'static str, address: &str, peer: SocketAddr) -> Agent {
        let sip = Phone::new(socket_in(ns, address));
        Agent {
            ns: ns.to_owned(),
            sip,
            name,
            peer,
            dialog: Dialog::default(),
            version: 0,
            picked_up: String::new(),
            awaits_ack: Cell::new(false),
            patience: PATIENCE,
        }
    }

    /// Sets how long it waits for a response or an INVITE, for an SBC on an emulated machine.
    pub fn with_patience(self, patience: Duration) -> Agent {
        Agent { patience, ..self }
    }

    /// SDP for one stream with PCMA.
    pub fn sdp(&mut self, media: SocketAddr, direction: Direction) -> String {
        self.version += 1;
        let family = if media.is_ipv4() { 4 } else { 6 };
        let (ip, port, version) = (media.ip(), media.port(), self.version);
        format!(
            "v=0\r\no=agent 77 {version} IN IP{family} {ip}\r\ns=-\r\nc=IN IP{family} {ip}\r\n\
             t=0 0\r\nm=audio {port} RTP/AVP 8\r\na=rtpmap:8 PCMA/8000\r\na=ptime:20\r\na={}\r\n",
            direction.attribute()
        )
    }

    fn contact(&self) -> String {
        format!("sip:{}@{}", self.name, self.sip.address)
    }

    fn tag(&self) -> String {
        format!("t{}", self.name)
    }

    fn request(&mut self, method: &str, body: &str) {
        self.dialog.seq += u32::from(method != "ACK");
        let via = self.sip.via(&format!("{}{method}{}", self.name, self.dialog.seq));
        let head = self.dialog.request(method, &via).contact(&self.contact());
        self.sip.send(self.peer, &head.sdp(body));
    }

    /// Notes an ACK among the messages that `fits` examines, because waiting for one message drops all others.
    fn noting_ack(&self, fits: impl Fn(&str) -> bool) -> impl Fn(&str) -> bool {
        move |message| {
            if self.awaits_ack.get() && cseq(message) == (cseq(&self.picked_up).0, "ACK") {
                self.awaits_ack.set(false);
            }
            fits(message)
        }
    }

    fn wait(&self, what: &str, limit: Duration, fits: impl Fn(&str) -> bool) -> Received {
        self.sip.wait(what, limit, self.noting_ack(fits))
    }

    /// Waits for a response to its last request whose start line `fits`.
    fn response(&self, method: &str, fits: impl Fn(&str) -> bool) -> String {
        let fits = |message: &str| fits(message) && cseq(message) == (self.dialog.seq, method);
        self.wait(&format!("the response to {method}"), self.patience, fits).0
    }

    /// Registers the phone's name at a domain.
    pub fn register(&mut self, domain: &str) {
        let aor = format!("sip:{}@{domain}", self.name);
        let tag = format!("r{}", self.sip.address.port());
        let first = Dialog::new(&format!("reg-{}", self.name), &aor, &tag, &aor);
        self.dialog = Dialog { target: format!("sip:{domain}"), seq: self.dialog.seq, ..first };
        self.request("REGISTER", "");
        self.response("REGISTER", |message| status(message) == Some(200));
    }

    /// Sends a request outside calls to a user of `domain`, with further headers and a body, and
    /// returns the answer.
    pub fn ask(&mut self, method: &str, user: &str, domain: &str, rest: &str) -> String {
        self.dialog.seq += 1;
        let (name, seq) = (self.name, self.dialog.seq);
        let (more, body) = rest.split_once("\r\n\r\n").unwrap_or((rest, ""));
        let more = if more.is_empty() { String::new() } else { format!("{}\r\n", more.trim_end()) };
        let call_id = format!("{name}-{seq}-{}", self.sip.address.port());
        let [from, to] = [name, user].map(|user| format!("sip:{user}@{domain}"));
        let dialog = Dialog { seq, ..Dialog::new(&call_id, &from, &format!("q{seq}"), &to) };
        let head = dialog.request(method, &self.sip.via(&format!("{name}{seq};rport")));
        self.sip.send(self.peer, &head.contact(&self.contact()).lines(&more).body(body));
        self.response(method, |message| status(message).is_some())
    }

    /// Accepts NOTIFYs until one has all of these texts; returns it.
    pub fn notified(&mut self, wanted: &[&str], within: Duration) -> String {
        let end = Instant::now() + within;
        let mut what = format!("a NOTIFY with {wanted:?}");
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let notify = self.wait(&what, left, |message| message.starts_with("NOTIFY "));
            self.respond(&notify, "200 OK", "");
            if wanted.iter().all(|part| notify.0.contains(part)) {
                return notify.0;
            }
            what = format!("a NOTIFY with {wanted:?} after this one:\n{}", notify.0);
        }
    }

    fn next_invite(&self) -> Received {
        let is_new = |message: &str| message.starts_with("INVITE ") && message != self.picked_up;
        self.wait("an INVITE", self.patience, is_new)
    }

    /// Answers the next INVITE with 180. Returns it and its source, for [`Agent::pick_up`].
    pub fn ring(&mut self) -> Received {
        let invite = self.next_invite();
        self.respond(&invite, "180 Ringing", "");
        invite
    }

    /// Calls `number` with media at `media`. [`Agent::answered`] waits for the answer.
    pub fn invite(&mut self, number: &str, media: SocketAddr) {
        let body = self.sdp(media, Direction::Both);
        self.invite_with(number, &body);
    }

    /// Calls `number` with an offer of the test. [`Agent::answer_to_offer`] waits for the answer.
    pub fn invite_with(&mut self, number: &str, offer: &str) {
        let call_id = format!("{}-{}", self.name, self.sip.address.port());
        let to = format!("sip:{number}@{}", self.peer);
        let first = Dialog::new(&call_id, &self.contact(), &self.tag(), &to);
        self.dialog = Dialog { seq: self.dialog.seq, ..first };
        self.awaits_ack.set(false);
        self.request("INVITE", offer);
    }

    /// Sends a new offer within the call. It first waits for the ACK of an INVITE that it has answered: until
    /// then the SBC may refuse the offer with 491 (RFC 3261 §14.1).
    pub fn reinvite(&mut self, media: SocketAddr, direction: Direction) {
        if self.awaits_ack.get() {
            self.wait("an ACK", self.patience, |_| !self.awaits_ack.get());
        }
        let body = self.sdp(media, direction);
        self.request("INVITE", &body);
    }

    /// Waits for the 200 to our INVITE and sends the ACK; returns the address to
    /// which the SBC wants our media.
    pub fn answered(&mut self) -> SocketAddr {
        media_of(&self.answer_to_offer())
    }

    /// Like [`Agent::answered`], but returns the SDP in the answer.
    pub fn answer_to_offer(&mut self) -> String {
        let answer = self.response("INVITE", is_final);
        assert!(answer.starts_with("SIP/2.0 200"), "{answer}");
        self.dialog.follow(&answer);
        self.request("ACK", "");
        answer.split_once("\r\n\r\n").expect("a body").1.to_owned()
    }

    /// Answers the next INVITE, of a new call or within one; returns the address to which the SBC
    /// wants our media. The ACK comes once the other side has sent its own.
    pub fn answer(&mut self, media: SocketAddr, direction: Direction) -> SocketAddr {
        let invite = self.next_invite();
        self.pick_up(invite, media, direction)
    }

    /// Like [`Agent::answer`], for an INVITE that has come already.
    pub fn pick_up(
        &mut self,
        invite: Received,
        media: SocketAddr,
        direction: Direction,
    ) -> SocketAddr {
        self.dialog = Dialog { seq: self.dialog.seq, ..Dialog::of_callee(&invite.0, &self.tag()) };
        // Another node may have taken over the call.
        self.peer = invite.1;
        let body = self.sdp(media, direction);
        self.respond(&invite, "200 OK", &body);
        self.picked_up = invite.0;
        self.awaits_ack.set(true);
        media_of(&self.picked_up)
    }

    fn respond(&self, (request, from): &Received, status: &str, body: &str) {
        let head = response(request, status, &self.tag()).copy(request, &["Record-Route"]);
        self.sip.send(from, &head.contact(&self.contact()).sdp(body));
    }

    /// Hangs up and waits for the answer.
    pub fn bye(&mut self) {
        self.request("BYE", "");
        self.response("BYE", |message| status(message) == Some(200));
    }

    /// Like [`Agent::answer`], for a re-INVITE that may not come. Drops all other messages.
    pub fn answer_refresh(&mut self, media: SocketAddr, within: Duration) {
        let is_new = |message: &str| message.starts_with("INVITE ") && message != self.picked_up;
        let invite = self.sip.find(within, self.noting_ack(is_new));
        if let Some(invite) = invite {
            self.pick_up(invite, media, Direction::Both);
        }
    }

    /// Answers the BYE of the other side.
    pub fn gone(&mut self, within: Duration) {
        self.respond(&self.sip.expect("BYE ", within), "200 OK", "");
    }

    /// A media socket in the phone's namespace. `to` is set once the SBC has named its address.
    pub fn audio(&self, address: &str) -> Audio {
        Audio::new(&self.ns, address)
    }
}

impl Audio {
    pub fn new(ns: &str, address: &str) -> Audio {
        let socket = socket_in(ns, address);
        socket.set_read_timeout(Some(Duration::from_secs(2))).expect("timeout");
        let to = SocketAddr::from(([0, 0, 0, 0], 0));
        Audio { socket, to, ssrc: u32::from_be_bytes([7, 7, 0, 1]), seq: 0 }
    }

    pub fn address(&self) -> SocketAddr {
        self.socket.local_addr().expect("bound")
    }

    /// The SSRC of its packets.
    pub fn ssrc(&self) -> u32 {
        self.ssrc
    }

    /// Sends the next packet; returns its sequence number.
    pub fn send(&mut self) -> u16 {
        self.seq = self.seq.wrapping_add(1);
        let mut packet = vec![0x80, 8];
        packet.extend(self.seq.to_be_bytes());
        packet.extend((u32::from(self.seq) * 160).to_be_bytes());
        packet.extend(self.ssrc.to_be_bytes());
        packet.resize(172, 0xd5);
        self.socket.send_to(&packet, self.to).expect("send");
        self.seq
    }

    /// Receives the next packet; returns its sequence number, or `None` after the socket's timeout.
    pub fn receive(&self) -> Option<u16> {
        let mut data = [0; 2048];
        let (length, _) = again(|| self.socket.recv_from(&mut data)).ok()?;
        assert_eq!(length, 172, "a packet of other length");
        Some(u16::from_be_bytes([data[2], data[3]]))
    }

    /// Like [`Audio::receive`], for a packet that must come: it outlasts a stall of the relay.
    pub fn wait(&self) -> Option<u16> {
        let end = Instant::now() + PATIENCE;
        loop {
            let got = self.receive();
            if got.is_some() || Instant::now() >= end {
                return got;
            }
        }
    }

    /// Reads all waiting packets; returns their sequence numbers.
    pub fn drain(&self) -> Vec<u16> {
        self.socket.set_nonblocking(true).expect("non-blocking");
        let got = std::iter::from_fn(|| self.receive()).collect();
        self.socket.set_nonblocking(false).expect("blocking");
        got
    }
}
