//! The content of BLF and MWI for simple phones, aliases, lists and phones without a subscription.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::basic::{SDP_A, SDP_B, a_acks, invite_text, sdp};
use super::presence::{has, notified, office, register, says};
use super::presence_limits::{node, replicate};
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::presence::{Lists, Mwi, Policy, PresenceUpdate};
use crate::sip::HeaderName;

const LIST: &str = "Event: dialog\nSupported: eventlist\n";

fn watches(w: &mut World, to: &str, rest: &str) -> String {
    says(w, Who::C, "SUBSCRIBE", to, rest);
    w.expect(Who::C, "200");
    notified(w, Who::C).1
}

/// The texts between `from` and `to`.
fn between<'a>(text: &'a str, from: &str, to: char) -> Vec<&'a str> {
    text.split(from).skip(1).filter_map(|rest| rest.split(to).next()).collect()
}

fn next_states(w: &mut World) -> String {
    between(&notified(w, Who::C).1, "<state>", '<').join(" ")
}

#[test]
fn with_two_calls_each_document_begins_with_the_state_of_the_user() {
    let mut w = office(Policy::default()).begin();
    register(&mut w, Who::B);
    watches(&mut w, "bob", "Event: dialog\n");
    let first = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &first, 200, "one", &sdp(SDP_B));
    let up = w.all(Who::A).pop().unwrap();
    a_acks(&mut w, &up);
    w.expect(Who::B, "ACK");
    assert_eq!(next_states(&mut w), "confirmed");

    let invite = invite_text(&mut w, &sdp(SDP_A)).replace("inside-call-1", "inside-call-2");
    w.says(Who::A, &invite);
    let second = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &second, 180, "two", "");
    assert_eq!(next_states(&mut w), "confirmed early");
    w.answer(Who::B, &second, 486, "two", "");
    assert_eq!(next_states(&mut w), "confirmed terminated");
}

#[test]
fn documents_name_no_host_of_the_inside() {
    let mut w = office(Policy::default()).begin();
    watches(&mut w, "bob", "Event: dialog\n");
    let branch = w.branch();
    let invite = format!(
        "INVITE sip:+4989555@10.0.0.77 SIP/2.0
Via: SIP/2.0/UDP 192.0.2.1:5060;branch={branch}
From: <sip:bob@example.com>;tag=bobtag
To: <sip:+4989555@10.0.0.77>
Call-ID: call@10.0.0.31
CSeq: 1 INVITE
Contact: <sip:bob@192.0.2.1>
{}",
        sdp(SDP_B)
    );
    w.says(Who::B, &invite);
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["<state>trying</state>", "<target uri=\"sip:+4989555@example.com\"/>"]);
    assert!(!body.contains("10.0.0"), "{body}");

    let device = "Event: presence\nContent-Type: application/pidf+xml\n\n\
        <presence xmlns='urn:ietf:params:xml:ns:pidf'><tuple id='a'><status><basic>open</basic></status>\
        <contact>sip:bob@10.0.0.31:5062</contact></tuple></presence>";
    says(&mut w, Who::B, "PUBLISH", "bob", device);
    has(&watches(&mut w, "bob", "Event: presence\n"), &["<contact>sip:bob@example.com</contact>"]);
}

fn with_list(members: &[&str]) -> Settings {
    let members: Vec<Box<str>> =
        members.iter().map(|m| format!("{m}@example.com").into()).collect();
    let mut lists = Lists::new();
    if !members.is_empty() {
        lists.insert("team@example.com".into(), members);
    }
    office(Policy { lists: Arc::new(lists), ..Policy::default() })
}

#[test]
fn an_alias_shows_the_calls_of_its_user_under_its_own_name() {
    for (to, rest) in [("+4930123", "Event: dialog\n"), ("team", LIST)] {
        let mut settings = with_list(&["+4930123"]);
        settings.routes.retain(|route| &*route.name != "numbers");
        let mut w = settings.begin();
        register(&mut w, Who::B);
        watches(&mut w, to, rest);
        let invite = w.a_calls(&sdp(SDP_A));
        w.answer(Who::B, &invite, 180, "bobtag", "");
        let (_, body) = notified(&mut w, Who::C);
        has(&body, &["entity=\"sip:+4930123@example.com\"", "<state>early</state>"]);
    }
}

#[test]
fn rfc4662_4_5_a_reload_changes_the_members_of_a_subscription_or_ends_it() {
    let mut w = with_list(&["bob", "carol"]).begin();
    watches(&mut w, "team", LIST);
    let reload = |w: &mut World, members: &[&str]| {
        w.input(Input::Configure(Arc::new(with_list(members).config(w.now))));
    };
    reload(&mut w, &["bob", "carol"]);
    w.ms(1_000);
    w.nothing(Who::C);
    reload(&mut w, &["dave", "bob"]);
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["fullState=\"true\""]);
    let members = ["sip:dave@example.com", "sip:bob@example.com"];
    assert_eq!(between(&body, "entity=\"", '"'), members);
    assert_eq!(between(&watches(&mut w, "team", LIST), "<resource uri=\"", '"'), members);
    reload(&mut w, &[]);
    for _ in 0..2 {
        let (last, _) = notified(&mut w, Who::C);
        let state = last.header(HeaderName::SubscriptionState);
        assert_eq!(state, Some("terminated;reason=noresource"));
    }
    assert_eq!(w.core.presence_stats().subscriptions, 0);
}

#[test]
fn rfc4662_4_5_a_large_list_arrives_in_several_notifies() {
    let names: Vec<String> = (1_000..1_200).map(|n| n.to_string()).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    for event in ["dialog", "presence"] {
        let mut w = with_list(&names).begin();
        let mut body = watches(&mut w, "team", &LIST.replace("dialog", event));
        has(&body, &["fullState=\"true\"", "state=\"pending\""]);
        assert_eq!(body.matches("<resource ").count(), 200);
        let mut known = BTreeSet::new();
        loop {
            assert!(body.len() < 32_000, "{}", body.len());
            for entity in between(&body, "entity=\"", '"') {
                assert!(known.insert(entity.to_owned()), "{entity} twice");
            }
            if known.len() == 200 {
                break;
            }
            body = notified(&mut w, Who::C).1;
            has(&body, &["fullState=\"false\""]);
        }
        w.ms(5_000);
        w.nothing(Who::C);
    }
}

#[test]
fn a_document_that_fits_into_no_datagram_ends_its_subscription_with_a_reason() {
    let names: Vec<String> = (0..200).map(|n| format!("{n:0>300}")).collect();
    let mut w = with_list(&names.iter().map(String::as_str).collect::<Vec<_>>()).begin();
    says(&mut w, Who::C, "SUBSCRIBE", "team", LIST);
    w.expect(Who::C, "200");
    let (last, body) = notified(&mut w, Who::C);
    let state = last.header(HeaderName::SubscriptionState);
    assert_eq!((state, &*body), (Some("terminated;reason=probation;retry-after=600"), ""));
    assert_eq!(w.core.presence_stats().subscriptions, 0);
}

fn messages_wait(w: &mut World, new: u32) {
    let update = Box::new(PresenceUpdate::Mwi(Mwi { new, old: 0 }));
    w.input(Input::PresenceUpdate { aor: "carol@example.com".into(), update });
}

#[test]
fn a_subscription_to_the_voicemail_number_gets_the_mailbox_of_its_user() {
    let mut w = office(Policy::default()).begin();
    messages_wait(&mut w, 2);
    for number in ["*97", "voicemail"] {
        has(&watches(&mut w, number, "Event: message-summary\n"), &["Voice-Message: 2/0"]);
    }
    says(&mut w, Who::B, "SUBSCRIBE", "*97", "Event: message-summary\n");
    w.expect(Who::B, "200");
    has(&notified(&mut w, Who::B).1, &["Messages-Waiting: no"]);
}

#[test]
fn a_phone_without_a_subscription_gets_mwi_at_each_change_and_when_it_starts() {
    let mut w = office(Policy::default()).begin();
    register(&mut w, Who::C);
    w.nothing(Who::C);
    messages_wait(&mut w, 2);
    let (notify, body) = notified(&mut w, Who::C);
    assert_eq!(
        (notify.to_tag(), notify.header(HeaderName::Event)),
        (None, Some("message-summary"))
    );
    has(&body, &["Messages-Waiting: yes"]);
    register(&mut w, Who::C);
    has(&notified(&mut w, Who::C).1, &["Messages-Waiting: yes"]);

    // The phone may have been offline when the mailbox was emptied.
    messages_wait(&mut w, 0);
    has(&notified(&mut w, Who::C).1, &["Messages-Waiting: no"]);
    register(&mut w, Who::C);
    has(&notified(&mut w, Who::C).1, &["Messages-Waiting: no"]);

    // A phone that subscribes gets each change once.
    watches(&mut w, "carol", "Event: message-summary\nExpires: 60\n");
    messages_wait(&mut w, 1);
    assert!(notified(&mut w, Who::C).0.to_tag().is_some());
    messages_wait(&mut w, 0);
    notified(&mut w, Who::C);
    w.nothing(Who::C);
    w.ms(8 * 24 * 3_600_000);
    w.forget(Who::C);
    register(&mut w, Who::C);
    w.nothing(Who::C);
}

#[test]
fn an_empty_mailbox_is_reported_once_to_phones_after_a_restart() {
    let mut w = office(Policy::default()).begin();
    register(&mut w, Who::C);
    messages_wait(&mut w, 0);
    has(&notified(&mut w, Who::C).1, &["Messages-Waiting: no"]);
    messages_wait(&mut w, 0);
    w.nothing(Who::C);
}

#[test]
fn the_node_of_a_phone_sends_it_the_mwi_that_another_node_has_received() {
    let (mut first, mut second) = (node(1), node(2));
    register(&mut second, Who::C);
    messages_wait(&mut first, 2);
    first.nothing(Who::C);
    replicate(&mut first, &mut second, false);
    has(&notified(&mut second, Who::C).1, &["Voice-Message: 2/0"]);
}
