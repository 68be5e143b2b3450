//! A number that a screening rule has replaced or withheld stays hidden for as long as its leg is up.

use sbc_queue_types::Queue;

use super::basic::*;
use super::centre::{Centre, Services};
use super::hoster::*;
use super::screening::rule;
use super::world::*;
use crate::contract::{AdoptMode, Control, Input, ReplicatedCall, ShardCore};
use crate::media::Side;
use crate::routing::ScreenAction::{self, Replace, Withhold};
use crate::routing::{ScreenConditions, Transfers};
use crate::sip::{HeaderName, Message};

const SCREENED: &str = "4989555";
const REPLACEMENT: &str = "+4940111222";
const CLAIMS: &str = "P-Asserted-Identity: <sip:+4989555@x>\nRemote-Party-ID: <sip:+4989555@x>\n\
                      P-Preferred-Identity: <sip:+4989555@x>\nIdentity: A 4989555 4930123\nPrivacy: none\n";

/// Screens every call of A. Its trunk is trusted only for a replacement, because the trust domain
/// may know a withheld number.
fn screening(mut settings: Settings, action: ScreenAction) -> Settings {
    settings.pbx.trusted = action == Replace;
    settings.pbx.caller_id = Some(REPLACEMENT.into());
    settings.pbx.transfers = Transfers::CarryOut;
    let of_a = ScreenConditions { sources: vec!["pbx".into()], ..Default::default() };
    settings.screening = vec![rule("all", of_a, action)];
    settings
}

fn trunks(action: ScreenAction, seed: u8) -> Settings {
    let mut settings = Settings { seed, ..screening(Settings::new(), action) };
    settings.one.trusted = true;
    settings
}

/// The node that has taken over the call of `w`.
fn successor(w: &World, settings: Settings) -> World {
    // The answer is too old for its 2xx to be repeated.
    let record = ReplicatedCall { answered_ms: 0, ..w.records.last().unwrap().clone() };
    let mut successor = settings.begin();
    successor.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
    successor
}

#[track_caller]
fn assert_hidden(w: &World, who: Who, number: &str) {
    for message in received(w, who) {
        let text = String::from_utf8_lossy(message.as_bytes());
        assert!(!text.contains(number), "{text}");
    }
}

fn from_user(request: &Message) -> &str {
    request.from().unwrap().uri().unwrap().user().unwrap()
}

/// An application connects A with another number. Returns the INVITE for that.
fn connect(w: &mut World) -> Message {
    let call = w.core.calls().next().unwrap().id;
    w.control(call, &Control::Connect { stays: Side::A, to: "+4940777".into() }).unwrap();
    w.expect(Who::B, "INVITE sip:+4940777@")
}

#[test]
fn rfc3325_no_message_in_the_dialog_asserts_the_caller_again() {
    for action in [Replace, Withhold] {
        let mut settings = trunks(action, 1);
        settings.pbx.trusted = true;
        settings.pbx.transfers = Settings::new().pbx.transfers;
        let mut w = settings.begin();
        let call = set_up(&mut w, CLAIMS, "Allow: INVITE, ACK, BYE, UPDATE, INFO, REFER\n");
        w.seen.clear();
        let offer = |way: &str| sdp(&format!("{SDP_A}a={way}\n"));
        let referral = "Refer-To: <sip:+4940777@x>\nReferred-By: <sip:+4989555@x>\n".to_owned();
        for (seq, (method, rest)) in (102..).zip([
            ("UPDATE", offer("sendonly")),
            ("INVITE", offer("inactive")),
            ("INFO", String::new()),
            ("REFER", referral),
        ]) {
            w.a_sends(&call.ok, method, seq, &format!("{CLAIMS}{rest}"));
            let request = w.expect(Who::B, method);
            let answer = if request.body().is_empty() { String::new() } else { sdp(SDP_B) };
            w.answer(Who::B, &request, 200, "", &answer);
            if method == "INVITE" {
                w.a_sends(&call.ok, "ACK", seq, "");
                w.expect(Who::B, "ACK");
            }
            let is_withheld = from_user(&request) == "anonymous";
            assert_eq!(request.has(HeaderName::Privacy), !is_withheld);
        }
        w.forget(Who::A);
        w.b_sends(&call.invite, "bobtag", "INFO", 1, "");
        let info = w.expect(Who::A, "INFO");
        w.answer(Who::A, &info, 200, "", CLAIMS);
        w.expect(Who::B, "200");
        w.a_sends(&call.ok, "BYE", 110, CLAIMS);
        w.expect(Who::B, "BYE");
        assert_hidden(&w, Who::B, SCREENED);
    }
}

#[test]
fn a_cancel_does_not_assert_the_caller() {
    let mut w = trunks(Replace, 1).begin();
    let text = invite_text(&mut w, CLAIMS);
    w.says(Who::A, &text);
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 180, "b", "");
    w.says(Who::A, &text.replace("INVITE", "CANCEL"));
    w.expect(Who::B, "CANCEL");
    assert_hidden(&w, Who::B, SCREENED);
}

#[test]
fn the_target_of_a_transfer_sees_the_screened_name_also_after_a_takeover() {
    for (action, shown) in [(Replace, REPLACEMENT), (Withhold, "anonymous")] {
        let mut first = trunks(action.clone(), 1).begin();
        set_up(&mut first, CLAIMS, "");
        for mut w in [successor(&first, trunks(action, 2)), first] {
            assert_eq!(from_user(&connect(&mut w)), shown);
            assert_hidden(&w, Who::B, SCREENED);
        }
    }
}

#[test]
fn the_number_is_withheld_by_a_node_whose_trunk_has_no_caller_id() {
    let mut first = trunks(Replace, 1).begin();
    set_up(&mut first, "", "");
    let mut settings = trunks(Replace, 2);
    settings.pbx.caller_id = None;
    assert_eq!(from_user(&connect(&mut successor(&first, settings))), "anonymous");
}

#[test]
fn a_screened_transferor_is_in_no_referred_by_and_no_diversion() {
    let mut settings = trunks(Replace, 1);
    settings.one.headers.pass = vec!["Diversion".into()];
    let mut w = settings.begin();
    let call = set_up(&mut w, CLAIMS, "");
    let rest = "Refer-To: <sip:+4940777@10.0.0.9>\nReferred-By: <sip:+4989555@x>\n";
    w.a_sends(&call.ok, "REFER", 102, rest);
    let invite = w.expect(Who::B, "INVITE");
    assert!(invite.header(HeaderName::Diversion).unwrap().contains(REPLACEMENT));
    assert_hidden(&w, Who::B, SCREENED);
}

#[test]
fn the_target_of_an_attended_transfer_is_introduced_by_its_screened_name() {
    for action in [Replace, Withhold] {
        let mut settings = trunks(action, 1);
        settings.one.transfers = Transfers::CarryOut;
        let mut w = settings.begin();
        let first = set_up(&mut w, CLAIMS, "");
        let text = invite_text(&mut w, &format!("{CLAIMS}{}", sdp(SDP_A)));
        w.says(Who::A, &text.replace("inside-call-1", "inside-call-2"));
        let second = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &second, 200, "caroltag", &sdp(SDP_B));
        w.a_confirms();
        // B joins its two callers, and each of them is told the name of the other.
        let call_id = second.call_id().unwrap().replace('@', "%40");
        let tags = format!("%3Bto-tag%3D{}%3Bfrom-tag%3Dcaroltag", second.from_tag());
        let rest = format!("Refer-To: <sip:+4940777@203.0.113.9?Replaces={call_id}{tags}>\n");
        w.b_sends(&first.invite, "bobtag", "REFER", 1, &rest);
        pass_on(&mut w);
        let again = w.expect(Who::A, "INVITE");
        for name in [HeaderName::From, HeaderName::PAssertedIdentity] {
            assert!(again.lines(name).all(|it| !it.contains(SCREENED)), "{again:?}");
        }
    }
}

#[test]
fn no_phone_sees_the_number_by_any_feature() {
    for action in [Replace, Withhold] {
        for cause in [
            Cause::Forward,
            Cause::ForwardBusy,
            Cause::Redirect,
            Cause::Transfer,
            Cause::Member,
            Cause::GroupFallback,
            Cause::Agent,
            Cause::QueueFallback,
        ] {
            let mut h = Hoster::begin(screening(hoster(), action.clone()));
            h.causes(A100, cause, "sip:101@a.example");
            A101.answers(&mut h.w);
            assert_hidden(&h.w, Who::B, SCREENED);
        }
    }
}

#[test]
fn a_parked_caller_keeps_its_screened_name_for_the_picker_and_the_ringback() {
    for action in [Replace, Withhold] {
        for is_picked_up in [true, false] {
            let queues = vec![("701", Queue::slot("music".into()))];
            let services = Services { queues, ..Services::default() };
            let mut c = Centre::begin_with(screening(hoster(), action.clone()), services);
            c.watches(A102, "701");
            let caller = c.caller("100");
            let invite = c.takes(A100, &caller);
            A100.refers(&mut c.h.w, &invite, "sip:701@a.example");
            c.wait_s(1);
            if is_picked_up {
                assert_eq!(c.dials(A101, "701"), Some(200));
            } else {
                c.wait_s(125);
                assert!(c.offers(A100) > 1, "{}", c.h.w.ladder);
            }
            assert_hidden(&c.h.w, Who::B, SCREENED);
        }
    }
}

#[test]
fn a_user_keeps_the_replaced_caller_id_in_a_transfer() {
    for is_by_api in [false, true] {
        let mut settings = hoster();
        settings.one.caller_id = Some(REPLACEMENT.into());
        settings.screening = vec![rule("all", ScreenConditions::default(), Replace)];
        let mut h = Hoster::begin(settings);
        A100.calls(&mut h.w, "sip:101@a.example");
        let invite = A101.answers(&mut h.w);
        acknowledge(&mut h.w, Who::B);
        if is_by_api {
            let call = h.w.core.calls().next().unwrap().id;
            h.w.control(call, &Control::Connect { stays: Side::A, to: "+4989777".into() }).unwrap();
        } else {
            A101.refers(&mut h.w, &invite, "sip:+4989777@a.example");
        }
        assert_eq!(from_user(&h.carrier_got().unwrap()), REPLACEMENT);
        assert_hidden(&h.w, Who::A, "4930111100");
    }
}
