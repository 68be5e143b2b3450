//! A SIP peer whose messages and SDP the test writes.

use std::net::SocketAddr;

use sbc_kit::dialog::Dialog;
use sbc_kit::message::{Head, cseq, is_final, response, status};
use sbc_kit::phone::Phone;
use sbc_tests::net::socket_in;
use sbc_tests::three::{LONG, Three};

pub(super) struct Peer {
    pub(super) phone: Phone,
    pub(super) address: String,
    /// The destination of its requests.
    pub(super) next_hop: SocketAddr,
    pub(super) dialog: Dialog,
    pub(super) user: &'static str,
}

pub(super) fn body(message: &str) -> &str {
    message.split_once("\r\n\r\n").map_or("", |(_, body)| body)
}

/// An SDP of `host` with these lines for its streams.
pub(super) fn sdp(host: &str, streams: &str) -> String {
    format!("v=0\no=- 1 1 IN IP4 {host}\ns=-\nc=IN IP4 {host}\nt=0 0\n{streams}")
        .replace('\n', "\r\n")
}

pub(super) fn audio(host: &str) -> String {
    sdp(host, "m=audio 4000 RTP/AVP 8\n")
}

impl Peer {
    pub(super) fn new(ns: &str, address: &str, next_hop: &str) -> Peer {
        Peer {
            phone: Phone::without_repeats(socket_in(ns, address)),
            address: address.to_owned(),
            next_hop: next_hop.parse().expect("an address"),
            dialog: Dialog::default(),
            user: "+4989555",
        }
    }

    pub(super) fn outside(three: &Three, port: u16) -> Peer {
        Peer::new(&three.net.ns("out"), &format!("10.1.0.10:{port}"), "10.1.0.100:5060")
    }

    pub(super) fn inside(three: &Three) -> Peer {
        Peer::new(&three.net.ns("in"), "10.2.0.10:5060", "10.2.0.100:5060")
    }

    fn contact(&self) -> String {
        format!("sip:{}@{}", self.user, self.address)
    }

    /// Begins a new dialog with `to`.
    pub(super) fn address(&mut self, to: &str) {
        let id = format!("{:x}", rand::random::<u64>());
        let host = self.next_hop.ip();
        self.dialog = Dialog::new(
            &id,
            &format!("sip:{}@{host}", self.user),
            &id,
            &format!("sip:{to}@{host}"),
        );
    }

    /// The head of the next request in the dialog.
    pub(super) fn request(&mut self, method: &str) -> Head {
        self.dialog.seq += u32::from(method != "ACK");
        let via = self.phone.via(&format!("{:x}", rand::random::<u64>()));
        self.dialog.request(method, &via).contact(&self.contact())
    }

    pub(super) fn send(&self, message: &str) {
        self.phone.send(self.next_hop, message);
    }

    /// Sends a request, and returns its final response.
    pub(super) fn ask(&self, request: &str) -> String {
        self.send(request);
        self.final_response(cseq(request).1)
    }

    pub(super) fn final_response(&self, method: &str) -> String {
        self.phone.wait(method, LONG, |message| is_final(message) && cseq(message).1 == method).0
    }

    pub(super) fn invite(&mut self, number: &str, headers: &str, offer: &str) {
        self.address(number);
        let invite = self.request("INVITE").lines(headers).sdp(offer);
        self.send(&invite);
    }

    /// Waits for the 200 to its INVITE, and acknowledges it.
    pub(super) fn acknowledge(&mut self) -> String {
        let ok = self.final_response("INVITE");
        assert_eq!(status(&ok), Some(200), "{ok}");
        self.dialog.follow(&ok);
        self.send_ack(cseq(&ok).0);
        ok
    }

    /// Acknowledges the first INVITE again, for a node that has taken a young call over.
    pub(super) fn repeat_ack(&mut self) {
        self.send_ack(1);
    }

    fn send_ack(&mut self, number: u32) {
        let later = std::mem::replace(&mut self.dialog.seq, number);
        let ack = self.request("ACK").end();
        self.dialog.seq = later;
        self.send(&ack);
    }

    /// Accepts the next request with this method, and returns it.
    pub(super) fn accept(&mut self, method: &str, answer: &str) -> String {
        let (request, from) = self.phone.expect(method, LONG);
        let ok = response(&request, "200 OK", "callee").copy(&request, &["Record-Route"]);
        self.phone.send(from, &ok.contact(&self.contact()).sdp(answer));
        request
    }

    /// Answers a new call, and returns its INVITE.
    pub(super) fn answer(&mut self, answer: &str) -> String {
        let invite = self.accept("INVITE", answer);
        self.dialog = Dialog::of_callee(&invite, "callee");
        invite
    }

    /// Ends the call with `other`.
    pub(super) fn hang_up(&mut self, other: &mut Peer) {
        let bye = self.request("BYE").end();
        assert_eq!(status(&self.ask(&bye)), Some(200));
        other.accept("BYE", "");
    }
}

/// A call with these SDPs. Returns the INVITE that the callee gets, and the 200 that the caller gets.
pub(super) fn call(
    (caller, offer): (&mut Peer, &str),
    number: &str,
    (callee, answer): (&mut Peer, &str),
) -> [String; 2] {
    caller.invite(number, "", offer);
    let both = [callee.answer(answer), caller.acknowledge()];
    callee.phone.expect("ACK", LONG);
    both
}
