//! A target's `603 Network Blocked` (ATIS-1000099).

use super::basic::*;
use super::world::*;
use crate::routing::Announcements;
use crate::sip::{HeaderName, Message};

pub(super) const REASON: &str =
    "SIP;cause=603;text=\"v=analytics1;url=https://example.com/r\";location=RLN";

/// A peer answers 603 with a phrase and the Reason header of a block.
pub(super) fn blocks(w: &mut World, who: Who, invite: &Message, phrase: &str) {
    let text = response_text(who, invite, 603, "b", &format!("Reason: {REASON}\n"));
    w.says(who, &text.replace("Decline", phrase));
}

/// A call that B answers so, although the trunk fails over after a 603 and A has an announcement.
fn blocked_with(phrase: &str) -> World {
    let mut settings = Settings::new();
    settings.one.failover.codes.push(603);
    settings.pbx.audio.announce = Announcements { by_status: vec![], other: Some("sorry".into()) };
    let mut w = settings.begin();
    w.a_invites(&sdp(SDP_A));
    let invite = w.expect(Who::B, "INVITE");
    blocks(&mut w, Who::B, &invite, phrase);
    w
}

#[test]
fn the_caller_gets_the_phrase_and_the_reason_at_once_and_no_other_target_is_tried() {
    for phrase in ["Network Blocked", "network blocked"] {
        let mut w = blocked_with(phrase);
        let response = w.expect(Who::A, "603 Network Blocked\r\n");
        assert_eq!(response.header(HeaderName::Reason), Some(REASON));
        w.nothing(Who::C);
        w.assert_clean();
        assert_eq!(w.cdrs[0].reason, "Network Blocked");
        assert_eq!(w.cdrs[0].attempts[0].failure().unwrap(), "answered 603 Network Blocked");
    }
}

#[test]
fn any_other_phrase_is_an_ordinary_603() {
    let mut w = blocked_with("Network Blocked by sbc7.carrier.example");
    let invite = w.expect(Who::C, "INVITE");
    // A block by the next target is the better answer.
    blocks(&mut w, Who::C, &invite, "Network Blocked");
    w.expect(Who::A, "603 Network Blocked\r\n");
}
