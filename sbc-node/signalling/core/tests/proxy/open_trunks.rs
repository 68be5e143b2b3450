//! The senders of a trunk that stands for anybody are strangers.

use std::sync::Arc;

use sbc_core::contract::ShardCore;
use sbc_core::guard::{Access, AccessList, AccessRule, CountryRule, Guard, GuardConfig, Scanners};
use sbc_core::net::Flow;

use crate::text::{Dialog, Text};
use crate::world::{CARRIER, PHONE, Sent, World, udp};

const CREDENTIALS: &str = "Authorization: Digest username=\"alice\", realm=\"r\", nonce=\"n\", uri=\"sip:r\", \
                           response=\"00000000000000000000000000000000\"";
const CHALLENGE: &str = "WWW-Authenticate: Digest realm=\"r\", nonce=\"n\"";

fn guarded(is_stateless: bool, change: impl FnOnce(&mut GuardConfig)) -> World {
    let mut w = World::with(|setup| setup.options().stateless = is_stateless);
    let mut config = GuardConfig::default();
    change(&mut config);
    let guard = Arc::new(Guard::new(config, w.now));
    w.configure(|config| config.guard = Some(guard));
    w
}

fn is_banned(w: &World, flow: Flow) -> bool {
    w.config.guard.as_ref().is_some_and(|guard| guard.find(w.now, flow.remote.ip()).is_some())
}

/// Sends 25 different requests, more than the guard tolerates, and lets the server answer each.
fn attempts(w: &mut World, flow: Flow, text: &Text, response: impl Fn(&Sent) -> Text) {
    let stats = w.core.stats().proxy;
    let first =
        usize::try_from(stats.stateful_requests + stats.stateless_requests).expect("a count");
    for n in first..first + 25 {
        if is_banned(w, flow) {
            return;
        }
        let sent = w.send(flow, &text.numbered(n).replace("bob@", &format!("bob{n}@"))).0.remove(0);
        w.send(sent.flow, &response(&sent));
    }
}

fn challenge(sent: &Sent) -> Text {
    sent.response(401).with(CHALLENGE)
}

#[test]
fn scanners_and_floods_are_dropped_unless_they_come_from_a_listed_source() {
    let scan = |flow| Text::request("INVITE", flow).with("User-Agent: friendly-scanner");
    let mut w = guarded(false, |config| config.scanners = Scanners::usual());
    w.send(CARRIER, &scan(CARRIER)).is("INVITE>app1");
    w.send(PHONE, &scan(PHONE)).is("");
    assert!(is_banned(&w, PHONE));
    let w = guarded(false, |config| config.pike.density = 10);
    let floods = |flow| (0..200).any(|_| !w.core.accepts_data(w.now, &flow));
    assert!(!floods(CARRIER) && floods(PHONE));
}

#[test]
fn the_access_list_of_the_trunk_applies_to_them_and_to_nobody_else() {
    let by_country = AccessRule {
        sources: vec!["198.51.100.7/32".parse().expect("a network")],
        transports: Vec::new(),
        countries: CountryRule::In(Vec::new(), true),
        methods: Vec::new(),
        access: Access::Allow,
    };
    let list = AccessList { rules: vec![by_country], otherwise: Access::Reject };
    let mut w = guarded(false, |config| _ = config.trunk_access.insert("phones".into(), list));
    let abroad = udp([198, 51, 100, 8], 5060);
    w.send(abroad, &Text::request("INVITE", abroad)).is("403>198.51.100.8");
    w.send(PHONE, &Text::request("INVITE", PHONE)).is("INVITE>app1");
    w.send(CARRIER, &Text::request("INVITE", CARRIER).numbered(1)).is("INVITE>app1");
}

#[test]
fn requests_go_to_their_flow_whatever_their_contact_says() {
    let mut w = World::new();
    let text = Text::request("INVITE", PHONE).with("Contact: <sip:alice@198.51.100.7:5060>");
    let sent = w.send(PHONE, &text).one("INVITE>app1");
    let bye = w.in_dialog(&Dialog::of_callee(&sent, sent.flow), "BYE", 1).one("BYE>phone");
    assert_eq!(bye.flow, PHONE);
}

#[test]
fn a_404_to_their_register_counts_as_an_unknown_user() {
    for is_stateless in [false, true] {
        let mut w = guarded(is_stateless, |_| {});
        for (flow, method, bans) in
            [(CARRIER, "REGISTER", false), (PHONE, "MESSAGE", false), (PHONE, "REGISTER", true)]
        {
            attempts(&mut w, flow, &Text::request(method, flow), |sent| sent.response(404));
            assert_eq!(is_banned(&w, flow), bans, "{method}");
        }
    }
}

#[test]
fn a_new_challenge_of_their_credentials_counts_as_a_wrong_password() {
    for (is_stateless, method) in [(false, "REGISTER"), (true, "REGISTER"), (false, "INVITE")] {
        let mut w = guarded(is_stateless, |_| {});
        let text = Text::request(method, PHONE);
        attempts(&mut w, CARRIER, &Text::request(method, CARRIER).with(CREDENTIALS), challenge);
        attempts(&mut w, PHONE, &text, challenge);
        let stale = format!("{CHALLENGE}, stale=true");
        attempts(&mut w, PHONE, &text.with(CREDENTIALS), |sent| sent.response(401).with(&stale));
        assert!(!is_banned(&w, PHONE) && !is_banned(&w, CARRIER));
        attempts(&mut w, PHONE, &text.with(CREDENTIALS), challenge);
        assert!(is_banned(&w, PHONE));
    }
}

#[test]
fn an_old_nonce_is_no_wrong_password_while_its_user_is_registered_on_that_flow() {
    let subscribe = Text::request("SUBSCRIBE", PHONE).with(CREDENTIALS);
    let neighbour = udp([198, 51, 100, 7], 40_002);
    for (flow, text, wait_ms, bans) in [
        (PHONE, subscribe.clone(), 0, false),
        (PHONE, subscribe.with("From: <sip:alice@other.example>;tag=a"), 0, true),
        (PHONE, subscribe.replace("\"alice", "\"carol"), 0, true),
        (PHONE, subscribe.with(&format!("Proxy-{CREDENTIALS}")), 0, true),
        (PHONE, subscribe.replace("realm=\"r", "realm=\"other"), 0, true),
        (neighbour, subscribe.clone(), 0, true),
        (PHONE, subscribe.clone(), 61_000, true),
    ] {
        let mut w = guarded(false, |_| {});
        let register = Text::request("REGISTER", PHONE).with(CREDENTIALS);
        let sent = w.send(PHONE, &register).one("REGISTER>app1");
        w.send(sent.flow, &sent.response(200).with("Expires: 60")).is("200>phone");
        w.wait_ms(wait_ms);
        attempts(&mut w, flow, &text, challenge);
        assert_eq!(is_banned(&w, PHONE), bans, "{}", text.0);
    }
}

/// A challenge whose nonce is not the one in [`CREDENTIALS`], and that does not say `stale`.
fn new_challenge(sent: &Sent) -> Text {
    sent.response(401).with(&CHALLENGE.replace("nonce=\"n", "nonce=\"fresh"))
}

/// Sends request `n` of the phone, and lets the server answer it.
fn exchange(w: &mut World, text: &Text, n: usize, response: impl Fn(&Sent) -> Text) {
    let sent = w.send(PHONE, &text.numbered(n)).0.remove(0);
    w.send(sent.flow, &response(&sent));
}

/// A request with the credentials of user `n`.
fn request_of_user(method: &str, n: usize) -> Text {
    Text::request(method, PHONE).with(CREDENTIALS).replace("alice", &format!("user{n}"))
}

#[test]
fn a_403_to_their_credentials_counts_as_a_wrong_password_with_any_method() {
    let forbidden = |sent: &Sent| sent.response(403);
    for is_stateless in [false, true] {
        for method in ["REGISTER", "INVITE", "SUBSCRIBE", "MESSAGE"] {
            for header in [CREDENTIALS.to_owned(), format!("Proxy-{CREDENTIALS}")] {
                let mut w = guarded(is_stateless, |_| {});
                let text = Text::request(method, PHONE);
                attempts(&mut w, PHONE, &text, forbidden);
                assert!(!is_banned(&w, PHONE), "{method} without credentials");
                attempts(&mut w, PHONE, &text.with(&header), forbidden);
                assert!(is_banned(&w, PHONE), "{method} {header}");
            }
        }
    }
}

#[test]
fn a_registered_user_that_dials_barred_numbers_is_not_banned() {
    let mut w = guarded(false, |_| {});
    let register = Text::request("REGISTER", PHONE).with(CREDENTIALS);
    exchange(&mut w, &register, 0, |sent| sent.response(200).with("Expires: 60"));
    let invite = Text::request("INVITE", PHONE).with(CREDENTIALS);
    attempts(&mut w, PHONE, &invite, |sent| sent.response(403));
    assert!(!is_banned(&w, PHONE));
}

#[test]
fn a_pbx_that_never_registers_is_not_banned_for_barred_numbers_among_its_calls() {
    for is_stateless in [false, true] {
        for usual in [200, 486] {
            let mut w = guarded(is_stateless, |_| {});
            let invite = Text::request("INVITE", PHONE).with(CREDENTIALS);
            for n in 0..45 {
                let status = if n % 3 == 0 { usual } else { 403 };
                exchange(&mut w, &invite, n, |sent| sent.response(status));
            }
            assert!(!is_banned(&w, PHONE), "{usual}");
        }
    }
}

/// Servers pass a call to one of their users on without checking its credentials.
#[test]
fn a_call_with_made_up_credentials_does_not_clear_guesses() {
    for (is_stateless, method) in [(false, "REGISTER"), (true, "REGISTER"), (false, "INVITE")] {
        let mut w = guarded(is_stateless, |_| {});
        for n in 0..20 {
            assert!(!is_banned(&w, PHONE));
            exchange(&mut w, &request_of_user("INVITE", 1), 2 * n, |sent| sent.response(486));
            exchange(&mut w, &request_of_user(method, 2), 2 * n + 1, |sent| sent.response(403));
        }
        assert!(is_banned(&w, PHONE), "{method}");
    }
}

#[test]
fn an_office_whose_nonces_are_all_stale_is_not_banned() {
    let blf_key =
        |n| Text::request("SUBSCRIBE", PHONE).with(CREDENTIALS).replace("bob", &format!("key{n}"));
    let registrations: Vec<Text> = (0..60).map(|n| request_of_user("REGISTER", n)).collect();
    let subscriptions: Vec<Text> = (0..60).map(blf_key).collect();
    for is_stateless in [false, true] {
        for requests in [&registrations, &subscriptions] {
            let mut w = guarded(is_stateless, |_| {});
            // The server forgets its nonces twice. The second time must not count the first.
            for round in [0, 200] {
                for (n, text) in requests.iter().enumerate() {
                    exchange(&mut w, text, round + n, new_challenge);
                }
                assert!(!is_banned(&w, PHONE));
                for (n, text) in requests.iter().enumerate() {
                    let accepted = |sent: &Sent| sent.response(200).with("Expires: 5");
                    exchange(&mut w, text, round + 100 + n, accepted);
                }
                w.wait_ms(10_000);
            }
        }
    }
}

#[test]
fn a_guesser_is_banned_although_each_challenge_has_a_new_nonce() {
    for is_stateless in [false, true] {
        let mut w = guarded(is_stateless, |_| {});
        attempts(&mut w, PHONE, &request_of_user("INVITE", 0), new_challenge);
        assert!(is_banned(&w, PHONE), "many guesses for one user");

        let mut w = guarded(is_stateless, |_| {});
        for n in 0..25 {
            exchange(&mut w, &request_of_user("INVITE", n), n, new_challenge);
            // Many servers answer OPTIONS without checking its credentials.
            exchange(&mut w, &request_of_user("OPTIONS", n), 100 + n, |sent| sent.response(200));
        }
        w.wait_ms(8_000);
        exchange(&mut w, &request_of_user("INVITE", 25), 25, new_challenge);
        assert!(is_banned(&w, PHONE), "one guess for each of many users");
    }
}

#[test]
fn a_repeated_challenge_counts_again_only_on_a_stateless_route() {
    for is_stateless in [false, true] {
        let mut w = guarded(is_stateless, |_| {});
        let text = Text::request("INVITE", PHONE).with(CREDENTIALS);
        let sent = w.send(PHONE, &text).one("INVITE>app1");
        for _ in 0..25 {
            w.send(sent.flow, &challenge(&sent));
        }
        assert_eq!(is_banned(&w, PHONE), is_stateless);
    }
}

#[test]
fn a_failure_is_repeated_only_with_their_invite_or_after_a_provisional_response() {
    let mut w = World::new();
    let text = Text::request("INVITE", PHONE);
    let sent = w.send(PHONE, &text).one("INVITE>app1");
    w.reply(&sent, 407).is("ACK>app1 407>phone");
    w.wait_ms(5_000).is("");
    w.send(PHONE, &text).is("407>phone");
    let sent = w.send(PHONE, &text.numbered(1)).one("INVITE>app1");
    w.reply(&sent, 180).is("180>phone");
    w.reply(&sent, 486).is("ACK>app1 486>phone");
    w.wait_ms(600).is("486>phone");
}

#[test]
fn only_100_of_their_unknown_cancels_and_acks_a_second_go_to_all_targets() {
    let mut w = World::new();
    let text = Text::request("INVITE", PHONE);
    let ack = |n| text.numbered(n).replace("INVITE", "ACK");
    for n in 0..100 {
        w.send(PHONE, &ack(n)).is("ACK>app1 ACK>app2 ACK>app3");
    }
    w.send(PHONE, &ack(100)).is("");
    w.send(PHONE, &text.cancel()).is("481>phone");
    w.send(CARRIER, &Text::request("ACK", CARRIER)).is("ACK>app1 ACK>app2 ACK>app3");
    w.wait_ms(1_000);
    let large = text.cancel().with(&format!("Subject: {}", "x".repeat(1_300)));
    w.send(PHONE, &large).is("481>phone");
    w.send(PHONE, &text.cancel()).is("200>phone CANCEL>app1 CANCEL>app2 CANCEL>app3");
}

#[test]
fn a_ban_lets_the_emergency_call_of_a_registered_phone_pass() {
    for is_registered in [true, false] {
        let mut w = guarded(false, |_| {});
        if is_registered {
            exchange(&mut w, &request_of_user("REGISTER", 0), 100, |sent| {
                sent.response(200).with("Expires: 600")
            });
        }
        let neighbour = udp([198, 51, 100, 7], 40_002);
        let guess = Text::request("REGISTER", neighbour).with(CREDENTIALS);
        attempts(&mut w, neighbour, &guess, challenge);
        assert!(is_banned(&w, PHONE));
        assert_eq!(w.core.accepts_data(w.now, &PHONE), is_registered);
        if is_registered {
            let call = request_of_user("INVITE", 0);
            w.send(PHONE, &call.numbered(101)).is("");
            w.send(PHONE, &call.numbered(102).to("urn:service:sos")).is("INVITE>app1");
        }
    }
}
