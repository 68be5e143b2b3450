//! SIPS end to end (RFC 5630): phones over TLS register and call with `sips:` URIs. All packets are
//! captured, and none contains SIP in clear text.

use std::io::Write as _;
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use sbc_kit::command::in_namespace;
use sbc_kit::dialog::Dialog;
use sbc_kit::message::{credentials, header, read_message, response};
use sbc_tests::can_make_namespaces;
use sbc_tests::capture::Capture;
use sbc_tests::net::exchange_within;

use crate::edge::Edge;

const LIMIT: Duration = Duration::from_secs(15);
const SDP: &str = "v=0\r\no=x 1 1 IN IP4 10.1.0.10\r\ns=-\r\nc=IN IP4 10.1.0.10\r\nt=0 0\r\n\
                   m=audio 40000 RTP/AVP 8\r\na=rtpmap:8 PCMA/8000\r\n";

/// A phone with its own TLS connection.
struct Phone {
    child: Child,
    input: ChildStdin,
    heard: Receiver<String>,
    user: &'static str,
    seq: u32,
}

impl Drop for Phone {
    fn drop(&mut self) {
        // The process may already have ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Phone {
    fn new(edge: &Edge, user: &'static str) -> Phone {
        let ca = edge.dir.path().join("sbc.pem");
        let mut child = in_namespace(&edge.net.ns("out"), "openssl")
            .args(["s_client", "-quiet"])
            .args(["-connect", "10.1.0.1:5061", "-verify_return_error", "-CAfile"])
            .arg(ca)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("openssl");
        let input = child.stdin.take().expect("stdin");
        let mut output = child.stdout.take().expect("stdout");
        let (told, heard) = channel();
        std::thread::spawn(move || {
            let mut buffer = Vec::new();
            while let Ok(message) = read_message(&mut output, &mut buffer) {
                if told.send(message).is_err() {
                    return;
                }
            }
        });
        Phone { child, input, heard, user, seq: 0 }
    }

    fn send(&mut self, text: &str) {
        self.input.write_all(text.as_bytes()).expect("the connection lives");
        self.input.flush().expect("the connection lives");
    }

    /// Waits for the next message that begins with `start`; skips provisional responses.
    fn expect(&self, start: &str) -> String {
        let end = Instant::now() + LIMIT;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            let message = self.heard.recv_timeout(left);
            let message =
                message.unwrap_or_else(|e| panic!("{} waits for {start}: {e}", self.user));
            if message.starts_with(start) {
                return message;
            }
            assert!(
                message.starts_with("SIP/2.0 1"),
                "{} wants {start}, got\n{message}",
                self.user
            );
        }
    }

    /// Sends a request; `to` may include a tag.
    fn request(&mut self, method: &str, uri: &str, to: &str, more: &str, body: &str) {
        if method != "ACK" {
            self.seq += 1;
        }
        let (user, seq) = (self.user, self.seq);
        let call = if method == "REGISTER" { "register" } else { "call" };
        let from = format!("sips:{user}@example.com");
        let first = Dialog::new(&format!("{call}-{user}"), &from, user, uri);
        // The ACK for a failure response has the branch of its INVITE (RFC 3261 §17.1.1.3).
        let via = format!("TLS 10.1.0.10:5061;branch=z9hG4bK{user}{seq};rport");
        let head = Dialog { remote: to.to_owned(), seq, ..first }.request(method, &via);
        self.send(&head.contact(&self.contact()).lines(more).sdp(body));
    }

    fn contact(&self) -> String {
        format!("sips:{}@10.1.0.10:5061", self.user)
    }

    fn register(&mut self) -> String {
        let (uri, to) = ("sips:example.com", format!("<sips:{}@example.com>", self.user));
        self.request("REGISTER", uri, &to, "", "");
        let challenge = self.expect("SIP/2.0 401");
        let line = credentials(&challenge, 401, (self.user, "secret"), ("REGISTER", uri, ""));
        self.request("REGISTER", uri, &to, &line, "");
        self.expect("SIP/2.0 200")
    }

    /// Calls a URI, with credentials if the SBC asks for them.
    fn call(&mut self, uri: &str) {
        let to = format!("<{uri}>");
        self.request("INVITE", uri, &to, "", SDP);
        let challenge = self.expect("SIP/2.0 407");
        self.request("ACK", uri, header(&challenge, "To"), "", "");
        let line = credentials(&challenge, 407, (self.user, "secret"), ("INVITE", uri, ""));
        self.request("INVITE", uri, &to, &line, SDP);
    }

    /// Answers a received request.
    fn answer(&mut self, request: &str, body: &str) {
        let head = response(request, "200 OK", "callee").copy(request, &["Record-Route"]);
        self.send(&head.contact(&self.contact()).sdp(body));
    }
}

const OURS: &str = "<sips:10.1.0.1:5061>";

#[test]
fn rfc5630_a_sips_call_between_phones_is_never_seen_in_the_clear() {
    if !can_make_namespaces("sips") {
        return;
    }
    let edge = Edge::with("masquerade", "");
    let capture = Capture::start(&edge.net.ns("sbc"), edge.dir.path(), "br0");
    let (mut alice, mut bob) = (Phone::new(&edge, "alice"), Phone::new(&edge, "bob"));
    let ok = alice.register();
    assert!(header(&ok, "Contact").starts_with("<sips:alice@10.1.0.10:5061>"), "{ok}");
    bob.call("sips:alice@example.com");
    let invite = alice.expect("INVITE sips:alice@10.1.0.10:5061 ");
    assert_eq!(header(&invite, "Contact"), OURS);
    assert!(header(&invite, "Via").starts_with("SIP/2.0/TLS 10.1.0.1:5061;"), "{invite}");
    assert!(header(&invite, "To").starts_with("<sips:alice@"), "{invite}");
    alice.answer(&invite, SDP);
    let ok = bob.expect("SIP/2.0 200");
    assert_eq!(header(&ok, "Contact"), OURS);
    let to = header(&ok, "To").to_owned();
    bob.request("ACK", "sips:10.1.0.1:5061", &to, "", "");
    alice.expect("ACK sips:alice@10.1.0.10:5061 ");
    bob.request("BYE", "sips:10.1.0.1:5061", &to, "", "");
    let bye = alice.expect("BYE sips:alice@10.1.0.10:5061 ");
    alice.answer(&bye, "");
    bob.expect("SIP/2.0 200");
    let pcap = capture.stop();
    assert!(pcap.count("tls && tcp.port == 5061") > 10);
    assert_eq!(pcap.count("udp.port == 5060 || tcp.port == 5060"), 0);
    assert!(!pcap.contains("alice@example.com"), "SIP in the clear");
    let cdrs = edge.node.wait_cdrs(1);
    assert_eq!(cdrs[0]["status"], 200, "{}", cdrs[0]);
    edge.node.stop();
}

#[test]
fn rfc5630_a_phone_in_the_clear_is_no_way_for_a_sips_call() {
    if !can_make_namespaces("sips refused") {
        return;
    }
    let edge = Edge::with("masquerade", "");
    let out = edge.net.ns("out");
    // Alice registers over UDP, where a sips Contact is not allowed.
    let register = |contact: &str, seq: u32, more: &str| {
        let text = format!(
            "REGISTER sip:example.com SIP/2.0\r\n\
             Via: SIP/2.0/UDP 10.1.0.10:5066;branch=z9hG4bKclear{seq};rport\r\nMax-Forwards: 70\r\n\
             From: <sip:alice@example.com>;tag=a\r\nTo: <sip:alice@example.com>\r\n\
             Call-ID: clear\r\nCSeq: {seq} REGISTER\r\nContact: <{contact}>\r\n{more}\
             Content-Length: 0\r\n\r\n"
        );
        let answer =
            exchange_within(LIMIT, &out, "10.1.0.10:5066", "10.1.0.1:5060", text.as_bytes());
        String::from_utf8(answer).expect("text")
    };
    let authorized = |contact: &str, seq: u32| {
        let challenge = register(contact, seq, "");
        let request = ("REGISTER", "sip:example.com", "");
        register(contact, seq + 1, &credentials(&challenge, 401, ("alice", "secret"), request))
    };
    let refused = authorized("sips:alice@10.1.0.10:5066", 1);
    assert!(refused.starts_with("SIP/2.0 400"), "{refused}");
    let ok = authorized("sip:alice@10.1.0.10:5066", 3);
    assert!(ok.starts_with("SIP/2.0 200"), "{ok}");
    let mut bob = Phone::new(&edge, "bob");
    bob.call("sips:alice@example.com");
    let refused = bob.expect("SIP/2.0 480");
    assert_eq!(header(&refused, "Warning"), "380 10.1.0.1 \"SIPS Not Allowed\"");
    bob.request("ACK", "sips:alice@example.com", header(&refused, "To"), "", "");
    // A request for a sips URI is refused over UDP, too.
    let message = "MESSAGE sips:alice@example.com SIP/2.0\r\n\
                   Via: SIP/2.0/UDP 10.1.0.10:5067;branch=z9hG4bKm;rport\r\nMax-Forwards: 70\r\n\
                   From: <sip:bob@example.com>;tag=b\r\nTo: <sips:alice@example.com>\r\n\
                   Call-ID: m\r\nCSeq: 1 MESSAGE\r\nContent-Length: 0\r\n\r\n";
    let answer =
        exchange_within(LIMIT, &out, "10.1.0.10:5067", "10.1.0.1:5060", message.as_bytes());
    let refused = String::from_utf8(answer).expect("text");
    assert!(refused.starts_with("SIP/2.0 480"), "{refused}");
    assert_eq!(header(&refused, "Warning"), "380 10.1.0.1 \"SIPS Not Allowed\"");
    edge.node.stop();
}
