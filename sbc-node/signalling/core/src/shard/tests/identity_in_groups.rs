//! Blocks, signatures and their record in the CDR, in calls with several targets and after a takeover. The
//! tests for the front of a fleet are in `sbc-config`.

use std::sync::Arc;
use std::time::Duration;

use sbc_queue_types::{RingGroup, RingOrder};

use super::basic::*;
use super::centre::{Centre, Services, addresses};
use super::hoster::*;
use super::network_blocked::{REASON, blocks};
use super::screening::numbers;
use super::signatures::{Readable, identities, signature_in, signing, token, token_for};
use super::world::*;
use crate::contract::{AdoptMode, CdrIdentity, Input};
use crate::passport::{Signature, read_all};
use crate::sip::{HeaderName, Message, Method};
use crate::stir::{AttestationPolicy, Customer, Signer, Statement, Traced};

const MOBILES: [&str; 2] = ["+4915112345", "+4915167890"];
const ORDERS: [RingOrder; 2] = [RingOrder::All, RingOrder::Listed];

/// Signs callers like [`Readable`], and diversions as plain text.
#[derive(Debug)]
struct Chained;

impl Signer for Chained {
    fn sign(&self, by: Customer<'_>, unix_s: u64, statement: &Statement<'_>) -> Option<String> {
        match statement {
            Statement::Caller { .. } => Readable.sign(by, unix_s, statement),
            Statement::Diverted { from, called, .. } => Some(format!("div {from} {called}")),
        }
    }

    fn traced(&self, identities: &[&str]) -> Option<Traced> {
        let first = read_all(identities).into_iter().next()?;
        Some(Traced { caller: first.caller, called: first.called[0].clone() })
    }
}

/// A call that rings at the first trunk of a group. Returns the node that has it now, and B's INVITE.
fn ringing(
    settings: impl Fn() -> Settings,
    headers: &str,
    is_taken_over: bool,
) -> (World, Message) {
    let node = |number: u8| {
        let mut settings = Settings { seed: number, node: Some(number.into()), ..settings() };
        settings.calls.early_records = true;
        settings.begin()
    };
    let mut w = node(1);
    w.a_invites(&format!("{headers}{}", sdp(SDP_A)));
    let invite = w.expect(Who::B, "INVITE");
    if is_taken_over {
        let record = Box::new(w.records.last().unwrap().clone());
        w = node(2);
        w.input(Input::Adopt { record, mode: AdoptMode::Address });
    }
    (w, invite)
}

fn recorded(w: &World) -> CdrIdentity {
    *w.cdrs.last().unwrap().billing.identity.clone().unwrap()
}

#[track_caller]
fn assert_blocked(w: &World) {
    let response = received(w, Who::A).into_iter().rfind(|it| it.status().is_some()).unwrap();
    assert!(response.as_bytes().starts_with(b"SIP/2.0 603 Network Blocked\r\n"), "{}", w.ladder);
    assert_eq!(response.header(HeaderName::Reason), Some(REASON));
}

#[test]
fn a_block_ends_the_search_in_a_group_of_trunks_also_after_a_takeover() {
    for is_taken_over in [false, true] {
        let settings = || {
            let mut settings = Settings::new();
            settings.one.failover.codes.push(603);
            settings
        };
        let (mut w, invite) = ringing(settings, "", is_taken_over);
        blocks(&mut w, Who::B, &invite, "Network Blocked");
        assert_blocked(&w);
        w.nothing(Who::C);
    }
}

#[test]
fn each_trunk_of_a_group_gets_the_same_signature_as_the_cdr_also_after_a_takeover() {
    let theirs = token('C', "theirs", "other");
    for is_taken_over in [false, true] {
        for (policy, own, level) in [
            (AttestationPolicy::GATEWAY, "+4989555", 'C'),
            (AttestationPolicy::ByOwnership, "+4989555", 'A'),
            (AttestationPolicy::ByOwnership, "+4989666", 'B'),
        ] {
            let settings = || {
                let mut settings = Settings { signer: Some(Arc::new(Chained)), ..signing() };
                settings.pbx.attestation = policy;
                settings.pbx.callers = Some(Arc::new(numbers(&[own])));
                settings.two.signed = true;
                settings
            };
            let (mut w, first) = ringing(settings, &format!("Identity: {theirs}\n"), is_taken_over);
            w.answer(Who::B, &first, 503, "b", "");
            let second = w.expect(Who::C, "INVITE");
            assert_eq!(identities(&second), identities(&first));
            assert_eq!(identities(&second) == [&*theirs], level == 'C');
            assert_eq!(signature_in(&second).attestation, Some(level));
            w.answer(Who::C, &second, 486, "c", "");
            w.assert_clean();
            let identity = recorded(&w);
            assert_eq!(identity.received, Signature::of_caller([&*theirs]));
            assert_eq!(identity.sent, Some(signature_in(&second)));
        }
    }
}

/// Ring group 500, whose members are two numbers at the carrier.
fn mobiles(mut settings: Settings, order: RingOrder) -> Centre {
    settings.signer = Some(Arc::new(Chained));
    settings.pbx.signed = true;
    let ring = Duration::from_secs(10);
    let group = RingGroup { members: addresses(&MOBILES), order, ring, fallback: None };
    let services =
        Services { groups: vec![("500", group)], address_group: 1, ..Services::default() };
    Centre::begin_with(settings, services)
}

#[track_caller]
fn invite_for(c: &Centre, member: &str) -> Message {
    let is_its = |it: &Message| {
        it.method() == Some(&Method::Invite) && it.request_uri_str().contains(member)
    };
    let found = received(&c.h.w, Who::A).into_iter().rfind(is_its);
    found.unwrap_or_else(|| panic!("{member} is not called\n{}", c.h.w.ladder))
}

/// Both members ring and refuse. Returns their INVITEs.
fn refuse_all(c: &mut Centre, is_moved: bool) -> [Message; 2] {
    MOBILES.map(|member| {
        let invite = invite_for(c, member);
        c.h.w.answer(Who::A, &invite, 180, "b", "");
        if is_moved {
            c.moves();
        }
        c.h.w.answer(Who::A, &invite, 486, "b", "");
        c.settle();
        invite
    })
}

#[test]
fn the_other_members_ring_on_after_a_block_and_the_caller_learns_of_it_if_none_answers() {
    for order in ORDERS {
        for (statuses, is_moved) in
            [([603, 486], false), ([486, 603], false), ([486, 603], true), ([603, 200], false)]
        {
            let mut c = mobiles(hoster(), order);
            let caller = c.caller("500");
            for (member, status) in MOBILES.into_iter().zip(statuses) {
                let invite = invite_for(&c, member);
                c.h.w.answer(Who::A, &invite, 180, "b", "");
                if is_moved {
                    c.moves();
                }
                match status {
                    603 => blocks(&mut c.h.w, Who::A, &invite, "Network Blocked"),
                    200 => c.h.w.answer(Who::A, &invite, 200, "b", &sdp(SDP_B)),
                    _ => c.h.w.answer(Who::A, &invite, status, "b", ""),
                }
                c.settle();
            }
            if statuses.contains(&200) {
                assert!(c.partner(&caller).is_some());
            } else {
                assert_blocked(&c.h.w);
            }
        }
    }
}

#[test]
fn rfc8946_each_member_gets_the_received_signature_and_a_div_of_its_own() {
    let theirs = token_for("4930111500", 'A', "theirs", "other");
    for order in ORDERS {
        for is_moved in [false, true] {
            let mut c = mobiles(hoster(), order);
            c.h.carrier_dials("sip:+4930111500@10.0.0.9", &format!("Identity: {theirs}\n"));
            c.settle();
            for (invite, member) in refuse_all(&mut c, is_moved).iter().zip(MOBILES) {
                let diversion = format!("div 4930111500 {}", member.trim_start_matches('+'));
                assert_eq!(identities(invite), [&*theirs, &*diversion], "{order:?} {is_moved}");
            }
            c.wait_s(40);
            let identity = recorded(&c.h.w);
            assert_eq!(identity.received, Signature::of_caller([&*theirs]));
            assert_eq!(identity.sent, identity.received);
        }
    }
}

#[test]
fn each_member_gets_the_attestation_that_the_caller_has_earned() {
    for order in ORDERS {
        for (own, level, is_moved) in
            [("+4989555", 'A', false), ("+4989555", 'A', true), ("+4989666", 'B', true)]
        {
            let mut settings = hoster();
            settings.pbx.attestation = AttestationPolicy::ByOwnership;
            settings.pbx.callers = Some(Arc::new(numbers(&[own])));
            // The carrier sees the caller in From, and not the group in P-Asserted-Identity.
            settings.pbx.trusted = false;
            let mut c = mobiles(settings, order);
            c.caller("500");
            let [first, second] = refuse_all(&mut c, is_moved).map(|invite| signature_in(&invite));
            assert_eq!((first.attestation, &first), (Some(level), &second), "{order:?} {is_moved}");
            c.wait_s(40);
            assert_eq!(recorded(&c.h.w).sent, Some(second));
        }
    }
}
