//! BLF, presence, MWI and stored messages of an office: B and C are phones of bob and carol, A is a
//! PBX that calls them.

use std::sync::Arc;

use super::basic::{SDP_A, SDP_B, invite_text, sdp};
use super::users;
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::fixtures;
use crate::presence::{Lists, Mwi, Policy, PresenceUpdate};
use crate::registrar::{SpeedDials, User};
use crate::routing::{RouteMatch, RouteTarget, UserMatch};
use crate::sip::{HeaderName, Message};

/// An office whose phones call each other.
pub(super) fn office(policy: Policy) -> Settings {
    let mut settings = users::settings(false);
    settings.two.peers = vec![peer("192.0.2.77")];
    settings.two.enabled = false;
    let route = |name: &str, ruri, target: &str| {
        fixtures::route(
            name,
            RouteMatch { trunks: vec!["one".into()], ruri, ..RouteMatch::default() },
            RouteTarget::To(target.into()),
        )
    };
    let numbers = UserMatch::Prefix(vec!["+".into()]);
    settings.routes = vec![route("numbers", Some(numbers), "pbx"), route("phones", None, "one")];
    let registrar = settings.registrar.as_mut().unwrap();
    let mut all = (*registrar.users).clone();
    let carol = User { aors: vec!["carol@example.com".into()], ..User::default() };
    assert!(all.insert("carol", carol));
    registrar.users = Arc::new(all);
    settings.presence = Some(Arc::new(policy));
    settings
}

/// A request of a phone outside any dialog.
pub(super) fn says(w: &mut World, who: Who, method: &str, to: &str, rest: &str) {
    let branch = w.branch();
    let user = if who == Who::B { "bob" } else { "carol" };
    let text = format!(
        "{method} sip:{to}@example.com SIP/2.0
Via: SIP/2.0/UDP {addr};branch={branch};rport
Max-Forwards: 70
From: <sip:{user}@example.com>;tag={user}tag
To: <sip:{to}@example.com>
Call-ID: {branch}
CSeq: 7 {method}
Contact: <sip:{user}@{addr}>
{rest}",
        addr = who.addr()
    );
    w.says(who, &text);
}

/// A request of a phone in the dialog of its subscription.
pub(super) fn says_again(w: &mut World, who: Who, ok: &Message, seq: u32, rest: &str) {
    let branch = w.branch();
    let text = format!(
        "SUBSCRIBE {} SIP/2.0
Via: SIP/2.0/UDP {addr};branch={branch};rport
Max-Forwards: 70
From: {}
To: {}
Call-ID: {}
CSeq: {seq} SUBSCRIBE
Contact: <sip:carol@{addr}>
{rest}",
        ok.contact().unwrap().unwrap().uri_str,
        ok.header(HeaderName::From).unwrap(),
        ok.header(HeaderName::To).unwrap(),
        ok.call_id().unwrap(),
        addr = who.addr()
    );
    w.says(who, &text);
}

/// The next NOTIFY of a phone, which accepts it, with its body.
pub(super) fn notified(w: &mut World, who: Who) -> (Message, String) {
    w.until(who);
    let notify = w.expect(who, "NOTIFY");
    w.answer(who, &notify, 200, "", "");
    let body = String::from_utf8(notify.body().to_vec()).unwrap();
    (notify, body)
}

pub(super) fn register(w: &mut World, who: Who) {
    let user = if who == Who::B { "bob" } else { "carol" };
    says(w, who, "REGISTER", user, "");
    w.expect(who, "200");
}

pub(super) fn has(text: &str, wanted: &[&str]) {
    for part in wanted {
        assert!(text.contains(part), "no {part} in\n{text}");
    }
}

#[test]
fn rfc4235_blf_follows_the_calls_of_a_user() {
    let mut w = office(Policy::default()).begin();
    register(&mut w, Who::B);
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\nExpires: 600\n");
    let ok = w.expect(Who::C, "200");
    assert_eq!(ok.header(HeaderName::Expires), Some("600"));
    let (first, body) = notified(&mut w, Who::C);
    assert_eq!(first.from_tag(), ok.to_tag().unwrap());
    assert_eq!(first.header(HeaderName::SubscriptionState), Some("active;expires=599"));
    has(&body, &["version=\"0\"", "state=\"full\"", "<state>terminated</state>"]);

    let invite = w.a_calls(&sdp(SDP_A));
    w.ms(100);
    w.nothing(Who::C);
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.expect(Who::A, "180");
    let (_, body) = notified(&mut w, Who::C);
    let dialog = format!(
        "call-id=\"{}\" local-tag=\"bobtag\" remote-tag=\"{}\" direction=\"recipient\"><state>early</state>",
        invite.call_id().unwrap(),
        invite.from_tag()
    );
    has(&body, &["version=\"1\"", "state=\"full\"", &dialog, "display=\"Alice\">sip:+4989555@"]);

    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    let up = w.a_confirms();
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["version=\"2\"", "<state>confirmed</state>"]);

    w.a_sends(&up, "BYE", 102, "");
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["version=\"3\"", "state=\"full\"", "<state>terminated</state>"]);

    // A phone that renews gets the whole state, and the last NOTIFY when it ends the subscription.
    says_again(&mut w, Who::C, &ok, 8, "Event: dialog\nExpires: 600\n");
    w.expect(Who::C, "200");
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["version=\"4\"", "state=\"full\""]);
    says_again(&mut w, Who::C, &ok, 9, "Event: dialog\nExpires: 0\n");
    w.expect(Who::C, "200");
    let (last, _) = notified(&mut w, Who::C);
    assert_eq!(last.header(HeaderName::SubscriptionState), Some("terminated;reason=timeout"));
    assert_eq!(w.core.presence_stats().subscriptions, 0);
    says_again(&mut w, Who::C, &ok, 10, "Event: dialog\nExpires: 600\n");
    w.expect(Who::C, "481");
    w.forget(Who::A);
    w.assert_clean();
}

#[test]
fn rfc3891_a_colleague_picks_up_the_call_that_blf_shows() {
    let mut w = office(Policy::default()).begin();
    register(&mut w, Who::B);
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\n");
    w.expect(Who::C, "200");
    notified(&mut w, Who::C);
    let ringing = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &ringing, 180, "bobtag", "");
    let heard = w.expect(Who::A, "180");
    let (_, body) = notified(&mut w, Who::C);
    let value = |name: &str| {
        let after = body.split(&format!("{name}=\"")).nth(1).unwrap();
        after.split('"').next().unwrap().to_owned()
    };
    // The phone calls the other party, which replaces its own call.
    let id = value("call-id");
    let (local, remote) = (value("local-tag"), value("remote-tag"));
    for replaces in [
        format!("Replaces: {id};to-tag={local};from-tag={remote}\n"),
        format!("Replaces: {id};to-tag={remote};from-tag={local};early-only\n"),
    ] {
        let rest = format!("{replaces}{}", sdp(SDP_B));
        says(&mut w, Who::C, "INVITE", "+4989555", &rest);
        let taken = w.expect(Who::A, "INVITE");
        let known =
            format!("inside-call-1@10.0.0.1;to-tag=alicetag;from-tag={}", heard.to_tag().unwrap());
        assert!(taken.header(HeaderName::Replaces).unwrap().starts_with(&known), "{taken:?}");
    }
}

#[test]
fn changes_during_a_notify_go_into_the_next_one() {
    let mut w = office(Policy::default()).begin();
    register(&mut w, Who::B);
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: dialog\n");
    w.expect(Who::C, "200");
    w.ms(20);
    let slow = w.expect(Who::C, "NOTIFY");
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 180, "bobtag", "");
    w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
    w.ms(100);
    w.nothing(Who::C);
    w.answer(Who::C, &slow, 200, "", "");
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["version=\"1\"", "<state>confirmed</state>"]);
    w.ms(1_000);
    w.nothing(Who::C);
}

#[test]
fn blf_follows_a_speed_dial_to_a_number_elsewhere() {
    let mut settings = office(Policy::default());
    let registrar = settings.registrar.as_mut().unwrap();
    let mut policy = (*registrar.policy).clone();
    let mut dials = SpeedDials::default();
    assert!(dials.insert("", "7", "+4989555"));
    policy.speed_dials = Arc::new(dials);
    registrar.policy = Arc::new(policy);
    let mut w = settings.begin();
    says(&mut w, Who::B, "SUBSCRIBE", "7", "Event: dialog\n");
    w.expect(Who::B, "200");
    notified(&mut w, Who::B);
    says(&mut w, Who::C, "INVITE", "+4989555", &sdp(SDP_B));
    let invite = w.expect(Who::A, "INVITE sip:+4989555@");
    w.answer(Who::A, &invite, 180, "t", "");
    let (_, body) = notified(&mut w, Who::B);
    has(&body, &["entity=\"sip:7@example.com\"", "<state>early</state>", "sip:carol@"]);
    w.answer(Who::A, &invite, 486, "t", "");
    let (_, body) = notified(&mut w, Who::B);
    has(&body, &["<state>terminated</state>"]);
}

#[test]
fn a_message_waits_for_its_user_and_arrives_once() {
    let mut w = office(Policy::default()).begin();
    for text in ["one", "two"] {
        let rest = format!("Content-Type: text/plain\n\n{text}");
        says(&mut w, Who::C, "MESSAGE", "bob", &rest);
        w.expect(Who::C, "202");
        w.ms(5);
    }
    assert_eq!(w.core.presence_stats().messages, 2);
    register(&mut w, Who::B);
    let first = w.expect(Who::B, "MESSAGE sip:bob@192.0.2.1:5060 SIP/2.0");
    assert_eq!(first.body(), b"one");
    assert_eq!(first.from().unwrap().uri_str, "sip:carol@example.com");
    assert!(first.has(HeaderName::Date));
    w.nothing(Who::B);
    w.answer(Who::B, &first, 200, "t", "");
    let second = w.expect(Who::B, "MESSAGE");
    assert_eq!(second.body(), b"two");
    // The phone is still starting and answers 480: the message waits for its next REGISTER.
    w.answer(Who::B, &second, 480, "t", "");
    w.ms(60_000);
    w.nothing(Who::B);
    register(&mut w, Who::B);
    let second = w.expect(Who::B, "MESSAGE");
    w.answer(Who::B, &second, 200, "t", "");
    w.nothing(Who::B);
    let stats = w.core.presence_stats();
    assert_eq!((stats.messages, stats.messages_kept, stats.messages_delivered), (0, 2, 2));
}

#[test]
fn the_stored_messages_of_one_millisecond_keep_their_order() {
    let mut w = office(Policy::default()).begin();
    let texts = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for text in texts {
        says(&mut w, Who::C, "MESSAGE", "bob", &format!("Content-Type: text/plain\n\n{text}"));
        w.expect(Who::C, "202");
    }
    register(&mut w, Who::B);
    for text in texts {
        let message = w.expect(Who::B, "MESSAGE");
        assert_eq!(message.body(), text.as_bytes());
        w.answer(Who::B, &message, 200, "t", "");
    }
}

#[test]
fn an_erased_message_never_arrives_and_the_others_do() {
    let mut w = office(Policy::default()).begin();
    for text in ["one", "two"] {
        says(&mut w, Who::C, "MESSAGE", "bob", &format!("Content-Type: text/plain\n\n{text}"));
        w.expect(Who::C, "202");
        w.ms(5);
    }
    let is_first = |aor: &str, message: &crate::presence::StoredMessage| {
        aor == "bob@example.com" && message.body == "one"
    };
    assert_eq!(w.core.count_messages(&is_first), 1);
    assert_eq!(w.core.erase_messages(w.now, &mut w.anchor, &is_first), 1);
    assert_eq!(w.core.presence_stats().messages, 1);
    register(&mut w, Who::B);
    assert_eq!(w.expect(Who::B, "MESSAGE").body(), b"two");
}

#[test]
fn a_message_to_a_registered_phone_is_not_stored() {
    let mut w = office(Policy::default()).begin();
    register(&mut w, Who::B);
    says(&mut w, Who::C, "MESSAGE", "bob", "Content-Type: text/plain\n\nhi");
    let message = w.expect(Who::B, "MESSAGE");
    w.answer(Who::B, &message, 200, "t", "");
    w.expect(Who::C, "200");
    assert_eq!(w.core.presence_stats().messages_kept, 0);
}

#[test]
fn rfc3842_a_phone_shows_messages_of_its_own_mailbox_only() {
    let mut w = office(Policy::default()).begin();
    says(&mut w, Who::B, "SUBSCRIBE", "bob", "Event: message-summary\n");
    w.expect(Who::B, "200");
    let (_, body) = notified(&mut w, Who::B);
    has(&body, &["Messages-Waiting: no"]);
    let update = Box::new(PresenceUpdate::Mwi(Mwi { new: 2, old: 5 }));
    w.input(Input::PresenceUpdate { aor: "bob@example.com".into(), update });
    let (notify, body) = notified(&mut w, Who::B);
    has(&body, &["Messages-Waiting: yes", "Voice-Message: 2/5"]);
    assert_eq!(notify.header(HeaderName::ContentType), Some("application/simple-message-summary"));
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: message-summary\n");
    w.expect(Who::C, "403");
}

#[test]
fn a_mailbox_behind_the_sbc_sets_mwi() {
    let mut settings = office(Policy::default());
    settings.pbx.unsolicited_notify = true;
    let mut w = settings.begin();
    says(&mut w, Who::B, "SUBSCRIBE", "bob", "Event: message-summary\n");
    w.expect(Who::B, "200");
    notified(&mut w, Who::B);
    let summary = "Event: message-summary\nSubscription-State: active\n\
                   Content-Type: application/simple-message-summary\n\n\
                   Messages-Waiting: yes\nVoice-Message: 2/8 (0/0)\n";
    let notify = invite_text(&mut w, summary).replace("INVITE", "NOTIFY");
    w.says(Who::A, &notify);
    let (_, body) = notified(&mut w, Who::B);
    has(&body, &["Messages-Waiting: yes", "Voice-Message: 2/8"]);
}

const OPEN: &str = "Content-Type: application/pidf+xml\n\n<presence xmlns='urn:ietf:params:xml:ns:pidf'>\
     <tuple id='desk'><status><basic>open</basic></status><note>At my desk</note></tuple></presence>";

#[test]
fn rfc3903_devices_publish_and_watchers_see_the_newest() {
    let mut w = office(Policy::default()).begin();
    says(&mut w, Who::C, "SUBSCRIBE", "bob", "Event: presence\nAccept: application/pidf+xml\n");
    w.expect(Who::C, "200");
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["<basic>closed</basic>"]);
    register(&mut w, Who::B);
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["<basic>open</basic>"]);

    says(&mut w, Who::B, "PUBLISH", "bob", &format!("Event: presence\nExpires: 600\n{OPEN}"));
    let ok = w.expect(Who::B, "200");
    let etag = ok.header(HeaderName::SipEtag).unwrap().to_owned();
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["<note>At my desk</note>"]);

    let other = OPEN.replace("At my desk", "In a taxi").replace("'desk'", "'mobile'");
    says(&mut w, Who::B, "PUBLISH", "bob", &format!("Event: presence\n{other}"));
    w.expect(Who::B, "200");
    let (_, body) = notified(&mut w, Who::C);
    assert!(body.find("In a taxi") < body.find("At my desk"), "{body}");

    // A refresh changes the entity tag and notifies nobody; the old tag becomes invalid.
    let renew = format!("Event: presence\nSIP-If-Match: {etag}\nExpires: 600\n");
    says(&mut w, Who::B, "PUBLISH", "bob", &renew);
    let again = w.expect(Who::B, "200");
    assert_ne!(again.header(HeaderName::SipEtag), Some(&*etag));
    w.ms(2_000);
    w.nothing(Who::C);
    says(&mut w, Who::B, "PUBLISH", "bob", &renew);
    w.expect(Who::B, "412");
    // Without a refresh, the document expires.
    w.ms(590_000);
    let (_, body) = notified(&mut w, Who::C);
    assert!(!body.contains("At my desk"), "{body}");
    // Nobody publishes for another user.
    says(&mut w, Who::C, "PUBLISH", "bob", &format!("Event: presence\n{OPEN}"));
    w.expect(Who::C, "403");
}

#[test]
fn rfc4662_a_phone_watches_a_list_of_users() {
    let members = vec!["bob@example.com".into(), "carol@example.com".into()];
    let lists: Lists = [("team@example.com".into(), members)].into_iter().collect();
    let mut w = office(Policy { lists: Arc::new(lists), ..Policy::default() }).begin();
    says(&mut w, Who::C, "SUBSCRIBE", "team", "Event: dialog\n");
    assert_eq!(w.expect(Who::C, "421").header(HeaderName::Require), Some("eventlist"));
    says(&mut w, Who::C, "SUBSCRIBE", "team", "Event: dialog\nSupported: eventlist\n");
    assert_eq!(w.expect(Who::C, "200").header(HeaderName::Require), Some("eventlist"));
    let (notify, body) = notified(&mut w, Who::C);
    let kind = notify.header(HeaderName::ContentType).unwrap();
    has(kind, &["multipart/related", "type=\"application/rlmi+xml\""]);
    has(
        &body,
        &["fullState=\"true\"", "uri=\"sip:bob@example.com\"", "uri=\"sip:carol@example.com\""],
    );
    register(&mut w, Who::B);
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 180, "bobtag", "");
    let (_, body) = notified(&mut w, Who::C);
    has(&body, &["fullState=\"false\"", "<state>early</state>"]);
    assert!(!body.contains("carol@"), "{body}");
}

/// Delivers the messages between the shards of a node until none is left.
pub(super) fn exchange(shards: &mut [World]) {
    loop {
        let inputs: Vec<(u32, Input)> =
            shards.iter_mut().flat_map(|w| w.shards.drain(..)).collect();
        if inputs.is_empty() {
            return;
        }
        for (to, input) in inputs {
            shards[usize::try_from(to).unwrap()].input(input);
        }
    }
}

#[test]
fn the_watcher_the_call_and_the_user_may_be_on_three_shards() {
    let mut shards: [World; 3] = office(Policy::default()).shards();
    let owner = (0..3).find(|n| shards[*n].core.owns_aor("bob@example.com")).unwrap();
    let watching = (owner + 1) % 3;
    let calling = (owner + 2) % 3;
    register(&mut shards[owner], Who::B);
    says(&mut shards[watching], Who::C, "SUBSCRIBE", "bob", "Event: dialog\n");
    shards[watching].nothing(Who::C);
    exchange(&mut shards);
    let ok = shards[watching].expect(Who::C, "200");
    let (first, _) = notified(&mut shards[owner], Who::C);
    assert_eq!(first.from_tag(), ok.to_tag().unwrap());
    // Our tag routes the phone's next SUBSCRIBE to the owning shard.
    let again =
        format!("SUBSCRIBE sip:x SIP/2.0\r\nTo: <sip:x>;tag={}\r\n\r\n", ok.to_tag().unwrap());
    let hint = shards[0].core.hint(again.as_bytes());
    assert_eq!(usize::try_from(hint.shard(3)).unwrap(), owner);

    let w = &mut shards[calling];
    w.a_invites(&sdp(SDP_A));
    exchange(&mut shards);
    let invite = shards[calling].expect(Who::B, "INVITE");
    shards[calling].answer(Who::B, &invite, 180, "bobtag", "");
    exchange(&mut shards);
    let (_, body) = notified(&mut shards[owner], Who::C);
    has(&body, &["<state>early</state>"]);
    shards[calling].answer(Who::B, &invite, 486, "bobtag", "");
    exchange(&mut shards);
    let (_, body) = notified(&mut shards[owner], Who::C);
    has(&body, &["<state>terminated</state>"]);
}
