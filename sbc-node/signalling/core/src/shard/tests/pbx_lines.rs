//! The shared lines of a PBX through the SBC: B and C are phones of one user, A is their core registrar.

use std::sync::Arc;

use super::basic::{SDP_A, SDP_B, a_request, invite_text, sdp};
use super::cache::{cache_settings, grant, resolve};
use super::users::register;
use super::world::*;
use crate::registrar::{UpstreamMode, UserSettings};
use crate::routing::CoreRegistrar;
use crate::sip::{HeaderName, Message};

fn settings() -> Settings {
    let mut settings = cache_settings(UpstreamMode::Contact, None);
    let core = CoreRegistrar { domains: vec!["example.com".into()], ims: None };
    settings.pbx.core = Some(Arc::new(core));
    settings
}

/// Registers a phone, and returns the URI by which the core calls it.
fn registers(w: &mut World, who: Who) -> String {
    register(w, who, 1 + who as u32, &format!("Contact: <sip:bob@{}>\n", who.addr()));
    resolve(w);
    let request = w.expect(Who::A, "REGISTER");
    grant(w, &request, 3600);
    w.expect(who, "200");
    request.contact().unwrap().unwrap().uri_str.to_owned()
}

/// A request of a phone to its own line. `tag` is that of the SBC, in a dialog.
fn sends(w: &mut World, who: Who, (method, seq): (&str, u32), tag: &str, rest: &str) {
    let (branch, at) = (w.branch(), who.addr());
    let text = format!(
        "{method} sip:bob@example.com SIP/2.0\nVia: SIP/2.0/UDP {at};branch={branch}\n\
         From: <sip:bob@example.com>;tag=b\nTo: <sip:bob@example.com>{tag}\nCall-ID: {who:?}\n\
         CSeq: {seq} {method}\nContact: <sip:bob@{at}>\nMax-Forwards: 70\n{rest}"
    );
    w.says(who, &text);
    resolve(w);
}

fn info(message: &Message) -> Vec<&str> {
    message.lines(HeaderName::CallInfo).collect()
}

/// The Call-Info that the phone gets in the core's INVITE with these headers.
fn rings_with(settings: Settings, headers: &str) -> Vec<String> {
    let mut w = settings.begin();
    let contact = registers(&mut w, Who::B);
    let invite = invite_text(&mut w, &format!("{headers}{}", sdp(SDP_A)));
    w.says(Who::A, &invite.replacen("sip:+4930123@10.0.0.9", &contact, 1));
    info(&w.expect(Who::B, "INVITE")).into_iter().map(str::to_owned).collect()
}

#[test]
fn a_seizure_and_the_states_of_all_keys_cross_without_the_hosts_of_the_pbx() {
    let mut w = settings().begin();
    registers(&mut w, Who::B);
    let seize = "Event: line-seize\nCall-Info: <sip:203.0.113.9>;appearance-index=2\n";
    sends(&mut w, Who::B, ("SUBSCRIBE", 1), "", seize);
    let asked = w.expect(Who::A, "SUBSCRIBE");
    assert_eq!(info(&asked), ["<sip:example.com>;appearance-index=2"]);
    let granted = "Expires: 15\nCall-Info: <sip:10.0.0.1:5060>;appearance-index=2\n";
    w.answer(Who::A, &asked, 200, "core", granted);
    assert_eq!(info(&w.expect(Who::B, "200")), ["<sip:203.0.113.9>;appearance-index=2"]);
    let states = |pbx: &str| {
        format!(
            "<sip:{pbx}>;appearance-index=1;appearance-state=held;\
             appearance-uri=\"\\\"Bell, A\\\" <sip:7@{pbx};user=phone>\",\
             <sip:example.com>;appearance-index=2;appearance-state=active;\
             appearance-uri=\"<sip:8@example.com>\",\
             <sip:{pbx}>;appearance-index=*;appearance-state=idle"
        )
    };
    let state = "Event: line-seize\nSubscription-State: active";
    w.says(Who::A, &notify(&asked, 1, &format!("{state}\nCall-Info: {}\n", states("pbx.inside"))));
    assert_eq!(info(&w.expect(Who::B, "NOTIFY")), [states("203.0.113.9")]);
}

/// A NOTIFY of the core, which has answered `subscribe` with the tag `core`.
pub(super) fn notify(subscribe: &Message, seq: u32, rest: &str) -> String {
    let header = |name| subscribe.header(name).unwrap();
    format!(
        "NOTIFY {} SIP/2.0\nVia: SIP/2.0/UDP 10.0.0.1:5060;branch=z9hG4bKn{seq}\nFrom: {};tag=core\n\
         To: {}\nCall-ID: {}\nCSeq: {seq} NOTIFY\nContact: <sip:10.0.0.1>\nMax-Forwards: 70\n{rest}",
        subscribe.contact().unwrap().unwrap().uri_str,
        header(HeaderName::To),
        header(HeaderName::From),
        header(HeaderName::CallId),
    )
}

#[test]
fn each_phone_subscribes_with_a_contact_of_its_own_and_keeps_it() {
    let mut w = settings().begin();
    let contacts = [Who::B, Who::C].map(|who| {
        registers(&mut w, who);
        let mut tag = String::new();
        let [first, refresh] = [1, 2].map(|seq| {
            sends(&mut w, who, ("SUBSCRIBE", seq), &tag, "Event: call-info\n");
            let asked = w.expect(Who::A, "SUBSCRIBE");
            w.answer(Who::A, &asked, 200, "core", "Expires: 600\nContact: <sip:bob@example.com>\n");
            assert!(resolve(&mut w).is_empty(), "the phones' domain does not lead to the core");
            tag = format!(";tag={}", w.expect(who, "200").to_tag().unwrap());
            asked.lines(HeaderName::Contact).collect::<String>()
        });
        assert_eq!(first, refresh);
        assert!(first.starts_with("<sip:10.0.0.9:5060;sub="), "{first}");
        first
    });
    assert_ne!(contacts[0], contacts[1]);
}

#[test]
fn a_call_and_its_private_hold_name_their_key() {
    let mut w = settings().begin();
    registers(&mut w, Who::B);
    let key = "<sip:example.com>;appearance-index=1";
    let of_pbx = "Call-Info: <sip:10.0.0.1>;appearance-index=1\n";
    let mut tag = String::new();
    for (seq, state, direction) in
        [(1, "", ""), (2, ";appearance-state=held-private", "a=sendonly\n")]
    {
        let offer = sdp(&format!("{}{direction}", SDP_B.replace("1 1", &format!("1 {seq}"))));
        sends(&mut w, Who::B, ("INVITE", seq), &tag, &format!("Call-Info: {key}{state}\n{offer}"));
        let invite = w.expect(Who::A, "INVITE");
        assert_eq!(info(&invite), [format!("{key}{state}")]);
        w.answer(Who::A, &invite, 200, "core", &format!("{of_pbx}{}", sdp(SDP_A)));
        let ok = w.all(Who::B).pop().unwrap();
        assert_eq!(info(&ok), ["<sip:203.0.113.9>;appearance-index=1"]);
        tag = format!(";tag={}", ok.to_tag().unwrap());
        sends(&mut w, Who::B, ("ACK", seq), &tag, "");
        w.expect(Who::A, "ACK");
    }
}

#[test]
fn rfc3891_an_invite_to_our_contact_reaches_the_phone_of_the_call_that_it_replaces() {
    let settings = settings();
    let of_users = settings.registrar.as_ref().unwrap().settings.clone();
    let mut w = settings.begin();
    let contact = registers(&mut w, Who::B);
    let invite = invite_text(&mut w, &sdp(SDP_A));
    w.says(Who::A, &invite.replacen("sip:+4930123@10.0.0.9", &contact, 1));
    let first = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &first, 200, "phone", &sdp(SDP_B));
    let ok = w.all(Who::A).pop().unwrap();
    let ack = a_request(&mut w, &ok, "ACK", 101, "");
    w.says(Who::A, &ack);
    w.expect(Who::B, "ACK");

    // DND is for new calls.
    let quiet = UserSettings { do_not_disturb: true, ..UserSettings::default() };
    of_users.set("bob@example.com", Some(quiet)).unwrap();
    let tag = ok.to_tag().unwrap();
    let replaces = format!("Replaces: inside-call-1@10.0.0.1;to-tag={tag};from-tag=alicetag\n");
    let invite = invite_text(&mut w, &format!("{replaces}{}", sdp(SDP_A)))
        .replacen("sip:+4930123@10.0.0.9", ok.contact().unwrap().unwrap().uri_str, 1)
        .replacen("Call-ID: inside-call-1", "Call-ID: inside-call-2", 1);
    w.says(Who::A, &invite);
    let (call_id, ours) = (first.call_id().unwrap(), first.from_tag());
    assert_eq!(
        w.expect(Who::B, "INVITE").header(HeaderName::Replaces).unwrap(),
        format!("{call_id};to-tag=phone;from-tag={ours}")
    );
}

#[test]
fn an_automatic_answer_crosses_only_by_policy_also_beside_an_index() {
    let headers = "Call-Info: <sip:10.0.0.1>;appearance-index=1;answer-after=0, <sip:10.0.0.1>;answer-after=0\n";
    assert_eq!(rings_with(settings(), headers), ["<sip:203.0.113.9>;appearance-index=1"]);
    let mut named = settings();
    named.pbx.headers.accept = vec!["Call-Info".into()];
    named.one.headers.pass = vec!["Call-Info".into()];
    assert_eq!(
        rings_with(named, headers),
        ["<sip:203.0.113.9>;appearance-index=1;answer-after=0,<sip:10.0.0.1>;answer-after=0"]
    );
}

#[test]
fn rfc3323_a_withheld_caller_rings_on_a_key_and_is_not_named() {
    let headers = "Privacy: id\nCall-Info: <sip:example.com>;appearance-index=3;appearance-uri=\"<sip:7@example.com>\"\n";
    assert_eq!(rings_with(settings(), headers), ["<sip:example.com>;appearance-index=3"]);
}

#[test]
fn a_party_that_cannot_be_read_is_left_out() {
    let headers = "Call-Info: <sip:example.com>;appearance-index=3;appearance-uri=\"<10.0.0.1\"\n";
    assert_eq!(rings_with(settings(), headers), ["<sip:example.com>;appearance-index=3"]);
}

#[test]
fn a_trunk_that_is_not_the_registrar_lights_no_key() {
    let mut settings = settings();
    settings.pbx.core = None;
    assert!(rings_with(settings, "Call-Info: <sip:10.0.0.1>;appearance-index=1\n").is_empty());
}
