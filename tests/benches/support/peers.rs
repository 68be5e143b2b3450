//! The callers and callees. They work in waves: all calls of a wave take a step before any takes the next.

use std::collections::HashSet;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use nix::sys::socket::{setsockopt, sockopt};
use sbc_kit::again;
use sbc_sip::sdp::{self, Sdp};
use sbc_sip::sip::{self, HeaderName, Limits, Message, Method};
use sbc_tests::net::{Net, socket_in};

const CALLER: &str = "10.1.0.10";
const CALLEE: &str = "10.2.0.10";
const RTP_PORT: u16 = 4000;
/// Nothing is sent twice, so a message that takes longer ends the benchmark.
const PATIENCE: Duration = Duration::from_secs(10);
const ALLOW: &str = "INVITE, ACK, CANCEL, BYE, OPTIONS, UPDATE";

/// One end of all calls.
pub(crate) struct End {
    sip: UdpSocket,
    pub(crate) rtp: UdpSocket,
}

/// An answered call, as its caller knows it.
struct Dialog {
    number: u64,
    node: SocketAddr,
    contact: String,
    to: String,
}

/// The calls of a wave, while they are up.
pub(crate) struct Wave {
    dialogs: Vec<Dialog>,
    /// The SBC's media ports for the callers, and for the callees.
    pub(crate) ports: [Vec<SocketAddr>; 2],
    packets: u16,
}

pub(crate) struct Peers {
    pub(crate) caller: End,
    pub(crate) callee: End,
    /// The callers' media description in SDP. The callees answer with PCMA.
    pub(crate) offer: String,
    pub(crate) calls: u64,
}

impl End {
    fn new(ns: &str, host: &str) -> End {
        let [sip, rtp] = [5060, RTP_PORT].map(|port| {
            let socket = socket_in(ns, &format!("{host}:{port}"));
            setsockopt(&socket, sockopt::RcvBufForce, &(16 << 20)).expect("room for a wave");
            socket.set_read_timeout(Some(PATIENCE)).expect("a timeout");
            socket
        });
        End { sip, rtp }
    }

    fn send(&self, data: &[u8], to: SocketAddr) {
        self.sip.send_to(data, to).expect("sent");
    }

    /// Reads until `handle` has returned true for `count` different calls.
    fn receive(&self, count: usize, mut handle: impl FnMut(&Message, SocketAddr) -> bool) {
        let mut done = HashSet::new();
        let mut buffer = [0; 4096];
        while done.len() < count {
            let (length, from) =
                again(|| self.sip.recv_from(&mut buffer)).expect("a message of the SBC");
            let message = sip::parse(buffer[..length].to_vec().into(), &Limits::default());
            let message = message.expect("SIP");
            assert!(message.status().is_none_or(|status| status < 300), "{message:?}");
            let call_id = message.call_id().expect("a Call-ID");
            if !done.contains(call_id) && handle(&message, from) {
                done.insert(call_id.to_owned());
            }
        }
    }
}

impl Peers {
    pub(crate) fn new(net: &Net) -> Peers {
        let (caller, callee) = (End::new(&net.ns("out"), CALLER), End::new(&net.ns("in"), CALLEE));
        let offer = audio("RTP/AVP", &[(8, "PCMA/8000"), (0, "PCMU/8000")]);
        Peers { caller, callee, offer, calls: 0 }
    }

    /// Sets up `count` calls, in equal parts at the addresses `nodes`.
    pub(crate) fn dial(&mut self, nodes: &[SocketAddr], count: usize) -> Wave {
        let first = self.calls;
        for node in nodes.iter().cycle().take(count) {
            self.caller.send(invite(self.calls, *node, &self.offer).as_bytes(), *node);
            self.calls += 1;
        }
        let mut wave = Wave { dialogs: Vec::new(), ports: Default::default(), packets: 0 };
        self.callee.receive(count, |message, node| {
            let is_invite = message.method() == Some(&Method::Invite);
            if is_invite {
                wave.ports[1].push(media_port(message));
                self.pick_up(message, node);
            }
            is_invite
        });
        self.caller.receive(count, |message, node| {
            let Some(dialog) = answered(message, node).filter(|it| it.number >= first) else {
                return false;
            };
            self.caller.send(request("ACK", 1, &dialog, "", "").as_bytes(), node);
            wave.ports[0].push(media_port(message));
            wave.dialogs.push(dialog);
            true
        });
        self.callee.receive(count, |message, _| message.method() == Some(&Method::Ack));
        wave
    }

    fn pick_up(&self, invite: &Message, node: SocketAddr) {
        let begin = |status| {
            let mut out = sip::response(invite, status, "", Some("callee"), None);
            out.header(HeaderName::Contact, ("<sip:gateway@", CALLEE, ":5060;transport=UDP>"));
            out.header(HeaderName::Server, "gateway/1.0");
            out
        };
        self.callee.send(&begin(180).finish(), node);
        let mut ok = begin(200);
        ok.header(HeaderName::Allow, ALLOW);
        let answer = session(CALLEE, self.calls, &audio("RTP/AVP", &[(8, "PCMA/8000")]));
        self.callee.send(&ok.finish_with("application/sdp", answer.as_bytes()), node);
    }

    /// Sends a packet of PCMA each way in each call, and waits for all. Returns their number.
    pub(crate) fn talk(&self, wave: &mut Wave) -> u64 {
        wave.packets = wave.packets.wrapping_add(1);
        let mut packet = [0xd5; 172];
        packet[..2].copy_from_slice(&[0x80, 8]);
        packet[2..4].copy_from_slice(&wave.packets.to_be_bytes());
        packet[4..8].copy_from_slice(&(u32::from(wave.packets) * 160).to_be_bytes());
        let ends = [&self.caller, &self.callee];
        for (end, ports) in ends.iter().zip(&wave.ports) {
            for port in ports {
                end.rtp.send_to(&packet, port).expect("sent");
            }
        }
        for end in ends {
            for _ in &wave.dialogs {
                again(|| end.rtp.recv(&mut packet)).expect("a relayed packet");
            }
        }
        2 * wave.dialogs.len() as u64
    }

    pub(crate) fn hang_up(&self, wave: &Wave) {
        for dialog in &wave.dialogs {
            self.caller.send(request("BYE", 2, dialog, "", "").as_bytes(), dialog.node);
        }
        self.callee.receive(wave.dialogs.len(), |message, node| {
            let is_bye = message.method() == Some(&Method::Bye);
            if is_bye {
                self.callee.send(&sip::response(message, 200, "", None, None).finish(), node);
            }
            is_bye
        });
        self.caller.receive(wave.dialogs.len(), |message, _| is_ok(message, "BYE"));
    }
}

fn is_ok(message: &Message, method: &str) -> bool {
    message.status() == Some(200) && message.cseq().is_ok_and(|cseq| cseq.method == method)
}

fn answered(message: &Message, node: SocketAddr) -> Option<Dialog> {
    is_ok(message, "INVITE").then(|| Dialog {
        number: message.from_tag().parse().expect("our tag"),
        node,
        contact: message.contact().ok().flatten().expect("a Contact").uri_str.to_owned(),
        to: message.header(HeaderName::To).expect("a To").to_owned(),
    })
}

fn media_port(message: &Message) -> SocketAddr {
    let port = Sdp::parse(message.body()).expect("SDP").media()[0].port();
    SocketAddr::new(sdp::first_address(message.body()).expect("an address"), port)
}

fn invite(number: u64, node: SocketAddr, offer: &str) -> String {
    let contact = format!("sip:+12025550199@{node}");
    let dialog = Dialog { number, node, to: format!("<{contact}>"), contact };
    let headers = format!(
        "Contact: <sip:pbx@{CALLER}:5060>\r\nUser-Agent: pbx/1.0\r\nAllow: {ALLOW}\r\n\
         Supported: replaces\r\nP-Asserted-Identity: <sip:+12025550100@{CALLER}>\r\n\
         Content-Type: application/sdp\r\n"
    );
    request("INVITE", 1, &dialog, &headers, &session(CALLER, number, offer))
}

fn request(method: &str, seq: u32, dialog: &Dialog, headers: &str, body: &str) -> String {
    let Dialog { number, contact, to, .. } = dialog;
    format!(
        "{method} {contact} SIP/2.0\r\nVia: SIP/2.0/UDP {CALLER}:5060;branch=z9hG4bK{number}{method}\r\n\
         From: \"Reception\" <sip:+12025550100@{CALLER}:5060>;tag={number}\r\nTo: {to}\r\n\
         Call-ID: {number:016x}@{CALLER}\r\nCSeq: {seq} {method}\r\nMax-Forwards: 70\r\n\
         {headers}Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

fn session(host: &str, id: u64, media: &str) -> String {
    format!("v=0\r\no=- {id} 1 IN IP4 {host}\r\ns=-\r\nc=IN IP4 {host}\r\nt=0 0\r\n{media}")
}

/// A media description with telephone events, and these payload types with their `rtpmap`.
pub(crate) fn audio(profile: &str, codecs: &[(u8, &str)]) -> String {
    let types: Vec<String> = codecs.iter().map(|(number, _)| number.to_string()).collect();
    let maps: Vec<String> =
        codecs.iter().map(|(number, name)| format!("a=rtpmap:{number} {name}\r\n")).collect();
    format!(
        "m=audio {RTP_PORT} {profile} {} 101\r\n{}a=rtpmap:101 telephone-event/8000\r\n\
         a=fmtp:101 0-15\r\na=ptime:20\r\na=sendrecv\r\n",
        types.join(" "),
        maps.concat()
    )
}
