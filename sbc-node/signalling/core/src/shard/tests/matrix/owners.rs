//! The owner of a call that has passed several parties, and requests that no password has proved.

use std::sync::Arc;

use super::super::hoster::*;
use super::super::world::*;
use super::Rule;
use super::stage::{BOT, EMERGENCY, NUMBER, Stage, settings};
use crate::b2bua::Initiation;
use crate::media::{Latch, Side};
use crate::registrar::User;
use crate::routing::{RouteMatch, RouteTarget, Translation};
use crate::sip::Method;
use crate::user_id::UserId;

/// A user of `b.example` waits in the queue of `a.example`, whose agent is the bot.
fn behind_a_queue(rule: Option<Rule>) -> Stage {
    let mut s = Stage::with(Initiation::Offer, rule, BOT);
    s.c.dials(B100, "+4930111600");
    s.wait_s(1);
    s
}

#[test]
fn a_bot_behind_a_queue_transfers_in_the_tenant_of_the_queue_also_after_a_takeover() {
    for (to, is_reached) in [("101", true), ("101@a.example", true), ("101@b.example", false)] {
        for is_taken_over in [false, true] {
            let mut s = behind_a_queue(None);
            s.bot_answers();
            if is_taken_over {
                let seen = std::mem::take(&mut s.c.h.w.seen);
                s = s.heir();
                s.c.h.w.seen = seen;
            }
            s.bot_transfers(to);
            let w = &s.c.h.w;
            assert_eq!(A101.got(w).is_some(), is_reached, "{to}\n{}", w.ladder);
            assert!(B101.got(w).is_none(), "{to}");
        }
    }
}

#[test]
fn a_call_keeps_its_owner_from_bot_to_bot() {
    let mut s = Stage::new(Initiation::BotTransfer, Some(Rule::UserBarring));
    s.c.dials(A100, BOT);
    for _ in 0..2 {
        s.bot_answers();
        s.bot_transfers(BOT);
    }
    s.bot_answers();
    s.bot_transfers(NUMBER);
    assert!(!s.is_reached(), "{}", s.ladder());
    s.bot_transfers("101");
    assert!(A101.got(&s.c.h.w).is_some(), "{}", s.ladder());
}

#[test]
fn the_relay_knows_a_queue_and_a_bot_as_inside_the_process_also_after_a_takeover() {
    for is_answered in [false, true] {
        let mut s = behind_a_queue(None);
        if is_answered {
            s.bot_answers();
        }
        for node in [&s.heir(), &s] {
            let session = node.up().unwrap().media.unwrap();
            let latch =
                |side| node.c.h.w.anchor.port((session, 0, side)).unwrap().remote.unwrap().latch;
            assert_eq!(Side::BOTH.map(|side| latch(side) == Latch::Internal), [false, true]);
        }
    }
}

#[test]
fn a_locked_user_sends_nothing_by_a_method_that_is_not_challenged() {
    for (phone, is_sent) in [(A100, false), (A101, true), (Phone("guest@a.example"), true)] {
        let mut s = Stage::new(Initiation::Text, None);
        Arc::make_mut(&mut s.c.h.registrar.policy).auth.as_mut().unwrap().open =
            vec![Method::Message];
        s.shut_out(A100.0, false);
        phone.sends(
            &mut s.c.h.w,
            "MESSAGE",
            &format!("tel:{NUMBER}"),
            "Content-Type: text/plain\n\nhi",
        );
        assert_eq!(s.is_reached(), is_sent, "{phone:?}\n{}", s.ladder());
    }
}

#[test]
fn a_refer_outside_dialogs_names_no_barred_number() {
    for (phone, is_sent) in [(A100, false), (A101, true)] {
        let mut s = Stage::new(Initiation::PassedTransfer, Some(Rule::UserBarring));
        let rest = format!("Refer-To: <tel:{NUMBER}>\n");
        phone.sends(&mut s.c.h.w, "REFER", "sip:+4989111@a.example", &rest);
        assert_eq!(s.is_reached(), is_sent, "{phone:?}\n{}", s.ladder());
        assert_eq!(last_status(&s.c.h.w, Who::B) == Some(403), !is_sent);
    }
}

#[test]
fn no_lock_keeps_a_bot_from_transferring_to_an_emergency_number() {
    let mut s = Stage::new(Initiation::BotTransfer, None);
    s.c.dials(A100, BOT);
    s.bot_answers();
    s.shut_out(A100.0, false);
    s.bot_transfers(EMERGENCY);
    assert!(s.c.h.carrier_got().is_some(), "{}", s.ladder());
}

#[test]
fn a_bot_obeys_a_barring_in_the_form_that_its_owner_dials_and_reaches_its_own_extensions() {
    let trunk_prefix = regex::Regex::new("^0").unwrap();
    for (number, is_reached) in [("089777", false), ("+1900555", false), ("7000", true)] {
        let mut settings = settings(Initiation::BotTransfer, NUMBER, None);
        let pattern = trunk_prefix.clone();
        let national = Translation { fields: vec![], pattern, when: vec![], replace: "+49".into() };
        settings.one.translate_in = vec![national];
        settings.routes = vec![
            route(prefixes(&[BOT]), to("two")),
            route(RouteMatch { trunks: vec!["two".into()], ..RouteMatch::default() }, to("pbx")),
            route(prefixes(&[NUMBER]), RouteTarget::Reject(403)),
            route(prefixes(&["+49"]), to("pbx")),
            route(RouteMatch::default(), RouteTarget::Reject(403)),
        ];
        let mut s = Stage::begin(settings, Initiation::BotTransfer, None, number);
        s.c.dials(A100, BOT);
        s.bot_answers();
        s.bot_transfers(number);
        assert_eq!(s.is_reached(), is_reached, "{number}\n{}", s.ladder());
    }
}

#[test]
fn the_lock_of_a_user_does_not_stop_another_that_shares_its_address() {
    let mut s = Stage::new(Initiation::Dial, None);
    s.shut_out(A100.0, false);
    let may_act = |s: &Stage| s.c.h.registrar.may_act(&UserId::new(A100.0), &Method::Invite);
    assert!(!may_act(&s));
    let desk = User { md5: Some("0".into()), aors: vec![A100.0.into()], ..User::default() };
    assert!(Arc::make_mut(&mut s.c.h.registrar.users).insert("desk@a.example", desk));
    assert!(may_act(&s));
}
