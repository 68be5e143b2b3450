//! A bot that belongs to a tenant calls and transfers like a phone of that tenant.

use super::super::basic::{SDP_B, sdp};
use super::super::centre::address;
use super::super::hoster::*;
use super::super::world::*;
use super::Scenario;
use super::stage::{BOT, NUMBER, SLOT, Stage, settings};
use crate::routing::{RouteMatch, RouteTarget};
use crate::sip::HeaderName;

/// The tenant `a.example` may not call +4989900.
fn with_bot_of(tenant: Option<&str>) -> Stage {
    let mut settings = settings(Scenario::BotTransfer, NUMBER, None);
    settings.two.bot_tenant = tenant.map(Into::into);
    let barred = RouteMatch { tenants: vec!["a.example".into()], ..prefixes(&["+4989900"]) };
    settings.routes.insert(0, route(barred, RouteTarget::Reject(403)));
    Stage::begin(settings, Scenario::BotTransfer, None, NUMBER)
}

fn bot_calls(s: &mut Stage, from: &str, uri: &str) {
    let branch = s.c.h.w.branch();
    s.gateway_says(&format!(
        "INVITE {uri} SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.2:5060;branch={branch}\nMax-Forwards: 70\n\
         From: <sip:{from}@192.0.2.2>;tag=bot\nTo: <{uri}>\nCall-ID: {branch}\nCSeq: 1 INVITE\n\
         Contact: <sip:bot@192.0.2.2>\n{}",
        sdp(SDP_B)
    ));
    s.settle();
}

fn ringing(s: &Stage) -> Vec<&'static str> {
    let phones = [A101, B101].into_iter().filter(|phone| phone.got(&s.c.h.w).is_some());
    phones.map(|phone| phone.0).collect()
}

#[test]
fn a_bot_reaches_other_tenants_only_by_their_public_numbers() {
    for (tenant, uri, wanted) in [
        (Some("a.example"), "sip:101@192.0.2.9", &[A101.0][..]),
        (Some("a.example"), "tel:101", &[A101.0]),
        (Some("a.example"), "sip:101@b.example", &[]),
        (Some("a.example"), "sip:300@b.example", &[]),
        (Some("a.example"), "sip:+4940222101@192.0.2.9", &[B101.0]),
        (None, "sip:101@b.example", &[B101.0]),
    ] {
        let mut s = with_bot_of(tenant);
        bot_calls(&mut s, BOT, uri);
        assert_eq!(ringing(&s), wanted, "{tenant:?} {uri}\n{}", s.ladder());
    }
}

#[test]
fn another_tenant_does_not_see_the_extension_of_a_bot() {
    for (from, shown) in [("100", "sip:anonymous@"), ("+4930111800", "sip:+4930111800@")] {
        let mut s = with_bot_of(Some("a.example"));
        bot_calls(&mut s, from, "sip:+4940222101@192.0.2.9");
        let invite = B101.got(&s.c.h.w).unwrap();
        assert!(invite.header(HeaderName::From).unwrap().contains(shown), "{}", s.ladder());
    }
}

#[test]
fn a_bot_obeys_the_barring_of_its_tenant() {
    for (tenant, is_barred) in [("a.example", true), ("b.example", false)] {
        let mut s = with_bot_of(Some(tenant));
        bot_calls(&mut s, BOT, "sip:+4989900123@192.0.2.9");
        assert_eq!(last_status(&s.c.h.w, Who::C) == Some(403), is_barred, "{}", s.ladder());
        assert_eq!(s.c.h.carrier_got().is_none(), is_barred, "{}", s.ladder());
    }
}

#[test]
fn a_bot_transfers_within_its_own_tenant_whoever_has_called_it() {
    for (to, wanted) in [("101", &[B101.0][..]), ("101@a.example", &[])] {
        let mut s = with_bot_of(Some("b.example"));
        s.c.dials(A100, BOT);
        s.settle();
        s.bot_answers();
        s.bot_transfers(to);
        assert_eq!(ringing(&s), wanted, "{to}\n{}", s.ladder());
    }
}

/// The bot answers a phone, and calls `to` for it. `mark` ends the gateway's Contact.
fn bot_calls_for_caller(s: &mut Stage, to: &str, mark: &str) {
    s.c.dials(A100, BOT);
    s.settle();
    s.bot_answers();
    bot_calls_beside(s, to, mark);
}

/// Sends the second INVITE for the bot's last call.
fn bot_calls_beside(s: &mut Stage, to: &str, mark: &str) {
    let (first, branch) = (s.bot_invite(), s.c.h.w.branch());
    s.gateway_says(&format!(
        "INVITE sip:{to}@192.0.2.9 SIP/2.0\nVia: SIP/2.0/UDP 192.0.2.2:5060;branch={branch}\n\
         Max-Forwards: 70\nFrom: <sip:102@192.0.2.2>;tag=dial\nTo: <sip:{to}@192.0.2.9>\n\
         Call-ID: {branch}\nCSeq: 1 INVITE\nContact: <sip:bot@192.0.2.2{mark}>\n\
         Target-Dialog: {};local-tag={};remote-tag=bot\n{}",
        first.call_id().unwrap(),
        first.from_tag(),
        sdp(SDP_B)
    ));
    s.settle();
}

#[test]
fn the_call_of_a_dial_names_the_bot_in_diversion_and_a_briefing_does_not() {
    for (mark, has_diversion) in [(";bridge=1", true), ("", false)] {
        let mut s = with_bot_of(None);
        bot_calls_for_caller(&mut s, NUMBER, mark);
        let invite = s.at_carrier().unwrap_or_else(|| panic!("{}", s.ladder()));
        let diversion = invite.header(HeaderName::Diversion);
        assert_eq!(diversion.is_some_and(|it| it.contains(BOT)), has_diversion, "{}", s.ladder());
    }
}

#[test]
fn a_dial_parks_its_call_in_a_slot_and_a_briefing_does_not() {
    for (mark, is_parked) in [(";bridge=1", true), ("", false)] {
        let settings = settings(Scenario::BotTransfer, NUMBER, None);
        let mut s = Stage::begin(settings, Scenario::Park, None, NUMBER);
        bot_calls_for_caller(&mut s, SLOT, mark);
        assert_eq!(s.has_call_with(Some(&address(SLOT)), None), is_parked, "{}", s.ladder());
    }
}

/// The From of the gateway is the extension 102 in each case, which `b.example` has too.
#[test]
fn the_target_of_a_dial_sees_the_caller_as_after_a_refer() {
    const OTHER_TENANT: &str = "+4940222101";
    for (caller, privacy, to, shown) in [
        (A100, "", NUMBER, "+4930111100"),
        (A100, "", OTHER_TENANT, "+4930111100"),
        (A102, "", OTHER_TENANT, "anonymous"),
        (A102, "", "101", "102"),
        (A100, "Privacy: id\n", "101", "anonymous"),
        (A100, "Privacy: id\n", NUMBER, "anonymous"),
    ] {
        let [referred, bridged] = [false, true].map(|is_bridged| {
            let mut s = with_bot_of(None);
            let rest = format!("{privacy}{}", sdp(SDP_B));
            caller.sends(&mut s.c.h.w, "INVITE", &format!("sip:{BOT}@a.example"), &rest);
            s.settle();
            s.bot_answers();
            if is_bridged {
                bot_calls_beside(&mut s, to, ";bridge=1");
            } else {
                s.bot_transfers(to);
            }
            let invite = s.at_carrier().or(A101.got(&s.c.h.w)).or(B101.got(&s.c.h.w));
            let invite = invite.unwrap_or_else(|| panic!("{}", s.ladder()));
            let from = invite.from().unwrap().uri().unwrap().user_decoded().into_owned();
            let headers = [HeaderName::PAssertedIdentity, HeaderName::Privacy];
            (from, headers.map(|name| invite.header(name).map(str::to_owned)))
        });
        assert_eq!(bridged, referred, "{caller:?} {privacy} {to}");
        assert_eq!(bridged.0, shown, "{caller:?} {privacy} {to}");
    }
}
