//! A small SIP phone controlled by the test: both ends of a call and their media run in one thread,
//! so that the test knows the order of events.
//!
//! It speaks UDP, handles one call at a time and repeats nothing, as the
//! namespaces lose no packets.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use crate::net::{again, socket_in};

const PATIENCE: Duration = Duration::from_secs(10);

/// A phone: its signalling socket and, during a call, its dialog.
pub struct Agent {
    ns: String,
    sip: UdpSocket,
    name: &'static str,
    /// The destination of its requests.
    peer: SocketAddr,
    call_id: String,
    /// From and To of its own requests.
    local: String,
    remote: String,
    target: String,
    seq: u32,
    version: u32,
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

/// The value of the first header with that name.
fn header<'a>(message: &'a str, name: &str) -> &'a str {
    let of_name = |line: &&str| {
        line.split_once(':').is_some_and(|(n, _)| n.trim().eq_ignore_ascii_case(name))
    };
    let line = message.lines().find(of_name);
    let line = line.unwrap_or_else(|| panic!("no {name} in:\n{message}"));
    line.split_once(':').expect("a header").1.trim()
}

/// The address of the first stream in an SDP.
pub fn media_of(message: &str) -> SocketAddr {
    let after = |prefix: &str| {
        let line = message.lines().find_map(|line| line.strip_prefix(prefix));
        line.unwrap_or_else(|| panic!("no {prefix} in:\n{message}"))
    };
    let ip: IpAddr =
        after("c=IN IP").split_once(' ').expect("a family").1.trim().parse().expect("ip");
    let port = after("m=audio ").split(' ').next().expect("a port").parse().expect("a port");
    SocketAddr::new(ip, port)
}

impl Agent {
    /// A phone at `address` in a namespace, which uses the SBC at `peer`.
    pub fn new(ns: &str, name: &'static str, address: &str, peer: SocketAddr) -> Agent {
        let sip = socket_in(ns, address);
        sip.set_read_timeout(Some(Duration::from_millis(200))).expect("timeout");
        Agent {
            ns: ns.to_owned(),
            sip,
            name,
            peer,
            call_id: String::new(),
            local: String::new(),
            remote: String::new(),
            target: String::new(),
            seq: 0,
            version: 0,
        }
    }

    fn at(&self) -> SocketAddr {
        self.sip.local_addr().expect("bound")
    }

    fn send(&self, text: &str, to: SocketAddr) {
        self.sip.send_to(text.as_bytes(), to).expect("send");
    }

    /// Waits for the next message that `fits`; skips all others (100, 180, repetitions).
    fn wait(&self, what: &str, fits: impl Fn(&str) -> bool) -> (String, SocketAddr) {
        let end = Instant::now() + PATIENCE;
        let mut last = String::new();
        while Instant::now() < end {
            let mut data = [0; 8192];
            let Ok((length, from)) = self.sip.recv_from(&mut data) else { continue };
            let text = String::from_utf8_lossy(&data[..length]).into_owned();
            if fits(&text) {
                return (text, from);
            }
            last = text;
        }
        panic!("{} waited in vain for {what}; the last other message:\n{last}", self.name)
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

    fn request(&mut self, method: &str, body: &str) {
        if method != "ACK" {
            self.seq += 1;
        }
        let (at, seq) = (self.at(), self.seq);
        let kind = if body.is_empty() { "" } else { "Content-Type: application/sdp\r\n" };
        let text = format!(
            "{method} {} SIP/2.0\r\nVia: SIP/2.0/UDP {at};branch=z9hG4bK{}{method}{seq}\r\n\
             From: {}\r\nTo: {}\r\nCall-ID: {}\r\nCSeq: {seq} {method}\r\n\
             Contact: <sip:{}@{at}>\r\nMax-Forwards: 70\r\n{kind}Content-Length: {}\r\n\r\n{body}",
            self.target,
            self.name,
            self.local,
            self.remote,
            self.call_id,
            self.name,
            body.len()
        );
        self.send(&text, self.peer);
    }

    /// Registers the phone's name at a domain.
    pub fn register(&mut self, domain: &str) {
        let at = self.at();
        self.call_id = format!("reg-{}", self.name);
        self.local = format!("<sip:{}@{domain}>;tag=r{}", self.name, at.port());
        self.remote = format!("<sip:{}@{domain}>", self.name);
        self.target = format!("sip:{domain}");
        self.request("REGISTER", "");
        let seq = format!("{} REGISTER", self.seq);
        self.wait("the answer to REGISTER", |m| {
            m.starts_with("SIP/2.0 200") && header(m, "CSeq") == seq
        });
    }

    /// Sends a request outside calls to a user of `domain`, with further headers and a body, and
    /// returns the answer.
    pub fn ask(&mut self, method: &str, user: &str, domain: &str, rest: &str) -> String {
        self.seq += 1;
        let (at, seq, name) = (self.at(), self.seq, self.name);
        let (head, body) = rest.split_once("\r\n\r\n").unwrap_or((rest, ""));
        let head = if head.is_empty() { String::new() } else { format!("{}\r\n", head.trim_end()) };
        let text = format!(
            "{method} sip:{user}@{domain} SIP/2.0\r\nVia: SIP/2.0/UDP {at};branch=z9hG4bK{name}{seq};rport\r\n\
             From: <sip:{name}@{domain}>;tag=q{seq}\r\nTo: <sip:{user}@{domain}>\r\n\
             Call-ID: {name}-{seq}-{}\r\nCSeq: {seq} {method}\r\nContact: <sip:{name}@{at}>\r\n\
             Max-Forwards: 70\r\n{head}Content-Length: {}\r\n\r\n{body}",
            at.port(),
            body.len()
        );
        self.send(&text, self.peer);
        let cseq = format!("{seq} {method}");
        let fits = |m: &str| m.starts_with("SIP/2.0 ") && header(m, "CSeq") == cseq;
        self.wait(&format!("the answer to {method}"), fits).0
    }

    /// Accepts NOTIFYs until one has all of these texts; returns it.
    pub fn notified(&mut self, wanted: &[&str], within: Duration) -> String {
        let end = Instant::now() + within;
        let mut last = String::new();
        while Instant::now() < end {
            let mut data = [0; 8192];
            let Ok((length, from)) = self.sip.recv_from(&mut data) else { continue };
            let text = String::from_utf8_lossy(&data[..length]).into_owned();
            if !text.starts_with("NOTIFY ") {
                continue;
            }
            self.local = header(&text, "To").to_owned();
            self.reply(&text, from, "");
            if wanted.iter().all(|part| text.contains(part)) {
                return text;
            }
            last = text;
        }
        panic!("{} saw no {wanted:?} within {within:?}; the last NOTIFY:\n{last}", self.name)
    }

    /// Answers the next INVITE with 180. Returns it and its source, for [`Agent::pick_up`].
    pub fn ring(&mut self) -> (String, SocketAddr) {
        let (request, from) = self.wait("an INVITE", |m| m.starts_with("INVITE "));
        self.local = format!("{};tag=t{}", header(&request, "To"), self.name);
        self.respond(&request, from, "180 Ringing", "");
        (request, from)
    }

    /// Calls `number` with media at `media`. [`Agent::answered`] waits for the answer.
    pub fn invite(&mut self, number: &str, media: SocketAddr) {
        let body = self.sdp(media, Direction::Both);
        self.invite_with(number, &body);
    }

    /// Calls `number` with an offer of the test. [`Agent::answer_to_offer`] waits for the answer.
    pub fn invite_with(&mut self, number: &str, offer: &str) {
        let (at, peer) = (self.at(), self.peer);
        self.call_id = format!("{}-{}", self.name, at.port());
        self.local = format!("<sip:{}@{at}>;tag=t{}", self.name, self.name);
        self.remote = format!("<sip:{number}@{peer}>");
        self.target = format!("sip:{number}@{peer}");
        self.request("INVITE", offer);
    }

    /// Sends a new offer within the call.
    pub fn reinvite(&mut self, media: SocketAddr, direction: Direction) {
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
        let seq = format!("{} INVITE", self.seq);
        let (answer, _) = self.wait("the answer", |m| {
            m.starts_with("SIP/2.0 ") && !m.starts_with("SIP/2.0 1") && header(m, "CSeq") == seq
        });
        assert!(answer.starts_with("SIP/2.0 200"), "{answer}");
        self.remote = header(&answer, "To").to_owned();
        self.target = header(&answer, "Contact").trim_matches(['<', '>']).to_owned();
        self.request("ACK", "");
        answer.split_once("\r\n\r\n").expect("a body").1.to_owned()
    }

    /// Answers the next INVITE, of a new call or within one; returns the address to which the SBC
    /// wants our media. The ACK comes once the other side has sent its own.
    pub fn answer(&mut self, media: SocketAddr, direction: Direction) -> SocketAddr {
        let invite = self.wait("an INVITE", |m| m.starts_with("INVITE "));
        self.pick_up(invite, media, direction)
    }

    /// Like [`Agent::answer`], for an INVITE that has come already.
    pub fn pick_up(
        &mut self,
        (request, from): (String, SocketAddr),
        media: SocketAddr,
        direction: Direction,
    ) -> SocketAddr {
        self.call_id = header(&request, "Call-ID").to_owned();
        let mut to = header(&request, "To").to_owned();
        if !to.contains(";tag=") {
            to = format!("{to};tag=t{}", self.name);
        }
        self.local = to;
        self.remote = header(&request, "From").to_owned();
        self.target = header(&request, "Contact").trim_matches(['<', '>']).to_owned();
        // Another node may have taken over the call.
        self.peer = from;
        let body = self.sdp(media, direction);
        self.reply(&request, from, &body);
        media_of(&request)
    }

    fn reply(&self, request: &str, to: SocketAddr, body: &str) {
        self.respond(request, to, "200 OK", body);
    }

    fn respond(&self, request: &str, to: SocketAddr, status: &str, body: &str) {
        let via: String = request
            .lines()
            .filter(|l| l.starts_with("Via:") || l.starts_with("Record-Route:"))
            .map(|l| format!("{l}\r\n"))
            .collect();
        let kind = if body.is_empty() { "" } else { "Content-Type: application/sdp\r\n" };
        let text = format!(
            "SIP/2.0 {status}\r\n{via}From: {}\r\nTo: {}\r\nCall-ID: {}\r\nCSeq: {}\r\n\
             Contact: <sip:{}@{}>\r\n{kind}Content-Length: {}\r\n\r\n{body}",
            header(request, "From"),
            self.local,
            header(request, "Call-ID"),
            header(request, "CSeq"),
            self.name,
            self.at(),
            body.len()
        );
        self.send(&text, to);
    }

    /// Hangs up and waits for the answer.
    pub fn bye(&mut self) {
        self.request("BYE", "");
        let seq = format!("{} BYE", self.seq);
        self.wait("the answer to BYE", |m| {
            m.starts_with("SIP/2.0 200") && header(m, "CSeq") == seq
        });
    }

    /// Answers the BYE of the other side.
    pub fn gone(&mut self, within: Duration) {
        let end = Instant::now() + within;
        loop {
            assert!(Instant::now() < end, "{} was never hung up on", self.name);
            let mut data = [0; 8192];
            let Ok((length, from)) = self.sip.recv_from(&mut data) else { continue };
            let text = String::from_utf8_lossy(&data[..length]).into_owned();
            if text.starts_with("BYE ") {
                return self.reply(&text, from, "");
            }
        }
    }

    /// A media socket in the phone's namespace. `to` is set once the SBC has named its address.
    pub fn audio(&self, address: &str) -> Audio {
        let socket = socket_in(&self.ns, address);
        socket.set_read_timeout(Some(Duration::from_secs(2))).expect("timeout");
        let to = SocketAddr::from(([0, 0, 0, 0], 0));
        Audio { socket, to, ssrc: u32::from_be_bytes([7, 7, 0, 1]), seq: 0 }
    }
}

impl Audio {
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

    /// Reads all waiting packets; returns their sequence numbers.
    pub fn drain(&self) -> Vec<u16> {
        self.socket.set_nonblocking(true).expect("non-blocking");
        let got = std::iter::from_fn(|| self.receive()).collect();
        self.socket.set_nonblocking(false).expect("blocking");
        got
    }
}
