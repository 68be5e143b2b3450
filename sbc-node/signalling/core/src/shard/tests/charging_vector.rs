//! P-Charging-Vector (RFC 7315 §4.6): made, passed and recorded.

use super::audio::*;
use super::negotiation::take_over;
use super::world::*;
use crate::charging_vector::ChargingVector;
use crate::routing::VectorPolicy;
use crate::sip::{HeaderName, Message};

const OF_CALLER: &str = "P-Charging-Vector: icid-value=ab12;icid-generated-at=10.0.0.1;\
    orig-ioi=a.example;transit-ioi=\"void,x.2\"\n";

fn vector(message: &Message) -> &str {
    assert!(!message.is_repeated(HeaderName::PChargingVector));
    message.header(HeaderName::PChargingVector).unwrap_or("")
}

fn between_networks() -> Settings {
    let mut settings = Settings::new();
    let policy = VectorPolicy { ioi: Some("us.example".into()), transit_ioi: Some("us".into()) };
    for trunk in [&mut settings.pbx, &mut settings.one, &mut settings.two] {
        trunk.charging_vector = Some(policy.clone());
        trunk.headers.accept = vec!["P-*".into()];
        trunk.headers.pass = vec!["P-*".into()];
    }
    settings
}

fn term_ioi(name: &str) -> String {
    format!("P-Charging-Vector: icid-value=other;term-ioi={name}\n")
}

#[test]
fn all_targets_get_the_vector_of_the_caller_and_the_cdr_has_it_after_a_takeover() {
    let passed = "icid-value=ab12;orig-ioi=a.example;transit-ioi=\"void,x.2,us.3\"";
    let answered = |name| format!("icid-value=ab12;orig-ioi=a.example;term-ioi={name}");
    let mut w = between_networks().begin();
    let first = w.a_calls(&format!("{OF_CALLER}{}", audio(Who::A, "8", "")));
    assert_eq!(vector(&first), passed);
    w.answer(Who::B, &first, 183, "b", &term_ioi("b.example"));
    assert_eq!(vector(&w.expect(Who::A, "183")), answered("b.example"));
    w.answer(Who::B, &first, 503, "b", "");
    let second = w.expect(Who::C, "INVITE");
    assert_eq!(vector(&second), passed);
    w.answer(Who::C, &second, 183, "c", "");
    assert_eq!(vector(&w.expect(Who::A, "183")), answered("us.example"));
    w.answer(Who::C, &second, 180, "c", &term_ioi("c.example"));
    w.expect(Who::A, "180");
    w.answer(Who::C, &second, 200, "c", &audio(Who::B, "8", ""));
    let ok = w.expect(Who::A, "200");
    assert_eq!(vector(&ok), answered("c.example"));

    let mut w = take_over(between_networks(), w.records.last().unwrap());
    w.a_sends(&ok, "BYE", 200, "");
    let bye = w.all(Who::C).pop().unwrap();
    w.answer(Who::C, &bye, 200, "", "");
    let recorded = ChargingVector::parse(&format!("{passed};term-ioi=c.example"));
    assert_eq!(w.cdrs[0].billing.vector.as_deref(), recorded.as_ref());
}

#[test]
fn the_vector_of_an_untrusted_caller_is_replaced_by_one_with_the_id_of_the_call() {
    let mut settings = between_networks();
    settings.pbx = Settings::new().pbx;
    settings.pbx.trusted = false;
    let mut w = settings.begin();
    let invite = w.a_calls(&format!("{OF_CALLER}{}", audio(Who::A, "8", "")));
    let made = format!("icid-value={};orig-ioi=us.example", call_id(&w));
    assert_eq!(vector(&invite), made);
    w.answer(Who::B, &invite, 486, "b", &term_ioi("b.example"));
    assert_eq!(vector(&w.expect(Who::A, "486")), "");
    let recorded = ChargingVector::parse(&format!("{made};term-ioi=b.example"));
    assert_eq!(w.cdrs[0].billing.vector.as_deref(), recorded.as_ref());
}

#[test]
fn a_call_that_ends_in_our_network_says_so_in_its_failure_too() {
    let mut settings = between_networks();
    settings.one = Settings::new().one;
    settings.one.trusted = false;
    let mut w = settings.begin();
    let invite = w.a_calls(&format!("{OF_CALLER}{}", audio(Who::A, "8", "")));
    assert_eq!(vector(&invite), "");
    w.answer(Who::B, &invite, 486, "b", &term_ioi("forged.example"));
    let busy = w.expect(Who::A, "486");
    assert_eq!(vector(&busy), "icid-value=ab12;orig-ioi=a.example;term-ioi=us.example");
}
