//! Users that forward their calls or do not want to be disturbed, and the codes that they dial for it.

use std::sync::Arc;
use std::time::Duration;

use super::basic::{SDP_A, invite_text, sdp};
use super::hoster::{A100, A101, Hoster, hoster, last_status};
use super::interfaces::both;
use super::presence::{has, notified, office, says};
use super::users::{call, register, settings};
use super::world::*;
use crate::contract::{AttemptCause, EndCause, EndedBy, Input};
use crate::presence::{Policy, PresenceUpdate};
use crate::registrar::{FeatureCodes, UserSettings};
use crate::routing::Diversions;
use crate::sip::HeaderName;

const CONTACT: &str = "Contact: <sip:bob@192.0.2.1>\n";
const TARGET: &str = "+4989777";

fn with(user: &str, wanted: UserSettings) -> Settings {
    let settings = settings(false);
    set(&settings, user, wanted);
    settings
}

fn set(settings: &Settings, user: &str, wanted: UserSettings) {
    let registrar = settings.registrar.as_ref().unwrap();
    registrar.settings.set(&format!("{user}@example.com"), Some(wanted)).unwrap();
}

fn to(target: &str) -> Option<Box<str>> {
    Some(target.into())
}

/// The number that A is called with: forwarded calls go to the PBX by the route of the phones.
fn forwarded(w: &mut World) -> String {
    let invite = std::iter::from_fn(|| w.next(Who::A)).find(|m| m.status().is_none());
    let invite = invite.unwrap_or_else(|| panic!("not forwarded\n{}", w.ladder));
    invite.request_uri().unwrap().user().unwrap().to_owned()
}

#[test]
fn all_calls_are_forwarded_without_ringing() {
    let mut settings = with("bob", UserSettings { always: to(TARGET), ..Default::default() });
    settings.pbx.trusted = true;
    let mut w = settings.begin();
    register(&mut w, Who::B, 1, CONTACT);
    w.expect(Who::B, "200");
    call(&mut w);
    w.nothing(Who::B);
    let invite = w.all(Who::A).into_iter().find(|m| m.status().is_none()).unwrap();
    assert_eq!(invite.request_uri().unwrap().user(), Some(TARGET));
    let diversion = invite.header(HeaderName::Diversion).unwrap();
    assert!(diversion.contains("reason=unconditional"), "{diversion}");
    w.answer(Who::A, &invite, 503, "x", "");
    // The route's targets after the user, such as a voicemail, come after the forwarding target.
    w.expect(Who::C, "INVITE");
}

#[test]
fn rfc7044_a_trunk_may_want_history_info() {
    let mut settings = with("bob", UserSettings { busy: to(TARGET), ..Default::default() });
    (settings.pbx.trusted, settings.pbx.diversions) = (true, Diversions::HistoryInfo);
    let mut w = settings.begin();
    register(&mut w, Who::B, 1, CONTACT);
    w.expect(Who::B, "200");
    call(&mut w);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 486, "x", "");
    let invite = w.all(Who::A).into_iter().find(|m| m.status().is_none()).unwrap();
    assert!(!invite.has(HeaderName::Diversion));
    let history: Vec<&str> = invite.values(HeaderName::HistoryInfo).collect();
    assert_eq!(
        history,
        ["<sip:+4930123@10.0.0.9>;index=1", "<sip:+4989777@10.0.0.9;cause=486>;index=1.1",]
    );
}

#[test]
fn calls_that_the_phones_do_not_take_are_forwarded() {
    let all = UserSettings {
        busy: to("1"),
        no_answer: to("2"),
        offline: to("3"),
        ring: Some(Duration::from_secs(15)),
        ..Default::default()
    };
    for (status, number) in [(486, "1"), (603, "1"), (480, "1"), (180, "2"), (503, "3")] {
        let mut w = with("bob", all.clone()).begin();
        register(&mut w, Who::B, 1, CONTACT);
        w.expect(Who::B, "200");
        call(&mut w);
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, status, "x", "");
        if status == 180 {
            w.ms(14_900);
            w.nothing(Who::B);
            w.ms(200);
            w.expect(Who::B, "CANCEL");
        }
        assert_eq!(forwarded(&mut w), number, "{status}");
    }
    let mut w = with("bob", all).begin();
    call(&mut w);
    assert_eq!(forwarded(&mut w), "3");
}

#[test]
fn a_phone_that_refuses_does_not_speak_for_one_that_rings_out() {
    for (status, busy, no_answer, number) in [
        (480, None, to("2"), "2"),
        (486, None, to("2"), "2"),
        (404, None, to("2"), "2"),
        (486, to("1"), to("2"), "2"),
        (486, to("1"), None, "1"),
    ] {
        let ring = Some(Duration::from_secs(5));
        let wanted = UserSettings { busy, no_answer, offline: to("3"), ring, ..Default::default() };
        let mut w = with("bob", wanted).begin();
        register(
            &mut w,
            Who::B,
            1,
            "Contact: <sip:bob@192.0.2.1;line=1>, <sip:bob@192.0.2.1;line=2>\n",
        );
        w.expect(Who::B, "200");
        call(&mut w);
        let invites = w.all(Who::B);
        w.answer(Who::B, &invites[0], status, "x", "");
        w.answer(Who::B, &invites[1], 180, "y", "");
        w.ms(5_100);
        assert_eq!(forwarded(&mut w), number, "{status}");
    }
}

#[test]
fn a_loop_ends_in_its_fourth_round_if_the_carrier_counts_max_forwards_down() {
    for (step, forwarded) in [(0, 10), (3, 3)] {
        let mut w = with("bob", UserSettings { always: to(TARGET), ..Default::default() }).begin();
        for round in 0..12 {
            let invite = invite_text(&mut w, &sdp(SDP_A))
                .replace("inside-call-1", &format!("round-{round}"))
                .replace("Max-Forwards: 70", &format!("Max-Forwards: {}", 70 - step * round));
            w.says(Who::A, &invite);
        }
        assert_eq!(w.all(Who::A).iter().filter(|m| m.is_request()).count(), forwarded);
    }
}

#[test]
fn the_target_of_a_forwarding_rings_the_user_and_never_itself() {
    for secretary in ["101", "200", "+4930111101", "101@a.example"] {
        let mut h = Hoster::begin(hoster());
        h.set(
            A100,
            UserSettings { always: to(secretary), busy: to(secretary), ..Default::default() },
        );
        for status in [486, 302] {
            A101.calls(&mut h.w, "sip:100@a.example");
            let invite = A100.got(&h.w).unwrap_or_else(|| panic!("{secretary}\n{}", h.w.ladder));
            h.w.answer(Who::B, &invite, status, "x", "Contact: <sip:101@a.example>\n");
            assert!(A101.got(&h.w).is_none(), "{secretary} {status}");
        }
        assert_eq!(last_status(&h.w, Who::B), Some(480));
    }
}

#[test]
fn the_target_of_a_forwarding_may_call_from_outside_or_transfer_a_call() {
    let mut h = Hoster::begin(hoster());
    h.set(A100, UserSettings { always: to("+4989555"), ..Default::default() });
    h.carrier_calls(A100, "");
    assert!(A100.got(&h.w).is_some() && h.carrier_got().is_none());

    let mut h = Hoster::begin(hoster());
    h.set(A100, UserSettings { always: to("101"), ..Default::default() });
    let invite = h.talks(A101);
    A101.refers(&mut h.w, &invite, "sip:100@a.example");
    assert!(A100.got(&h.w).is_some(), "{}", h.w.ladder);
}

#[test]
fn blf_and_presence_show_do_not_disturb() {
    for (event, busy) in [("dialog", "<state>confirmed</state>"), ("presence", "<rpid:busy/>")] {
        let settings = office(Policy::default());
        set(&settings, "bob", UserSettings { do_not_disturb: true, ..Default::default() });
        let changed = settings.registrar.as_ref().unwrap().settings.clone();
        let mut w = settings.begin();
        says(&mut w, Who::C, "SUBSCRIBE", "bob", &format!("Event: {event}\nExpires: 600\n"));
        w.expect(Who::C, "200");
        has(&notified(&mut w, Who::C).1, &[busy]);
        for do_not_disturb in [false, true] {
            let wanted = UserSettings { do_not_disturb, ..Default::default() };
            changed.set("bob@example.com", Some(wanted)).unwrap();
            let update = Box::new(PresenceUpdate::SettingsChanged);
            w.input(Input::PresenceUpdate { aor: "".into(), update });
            assert_eq!(notified(&mut w, Who::C).1.contains(busy), do_not_disturb, "{event}");
        }
    }
}

#[test]
fn a_user_that_is_not_to_be_disturbed_counts_as_busy() {
    let quiet = UserSettings { do_not_disturb: true, ..Default::default() };
    let mut settings = with("bob", quiet.clone());
    settings.two.enabled = false;
    let mut w = settings.begin();
    register(&mut w, Who::B, 1, CONTACT);
    w.expect(Who::B, "200");
    call(&mut w);
    w.nothing(Who::B);
    let refused = w.all(Who::A).into_iter().find_map(|m| m.status().filter(|s| *s >= 200));
    assert_eq!(refused, Some(486));
    assert_eq!(w.cdrs[0].attempts[0].cause, Some(AttemptCause::DoNotDisturb));
    let mut w = with("bob", UserSettings { busy: to(TARGET), ..quiet }).begin();
    call(&mut w);
    assert_eq!(forwarded(&mut w), TARGET);
}

#[test]
fn users_that_forward_to_each_other_make_no_loop() {
    let mut settings = both();
    settings.two.enabled = false;
    for (user, other) in [("bob", "alice"), ("alice", "bob")] {
        set(&settings, user, UserSettings { always: to(other), ..Default::default() });
    }
    let mut w = settings.begin();
    let invite = super::interfaces::request(&mut w, "INVITE", &sdp(SDP_A));
    w.says(Who::B, &invite.replace("192.0.2.2", "192.0.2.1"));
    let refused = w.all(Who::B).into_iter().find_map(|m| m.status().filter(|s| *s >= 200));
    assert_eq!(refused, Some(480), "{}", w.ladder);
}

/// Bob dials a code.
fn dial(w: &mut World, code: &str, seq: u32) {
    let branch = w.branch();
    let code = code.replace('#', "%23");
    let text = format!(
        "INVITE sip:{code}@example.com SIP/2.0
Via: SIP/2.0/UDP 192.0.2.1:5060;branch={branch};rport
Max-Forwards: 70
From: <sip:bob@example.com>;tag=code
To: <sip:{code}@example.com>
Call-ID: code-{seq}
CSeq: {seq} INVITE
Contact: <sip:bob@192.0.2.1>
{}",
        sdp(SDP_A)
    );
    w.says(Who::B, &text);
}

fn with_codes() -> Settings {
    let mut settings = settings(false);
    let registrar = settings.registrar.as_mut().unwrap();
    let mut policy = (*registrar.policy).clone();
    policy.codes = FeatureCodes { always: to("21"), ..FeatureCodes::default() };
    registrar.policy = Arc::new(policy);
    settings
}

#[test]
fn a_code_is_answered_and_applies_at_once() {
    let mut w = with_codes().begin();
    register(&mut w, Who::B, 1, CONTACT);
    w.expect(Who::B, "200");
    dial(&mut w, "*21*+4989777#", 1);
    let ok = w.expect(Who::B, "200");
    let text = String::from_utf8_lossy(ok.body()).into_owned();
    assert!(text.contains("m=audio 9 RTP/AVP") && text.contains("a=inactive"), "{text}");
    let target = ok.contact().unwrap().unwrap().uri_str.to_owned();
    let to_header = ok.header(HeaderName::To).unwrap().to_owned();
    let branch = w.branch();
    w.says(
        Who::B,
        &format!(
            "ACK {target} SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.1:5060;branch={branch};rport\n\
             Max-Forwards: 70\nFrom: <sip:bob@example.com>;tag=code\nTo: {to_header}\n\
             Call-ID: code-1\nCSeq: 1 ACK\n"
        ),
    );
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::FeatureCode));
    let always = UserSettings { always: to(TARGET), ..Default::default() };
    assert_eq!(w.settings, [("bob@example.com".into(), always)]);
    call(&mut w);
    assert_eq!(forwarded(&mut w), TARGET);
}

#[test]
fn a_code_without_its_number_is_refused_and_others_are_ordinary_calls() {
    let mut w = with_codes().begin();
    dial(&mut w, "*21#", 1);
    let refused = w.all(Who::B).into_iter().find_map(|m| m.status().filter(|s| *s >= 200));
    assert_eq!(refused, Some(484));
    assert!(w.settings.is_empty());
    // We do not use this feature code, so it goes to the PBX.
    dial(&mut w, "*67*1#", 2);
    w.expect(Who::A, "INVITE");
}
