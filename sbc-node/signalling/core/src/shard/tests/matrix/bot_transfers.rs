//! The end of a bot's transfer that rings, and the two calls of a warm one.

use super::super::basic::{SDP_A, sdp};
use super::super::hoster::*;
use super::super::world::*;
use super::Scenario;
use super::stage::{BOT, NUMBER, Stage, settings};
use crate::contract::{CdrLeg, ShardCore};
use crate::sip::Message;
use crate::user_id::UserId;

fn with_bot() -> Stage {
    let mut s = Stage::new(Scenario::BotTransfer, None);
    s.c.dials(A100, BOT);
    s.settle();
    s.bot_answers();
    s
}

fn last_notify(s: &Stage) -> Message {
    s.c.got(Who::C, s.bot_invite().call_id().unwrap(), "NOTIFY").pop().unwrap()
}

#[test]
fn a_bot_learns_by_183_that_the_trunk_of_its_caller_has_a_ringback() {
    let mut settings = settings(Scenario::BotTransfer, NUMBER, None);
    settings.one.audio.ringback = Some("music".into());
    let mut s = Stage::begin(settings, Scenario::BotTransfer, None, NUMBER);
    s.c.dials(A100, BOT);
    s.settle();
    s.bot_answers();
    s.bot_transfers(NUMBER);
    s.carrier_responds(180, "").unwrap();
    assert!(last_notify(&s).body().starts_with(b"SIP/2.0 183"), "{}", s.ladder());
}

#[test]
fn a_bot_cancels_a_transfer_that_rings_and_keeps_its_caller() {
    let mut s = with_bot();
    let first = s.up().unwrap().id;
    s.bot_transfers(NUMBER);
    let invite = s.carrier_responds(180, "").unwrap();
    assert!(last_notify(&s).body().starts_with(b"SIP/2.0 180"), "{}", s.ladder());
    s.bot_requests("REFER", "Refer-To: <sip:192.0.2.9;method=CANCEL>\n");
    assert_eq!(s.c.got(Who::A, invite.call_id().unwrap(), "CANCEL").len(), 1, "{}", s.ladder());
    assert!(last_notify(&s).body().starts_with(b"SIP/2.0 487"), "{}", s.ladder());
    assert_eq!(s.up().unwrap().id, first);

    s.bot_transfers("101");
    assert!(A101.got(&s.c.h.w).is_some(), "{}", s.ladder());
}

#[test]
fn the_call_that_a_warm_transfer_makes_belongs_to_the_owner_of_the_first() {
    let mut s = with_bot();
    let first = s.up().unwrap().id;
    s.bot_briefs(NUMBER);
    s.carrier_responds(200, &sdp(SDP_A)).unwrap();
    let briefing = s.c.h.w.core.calls().find(|call| call.id != first).unwrap();
    let CdrLeg { call_id, local_tag, .. } = briefing.a.leg;
    let replaces = format!("{call_id}%3Bto-tag%3D{local_tag}%3Bfrom-tag%3Dbriefing");
    s.bot_requests("REFER", &format!("Refer-To: <sip:192.0.2.9?Replaces={replaces}>\n"));
    s.wait_s(1);

    let joined = s.up().unwrap();
    assert_eq!(joined.a.user.as_ref().map(UserId::aor), Some(A100.0), "{}", s.ladder());
    assert_eq!(&*joined.b.unwrap().leg.trunk, "pbx", "{}", s.ladder());
    let billing = &s.c.h.w.cdrs.iter().find(|cdr| cdr.call == briefing.id).unwrap().billing;
    assert_eq!((billing.user.as_deref(), billing.transfer_of), (Some(A100.0), Some(first)));
}

#[test]
fn nobody_is_briefed_for_a_call_that_has_ended() {
    let mut s = with_bot();
    s.bot_requests("BYE", "");
    s.bot_briefs(NUMBER);
    assert!(!s.is_reached(), "{}", s.ladder());
}
