//! The owner of a call that has passed several parties, and requests that no password has proved.

use std::sync::Arc;

use super::super::hoster::*;
use super::super::scripts::{Verdict, script};
use super::super::world::*;
use super::stage::{BOT, NUMBER, OTHER_NUMBER, REROUTED, Stage, settings};
use super::{Rule, Scenario};
use crate::consult::{Decision, Destination};
use crate::contract::{AdoptMode, Dial, Input, NotDialled, Refused};
use crate::media::{Latch, Side};
use crate::registrar::{User, UserSettings};
use crate::routing::{RejectCause, RouteMatch, RouteTarget, Translation};
use crate::script::Hook;
use crate::sip::Method;
use crate::user_id::UserId;

/// A user of `b.example` waits in the queue of `a.example`, whose agent is the bot.
fn behind_a_queue(rule: Option<Rule>) -> Stage {
    let mut s = Stage::with(Scenario::Offer, rule, BOT);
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
                s = s.successor();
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
    let mut s = Stage::new(Scenario::BotTransfer, Some(Rule::UserBarring));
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
        for node in [&s.successor(), &s] {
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
        let mut s = Stage::new(Scenario::Text, None);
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
        let mut s = Stage::new(Scenario::PassedTransfer, Some(Rule::UserBarring));
        let rest = format!("Refer-To: <tel:{NUMBER}>\n");
        phone.sends(&mut s.c.h.w, "REFER", "sip:+4989111@a.example", &rest);
        assert_eq!(s.is_reached(), is_sent, "{phone:?}\n{}", s.ladder());
        assert_eq!(last_status(&s.c.h.w, Who::B) == Some(403), !is_sent);
    }
}

#[test]
fn a_click_to_dial_for_a_locked_user_is_refused_at_once() {
    let mut s = Stage::new(Scenario::FirstCall, None);
    s.shut_out(A100.0, false);
    let dial = Dial { user: A100.0.into(), to: NUMBER.into() };
    assert_eq!(s.c.h.w.dial(&dial), Err(NotDialled::Locked));
}

#[test]
fn a_bot_obeys_a_barring_in_the_form_that_its_owner_dials_and_reaches_its_own_extensions() {
    let trunk_prefix = regex::Regex::new("^0").unwrap();
    for (number, is_reached) in [("089777", false), ("+1900555", false), ("7000", true)] {
        let mut settings = settings(Scenario::BotTransfer, NUMBER, None);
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
        let mut s = Stage::begin(settings, Scenario::BotTransfer, None, number);
        s.c.dials(A100, BOT);
        s.bot_answers();
        s.bot_transfers(number);
        assert_eq!(s.is_reached(), is_reached, "{number}\n{}", s.ladder());
    }
}

#[test]
fn the_lock_of_a_user_does_not_stop_another_that_shares_its_address() {
    let mut s = Stage::new(Scenario::Dial, None);
    s.shut_out(A100.0, false);
    let may_act = |s: &Stage| s.c.h.registrar.may_act(&UserId::new(A100.0), &Method::Invite);
    assert!(!may_act(&s));
    let desk = User { md5: Some("0".into()), aors: vec![A100.0.into()], ..User::default() };
    assert!(Arc::make_mut(&mut s.c.h.registrar.users).insert("desk@a.example", desk));
    assert!(may_act(&s));
}

#[test]
fn a_bot_obeys_the_trunk_of_the_user_that_has_forwarded_to_it_also_after_a_takeover() {
    for is_taken_over in [false, true] {
        let begin = |seed| {
            let mut settings = Settings { seed, ..settings(Scenario::BotTransfer, NUMBER, None) };
            // The routes of the first trunk have no barring.
            settings.registrar.as_mut().unwrap().trunks.insert(0, "pbx".into());
            let own = RouteMatch { trunks: vec!["one".into()], ..prefixes(&[NUMBER]) };
            settings.routes.insert(0, route(own, RouteTarget::Reject(403)));
            Stage::begin(settings, Scenario::BotTransfer, None, NUMBER)
        };
        let mut s = begin(1);
        s.c.h.causes(A100, Cause::Forward, &format!("sip:{BOT}"));
        s.settle();
        s.bot_answers();
        if is_taken_over {
            let record = Box::new(s.c.h.w.records.last().unwrap().clone());
            let seen = std::mem::take(&mut s.c.h.w.seen);
            s = begin(2);
            s.c.h.w.input(Input::Adopt { record, mode: AdoptMode::Address });
            s.settle();
            s.c.h.w.seen = seen;
        }
        s.bot_transfers(NUMBER);
        assert!(!s.is_reached(), "{}", s.ladder());
        s.bot_transfers(OTHER_NUMBER);
        assert!(s.c.h.carrier_got().is_some(), "{}", s.ladder());
    }
}

#[test]
fn each_number_of_a_reroute_meets_the_rules_and_follows_only_a_failure_that_fails_over() {
    let rules = [Rule::NumberLimit, Rule::Fraud, Rule::Credit].map(|rule| (Some(rule), 503, false));
    for (rule, status, is_reached) in
        [(None, 503, true), (None, 486, false)].into_iter().chain(rules)
    {
        let mut settings = settings(Scenario::Reroute, NUMBER, None);
        settings.script = Some(script(|hook, scene, _| {
            let target =
                |called| Destination { to: "pbx".into(), called, ..Destination::default() };
            Verdict::Go(match (hook, scene.failure) {
                (Hook::Failure, Some(REROUTED)) => {
                    Decision::Route(vec![target(None), target(Some(NUMBER.into()))])
                }
                _ => Decision::None,
            })
        }));
        let mut s = Stage::begin(settings, Scenario::Reroute, rule, NUMBER);
        s.c.dials(A100, OTHER_NUMBER);
        s.arm();
        for status in [REROUTED, status] {
            s.settle();
            let invite = received(&s.c.h.w, Who::A).into_iter();
            let invite = invite.rev().find(|it| it.method() == Some(&Method::Invite)).unwrap();
            assert!(invite.request_uri_str().contains(OTHER_NUMBER), "{}", s.ladder());
            s.c.h.w.answer(Who::A, &invite, status, "far", "");
        }
        s.settle();
        assert_eq!(s.is_reached(), is_reached, "{rule:?} {status}\n{}", s.ladder());
    }
}

#[test]
fn a_route_for_users_takes_the_transfer_of_a_bot_to_an_extension_of_the_tenant() {
    let mut settings = settings(Scenario::BotTransfer, "101", None);
    settings.routes = vec![
        route(prefixes(&[BOT]), to("two")),
        route(RouteMatch { for_users: true, ..RouteMatch::default() }, to("one")),
    ];
    let mut s = Stage::begin(settings, Scenario::BotTransfer, None, "101");
    s.c.dials(A100, BOT);
    s.bot_answers();
    s.bot_transfers("101");
    assert!(A101.got(&s.c.h.w).is_some(), "{}", s.ladder());
}

#[test]
fn the_cdr_of_a_call_that_is_not_sent_on_names_the_barring_or_the_limit() {
    use Scenario::{BotTransfer, Forward, Member, Offer, PhoneRedirect, Reroute, Transfer};
    for way in [Forward, PhoneRedirect, Member, Offer, Transfer, BotTransfer, Reroute] {
        for (rule, cause) in
            [(Rule::UserBarring, RejectCause::Blocked), (Rule::NumberLimit, RejectCause::MaxCalls)]
        {
            if (way, rule) == (Reroute, Rule::UserBarring) {
                continue;
            }
            let s = Stage::played(way, Some(rule));
            let cdr = s.c.h.w.cdrs.iter().find(|cdr| cdr.refused.is_some());
            let cdr = cdr.unwrap_or_else(|| panic!("{way:?} {rule:?}\n{}", s.ladder()));
            let Refused { cause: found, about } = cdr.refused.as_ref().unwrap();
            assert_eq!(*found, cause, "{way:?}");
            assert!(about.route.is_some() || about.limit.is_some(), "{way:?}: {about:?}");
            assert!(format!("{} {about}", cdr.dialled).contains(NUMBER), "{way:?}: {cdr:?}");
        }
    }
}

#[test]
fn only_the_cdr_of_such_a_call_says_that_its_caller_is_withheld_or_that_it_has_left_its_tenant() {
    for (headers, to, phone, expected) in [
        ("", "+4930111101", A101, (false, false)),
        ("Privacy: id\n", "101", A101, (true, false)),
        ("", "+4940222101", B101, (false, true)),
    ] {
        let mut s = Stage::new(Scenario::Forward, Some(Rule::Cdr));
        s.c.h.set(A100, UserSettings { always: Some(to.into()), ..Default::default() });
        s.c.h.carrier_calls(A100, headers);
        s.settle();
        s.c.responds(phone, 200);
        let record = s.c.h.w.records.last().unwrap().billing.clone();
        s.wait_s(7);
        for billing in [&record, &s.c.h.w.cdrs.last().unwrap().billing] {
            assert_eq!((billing.is_withheld, billing.has_left_tenant), expected, "{to}");
        }
    }
}
