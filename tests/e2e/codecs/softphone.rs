//! A phone with one codec, real audio and DTMF in every form. The test drives its signalling.
//!
//! It speaks UDP and repeats nothing, as the namespaces lose no packets.

use std::collections::HashSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use media_types::{AudioCodec, AudioFormat, EventFormat};
use sbc_kit::dialog::Dialog;
use sbc_kit::message::{Head, cseq, header, media_of, response};
use sbc_kit::phone::Phone;
use sbc_tests::net::socket_in;

use super::LONG;
use super::ear::has_tone;
use super::handset::{Agreed, Handset};

const SDP: &str = "application/sdp";

pub(crate) struct Softphone {
    pub(crate) handset: Handset,
    /// Whether its SDP has `telephone-event`.
    pub(crate) has_events: bool,
    /// The DTMF digits of the INFO requests that it has answered.
    pub(crate) dtmf_in_info: String,
    /// Its address of record, if From is not its Contact.
    pub(crate) user: Option<String>,
    codec: AudioCodec,
    sip: Phone,
    sbc: SocketAddr,
    /// The sender of the last message.
    source: SocketAddr,
    dialog: Dialog,
    /// The requests that it has seen, by Call-ID and CSeq.
    seen: HashSet<String>,
    /// The INVITE that waits for its final response.
    invite: String,
    /// The number of SDP bodies that it has written.
    version: u32,
}

/// The payload type of an encoding in the SDP of a message.
fn payload_type(message: &str, name: &str, clock_hz: u32) -> Option<u8> {
    let mut maps = message.lines().filter_map(|l| l.strip_prefix("a=rtpmap:")?.split_once(' '));
    let (number, _) =
        maps.find(|(_, encoding)| encoding.starts_with(&format!("{name}/{clock_hz}")))?;
    number.parse().ok()
}

impl Softphone {
    /// A phone that has its signalling at `address`, and its media two ports above.
    pub(crate) fn new(
        ns: &str,
        address: SocketAddr,
        sbc: SocketAddr,
        codec: AudioCodec,
        tone_hz: u32,
    ) -> Softphone {
        let sip = Phone::new(socket_in(ns, &address.to_string()));
        let media = socket_in(ns, &format!("{}:{}", address.ip(), address.port() + 2));
        Softphone {
            handset: Handset::new(media, codec, tone_hz),
            has_events: true,
            dtmf_in_info: String::new(),
            user: None,
            codec,
            sip,
            sbc,
            source: sbc,
            dialog: Dialog::default(),
            seen: HashSet::new(),
            invite: String::new(),
            version: 0,
        }
    }

    pub(crate) fn call(&mut self, number: &str) {
        self.begin_call(number);
        self.offer("sendrecv");
    }

    /// Calls with an offer that a media gateway has rewritten. Give the gateway's answer to [`Softphone::follow`].
    pub(crate) fn call_through(&mut self, number: &str, gateway: impl FnOnce(&str) -> String) {
        self.begin_call(number);
        let offer = self.sdp(self.codec.static_payload_type().unwrap_or(96), None, "sendrecv");
        self.request("INVITE", SDP, &gateway(&offer));
    }

    fn begin_call(&mut self, number: &str) {
        let call_id = format!("{}-{}-{}", self.sip.address.port(), self.version, self.codec.name());
        let to = format!("sip:{number}@{}", self.sbc);
        self.dialog = Dialog::new(&call_id, &self.own_uri(), "caller", &to);
    }

    pub(crate) fn register(&mut self) {
        let (call_id, own) = (format!("register-{}", self.sip.address.port()), self.own_uri());
        let domain = own.split_once('@').expect("a user").1;
        let first = Dialog::new(&call_id, &own, "phone", &own);
        self.dialog = Dialog { target: format!("sip:{domain}"), ..first };
        self.request("REGISTER", "", "");
        self.response(200, "REGISTER");
    }

    /// Asks the SBC to transfer its call to a number.
    pub(crate) fn refer(&mut self, number: &str) {
        self.dialog.seq += 1;
        let refer = self.dialog.request("REFER", &self.sip.via(&format!("refer{}", self.version)));
        self.send(refer.header("Refer-To", format!("<sip:{number}@{}>", self.sbc)), "", "");
        self.response(202, "REFER");
    }

    /// Answers the SBC's offers, also those of another node, until it has heard half a second of a tone.
    #[track_caller]
    pub(crate) fn follow_until_it_hears(&mut self, hz: u32) {
        let (from, end) = (self.handset.frames().len(), Instant::now() + LONG);
        while !has_tone(&self.handset.frames()[from..], hz) {
            self.handset.assert_sound();
            assert!(Instant::now() < end, "no {hz} Hz at {}", self.sip.address);
            self.answer_any_invite();
        }
    }

    /// Answers a re-INVITE, if one comes within 20 ms.
    pub(crate) fn answer_any_invite(&mut self) {
        if let Some(invite) = self.receive().filter(|message| message.starts_with("INVITE ")) {
            (self.invite, self.sbc) = (invite, self.source);
            self.answer();
        }
    }

    /// Sends an INVITE with this direction.
    pub(crate) fn offer(&mut self, direction: &str) {
        let payload_type = self.codec.static_payload_type().unwrap_or(96);
        let events = EventFormat { payload_type: 100, clock_hz: self.codec.clock_hz() };
        let offer = self.sdp(payload_type, Some(events), direction);
        self.request("INVITE", SDP, &offer);
    }

    /// Waits for a response to its INVITE, follows its SDP, and acknowledges a final one.
    pub(crate) fn expect(&mut self, status: u16) -> String {
        let response = self.acknowledge(status);
        if response.contains("\r\nm=audio ") {
            self.follow(&response);
        }
        response
    }

    /// Sends and receives media as an SDP says.
    pub(crate) fn follow(&self, sdp: &str) {
        self.handset.state().agreed = Some(self.agreed(sdp));
    }

    /// Waits for a response to its INVITE, and acknowledges a final one.
    pub(crate) fn acknowledge(&mut self, status: u16) -> String {
        let response = self.response(status, "INVITE");
        if status >= 200 {
            self.dialog.remote = header(&response, "To").to_owned();
            if status == 200 {
                self.dialog.follow(&response);
            }
            // RFC 3261 §17.1.1.3: the ACK of a failure belongs to the INVITE's transaction.
            self.send_request("ACK", if status == 200 { "ACK" } else { "INVITE" }, "", "");
        }
        response
    }

    /// Waits for an INVITE, of a new call or within one, and returns it.
    pub(crate) fn invited(&mut self) -> String {
        self.invite = self.wait("an INVITE", |message| message.starts_with("INVITE "));
        if !header(&self.invite, "To").contains(";tag=") {
            self.dialog = Dialog::of_callee(&self.invite, "callee");
        }
        self.invite.clone()
    }

    /// Responds to that INVITE without SDP.
    pub(crate) fn respond(&self, status: &str) {
        self.reply(&self.invite, status, "");
    }

    /// Answers the offer of that INVITE, and begins to send.
    pub(crate) fn answer(&mut self) {
        let agreed = self.agreed(&self.invite);
        let direction = if self.invite.contains("a=sendonly") { "recvonly" } else { "sendrecv" };
        let answer = self.sdp(agreed.format.payload_type, agreed.events, direction);
        self.reply(&self.invite, "200 OK", &answer);
        self.handset.state().agreed = Some(agreed);
    }

    /// Waits for the ACK of its answer. Until then, the SBC would refuse a new offer.
    pub(crate) fn acknowledged(&mut self) {
        self.wait("an ACK", |message| message.starts_with("ACK "));
    }

    /// Offers T.38 instead of the audio.
    pub(crate) fn offer_fax(&mut self, udptl: SocketAddr) {
        self.handset.state().agreed = None;
        self.version += 1;
        let (ip, port) = (udptl.ip(), udptl.port());
        let offer = format!(
            "v=0\r\no=- 1 {} IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n\
             m=image {port} udptl t38\r\na=T38FaxVersion:0\r\na=T38MaxBitRate:14400\r\n\
             a=T38FaxRateManagement:transferredTCF\r\na=T38FaxUdpEC:t38UDPRedundancy\r\n",
            self.version
        );
        self.request("INVITE", SDP, &offer);
    }

    pub(crate) fn press_as_info(&mut self, keys: &str) {
        for key in keys.chars() {
            let body = format!("Signal={key}\r\nDuration=100\r\n");
            self.request("INFO", "application/dtmf-relay", &body);
            self.response(200, "INFO");
        }
    }

    /// Sends BYE. The other phone must answer it before [`Softphone::hung_up`] can return.
    pub(crate) fn hang_up(&mut self) {
        self.request("BYE", "", "");
    }

    pub(crate) fn hung_up(&mut self) {
        self.response(200, "BYE");
    }

    /// Waits for the BYE of the other side, and answers it.
    pub(crate) fn gone(&mut self) {
        let bye = self.wait("a BYE", |message| message.starts_with("BYE "));
        self.reply(&bye, "200 OK", "");
    }

    /// The next message, if one comes within 20 ms. It answers INFO and NOTIFY, and skips repeated requests.
    pub(crate) fn receive(&mut self) -> Option<String> {
        let (message, source) = self.sip.next(Duration::from_millis(20))?;
        self.source = source;
        let id = format!("{} {}", header(&message, "Call-ID"), header(&message, "CSeq"));
        if !message.starts_with("SIP/2.0 ") && !self.seen.insert(id) {
            return None;
        }
        if message.starts_with("NOTIFY ") {
            self.reply(&message, "200 OK", "");
        }
        if message.starts_with("INFO ") {
            let (_, signal) = message.split_once("Signal=").expect("a key");
            self.dtmf_in_info.extend(signal.trim_start().chars().next());
            self.reply(&message, "200 OK", "");
        }
        Some(message)
    }

    fn wait(&mut self, what: &str, fits: impl Fn(&str) -> bool) -> String {
        let end = Instant::now() + LONG;
        let mut last = String::new();
        while Instant::now() < end {
            match self.receive() {
                Some(message) if fits(&message) => return message,
                Some(message) => last = message,
                None => {}
            }
        }
        panic!("{} waited in vain for {what}; the last other message:\n{last}", self.sip.address)
    }

    fn response(&mut self, status: u16, method: &str) -> String {
        let start = format!("SIP/2.0 {status} ");
        let Dialog { call_id, seq, .. } = self.dialog.clone();
        self.wait(&format!("{status} for {seq} {method}"), |m| {
            m.starts_with(&start) && cseq(m) == (seq, method) && header(m, "Call-ID") == call_id
        })
    }

    /// The media that the SDP of a message gives this phone.
    fn agreed(&self, message: &str) -> Agreed {
        let codec = self.codec;
        let number = payload_type(message, codec.name(), codec.clock_hz());
        let number = number.unwrap_or_else(|| panic!("no {} in:\n{message}", codec.name()));
        let events = [codec.clock_hz(), 8_000].into_iter().find_map(|clock_hz| {
            let payload_type = payload_type(message, "telephone-event", clock_hz)?;
            Some(EventFormat { payload_type, clock_hz })
        });
        Agreed {
            to: media_of(message),
            format: AudioFormat { payload_type: number, codec },
            events: events.filter(|_| self.has_events),
        }
    }

    fn sdp(&mut self, number: u8, events: Option<EventFormat>, direction: &str) -> String {
        self.version += 1;
        let (ip, port) = (self.handset.address.ip(), self.handset.address.port());
        let channels = if self.codec == AudioCodec::Opus { "/2" } else { "" };
        let (name, clock_hz) = (self.codec.name(), self.codec.clock_hz());
        let mut numbers = number.to_string();
        let mut maps = format!("a=rtpmap:{number} {name}/{clock_hz}{channels}\r\n");
        if let Some(EventFormat { payload_type, clock_hz }) = events.filter(|_| self.has_events) {
            numbers += &format!(" {payload_type}");
            maps += &format!("a=rtpmap:{payload_type} telephone-event/{clock_hz}\r\n");
        }
        format!(
            "v=0\r\no=- 1 {} IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n\
             m=audio {port} RTP/AVP {numbers}\r\n{maps}a={direction}\r\n",
            self.version
        )
    }

    fn request(&mut self, method: &str, kind: &str, body: &str) {
        self.dialog.seq += 1;
        self.send_request(method, method, kind, body);
    }

    /// `transaction` is the method of the request whose branch it has.
    fn send_request(&self, method: &str, transaction: &str, kind: &str, body: &str) {
        let Dialog { call_id, seq, .. } = &self.dialog;
        let via = self.sip.via(&format!("{}{transaction}{seq}", call_id.replace('@', "")));
        self.send(self.dialog.request(method, &via), kind, body);
    }

    fn reply(&self, request: &str, status: &str, sdp: &str) {
        self.send(response(request, status, "callee"), SDP, sdp);
    }

    fn own_uri(&self) -> String {
        self.user.as_ref().map_or_else(|| self.contact(), |user| format!("sip:{user}"))
    }

    fn contact(&self) -> String {
        format!("sip:phone@{}", self.sip.address)
    }

    fn send(&self, mut head: Head, kind: &str, body: &str) {
        if !body.is_empty() {
            head = head.header("Content-Type", kind);
        }
        self.sip.send(self.sbc, &head.contact(&self.contact()).body(body));
    }
}
