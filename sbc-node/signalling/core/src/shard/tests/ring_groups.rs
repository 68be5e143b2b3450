//! Ring groups and pickup groups.

use std::time::Duration;

use sbc_queue_types::{RingGroup, RingOrder};

use super::basic::{SDP_B, sdp};
use super::centre::*;
use super::hoster::*;
use super::world::*;
use crate::consult::ServiceQuery;
use crate::contract::{Command, GroupChange, HandOverRound, Input, ShardCore};
use crate::registrar::UserSettings;
use crate::sip::HeaderName;

const MOBILE: &str = "+4915112345";

/// Group 500, whose members ring for 10 s.
fn group(order: RingOrder, members: &[&str], fallback: Option<&str>) -> Centre {
    let (members, ring) = (addresses(members), Duration::from_secs(10));
    let group = RingGroup { members, order, ring, fallback: fallback.map(address) };
    Centre::begin(Services { groups: vec![("500", group)], ..Services::default() })
}

fn offers(c: &Centre) -> [usize; 3] {
    [A100, A101, A102].map(|phone| c.offers(phone))
}

#[test]
fn rfc3326_all_ring_at_once_and_the_others_learn_that_the_call_is_answered_elsewhere() {
    let mut c = group(RingOrder::All, &["100", "101", MOBILE], None);
    let caller = c.caller("500");
    let first = c.responds(A100, 180);
    c.responds(A101, 180);
    let mobile = c.h.carrier_got().unwrap();
    // A mobile network's announcement must not replace the ringback tone.
    c.h.w.answer(Who::A, &mobile, 183, "mobile", &sdp(SDP_B));
    assert_eq!([180, 183].map(|it| c.got(Who::A, &caller, &it.to_string()).len()), [1, 0]);
    c.takes(A101, &caller);
    for (who, invite) in [(Who::B, first), (Who::A, mobile)] {
        let cancel = c.got(who, invite.call_id().unwrap(), "CANCEL").pop().unwrap();
        assert!(cancel.header(HeaderName::Reason).unwrap().contains("cause=200"));
    }
    c.hangs_up(&caller);
    c.assert_empty();
}

#[test]
fn members_ring_in_turn_for_their_ring_time_and_then_the_fallback() {
    let mut c = group(RingOrder::Listed, &["101", "100"], Some("102"));
    let caller = c.caller("500");
    c.responds(A101, 180);
    c.wait_s(9);
    assert_eq!(offers(&c), [0, 1, 0]);
    c.wait_s(2);
    c.responds(A100, 180);
    assert_eq!(offers(&c), [1, 1, 0]);
    c.wait_s(10);
    c.responds(A102, 180);
    c.wait_s(15);
    c.takes(A102, &caller);
}

#[test]
fn a_call_that_moves_while_a_member_rings_goes_on_with_the_others_and_the_fallback() {
    let (members, ring) = (addresses(&["101", "100"]), Duration::from_secs(10));
    let group =
        RingGroup { members, order: RingOrder::Listed, ring, fallback: Some(address("102")) };
    let groups = vec![("500", group)];
    let mut c = Centre::begin(Services { groups, address_group: 1, ..Services::default() });
    let caller = c.caller("500");
    for (phone, before) in [(A101, [0, 1, 0]), (A100, [1, 1, 0])] {
        c.responds(phone, 180);
        c.wait_s(4);
        let w = &mut c.h.w;
        assert_eq!(w.core.hand_over(w.now, &mut w.anchor, &[1], HandOverRound::Last), 0);
        w.input(Input::Command(Command::Group { group: 1, change: GroupChange::Held }));
        c.wait_s(5);
        assert_eq!(offers(&c), before);
        c.wait_s(2);
    }
    c.responds(A102, 180);
    c.moves();
    c.takes(A102, &caller);
    c.hangs_up(&caller);
    c.assert_empty();
    let attempts = c.h.w.cdrs.last().unwrap().attempts.iter();
    let members = Vec::from_iter(attempts.map(|attempt| attempt.member.as_deref()));
    assert_eq!(members, ["101", "100", "102"].map(Some));
}

#[test]
fn each_member_may_still_have_its_early_dialogs_after_a_move() {
    let mut settings = hoster();
    settings.calls.max_forks = 1;
    let (members, ring) = (addresses(&["100", "101", "102"]), Duration::from_secs(10));
    let groups = vec![("500", RingGroup { members, order: RingOrder::All, ring, fallback: None })];
    let services = Services { groups, address_group: 1, ..Services::default() };
    let mut c = Centre::begin_with(settings, services);
    let caller = c.caller("500");
    c.responds(A100, 180);
    c.moves();
    c.responds(A101, 180);
    c.takes(A102, &caller);
}

#[test]
fn the_member_whose_last_call_is_longest_ago_rings_first() {
    let mut c = group(RingOrder::LongestIdle, &["100", "101", "102"], None);
    let own = c.caller("100");
    c.takes(A100, &own);
    c.hangs_up(&own);
    for phone in [A101, A102, A100, A101] {
        c.wait_s(1);
        let caller = c.caller("500");
        c.takes(phone, &caller);
        c.hangs_up(&caller);
    }
    assert_eq!(offers(&c), [2, 2, 1]);
    c.assert_empty();
}

#[test]
fn no_member_takes_the_call_away_from_the_others() {
    let forwards = UserSettings { always: Some(MOBILE.into()), ..UserSettings::default() };
    let rests = UserSettings { do_not_disturb: true, ..UserSettings::default() };
    for order in [RingOrder::All, RingOrder::Listed] {
        for (settings, status) in [
            (UserSettings::default(), Some(486)),
            (UserSettings::default(), Some(603)),
            (UserSettings::default(), Some(302)),
            (forwards.clone(), None),
            (rests.clone(), None),
        ] {
            let mut c = group(order, &["100", "103", "101"], None);
            c.h.set(A100, settings);
            let caller = c.caller("500");
            if let Some(status) = status {
                let (invite, contact) = (c.invite(A100), format!("Contact: <tel:{MOBILE}>\n"));
                c.h.w.answer(Who::B, &invite, status, "phone", &contact);
            }
            assert_eq!(c.offers(A100), usize::from(status.is_some()), "{order:?} {status:?}");
            c.takes(A101, &caller);
            assert!(c.h.carrier_got().is_none(), "{order:?} {status:?}");
        }
    }
}

#[test]
fn without_an_answer_and_a_fallback_the_call_is_refused() {
    let mut c = group(RingOrder::All, &["100", "101"], None);
    c.caller("500");
    c.responds(A100, 180);
    c.responds(A101, 180);
    c.wait_s(11);
    assert_eq!(last_status(&c.h.w, Who::A), Some(408), "{}", c.h.w.ladder);
    c.assert_empty();
}

#[test]
fn a_member_that_calls_its_group_does_not_ring() {
    let mut c = group(RingOrder::All, &["100", "101"], None);
    c.dials(A100, "500");
    assert_eq!(offers(&c), [0, 1, 0]);
}

#[test]
fn the_blf_of_a_group_blinks_and_its_call_can_be_picked_up() {
    let mut c = group(RingOrder::All, &["100", "101"], None);
    c.watches(A102, "500");
    assert!(!c.shows("early"));
    let caller = c.caller("500");
    c.responds(A101, 180);
    assert!(c.shows("early"));
    assert_eq!(c.dials(A102, "**500"), Some(200), "{}", c.h.w.ladder);
    assert!(c.partner(&caller).is_some() && !c.shows("early"));
}

#[test]
fn a_pickup_group_bounds_the_pickup_code() {
    for (members, status) in [
        (&["100", "101"][..], 200),
        (&["100", "102"], 404),
        (&["101", "102"], 404),
        (&["102"], 200),
    ] {
        let pickup_groups = vec![addresses(members)];
        let mut c = Centre::begin(Services { pickup_groups, ..Services::default() });
        c.caller("101");
        c.responds(A101, 180);
        c.dials(A100, "*8");
        c.wait_s(1);
        assert_eq!(A100.status(&c.h.w), Some(status), "{members:?}");
    }
}

#[test]
fn a_group_fulfils_the_preconditions_of_its_caller() {
    let mut c = group(RingOrder::All, &["100", "101"], None);
    let invite = super::basic::invite_text(&mut c.h.w, &super::preconditions::unreserved());
    c.h.w.says(Who::A, &invite.replace("+4930123", "+4930111500"));
    c.settle();
    assert_eq!((c.got(Who::A, "inside-call-1@10.0.0.1", "183").len(), offers(&c)), (1, [0; 3]));
}

#[test]
fn a_group_on_a_prepaid_trunk_pays_only_for_a_member_in_another_network() {
    let mut settings = hoster();
    settings.one.is_prepaid = true;
    let (members, ring) = (addresses(&["100", MOBILE]), Duration::from_secs(10));
    let groups =
        vec![("500", RingGroup { members, order: RingOrder::Listed, ring, fallback: None })];
    let mut c = Centre::begin_with(settings, Services { groups, ..Services::default() });
    c.caller("500");
    c.responds(A100, 180);
    assert!(c.h.w.service_queries.is_empty());
    c.wait_s(11);
    let Some((_, ServiceQuery::Credit(asked))) = c.h.w.service_queries.pop_front() else {
        panic!("no question")
    };
    assert_eq!(
        (asked.payer.user.as_ref().map(|user| user.aor()), &*asked.called),
        (Some("500@a.example"), MOBILE)
    );
    assert!(c.h.carrier_got().is_none());
}
