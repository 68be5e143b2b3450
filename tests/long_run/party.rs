//! A SIP phone or the carrier, over UDP, TCP or TLS. It acts only when the test calls it.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::time::Instant;

use sbc_kit::dialog::Dialog;
use sbc_kit::message::{Head, credentials, cseq, header, is_final, read_message, response, status};
use sbc_kit::phone::Phone;
use sbc_tests::authority::Authority;
use sbc_tests::net::{socket_in, stream_in};
use sbc_tests::three::LONG;

use crate::audio::Audio;
use crate::config::{DOMAIN, INSIDE, OUTSIDE, PASSWORD};

/// The tag of all responses.
pub(crate) const TAG: &str = "callee";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Udp,
    Tcp,
    Tls,
}

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

enum Link {
    /// The socket, and the SBC's address.
    Datagrams(Phone, &'static str),
    /// The connection, and the bytes after its last whole message.
    Connection(Box<dyn Stream>, Vec<u8>),
}

pub(crate) struct Party {
    pub(crate) user: String,
    ns: String,
    transport: Transport,
    address: SocketAddr,
    link: Link,
    /// The NOTIFYs that it has accepted.
    notifications: u64,
}

/// A request that waits for its final response.
pub(crate) struct Request {
    pub(crate) dialog: Dialog,
    method: &'static str,
    via: String,
}

impl Party {
    pub(crate) fn carrier(ns: &str) -> Party {
        let phone = Phone::new(socket_in(ns, "10.2.0.10:5060"));
        let address = phone.address;
        Party::new(ns, "+33100", Transport::Udp, address, Link::Datagrams(phone, INSIDE))
    }

    /// A phone with TLS demands a certificate that is valid today.
    pub(crate) fn phone(ns: &str, user: &str, transport: Transport, ca: &Authority) -> Party {
        let (address, link) = match transport {
            Transport::Udp => {
                let phone = Phone::new(socket_in(ns, "10.1.0.10:0"));
                (Ok(phone.address), Link::Datagrams(phone, OUTSIDE))
            }
            Transport::Tcp => {
                let stream = stream_in(ns, &format!("{OUTSIDE}:5060"));
                stream.set_read_timeout(Some(LONG)).expect("a timeout");
                stream.set_nodelay(true).expect("no delay");
                (stream.local_addr(), Link::Connection(Box::new(stream), Vec::new()))
            }
            Transport::Tls => {
                let stream = ca.connect(&format!("{OUTSIDE}:5061"), DOMAIN).expect("a handshake");
                stream.sock.set_read_timeout(Some(LONG)).expect("a timeout");
                stream.sock.set_nodelay(true).expect("no delay");
                (stream.sock.local_addr(), Link::Connection(Box::new(stream), Vec::new()))
            }
        };
        Party::new(ns, user, transport, address.expect("an address"), link)
    }

    fn new(ns: &str, user: &str, transport: Transport, address: SocketAddr, link: Link) -> Party {
        let (ns, user) = (ns.to_owned(), user.to_owned());
        Party { user, ns, transport, address, link, notifications: 0 }
    }

    /// A new media socket. A phone with TLS uses SRTP.
    pub(crate) fn audio(&self) -> Audio {
        Audio::new(&self.ns, &self.address.ip().to_string(), self.transport == Transport::Tls)
    }

    /// The state for a first request to a user or number.
    pub(crate) fn dialog_with(&self, user: &str) -> Dialog {
        let [from, to] = [&self.user, user].map(|user| format!("sip:{user}@{DOMAIN}"));
        Dialog::new(&unique(), &from, &unique(), &to)
    }

    /// Sends the next request of a dialog. `finish` adds further headers and the body.
    pub(crate) fn send_request(
        &mut self,
        mut dialog: Dialog,
        method: &'static str,
        finish: impl FnOnce(Head) -> String,
    ) -> Request {
        dialog.seq += 1;
        let via = self.new_via();
        self.send(&finish(dialog.request(method, &via).contact(&self.contact())));
        Request { dialog, method, via }
    }

    /// Like [`Party::send_request`] for a request that the SBC challenges, which is then sent again.
    pub(crate) fn send_authorized(
        &mut self,
        dialog: Dialog,
        method: &'static str,
        finish: impl Fn(Head) -> String,
    ) -> Request {
        let first = self.send_request(dialog, method, &finish);
        let code = if method == "REGISTER" { 401 } else { 407 };
        let challenge = self.expect_response(&first, code);
        let request = (method, first.dialog.target.as_str(), "");
        let proof = credentials(&challenge, code, (&self.user, PASSWORD), request);
        self.send_request(first.dialog, method, |head| finish(head.lines(&proof)))
    }

    /// Waits for a final response with this status, and acknowledges it if the request is an INVITE.
    #[track_caller]
    pub(crate) fn expect_response(&mut self, request: &Request, code: u16) -> String {
        let reply = self.wait(&format!("{code} to {}", request.method), |message| {
            is_final(message) && request.is_answered_by(message)
        });
        assert_eq!(status(&reply), Some(code), "{reply}");
        if request.method != "INVITE" {
            return reply;
        }
        let mut dialog = request.dialog.clone();
        // RFC 3261 §17.1.1.3: only the ACK of a failure belongs to the INVITE's transaction.
        let via = if code == 200 {
            dialog.follow(&reply);
            self.new_via()
        } else {
            header(&reply, "To").clone_into(&mut dialog.remote);
            request.via.clone()
        };
        self.send(&dialog.request("ACK", &via).end());
        reply
    }

    /// Waits for the first response to an INVITE, which must not reject it.
    #[track_caller]
    pub(crate) fn expect_trying(&mut self, invite: &Request) {
        let reply = self.wait("100", |it| status(it).is_some() && invite.is_answered_by(it));
        assert_eq!(status(&reply), Some(100), "{reply}");
    }

    /// Cancels an INVITE once it rings.
    pub(crate) fn cancel(&mut self, invite: &Request) {
        self.wait("180", |message| status(message) == Some(180) && invite.is_answered_by(message));
        self.send(&invite.dialog.request("CANCEL", &invite.via).end());
    }

    /// Waits for the INVITE of a call to `user`.
    pub(crate) fn expect_invite(&mut self, user: &str) -> String {
        let start = format!("INVITE sip:{user}@");
        self.wait(&start, |message| message.starts_with(&start))
    }

    /// Waits for a request in the call that `other` belongs to.
    pub(crate) fn expect_request(&mut self, method: &str, other: &str) -> String {
        self.wait(method, |message| {
            message.starts_with(method) && header(message, "Call-ID") == header(other, "Call-ID")
        })
    }

    /// Waits for the BYE of a call that this party has made, and accepts it.
    pub(crate) fn expect_bye(&mut self, dialog: &Dialog) {
        self.wait("BYE", |message| {
            message.starts_with("BYE ") && header(message, "Call-ID") == dialog.call_id
        });
    }

    /// Waits until it has accepted this many NOTIFYs in all.
    pub(crate) fn expect_notifications(&mut self, count: u64) {
        while self.notifications < count {
            self.wait("a NOTIFY", |message| message.starts_with("NOTIFY "));
        }
    }

    pub(crate) fn respond(&mut self, request: &str, status: &str, sdp: &str) {
        self.send(&response(request, status, TAG).contact(&self.contact()).sdp(sdp));
    }

    /// Returns the next message that `fits`. Meanwhile it accepts each NOTIFY, OPTIONS and BYE.
    #[track_caller]
    fn wait(&mut self, what: &str, fits: impl Fn(&str) -> bool) -> String {
        let began = Instant::now();
        let mut others = Vec::new();
        while began.elapsed() < LONG
            && let Some(message) = self.receive()
        {
            if ["NOTIFY ", "OPTIONS ", "BYE "].iter().any(|method| message.starts_with(method)) {
                self.notifications += u64::from(message.starts_with("NOTIFY "));
                self.respond(&message, "200 OK", "");
            }
            if fits(&message) {
                return message;
            }
            others.push(message);
        }
        panic!("{} ({:?}) waited in vain for {what}: {others:#?}", self.user, self.transport)
    }

    fn receive(&mut self) -> Option<String> {
        match &mut self.link {
            Link::Datagrams(phone, _) => phone.next(LONG).map(|(message, _)| message),
            Link::Connection(stream, buffer) => read_message(stream, buffer).ok(),
        }
    }

    fn send(&mut self, message: &str) {
        match &mut self.link {
            Link::Datagrams(phone, sbc) => phone.send((*sbc, 5060), message),
            Link::Connection(stream, _) => stream.write_all(message.as_bytes()).expect("send"),
        }
    }

    fn new_via(&self) -> String {
        let transport = self.transport_name().to_uppercase();
        format!("{transport} {};branch=z9hG4bK{}", self.address, unique())
    }

    fn contact(&self) -> String {
        format!("sip:{}@{};transport={}", self.user, self.address, self.transport_name())
    }

    fn transport_name(&self) -> &'static str {
        match self.transport {
            Transport::Udp => "udp",
            Transport::Tcp => "tcp",
            Transport::Tls => "tls",
        }
    }
}

impl Request {
    fn is_answered_by(&self, response: &str) -> bool {
        header(response, "Call-ID") == self.dialog.call_id
            && cseq(response) == (self.dialog.seq, self.method)
    }
}

/// A Call-ID, tag or branch.
fn unique() -> String {
    format!("{:016x}", rand::random::<u64>())
}
