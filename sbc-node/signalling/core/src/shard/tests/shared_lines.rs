//! Shared lines through a whole shard and the real switchboard. User 100 of `a.example` has two keys, on two phones.

use std::mem::take;
use std::sync::Arc;

use sbc_queue_types::{Queue, RingGroup, RingOrder};

use super::basic::{SDP_A, SDP_B, sdp};
use super::centre::{Centre, Services, addresses};
use super::hoster::*;
use super::world::*;
use crate::contract::{AdoptMode, Input, ShardCore};
use crate::guard::{FraudProfile, Guard, GuardConfig, OverLimit, Threshold};
use crate::registrar::UserSettings;
use crate::routing::{CallLimits, CallerLimit, CallsBy};
use crate::sip::value::{CallInfo, FromValue};
use crate::sip::{HeaderName, List, Message};

const FRONT: Who = Who::B;
const BACK: Who = Who::C;
const CARRIER: Who = Who::A;
const LINE: &str = "sip:100@a.example";
const OUTSIDE: &str = "sip:+4989777@a.example";
const PRIVATE: &str = ";appearance-state=held-private";

fn key(index: u8, more: &str) -> String {
    format!("Call-Info: <sip:a.example>;appearance-index={index}{more}\n")
}

fn offer(body: &str, direction: &str) -> String {
    let lines = body.lines().filter(|line| *line != "a=sendrecv");
    sdp(&format!("{}\na={direction}\n", lines.collect::<Vec<_>>().join("\n")))
}

/// A dialog as one peer has it.
struct Talk {
    who: Who,
    /// The INVITE that it has answered, or the 200 that it has got.
    first: Message,
    requests: u32,
}

impl Talk {
    fn new(who: Who, first: Message) -> Talk {
        Talk { who, first, requests: 0 }
    }

    fn call_id(&self) -> &str {
        self.first.call_id().unwrap()
    }

    fn sends(&mut self, w: &mut World, method: &str, rest: &str) {
        self.requests += 1;
        let [from, to] =
            [HeaderName::From, HeaderName::To].map(|it| self.first.header(it).unwrap());
        let (from, to) = if self.first.is_request() {
            (format!("{to};tag=phone"), from)
        } else {
            (from.to_owned(), to)
        };
        let text = format!(
            "{method} {} SIP/2.0\nVia: SIP/2.0/UDP {};branch={}\nMax-Forwards: 70\nFrom: {from}\nTo: {to}\n\
             Call-ID: {}\nCSeq: {} {method}\n{rest}",
            self.first.contact().unwrap().unwrap().uri_str,
            self.who.addr(),
            w.branch(),
            self.call_id(),
            2 + self.requests,
        );
        w.says(self.who, &text);
    }
}

struct Office {
    c: Centre,
}

impl Office {
    fn new() -> Office {
        Office::with(hoster(), Services::default())
    }

    fn with(mut settings: Settings, services: Services) -> Office {
        settings.admission.emergency = vec!["112".into()];
        settings.routes.insert(0, route(prefixes(&["112"]), to("pbx")));
        let mut office = Office { c: Centre::begin_with(with_shared_lines(settings), services) };
        assert_eq!(office.status(BACK, "REGISTER", "sip:a.example", ""), 200);
        office.subscribe();
        office
    }

    fn subscribe(&mut self) {
        for phone in [FRONT, BACK] {
            assert_eq!(self.status(phone, "SUBSCRIBE", LINE, "Event: call-info\n"), 200);
        }
    }

    /// Another node takes over the calls and the rows.
    fn is_killed(&mut self) {
        let mut successor = Office::with(Settings { seed: 2, ..hoster() }, Services::default());
        successor.c.lines.rows = take(&mut self.c.lines.rows);
        successor.c.lines.rows.rewind();
        let w = &self.c.h.w;
        for call in w.core.calls() {
            let record = Box::new(w.records.iter().rfind(|it| it.id == call.id).unwrap().clone());
            successor.c.h.w.input(Input::Adopt { record, mode: AdoptMode::Address });
        }
        // The new requests must not repeat the Call-IDs of the earlier ones.
        (0..1_000).for_each(|_| drop(successor.c.h.w.branch()));
        successor.c.wait_s(5);
        *self = successor;
    }

    /// A NOTIFY follows the 200 to its SUBSCRIBE after a moment.
    fn settle(&mut self) {
        self.c.settle();
        self.c.h.w.ms(20);
        self.c.settle();
    }

    fn sends_as(&mut self, user: Phone, who: Who, method: &str, uri: &str, rest: &str) -> String {
        let from = format!("<sip:{}>", user.0);
        let call_id = user.sends_at(&mut self.c.h.w, (who, &from), method, uri, rest);
        self.settle();
        call_id
    }

    /// The final response to a request with credentials.
    #[track_caller]
    fn response(&self, who: Who, call_id: &str) -> Message {
        self.last(who, |it| {
            it.call_id() == Ok(call_id)
                && it.status() >= Some(200)
                && it.cseq().unwrap().number == 2
        })
    }

    #[track_caller]
    fn last(&self, who: Who, fits: impl Fn(&Message) -> bool) -> Message {
        let found = received(&self.c.h.w, who).into_iter().rfind(fits);
        let Some(found) = found else { panic!("{who:?} lacks a message\n{}", self.c.h.w.ladder) };
        found
    }

    #[track_caller]
    fn asks(&mut self, who: Who, method: &str, uri: &str, rest: &str) -> Message {
        let call_id = self.sends_as(A100, who, method, uri, rest);
        self.response(who, &call_id)
    }

    #[track_caller]
    fn status(&mut self, who: Who, method: &str, uri: &str, rest: &str) -> u16 {
        self.asks(who, method, uri, rest).status().unwrap()
    }

    #[track_caller]
    fn seizes(&mut self, who: Who, index: u8) -> Message {
        self.asks(
            who,
            "SUBSCRIBE",
            LINE,
            &format!("Event: line-seize\nExpires: 60\n{}", key(index, "")),
        )
    }

    /// The Subscription-State in the last NOTIFY of a seizure.
    fn state_of(&self, who: Who, ok: &Message) -> String {
        let notify = self.c.got(who, ok.call_id().unwrap(), "NOTIFY").pop().unwrap();
        assert_eq!(notify.header(HeaderName::CallInfo), ok.header(HeaderName::CallInfo));
        notify.header(HeaderName::SubscriptionState).unwrap().to_owned()
    }

    /// The last INVITE of a new call that a peer has got.
    #[track_caller]
    fn invite(&self, who: Who) -> Message {
        self.last(who, |it| {
            it.is_request() && it.cseq().unwrap().method == "INVITE" && it.to_tag().is_none()
        })
    }

    fn responds(&mut self, who: Who, status: u16) -> Talk {
        let invite = self.invite(who);
        let body = if who == CARRIER { SDP_A } else { SDP_B };
        let rest = if status == 200 { sdp(body) } else { String::new() };
        self.c.h.w.answer(who, &invite, status, "phone", &rest);
        self.c.settle();
        Talk::new(who, invite)
    }

    fn dials(&mut self, who: Who, uri: &str, headers: &str) -> String {
        self.sends_as(A100, who, "INVITE", uri, &format!("{headers}{}", sdp(SDP_B)))
    }

    /// Returns the dialogs of the phone and of the carrier.
    fn calls_out(&mut self, who: Who, headers: &str) -> [Talk; 2] {
        let call_id = self.dials(who, OUTSIDE, headers);
        let far = self.responds(CARRIER, 200);
        [Talk::new(who, self.response(who, &call_id)), far]
    }

    fn is_called(&mut self, who: Who) -> [Talk; 2] {
        let caller = self.c.caller("100");
        self.responds(FRONT, 180);
        self.responds(BACK, 180);
        let own = self.responds(who, 200);
        [own, Talk::new(CARRIER, self.c.got(CARRIER, &caller, "200").remove(0))]
    }

    fn says(&mut self, talk: &mut Talk, method: &str, rest: &str) {
        talk.sends(&mut self.c.h.w, method, rest);
        self.settle();
    }

    fn offers(&mut self, talk: &mut Talk, headers: &str, direction: &str) {
        self.says(talk, "INVITE", &format!("{headers}{}", offer(SDP_B, direction)));
    }

    /// A phone presses the key of a call. Returns the final response.
    fn takes(&mut self, who: Who, index: u8) -> Message {
        let call_id = self.dials(who, LINE, &key(index, ""));
        self.c.wait_s(1);
        self.response(who, &call_id)
    }

    fn has_bye(&self, talk: &Talk) -> bool {
        !self.c.got(talk.who, talk.call_id(), "BYE").is_empty()
    }

    /// The Call-Info in the last NOTIFY, which both phones have got.
    #[track_caller]
    fn call_info(&self) -> String {
        let is_lights =
            |it: &Message| it.is_request() && it.header(HeaderName::Event) == Some("call-info");
        let [front, back] = [FRONT, BACK].map(|who| self.last(who, is_lights));
        assert!(front.body().is_empty() && front.header(HeaderName::ContentType).is_none());
        assert_eq!(front.header(HeaderName::CallInfo), back.header(HeaderName::CallInfo));
        front.header(HeaderName::CallInfo).unwrap().to_owned()
    }

    #[track_caller]
    fn assert_appearances(&self, expected: &[&str]) {
        let text = self.call_info();
        let lit = text.strip_suffix("<sip:a.example>;appearance-index=*;appearance-state=idle");
        let entries = List::new(lit.unwrap());
        let light = |it: CallInfo<'_>| {
            format!("{} {}", it.appearance_index().unwrap(), it.appearance_state().unwrap())
        };
        let lights: Vec<_> = entries.map(|it| light(CallInfo::from_value(it).unwrap())).collect();
        assert_eq!(lights, expected, "{}", self.c.h.w.ladder);
    }

    #[track_caller]
    fn assert_idle(&mut self) {
        self.assert_appearances(&[]);
        self.c.assert_empty();
    }
}

#[test]
fn a_seized_key_is_refused_to_the_other_phone_until_its_seizure_ends() {
    let mut o = Office::new();
    let ok = o.seizes(FRONT, 2);
    assert_eq!(ok.header(HeaderName::Expires), Some("15"));
    assert_eq!(ok.header(HeaderName::CallInfo), Some("<sip:a.example>;appearance-index=2"));
    assert!(o.state_of(FRONT, &ok).starts_with("active"));
    o.assert_appearances(&["2 seized"]);
    assert_eq!(o.seizes(BACK, 2).status(), Some(480));
    assert_eq!(o.seizes(BACK, 3).status(), Some(480));
    assert_eq!(o.status(BACK, "SUBSCRIBE", LINE, "Event: line-seize\n"), 400);

    // A refresh keeps the key, and the handset on its hook frees it.
    let mut seizure = Talk::new(FRONT, ok);
    for _ in 0..3 {
        o.c.wait_s(10);
        o.says(&mut seizure, "SUBSCRIBE", "Event: line-seize\nExpires: 15\n");
    }
    o.assert_appearances(&["2 seized"]);
    o.says(&mut seizure, "SUBSCRIBE", "Event: line-seize\nExpires: 0\n");
    o.assert_appearances(&[]);

    let ok = o.seizes(BACK, 2);
    o.c.wait_s(14);
    o.assert_appearances(&["2 seized"]);
    o.c.wait_s(3);
    assert_eq!(o.state_of(BACK, &ok), "terminated;reason=timeout");
    o.assert_idle();
}

#[test]
fn a_phone_that_has_restarted_seizes_its_key_again() {
    let mut o = Office::new();
    let [first, second] = [(); 2].map(|()| o.seizes(FRONT, 1));
    assert_eq!(o.state_of(FRONT, &first), "terminated;reason=noresource");
    assert!(o.state_of(FRONT, &second).starts_with("active"));
    o.assert_appearances(&["1 seized"]);
}

#[test]
fn an_outgoing_call_takes_the_seized_key_and_shows_each_state() {
    // Some phones do not name the key in their INVITE.
    for headers in [key(2, ""), String::new()] {
        let mut o = Office::new();
        let seizure = o.seizes(FRONT, 2);
        let call_id = o.dials(FRONT, OUTSIDE, &headers);
        assert_eq!(o.invite(CARRIER).header(HeaderName::CallInfo), None);
        assert_eq!(o.state_of(FRONT, &seizure), "terminated;reason=noresource");
        o.assert_appearances(&["2 progressing"]);
        o.responds(CARRIER, 200);
        o.assert_appearances(&["2 active"]);
        assert!(o.call_info().contains(";appearance-uri=\"<sip:+4989777@"), "{}", o.call_info());
        assert_eq!(o.seizes(BACK, 2).status(), Some(480));

        let mut talk = Talk::new(FRONT, o.response(FRONT, &call_id));
        for (headers, direction, light) in [
            (key(2, ""), "sendonly", "2 held"),
            (key(2, ""), "sendrecv", "2 active"),
            (key(2, PRIVATE), "inactive", "2 held-private"),
            (String::new(), "sendrecv", "2 active"),
            (String::new(), "sendonly", "2 held"),
        ] {
            o.offers(&mut talk, &headers, direction);
            o.assert_appearances(&[light]);
        }
        o.says(&mut talk, "BYE", "");
        o.assert_idle();
    }
}

#[test]
fn a_call_that_fails_frees_its_key() {
    let mut o = Office::new();
    o.seizes(FRONT, 1);
    o.dials(FRONT, OUTSIDE, &key(1, ""));
    o.responds(CARRIER, 486);
    o.assert_appearances(&[]);
    // This one is refused before it is a call.
    let seizure = o.seizes(FRONT, 1);
    let call_id = o.dials(FRONT, OUTSIDE, &format!("Require: nothing\n{}", key(1, "")));
    assert_eq!(o.response(FRONT, &call_id).status(), Some(420));
    assert_eq!(o.state_of(FRONT, &seizure), "terminated;reason=noresource");
    o.assert_idle();
}

#[test]
fn a_call_without_a_seizure_leaves_the_key_of_the_other_phone_alone() {
    let mut o = Office::new();
    let seizure = o.seizes(FRONT, 1);
    o.calls_out(BACK, &key(1, ""));
    o.assert_appearances(&["1 seized", "2 active"]);
    assert!(o.state_of(FRONT, &seizure).starts_with("active"));
}

#[test]
fn all_phones_ring_at_one_key_and_a_full_line_is_busy() {
    let mut o = Office::new();
    o.seizes(FRONT, 1);
    let caller = o.c.caller("100");
    for phone in [FRONT, BACK] {
        let named: Vec<_> =
            o.invite(phone).values(HeaderName::CallInfo).map(str::to_owned).collect();
        assert_eq!(named, ["<sip:a.example>;appearance-index=2"]);
    }
    o.assert_appearances(&["1 seized", "2 alerting"]);
    o.responds(FRONT, 180);
    o.responds(BACK, 200);
    o.assert_appearances(&["1 seized", "2 active"]);

    let second = o.c.caller("100");
    assert_eq!(o.c.got(CARRIER, &second, "486").len(), 1, "{}", o.c.h.w.ladder);
    o.c.h.set(A100, UserSettings { busy: Some("101".into()), ..Default::default() });
    o.c.caller("100");
    o.c.responds(A101, 486);
    o.c.hangs_up(&caller);
    o.c.wait_s(17);
    o.assert_idle();
}

#[test]
fn a_call_that_nobody_answers_frees_its_key() {
    let members = addresses(&["100", "101"]);
    let ring = std::time::Duration::from_secs(20);
    let group = RingGroup { members, order: RingOrder::All, ring, fallback: None };
    let services = Services { groups: vec![("600", group)], ..Services::default() };
    let mut o = Office::with(hoster(), services);
    let caller = o.c.caller("600");
    o.assert_appearances(&["1 alerting"]);
    o.c.takes(A101, &caller);
    o.assert_appearances(&[]);

    o.c.caller("100");
    o.responds(FRONT, 486);
    o.assert_appearances(&["1 alerting"]);
    o.responds(BACK, 486);
    o.assert_appearances(&[]);
}

#[test]
fn the_other_phone_takes_a_held_call_of_either_direction_also_after_a_kill() {
    for (is_incoming, is_killed) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut o = Office::new();
        let [mut own, mut far] =
            if is_incoming { o.is_called(FRONT) } else { o.calls_out(FRONT, "") };
        assert_eq!(o.takes(BACK, 1).status(), Some(403));
        o.offers(&mut own, &key(1, ""), "sendonly");
        if is_killed {
            o.is_killed();
        }
        o.assert_appearances(&["1 held"]);

        let ok = o.takes(BACK, 1);
        assert_eq!(ok.status(), Some(200), "{}", o.c.h.w.ladder);
        assert_eq!(ok.header(HeaderName::CallInfo), Some("<sip:a.example>;appearance-index=1"));
        assert!(ok.header(HeaderName::PAssertedIdentity).unwrap().contains("+4989"));
        assert!(o.has_bye(&own) && !o.has_bye(&far), "{}", o.c.h.w.ladder);
        let resumed = o.c.got(CARRIER, far.call_id(), "INVITE").pop().unwrap();
        assert!(!String::from_utf8_lossy(resumed.body()).contains("a=sendonly"));
        o.assert_appearances(&["1 active"]);

        // And back again.
        let mut taken = Talk::new(BACK, ok);
        o.offers(&mut taken, &key(1, ""), "sendonly");
        let again = Talk::new(FRONT, o.takes(FRONT, 1));
        o.assert_appearances(&["1 active"]);
        o.says(&mut far, "BYE", "");
        assert_eq!(o.takes(BACK, 1).status(), Some(404));
        assert!(o.has_bye(&taken) && o.has_bye(&again));
        o.assert_idle();
    }
}

#[test]
fn a_call_that_is_held_privately_stays_so_through_a_kill() {
    let mut o = Office::new();
    let [mut own, _] = o.calls_out(FRONT, "");
    o.offers(&mut own, &key(1, PRIVATE), "sendonly");
    assert_eq!(o.takes(BACK, 1).status(), Some(403));
    o.is_killed();
    // A session refresh does not say it again.
    o.offers(&mut own, "", "sendonly");
    o.assert_appearances(&["1 held-private"]);
    assert_eq!(o.takes(BACK, 1).status(), Some(403));
    o.offers(&mut own, &key(1, ""), "sendrecv");
    o.assert_appearances(&["1 active"]);
}

#[test]
fn a_kill_frees_the_keys_of_seizures_and_of_calls_that_end_with_their_node() {
    let mut o = Office::new();
    o.seizes(FRONT, 1);
    let [mut own, _] = o.calls_out(BACK, "");
    o.is_killed();
    o.assert_appearances(&["2 active"]);
    o.says(&mut own, "BYE", "");
    o.assert_idle();
}

#[test]
fn the_hold_of_the_other_party_gives_no_phone_the_call() {
    let mut o = Office::new();
    let [own, mut far] = o.calls_out(FRONT, "");
    far.sends(&mut o.c.h.w, "INVITE", &offer(SDP_A, "inactive"));
    let hold = o.c.h.w.expect(FRONT, "INVITE");
    assert_eq!(hold.call_id(), Ok(own.call_id()));
    o.c.h.w.answer(FRONT, &hold, 200, "", &offer(SDP_B, "inactive"));
    o.c.settle();
    o.assert_appearances(&["1 active"]);
    assert_eq!(o.takes(BACK, 1).status(), Some(403));
}

#[test]
fn no_other_user_watches_seizes_or_takes_a_line() {
    let mut o = Office::new();
    let [mut own, _] = o.calls_out(FRONT, "");
    o.offers(&mut own, &key(1, ""), "sendonly");
    for other in [A101, B100] {
        for event in ["call-info", "line-seize"] {
            let rest = format!("Event: {event}\n{}", key(2, ""));
            let call_id = o.sends_as(other, other.who(), "SUBSCRIBE", LINE, &rest);
            let status = o.response(other.who(), &call_id).status();
            assert!(matches!(status, Some(403 | 404)), "{other:?} {event} {status:?}");
        }
        // It is an ordinary call to the line.
        o.sends_as(other, other.who(), "INVITE", LINE, &(key(1, "") + &sdp(SDP_B)));
        o.c.wait_s(1);
        assert!(!o.has_bye(&own), "{}", o.c.h.w.ladder);
        o.assert_appearances(&["1 held", "2 alerting"]);
    }
}

#[test]
fn a_user_without_a_shared_line_gets_489() {
    let mut o = Office::new();
    let call_id = o.sends_as(A101, FRONT, "SUBSCRIBE", "sip:101@a.example", "Event: call-info\n");
    let refusal = o.response(FRONT, &call_id);
    assert_eq!(refusal.status(), Some(489));
    assert!(!refusal.header(HeaderName::AllowEvents).unwrap().contains("call-info"));
    o.c.caller("101");
    assert_eq!(o.c.invite(A101).header(HeaderName::CallInfo), None);
}

#[test]
fn without_a_majority_a_seizure_gives_a_dial_tone_but_no_key_and_calls_go_on() {
    let mut o = Office::new();
    o.c.lines.is_cut_off = true;
    let call_id =
        o.sends_as(A100, FRONT, "SUBSCRIBE", LINE, &format!("Event: line-seize\n{}", key(1, "")));
    o.c.wait_s(3);
    let ok = o.response(FRONT, &call_id);
    assert_eq!((ok.status(), ok.header(HeaderName::CallInfo)), (Some(200), None));
    o.c.wait_s(1);
    let notify = o.c.got(FRONT, &call_id, "NOTIFY").pop().unwrap();
    assert!(notify.header(HeaderName::SubscriptionState).unwrap().starts_with("active"));
    assert_eq!(o.c.lines.board.appearances().count(), 0);
    o.dials(FRONT, OUTSIDE, &key(1, ""));
    o.invite(CARRIER);
    o.c.caller("100");
    assert_eq!(o.c.offers(A100), 0);
    o.c.wait_s(1);
    assert_eq!(o.c.invite(A100).header(HeaderName::CallInfo), None);
}

#[test]
fn an_emergency_call_waits_for_no_key() {
    let mut o = Office::new();
    let [mut own, _] = o.calls_out(FRONT, "");
    o.offers(&mut own, &key(1, ""), "sendonly");
    o.seizes(FRONT, 2);
    // All keys are in use, and the switchboard gets no turn.
    let rest = key(1, "") + &sdp(SDP_B);
    A100.sends_at(&mut o.c.h.w, (BACK, &format!("<{LINE}>")), "INVITE", "sip:112@a.example", &rest);
    assert!(o.invite(CARRIER).request_uri_str().starts_with("sip:112@"));
    o.responds(CARRIER, 200);
    o.assert_appearances(&["1 held", "2 seized"]);
    o.c.wait_s(17);
    o.assert_appearances(&["1 held", "2 active"]);
}

#[test]
fn an_emergency_call_to_a_full_line_rings_at_once() {
    let mut settings = hoster();
    settings.admission.emergency = vec!["+4930111100".into()];
    let mut o = Office { c: Centre::begin_with(with_shared_lines(settings), Services::default()) };
    o.seizes(FRONT, 1);
    o.seizes(FRONT, 2);
    o.c.h.carrier_calls(A100, "");
    assert_eq!(o.c.offers(A100), 1);
}

#[test]
fn a_name_stays_text_and_a_withheld_caller_is_not_shown() {
    for (from, privacy, shown) in [
        (
            r#""a\",b;appearance-index=2" "#,
            "",
            r#"="\"a\\\",b;appearance-index=2\" <sip:+4989555@"#,
        ),
        ("\"Secret\" ", "Privacy: id;user\n", "anonymous"),
    ] {
        let mut o = Office::new();
        let invite = format!(
            "INVITE sip:+4930111100@10.0.0.9 SIP/2.0\nVia: SIP/2.0/UDP 10.0.0.1;branch=z9hG4bKname\n\
             From: {from}<sip:+4989555@10.0.0.1>;tag=carrier\nTo: <sip:+4930111100@10.0.0.9>\nCall-ID: name\n\
             CSeq: 1 INVITE\nMax-Forwards: 70\nContact: <sip:carrier@10.0.0.1>\n{privacy}{}",
            sdp(SDP_A)
        );
        o.c.h.w.says(CARRIER, &invite);
        o.c.settle();
        let mut own = o.responds(FRONT, 200);
        o.assert_appearances(&["1 active"]);
        o.offers(&mut own, "", "sendonly");
        let ok = o.takes(BACK, 1);
        assert!(o.call_info().contains(shown), "{}", o.call_info());
        let all = o.call_info() + &String::from_utf8_lossy(ok.as_bytes());
        assert_eq!(all.contains("4989555"), privacy.is_empty(), "{all}");
    }
}

#[test]
fn the_gruus_of_one_address_are_different_phones() {
    let o = Office::new();
    let presence = o.c.h.w.core.users.presence.as_ref().unwrap();
    let id = |contact: &str| presence.phone_id(FRONT.addr().ip(), contact);
    assert_ne!(id("sip:100@a.example;gr=urn:uuid:1"), id("sip:100@a.example;gr=urn:uuid:2"));
    assert_ne!(id("sip:temporary1@a.example;gr"), id("sip:temporary2@a.example;gr"));
    assert_eq!(id("sip:100@10.1.1.1;line=1"), id("sip:100@10.1.1.1;transport=udp"));
}

#[test]
fn a_call_that_is_taken_stays_in_the_limit_and_the_fraud_profile_of_its_number() {
    for is_fraud in [false, true] {
        let mut settings = hoster();
        let prefixes = vec!["+4989".into()];
        if is_fraud {
            let concurrent = Threshold { warning: None, critical: Some(2) };
            let fraud =
                vec![FraudProfile { block: true, prefixes, concurrent, ..Default::default() }];
            let config = GuardConfig { fraud, ..GuardConfig::default() };
            settings.guard = Some(Arc::new(Guard::new(config, std::time::Instant::now())));
        } else {
            settings.admission.callers.push(CallerLimit {
                name: "limit".into(),
                by: CallsBy::Prefix(vec!["+4989".into()]),
                limits: CallLimits { max_calls: Some(1), max_cps: None },
                over: OverLimit::Forbidden,
                retry_after_s: 1,
            });
        }
        let mut o = Office::with(settings, Services::default());
        let [mut own, _] = o.calls_out(FRONT, "");
        for phone in [BACK, FRONT] {
            o.offers(&mut own, "", "sendonly");
            own = Talk::new(phone, o.takes(phone, 1));
            o.assert_appearances(&["1 active"]);
        }
        let second = o.dials(BACK, OUTSIDE, "");
        assert_eq!(o.response(BACK, &second).status(), Some(403));
    }
}

#[test]
fn the_limits_of_blf_refuse_no_seizure_and_a_removed_line_ends_its_subscriptions() {
    let mut o = Office::new();
    let mut config = (*o.c.h.w.config).clone();
    Arc::make_mut(config.presence.as_mut().unwrap()).watchers_max = 2;
    o.c.h.w.input(Input::Configure(Arc::new(config.clone())));
    assert_eq!(o.status(FRONT, "SUBSCRIBE", LINE, "Event: dialog\n"), 503);
    assert_eq!(o.seizes(FRONT, 1).status(), Some(200));

    config.registrar.as_mut().unwrap().users = hoster().registrar.unwrap().users;
    o.c.h.w.input(Input::Configure(Arc::new(config)));
    o.c.wait_s(1);
    let last = o.last(BACK, |it| it.is_request());
    assert_eq!(last.header(HeaderName::SubscriptionState), Some("terminated;reason=deactivated"));
}

#[test]
fn a_hold_that_was_refused_does_not_come_back() {
    let mut o = Office::new();
    let [mut own, mut far] = o.calls_out(FRONT, "");
    own.sends(&mut o.c.h.w, "INVITE", &offer(SDP_B, "sendonly"));
    let hold = o.c.h.w.expect(CARRIER, "INVITE");
    o.c.h.w.answer(CARRIER, &hold, 488, "", "");
    o.c.wait_s(40);
    far.sends(&mut o.c.h.w, "INVITE", &offer(SDP_A, "inactive"));
    let hold = o.c.h.w.expect(FRONT, "INVITE");
    o.c.h.w.answer(FRONT, &hold, 200, "", &offer(SDP_B, "inactive"));
    o.settle();
    o.assert_appearances(&["1 active"]);
}

#[test]
fn the_key_of_an_intercom_call_does_not_reach_the_other_phone() {
    let mut settings = hoster();
    settings.one.headers.accept = vec!["Call-Info".into()];
    settings.one.headers.pass = vec!["Call-Info".into()];
    let mut o = Office::with(settings, Services::default());
    o.dials(FRONT, "sip:101@a.example", &key(1, ";answer-after=0"));
    let invite = o.c.invite(A101);
    let entries: Vec<_> = invite.values(HeaderName::CallInfo).collect();
    assert_eq!(entries, ["<sip:a.example>;answer-after=0"]);
}

#[test]
fn a_held_key_stays_held_while_the_other_party_transfers() {
    let mut settings = hoster();
    settings.pbx.transfers = crate::routing::Transfers::CarryOut;
    let mut o = Office::with(settings, Services::default());
    let [mut own, mut far] = o.calls_out(FRONT, "");
    o.offers(&mut own, &key(1, ""), "sendonly");
    o.says(&mut far, "REFER", "Refer-To: <sip:+4930111101@a.example>\n");
    // The phone of the line gets its re-INVITE, and has not answered it yet.
    let target = o.c.invite(A101);
    o.c.h.w.answer(A101.who(), &target, 200, "phone", &sdp(SDP_B));
    let reinvite = o.c.got(FRONT, own.call_id(), "INVITE").pop().unwrap();
    o.c.h.w.answer(FRONT, &reinvite, 200, "", &offer(SDP_B, "sendonly"));
    o.settle();
    assert!(o.has_bye(&far), "{}", o.c.h.w.ladder);
    o.assert_appearances(&["1 held"]);
    assert_eq!(o.takes(BACK, 1).status(), Some(200));
}

#[test]
fn an_agent_that_takes_its_call_at_the_other_phone_has_wrap_up_after_the_talk() {
    let wrap_up = std::time::Duration::from_secs(6);
    let queue = Queue { wrap_up, ..Queue::new("music".into(), addresses(&["100"])) };
    let services = Services { queues: vec![("600", queue)], ..Services::default() };
    let mut o = Office::with(hoster(), services);
    let caller = o.c.caller("600");
    let mut own = o.responds(FRONT, 200);
    o.c.wait_s(1);
    o.offers(&mut own, &key(1, ""), "sendonly");
    assert_eq!(o.takes(BACK, 1).status(), Some(200), "{}", o.c.h.w.ladder);
    o.c.wait_s(10);
    o.c.hangs_up(&caller);
    o.c.wait_s(4);
    assert_eq!(o.c.state(A100), sbc_queues::AgentState::WrapUp);
}

#[test]
fn rfc7088_a_phone_holds_by_its_answer_in_an_ack() {
    for (direction, light) in [("sendonly", "1 held"), ("sendrecv", "1 active")] {
        let mut o = Office::new();
        let [mut own, _] = o.calls_out(FRONT, "");
        own.sends(&mut o.c.h.w, "INVITE", "\n");
        let w = &mut o.c.h.w;
        for invite in w.all(CARRIER) {
            w.answer(CARRIER, &invite, 200, "", &sdp(SDP_A));
        }
        let ok = w.all(FRONT).pop().unwrap();
        assert_eq!(ok.status(), Some(200), "{}", w.ladder);
        in_dialog(w, FRONT, &ok, "ACK", &offer(SDP_B, direction));
        o.settle();
        o.assert_appearances(&[light]);
    }
}
