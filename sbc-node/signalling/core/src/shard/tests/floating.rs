//! Calls at floating addresses, of which other nodes hold some.

use super::basic::{SDP_A, SDP_B, invite_text, sdp, set_up};
use super::world::*;
use crate::contract::{EndCause, EndedBy, Input};
use crate::media::MediaId;
use crate::net::{Flow, Transport};

#[test]
fn a_call_follows_the_address_that_the_caller_knows() {
    // The call follows leg B's address only if the address of leg A does not float.
    for (groups, followed) in [([1, 2], 1), ([0, 2], 2), ([3, 0], 3), ([0, 0], 0)] {
        let mut w = Settings { groups, ..Settings::new() }.begin();
        set_up(&mut w, "", "");
        assert_eq!(w.records[0].group(), followed, "{groups:?}");
    }
}

#[test]
fn no_call_gets_a_media_address_of_another_node() {
    let w = Settings { groups: [1, 2], ..Settings::new() };
    w.elsewhere.set(vec![2]);
    let mut w = w.begin();
    w.a_invites(&sdp(SDP_A));
    w.expect(Who::A, "500");
    assert!(w.all(Who::B).is_empty(), "{}", w.ladder);
}

/// Both sides have an address of group 1 and one of group 2.
fn two_groups() -> Settings {
    Settings { groups: [1, 1], second_group: true, ..Settings::new() }
}

#[test]
fn the_callee_is_reached_from_the_group_of_the_caller() {
    for (group, theirs) in [(1, "198.51.100.9"), (2, "198.51.100.10")] {
        let settings = two_groups();
        // The other group may be on another node.
        settings.elsewhere.set(vec![3 - group]);
        let mut w = settings.begin();
        let invite = wire_form(&invite_text(&mut w, &sdp(SDP_A)));
        let local = if group == 1 { "10.0.0.9:5060" } else { "10.0.0.10:5060" };
        let flow = Flow { local: local.parse().unwrap(), ..Who::A.flow() };
        w.input(Input::Message { flow, data: invite.into() });
        let invite = w.expect(Who::B, "INVITE");
        assert_eq!(w.sent_from.map(|from| from.ip().to_string()).as_deref(), Some(theirs));
        w.answer(Who::B, &invite, 200, "bobtag", &sdp(SDP_B));
        w.expect(Who::A, "200");
        assert_eq!(w.records[0].group(), group);
        assert_eq!([w.records[0].a.group, w.records[0].b.group], [group, group]);
    }
}

#[test]
fn requests_without_a_call_leave_from_an_address_of_this_node() {
    let settings = two_groups();
    settings.elsewhere.set(vec![1]);
    let config = settings.config(std::time::Instant::now());
    let target = crate::net::Target::new(Transport::Udp, Who::B.addr());
    let listener = config.interfaces[1].listener_for(&target).unwrap();
    assert_eq!(listener.local.ip().to_string(), "198.51.100.10");
    settings.elsewhere.set(vec![1, 2]);
    let listener = config.interfaces[1].listener_for(&target).unwrap();
    assert_eq!(listener.local.ip().to_string(), "198.51.100.9", "the other node sends it");
}

/// A call of group 1, and a function that says whether the cloud fails to deliver that group.
fn call_in_a_cloud(headers: &str) -> (World, impl Fn(&World, bool) + use<>) {
    let settings = Settings { groups: [1, 1], ..Settings::new() };
    let elsewhere = settings.elsewhere.clone();
    let mut w = settings.begin();
    set_up(&mut w, headers, "");
    let set = move |w: &World, is_undelivered: bool| {
        elsewhere.set_undelivered(w.now, is_undelivered.then_some(1).into_iter().collect());
    };
    (w, set)
}

#[test]
fn no_media_timeout_ends_a_call_in_the_first_minutes_without_the_cloud() {
    for (is_still_undelivered, later_ms) in [(false, 3_000), (true, 240_000)] {
        let (mut w, set_undelivered) = call_in_a_cloud("");
        let session = MediaId(w.records[0].id.0);
        set_undelivered(&w, true);
        w.ms(60_000);
        w.input(Input::MediaTimeout { session });
        set_undelivered(&w, is_still_undelivered);
        w.input(Input::MediaTimeout { session });
        w.nothing(Who::A);
        w.ms(later_ms);
        w.input(Input::MediaTimeout { session });
        w.expect(Who::A, "BYE");
    }
}

#[test]
fn a_refresh_that_the_cloud_has_dropped_is_repeated() {
    let (mut w, set_undelivered) = call_in_a_cloud("");
    w.ms(899_000);
    set_undelivered(&w, true);
    w.ms(60_000);
    set_undelivered(&w, false);
    w.ms(20_000);
    assert!(w.all(Who::A).iter().all(|message| message.as_bytes().starts_with(b"INVITE")));
    w.until(Who::A);
    w.expect(Who::A, "INVITE");
    assert!(w.cdrs.is_empty(), "{}", w.ladder);
}

#[test]
fn a_peer_gets_time_for_its_refresh_once_the_cloud_delivers() {
    let (mut w, set_undelivered) =
        call_in_a_cloud("Supported: timer\nSession-Expires: 90;refresher=uac\n");
    w.ms(40_000);
    set_undelivered(&w, true);
    w.ms(60_000);
    set_undelivered(&w, false);
    w.ms(30_000);
    w.nothing(Who::A);
    w.ms(60_000);
    assert_eq!(w.cdrs[0].ended_by, EndedBy::Sbc(EndCause::SessionExpired));
}
