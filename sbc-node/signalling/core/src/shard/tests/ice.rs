//! The use of ICE (RFC 8445, RFC 8839): the addresses in `c=` and `m=` count unless both offer and
//! answer have ICE, and one of the two agents sends checks.

use media_crypto::{Fingerprint, MasterKey, Suite};
use media_types::{Keys, Protection, SrtpKeys};

use super::basic::*;
use super::world::*;
use crate::contract::Input;
use crate::media::Side;
use crate::routing::{MediaSecurity, Transfers};
use crate::sip::Message;

/// The ICE attributes in a peer's SDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Theirs {
    Without,
    Full,
    Lite,
    /// An ALG has changed the addresses of our offer (`a=ice-mismatch`).
    Mismatch,
}

/// The protection of a leg.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Leg {
    Plain,
    Sdes,
    /// On a trunk with `ice`.
    SdesWithIce,
    Dtls,
}

impl Leg {
    fn set(self, trunk: &mut crate::routing::TrunkConfig) {
        trunk.ice = self == Leg::SdesWithIce;
        trunk.media_security = match self {
            Leg::Plain => None,
            Leg::Sdes | Leg::SdesWithIce => Some(MediaSecurity::Sdes),
            Leg::Dtls => Some(MediaSecurity::Dtls),
        };
    }
}

use Leg::*;
use Theirs::*;

/// A peer at 192.0.2.55. `name` is its certificate, and the start of its ICE credentials.
fn description(leg: Leg, ice: Theirs, setup: &str, name: &str) -> String {
    let (protocol, keys) = match leg {
        Plain => ("RTP/AVP", String::new()),
        Sdes | SdesWithIce => (
            "RTP/SAVP",
            "a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:d0RmdmcmVCspeEc3QGZiNWpVLFJhQX1cfHAwJSoj\n"
                .to_owned(),
        ),
        Dtls => {
            let fingerprint = Fingerprint::of(name.as_bytes());
            ("UDP/TLS/RTP/SAVPF", format!("a=fingerprint:{fingerprint}\na=setup:{setup}\n"))
        }
    };
    let lite = if ice == Lite { "a=ice-lite\n" } else { "" };
    let ice = match ice {
        Without => String::new(),
        Mismatch => "a=ice-mismatch\n".to_owned(),
        Full | Lite => format!("a=ice-ufrag:{name}\na=ice-pwd:0123456789012345678901\n"),
    };
    format!(
        "v=0\no={name} 1 1 IN IP4 192.0.2.55\ns=-\nc=IN IP4 192.0.2.55\nt=0 0\n{lite}\
        m=audio 50000 {protocol} 8\na=rtcp-mux\n{keys}{ice}"
    )
}

fn has_ice(message: &Message) -> bool {
    String::from_utf8_lossy(message.body()).contains("a=ice-ufrag")
}

/// Checks that the relay finds a side either by connectivity checks or at its address in SDP.
fn found_by(w: &World, side: Side, checks: bool, row: &str) {
    let state = w.anchor.side(0, side);
    assert_eq!(state.protection.ice.is_some(), checks, "{row}");
    let address = (!checks).then(|| "192.0.2.55:50000".parse().unwrap());
    assert_eq!(state.remote.unwrap().rtp, address, "{row}");
}

fn world(a: Leg, b: Leg, full_ice: bool) -> World {
    let mut settings = Settings::new();
    a.set(&mut settings.pbx);
    b.set(&mut settings.one);
    settings.full_ice = full_ice;
    settings.begin()
}

fn call(w: &mut World, offer: &str) -> Message {
    w.a_calls(&sdp(offer))
}

fn answered(w: &mut World, invite: Message, answer: &str) -> UpCall {
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(answer));
    let ok = w.a_confirms();
    UpCall { invite, ok }
}

/// The effect of an answer to our offer, RFC 8839 §4.2.5 and RFC 8445 §6.1.
#[test]
fn rfc8839_4_3_3_the_answer_decides_whether_ice_is_used() {
    for (leg, we_are_full, answer, offered, checks) in [
        (Plain, false, Without, false, false),
        (Plain, false, Full, false, false),
        (Sdes, false, Without, false, false),
        (Sdes, false, Full, false, false),
        (SdesWithIce, false, Without, true, false),
        (SdesWithIce, false, Mismatch, true, false),
        (SdesWithIce, false, Full, true, true),
        // Nobody would send checks: two of these SBCs, for example.
        (SdesWithIce, false, Lite, true, false),
        (SdesWithIce, true, Without, true, false),
        (SdesWithIce, true, Full, true, true),
        (SdesWithIce, true, Lite, true, true),
        (Dtls, false, Without, true, false),
        (Dtls, false, Mismatch, true, false),
        (Dtls, false, Full, true, true),
        (Dtls, false, Lite, true, false),
        (Dtls, true, Without, true, false),
        (Dtls, true, Full, true, true),
        (Dtls, true, Lite, true, true),
    ] {
        let row = format!("{leg:?}, full: {we_are_full}, answer: {answer:?}");
        let mut w = world(Plain, leg, we_are_full);
        let invite = call(&mut w, SDP_A);
        assert_eq!(has_ice(&invite), offered, "{row}");
        answered(&mut w, invite, &description(leg, answer, "active", "phone"));
        found_by(&w, Side::B, checks, &row);
    }
}

/// Our answer to an offer. The other side of the call is encrypted, or plain.
#[test]
fn rfc8839_4_3_2_we_answer_with_ice_where_we_use_it() {
    for (leg, we_are_full, offer, checks) in [
        (Plain, false, Without, false),
        // A plain phone that also speaks ICE.
        (Plain, false, Full, false),
        (Plain, true, Full, false),
        (Sdes, false, Full, false),
        (SdesWithIce, false, Without, false),
        (SdesWithIce, false, Full, true),
        (SdesWithIce, false, Lite, false),
        (SdesWithIce, true, Lite, true),
        (Dtls, false, Without, false),
        (Dtls, false, Full, true),
        (Dtls, false, Lite, false),
        (Dtls, true, Full, true),
        (Dtls, true, Lite, true),
    ] {
        for other in [Plain, Sdes, Dtls] {
            let row = format!("{leg:?}, full: {we_are_full}, offer: {offer:?}, to {other:?}");
            let mut w = world(leg, other, we_are_full);
            let invite = call(&mut w, &description(leg, offer, "actpass", "phone"));
            let answer = description(other, Without, "active", "other");
            let up = answered(&mut w, invite, &answer);
            assert_eq!(has_ice(&up.ok), checks, "{row}");
            found_by(&w, Side::A, checks, &row);
            found_by(&w, Side::B, false, &row);
        }
    }
}

/// Behind a trunk, each re-INVITE and each answer may come from another endpoint.
#[test]
fn rfc8839_4_4_a_transfer_may_bring_an_endpoint_with_or_without_ice() {
    for leg in [SdesWithIce, Dtls] {
        let mut w = world(Plain, leg, false);
        let invite = call(&mut w, SDP_A);
        let up = answered(&mut w, invite, &description(leg, Full, "active", "one1"));
        for (n, (ice, name)) in
            (1..).zip([(Without, "two2"), (Full, "three"), (Without, "four"), (Full, "five")])
        {
            let row = format!("{leg:?} {n}: {ice:?}");
            // The trunk sends an offer from another endpoint.
            let offer = description(leg, ice, "actpass", name);
            w.b_sends(&up.invite, "bobtag", "INVITE", n, &sdp(&offer));
            let re = w.expect(Who::A, "INVITE");
            w.answer(Who::A, &re, 200, "", &sdp(SDP_A));
            assert_eq!(has_ice(&w.expect(Who::B, "200")), ice == Full, "{row}");
            w.b_sends(&up.invite, "bobtag", "ACK", n, "");
            w.expect(Who::A, "ACK");
            found_by(&w, Side::B, ice == Full, &row);
            // Yet another endpoint answers our offer.
            let hold = format!("{SDP_A}a=ptime:{}\n", n * 10);
            w.a_sends(&up.ok, "INVITE", 101 + n, &sdp(&hold));
            let re = w.expect(Who::B, "INVITE");
            assert!(has_ice(&re), "{row}: offered again");
            let (ice, name) = if ice == Full { (Without, "six6") } else { (Full, "seven") };
            w.answer(Who::B, &re, 200, "", &sdp(&description(leg, ice, "active", name)));
            w.expect(Who::A, "200");
            w.a_sends(&up.ok, "ACK", 101 + n, "");
            w.expect(Who::B, "ACK");
            found_by(&w, Side::B, ice == Full, &row);
        }
    }
}

#[test]
fn the_fork_that_answers_decides_about_ice() {
    for leg in [SdesWithIce, Dtls] {
        for (first, second) in [(Full, Without), (Without, Full), (Full, Lite), (Full, Full)] {
            let row = format!("{leg:?}: {first:?}, then {second:?}");
            let mut w = world(Plain, leg, false);
            let invite = call(&mut w, SDP_A);
            let early = description(leg, first, "active", "first");
            w.answer(Who::B, &invite, 183, "onetag", &sdp(&early));
            w.expect(Who::A, "183");
            found_by(&w, Side::B, first == Full, &row);
            answered(&mut w, invite, &description(leg, second, "active", "second"));
            found_by(&w, Side::B, second == Full, &row);
        }
    }
}

#[test]
fn browsers_get_a_group_and_a_fallback_for_rtcp() {
    let mut w = world(Dtls, Dtls, false);
    let browser = description(Dtls, Full, "actpass", "phone")
        .replace("t=0 0\n", "t=0 0\na=group:BUNDLE 7\n")
        + "a=mid:7\n";
    let invite = call(&mut w, &browser);
    let offer = String::from_utf8_lossy(invite.body()).into_owned();
    assert!(offer.contains("a=group:BUNDLE 0\r\n") && offer.contains("a=mid:0\r\n"), "{offer}");
    // RFC 5761 §5.1.3: the answerer may not know rtcp-mux.
    assert!(offer.contains("a=rtcp-mux\r\n") && offer.contains("a=candidate:1 2 UDP"), "{offer}");
    let up = answered(&mut w, invite, &description(Dtls, Full, "active", "other"));
    let answer = String::from_utf8_lossy(up.ok.body()).into_owned();
    assert!(answer.contains("a=group:BUNDLE 7\r\n"), "RFC 9143 §7.3: {answer}");
    assert!(!answer.contains("a=candidate:1 2 "), "both use rtcp-mux: {answer}");
    // A phone that offers no BUNDLE group gets none in the answer.
    let mut w = world(Dtls, Plain, false);
    let invite = call(&mut w, &description(Dtls, Full, "actpass", "phone"));
    let up = answered(&mut w, invite, SDP_B);
    assert!(!String::from_utf8_lossy(up.ok.body()).contains("a=group"));
}

#[test]
fn an_invite_without_offer_connects_a_browser() {
    // The browser makes the offer, in its 2xx.
    let mut w = world(Plain, Dtls, false);
    let invite = w.a_calls("");
    w.answer(Who::B, &invite, 200, "b", &sdp(&description(Dtls, Full, "actpass", "phone")));
    let ok = w.expect(Who::A, "200");
    assert!(String::from_utf8_lossy(ok.body()).contains("RTP/AVP 8\r\n") && !has_ice(&ok));
    w.a_sends(&ok, "ACK", 101, &sdp(SDP_A));
    let ack = w.expect(Who::B, "ACK");
    assert!(has_ice(&ack) && String::from_utf8_lossy(ack.body()).contains("a=setup:passive"));
    found_by(&w, Side::B, true, "the browser is called");
    assert_eq!(w.anchor.side(0, Side::A).protection, Protection::default());
    // The browser gets our offer in the 2xx.
    let mut w = world(Dtls, Plain, false);
    let invite = w.a_calls("");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert!(has_ice(&ok) && String::from_utf8_lossy(ok.body()).contains("a=setup:actpass"));
    let answer = description(Dtls, Full, "active", "phone");
    w.a_sends(&ok, "ACK", 101, &sdp(&answer));
    let ack = w.expect(Who::B, "ACK");
    assert!(String::from_utf8_lossy(ack.body()).contains("RTP/AVP"));
    found_by(&w, Side::A, true, "the browser calls");
}

/// The SRTP keys of the last DTLS handshake with a side.
fn agreed(w: &World, side: Side) -> Option<Box<SrtpKeys>> {
    match w.anchor.side(0, side).protection.keys {
        Keys::Dtls { agreed, .. } => agreed,
        Keys::None | Keys::Sdes(_) => None,
    }
}

#[test]
fn rfc8842_4_a_transferred_browser_keeps_its_keys_until_another_endpoint_answers() {
    for (name, keeps) in [("phone", true), ("another", false)] {
        let mut settings = Settings::new();
        settings.pbx.transfers = Transfers::CarryOut;
        Dtls.set(&mut settings.one);
        let mut w = settings.begin();
        let invite = call(&mut w, SDP_A);
        let up = answered(&mut w, invite, &description(Dtls, Full, "active", "phone"));
        let key = |n| MasterKey::new(Suite::AeadAes128Gcm, &[n; 28]).unwrap();
        let keys =
            Box::new(SrtpKeys { ours: key(1), theirs: key(2), mki_len: 0, has_plain_rtcp: false });
        let session = *w.anchor.sessions.keys().next().unwrap();
        w.input(Input::MediaSecured { session, stream: 0, side: Side::B, keys: keys.clone() });
        let refer = "Refer-To: <sip:+4940777@pbx.inside.example>\n";
        w.a_sends(&up.ok, "REFER", 102, refer);
        let target = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &target, 200, "c", &sdp(&description(Dtls, Without, "active", "target")));
        w.expect(Who::B, "ACK");
        let again = w.expect(Who::B, "INVITE");
        assert_eq!(again.call_id().unwrap(), up.invite.call_id().unwrap());
        assert_eq!(agreed(&w, Side::A), Some(keys.clone()), "at once");
        let ice = if keeps { Full } else { Without };
        w.answer(Who::B, &again, 200, "", &sdp(&description(Dtls, ice, "active", name)));
        w.expect(Who::B, "ACK");
        assert_eq!(agreed(&w, Side::A), keeps.then_some(keys), "{name}");
        found_by(&w, Side::A, keeps, name);
    }
}

#[test]
fn rfc8445_6_1_1_a_trunk_with_full_ice_checks_a_lite_agent_and_begins_the_handshake() {
    let mut settings = Settings::new();
    Dtls.set(&mut settings.pbx);
    settings.pbx.full_ice = true;
    let mut w = settings.begin();
    let invite = call(&mut w, &description(Dtls, Lite, "actpass", "meta"));
    let up = answered(&mut w, invite, &description(Plain, Without, "", "bobs"));
    let answer = String::from_utf8_lossy(up.ok.body());
    assert!(answer.contains("a=setup:active") && !answer.contains("a=ice-lite"), "{answer}");
    found_by(&w, Side::A, true, "full-ice");
}
