//! Preconditions (RFC 3312, RFC 4032) between legs that have them, and for one that does not.

use std::time::Duration;

use super::audio::*;
use super::negotiation::take_over;
use super::session::hang_up;
use super::world::*;
use crate::routing::PreconditionMode;
use crate::sip::{HeaderName, Message};

const REQUIRED: &str = "Require: precondition\nSupported: 100rel\nAllow: INVITE, UPDATE, PRACK\n";
const RELIABLE: &str = "Require: 100rel, precondition\nRSeq: 7\nAllow: INVITE, UPDATE, PRACK\n";

/// The SDP of a mobile phone, with the current status of both ends.
fn mobile(who: Who, local: &str, remote: &str) -> String {
    let lines = format!(
        "a=curr:qos local {local}\na=curr:qos remote {remote}\n\
         a=des:qos mandatory local sendrecv\na=des:qos optional remote sendrecv\n"
    );
    audio(who, "8", &lines)
}

pub(super) fn unreserved() -> String {
    format!("{REQUIRED}{}", mobile(Who::A, "none", "none"))
}

/// The `a=curr` and `a=conf` lines of a message.
fn status(message: &Message) -> String {
    let body = body(message);
    let lines = body.lines().filter(|l| l.starts_with("a=curr:") || l.starts_with("a=conf:"));
    lines.map(|line| line[2..].replace(":qos", "")).collect::<Vec<_>>().join(", ")
}

fn requires(message: &Message) -> bool {
    message.lists(HeaderName::Require, "precondition")
}

fn with_mode(mode: PreconditionMode) -> Settings {
    let mut settings = Settings::new();
    settings.one.preconditions = mode;
    settings
}

/// The caller gets the SBC's own answer and acknowledges it.
fn own_answer(w: &mut World) -> Message {
    let early = w.expect(Who::A, "183");
    assert!(requires(&early) && early.lists(HeaderName::Allow, "UPDATE"));
    assert_eq!(status(&early), "curr local sendrecv, curr remote none, conf remote sendrecv");
    w.a_sends(&early, "PRACK", 102, "RAck: 1 101 INVITE\n");
    w.expect(Who::A, "200");
    w.nothing(Who::B);
    early
}

#[test]
fn preconditions_cross_between_two_mobile_networks_also_after_a_takeover() {
    let early_records = || {
        let mut settings = Settings::new();
        settings.calls.early_records = true;
        settings
    };
    let mut w = early_records().begin();
    let invite = w.a_calls(&unreserved());
    assert!(requires(&invite) && invite.lists(HeaderName::Supported, "100rel"));
    assert_eq!(status(&invite), "curr local none, curr remote none");
    w.answer(Who::B, &invite, 183, "b", &format!("{RELIABLE}{}", mobile(Who::B, "none", "none")));
    let early = w.expect(Who::A, "183");
    assert!(requires(&early));
    assert_eq!(status(&early), "curr local none, curr remote none");
    w.a_sends(&early, "PRACK", 102, "RAck: 1 101 INVITE\n");
    let prack = w.expect(Who::B, "PRACK");
    w.answer(Who::B, &prack, 200, "", "");
    w.expect(Who::A, "200");

    let mut w = take_over(early_records(), w.records.last().unwrap());
    w.a_sends(&early, "UPDATE", 103, &format!("{REQUIRED}{}", mobile(Who::A, "sendrecv", "none")));
    let update = w.expect(Who::B, "UPDATE");
    assert_eq!(status(&update), "curr local sendrecv, curr remote none");
    w.answer(Who::B, &update, 200, "", &mobile(Who::B, "sendrecv", "sendrecv"));
    assert_eq!(status(&w.expect(Who::A, "200")), "curr local sendrecv, curr remote sendrecv");
}

#[test]
fn the_callees_update_crosses_after_one_of_the_caller_that_lacks_100rel() {
    let mut w = World::new();
    let invite = w.a_calls(&unreserved());
    w.answer(Who::B, &invite, 183, "b", &format!("{RELIABLE}{}", mobile(Who::B, "none", "none")));
    let early = w.expect(Who::A, "183");
    w.a_sends(&early, "PRACK", 102, "RAck: 1 101 INVITE\n");
    let prack = w.expect(Who::B, "PRACK");
    w.answer(Who::B, &prack, 200, "", "");
    w.expect(Who::A, "200");
    w.a_sends(&early, "UPDATE", 103, &mobile(Who::A, "sendrecv", "none"));
    let update = w.expect(Who::B, "UPDATE");
    w.answer(Who::B, &update, 200, "", &mobile(Who::B, "none", "sendrecv"));
    w.expect(Who::A, "200");
    w.b_sends(&invite, "b", "UPDATE", 1, &mobile(Who::B, "sendrecv", "sendrecv"));
    assert_eq!(status(&w.expect(Who::A, "UPDATE")), "curr local sendrecv, curr remote sendrecv");
}

#[test]
fn a_target_without_preconditions_rings_only_when_the_caller_has_reserved() {
    for mode in [PreconditionMode::Pass, PreconditionMode::Never] {
        let mut w = with_mode(mode).begin();
        w.a_invites(&unreserved());
        if mode == PreconditionMode::Pass {
            let refused = w.expect(Who::B, "INVITE");
            w.answer(Who::B, &refused, 420, "b", "Unsupported: precondition\n");
            w.expect(Who::B, "ACK");
        }
        let early = own_answer(&mut w);
        // One direction is not enough.
        w.a_sends(&early, "UPDATE", 103, &mobile(Who::A, "send", "sendrecv"));
        assert!(status(&w.expect(Who::A, "200")).ends_with("remote recv, conf remote send"));
        w.nothing(Who::B);
        w.a_sends(&early, "UPDATE", 104, &mobile(Who::A, "sendrecv", "sendrecv"));
        assert_eq!(status(&w.expect(Who::A, "200")), "curr local sendrecv, curr remote sendrecv");

        let invite = w.expect(Who::B, "INVITE");
        assert!(!String::from_utf8_lossy(invite.as_bytes()).contains("precondition"));
        assert!(!body(&invite).contains("qos"));
        let call = answer(&mut w, invite, &audio(Who::B, "8", ""));
        assert_ne!(call.ok.to_tag(), early.to_tag());
        assert_eq!(status(&call.ok), "curr local sendrecv, curr remote sendrecv");

        // The next node goes on writing them for the callee, and removing them for it.
        let mut w = take_over(with_mode(mode), w.records.last().unwrap());
        let offer = mobile(Who::A, "sendrecv", "sendrecv").replace("40000", "40002");
        w.a_sends(&call.ok, "INVITE", 110, &offer);
        let again = w.expect(Who::B, "INVITE");
        assert_eq!(status(&again), "");
        w.answer(Who::B, &again, 200, "", &audio(Who::B, "8", ""));
        assert_eq!(status(&w.expect(Who::A, "200")), "curr local sendrecv, curr remote sendrecv");
    }
}

#[test]
fn an_offer_that_was_inactive_for_its_reservation_is_active_for_each_target() {
    let mut settings = with_mode(PreconditionMode::Never);
    settings.two.preconditions = PreconditionMode::Never;
    let mut w = settings.begin();
    w.a_invites(&format!("P-Early-Media: supported\n{}a=inactive\n", unreserved()));
    let early = own_answer(&mut w);
    assert!(body(&early).contains("a=inactive") && !early.has(HeaderName::PEarlyMedia));
    w.a_sends(&early, "UPDATE", 103, &mobile(Who::A, "sendrecv", "sendrecv"));
    w.expect(Who::A, "200");
    let first = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &first, 503, "b", "");
    let second = w.expect(Who::C, "INVITE");
    assert!([&first, &second].iter().all(|invite| body(invite).contains("a=sendrecv")));
    w.answer(Who::C, &second, 200, "c", &audio(Who::B, "8", ""));
    assert!(!body(&w.expect(Who::A, "200")).contains("a=inactive"));
    let caller = w.anchor.side(0, crate::media::Side::A).remote.unwrap();
    assert!(caller.sends && caller.receives);
}

#[test]
fn a_reservation_that_another_target_has_seen_counts_for_one_that_refuses_preconditions() {
    let mut w = World::new();
    let first = w.a_calls(&format!("{}a=inactive\n", unreserved()));
    let waiting = format!("{RELIABLE}{}a=inactive\n", mobile(Who::B, "none", "none"));
    w.answer(Who::B, &first, 183, "b", &waiting);
    let early = w.expect(Who::A, "183");
    w.a_sends(&early, "PRACK", 102, "RAck: 1 101 INVITE\n");
    let prack = w.expect(Who::B, "PRACK");
    w.answer(Who::B, &prack, 200, "", "");
    w.expect(Who::A, "200");
    w.a_sends(&early, "UPDATE", 103, &mobile(Who::A, "sendrecv", "none"));
    let update = w.expect(Who::B, "UPDATE");
    w.answer(Who::B, &update, 200, "", &mobile(Who::B, "sendrecv", "sendrecv"));
    w.expect(Who::A, "200");

    w.answer(Who::B, &first, 503, "b", "");
    let refused = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &refused, 420, "c", "Unsupported: precondition\n");
    w.expect(Who::C, "ACK");
    assert!(body(&w.expect(Who::C, "INVITE")).contains("a=sendrecv"));
}

#[test]
fn a_caller_may_report_its_reservation_in_the_prack_or_in_the_invite() {
    let mut w = with_mode(PreconditionMode::Never).begin();
    w.a_invites(&unreserved());
    let early = w.expect(Who::A, "183");
    let offer = mobile(Who::A, "sendrecv", "sendrecv");
    w.a_sends(&early, "PRACK", 102, &format!("RAck: 1 101 INVITE\n{offer}"));
    assert_eq!(status(&w.expect(Who::A, "200")), "curr local sendrecv, curr remote sendrecv");
    w.expect(Who::B, "INVITE");

    let mut w = with_mode(PreconditionMode::Never).begin();
    let invite = w.a_calls(&format!("{REQUIRED}{}", mobile(Who::A, "sendrecv", "none")));
    let call = answer(&mut w, invite, &audio(Who::B, "8", ""));
    assert_eq!(status(&call.ok), "curr local sendrecv, curr remote sendrecv");
    hang_up(&mut w, &call);
}

#[test]
fn a_busy_target_is_reported_as_busy_after_its_420() {
    let mut w = World::new();
    let invite = w.a_calls(&format!("{REQUIRED}{}", mobile(Who::A, "sendrecv", "none")));
    w.answer(Who::B, &invite, 420, "b", "Unsupported: precondition\n");
    w.expect(Who::B, "ACK");
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 486, "b", "");
    w.expect(Who::A, "486");
}

#[test]
fn rfc3312_8_preconditions_that_are_not_met_or_not_known_get_580() {
    let mut w = with_mode(PreconditionMode::Never).begin();
    w.a_invites(&unreserved());
    own_answer(&mut w);
    w.advance(Duration::from_secs(20));
    w.expect(Who::A, "580");
    w.nothing(Who::B);
    w.nothing(Who::C);
    w.assert_clean();

    let unknown = unreserved().replace("des:qos mandatory", "des:sec mandatory");
    let unreliable = unreserved().replace("Supported: 100rel\n", "");
    for invite in [unknown, unreliable] {
        let mut w = with_mode(PreconditionMode::Never).begin();
        w.a_invites(&invite);
        w.expect(Who::A, "580");
        w.nothing(Who::B);
        w.assert_clean();
    }
}

#[test]
fn a_target_that_demands_preconditions_gets_those_of_the_sbc() {
    for mode in [PreconditionMode::Pass, PreconditionMode::Always] {
        let mut w = with_mode(mode).begin();
        let mut invite = w.a_calls(&audio(Who::A, "8", ""));
        if mode == PreconditionMode::Pass {
            assert_eq!(status(&invite), "");
            w.answer(Who::B, &invite, 421, "b", "Require: precondition\n");
            w.expect(Who::B, "ACK");
            invite = w.expect(Who::B, "INVITE");
        }
        assert!(invite.lists(HeaderName::Supported, "precondition"));
        assert_eq!(status(&invite), "curr local sendrecv, curr remote none");
        let sdp = mobile(Who::B, "none", "sendrecv");
        w.answer(Who::B, &invite, 183, "b", &format!("{RELIABLE}{sdp}"));
        w.expect(Who::B, "PRACK");
        let early = w.expect(Who::A, "183");
        assert!(!requires(&early) && !body(&early).contains("qos"));
        // The callee confirms its reservation, which the caller does not need to know.
        w.b_sends(&invite, "b", "UPDATE", 1, &mobile(Who::B, "sendrecv", "sendrecv"));
        assert_eq!(status(&w.expect(Who::B, "200")), "curr local sendrecv, curr remote sendrecv");
        w.nothing(Who::A);
    }
}
