//! The phones and carriers around the node of `first_day.rs`.

use std::collections::{BTreeMap, BTreeSet};

use sbc_kit::dialog::Dialog;
use sbc_kit::message::{credentials, cseq, header, headers, is_final, response, status};
use sbc_kit::phone::{Phone, Responder};
use sbc_sip::digest::Algorithm;
use sbc_tests::net::socket_in;
use sbc_tests::three::LONG;
use sbc_tests::wait_for;

pub(super) const SBC: &str = "10.1.0.1";
pub(super) const ALPHA: &str = "10.1.0.21";
pub(super) const BETA: &str = "10.1.0.22";
pub(super) const DOMAIN: &str = "office.example";
pub(super) const CARRIER_PASSWORD: &str = "only for alpha";
const NONCE: &str = "5f3a";

pub(super) struct Peers {
    ns: String,
    /// The phone of the user 101, and its password.
    phone: Phone,
    password: String,
    /// The socket from which the carrier alpha calls.
    carrier: Phone,
    callees: BTreeMap<&'static str, Responder>,
    requests: u32,
}

impl Peers {
    pub(super) fn start(ns: &str, password: String) -> Peers {
        let socket = |host: &str, port: u16| socket_in(ns, &format!("{host}:{port}"));
        let alpha = Responder::start(socket(ALPHA, 5060), answer_as_alpha);
        let beta = Responder::start(socket(BETA, 5060), |request| answer(request, BETA));
        Peers {
            ns: ns.to_owned(),
            phone: Phone::new(socket("10.1.0.10", 5101)),
            password,
            carrier: Phone::new(socket(ALPHA, 5062)),
            callees: [("alpha", alpha), ("beta", beta)].into(),
            requests: 0,
        }
    }

    /// Registers a phone that then answers every call.
    pub(super) fn register(&mut self, user: &'static str, password: &str) {
        let address = format!("10.1.0.10:5{user}");
        let socket = socket_in(&self.ns, &address);
        let phone = Phone::new(socket.try_clone().expect("a socket"));
        let aor = format!("sip:{user}@{DOMAIN}");
        let mut dialog = Dialog::new(&format!("register-{user}"), &aor, "a", &aor);
        dialog.target = format!("sip:{DOMAIN}");
        let reply = request(&phone, &mut dialog, "REGISTER", (user, password));
        assert_eq!(status(&reply), Some(200), "{reply}");
        self.callees.insert(user, Responder::start(socket, move |own| answer(own, &address)));
    }

    pub(super) fn wait_for_registration_of(&self, aor: &str) {
        wait_for("the registration with alpha", LONG, || {
            let all = self.callees["alpha"].received("REGISTER");
            all.iter()
                .any(|(own, _)| header(own, "To").contains(aor) && is_authorised(own))
                .then_some(())
        });
    }

    /// Calls a number as `alpha` or as the user 101, and hangs up. Returns the parties that were called, and
    /// the final status: `alpha beta 200`.
    pub(super) fn call(&mut self, caller: &str, number: &str) -> String {
        self.requests += 1;
        let before = self.calls_received();
        let (phone, from) = match caller {
            "alpha" => (&self.carrier, "sip:+4989123456@alpha.example".to_owned()),
            user => (&self.phone, format!("sip:{user}@{DOMAIN}")),
        };
        let to = format!("sip:{number}@{}", if caller == "alpha" { SBC } else { DOMAIN });
        let mut dialog = Dialog::new(&format!("call-{}", self.requests), &from, "a", &to);
        let reply = request(phone, &mut dialog, "INVITE", (caller, &self.password));
        if status(&reply) == Some(200) {
            dialog.follow(&reply);
            let ack = dialog.request("ACK", &phone.via(&format!("ack-{}", dialog.call_id)));
            phone.send((SBC, 5060), &ack.end());
            request(phone, &mut dialog, "BYE", (caller, &self.password));
        }
        let after = self.calls_received();
        let called =
            self.callees.keys().zip(before.iter().zip(after)).filter(|(_, (a, b))| *a != b);
        let called: String = called.map(|(name, _)| format!("{name} ")).collect();
        format!("{called}{}", status(&reply).expect("a status"))
    }

    fn calls_received(&self) -> Vec<usize> {
        let count = |callee: &Responder| {
            let invites = callee.received("INVITE");
            invites.iter().map(|(own, _)| header(own, "Call-ID")).collect::<BTreeSet<_>>().len()
        };
        self.callees.values().map(count).collect()
    }
}

/// Sends a request, answers one challenge, and returns the final response.
fn request(phone: &Phone, dialog: &mut Dialog, method: &str, login: (&str, &str)) -> String {
    let body =
        if method == "INVITE" { sdp(&phone.address.ip().to_string()) } else { String::new() };
    let mut proof = String::new();
    loop {
        dialog.seq += 1;
        let via = phone.via(&format!("{}-{}", dialog.call_id, dialog.seq));
        let head =
            dialog.request(method, &via).contact(&format!("sip:{}@{}", login.0, phone.address));
        phone.send((SBC, 5060), &head.lines(&proof).sdp(&body));
        let (reply, _) = phone.wait(method, LONG, |own| {
            is_final(own)
                && header(own, "Call-ID") == dialog.call_id
                && cseq(own) == (dialog.seq, method)
        });
        let code = status(&reply).expect("a status");
        if method == "INVITE" && code != 200 {
            let refused = Dialog { remote: header(&reply, "To").to_owned(), ..dialog.clone() };
            phone.send((SBC, 5060), &refused.request("ACK", &via).end());
        }
        if !matches!(code, 401 | 407) || !proof.is_empty() {
            return reply;
        }
        proof = credentials(&reply, code, login, (method, &dialog.target, &body));
    }
}

fn sdp(host: &str) -> String {
    format!(
        "v=0\r\no=- 1 1 IN IP4 {host}\r\ns=-\r\nc=IN IP4 {host}\r\nt=0 0\r\nm=audio 40000 RTP/AVP 8\r\n"
    )
}

/// Accepts every request, as the peer at `address`.
fn answer(request: &str, address: &str) -> Vec<String> {
    let is_keepalive = request.trim().is_empty();
    if is_keepalive || request.starts_with("ACK") || status(request).is_some() {
        return Vec::new();
    }
    let ok = response(request, "200 OK", "b");
    let host = address.split(':').next().expect("a host");
    vec![match cseq(request).1 {
        "INVITE" => ok.contact(&format!("sip:{address}")).sdp(&sdp(host)),
        "REGISTER" => ok.copy(request, &["Contact"]).header("Expires", 3600).end(),
        _ => ok.end(),
    }]
}

/// Challenges each registration and call, and fails on numbers that end with 500.
fn answer_as_alpha(request: &str) -> Vec<String> {
    let is_call = request.starts_with("INVITE");
    if (is_call || request.starts_with("REGISTER")) && !is_authorised(request) {
        let challenge = format!("Digest realm=\"alpha.example\", nonce=\"{NONCE}\"");
        let refusal = response(request, "401 Unauthorized", "b");
        return vec![refusal.header("WWW-Authenticate", challenge).end()];
    }
    if is_call && request.lines().next().is_some_and(|line| line.contains("500@")) {
        return vec![response(request, "500 Server Internal Error", "b").end()];
    }
    answer(request, ALPHA)
}

/// Whether a request proves the password. The challenge has no `qop`, so RFC 2617 §3.2.2.1 gives the
/// response as MD5(HA1:nonce:MD5(method:uri)).
fn is_authorised(request: &str) -> bool {
    let mut words = request.split(' ');
    let (method, uri) = (words.next().expect("a method"), words.next().expect("a URI"));
    let (scheme, address) = uri.split_once(':').expect("a scheme");
    // `ha1` hashes any three texts with colons between them.
    let md5 = |a: &str, b: &str, c: &str| Algorithm::Md5.ha1(a, b, c);
    let expected =
        md5(&md5("acme", "alpha.example", CARRIER_PASSWORD), NONCE, &md5(method, scheme, address));
    headers(request, "Authorization").any(|proof| proof.contains(&expected))
}
