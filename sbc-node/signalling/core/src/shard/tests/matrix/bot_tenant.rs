//! A bot that belongs to a tenant calls and transfers like a phone of that tenant.

use super::super::basic::{SDP_B, sdp};
use super::super::hoster::*;
use super::super::world::*;
use super::Scenario;
use super::stage::{BOT, NUMBER, Stage, settings};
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
