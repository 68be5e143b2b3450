//! The messages and the media of the peers in a rehearsal or a replay.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use sbc_config::Config;
use sbc_contract::Input;
use sbc_contract::digest::{Account, Answerer};
use sbc_contract::media::SideSpec;
use sbc_contract::media::fake::FakeAnchor;
use sbc_contract::net::{ConnId, Flow, Interface, Listener, Transport};
use sbc_contract::routing::{MediaSecurity, Peer, Table, Trunk};
use sbc_contract::sip::{self, HeaderName, Message, Method};

/// The password of all users.
pub(crate) const PASSWORD: &str = "rehearsal";
/// The connection by which a peer without UDP is reached.
const CONN: ConnId = ConnId(1);
/// The payload types and encodings that a caller can offer, G.711 first.
const CODECS: [(u8, &str); 10] = [
    (8, "PCMA/8000"),
    (0, "PCMU/8000"),
    (3, "GSM/8000"),
    (9, "G722/8000"),
    (18, "G729/8000"),
    (96, "opus/48000/2"),
    (96, "AMR/8000"),
    (96, "AMR-WB/16000"),
    (96, "EVS/16000"),
    (96, "iLBC/8000"),
];

/// A request of a caller or a phone.
#[derive(Clone)]
pub(crate) struct Request {
    pub(crate) method: Method,
    pub(crate) uri: String,
    pub(crate) from: String,
    pub(crate) to: String,
    pub(crate) call_id: String,
    pub(crate) cseq: u32,
    /// Further header lines, each with its line ending.
    pub(crate) headers: String,
    pub(crate) body: String,
}

impl Request {
    pub(crate) fn text(&self, flow: &Flow, branch: u32) -> String {
        let Request { method, uri, from, to, call_id, cseq, headers, body } = self;
        let (transport, at) = (flow.transport.via_token(), flow.remote);
        let kind = if body.is_empty() { "" } else { "Content-Type: application/sdp\r\n" };
        format!(
            "{method} {uri} SIP/2.0\r\nVia: SIP/2.0/{transport} {at};branch=z9hG4bK{branch};rport\r\n\
             Max-Forwards: 70\r\nFrom: {from}\r\nTo: {to}\r\nCall-ID: {call_id}\r\nCSeq: {cseq} {method}\r\n\
             Contact: <sip:peer@{at}>\r\n{headers}{kind}Content-Length: {}\r\n\r\n{body}",
            body.len()
        )
    }

    /// Adds the credentials that `reply` asks for; `false` if it is not a challenge.
    pub(crate) fn authorize(&mut self, reply: &Message, username: &str, password: &str) -> bool {
        let (challenge, answer) = match reply.status() {
            Some(401) => (HeaderName::WwwAuthenticate, HeaderName::Authorization),
            Some(407) => (HeaderName::ProxyAuthenticate, HeaderName::ProxyAuthorization),
            _ => return false,
        };
        let account =
            Account { username: username.to_owned(), password: password.to_owned(), realm: None };
        let Ok(mut answerer) = Answerer::choose(reply.lines(challenge), &account) else {
            return false;
        };
        let value =
            answerer.authorize(self.method.as_str(), &self.uri, self.body.as_bytes(), "c0ffee");
        self.headers.push_str(&format!("{answer}: {value}\r\n"));
        self.cseq += 1;
        true
    }
}

/// The flow between a peer and the first listener that it can reach.
pub(crate) fn flow_at(
    interface: &Interface,
    transport: Option<Transport>,
    remote: SocketAddr,
) -> Option<Flow> {
    // A cell lists its own listeners first. The front reaches it from any address family.
    let fits = |l: &&Listener| match l.transport.is_fronted() {
        true => transport.is_none_or(|t| t.fronted() == l.transport),
        false => {
            l.local.is_ipv4() == remote.is_ipv4() && transport.is_none_or(|t| t == l.transport)
        }
    };
    let Listener { transport, local, .. } = *interface.listeners.iter().find(fits)?;
    let conn = transport.is_reliable().then_some(CONN);
    Some(Flow { interface: interface.id, transport, local, remote, conn })
}

/// The arrival of a response. That of a cell at its front has no seal.
pub(crate) fn response_input(table: &Table, flow: Flow, response: String) -> Input {
    let data = response.into();
    if table.is_link(flow.interface) {
        Input::Here { flow, data }
    } else {
        Input::Message { flow, data }
    }
}

/// The trunks with a peer at the far end of a flow. `has_address` says whether a name stands for that end.
pub(crate) fn trunks_at<'t>(
    table: &'t Table,
    flow: &Flow,
    has_address: impl Fn(&Peer) -> bool,
) -> Vec<&'t Arc<Trunk>> {
    let is_there = |peer: &Peer| match peer.ip() {
        Some(ip) => {
            flow.remote == SocketAddr::new(ip, peer.port.unwrap_or(flow.transport.default_port()))
        }
        None => has_address(peer),
    };
    let own = table.trunks().filter(|trunk| trunk.config.interface == flow.interface);
    own.filter(|trunk| trunk.is_enabled() && trunk.config.peers.iter().any(is_there)).collect()
}

/// The response of the peer on `flow`. A 2xx accepts all of an offer.
pub(crate) fn response(flow: &Flow, request: &Message, status: u16) -> String {
    let mut text = format!("SIP/2.0 {status} {}\r\n", sip::reason_phrase(status));
    for name in [HeaderName::Via, HeaderName::RecordRoute, HeaderName::From] {
        for value in request.lines(name) {
            text.push_str(&format!("{name}: {value}\r\n"));
        }
    }
    let to = request.header(HeaderName::To).unwrap_or_default();
    let tag = if request.to_tag().is_none() { ";tag=callee" } else { "" };
    let (call_id, cseq) = (request.header(HeaderName::CallId), request.header(HeaderName::CSeq));
    text.push_str(&format!(
        "To: {to}{tag}\r\nCall-ID: {}\r\nCSeq: {}\r\nContact: <sip:peer@{}>\r\n",
        call_id.unwrap_or_default(),
        cseq.unwrap_or_default(),
        flow.remote
    ));
    let offer = String::from_utf8_lossy(request.body());
    let body = match request.is_sdp() && !offer.is_empty() && status < 300 {
        true => answer_to(&offer, flow.remote.ip()),
        false => String::new(),
    };
    if !body.is_empty() {
        text.push_str("Content-Type: application/sdp\r\n");
    }
    text.push_str(&format!("Content-Length: {}\r\n\r\n{body}", body.len()));
    text
}

/// The ports of the media relay, at the addresses that it advertises.
pub(crate) fn ports(config: &Config) -> FakeAnchor {
    let mut addresses = Vec::new();
    for interface in &config.media.interfaces {
        for (ipv6, address) in [(false, &interface.v4), (true, &interface.v6)] {
            let spec = SideSpec { interface: interface.id, ipv6, group: 0 };
            addresses.extend(address.as_ref().map(|address| (spec, address.advertise)));
        }
    }
    FakeAnchor { can_record: true, ..FakeAnchor::stateless(addresses) }
}

/// The offer of a caller whose trunk protects its media in this way. It has G.711, after `codec`
/// if that is known.
pub(crate) fn offer(ip: IpAddr, security: Option<MediaSecurity>, codec: &str) -> String {
    let family = if ip.is_ipv4() { "IP4" } else { "IP6" };
    let (protocol, more) = match security {
        Some(MediaSecurity::Sdes | MediaSecurity::EndToEnd) => (
            "RTP/SAVP",
            "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj\r\n"
                .to_owned(),
        ),
        Some(MediaSecurity::Dtls) => {
            let print = ["AB"; 32].join(":");
            ("UDP/TLS/RTP/SAVP", format!("a=setup:actpass\r\na=fingerprint:sha-256 {print}\r\n"))
        }
        Some(MediaSecurity::Plain | MediaSecurity::Optional) | None => {
            ("RTP/AVP", String::new())
        }
    };
    let is_named = |encoding: &str| {
        encoding.split_once('/').is_some_and(|(name, _)| name.eq_ignore_ascii_case(codec))
    };
    let first = CODECS.into_iter().filter(|(_, encoding)| is_named(encoding));
    let others = CODECS.into_iter().take(2).filter(|(_, encoding)| !is_named(encoding));
    let (mut formats, mut maps) = (String::new(), String::new());
    for (payload, encoding) in first.chain(others).chain([(101, "telephone-event/8000")]) {
        formats.push_str(&format!(" {payload}"));
        maps.push_str(&format!("a=rtpmap:{payload} {encoding}\r\n"));
    }
    format!(
        "v=0\r\no=- 1 1 IN {family} {ip}\r\ns=-\r\nc=IN {family} {ip}\r\nt=0 0\r\n\
         m=audio 40000 {protocol}{formats}\r\n{maps}{more}"
    )
}

/// An answer that accepts all of an offer.
fn answer_to(offer: &str, ip: IpAddr) -> String {
    let family = if ip.is_ipv4() { "IP4" } else { "IP6" };
    let mut answer = String::new();
    for line in offer.lines() {
        match line {
            line if line.starts_with("c=") => answer.push_str(&format!("c=IN {family} {ip}")),
            "a=setup:actpass" => answer.push_str("a=setup:active"),
            // The peer takes part in no connectivity checks.
            line if line.starts_with("a=candidate:") => continue,
            line => answer.push_str(line),
        }
        answer.push_str("\r\n");
    }
    answer
}
