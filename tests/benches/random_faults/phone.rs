//! A phone with one call at a time. It keeps the timers of RFC 3261, repeats open messages when a
//! connection ends, and notes each promise that the SBC breaks towards it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use crate::audio::Audio;
use crate::message::Message;
use crate::transport::{Protocol, Transport};

const T1: Duration = Duration::from_millis(500);
const T2: Duration = Duration::from_secs(4);
/// Timers B, F and H.
const TIMEOUT: Duration = Duration::from_secs(32);

pub(crate) struct Phone {
    transport: Transport,
    /// The audio of the current call. Without it, the phone refuses calls.
    pub(crate) audio: Option<Audio>,
    /// The number of the current call.
    pub(crate) number: String,
    dialog: Option<Dialog>,
    /// Our request without a final response.
    request: Option<Repeated>,
    /// The final status of our last request; 408 without a response.
    pub(crate) status: Option<u16>,
    /// Our 2xx without its ACK.
    answer: Option<Repeated>,
    /// Responses by the branch and CSeq of their request, and ACKs by those of their response.
    sent: HashMap<String, String>,
    branches: u64,
    pub(crate) broken: Vec<String>,
    /// Every message with its time.
    pub(crate) trace: Vec<(Instant, String)>,
}

struct Dialog {
    call_id: String,
    local: String,
    remote: String,
    target: String,
    seq: u32,
    remote_seq: u32,
}

/// A message that is sent until it has had its effect.
struct Repeated {
    message: Message,
    to: IpAddr,
    began: Instant,
    next: Instant,
    pause: Duration,
    /// [`Transport::closed`] when it was last sent.
    closed: u64,
}

impl Phone {
    pub(crate) fn new(transport: Transport) -> Phone {
        Phone {
            transport,
            audio: None,
            number: String::new(),
            dialog: None,
            request: None,
            status: None,
            answer: None,
            sent: HashMap::new(),
            branches: 0,
            broken: Vec::new(),
            trace: Vec::new(),
        }
    }

    pub(crate) fn is_in_call(&self) -> bool {
        self.dialog.is_some()
    }

    /// Whether no transaction of the phone is open.
    pub(crate) fn is_idle(&self) -> bool {
        self.request.is_none() && self.answer.is_none()
    }

    /// Forgets the call without a message.
    pub(crate) fn reset(&mut self) {
        (self.audio, self.dialog, self.request, self.answer) = (None, None, None, None);
    }

    pub(crate) fn dial(&mut self, sbc: &str) {
        let (number, protocol) = (&self.number, self.transport.protocol);
        let target =
            format!("sip:{number}@{sbc}:{};transport={}", protocol.port(), protocol.name());
        self.dialog = Some(Dialog {
            call_id: format!("call-{number}"),
            local: format!("<sip:{number}@{}>;tag=a{number}", self.transport.local.ip()),
            remote: format!("<sip:{number}@{sbc}>"),
            target,
            seq: 0,
            remote_seq: 0,
        });
        self.invite();
    }

    /// Sends an INVITE with an offer.
    pub(crate) fn invite(&mut self) {
        let sdp = self.audio.as_mut().expect("a call").sdp(false);
        self.begin("INVITE", &sdp);
    }

    pub(crate) fn hang_up(&mut self) {
        self.begin("BYE", "");
        (self.audio, self.dialog, self.answer) = (None, None, None);
    }

    fn begin(&mut self, method: &str, sdp: &str) {
        self.status = None;
        let Some(dialog) = &mut self.dialog else { return };
        dialog.seq += 1;
        let (text, to) = self.in_dialog(method, None, sdp);
        self.request = Some(self.repeated(text, to));
    }

    /// A request in the dialog and its destination. Without `branch` it begins a transaction.
    fn in_dialog(&mut self, method: &str, branch: Option<&str>, sdp: &str) -> (String, IpAddr) {
        self.branches += 1;
        let Dialog { call_id, local, remote, target, seq, .. } =
            self.dialog.as_ref().expect("a dialog");
        let (protocol, at) = (self.transport.protocol.name().to_uppercase(), self.transport.local);
        let branch =
            branch.map_or_else(|| format!("z9hG4bK{}-{}", at.ip(), self.branches), str::to_owned);
        let head = format!(
            "{method} {target} SIP/2.0\r\nVia: SIP/2.0/{protocol} {at};branch={branch}\r\nMax-Forwards: 70\r\n\
             From: {local}\r\nTo: {remote}\r\nCall-ID: {call_id}\r\nCSeq: {seq} {method}\r\n"
        );
        let host = target.split([':', '@', ';']).find_map(|part| part.parse().ok());
        (self.complete(&head, sdp), host.expect("an address in the target"))
    }

    fn complete(&self, head: &str, sdp: &str) -> String {
        let (at, protocol) = (self.transport.local, self.transport.protocol.name());
        let kind = if sdp.is_empty() { "" } else { "Content-Type: application/sdp\r\n" };
        format!(
            "{head}Contact: <sip:phone@{at};transport={protocol}>\r\n{kind}Content-Length: {}\r\n\r\n{sdp}",
            sdp.len()
        )
    }

    fn send(&mut self, text: &str, to: IpAddr) {
        self.trace.push((Instant::now(), format!("{} > {to}\n{text}", self.transport.local)));
        self.transport.send(text, to);
    }

    fn repeated(&mut self, text: String, to: IpAddr) -> Repeated {
        self.send(&text, to);
        let (began, closed) = (Instant::now(), self.transport.closed);
        Repeated { message: Message(text), to, began, next: began + T1, pause: T1, closed }
    }

    /// Sends a message again if that is due; `None` once its time is over.
    fn repeat(&mut self, mut open: Repeated, now: Instant) -> Option<Repeated> {
        // §13.3.1.4: a 2xx is repeated over every transport.
        let has_timer = self.transport.protocol == Protocol::Udp || open.message.status().is_some();
        if now >= open.next && (has_timer || open.closed != self.transport.closed) {
            open.pause = if has_timer { (open.pause * 2).min(T2) } else { T1 };
            open.next = now + open.pause;
            open.closed = self.transport.closed;
            self.send(&open.message.0, open.to);
        }
        (now < open.began + TIMEOUT).then_some(open)
    }

    pub(crate) fn poll(&mut self, now: Instant) {
        for (message, from) in self.transport.poll() {
            self.trace.push((now, format!("{} < {from}\n{}", self.transport.local, message.0)));
            let key = format!("{} {}", message.branch(), message.header("CSeq"));
            if let Some(again) = self.sent.get(&key).cloned() {
                self.send(&again, from);
            } else if let Some(status) = message.status() {
                self.take_response(&message, status, key);
            } else {
                self.take_request(&message, from, key);
            }
        }
        if let Some(request) = self.request.take() {
            self.request = self.repeat(request, now);
            if self.request.is_none() {
                self.status = Some(408);
            }
        }
        if let Some(answer) = self.answer.take() {
            self.answer = self.repeat(answer, now);
            if self.answer.is_none() {
                self.broken.push("no-ack: a 2xx got no ACK".to_owned());
            }
        }
        if let Some(audio) = &mut self.audio {
            self.broken.extend(audio.poll(now).err());
        }
    }

    fn take_response(&mut self, response: &Message, status: u16, key: String) {
        let is_ours = |request: &mut Repeated| request.message.branch() == response.branch();
        if status < 200 || self.request.take_if(is_ours).is_none() {
            return;
        }
        self.status = Some(status);
        let Some(dialog) = self.dialog.as_mut().filter(|_| response.cseq().1 == "INVITE") else {
            return;
        };
        response.header("To").clone_into(&mut dialog.remote);
        // §17.1.1.3: the ACK of a failure belongs to the INVITE's transaction.
        let branch = (status >= 300).then(|| response.branch());
        if status < 300 {
            self.follow(response);
        }
        let (ack, to) = self.in_dialog("ACK", branch, "");
        self.send(&ack, to);
        self.sent.insert(key, ack);
    }

    /// Takes the target and the SDP of a message.
    fn follow(&mut self, message: &Message) {
        if let (Some(dialog), Some(contact)) = (&mut self.dialog, message.contact()) {
            contact.clone_into(&mut dialog.target);
        }
        if let Some(audio) = self.audio.as_mut().filter(|_| !message.body().is_empty()) {
            self.broken.extend(audio.take_sdp(message.body()).err());
        }
    }

    fn take_request(&mut self, request: &Message, from: IpAddr, key: String) {
        let (seq, method) = request.cseq();
        let is_in_dialog =
            self.dialog.as_ref().is_some_and(|dialog| dialog.call_id == request.header("Call-ID"));
        if method == "ACK" {
            if is_in_dialog
                && self.answer.take_if(|answer| answer.message.cseq().0 == seq).is_some()
            {
                self.follow(request);
            }
            return;
        }
        let is_new = !request.header("To").contains(";tag=");
        let status = match method {
            "OPTIONS" if is_new => 200,
            "INVITE" if is_new => self.take_call(request),
            "CANCEL" if is_in_dialog => 200,
            _ if is_in_dialog => self.take_in_dialog(request),
            _ => 481,
        };
        let mut head = format!("SIP/2.0 {status} Phone\r\n");
        for name in ["Via", "From", "To", "Call-ID", "CSeq"] {
            let tag = if name == "To" && is_new { ";tag=b" } else { "" };
            head += &format!("{name}: {}{tag}\r\n", request.header(name));
        }
        let is_accepted_invite = method == "INVITE" && status == 200;
        let audio = self.audio.as_mut().filter(|_| is_accepted_invite);
        let sdp = audio.map_or_else(String::new, |audio| audio.sdp(!request.body().is_empty()));
        let response = self.complete(&head, &sdp);
        self.sent.insert(key, response.clone());
        if is_accepted_invite {
            self.answer = Some(self.repeated(response, from));
        } else {
            self.send(&response, from);
        }
    }

    /// The status for a new INVITE. A second one for the same call comes from the next node, after the
    /// first one failed before its answer: it replaces the first.
    fn take_call(&mut self, invite: &Message) -> u16 {
        let Some(audio) =
            self.audio.as_mut().filter(|_| invite.header("To").contains(&self.number))
        else {
            return 486;
        };
        audio.forget_sdp();
        self.dialog = Some(Dialog {
            call_id: invite.header("Call-ID").to_owned(),
            local: format!("{};tag=b", invite.header("To")),
            remote: invite.header("From").to_owned(),
            target: String::new(),
            seq: 0,
            remote_seq: invite.cseq().0,
        });
        self.follow(invite);
        200
    }

    fn take_in_dialog(&mut self, request: &Message) -> u16 {
        let (seq, method) = request.cseq();
        let dialog = self.dialog.as_mut().expect("a dialog");
        if seq <= dialog.remote_seq {
            self.broken.push(format!("old-cseq: {method} {seq} after {}", dialog.remote_seq));
            return 500;
        }
        dialog.remote_seq = seq;
        match method {
            "BYE" => self.reset(),
            // §14.2: glare.
            "INVITE" if self.request.is_some() => return 491,
            "INVITE" => self.follow(request),
            _ => {}
        }
        200
    }
}
