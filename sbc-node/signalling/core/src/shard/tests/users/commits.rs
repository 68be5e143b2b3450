//! The 200 to a REGISTER waits for the commit of its bindings, and failed writes are repeated.

use super::{register, settings};
use crate::contract::{Command, Input, ShardCore};
use crate::registrar::{AorState, ReplicatedBinding, contact_key};
use crate::shard::tests::world::*;
use crate::sip::HeaderName;

const AOR: &str = "bob@example.com";
const URI: &str = "sip:bob@192.0.2.1:5060";
const CONTACT: &str = "Contact: <sip:bob@192.0.2.1:5060>\n";
const REMOVAL: &str = "Contact: <sip:bob@192.0.2.1:5060>\nExpires: 0\n";

/// A node whose addresses are in this group, and whose writes wait for the test.
fn node(group: u32) -> World {
    let mut w = Settings { node: Some(1), groups: [group; 2], ..settings(false) }.begin();
    w.hold_stores = true;
    w
}

fn commit(w: &mut World, replicated: bool) {
    let id = w.held.pop_front().expect("a write");
    w.input(Input::Stored { id, replicated });
}

fn lose_lease(w: &mut World) {
    let id = w.held.pop_front().expect("a write");
    w.input(Input::StoredWithoutLease(id));
}

/// A node with fixed addresses that has been without a majority for so long that it serves alone.
fn alone() -> World {
    let mut w = node(0);
    w.says(Who::B, &text(REMOVAL).replace("reg-1", "reg-0").replace("bKsame", "bKfirst"));
    lose_lease(&mut w);
    w.ms(20_000);
    w.nothing(Who::B);
    w
}

fn is_registered(w: &mut World) -> bool {
    w.core.registrar().unwrap().registration(w.now, AOR).is_some()
}

fn text(contact: &str) -> String {
    format!(
        "REGISTER sip:example.com SIP/2.0
Via: SIP/2.0/UDP {};branch=z9hG4bKsame;rport
Max-Forwards: 70
From: <sip:bob@example.com>;tag=r
To: <sip:bob@example.com>
Call-ID: reg-1
CSeq: 9 REGISTER
{contact}",
        Who::B.addr()
    )
}

#[test]
fn a_registration_and_its_removal_are_confirmed_after_their_commit_and_a_refresh_at_once() {
    let mut w = node(1);
    register(&mut w, Who::B, 1, CONTACT);
    w.nothing(Who::B);
    commit(&mut w, true);
    w.expect(Who::B, "200");

    register(&mut w, Who::B, 2, CONTACT);
    w.expect(Who::B, "200");
    assert_eq!(w.aors.len(), 1, "the refresh is not written");

    register(&mut w, Who::B, 3, REMOVAL);
    w.nothing(Who::B);
    commit(&mut w, true);
    assert_eq!(w.expect(Who::B, "200").header(HeaderName::Contact), None);
    assert_eq!(w.core.stats().registers_unreplicated, 0);
}

#[test]
fn a_refresh_after_a_request_to_another_node_is_written() {
    let mut w = node(1);
    for seq in [1, 3] {
        register(&mut w, Who::B, seq, CONTACT);
        w.nothing(Who::B);
        commit(&mut w, true);
        w.expect(Who::B, "200");
    }
}

#[test]
fn a_retransmission_does_not_overtake_the_commit() {
    let mut w = node(1);
    w.says(Who::B, &text(CONTACT));
    w.ms(500);
    w.says(Who::B, &text(CONTACT));
    w.nothing(Who::B);
    assert_eq!(w.held.len(), 1);
    commit(&mut w, true);
    w.expect(Who::B, "200");
}

#[test]
fn a_node_that_loses_the_floating_address_confirms_nothing() {
    for contact in [CONTACT, REMOVAL] {
        let mut w = node(1);
        register(&mut w, Who::B, 1, "Contact: <sip:bob@192.0.2.1:5060>;q=0.5\n");
        commit(&mut w, true);
        w.expect(Who::B, "200");
        w.says(Who::B, &text(contact));
        lose_lease(&mut w);
        w.ms(40_000);
        w.nothing(Who::B);
        w.assert_clean();
    }
}

#[test]
fn a_change_without_a_response_is_written_again_only_if_the_phone_repeats_it() {
    for contact in [CONTACT, REMOVAL] {
        let mut w = node(1);
        w.says(Who::B, &text(contact));
        lose_lease(&mut w);
        assert!(!is_registered(&mut w));
        w.input(Input::RewriteBindings { aor: AOR.into(), gone: Vec::new() });
        assert_eq!(w.aors.len(), 1, "the phone may have unregistered elsewhere by now");
        w.says(Who::B, &text(contact));
        w.nothing(Who::B);
        commit(&mut w, true);
        w.expect(Who::B, "200");
        assert_eq!(is_registered(&mut w), contact == CONTACT);
    }
}

#[test]
fn a_removal_is_written_though_the_node_has_not_seen_the_contact_yet() {
    let mut w = node(1);
    register(&mut w, Who::B, 2, REMOVAL);
    w.nothing(Who::B);
    assert_eq!(w.aors[0].gone[0].contact, contact_key(URI));
    commit(&mut w, true);
    w.expect(Who::B, "200");
}

#[test]
fn a_late_commit_or_a_long_time_without_a_majority_gets_a_200_that_is_counted() {
    let mut slow = node(1);
    register(&mut slow, Who::B, 1, CONTACT);
    commit(&mut slow, false);
    let mut alone = alone();
    register(&mut alone, Who::B, 1, CONTACT);
    lose_lease(&mut alone);
    for mut w in [slow, alone] {
        w.expect(Who::B, "200");
        assert_eq!(w.core.stats().registers_unreplicated, 1);
    }
}

#[test]
fn at_an_address_that_stays_a_change_waits_for_the_majority_again_in_each_outage() {
    for contact in [CONTACT, REMOVAL] {
        let mut w = alone();
        w.input(Input::Command(Command::MajorityBack { term: 1 }));
        for _ in 0..5 {
            w.says(Who::B, &text(contact));
            lose_lease(&mut w);
            w.ms(4_000);
            w.nothing(Who::B);
            assert!(!is_registered(&mut w));
        }
        w.says(Who::B, &text(contact));
        lose_lease(&mut w);
        w.expect(Who::B, "200");
    }
}

#[test]
fn at_an_address_that_stays_a_refresh_does_not_wait_for_the_majority() {
    let mut w = node(0);
    register(&mut w, Who::B, 1, CONTACT);
    commit(&mut w, true);
    w.expect(Who::B, "200");
    register(&mut w, Who::B, 3, CONTACT);
    lose_lease(&mut w);
    w.expect(Who::B, "200");
    assert!(is_registered(&mut w));
}

#[test]
fn a_repeated_write_has_the_present_state() {
    let mut w = alone();
    register(&mut w, Who::B, 1, CONTACT);
    lose_lease(&mut w);
    register(&mut w, Who::B, 2, REMOVAL);
    lose_lease(&mut w);
    let gone = w.aors.last().unwrap().gone.clone();
    assert_eq!(gone.len(), 1, "the first write may have been committed");
    let rewrite = |w: &mut World| {
        w.aors.clear();
        w.input(Input::RewriteBindings { aor: AOR.into(), gone: gone.clone() });
        let [record] = &w.aors[..] else { panic!("{:?}", w.aors) };
        (record.bindings.len(), record.gone.len())
    };
    assert_eq!(rewrite(&mut w), (0, 1));

    register(&mut w, Who::B, 3, CONTACT);
    lose_lease(&mut w);
    assert_eq!(rewrite(&mut w), (1, 0), "the phone has come back");
}

#[test]
fn older_news_from_the_log_do_not_undo_a_registration_that_is_being_written() {
    let mut w = node(1);
    register(&mut w, Who::B, 1, CONTACT);
    let mut record = w.aors[0].bindings[0].clone();
    record.call_id = "at-another-node".into();
    record.q = 1;
    let foreign = ReplicatedBinding { record, ours: false, keeper: false };
    let state = |bindings, deleted| {
        Input::Bindings(Box::new(AorState { aor: AOR.into(), bindings, deleted }))
    };
    w.input(state(Vec::new(), vec![contact_key(URI)]));
    w.input(state(vec![foreign], Vec::new()));
    commit(&mut w, true);
    w.expect(Who::B, "200");
    register(&mut w, Who::B, 2, "");
    let listed = w.expect(Who::B, "200");
    assert_eq!(listed.header(HeaderName::Contact), Some("<sip:bob@192.0.2.1:5060>;expires=3600"));

    w.input(state(Vec::new(), vec![contact_key(URI)]));
    assert!(!is_registered(&mut w), "a deletion after the commit counts");
}
