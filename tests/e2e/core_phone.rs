//! A scripted phone whose registrar is behind a cluster of three nodes.

use std::cell::Cell;
use std::path::Path;
use std::time::{Duration, Instant};

use sbc_kit::dialog::Dialog;
use sbc_kit::message::{Head, header, is_final, response, status};
use sbc_kit::phone::{Phone, Responder};
use sbc_tests::net::socket_in;
use sbc_tests::three::{LONG, Three};
use sbc_tests::wait_for;

const SBC: &str = "10.1.0.100:5060";
/// T1 of RFC 3261.
const REPEAT_AFTER: Duration = Duration::from_millis(500);

/// Replaces the trunks and routes in the configuration of a node: `[registrar]` leads to the trunk `core`.
pub(crate) fn with_core(config: &str, trunk_keys: &str, upstream_keys: &str) -> String {
    let (head, rest) = config.split_once("[[trunk]]").expect("a trunk");
    let (_, cluster) = rest.split_once("[cluster]").expect("a cluster");
    format!(
        "{head}[[trunk]]\nname = \"core\"\ninterface = \"core\"\npeers = \"10.2.0.10\"\n{trunk_keys}\n\
         [[trunk]]\nname = \"phones\"\ninterface = \"access\"\n\
         [registrar]\ntrunk = \"phones\"\ndomains = [\"core.example\"]\n\
         [[registrar.upstream]]\ntrunk = \"core\"\n{upstream_keys}\n\
         [[route]]\nsource = \"phones\"\ntarget = \"core\"\n\
         [[route]]\nsource = \"core\"\ntarget = \"phones\"\n[cluster]{cluster}"
    )
}

/// A file of `tests/peers`, for a peer whose files are in `dir`.
pub(crate) fn peer_file(name: &str, dir: &Path) -> String {
    let text = std::fs::read_to_string(sbc_tests::root().join("tests/peers").join(name));
    text.expect(name).replace("@DIR@", &dir.to_string_lossy())
}

/// Kills the node that has the addresses, once its writes so far are committed.
pub(crate) fn kill_holder(three: &mut Three) -> usize {
    let holder = three.holder();
    three.node(holder).wait_committed();
    three.kill(holder);
    three.survivor(holder)
}

/// An offer or answer; `version` counts the offers of a call.
pub(crate) fn sdp(port: u16, version: u32, direction: &str) -> String {
    format!(
        "v=0\r\no=- 1 {version} IN IP4 10.1.0.10\r\ns=-\r\nc=IN IP4 10.1.0.10\r\nt=0 0\r\n\
         m=audio {port} RTP/AVP 0\r\na={direction}\r\n"
    )
}

/// Answers all requests by itself, and keeps all messages.
pub(crate) struct CorePhone {
    pub(crate) contact: String,
    sender: Phone,
    inbox: Responder,
    requests: Cell<u32>,
}

impl CorePhone {
    /// `answer` has the further headers of its 200 to an INVITE. Without it, the phone is busy.
    pub(crate) fn start(
        three: &Three,
        user: &str,
        port: u16,
        answer: Option<&'static str>,
    ) -> Self {
        let socket = socket_in(&three.net.ns("out"), &format!("10.1.0.10:{port}"));
        let sender = Phone::new(socket.try_clone().expect("a second handle"));
        let contact = format!("sip:{user}@10.1.0.10:{port}");
        let own = contact.clone();
        let inbox = Responder::start(socket, move |request| {
            let ok = || response(request, "200 OK", "callee").contact(&own);
            match (request.split(' ').next(), answer) {
                (Some("SIP/2.0" | "ACK"), _) => Vec::new(),
                (Some("INVITE"), None) => vec![response(request, "486 Busy Here", "busy").end()],
                (Some("INVITE"), Some(headers)) if request.contains("a=sendonly") => {
                    vec![ok().lines(headers).sdp(&sdp(port + 1_000, 2, "recvonly"))]
                }
                (Some("INVITE"), Some(headers)) => {
                    vec![ok().lines(headers).sdp(&sdp(port + 1_000, 1, "sendrecv"))]
                }
                _ => vec![ok().end()],
            }
        });
        CorePhone { contact, sender, inbox, requests: Cell::new(0) }
    }

    fn via(&self) -> String {
        self.requests.set(self.requests.get() + 1);
        self.sender.via(&format!("{}.{};rport", self.sender.address.port(), self.requests.get()))
    }

    /// A dialog that the phone begins.
    pub(crate) fn dialog(&self, from: &str, to: &str) -> Dialog {
        let call_id = format!("{}-{}", self.sender.address.port(), self.requests.get());
        Dialog::new(&call_id, from, "phone", to)
    }

    /// Repeats a request until it has a final response, which it returns. `finish` adds headers and a body.
    pub(crate) fn ask(
        &self,
        dialog: &mut Dialog,
        method: &str,
        finish: impl FnOnce(Head) -> String,
    ) -> String {
        dialog.seq += 1;
        let via = self.via();
        let request = finish(dialog.request(method, &via));
        let branch = via.split("rport").next().expect("a branch");
        let mut due = Instant::now();
        let answer = wait_for(&format!("the response to\n{request}"), LONG, || {
            if Instant::now() >= due {
                self.sender.send(SBC, &request);
                due = Instant::now() + REPEAT_AFTER;
            }
            self.received("SIP/2.0").into_iter().find(|it| is_final(it) && it.contains(branch))
        });
        let is_accepted = status(&answer).is_some_and(|status| status < 300);
        if is_accepted && matches!(method, "INVITE" | "SUBSCRIBE") {
            dialog.follow(&answer);
        }
        if method == "INVITE" {
            let via = if is_accepted { self.via() } else { via };
            let ack = Dialog { remote: header(&answer, "To").to_owned(), ..dialog.clone() };
            self.sender.send(SBC, &ack.request("ACK", &via).end());
        }
        answer
    }

    /// Sends a request with the phone's Contact, further header lines and an SDP, and expects a status.
    #[track_caller]
    pub(crate) fn expect(
        &self,
        wanted: u16,
        (dialog, method): (&mut Dialog, &str),
        headers: &str,
        sdp: &str,
    ) -> String {
        let answer =
            self.ask(dialog, method, |it| it.contact(&self.contact).lines(headers).sdp(sdp));
        assert_eq!(status(&answer), Some(wanted), "{answer}");
        answer
    }

    pub(crate) fn received(&self, start: &str) -> Vec<String> {
        self.inbox.received(start).into_iter().map(|(message, _)| message).collect()
    }

    /// Waits until the last request of a method that has `mark` also has `wanted`, and returns it.
    #[track_caller]
    pub(crate) fn last_has(&self, (method, mark): (&str, &str), wanted: &str) -> String {
        let mut shown = String::new();
        wait_for(&format!("{method} with {wanted} at {}", self.contact), LONG, || {
            let last = self.received(method).into_iter().rfind(|it| it.contains(mark))?;
            if last != shown {
                println!("{} has\n{last}", self.contact);
                shown.clone_from(&last);
            }
            last.contains(wanted).then_some(last)
        })
    }

    /// Fails if the phone has seen an address of the core's network.
    pub(crate) fn assert_core_is_hidden(&self) {
        for message in self.received("") {
            assert!(!message.contains("10.2.0."), "{message}");
        }
    }
}
