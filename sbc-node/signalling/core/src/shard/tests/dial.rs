//! Calls that the SBC starts for a user: its phone rings first.

use super::basic::{SDP_A, SDP_B, sdp};
use super::users::{register, settings};
use super::world::*;
use crate::contract::{Dial, EndCause, EndedBy, NotDialled, ShardCore};
use crate::sip::HeaderName;

const CONTACT: &str = "Contact: <sip:bob@192.0.2.1>\n";

fn dial(user: &str, to: &str) -> Dial {
    Dial { user: user.into(), to: to.into() }
}

fn begin() -> World {
    let mut w = settings(false).begin();
    register(&mut w, Who::B, 1, CONTACT);
    w.expect(Who::B, "200");
    w
}

#[test]
fn the_phone_rings_first_and_is_then_connected() {
    let mut w = begin();
    let id = w.dial(&dial("bob", "+4989777")).unwrap();
    let invite = w.expect(Who::B, "INVITE");
    assert!(invite.header(HeaderName::From).unwrap().contains("+4989777"), "who will be called");
    assert!(invite.body().is_empty(), "RFC 3725 §4.3: the phone is asked for its codecs");
    w.nothing(Who::A);
    w.answer(Who::B, &invite, 200, "bob", &sdp(&SDP_B.replace("AVP 8", "AVP 0 8")));
    let formats = |message: &crate::sip::Message| {
        let media = crate::sdp::formats(message.body());
        media[0].formats().collect::<Vec<_>>().join(" ")
    };
    assert_eq!(formats(&w.expect(Who::B, "ACK")), "0 101");
    let out = w.expect(Who::A, "INVITE");
    assert_eq!(formats(&out), "0 8 101");
    assert_eq!(out.request_uri().unwrap().user(), Some("+4989777"));
    assert!(out.header(HeaderName::From).unwrap().contains("bob"));
    w.answer(Who::A, &out, 200, "a", &sdp(&SDP_A.replace("AVP 8 0", "AVP 8")));
    w.expect(Who::A, "ACK");
    let again = w.expect(Who::B, "INVITE");
    assert!(again.to_tag().is_some() && again.is_sdp(), "the phone hears the other party");
    assert_eq!(formats(&again), "8 101");
    w.answer(Who::B, &again, 200, "bob", &sdp(SDP_B));
    w.expect(Who::B, "ACK");
    let first = &w.cdrs[0];
    assert_eq!((first.call, first.ended_by), (id, EndedBy::Sbc(EndCause::Transferred)));
    assert_eq!(w.core.calls().count(), 1);
    let call = w.core.calls().next().unwrap().id;
    w.input(crate::contract::Input::Command(crate::contract::Command::Hangup(call)));
    for who in [Who::A, Who::B] {
        let bye = w.expect(who, "BYE");
        w.answer(who, &bye, 200, "", "");
    }
    assert_eq!(w.cdrs[1].billing.transfer_of, Some(id));
    assert_eq!(w.cdrs[1].billing.user.as_deref(), Some("bob@example.com"));
    w.assert_clean();
}

#[test]
fn a_phone_that_is_not_answered_ends_it() {
    let mut w = begin();
    w.dial(&dial("bob@example.com", "+4989777")).unwrap();
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 486, "bob", "");
    w.expect(Who::B, "ACK");
    w.nothing(Who::A);
    assert_eq!(w.cdrs[0].status, 486);
    w.assert_clean();
}

#[test]
fn the_phone_is_hung_up_if_the_other_party_does_not_answer_or_the_user_gives_up() {
    for gives_up in [false, true] {
        let mut w = begin();
        w.dial(&dial("bob", "+4989777")).unwrap();
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 200, "bob", &sdp(SDP_B));
        w.expect(Who::B, "ACK");
        let out = w.expect(Who::A, "INVITE");
        w.answer(Who::A, &out, 180, "a", "");
        if gives_up {
            let call_id = invite.call_id().unwrap();
            let from = invite.header(HeaderName::From).unwrap();
            let target = invite.contact().unwrap().unwrap().uri_str;
            let branch = w.branch();
            w.says(
                Who::B,
                &format!(
                    "BYE {target} SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.1:5060;branch={branch};rport\n\
                     Max-Forwards: 70\nFrom: <sip:bob@example.com>;tag=bob\nTo: {from}\n\
                     Call-ID: {call_id}\nCSeq: 1 BYE\n"
                ),
            );
            w.expect(Who::B, "200");
            let cancel = w.expect(Who::A, "CANCEL");
            w.answer(Who::A, &cancel, 200, "a", "");
            w.answer(Who::A, &out, 487, "a", "");
        } else {
            w.answer(Who::A, &out, 486, "a", "");
            let bye = w.expect(Who::B, "BYE");
            w.answer(Who::B, &bye, 200, "", "");
        }
        w.assert_clean();
    }
}

#[test]
fn wrong_parties_have_a_named_answer() {
    let mut w = begin();
    assert_eq!(w.dial(&dial("nobody", "1")), Err(NotDialled::UnknownUser));
    assert_eq!(w.dial(&dial("", "1")), Err(NotDialled::UnknownUser));
    for wrong in ["", "sip:1", "1 2", "a@b@c", "x\r\nTo: y"] {
        assert_eq!(w.dial(&dial("bob", wrong)), Err(NotDialled::Target), "{wrong:?}");
    }
    w.nothing(Who::B);
    assert_eq!(Settings::new().begin().dial(&dial("bob", "1")), Err(NotDialled::NoRegistrar));
}

#[test]
fn the_phone_hears_ringback_while_the_other_party_rings() {
    let mut settings = settings(false);
    settings.one.audio.ringback = Some("ring".into());
    let mut w = settings.begin();
    register(&mut w, Who::B, 1, CONTACT);
    w.expect(Who::B, "200");
    w.dial(&dial("bob", "+4989777")).unwrap();
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "bob", &sdp(SDP_B));
    let out = w.expect(Who::A, "INVITE");
    w.answer(Who::A, &out, 180, "a", "");
    let ports = w.anchor.sessions.values().flat_map(|session| session.values());
    assert_eq!(ports.filter(|port| port.processing.play.is_some()).count(), 1);
}
