//! The `reg` event (RFC 3680): B is a phone of bob, C one of carol, and A a server.

use std::sync::Arc;

use super::basic::invite_text;
use super::presence::{has, notified, office, says, says_again};
use super::presence_limits::{node, replicate};
use super::users::register;
use super::world::*;
use crate::contract::{Input, ShardCore};
use crate::presence::{Policy, xml};
use crate::registrar::{AorState, ReplicatedBinding, Users, contact_key};
use crate::sip::{HeaderName, Message};

const EVENT: &str = "Event: reg\nAccept: application/reginfo+xml\n";
const BOB: &str = "bob@example.com";
const DESK: &str = "sip:bob@192.0.2.1;line=desk";
const APP: &str = "sip:bob@192.0.2.1;line=app";

fn trusting() -> Settings {
    let mut settings = office(Policy::default());
    settings.pbx.trusted = true;
    settings
}

fn registers(w: &mut World, seq: u32, uri: &str, expires: u32) {
    register(w, Who::B, seq, &format!("Contact: <{uri}>;expires={expires}\n"));
    w.expect(Who::B, "200");
}

/// The server subscribes to bob's number. Returns the answer.
fn server_subscribes(w: &mut World) -> Message {
    let text = invite_text(w, EVENT).replace("INVITE", "SUBSCRIBE");
    w.says(Who::A, &text);
    w.got(Who::A)
}

/// The next document: the state of the registration, and the event and URI of each contact, sorted.
fn next_state(w: &mut World, who: Who) -> String {
    let (_, body) = notified(w, who);
    let document = xml::read(body.as_bytes()).unwrap();
    assert_eq!(document.root_element().attribute("state"), Some("full"));
    let registration = xml::child(document.root_element(), "registration").unwrap();
    let mut contacts = Vec::new();
    for contact in xml::children(registration) {
        let event = contact.attribute("event").unwrap();
        let is_active = matches!(event, "registered" | "refreshed");
        assert_eq!(contact.attribute("state") == Some("active"), is_active, "{body}");
        assert_eq!(contact.attribute("expires") == Some("0"), !is_active, "{body}");
        let uri = xml::text(xml::child(contact, "uri").unwrap());
        contacts.push(format!(" {}={event}", uri.rsplit('=').next().unwrap()));
    }
    contacts.sort();
    format!("{}{}", registration.attribute("state").unwrap(), contacts.concat())
}

#[test]
fn rfc3680_a_phone_sees_its_contact_without_push_parameters() {
    let mut w = trusting().begin();
    let contact = "sip:bob@192.0.2.1;pn-provider=fcm;pn-prid=secret;x=a&b";
    register(&mut w, Who::B, 1, &format!("Contact: <{contact}>;q=0.5;expires=600\n"));
    w.expect(Who::B, "200");
    says(&mut w, Who::B, "SUBSCRIBE", "bob", EVENT);
    let ok = w.expect(Who::B, "200");
    let (notify, body) = notified(&mut w, Who::B);
    assert_eq!(notify.header(HeaderName::ContentType), Some("application/reginfo+xml"));
    let wanted = format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>
<reginfo xmlns=\"urn:ietf:params:xml:ns:reginfo\" version=\"0\" state=\"full\">
<registration aor=\"sip:bob@example.com\" id=\"{:016x}\" state=\"active\">
<contact id=\"{:016x}\" state=\"active\" event=\"registered\" expires=\"599\" q=\"0.500\">\
<uri>sip:bob@192.0.2.1;x=a&amp;b</uri></contact>
</registration>
</reginfo>
",
        contact_key("sip:bob@example.com"),
        contact_key(contact)
    );
    assert_eq!(body, wanted);
    says_again(&mut w, Who::B, &ok, 8, &format!("{EVENT}Expires: 0\n"));
    w.expect(Who::B, "200");
    has(&notified(&mut w, Who::B).1, &["version=\"1\"", "state=\"active\""]);
    w.assert_clean();
}

#[test]
fn rfc3680_4_7_1_a_contact_that_has_ended_appears_once_with_its_cause() {
    let mut w = trusting().begin();
    assert_eq!(server_subscribes(&mut w).status(), Some(200));
    assert_eq!(next_state(&mut w, Who::A), "init");
    registers(&mut w, 1, DESK, 600);
    assert_eq!(next_state(&mut w, Who::A), "active desk=registered");
    registers(&mut w, 2, APP, 600);
    assert_eq!(next_state(&mut w, Who::A), "active app=registered desk=registered");
    registers(&mut w, 3, APP, 0);
    assert_eq!(next_state(&mut w, Who::A), "active app=unregistered desk=registered");
    registers(&mut w, 4, "sip:bob@192.0.2.1;line=short", 60);
    assert_eq!(next_state(&mut w, Who::A), "active desk=registered short=registered");
    w.ms(58_000);
    assert_eq!(next_state(&mut w, Who::A), "active desk=registered short=expired");
    says(&mut w, Who::B, "SUBSCRIBE", "bob", EVENT);
    w.expect(Who::B, "200");
    assert_eq!(next_state(&mut w, Who::B), "active desk=registered");
    let now = w.now;
    assert_eq!(w.core.registrar().unwrap().remove(now, BOB, ""), 1);
    assert_eq!(next_state(&mut w, Who::A), "terminated desk=unregistered");
    assert_eq!(next_state(&mut w, Who::B), "terminated desk=rejected");
}

#[test]
fn a_contact_that_ends_just_before_a_refresh_of_the_subscription_is_not_missed() {
    let mut w = trusting().begin();
    registers(&mut w, 1, DESK, 600);
    says(&mut w, Who::B, "SUBSCRIBE", "bob", EVENT);
    let ok = w.expect(Who::B, "200");
    next_state(&mut w, Who::B);
    w.ms(100);
    registers(&mut w, 2, DESK, 0);
    for (seq, wanted) in [(8, "terminated desk=unregistered"), (9, "terminated")] {
        says_again(&mut w, Who::B, &ok, seq, EVENT);
        w.expect(Who::B, "200");
        assert_eq!(next_state(&mut w, Who::B), wanted);
    }
}

#[test]
fn rfc3680_4_7_1_a_user_that_has_never_registered_stays_in_init() {
    let mut w = trusting().begin();
    says(&mut w, Who::B, "SUBSCRIBE", "bob", EVENT);
    let ok = w.expect(Who::B, "200");
    assert_eq!(next_state(&mut w, Who::B), "init");
    says_again(&mut w, Who::B, &ok, 8, EVENT);
    w.expect(Who::B, "200");
    assert_eq!(next_state(&mut w, Who::B), "init");
}

#[test]
fn a_refresh_causes_no_notify_and_a_server_learns_of_it_before_the_expiry_that_it_knows() {
    let mut w = trusting().begin();
    registers(&mut w, 1, DESK, 100);
    says(&mut w, Who::B, "SUBSCRIBE", "bob", EVENT);
    w.expect(Who::B, "200");
    next_state(&mut w, Who::B);
    server_subscribes(&mut w);
    next_state(&mut w, Who::A);
    for seq in 2..5 {
        w.ms(30_000);
        registers(&mut w, seq, DESK, 100);
        w.nothing(Who::A);
    }
    let (_, body) = notified(&mut w, Who::A);
    assert_eq!((w.now - w.t0).as_secs(), 95);
    has(&body, &["event=\"refreshed\" expires=\"95\""]);
    w.ms(90_000);
    w.nothing(Who::A);
    w.nothing(Who::B);
}

#[test]
fn the_end_of_a_contact_is_repeated_if_its_notify_was_refused() {
    let mut w = trusting().begin();
    registers(&mut w, 1, DESK, 600);
    server_subscribes(&mut w);
    next_state(&mut w, Who::A);
    registers(&mut w, 2, DESK, 0);
    w.until(Who::A);
    let refused = w.expect(Who::A, "NOTIFY");
    w.answer(Who::A, &refused, 500, "", "");
    registers(&mut w, 3, APP, 600);
    assert_eq!(next_state(&mut w, Who::A), "active app=registered desk=unregistered");
}

#[test]
fn only_the_user_and_trusted_trunks_see_contacts() {
    let mut w = office(Policy::default()).begin();
    says(&mut w, Who::C, "SUBSCRIBE", "bob", EVENT);
    w.expect(Who::C, "403");
    assert_eq!(server_subscribes(&mut w).status(), Some(403));
}

#[test]
fn the_last_notify_about_a_removed_user_ends_its_contacts() {
    let settings = || Settings { registrar: super::users::settings(true).registrar, ..trusting() };
    let mut w = settings().begin();
    let mut other = trusting().begin();
    registers(&mut other, 1, DESK, 600);
    adopt(&mut w, &other, Vec::new());
    server_subscribes(&mut w);
    assert_eq!(next_state(&mut w, Who::A), "active desk=registered");
    w.ms(2_000);
    let mut after = settings();
    after.registrar.as_mut().unwrap().users = Arc::new(Users::default());
    w.input(Input::Configure(Arc::new(after.config(w.now))));
    let (last, body) = notified(&mut w, Who::A);
    assert_eq!(last.header(HeaderName::SubscriptionState), Some("terminated;reason=noresource"));
    has(&body, &["state=\"terminated\" event=\"unregistered\""]);
}

/// Gives a node the contacts that another has written, without the `deleted` ones.
fn adopt(w: &mut World, from: &World, deleted: Vec<u64>) {
    let records = from.aors.iter().flat_map(|record| record.bindings.iter().cloned());
    let kept = records.filter(|record| !deleted.contains(&contact_key(&record.contact)));
    let bindings = kept.map(|record| ReplicatedBinding { record, ours: false, keeper: false });
    let state = AorState { aor: BOB.into(), bindings: bindings.collect(), deleted };
    w.input(Input::Bindings(Box::new(state)));
}

#[test]
fn a_watcher_sees_the_contacts_at_another_node() {
    let (mut first, mut second) = (node(1), node(2));
    says(&mut first, Who::B, "SUBSCRIBE", "bob", EVENT);
    first.expect(Who::B, "200");
    next_state(&mut first, Who::B);
    registers(&mut second, 1, DESK, 600);
    registers(&mut second, 2, APP, 600);
    adopt(&mut first, &second, Vec::new());
    assert_eq!(next_state(&mut first, Who::B), "active app=registered desk=registered");
    adopt(&mut first, &second, vec![contact_key(APP)]);
    assert_eq!(next_state(&mut first, Who::B), "active app=unregistered desk=registered");
}

#[test]
fn the_successor_of_a_subscription_reports_the_contacts_that_died_with_its_node() {
    let (mut first, mut second) = (node(1), node(2));
    registers(&mut first, 1, DESK, 600);
    registers(&mut first, 2, APP, 600);
    says(&mut first, Who::B, "SUBSCRIBE", "bob", EVENT);
    first.expect(Who::B, "200");
    next_state(&mut first, Who::B);
    adopt(&mut second, &first, Vec::new());
    let rows = first.rows.clone();
    replicate(&mut first, &mut second, false);

    first.aors.truncate(1);
    adopt(&mut second, &first, Vec::new());
    first.rows = rows;
    replicate(&mut first, &mut second, true);
    assert_eq!(next_state(&mut second, Who::B), "active app=deactivated desk=registered");
}
