//! A model phone with one dialog (RFC 3261, 3264, 3311, 3515). It reports what its user would notice.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::clock::{Dice, now};
use crate::message::Message;
use crate::network::SIP_PORT;
use crate::report::Kind;
use crate::transactions::{Timeout, Transactions};

/// A request that this many later ones have overtaken may be tried again. A CSeq that is further
/// behind is a fault of its sender.
const OVERTAKEN_MAX: u32 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    /// Its INVITE has no response yet, or none from the callee.
    Calling,
    Ringing,
    Talking,
    Ended,
}

/// Something that has happened to a phone.
pub(crate) enum Notice {
    Answered,
    /// The call attempt has failed with this status, 408 for a timeout.
    Failed(u16),
    GotBye,
    /// Its BYE has a final response.
    ByeAnswered,
    /// Whether the transfer that it asked for has succeeded.
    Transferred(bool),
    Harm(Kind, String),
}

/// The last SDP of the SBC.
struct PeerSdp {
    text: String,
    version: u64,
    media: SocketAddr,
}

pub(crate) struct Phone {
    pub(crate) name: String,
    pub(crate) address: SocketAddr,
    pub(crate) media: SocketAddr,
    pub(crate) call_id: String,
    pub(crate) state: State,
    pub(crate) holds: bool,
    /// The time at which it answered the call that rang.
    pub(crate) picked_up: Option<Duration>,
    /// A CANCEL has ended its ringing, before its own verdict.
    pub(crate) is_cancelled: bool,
    /// The earliest time of its next offer, after one was refused (RFC 3261 §14.1).
    pub(crate) offers_from: Duration,
    pub(crate) transactions: Transactions,
    pub(crate) notices: Vec<Notice>,
    /// From and To of its requests, and their Request-URI.
    from: String,
    to: String,
    target: String,
    seq: u32,
    remote_seq: u32,
    /// The SBC's tag in the request that has set `remote_seq`.
    remote_seq_tag: Option<String>,
    branches: u32,
    version: u64,
    peer_sdp: Option<PeerSdp>,
    /// An INVITE or UPDATE, and the time at which the phone answers it.
    unanswered: Option<(Message, Duration)>,
    /// The status with which it ends its ringing.
    verdict: u16,
    dice: Dice,
}

impl Phone {
    pub(crate) fn new(name: String, media: SocketAddr, dice: Dice) -> Phone {
        Phone {
            address: SocketAddr::new(media.ip(), SIP_PORT),
            media,
            call_id: name.clone(),
            state: State::Calling,
            holds: false,
            picked_up: None,
            is_cancelled: false,
            offers_from: Duration::ZERO,
            transactions: Transactions::default(),
            notices: Vec::new(),
            from: format!("<sip:{name}@{}>;tag={name}", media.ip()),
            to: String::new(),
            target: String::new(),
            seq: 0,
            remote_seq: 0,
            remote_seq_tag: None,
            branches: 0,
            version: 0,
            peer_sdp: None,
            unanswered: None,
            verdict: 200,
            dice,
            name,
        }
    }

    /// The address to which it sends audio.
    pub(crate) fn peer_media(&self) -> Option<SocketAddr> {
        self.peer_sdp.as_ref().map(|sdp| sdp.media)
    }

    /// Whether it is in a call, with no transaction under way.
    pub(crate) fn is_settled(&self) -> bool {
        self.state == State::Talking && self.transactions.is_idle()
    }

    pub(crate) fn dial(&mut self, number: &str, sbc: IpAddr) {
        self.target = format!("sip:{number}@{sbc}");
        self.to = format!("<{}>", self.target);
        self.offer("INVITE", false);
    }

    /// Dials as a user of the registrar.
    pub(crate) fn dial_as(&mut self, user: &str, number: &str, sbc: IpAddr) {
        self.from = format!("<sip:{user}@example.com>;tag={}", self.name);
        self.dial(number, sbc);
    }

    /// Dials in the name of another party, as a PBX does for a caller that it is about to transfer.
    pub(crate) fn dial_for(&mut self, party: &str, number: &str, sbc: IpAddr) {
        self.from = format!("<sip:{party}@{}>;tag={}", self.media.ip(), self.name);
        self.dial(number, sbc);
    }

    /// The URI of its peer in an attended transfer, with the dialog that is to be replaced (RFC 3891).
    pub(crate) fn as_replaced(&self) -> String {
        let tag = self.to.split(";tag=").nth(1).unwrap_or_default();
        let dialog = format!("{};to-tag={tag};from-tag={}", self.call_id, self.name);
        let escaped = dialog.replace('+', "%2B").replace(';', "%3B").replace('=', "%3D");
        format!("{}?Replaces={escaped}", self.target)
    }

    /// Like [`Phone::ring`], for this time and with this final status.
    pub(crate) fn ring_for(&mut self, invite: &Message, time: Duration, status: u16) {
        self.ring(invite);
        self.unanswered = Some((invite.clone(), now() + time));
        self.verdict = status;
    }

    /// Takes the INVITE that begins its call.
    pub(crate) fn ring(&mut self, invite: &Message) {
        self.call_id = invite.value("Call-ID").to_owned();
        self.from = format!("{};tag={}", invite.value("To"), self.name);
        self.to = invite.value("From").to_owned();
        self.remote_seq = invite.seq();
        self.state = State::Ringing;
        self.transactions.take_request(invite);
        self.transactions.respond(self.response(invite, 180));
        self.unanswered = Some((invite.clone(), now() + self.dice.ms(20..1_200)));
    }

    /// Sends an INVITE or UPDATE that puts the call on hold, or does not.
    pub(crate) fn offer(&mut self, method: &str, holds: bool) {
        let sdp = self.sdp(if holds { "sendonly" } else { "sendrecv" });
        let request = self.next_request(method).with_sdp(Some(sdp));
        self.transactions.request(request);
    }

    pub(crate) fn refer(&mut self, number: &str) {
        self.refer_to(&format!("sip:{number}@sbc.example.com"));
    }

    pub(crate) fn refer_to(&mut self, uri: &str) {
        let request = self.next_request("REFER").with("Refer-To", format_args!("<{uri}>"));
        self.transactions.request(request);
    }

    pub(crate) fn press(&mut self, key: char) {
        let info = self.next_request("INFO");
        self.transactions
            .request(info.with_body("application/dtmf-relay", format!("Signal={key}\r\n")));
    }

    pub(crate) fn cancel(&mut self) {
        let invite = self.transactions.pending().find(|request| request.method() == "INVITE");
        if let Some(cancel) = invite.map(|invite| invite.sibling("CANCEL", invite.value("To"))) {
            self.transactions.request(cancel);
        }
    }

    pub(crate) fn hang_up(&mut self) {
        self.end();
        let bye = self.next_request("BYE");
        self.transactions.request(bye);
    }

    /// It loses its power, and boots without its call.
    pub(crate) fn vanish(&mut self) {
        self.state = State::Ended;
        self.unanswered = None;
        self.transactions.forget();
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        let answers = self.unanswered.as_ref().map(|(_, at)| *at);
        answers.into_iter().chain(self.transactions.deadline()).min()
    }

    pub(crate) fn tick(&mut self) {
        if let Some((request, _)) = self.unanswered.take_if(|(_, at)| *at <= now()) {
            if self.state == State::Ringing && self.verdict != 200 {
                self.state = State::Ended;
                self.transactions.respond(self.response(&request, self.verdict));
            } else {
                self.accept(&request);
            }
        }
        for timeout in self.transactions.tick() {
            match timeout {
                Timeout::Request(request) => self.timed_out(&request),
                Timeout::Ok if self.state == State::Ended => {}
                Timeout::Ok => {
                    self.harm(Kind::NoAck, "gets no ACK for its 200".to_owned());
                    // §13.3.1.4
                    self.hang_up();
                }
            }
        }
    }

    pub(crate) fn receive(&mut self, message: &Message) {
        if let Some(status) = message.status() {
            if let Some(request) = self.transactions.take_response(message) {
                self.take_response(&request, message, status);
            }
        } else if message.method() == "ACK" {
            self.transactions.take_ack(message);
            // RFC 3264 §4: the answer to the offer in its first 200.
            if self.peer_sdp.is_none() && message.sdp().is_some() {
                self.take_session(message);
            }
        } else if self.transactions.take_request(message) {
            self.take_request(message);
        }
    }

    fn take_response(&mut self, request: &Message, response: &Message, status: u16) {
        let is_first = request.tag("To").is_none();
        if status < 200 {
            if status == 180 && self.state == State::Calling {
                self.state = State::Ringing;
            }
            return;
        }
        match request.method() {
            "INVITE" | "UPDATE" if status < 300 => self.offer_accepted(request, response),
            "INVITE" if is_first => self.fail(status),
            // The SBC does not know the call, so the INVITE will get no response.
            "CANCEL" if status == 481 && self.state != State::Talking => self.fail(status),
            "CANCEL" => {}
            "BYE" => self.notices.push(Notice::ByeAnswered),
            "REFER" | "INFO" if status < 300 => {}
            _ => self.refused(request, response, status),
        }
        if request.method() == "INVITE" && status >= 300 {
            self.transactions.acknowledge(request, request.sibling("ACK", response.value("To")));
        }
    }

    fn offer_accepted(&mut self, request: &Message, response: &Message) {
        let is_first = request.tag("To").is_none();
        if is_first {
            // §12.1.2. Another node may have sent requests in a dialog whose 200 was lost.
            if self.remote_seq_tag.as_deref() != response.tag("To") {
                self.remote_seq = 0;
            }
            self.to = response.value("To").to_owned();
            self.state = State::Talking;
            self.notices.push(Notice::Answered);
        }
        self.holds = request.body.contains("a=sendonly");
        self.take_session(response);
        if request.method() == "INVITE" {
            let ack = self.request("ACK", request.seq());
            self.transactions.acknowledge(request, ack);
        }
    }

    /// A request inside the call has failed.
    fn refused(&mut self, request: &Message, response: &Message, status: u16) {
        if request.method() == "REFER" {
            self.notices.push(Notice::Transferred(false));
        }
        // §14.1: after a glare, the owner of the Call-ID waits longer.
        let pause = if self.call_id == self.name { 2_100..4_000 } else { 0..2_000 };
        self.offers_from = now() + self.dice.ms(pause);
        let may_retry = status == 491 || response.header("Retry-After").is_some();
        if !may_retry && self.state == State::Talking {
            self.harm(Kind::RequestRefused, format!("gets {status} for {}", request.title()));
        }
    }

    fn timed_out(&mut self, request: &Message) {
        if request.tag("To").is_none() {
            return self.fail(408);
        }
        let text = format!("gets no final response to {}", request.title());
        if request.method() == "BYE" {
            self.harm(Kind::ByeUnanswered, text);
        } else if self.state == State::Talking {
            self.harm(Kind::RequestLost, text);
            // §12.2.1.2
            self.hang_up();
        }
    }

    fn take_request(&mut self, request: &Message) {
        let status = match request.method() {
            "CANCEL" => self.take_cancel(request),
            _ if self.state == State::Ended || self.is_of_other_dialog(request) => 481,
            // §12.2.2. A lower number alone is no fault: the request may have been overtaken.
            _ if request.seq() <= self.remote_seq => {
                if self.transactions.has_used_cseq(request) {
                    self.harm(Kind::OldCseq, format!("gets {} a second time", request.title()));
                }
                500
            }
            method => {
                self.remote_seq = request.seq();
                self.remote_seq_tag = request.tag("From").map(str::to_owned);
                self.take_in_dialog(method, request)
            }
        };
        let mut response = self.response(request, status);
        if status == 500 && self.remote_seq.saturating_sub(request.seq()) <= OVERTAKEN_MAX {
            response.add("Retry-After", 1);
        }
        // RFC 4320 §4.1: other requests get no early 100.
        if status != 100 || request.method() == "INVITE" {
            self.transactions.respond(response);
        }
    }

    /// §12.2.2. Two nodes may each have answered a copy of the INVITE, though only one answer has arrived.
    fn is_of_other_dialog(&self, request: &Message) -> bool {
        self.state == State::Talking
            && !request.tag("From").is_some_and(|tag| self.has_peer_tag(tag))
    }

    pub(crate) fn has_peer_tag(&self, tag: &str) -> bool {
        self.to.contains(&format!(";tag={tag}"))
    }

    fn take_cancel(&mut self, cancel: &Message) -> u16 {
        let is_its = |(invite, _): &mut (Message, _)| invite.branch() == cancel.branch();
        if let Some((invite, _)) = self.unanswered.take_if(is_its) {
            self.transactions.respond(self.response(&invite, 487));
            if self.state == State::Ringing {
                self.state = State::Ended;
                self.is_cancelled = true;
            }
        }
        200
    }

    /// Returns the status of the first response.
    fn take_in_dialog(&mut self, method: &str, request: &Message) -> u16 {
        match method {
            "BYE" => {
                self.end();
                self.notices.push(Notice::GotBye);
                200
            }
            "NOTIFY" => {
                let status = request.body.split(' ').nth(1).and_then(|code| code.parse().ok());
                if let Some(status @ 200_u16..) = status {
                    self.notices.push(Notice::Transferred(status < 300));
                }
                200
            }
            // §14.2, and RFC 3311 §5.2
            "INVITE" | "UPDATE" if self.unanswered.is_some() => 500,
            "INVITE" | "UPDATE" if self.transactions.pending().any(|ours| ours.sdp().is_some()) => {
                491
            }
            "INVITE" | "UPDATE" => {
                self.unanswered = Some((request.clone(), now() + self.dice.ms(0..250)));
                100
            }
            _ => 200,
        }
    }

    /// Answers an INVITE or UPDATE with 200.
    fn accept(&mut self, request: &Message) {
        if self.state == State::Ringing {
            self.picked_up = Some(now());
        }
        self.state = State::Talking;
        self.take_session(request);
        // RFC 3264 §6.1. Without an offer, this is one.
        let offers = |direction: &str| request.body.contains(direction);
        let sends = !offers("a=sendonly") && !offers("a=inactive");
        let receives = !offers("a=recvonly") && !offers("a=inactive") && !self.holds;
        let direction = match (sends, receives) {
            (true, true) => "sendrecv",
            (true, false) => "sendonly",
            (false, true) => "recvonly",
            (false, false) => "inactive",
        };
        let has_sdp = request.method() == "INVITE" || request.sdp().is_some();
        let sdp = has_sdp.then(|| self.sdp(direction));
        self.transactions.respond(self.response(request, 200).with_sdp(sdp));
    }

    /// Takes the Contact and the SDP of a message.
    fn take_session(&mut self, message: &Message) {
        if let Some(target) = message.uri_of("Contact") {
            self.target = target.to_owned();
        }
        let Some(text) = message.sdp() else { return };
        let field = |line: &str, index: usize| {
            let line = text.lines().find(|known| known.starts_with(line));
            line.and_then(|line| line.split(' ').nth(index)).expect("complete SDP")
        };
        let version = field("o=", 2).parse().expect("a version");
        let media = format!("{}:{}", field("c=", 2), field("m=", 1)).parse().expect("an address");
        let sdp = PeerSdp { text: text.to_owned(), version, media };
        // RFC 3264 §8: a phone may ignore changes that do not raise the version.
        if let Some(before) = self.peer_sdp.replace(sdp)
            && version <= before.version
            && text != before.text
        {
            self.harm(
                Kind::OldSdp,
                format!("gets new SDP with an old version in {}", message.title()),
            );
        }
    }

    fn fail(&mut self, status: u16) {
        if self.state != State::Ended {
            self.state = State::Ended;
            self.notices.push(Notice::Failed(status));
        }
    }

    fn end(&mut self) {
        self.state = State::Ended;
        // §15.1.2
        if let Some((request, _)) = self.unanswered.take() {
            self.transactions.respond(self.response(&request, 487));
        }
    }

    fn harm(&mut self, kind: Kind, text: String) {
        self.notices.push(Notice::Harm(kind, text));
    }

    fn sdp(&mut self, direction: &str) -> String {
        self.version += 1;
        let (version, ip, port) = (self.version, self.media.ip(), self.media.port());
        format!(
            "v=0\r\no=- {port} {version} IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n\
             m=audio {port} RTP/AVP 8\r\na=rtpmap:8 PCMA/8000\r\na={direction}\r\n"
        )
    }

    fn next_request(&mut self, method: &str) -> Message {
        self.seq += 1;
        self.request(method, self.seq)
    }

    fn request(&mut self, method: &str, seq: u32) -> Message {
        self.branches += 1;
        let branch = format!("z9hG4bK-{}-{}", self.name, self.branches);
        let transport = if self.transactions.is_reliable { "TCP" } else { "UDP" };
        let request = Message::request(method, &self.target)
            .with("Via", format_args!("SIP/2.0/{transport} {};branch={branch}", self.address))
            .with("Max-Forwards", 70)
            .with("From", &self.from)
            .with("To", &self.to)
            .with("Call-ID", &self.call_id)
            .with("CSeq", format_args!("{seq} {method}"));
        self.introduced(request)
    }

    fn response(&self, request: &Message, status: u16) -> Message {
        self.introduced(request.response(status, &self.name))
    }

    fn introduced(&self, message: Message) -> Message {
        let transport = if self.transactions.is_reliable { ";transport=tcp" } else { "" };
        message
            .with("Contact", format_args!("<sip:{}@{}{transport}>", self.name, self.address))
            .with("Allow", "INVITE, ACK, CANCEL, BYE, UPDATE, REFER, NOTIFY")
    }
}
