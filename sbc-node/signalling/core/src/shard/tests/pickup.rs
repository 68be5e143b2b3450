//! Call pickup by a feature code and with Replaces, between shards and nodes.

use std::sync::Arc;
use std::time::Duration;

use super::basic::{SDP_A, SDP_B, sdp};
use super::hoster::*;
use super::recording::{KEY, file, text};
use super::screening::rule;
use super::world::*;
use crate::consult::{Decision, Reply, ServiceQuery};
use crate::contract::{AdoptMode, Command, EndCause, EndedBy, Input, PickupStep, ShardCore};
use crate::guard::OverLimit;
use crate::media::{Keys, Side};
use crate::net::ConnId;
use crate::presence::Policy;
use crate::registrar::UserSettings;
use crate::routing::{
    CallLimits, CallerLimit, CallsBy, RecordMode, RecordingConfig, RouteMatch, RouteTarget,
    ScreenAction, ScreenConditions,
};
use crate::sip::{HeaderName, Message, Method};
use crate::user_id::UserId;

/// The place of the picker's INVITE, seen from the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Shard,
    Node,
}

/// The shard of a call, and that of a picker.
struct Pair {
    place: Place,
    call: Hoster,
    picker: Hoster,
}

impl Pair {
    fn begin(place: Place, settings: fn() -> Settings) -> Pair {
        let [call, picker] = [0u8, 1].map(|number| {
            let node = (place == Place::Node).then_some(number.into());
            let mut h = Hoster::begin(Settings { seed: number + 1, node, ..settings() });
            if place == Place::Shard {
                h.w.core.set_shard_index(number.into(), 2);
            }
            h
        });
        Pair { place, call, picker }
    }

    /// Delivers the messages between the two that are under way, but not the replies to them.
    fn step(&mut self) {
        let is_one_node = self.place == Place::Shard;
        let mut worlds = [&mut self.call.w, &mut self.picker.w];
        let mut inputs = Vec::new();
        for (number, w) in worlds.iter_mut().enumerate() {
            for (shard, input) in w.shards.drain(..) {
                inputs.push((if is_one_node { shard as usize } else { number }, input));
            }
            for (_, mut message) in w.pickups.drain(..) {
                message.from.node = Some(number as u64);
                if let PickupStep::Claim(claim) = &mut message.step {
                    claim.flow.conn = Some(ConnId(7));
                }
                inputs.push((1 - number, Input::Pickup(Box::new(message))));
            }
        }
        for (to, input) in inputs {
            worlds[to].input(input);
        }
    }

    /// Lets the two talk for longer than a search compares its results.
    fn settle(&mut self) {
        for _ in 0..8 {
            self.step();
            self.call.w.ms(20);
            self.picker.w.ms(20);
        }
    }

    /// The carrier calls a phone, which rings. Returns its INVITE.
    fn rings(&mut self, phone: Phone) -> Message {
        self.call.carrier_calls(phone, "");
        self.settle();
        ring(&mut self.call, phone)
    }
}

fn office() -> Settings {
    let mut settings = with_pickup(hoster());
    settings.calls.commit_wait = Some(Duration::from_secs(1));
    settings
}

fn ring(h: &mut Hoster, phone: Phone) -> Message {
    let invite = phone.got(&h.w).unwrap_or_else(|| panic!("nothing rings\n{}", h.w.ladder));
    h.w.answer(phone.who(), &invite, 180, "phone", "");
    invite
}

/// A single shard on which a call of the carrier rings at user 101.
fn ringing(settings: Settings) -> (Hoster, Message) {
    let mut h = Hoster::begin(settings);
    h.carrier_calls(A101, "");
    let invite = ring(&mut h, A101);
    (h, invite)
}

fn replaces(invite: &Message) -> String {
    let (call_id, tag) = (invite.call_id().unwrap(), invite.from_tag());
    format!("Replaces: {call_id};to-tag={tag};from-tag=phone;early-only\n")
}

fn dials(h: &mut Hoster, phone: Phone, user: &str, headers: &str, offer: &str) {
    let rest = format!("{headers}{}", sdp(offer));
    phone.sends(&mut h.w, "INVITE", &format!("sip:{user}@a.example"), &rest);
}

/// User 100 dials `*8` on a single shard. Returns its status.
fn picks(h: &mut Hoster, offer: &str) -> Option<u16> {
    dials(h, A100, "*8", "", offer);
    pass_on(&mut h.w);
    A100.status(&h.w)
}

fn last(w: &World, who: Who, is: impl Fn(&Message) -> bool) -> Message {
    received(w, who).into_iter().rfind(is).unwrap_or_else(|| panic!("not found\n{}", w.ladder))
}

fn ok(w: &World, who: Who) -> Message {
    last(w, who, |m| m.status() == Some(200) && !m.body().is_empty())
}

fn count(w: &World, who: Who, method: &Method) -> usize {
    received(w, who).iter().filter(|m| m.is_request() && m.method() == Some(method)).count()
}

fn remote(w: &World, side: Side) -> String {
    w.anchor.side(0, side).remote.unwrap().rtp.unwrap().to_string()
}

#[test]
fn a_picker_whose_number_a_rule_withholds_cannot_name_itself_later() {
    let crosses = |action| {
        let mut settings = office();
        let of_phones =
            ScreenConditions { tenants: vec!["a.example".into()], ..Default::default() };
        settings.screening = vec![rule("phones", of_phones, action)];
        settings.pbx.trusted = true;
        let (mut h, _) = ringing(settings);
        assert_eq!(picks(&mut h, SDP_B), Some(200));
        let (for_caller, for_picker) = (ok(&h.w, Who::A), ok(&h.w, Who::B));
        in_dialog(&mut h.w, Who::A, &for_caller, "ACK", "");
        in_dialog(&mut h.w, Who::B, &for_picker, "ACK", "");
        in_dialog(&mut h.w, Who::B, &for_picker, "INFO", "Privacy: none\n");
        last(&h.w, Who::A, |m| m.method() == Some(&Method::Info)).has(HeaderName::Privacy)
    };
    assert!(crosses(ScreenAction::Count) && !crosses(ScreenAction::Withhold));
}

#[test]
fn the_caller_stays_in_its_dialog_and_talks_to_the_picker() {
    // The phones of `hoster.rs` cannot wait for a challenge, and Replaces is looked up before it.
    let without_challenge = || {
        let mut settings = office();
        let policy = Arc::make_mut(&mut settings.registrar.as_mut().unwrap().policy);
        policy.auth.as_mut().unwrap().open.push(Method::Invite);
        settings
    };
    for place in [Place::Shard, Place::Node] {
        for user in ["*8", "**101", "**200%23", "+4989555"] {
            let mut p = Pair::begin(place, without_challenge);
            let invite = p.rings(A101);
            let early = last(&p.call.w, Who::A, |m| m.status() == Some(180));
            let named = if user.starts_with('*') { String::new() } else { replaces(&invite) };
            dials(&mut p.picker, A100, user, &named, SDP_B);
            p.settle();
            let for_picker = ok(&p.picker.w, Who::B);
            let w = &mut p.call.w;
            let for_caller = ok(w, Who::A);
            assert_eq!(for_caller.to_tag(), early.to_tag(), "{place:?} {user}");
            assert!(for_picker.header(HeaderName::PAssertedIdentity).unwrap().contains("+4989555"));
            assert_eq!(
                [remote(w, Side::A), remote(w, Side::B)],
                ["10.0.0.77:40000", "192.0.2.55:50000"]
            );
            let cancel = last(w, Who::B, |m| m.method() == Some(&Method::Cancel));
            assert!(cancel.header(HeaderName::Reason).unwrap().contains("cause=200"));
            w.answer(Who::B, &cancel, 200, "phone", "");
            w.answer(Who::B, &invite, 487, "phone", "");

            in_dialog(w, Who::A, &for_caller, "ACK", "");
            in_dialog(w, Who::B, &for_picker, "ACK", "");
            w.ms(40_000);
            in_dialog(w, Who::A, &for_caller, "BYE", "");
            let bye = last(w, Who::B, |m| m.method() == Some(&Method::Bye));
            assert_eq!(bye.call_id().unwrap(), for_picker.call_id().unwrap());
            w.answer(Who::B, &bye, 200, "", "");
            assert_eq!(count(w, Who::A, &Method::Invite), 0);
            let [cdr] = &w.cdrs[..] else { panic!("{:?}", w.cdrs) };
            assert_eq!((cdr.status, &*cdr.billing.number), (200, "100"));
            assert_eq!(cdr.billing.called_user.as_deref(), Some(A101.0));
            assert_eq!(cdr.attempts.iter().map(|a| a.status).collect::<Vec<_>>(), [487, 200]);
            let [own] = &p.picker.w.cdrs[..] else { panic!("{:?}", p.picker.w.cdrs) };
            assert_eq!(own.ended_by, EndedBy::Sbc(EndCause::FeatureCode));
            assert_eq!(own.billing.user.as_deref(), Some(A100.0));
            p.call.w.assert_clean();
            p.picker.w.assert_clean();
        }
    }
}

#[test]
fn the_call_that_has_rung_longest_is_taken_and_the_second_picker_gets_the_next() {
    let mut p = Pair::begin(Place::Node, office);
    p.rings(A101);
    p.picker.carrier_calls(A102, "");
    ring(&mut p.picker, A102);
    for phone in [A100, A102] {
        dials(&mut p.picker, phone, "*8", "", SDP_B);
    }
    p.settle();
    p.settle();
    let picker_of = |w: &World| w.records.last().unwrap().b.user.clone().unwrap();
    assert_eq!(picker_of(&p.call.w), UserId::new(A100.0));
    assert_eq!(picker_of(&p.picker.w), UserId::new(A102.0));
    dials(&mut p.picker, A101, "*8", "", SDP_B);
    p.settle();
    p.picker.w.ms(1_000);
    assert_eq!(last(&p.picker.w, Who::B, |m| m.status() > Some(200)).status(), Some(404));
}

#[test]
fn a_call_that_is_answered_or_given_up_before_the_claim_is_not_picked_up() {
    for is_answered in [true, false] {
        let (mut h, invite) = ringing(office());
        dials(&mut h, A100, "*8", "", SDP_B);
        if is_answered {
            h.w.answer(Who::B, &invite, 200, "phone", &sdp(SDP_B));
        } else {
            let call = h.w.core.calls().next().unwrap().id;
            h.w.input(Input::Command(Command::Hangup(call)));
        }
        pass_on(&mut h.w);
        assert_eq!(A100.status(&h.w), Some(404));
        assert_eq!(last_status(&h.w, Who::A), Some(if is_answered { 200 } else { 503 }));
        h.w.assert_clean();
    }
}

#[test]
fn rfc3891_3_early_only_does_not_take_a_call_that_is_answered() {
    let (mut h, invite) = ringing(office());
    h.w.answer(Who::B, &invite, 200, "phone", &sdp(SDP_B));
    dials(&mut h, A100, "+4989555", &replaces(&invite), SDP_B);
    assert_eq!(A100.status(&h.w), Some(486));
}

#[test]
fn a_phone_that_answers_after_the_pickup_is_hung_up() {
    let (mut h, invite) = ringing(office());
    assert_eq!(picks(&mut h, SDP_B), Some(200));
    h.w.answer(Who::B, &invite, 200, "phone", &sdp(&SDP_B.replace("50000", "60000")));
    let bye = last(&h.w, Who::B, |m| m.method() == Some(&Method::Bye));
    assert_eq!(bye.call_id().unwrap(), invite.call_id().unwrap());
    assert_eq!(remote(&h.w, Side::B), "192.0.2.55:50000");
}

#[test]
fn the_picker_is_refused_if_the_call_ends_while_its_answer_is_committed() {
    let (mut h, _) = ringing(office());
    h.w.hold_stores = true;
    assert_eq!(picks(&mut h, SDP_B), Some(407), "only the challenge so far");
    let call = h.w.core.calls().next().unwrap().id;
    h.w.input(Input::Command(Command::Hangup(call)));
    pass_on(&mut h.w);
    assert_eq!(A100.status(&h.w), Some(404));
    assert_eq!(count(&h.w, Who::B, &Method::Bye), 0);
    h.w.assert_clean();
}

#[test]
fn a_picker_whose_claim_is_lost_gets_504() {
    let (mut h, _) = ringing(office());
    dials(&mut h, A100, "*8", "", SDP_B);
    h.w.ms(10_000);
    assert_eq!((A100.status(&h.w), last_status(&h.w, Who::A)), (Some(504), None));
}

#[test]
fn rfc3261_13_3_1_4_the_2xx_for_the_picker_is_repeated_and_needs_its_ack() {
    let (mut h, _) = ringing(office());
    picks(&mut h, SDP_B);
    let for_caller = ok(&h.w, Who::A);
    in_dialog(&mut h.w, Who::A, &for_caller, "ACK", "");
    h.w.ms(600);
    assert_eq!(received(&h.w, Who::B).iter().filter(|m| m.status() == Some(200)).count(), 2);
    h.w.assert_clean();
    assert_eq!(h.w.cdrs.last().unwrap().ended_by, EndedBy::Sbc(EndCause::NoAck));
}

#[test]
fn a_pickup_passes_the_routes_application_and_limits_of_a_call_to_the_user() {
    let mut barred = office();
    let matches = RouteMatch { users: vec![A100.0.into()], ..prefixes(&["101"]) };
    barred.routes.insert(0, route(matches, RouteTarget::Reject(403)));
    for user in ["*8", "**200", "+4989555"] {
        let (mut h, invite) = ringing(Settings { routes: barred.routes.clone(), ..office() });
        let named = if user.starts_with('*') { String::new() } else { replaces(&invite) };
        dials(&mut h, A100, user, &named, SDP_B);
        assert_eq!((A100.status(&h.w), last_status(&h.w, Who::A)), (Some(403), None), "{user}");
    }

    for (decision, status) in
        [(Decision::None, 200), (Decision::Reject { status: 402, reason: "".into() }, 402)]
    {
        let mut prepaid = office();
        prepaid.routes[2].control = Some("credit".into());
        let (mut h, _) = ringing(prepaid);
        picks(&mut h, SDP_B);
        let Some((id, ServiceQuery::Control { subject, .. })) = h.w.service_queries.pop_front()
        else {
            panic!("nobody is asked");
        };
        assert_eq!((subject.user.as_deref(), &*subject.called), (Some(A100.0), "101"));
        h.w.input(Input::Answered { id, reply: Reply::Controlled(decision) });
        pass_on(&mut h.w);
        assert_eq!(A100.status(&h.w), Some(status));
    }

    let mut limited = office();
    limited.admission.callers = vec![CallerLimit {
        name: "users".into(),
        by: CallsBy::User(vec![]),
        limits: CallLimits { max_calls: Some(1), max_cps: None },
        over: OverLimit::Forbidden,
        retry_after_s: 7,
    }];
    let (mut h, _) = ringing(limited);
    assert_eq!(picks(&mut h, SDP_B), Some(200));
    h.carrier_calls(A102, "");
    ring(&mut h, A102);
    assert_eq!(picks(&mut h, SDP_B), Some(403), "the first pickup counts");
}

#[test]
fn neither_the_own_call_nor_a_click_to_dial_is_picked_up() {
    let mut h = Hoster::begin(office());
    A100.calls(&mut h.w, "sip:101@a.example");
    ring(&mut h, A101);
    h.w.dial(&crate::contract::Dial { user: A102.0.into(), to: "+1900555".into() }).unwrap();
    ring(&mut h, A102);
    assert_eq!(picks(&mut h, SDP_B), Some(404));
}

#[test]
fn a_pickup_does_not_reveal_a_withheld_number() {
    let mut h = Hoster::begin(office());
    h.carrier_calls(A101, "Privacy: id\nP-Asserted-Identity: <sip:+4989555@x>\n");
    ring(&mut h, A101);
    assert_eq!(picks(&mut h, SDP_B), Some(200));
    let for_caller = ok(&h.w, Who::A);
    let for_picker = ok(&h.w, Who::B);
    in_dialog(&mut h.w, Who::B, &for_picker, "ACK", "");
    in_dialog(&mut h.w, Who::A, &for_caller, "ACK", "");
    in_dialog(&mut h.w, Who::A, &for_caller, "BYE", "");
    assert_eq!(count(&h.w, Who::B, &Method::Bye), 1);
    let shows = |data: &bytes::Bytes| String::from_utf8_lossy(data).contains("4989555");
    assert!(!h.w.seen[&Who::B].iter().any(shows));
}

#[test]
fn rfc3264_each_side_gets_the_shared_codec_under_the_numbers_of_the_other() {
    let (mut h, _) = ringing(office());
    let offer = SDP_B.replace("AVP 8 101", "AVP 9 0 96").replace("rtpmap:101", "rtpmap:96");
    assert_eq!(picks(&mut h, &format!("{offer}m=video 50002 RTP/AVP 31\n")), Some(200));
    let [for_caller, for_picker] = [Who::A, Who::B].map(|who| ok(&h.w, who));
    assert!(text(&for_caller).contains(" RTP/AVP 0 96\n"), "{}", text(&for_caller));
    assert!(text(&for_picker).contains(" RTP/AVP 0 101\n"), "{}", text(&for_picker));
    assert!(text(&for_picker).contains("m=video 0 "));

    // RFC 3264 §8: the picker's session keeps its two streams, and the caller's its one.
    in_dialog(&mut h.w, Who::A, &for_caller, "ACK", "");
    in_dialog(&mut h.w, Who::B, &for_picker, "ACK", "");
    let hold =
        format!("Contact: <sip:carrier@10.0.0.1>\n{}", sdp(&SDP_A.replace("sendrecv", "sendonly")));
    in_dialog(&mut h.w, Who::A, &for_caller, "INVITE", &hold);
    let again = last(&h.w, Who::B, |m| m.is_request());
    assert!(text(&again).contains("m=video 0 "), "{}", text(&again));
    let answer = format!("{SDP_B}a=recvonly\nm=video 0 RTP/AVP 31\n");
    h.w.answer(Who::B, &again, 200, "", &sdp(&answer));
    let held = text(&ok(&h.w, Who::A));
    assert!(held.contains("a=recvonly") && !held.contains("video"), "{held}");
}

#[test]
fn a_call_rings_on_if_the_picker_shares_no_codec_unless_a_trunk_transcodes() {
    let g722 = SDP_B.replace("AVP 8 101", "AVP 9 101");
    let (mut h, invite) = ringing(office());
    assert_eq!(picks(&mut h, &g722), Some(488));
    h.w.answer(Who::B, &invite, 200, "phone", &sdp(SDP_B));
    assert_eq!(last_status(&h.w, Who::A), Some(200));

    let mut settings = office();
    settings.one.audio.transcode = [crate::media::AudioCodec::G722].into_iter().collect();
    let (mut h, _) = ringing(settings);
    assert_eq!(picks(&mut h, &g722), Some(200));
    assert!(Side::BOTH.iter().all(|side| !h.w.anchor.side(0, *side).processing.convert.is_empty()));
}

#[test]
fn rfc4568_a_picker_with_srtp_gets_a_key_of_the_sbc() {
    let (mut h, _) = ringing(office());
    let offer = SDP_B.replace("RTP/AVP", "RTP/SAVP");
    let offer = format!("{offer}a=crypto:1 AES_CM_128_HMAC_SHA1_80 inline:{KEY}\n");
    assert_eq!(picks(&mut h, &offer), Some(200));
    let [for_caller, for_picker] = [Who::A, Who::B].map(|who| text(&ok(&h.w, who)));
    assert!(!for_caller.contains("crypto") && for_picker.contains("a=crypto:1 "));
    assert!(!for_picker.contains(KEY));
    assert_ne!(h.w.anchor.side(0, Side::B).protection.keys, Keys::default());
}

#[test]
fn rfc3261_13_2_1_early_media_makes_the_answer_a_dialog_of_its_own() {
    let (mut h, invite) = ringing(office());
    h.w.answer(Who::B, &invite, 183, "phone", &sdp(&SDP_B.replace("50000", "60000")));
    let early = last(&h.w, Who::A, |m| m.status() == Some(183));
    assert_eq!(picks(&mut h, SDP_B), Some(200));
    assert_ne!(ok(&h.w, Who::A).to_tag(), early.to_tag());
    assert_eq!(remote(&h.w, Side::B), "192.0.2.55:50000");
    h.w.assert_clean();
}

#[test]
fn rfc3261_13_2_1_a_caller_without_an_offer_answers_in_its_ack() {
    let mut h = Hoster::begin(office());
    let invite = super::basic::invite_text(&mut h.w, "").replace("+4930123", "+4930111101");
    h.w.says(Who::A, &invite);
    ring(&mut h, A101);
    assert_eq!(picks(&mut h, SDP_B), Some(200));
    let offer = ok(&h.w, Who::A);
    assert!(text(&offer).contains(" RTP/AVP 8 101\n"), "{}", text(&offer));
    assert!(!text(&offer).contains("ice-ufrag") && !text(&offer).contains("0.0.0.0"));
    in_dialog(&mut h.w, Who::A, &offer, "ACK", &sdp(SDP_A));
    let remotes = Side::BOTH.map(|side| remote(&h.w, side));
    assert_eq!(remotes, ["10.0.0.77:40000", "192.0.2.55:50000"]);
}

#[test]
fn a_caller_without_an_offer_may_choose_any_codec_of_the_picker() {
    let mut h = Hoster::begin(office());
    let invite = super::basic::invite_text(&mut h.w, "").replace("+4930123", "+4930111101");
    h.w.says(Who::A, &invite);
    ring(&mut h, A101);
    assert_eq!(picks(&mut h, &SDP_B.replace("AVP 8 101", "AVP 9 8 101")), Some(200));
    let [offer, for_picker] = [Who::A, Who::B].map(|who| ok(&h.w, who));
    assert!(text(&offer).contains(" RTP/AVP 8 9 101\n"), "{}", text(&offer));
    in_dialog(&mut h.w, Who::B, &for_picker, "ACK", "");
    in_dialog(&mut h.w, Who::A, &offer, "ACK", &super::audio::audio(Who::A, "9", ""));
    let again = last(&h.w, Who::B, Message::is_request);
    assert!(text(&again).contains(" RTP/AVP 9 8 101\n"), "{}", text(&again));
    h.w.answer(Who::B, &again, 200, "", &super::audio::audio(Who::B, "9", ""));
    assert_eq!(super::audio::transcodings(&h.w), [[], []]);
}

#[test]
fn rfc3264_6_each_side_keeps_the_place_of_its_audio() {
    let after = |video: &str, sdp: &str| sdp.replace("m=audio", &format!("{video}m=audio"));
    let place = |message: &Message| {
        let text = text(message);
        let mut lines = text.lines().filter(|line| line.starts_with("m="));
        lines.position(|line| line.starts_with("m=audio") && !line.starts_with("m=audio 0"))
    };
    let video = "m=video 30000 RTP/AVP 31\n";
    for [of_caller, of_picker] in [[video, ""], ["", video]] {
        let mut h = Hoster::begin(office());
        let invite = super::basic::invite_text(&mut h.w, &sdp(&after(of_caller, SDP_A)));
        h.w.says(Who::A, &invite.replace("+4930123", "+4930111101"));
        ring(&mut h, A101);
        assert_eq!(picks(&mut h, &after(of_picker, SDP_B)), Some(200));
        let [for_caller, for_picker] = [Who::A, Who::B].map(|who| ok(&h.w, who));
        let places = [of_caller, of_picker].map(|first| Some(usize::from(!first.is_empty())));
        assert_eq!([&for_caller, &for_picker].map(place), places);
        let remotes = Side::BOTH.map(|side| remote(&h.w, side));
        assert_eq!(remotes, ["10.0.0.77:40000", "192.0.2.55:50000"]);
        in_dialog(&mut h.w, Who::A, &for_caller, "ACK", "");
        in_dialog(&mut h.w, Who::B, &for_picker, "ACK", "");

        let mut successor = Hoster::begin(office());
        let record = Box::new(h.w.records.pop().unwrap());
        successor.w.input(Input::Adopt { record, mode: AdoptMode::Address });
        let [of_caller, of_picker] = [of_caller, of_picker].map(|line| line.replace("30000", "0"));
        let moved = sdp(&after(&of_caller, &SDP_A.replace("40000", "40002")));
        let moved = format!("Contact: <sip:carrier@10.0.0.1>\n{moved}");
        for w in [&mut h.w, &mut successor.w] {
            in_dialog(w, Who::A, &for_caller, "INVITE", &moved);
            let again = last(w, Who::B, Message::is_request);
            w.answer(Who::B, &again, 200, "", &sdp(&after(&of_picker, SDP_B)));
            assert_eq!([&ok(w, Who::A), &again].map(place), places, "{}", w.ladder);
            assert_eq!(remote(w, Side::A), "10.0.0.77:40002");
        }
    }
}

#[test]
fn a_transferred_call_is_picked_up_while_it_rings() {
    let mut h = Hoster::begin(office());
    let first = h.talks(A102);
    A102.refers(&mut h.w, &first, "sip:101@a.example");
    ring(&mut h, A101);
    assert_eq!(picks(&mut h, &SDP_B.replace("50000", "60000")), Some(200), "{}", h.w.ladder);
    let again = last(&h.w, Who::A, Message::is_request);
    h.w.answer(Who::A, &again, 200, "", &sdp(SDP_A));
    let remotes = Side::BOTH.map(|side| remote(&h.w, side));
    assert_eq!(remotes, ["10.0.0.77:40000", "192.0.2.55:60000"]);
}

#[test]
fn recording_blf_and_a_takeover_follow_the_picker() {
    let settings = || {
        let mut settings = Settings { presence: Some(Arc::new(Policy::default())), ..office() };
        let config = RecordingConfig { node: "n1".into(), files: true, ..Default::default() };
        settings.pbx.record = Some(config.everywhere(RecordMode::Required));
        settings.calls.recording = Arc::new(config);
        settings
    };
    let blf = |h: &mut Hoster, aor: &str| {
        A102.sends(&mut h.w, "SUBSCRIBE", &format!("sip:{aor}"), "Event: dialog\n");
        h.w.ms(200);
        text(&last(&h.w, Who::B, |m| m.from().unwrap().uri_str.ends_with(aor) && m.is_request()))
    };
    let (mut h, _) = ringing(settings());
    assert_eq!(picks(&mut h, SDP_B), Some(200));
    let for_picker = ok(&h.w, Who::B);
    let mut successor = Hoster::begin(settings());
    let record = Box::new(h.w.records.pop().unwrap());
    successor.w.input(Input::Adopt { record, mode: AdoptMode::Address });
    for h in [&mut h, &mut successor] {
        assert!(file(&h.w).is_some());
        let shown = blf(h, A100.0);
        assert!(shown.contains("confirmed") && shown.contains("+4989555"), "{shown}");
        let shown = blf(h, A101.0);
        assert!(!shown.contains("confirmed") && !shown.contains("early"), "{shown}");
    }
    in_dialog(&mut successor.w, Who::B, &for_picker, "BYE", "");
    assert_eq!(count(&successor.w, Who::A, &Method::Bye), 1, "{}", successor.w.ladder);
}

#[test]
fn rfc5359_2_16_without_a_code_the_caller_replaces_its_call_unless_it_cannot() {
    for (headers, user, is_passed) in [
        ("", "+4989555", true),
        ("Supported: replaces\nPrivacy: id\n", "anonymous", true),
        ("Supported: timer\n", "+4989555", false),
    ] {
        let mut h = Hoster::begin(hoster());
        h.carrier_calls(A101, headers);
        let invite = ring(&mut h, A101);
        dials(&mut h, A100, user, &replaces(&invite), SDP_B);
        pass_on(&mut h.w);
        let passed = h.carrier_got().filter(|invite| invite.has(HeaderName::Replaces));
        let called = passed.as_ref().map(|invite| invite.request_uri().unwrap().user().unwrap());
        assert_eq!(called, is_passed.then_some(user), "{headers}\n{}", h.w.ladder);
        assert_eq!(last_status(&h.w, Who::A), (!is_passed).then_some(200), "{headers}");
    }
}

#[test]
fn rfc5359_2_16_replaces_reaches_a_caller_that_forwards_its_own_calls() {
    let mut h = Hoster::begin(hoster());
    h.set(A102, UserSettings { always: Some("+4915112345".into()), ..Default::default() });
    A102.calls(&mut h.w, "sip:101@a.example");
    let invite = ring(&mut h, A101);
    dials(&mut h, A100, "102", &replaces(&invite), SDP_B);
    assert!(A102.got(&h.w).unwrap().has(HeaderName::Replaces));
    assert!(h.carrier_got().is_none());
}
