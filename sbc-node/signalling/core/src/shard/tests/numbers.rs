//! Numbers have one form inside the SBC: that of `translate-in`.

use std::sync::Arc;

use super::basic::*;
use super::world::*;
use crate::consult::*;
use crate::contract::{AdoptMode, Input};
use crate::routing::Translation;
use crate::sip::{HeaderName, Message};

pub(super) fn rule(pattern: &str, replace: &str) -> Translation {
    let pattern = regex::Regex::new(pattern).unwrap();
    Translation { fields: vec![], when: vec![], pattern, replace: replace.into() }
}

/// A PBX with national numbers. The second rule shows a number that was translated twice.
fn national() -> Settings {
    let mut settings = Settings::new();
    settings.pbx.trusted = true;
    settings.pbx.translate_in = vec![rule("^0([1-9].*)$", "+49$1"), rule(r"^\+49", "twice")];
    let screened = ["pbx".into()].into_iter().collect();
    settings.consulting = Arc::new(Consulting { screened, ..Consulting::default() });
    settings
}

/// An INVITE from 089 555 to 030 123 as the PBX writes them.
fn national_invite(w: &mut World, rest: &str) -> String {
    let text = invite_text(w, &format!("{rest}{}", sdp(SDP_A)));
    text.replace("+4989555", "089555").replace("+4930123", "030123")
}

fn subject(w: &mut World) -> (crate::contract::ResolveId, Subject) {
    match w.service_queries.pop_front() {
        Some((id, ServiceQuery::Screen(subject))) => (id, subject),
        other => panic!("{other:?}\n{}", w.ladder),
    }
}

fn names(message: &Message) -> [String; 2] {
    [HeaderName::From, HeaderName::To].map(|name| message.header(name).unwrap().to_owned())
}

#[test]
fn a_called_number_with_separators_is_translated_without_user_phone() {
    let mut settings = Settings::new();
    settings.pbx.translate_in = vec![rule(r"^0(\d+)$", "+49$1")];
    let mut w = settings.begin();
    let text = invite_text(&mut w, &sdp(SDP_A)).replace("+4930123", "030-123-456");
    w.says(Who::A, &text.replace(";user=phone", ""));
    let invite = w.expect(Who::B, "INVITE");
    assert_eq!(invite.request_uri().unwrap().user(), Some("+4930123456"));
}

#[test]
fn services_see_international_numbers_and_the_caller_its_own() {
    let mut w = national().begin();
    let asserted = "P-Asserted-Identity: <sip:089-556@h;user=phone>, <tel:089556>\n";
    let text = national_invite(&mut w, asserted);
    w.says(Who::A, &text);
    let (id, subject) = subject(&mut w);
    assert_eq!((&*subject.caller, &*subject.called), ("+4989555", "+4930123"));
    assert_eq!(subject.asserted.as_deref(), Some("+4989556"));
    let routing_number = Some("+4930999".into());
    let findings = Findings { routing_number, ..Findings::default() };
    w.input(Input::Answered { id, reply: Reply::Screened(findings) });
    let invite = w.expect(Who::B, "INVITE");
    assert!(invite.request_uri_str().starts_with("sip:+4930123;rn=+4930999;npdi@"), "{invite:?}");
    let [from, to] = names(&invite);
    assert!(from.contains("<sip:+4989555@") && to.contains("<sip:+4930123@"), "{from} {to}");
    w.answer(Who::B, &invite, 180, "b", "");
    let [from, to] = names(&w.expect(Who::A, "180"));
    assert!(from.contains("<sip:089555@") && to.contains("<sip:030123@"), "{from} {to}");
}

#[test]
fn a_number_keeps_its_parameters_but_not_the_context_of_the_old_one() {
    for (written, wanted) in [
        ("sip:030123;npdi;rn=+4930999@10.0.0.9", "+4930123;npdi;rn=+4930999"),
        ("tel:030123;npdi;phone-context=+49", "+4930123;npdi"),
        ("sip:7001;phone-context=+4930@10.0.0.9", "7001;phone-context=+4930"),
        ("sip:+1-202-555.0100@10.0.0.9", "+12025550100"),
    ] {
        let mut w = national().begin();
        let text = national_invite(&mut w, "").replacen("sip:030123@10.0.0.9", written, 1);
        w.says(Who::A, &text);
        let (id, _) = subject(&mut w);
        w.input(Input::Answered { id, reply: Reply::Screened(Findings::default()) });
        let invite = w.expect(Who::B, "INVITE");
        let user = invite.request_uri().unwrap().user().unwrap().to_owned();
        assert_eq!(user, wanted, "{written}");
    }
}

#[test]
fn an_emergency_number_stays_one_after_its_translation() {
    let mut settings = national();
    settings.admission.emergency = vec!["112".into()];
    settings.pbx.translate_in = vec![rule(r"^(\d+)$", "+4930$1")];
    let mut w = settings.begin();
    let text = national_invite(&mut w, "").replacen("sip:030123@", "sip:112@", 1);
    w.says(Who::A, &text);
    w.expect(Who::B, "INVITE sip:+4930112@");
    assert!(w.service_queries.is_empty());
}

#[test]
fn a_request_outside_calls_is_translated_once() {
    let mut w = national().begin();
    let text = national_invite(&mut w, "").replace("INVITE", "MESSAGE");
    w.says(Who::A, &text);
    let message = w.expect(Who::B, "MESSAGE sip:+4930123@");
    w.answer(Who::B, &message, 200, "b", "");
    let [from, to] = names(&w.expect(Who::A, "200"));
    assert!(from.contains("<sip:089555@") && to.contains("<sip:030123@"), "{from} {to}");
}

#[test]
fn a_survivor_answers_with_the_names_of_the_caller_and_goes_on_with_international_ones() {
    let node = |number: u16| {
        let mut settings = national();
        (settings.seed, settings.node) = (u8::try_from(number).unwrap(), Some(number));
        settings.consulting = Arc::default();
        settings.calls.early_records = true;
        settings.begin()
    };
    for by_older_node in [false, true] {
        let mut w = node(1);
        let text = national_invite(&mut w, "");
        w.says(Who::A, &text);
        let invite = w.expect(Who::B, "INVITE");
        w.answer(Who::B, &invite, 180, "b", "");
        w.expect(Who::A, "180");
        let mut record = w.records.last().unwrap().clone();
        if by_older_node {
            record.early.as_mut().unwrap().changed = bytes::Bytes::new();
        }
        let mut w = node(2);
        w.input(Input::Adopt { record: Box::new(record), mode: AdoptMode::Address });
        w.answer(Who::B, &invite, 503, "b", "");
        w.expect(Who::B, "ACK");
        let next = w.expect(Who::C, "INVITE sip:+4930123@");
        w.answer(Who::C, &next, 180, "c", "");
        let [from, to] = names(&w.expect(Who::A, "180"));
        assert!(from.contains("<sip:089555@") && to.contains("<sip:030123@"), "{from} {to}");
    }
}
