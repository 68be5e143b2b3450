//! A caller and a callee on UDP, whose calls ring or stand until the test ends them.

use std::time::{Duration, Instant};

use sbc_kit::dialog::Dialog;
use sbc_kit::message::{cseq, header, headers, response};
use sbc_kit::phone::{Phone, Responder};
use sbc_kit::until;
use sbc_tests::fleet::Fleet;
use sbc_tests::net::socket_in;
use sbc_tests::node::Node;
use sbc_tests::three::LONG;
use sbc_tests::wait_for;
use serde_json::Value;

const FRONT: &str = "10.1.0.100:5060";
const CALLER: &str = "10.1.0.10:5060";
const CALLEE: &str = "10.1.0.20:5060";
const TAG: &str = "own";
/// T1 of RFC 3261.
const REPEAT_EVERY: Duration = Duration::from_millis(500);
/// The calls of each fate. Their Call-IDs spread them over both cells.
const EACH: usize = 8;

/// The course of a call after the fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    Answered,
    Cancelled,
    Refused,
    /// These two are answered before the fault.
    CallerHangsUp,
    CalleeHangsUp,
}

impl Fate {
    pub(super) const ANSWERED: [Fate; 2] = [Fate::CallerHangsUp, Fate::CalleeHangsUp];
    pub(super) const ALL: [Fate; 5] =
        [Fate::Answered, Fate::Cancelled, Fate::Refused, Fate::CallerHangsUp, Fate::CalleeHangsUp];

    fn status(self) -> u16 {
        match self {
            Fate::Answered | Fate::CallerHangsUp | Fate::CalleeHangsUp => 200,
            Fate::Cancelled => 487,
            Fate::Refused => 486,
        }
    }
}

/// It lets a new call ring, and accepts all other requests.
struct Peer {
    phone: Phone,
    inbox: Responder,
    address: &'static str,
}

fn sdp(address: &str) -> String {
    let (ip, _) = address.split_once(':').expect("a port");
    format!(
        "v=0\r\no=- 1 1 IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\nm=audio 9000 RTP/AVP 8\r\n"
    )
}

fn reply(address: &str, request: &str, status: &str) -> String {
    let head = response(request, status, TAG)
        .copy(request, &["Record-Route"])
        .contact(&format!("sip:{address}"));
    if status == "200 OK" && request.starts_with("INVITE") {
        head.sdp(&sdp(address))
    } else {
        head.end()
    }
}

fn routes(message: &str) -> Vec<String> {
    let values = headers(message, "Record-Route").flat_map(|line| line.split(','));
    values.map(|value| value.trim().to_owned()).collect()
}

impl Peer {
    fn start(ns: &str, address: &'static str) -> Peer {
        let socket = socket_in(ns, address);
        let phone = Phone::new(socket.try_clone().expect("a second handle"));
        let inbox = Responder::start(socket, move |message| match message.split(' ').next() {
            Some("SIP/2.0" | "ACK") => Vec::new(),
            Some("INVITE") if !header(message, "To").contains(";tag=") => {
                vec![reply(address, message, "180 Ringing")]
            }
            _ => vec![reply(address, message, "200 OK")],
        });
        Peer { phone, inbox, address }
    }

    /// The first message that begins with `start` and belongs to a request of this call.
    fn got(&self, start: &str, call_id: &str, method: &str) -> Option<String> {
        let mut messages = self.inbox.received(start).into_iter().map(|(text, _)| text);
        messages.find(|text| header(text, "Call-ID") == call_id && cseq(text).1 == method)
    }

    fn request(&self, dialog: &Dialog, method: &str, branch: &str) -> String {
        let head = dialog.request(method, &self.phone.via(&format!("{branch}{}", dialog.call_id)));
        match method {
            "INVITE" => head.contact(&format!("sip:{}", self.address)).sdp(&sdp(self.address)),
            _ => head.end(),
        }
    }
}

/// Sends these messages to the front again and again, until `result` has a value.
fn repeat<T>(messages: &[(&Peer, &str)], mut result: impl FnMut() -> Option<T>) -> T {
    let mut due = Instant::now();
    wait_for(&format!("the effect of\n{}", messages[0].1), LONG, || {
        if Instant::now() >= due {
            messages.iter().for_each(|(peer, message)| peer.phone.send(FRONT, message));
            due = Instant::now() + REPEAT_EVERY;
        }
        result()
    })
}

pub(super) struct Call {
    fate: Fate,
    /// That of the caller. Its Call-ID is the dialled number.
    dialog: Dialog,
    /// As the callee has got it.
    invite: String,
}

pub(super) struct Peers {
    caller: Peer,
    callee: Peer,
    calls_made: usize,
}

impl Peers {
    pub(super) fn start(fleet: &Fleet) -> Peers {
        let caller = Peer::start(&fleet.net.ns("out"), CALLER);
        Peers { caller, callee: Peer::start(&fleet.net.ns("in"), CALLEE), calls_made: 0 }
    }

    /// Brings some calls of each fate to the moment of the fault.
    pub(super) fn begin(&mut self, fates: &[Fate]) -> Vec<Call> {
        let numbers = 1_000 + self.calls_made..;
        self.calls_made += fates.len() * EACH;
        numbers.zip(fates.repeat(EACH)).map(|(number, fate)| self.ring(number, fate)).collect()
    }

    fn ring(&self, number: usize, fate: Fate) -> Call {
        let (id, called) = (number.to_string(), format!("sip:{number}@{FRONT}"));
        let dialog =
            Dialog { seq: 1, ..Dialog::new(&id, &format!("sip:a@{CALLER}"), TAG, &called) };
        let invite = self.caller.request(&dialog, "INVITE", "i");
        repeat(&[(&self.caller, &invite)], || self.caller.got("SIP/2.0 180", &id, "INVITE"));
        let (invite, _) = self.callee.inbox.received(&format!("INVITE sip:{number}@")).remove(0);
        let mut call = Call { fate, dialog, invite };
        if Fate::ANSWERED.contains(&fate) {
            self.finish_invite(&mut call, "200 OK");
        }
        call
    }

    /// The callee sends a final response. The caller gets it, and both get or send their ACK.
    fn finish_invite(&self, Call { dialog, invite, .. }: &mut Call, status: &str) {
        let Peers { caller, callee, .. } = self;
        let (sent, start) = (reply(CALLEE, invite, status), format!("SIP/2.0 {}", &status[..3]));
        let got = repeat(&[(callee, &sent)], || caller.got(&start, &dialog.call_id, "INVITE"));
        let ack = if status == "200 OK" {
            dialog.follow(&got);
            dialog.routes = routes(&got).into_iter().rev().collect();
            caller.request(dialog, "ACK", "a")
        } else {
            dialog.remote = header(&got, "To").to_owned();
            caller.request(dialog, "ACK", "i")
        };
        repeat(&[(caller, &ack), (callee, &sent)], || {
            callee.got("ACK", header(invite, "Call-ID"), "ACK")
        });
    }

    fn play(&self, call: &mut Call) {
        let Peers { caller, callee, .. } = self;
        let (of_caller, of_callee) =
            (call.dialog.call_id.clone(), header(&call.invite, "Call-ID").to_owned());
        let cross =
            |method, (from, own): (&Peer, &str), (to, other): (&Peer, &str), request: String| {
                repeat(&[(from, &request)], || from.got("SIP/2.0 200", own, method));
                wait_for(&format!("the other side to get\n{request}"), LONG, || {
                    to.got(method, other, method)
                });
            };
        let (a, b) = ((caller, of_caller.as_str()), (callee, of_callee.as_str()));
        match call.fate {
            Fate::Refused => self.finish_invite(call, "486 Busy Here"),
            Fate::Cancelled => {
                cross("CANCEL", a, b, caller.request(&call.dialog, "CANCEL", "i"));
                self.finish_invite(call, "487 Request Terminated");
            }
            Fate::Answered | Fate::CallerHangsUp => {
                if call.fate == Fate::Answered {
                    self.finish_invite(call, "200 OK");
                }
                call.dialog.seq += 1;
                cross("BYE", a, b, caller.request(&call.dialog, "BYE", "b"));
            }
            Fate::CalleeHangsUp => {
                let dialog = Dialog {
                    routes: routes(&call.invite),
                    seq: 1,
                    ..Dialog::of_callee(&call.invite, TAG)
                };
                cross("BYE", b, a, callee.request(&dialog, "BYE", "b"));
            }
        }
    }

    /// Lets all calls meet their fate at once. Each must leave one CDR with its real peers, and nothing else.
    pub(super) fn end(&self, mut calls: Vec<Call>, fleet: &Fleet, dead: &Node) {
        std::thread::scope(|scope| {
            for call in &mut calls {
                scope.spawn(|| self.play(call));
            }
        });
        until("the cells to be empty", LONG, || fleet.calls(1) + fleet.calls(2) == 0);
        let is_of = |cdr: &Value, call: &Call| cdr["a"]["call_id"] == call.dialog.call_id;
        let cdrs = wait_for("a CDR of each call", LONG, || {
            let nodes = fleet.clusters[1..].iter().flatten().chain([dead]);
            let cdrs: Vec<Value> = nodes.flat_map(Node::cdrs).collect();
            calls.iter().all(|call| cdrs.iter().any(|cdr| is_of(cdr, call))).then_some(cdrs)
        });
        let mut met = Vec::new();
        for call in &calls {
            let own: Vec<&Value> = cdrs.iter().filter(|cdr| is_of(cdr, call)).collect();
            let [cdr] = own[..] else { panic!("several CDRs: {own:?}") };
            assert!(
                cdr["status"] == call.fate.status() && cdr["cause"].is_null(),
                "{:?}: {cdr}",
                call.fate
            );
            let peers = [&cdr["source"], &cdr["transport"], &cdr["a"]["peer"], &cdr["b"]["peer"]];
            assert_eq!(peers, [CALLER, "udp", CALLER, CALLEE], "{cdr}");
            met.push((call.fate, cdr["node"] == "c2n0"));
        }
        let has_met_both = |(fate, cell): &(Fate, bool)| met.contains(&(*fate, !cell));
        assert!(met.iter().all(has_met_both), "each fate needs a call in each cell: {met:?}");
    }
}
