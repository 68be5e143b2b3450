//! Generated forgeries of Via, Route and tokens. Nothing may go to a third address, and no table may keep
//! anything.

use std::collections::HashSet;
use std::net::SocketAddr;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sbc_core::contract::{Input, Output, ShardCore};
use sbc_core::net::{Flow, SendError, Target, Transport};
use sbc_core::sip::{self, HeaderName, Limits};

use crate::text::{Dialog, Text};
use crate::world::{APP1, APP2, APP3, CARRIER, PHONE, Sent, World, connected, invite};

const SEEDS: u64 = 60;
const STEPS: usize = 60;
/// Neither a trunk that a route leads to nor a sender has these hosts, or these ports.
const THIRD: [&str; 8] = [
    "10.6.6.6",
    "10.0.1.1",
    "192.0.2.99",
    "[2001:db8::6]",
    "third.example",
    "10.0.0.1:6379",
    "192.0.2.1:6379",
    "198.51.100.7:6379",
];
const BASE64: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

/// A text with another character at one place.
fn changed(text: &str, at: usize, by: usize) -> String {
    let old = BASE64.iter().position(|b| *b == text.as_bytes()[at]).expect("a token's character");
    let new = char::from(BASE64[(old + by) % BASE64.len()]);
    format!("{}{new}{}", &text[..at], &text[at + 1..])
}

fn token_of(route: &str) -> &str {
    route.trim_start_matches("<sip:").split('@').next().expect("a token")
}

#[test]
fn a_token_with_any_one_character_changed_sends_nothing_on() {
    let mut w = World::with(|setup| {
        setup.options().stateless = true;
        setup.options().path = true;
    });
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    let via = sent.via().expect("Via");
    for part in [via.params.get("pxy").expect("a token"), via.branch()] {
        for at in 0..part.len() {
            w.send(APP1, &sent.response(200).replace(part, &changed(part, at, 1))).is("");
        }
    }
    w.send(APP1, &sent.response(200).with("Call-ID: another")).is("");
    assert_eq!(w.core.stats().proxy.stateless_responses, 0);
    let callee = Dialog::of_callee(&sent, APP1);
    let register = w.send(PHONE, &Text::request("REGISTER", PHONE)).one("REGISTER>app1");
    let path = register.header(HeaderName::Path).expect("Path");
    let call = Text::request("INVITE", APP1).with(&format!("Route: {path}"));
    for (text, token) in
        [(callee.request("BYE", 1), token_of(&callee.routes[0])), (call, token_of(path))]
    {
        for at in 0..token.len() {
            w.send(APP1, &text.replace(token, &changed(token, at, 1))).is("403>app1");
        }
    }
}

#[test]
fn a_response_goes_by_our_token_whatever_the_other_vias_say() {
    let mut w = World::with(|setup| setup.options().stateless = true);
    let sent = w.send(CARRIER, &invite()).one("INVITE>app1");
    let forged =
        sent.response(200).replace("192.0.2.1:5060", "10.6.6.6:1;received=10.6.6.6;rport=2");
    assert_eq!(w.send(APP1, &forged).one("200>carrier").flow, CARRIER);
}

struct Forger {
    rng: StdRng,
    /// Messages that are valid as they are, each with its sender.
    genuine: Vec<(Flow, Text)>,
    /// The Via and Route values that the proxy has written.
    values: Vec<String>,
}

impl Forger {
    fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.rng.random_range(0..all.len())].clone()
    }

    /// Learns all that the receiver of a message could do with it.
    fn learn(&mut self, sent: &Sent) {
        let Some(method) = sent.method().map(ToString::to_string) else { return };
        for name in [HeaderName::Via, HeaderName::RecordRoute, HeaderName::Path] {
            self.values.extend(sent.header(name).map(str::to_owned));
        }
        if method != "ACK" {
            let status = self.pick(&[100, 180, 200, 200, 302, 401, 486, 487, 503, 603]);
            self.genuine.push((sent.flow, sent.response(status)));
        }
        if let Some(path) = sent.header(HeaderName::Path) {
            let call = Text::request("INVITE", sent.flow).numbered(self.genuine.len());
            self.genuine.push((sent.flow, call.with(&format!("Route: {path}"))));
        }
        if sent.has(HeaderName::RecordRoute) && sent.contact().is_ok_and(|it| it.is_some()) {
            let method = self.pick(&["BYE", "INVITE", "ACK", "NOTIFY", "CANCEL"]);
            self.genuine.push((sent.flow, Dialog::of_callee(sent, sent.flow).request(method, 2)));
        }
    }

    fn forge(&mut self, text: &Text) -> Text {
        let third = self.pick(&THIRD);
        let other = self.pick(&self.values.clone());
        let at = self.rng.random_range(0..text.0.len());
        let once = |old: &str, new: String| Text(text.0.replacen(old, &new, 1));
        match self.rng.random_range(0..11) {
            0 if !text.0.starts_with("SIP/") => text.to(&format!("sip:x@{third};transport=tcp")),
            1 => once("\r\n", format!("\r\nRoute: <sip:{third};lr>\r\n")),
            2 => once("\r\n\r\n", format!("\r\nRoute: <sip:{third}>\r\n\r\n")),
            3 => once("\r\n", format!("\r\nVia: SIP/2.0/UDP {third};branch=z9hG4bK{at}\r\n")),
            4 => Text(
                text.0.replace(";branch=", &format!(";maddr={third};received={third};branch=")),
            ),
            5 if other.starts_with('<') => once("\r\n", format!("\r\nRoute: {other}\r\n")),
            5 => once("\r\n", format!("\r\nVia: {other}\r\n")),
            6 => Text(text.0.replace(self.pick(&["192.0.2.1", "10.0.0.1", "10.0.0.9"]), third)),
            7 => Text(
                text.0
                    .replace("tag=a", "tag=_")
                    .replace("tag=b", "tag=a")
                    .replace("tag=_", "tag=b"),
            ),
            8 => text
                .with(&format!("Contact: <sip:{third}>"))
                .with(&format!("Record-Route: <sip:{third};lr>")),
            9 if BASE64.contains(&text.0.as_bytes()[at]) => {
                Text(changed(&text.0, at, self.rng.random_range(1..64)))
            }
            _ => text.clone(),
        }
    }
}

fn play(seed: u64) -> u64 {
    let mut w = World::with(|setup| {
        setup.options().stateless = seed % 3 == 1;
        setup.options().parallel = seed % 3 == 2;
        setup.options().path = true;
    });
    let third = Target::new(Transport::Tcp, "192.0.2.99:5060".parse().expect("an address"));
    w.names.insert("third.example", Ok(vec![third]));
    let mut forger =
        Forger { rng: StdRng::seed_from_u64(seed), genuine: Vec::new(), values: Vec::new() };
    let outside =
        [CARRIER, PHONE, connected(CARRIER, Transport::Tcp), connected(PHONE, Transport::Wss)];
    let mut sent = Vec::new();
    for (n, flow) in outside.into_iter().enumerate() {
        let text = Text::request(forger.pick(&["INVITE", "INVITE", "REGISTER"]), flow).numbered(n);
        sent.extend(w.send(flow, &text).0);
        forger.genuine.push((flow, Text(text.0.replace("INVITE", "CANCEL"))));
    }
    let mut seen = 0;
    // The ports at which senders have asked for their responses.
    let mut asked: HashSet<SocketAddr> = HashSet::new();
    for _ in 0..STEPS {
        sent[seen..].iter().for_each(|sent| forger.learn(sent));
        seen = sent.len();
        let (mut flow, mut text) = forger.pick(&forger.genuine.clone());
        for _ in 0..forger.rng.random_range(0..3) {
            text = forger.forge(&text);
        }
        if forger.rng.random_bool(0.1) {
            flow = forger.pick(&[CARRIER, PHONE, APP1, APP2]);
        }
        if let Some(request) = sip::salvage(text.0.clone().into(), &Limits::NONE)
            && let Some(port) = request.via().ok().and_then(|via| via.port)
        {
            asked.insert(SocketAddr::new(flow.remote.ip(), port));
        }
        let step = w.send(flow, &text).0;
        if let Some(last) = step.last().filter(|last| last.transmit.token.is_some())
            && forger.rng.random_bool(0.3)
        {
            sent.extend(w.fail(last, SendError::Closed).0);
        }
        sent.extend(step);
        // A changed name is not in the DNS.
        while let Some(output) = w.outputs.pop() {
            if let Output::Resolve { id, .. } = output {
                let input = Input::Resolved { id, result: Ok(vec![third]) };
                sent.extend(w.input(input).0);
            }
        }
        match forger.rng.random_range(0..40) {
            0 => w.take_over(),
            1 => sent.extend(w.wait_ms(6_000).distinct().0),
            _ => {}
        }
    }
    sent.extend(w.settle().0);
    for sent in &sent {
        let ip = sent.flow.remote.ip();
        let is_party = [PHONE, APP1, APP2, APP3].iter().any(|flow| flow.remote.ip() == ip);
        let is_carrier =
            w.config.routing.trunk_by_name("carrier").is_some_and(|trunk| {
                trunk.config.sources.iter().any(|source| source.net.contains(ip))
            });
        assert!(is_party || is_carrier, "seed {seed}: {}", sent.text().0);
        let to = sent.flow.remote;
        let has_port = outside.iter().any(|flow| flow.remote == to)
            || (matches!(to.port(), 5060 | 5061) && ip != PHONE.remote.ip())
            || (is_carrier && to.port() == 50_000)
            || (!sent.is_request() && (to.port() == 5060 || asked.contains(&to)));
        assert!(has_port, "seed {seed}: to {to}: {}", sent.text().0);
    }
    sent.iter().filter(|sent| sent.is_request() && sent.to_tag().is_some()).count() as u64
}

#[test]
fn generated_forgeries_reach_no_third_address() {
    let seeds =
        std::env::var("FORGERY_SEEDS").map_or(SEEDS, |count| count.parse().expect("a number"));
    let in_dialogs: u64 = (0..seeds).map(play).sum();
    assert!(in_dialogs > seeds, "the forger has had genuine tokens");
}
