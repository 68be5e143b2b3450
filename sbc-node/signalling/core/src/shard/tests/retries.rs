//! Requests that are sent again after 401, 407 and 422, in any order and in every dialog.

use sbc_base::secret::Secret;

use super::basic::*;
use super::recorders::{SDP_RECORDER, accept, to_recorder};
use super::session::hang_up;
use super::transfer::with_credentials;
use super::world::*;
use crate::contract::ShardCore;
use crate::routing::{Credential, RecordMode, SessionTimerMode};
use crate::sip::{HeaderName, Message};

/// A failure that names its remedy.
#[derive(Clone, Copy, Debug)]
enum Demand {
    Proxy(&'static str),
    StaleProxy(&'static str),
    Server(&'static str),
    Interval(u32),
}
use Demand::{Interval, Proxy, Server, StaleProxy};

const ORDERS: [&[Demand]; 7] = [
    &[Interval(3600)],
    // RFC 4028 §13: two proxies, each with its own minimum.
    &[Interval(3600), Interval(4000)],
    &[Interval(3600), Proxy("1")],
    &[Proxy("1"), Interval(3600)],
    &[Proxy("1"), Interval(3600), StaleProxy("2")],
    &[Proxy("1"), Interval(3600), Proxy("2")],
    &[Proxy("1"), Server("2"), Interval(3600)],
];

fn refuse(w: &mut World, who: Who, request: &Message, demand: Demand) {
    let digest = |nonce| format!("Digest realm=\"carrier\", nonce=\"{nonce}\", qop=\"auth\"");
    let (status, header) = match demand {
        Proxy(nonce) => (407, format!("Proxy-Authenticate: {}\n", digest(nonce))),
        StaleProxy(nonce) => (407, format!("Proxy-Authenticate: {}, stale=true\n", digest(nonce))),
        Server(nonce) => (401, format!("WWW-Authenticate: {}\n", digest(nonce))),
        Interval(seconds) => (422, format!("Min-SE: {seconds}\n")),
    };
    w.answer(who, request, status, "bobtag", &header);
    if request.cseq().unwrap().method == "INVITE" {
        w.expect(who, "ACK");
    }
}

/// Makes the demands in turn, and checks that each repetition meets all of them so far. Returns the
/// last one.
fn demand(w: &mut World, who: Who, first: Message, demands: &[Demand]) -> Message {
    let mut request = first;
    let mut nonces = [(HeaderName::ProxyAuthorization, None), (HeaderName::Authorization, None)];
    let mut interval = None;
    for &demand in demands {
        refuse(w, who, &request, demand);
        match demand {
            Proxy(nonce) | StaleProxy(nonce) => nonces[0].1 = Some(nonce),
            Server(nonce) => nonces[1].1 = Some(nonce),
            Interval(seconds) => interval = Some(seconds.to_string()),
        }
        let next = w.expect(who, request.cseq().unwrap().method);
        assert_eq!(next.cseq().unwrap().number, request.cseq().unwrap().number + 1);
        assert_eq!(next.body(), request.body(), "{demands:?}");
        for (name, nonce) in nonces {
            let values: Vec<&str> = next.lines(name).collect();
            assert_eq!(values.len(), usize::from(nonce.is_some()), "{demands:?}");
            if let Some(nonce) = nonce {
                assert!(values[0].contains(&format!(" nonce=\"{nonce}\"")), "{values:?}");
                assert_ne!(Some(values[0]), request.header(name), "the nonce count rises");
            }
        }
        if let Some(seconds) = &interval {
            assert_eq!(next.lines(HeaderName::MinSe).collect::<Vec<_>>(), [seconds]);
            let expires = next.header(HeaderName::SessionExpires);
            assert!(expires.is_none_or(|value| value.starts_with(seconds)), "{expires:?}");
        }
        request = next;
    }
    request
}

fn hold() -> String {
    sdp(&format!("{}a=sendonly\n", SDP_A.replace("a=sendrecv\n", "").replace("7637", "7638")))
}

#[test]
fn the_first_invite_meets_every_demand() {
    for demands in ORDERS {
        let mut w = with_credentials();
        let first = w.a_calls(&sdp(SDP_A));
        let invite = demand(&mut w, Who::B, first, demands);
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        let ok = w.expect(Who::A, "200");
        a_acks(&mut w, &ok);
        assert_eq!(w.expect(Who::B, "ACK").cseq().unwrap().number, invite.cseq().unwrap().number);

        // RFC 4028 §7.4: later requests keep to the minimum too.
        w.a_sends(&ok, "INVITE", 102, &hold());
        let refresh = w.expect(Who::B, "INVITE");
        for name in [HeaderName::MinSe, HeaderName::SessionExpires] {
            assert!(refresh.header(name).unwrap().starts_with(invite.header(name).unwrap()));
        }
    }
}

#[test]
fn a_relayed_offer_meets_every_demand_and_its_sender_notices_nothing() {
    for method in ["INVITE", "UPDATE"] {
        for demands in ORDERS {
            let mut w = with_credentials();
            let call = set_up(&mut w, "", "Allow: INVITE, ACK, BYE, UPDATE\n");
            w.a_sends(&call.ok, method, 102, &hold());
            let first = w.expect(Who::B, method);
            let last = demand(&mut w, Who::B, first, demands);
            assert!(last.has(HeaderName::SessionExpires));
            w.answer(Who::B, &last, 200, "", &sdp(&format!("{SDP_B}a=recvonly\n")));
            assert!(!w.expect(Who::A, "200").has(HeaderName::MinSe));
            if method == "INVITE" {
                w.a_sends(&call.ok, "ACK", 102, "");
                let ack = w.expect(Who::B, "ACK");
                assert_eq!(ack.cseq().unwrap().number, last.cseq().unwrap().number);
            }
            hang_up(&mut w, &call);
        }
    }
}

#[test]
fn our_own_refresh_meets_every_demand() {
    for demands in ORDERS {
        let mut w = with_credentials();
        let call = set_up(&mut w, "Supported: timer\n", "Allow: INVITE, ACK, BYE, UPDATE\n");
        w.until(Who::B);
        let first = w.expect(Who::B, "UPDATE");
        let last = demand(&mut w, Who::B, first, demands);
        w.answer(Who::B, &last, 200, "", "");
        hang_up(&mut w, &call);
    }
}

#[test]
fn invite_and_bye_to_a_recorder_meet_every_demand() {
    for demands in ORDERS {
        let mut settings = to_recorder(RecordMode::Always);
        let password = Secret::new("secret");
        settings.two.credentials = vec![Credential {
            realm: "carrier".into(),
            username: "sbc".into(),
            password,
            is_ha1: false,
        }];
        let mut w = settings.begin();
        let call = set_up(&mut w, "", "");
        let first = w.expect(Who::C, "INVITE");
        let last = demand(&mut w, Who::C, first, demands);
        accept(&mut w, &last, SDP_RECORDER);
        assert_eq!(w.core.stats().recording.sessions, 1);

        w.a_sends(&call.ok, "BYE", 102, "");
        let first = w.expect(Who::C, "BYE");
        let last = demand(&mut w, Who::C, first, &[Proxy("3"), StaleProxy("4")]);
        // The dialog is forgotten with or without a response.
        if demands.len() == 1 {
            w.answer(Who::C, &last, 200, "", "");
        }
        w.assert_clean();
    }
}

#[test]
fn a_trunk_that_only_accepts_session_timers_gets_its_minimum_too() {
    let mut settings = Settings::new();
    settings.one.session_timer.mode = SessionTimerMode::Accept;
    let mut w = settings.begin();
    let first = w.a_calls(&sdp(SDP_A));
    assert!(!first.has(HeaderName::SessionExpires));
    demand(&mut w, Who::B, first, &[Interval(3600)]);
}

#[test]
fn a_demand_that_cannot_be_met_fails_only_its_transaction() {
    let endless: Vec<Demand> = (1..=9).map(|n| Interval(3600 + n)).collect();
    let cases: [(&[Demand], &str); 3] = [
        (&[Interval(3600), Interval(3600)], "500"),
        (&[Interval(3600), Proxy("1"), Proxy("2")], "403"),
        (&endless, "500"),
    ];
    for (demands, status) in cases {
        let mut w = with_credentials();
        let call = set_up(&mut w, "", "Allow: INVITE, ACK, BYE, UPDATE\n");
        w.a_sends(&call.ok, "UPDATE", 102, &hold());
        let first = w.expect(Who::B, "UPDATE");
        let (fatal, met) = demands.split_last().unwrap();
        let last = demand(&mut w, Who::B, first, met);
        refuse(&mut w, Who::B, &last, *fatal);
        w.expect(Who::A, status);
        w.nothing(Who::B);
        hang_up(&mut w, &call);
    }
}

#[test]
fn a_cancelled_reinvite_is_not_sent_again() {
    for demand in [Interval(3600), Proxy("1")] {
        let mut w = with_credentials();
        let call = set_up(&mut w, "", "");
        let text = a_request(&mut w, &call.ok, "INVITE", 102, &hold());
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        w.says(Who::A, &text.split("Content-Type").next().unwrap().replace("INVITE", "CANCEL"));
        refuse(&mut w, Who::B, &invite, demand);
        w.nothing(Who::B);
    }
}
