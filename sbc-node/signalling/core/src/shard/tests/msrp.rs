//! The SDP of MSRP streams, and the orders for their relay.

use super::audio::*;
use super::basic::{a_acks, sdp};
use super::session::hang_up;
use super::world::*;
use crate::contract::{AdoptMode, Input};
use crate::media::{Fingerprint, MsrpSide, Side};
use crate::routing::{EarlyMedia, MediaSecurity};
use crate::sdp::{MsrpEnd, Sdp, Setup};
use crate::sip::Message;

fn relaying(settings: Settings) -> World {
    let mut w = settings.begin();
    w.anchor.msrp.get_or_insert_default();
    w
}

fn chat(who: Who, protocol: &str, lines: &str) -> String {
    let ip = if who == Who::A { "10.0.0.77" } else { "192.0.2.55" };
    sdp(&format!(
        "v=0\no=x 1 1 IN IP4 {ip}\ns=-\nc=IN IP4 {ip}\nt=0 0\nm=message 2855 {protocol} *\n\
         a=accept-types:text/plain\na=path:msrp://{ip}:2855/secret-of-{who:?};tcp\n{lines}"
    ))
}

fn end(message: &Message) -> MsrpEnd {
    Sdp::parse(message.body()).unwrap().msrp(0).unwrap()
}

fn order(w: &World, side: Side) -> Option<MsrpSide> {
    w.anchor.msrp.as_ref()?.values().next()?.first()?.sides[usize::from(side == Side::B)].clone()
}

fn connects_to(w: &World, side: Side) -> Option<String> {
    order(w, side)?.peer?.connect_to.map(|address| address.to_string())
}

#[test]
fn each_peer_sees_only_the_sbc_and_the_relay_listens_before_the_answer() {
    let mut w = relaying(Settings::new());
    let invite = offer(&mut w, &chat(Who::A, "TCP/MSRP", "a=max-size:9999999\n"));
    let port = w.anchor.side(0, Side::B).local.unwrap().rtp;
    assert!(end(&invite).path.starts_with(&format!("msrp://{port}/")));
    assert!(!body(&invite).contains("10.0.0.77") && !body(&invite).contains("secret"));
    assert!(body(&invite).contains("a=max-size:65536\n") && body(&invite).contains("a=msrp-cema"));
    assert_eq!(end(&invite).setup, Some(Setup::ActPass));
    let listening = order(&w, Side::B).unwrap();
    assert_eq!((listening.uri, listening.peer), (end(&invite).path, None));

    let call = answer(&mut w, invite, &chat(Who::B, "TCP/MSRP", ""));
    assert_eq!(end(&call.ok).setup, Some(Setup::PASSIVE));
    assert_ne!(end(&call.ok).session_id(), end(&call.invite).session_id());
    // RFC 4975 §5.4: without `a=setup`, the maker of each offer connects.
    assert_eq!(connects_to(&w, Side::A), None);
    assert_eq!(connects_to(&w, Side::B).unwrap(), "192.0.2.55:2855");
    assert_eq!(w.anchor.side(0, Side::B).remote.unwrap().rtp, None);

    let again =
        (&*chat(Who::B, "TCP/MSRP", "a=sendonly\n"), &*chat(Who::A, "TCP/MSRP", "a=recvonly\n"));
    let (offered, answered) = b_offers(&mut w, &call, 1, again);
    assert_eq!(
        [end(&offered).path, end(&answered).path],
        [end(&call.ok).path, end(&call.invite).path]
    );
    hang_up(&mut w, &call);
    assert_eq!(order(&w, Side::A), None);
}

#[test]
fn no_offer_takes_tls_off_a_chat() {
    let mut w = relaying(Settings::new());
    let lines = format!("a=fingerprint:{}\n", Fingerprint::of(b"the certificate of a peer"));
    let invite = offer(&mut w, &chat(Who::A, "TCP/TLS/MSRP", &lines));
    assert!(end(&invite).is_tls);
    let call = answer(&mut w, invite, &chat(Who::B, "TCP/TLS/MSRP", &lines));
    w.b_sends(&call.invite, "bobtag", "INVITE", 1, &chat(Who::B, "TCP/MSRP", ""));
    w.expect(Who::B, "488");
    w.nothing(Who::A);

    // Nor do two offers, of which the first removes the stream.
    let removed = |who| chat(who, "TCP/MSRP", "").replace("message 2855", "message 0");
    b_offers(&mut w, &call, 2, (&removed(Who::B), &removed(Who::A)));
    w.b_sends(&call.invite, "bobtag", "INVITE", 3, &chat(Who::B, "TCP/MSRP", ""));
    w.expect(Who::B, "488");
}

#[test]
fn a_caller_that_may_send_no_early_media_chats_only_after_the_answer() {
    let mut settings = Settings::new();
    settings.one.early_media = EarlyMedia::Gated;
    let mut w = relaying(settings);
    let muted = |w: &World| Side::BOTH.map(|side| order(w, side).unwrap().is_muted);
    let invite = offer(&mut w, &chat(Who::A, "TCP/MSRP", ""));
    w.answer(Who::B, &invite, 183, "bobtag", &chat(Who::B, "TCP/MSRP", ""));
    w.expect(Who::A, "183");
    assert_eq!(muted(&w), [true, false]);
    answer(&mut w, invite, &chat(Who::B, "TCP/MSRP", ""));
    assert_eq!(muted(&w), [false, false]);
}

#[test]
fn a_trunk_with_encryption_gets_tls_with_the_fingerprint_of_the_sbc_and_may_offer_nothing_else() {
    let secured = || {
        let mut settings = Settings::new();
        settings.one.media_security = Some(MediaSecurity::Sdes);
        settings
    };
    let mut w = relaying(secured());
    let invite = offer(&mut w, &chat(Who::A, "TCP/MSRP", ""));
    assert!(end(&invite).path.starts_with("msrps://") && end(&invite).fingerprint.is_some());
    let theirs = Fingerprint::of(b"the certificate of B");
    let lines = format!("a=setup:active\na=fingerprint:{theirs}\n");
    let call = answer(&mut w, invite, &chat(Who::B, "TCP/TLS/MSRP", &lines));
    assert!(!end(&call.ok).is_tls && !body(&call.ok).contains("fingerprint"));
    let peer = order(&w, Side::B).unwrap().peer.unwrap();
    assert_eq!((peer.fingerprint, peer.connect_to), (Some(theirs), None));

    let mut settings = secured();
    settings.pbx.media_security = Some(MediaSecurity::Sdes);
    let mut w = relaying(settings);
    w.a_invites(&chat(Who::A, "TCP/MSRP", ""));
    w.expect(Who::A, "488");
}

#[test]
fn rfc4975_8_4_after_a_takeover_both_peers_get_a_new_path() {
    let mut w = relaying(Settings::new());
    let invite = offer(&mut w, &chat(Who::A, "TCP/MSRP", ""));
    let call = answer(&mut w, invite, &chat(Who::B, "TCP/MSRP", ""));
    let mut successor = relaying(Settings { seed: 2, ..Settings::new() });
    let record = Box::new(w.records.last().unwrap().clone());
    successor.input(Input::Adopt { record, mode: AdoptMode::Address });
    successor.expect(Who::A, "200");
    a_acks(&mut successor, &call.ok);
    for (who, side, former) in [(Who::A, Side::A, &call.ok), (Who::B, Side::B, &call.invite)] {
        successor.until(who);
        let again = successor.expect(who, "INVITE");
        assert_ne!(end(&again).session_id(), end(former).session_id());
        let listening = order(&successor, side).unwrap();
        assert_eq!((listening.uri, listening.peer), (end(&again).path, None));
        successor.answer(who, &again, 200, "", &chat(who, "TCP/MSRP", "a=setup:passive\n"));
        assert!(connects_to(&successor, side).is_some());
    }
}

#[test]
fn an_outside_peer_cannot_make_the_relay_connect_to_the_inside_by_an_answer_or_a_later_offer() {
    for host in ["10.0.0.1", "10.0.0.77", "192.168.1.1", "127.0.0.1", "10.0.0.9", "pbx.example"] {
        let inside = chat(Who::B, "TCP/MSRP", "a=setup:passive\n").replace("192.0.2.55", host);
        let mut w = relaying(Settings::new());
        let invite = offer(&mut w, &chat(Who::A, "TCP/MSRP", ""));
        answer(&mut w, invite, &inside);
        assert_eq!(connects_to(&w, Side::B), None, "{host}");

        let mut w = relaying(Settings::new());
        let invite = offer(&mut w, &chat(Who::A, "TCP/MSRP", ""));
        let call = answer(&mut w, invite, &chat(Who::B, "TCP/MSRP", ""));
        b_offers(
            &mut w,
            &call,
            1,
            (&inside.replace("x 1 1", "x 1 2"), &chat(Who::A, "TCP/MSRP", "")),
        );
        assert_eq!(connects_to(&w, Side::B), None, "{host}");
    }
}

#[test]
fn rfc6714_4_2_without_cema_the_relay_connects_to_the_first_hop_of_the_path() {
    for (hop, lines, address) in [
        ("192.0.2.56:7000", "", "192.0.2.56:7000"),
        ("user@192.0.2.56", "", "192.0.2.56:2855"),
        ("192.0.2.56:7000", "a=msrp-cema\n", "192.0.2.55:2855"),
        ("10.0.0.1:7000", "", "192.0.2.55:2855"),
        ("relay.example:7000", "", "192.0.2.55:2855"),
    ] {
        let mut w = relaying(Settings::new());
        let invite = offer(&mut w, &chat(Who::A, "TCP/MSRP", lines));
        let behind = chat(Who::B, "TCP/MSRP", lines)
            .replace("a=path:", &format!("a=path:msrp://{hop}/relay;tcp "));
        let call = answer(&mut w, invite, &behind);
        assert_eq!(connects_to(&w, Side::B).unwrap(), address, "{hop}");
        assert_eq!(end(&call.ok).has_cema, !lines.is_empty());
    }
}
