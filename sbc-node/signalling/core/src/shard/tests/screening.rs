//! Screening rules: their conditions, their actions, and their record in the CDR.

use std::sync::Arc;

use regex::Regex;

use super::basic::*;
use super::hoster::{A100, B100, Hoster, hoster};
use super::network_blocked::REASON;
use super::world::*;
use crate::consult::{Consulting, Findings, Reply, ServiceQuery, Verified};
use crate::contract::{Input, ShardCore};
use crate::routing::ScreenAction::{Block, Count, Pass, Refuse, Replace, Withhold};
use crate::routing::{
    LookupAnswer, NumberList, NumberSet, RejectCause, ScreenAction, ScreenConditions, ScreenRule,
    Translation,
};
use crate::sip::{HeaderName, Message};
use crate::stir::{Attestation, AttestationPolicy};

pub(super) fn numbers(patterns: &[&str]) -> NumberSet {
    patterns.iter().map(|pattern| pattern.parse().unwrap()).collect()
}

pub(super) fn rule(name: &str, when: ScreenConditions, action: ScreenAction) -> ScreenRule {
    ScreenRule { name: name.into(), when, unless: None, action }
}

fn listed(patterns: &[&str]) -> ScreenConditions {
    ScreenConditions {
        list: Some(Arc::new(NumberList::new(numbers(patterns)))),
        ..Default::default()
    }
}

fn foreign() -> ScreenConditions {
    ScreenConditions { is_own: Some(false), ..Default::default() }
}

fn with(screening: Vec<ScreenRule>) -> Settings {
    Settings { screening, ..Settings::new() }
}

/// A calls as `caller`, with further headers.
fn call(settings: Settings, caller: &str, headers: &str) -> World {
    let mut w = settings.begin();
    let invite = invite_text(&mut w, &format!("{headers}{}", sdp(SDP_A)));
    w.says(Who::A, &invite.replacen("+4989555", caller, 1));
    w
}

fn text(message: &Message) -> String {
    String::from_utf8_lossy(message.as_bytes()).into_owned()
}

/// Lets the call end. Returns the rule and the action in its CDR.
fn recorded(w: &mut World) -> String {
    w.assert_clean();
    let identity = w.cdrs[0].billing.identity.clone().unwrap_or_default();
    format!("{} {}", identity.rule.unwrap_or_default(), identity.action.unwrap_or_default())
}

#[test]
fn a_listed_number_is_refused_in_every_spelling_and_header() {
    let settings = || {
        let mut settings = with(vec![rule("dno", listed(&["+4989123456"]), Refuse)]);
        let pattern = Regex::new("^0([1-9])").unwrap();
        settings.pbx.translate_in =
            vec![Translation { fields: vec![], pattern, when: vec![], replace: "+49$1".into() }];
        settings
    };
    for (caller, headers) in [
        ("+4989123456", ""),
        ("089123456", ""),
        ("004989123456", ""),
        ("4989123456", ""),
        ("%2B49-89-123456", ""),
        ("123456;phone-context=+4989", ""),
        ("4989123456;phone-context=+1", ""),
        ("++4989123456", ""),
        ("49+89123456", ""),
        ("089123456*", ""),
        ("+4989123456%23", ""),
        ("anonymous", "P-Asserted-Identity: <sip:+4989555@x>, <tel:089123456>\n"),
        (
            "+4989555",
            "P-Asserted-Identity: <tel:+1>, <tel:+2>, <tel:+3>, <tel:+4>, <tel:+4989123456>\n",
        ),
        ("+4989555", "P-Preferred-Identity: <tel:+4989123456>\n"),
        ("+4989555", "Remote-Party-ID: <sip:+4989123456@x>;party=calling\n"),
    ] {
        let mut w = call(settings(), caller, headers);
        w.expect(Who::A, "403");
        assert_eq!(recorded(&mut w), "dno refuse", "{caller}");
        let refused = w.cdrs[0].refused.as_ref().unwrap();
        assert_eq!(
            (refused.cause, &*refused.about.to_string()),
            (RejectCause::Screening, "rule dno")
        );
    }
    call(settings(), "+49891234567", "").expect(Who::B, "INVITE");
}

#[test]
fn separators_do_not_hide_a_national_number_from_the_translation() {
    let pattern = Regex::new("^1?([2-9][0-9]{9})$").unwrap();
    for caller in ["800-555-0199", "(800)555-0199", "800.555.0199"] {
        let mut settings = with(vec![rule("dno", listed(&["+18005550199"]), Refuse)]);
        let pattern = pattern.clone();
        settings.pbx.translate_in =
            vec![Translation { fields: vec![], pattern, when: vec![], replace: "+1$1".into() }];
        call(settings, caller, "").expect(Who::A, "403");
    }
}

#[test]
fn a_block_answers_603_plus_without_an_announcement() {
    let mut settings = with(vec![rule("spam", listed(&["+4989*"]), Block(REASON.into()))]);
    settings.pbx.audio.announce.other = Some("sorry".into());
    let mut w = call(settings, "+4989555", "");
    assert_eq!(w.expect(Who::A, "603 Network Blocked").header(HeaderName::Reason), Some(REASON));
    assert_eq!(recorded(&mut w), "spam block");
}

#[test]
fn the_first_rule_decides_about_each_number_and_the_strictest_about_the_call() {
    let short = ScreenConditions { digits: vec![0, 3], ..Default::default() };
    let elsewhere = ScreenConditions { sources: vec!["one".into()], ..Default::default() };
    let rules = vec![
        rule("elsewhere", elsewhere, Refuse),
        rule("watched", listed(&["+4940*", "+4989666"]), Count),
        rule("friend", listed(&["+4989555"]), Pass),
        rule("munich", listed(&["+4989*"]), Refuse),
        rule("short", short, Refuse),
    ];
    for (caller, headers, expected) in [
        ("+4989555", "", "friend pass"),
        ("+4940555", "", "watched count"),
        ("+4989666", "", "munich refuse"),
        ("+4989777", "P-Asserted-Identity: <sip:+4989555@x>\n", "munich refuse"),
        ("110", "", "short refuse"),
        ("alice", "", "short refuse"),
        ("+4930555", "", " "),
    ] {
        let mut w = call(with(rules.clone()), caller, headers);
        assert_eq!(w.has_message(Who::B), !expected.ends_with("refuse"), "{caller}");
        assert_eq!(recorded(&mut w), expected, "{caller}");
        let mut counts = w.core.routing().table().screening().counts();
        let is_watched = ["+4940555", "+4989666"].contains(&caller);
        assert_eq!(counts.nth(1).unwrap().1, u64::from(is_watched), "{caller}");
    }
}

#[test]
fn a_withheld_number_is_in_no_from_and_reaches_only_the_trust_domain() {
    let headers = "Privacy: none\nRemote-Party-ID: <sip:+4989555@x>;privacy=off\n";
    for trusted in [[false, false], [false, true], [true, false], [true, true]] {
        let mut settings = with(vec![rule("abroad", listed(&["+49*"]), Withhold)]);
        [settings.pbx.trusted, settings.one.trusted] = trusted;
        let mut w = call(settings, "+4989555", headers);
        let invite = w.expect(Who::B, "INVITE");
        assert!(
            invite.header(HeaderName::From).unwrap().starts_with("\"Anonymous\" <sip:anonymous@")
        );
        let is_asserted = trusted == [true, true];
        assert_eq!(
            text(&invite).matches("4989555").count(),
            usize::from(is_asserted),
            "{}",
            text(&invite)
        );
        assert_eq!(invite.header(HeaderName::Privacy), trusted[1].then_some("id"));
        assert_eq!(recorded(&mut w), "abroad withhold");
        assert!(w.cdrs[0].from.contains("+4989555"), "a traceback needs the number");
    }
}

#[test]
fn a_number_that_the_customer_does_not_own_is_replaced_unless_it_forwards_the_call() {
    let settings = |caller_id: Option<&str>| {
        let mut settings = with(vec![rule("own", foreign(), Replace)]);
        (settings.pbx.trusted, settings.one.trusted) = (true, true);
        settings.pbx.callers = Some(Arc::new(numbers(&["+4989555*"])));
        settings.pbx.caller_id = caller_id.map(Into::into);
        settings
    };
    let all = "P-Asserted-Identity: <sip:+4940777@x>, <tel:+4940777>\nP-Preferred-Identity: <tel:+4940777>\n\
               Identity: +4940777\n";
    let invite = call(settings(Some("+49895550")), "+4940777", all).expect(Who::B, "INVITE");
    assert!(!text(&invite).contains("4940777"), "{}", text(&invite));
    assert_eq!(text(&invite).matches("<sip:+49895550@").count(), 2, "{}", text(&invite));
    for (caller, headers, shown) in [
        ("+49895551", "", "+49895551"),
        ("+4940777", "Diversion: <sip:+49895551@x>\n", "+4940777"),
        (
            "+4940777",
            "History-Info: <sip:+49895551@x>;index=1, <sip:+4930123@x>;index=1.1\n",
            "+4940777",
        ),
        ("+4940777", "Diversion: <sip:+4940888@x>\n", "+49895550"),
        ("anonymous", "P-Asserted-Identity: <sip:+4940777@x>\n", "anonymous"),
    ] {
        let invite = call(settings(Some("+49895550")), caller, headers).expect(Who::B, "INVITE");
        assert_eq!(invite.from().unwrap().uri().unwrap().user(), Some(shown), "{headers}");
    }
    assert_eq!(recorded(&mut call(settings(None), "+4940777", "")), "own withhold");
}

#[test]
fn a_user_is_screened_by_its_caller_id_and_its_tenant() {
    let of_b = ScreenConditions {
        tenants: vec!["b.example".into()],
        ..listed(&["+4930111*", "+4940222*"])
    };
    for (phone, shown) in [(A100, "+4930111100"), (B100, "+49405550")] {
        let screening = vec![rule("own", foreign(), Refuse), rule("b", of_b.clone(), Replace)];
        let mut settings = Settings { screening, ..hoster() };
        settings.one.caller_id = Some("+49405550".into());
        let mut h = Hoster::begin(settings);
        phone.calls(&mut h.w, "tel:+4989777");
        let invite = h.carrier_got().unwrap_or_else(|| panic!("{}", h.w.ladder));
        assert_eq!(invite.from().unwrap().uri().unwrap().user(), Some(shown));
    }
}

#[test]
fn only_the_numbers_that_a_rule_is_about_are_looked_up_and_a_failed_lookup_stops_no_call() {
    let roaming = ScreenConditions { lookup: Some("roaming".into()), ..Default::default() };
    let national = listed(&["+49*"]);
    let by_exception = vec![ScreenRule {
        unless: Some(roaming.clone()),
        ..rule("abroad", national.clone(), Refuse)
    }];
    let roamers = ScreenConditions { list: national.list.clone(), ..roaming };
    let by_pass = vec![rule("roamers", roamers, Pass), rule("abroad", national, Refuse)];
    for rules in [by_exception, by_pass] {
        call(with(rules.clone()), "+33123456", "").expect(Who::B, "INVITE");
        for (found, passes) in [(Some(true), true), (Some(false), false), (None, true)] {
            let mut w = call(with(rules.clone()), "+4917155", "");
            let (id, ServiceQuery::Screen(subject)) = w.service_queries.pop_front().unwrap() else {
                panic!()
            };
            let [wanted] = &subject.lookups[..] else { panic!("{subject:?}") };
            let answer = |is_found| LookupAnswer {
                lookup: wanted.name.clone(),
                number: wanted.arguments[0].clone(),
                is_found,
            };
            let findings =
                Findings { answers: found.map(answer).into_iter().collect(), ..Default::default() };
            w.input(Input::Answered { id, reply: Reply::Screened(findings) });
            assert_eq!(w.has_message(Who::B), passes, "{found:?}");
        }
    }
}

#[test]
fn rules_see_the_verification_and_the_cdr_has_its_result() {
    let (passed, failed) = ("TN-Validation-Passed", "TN-Validation-Failed");
    let forged = ScreenConditions { verstats: vec![failed], ..Default::default() };
    let gateway =
        ScreenConditions { attestations: vec![Some(Attestation::Gateway)], ..Default::default() };
    let rules = vec![rule("forged", forged, Refuse), rule("gateway", gateway, Withhold)];
    for (verstat, attestation, expected) in [
        (passed, Some('A'), " "),
        (passed, Some('C'), "gateway withhold"),
        (failed, None, "forged refuse"),
    ] {
        let pbx = || ["pbx".into()].into_iter().collect();
        let consulting = Arc::new(Consulting { screened: pbx(), verified: pbx() });
        let mut w = call(Settings { consulting, ..with(rules.clone()) }, "+4989555", "");
        let (id, _) = w.service_queries.pop_front().unwrap();
        let identity = Some(Verified { verstat, attestation, ..Default::default() });
        w.input(Input::Answered {
            id,
            reply: Reply::Screened(Findings { identity, ..Default::default() }),
        });
        assert_eq!(recorded(&mut w), expected);
        assert_eq!(w.cdrs[0].billing.identity.as_ref().unwrap().verstat.as_deref(), Some(verstat));
    }
}

#[test]
fn an_emergency_call_is_never_screened() {
    for action in [Refuse, Withhold, Replace, Block(REASON.into())] {
        let mut settings = with(vec![rule("all", ScreenConditions::default(), action)]);
        settings.admission.emergency = vec!["112".into()];
        settings.pbx.caller_id = Some("+49895550".into());
        let mut w = settings.begin();
        let invite = invite_text(&mut w, &sdp(SDP_A));
        w.says(Who::A, &invite.replace("+4930123", "112"));
        assert!(w.expect(Who::B, "INVITE").header(HeaderName::From).unwrap().contains("+4989555@"));
    }
}

#[test]
fn an_emergency_priority_exempts_only_the_calls_of_a_trusted_trunk() {
    for trusted in [false, true] {
        let mut settings = with(vec![rule("all", ScreenConditions::default(), Refuse)]);
        settings.pbx.trusted = trusted;
        let mut w = call(settings, "+4989555", "Resource-Priority: esnet.0\n");
        if trusted {
            w.expect(Who::B, "INVITE");
        } else {
            w.expect(Who::A, "403");
        }
    }
}

#[test]
fn neither_a_diversion_nor_a_context_earns_a_foreign_number_a_fixed_a() {
    for (caller, headers) in
        [("+4940777", "Diversion: <sip:+49895551@x>\n"), ("4940777;phone-context=+4989555", "")]
    {
        let mut settings = with(vec![rule("own", foreign(), Refuse)]);
        settings.pbx.attestation = AttestationPolicy::Fixed(Attestation::Full);
        settings.pbx.callers = Some(Arc::new(numbers(&["+4989555*"])));
        call(settings, caller, headers).expect(Who::A, "403");
    }
}

#[test]
fn rfc4916_an_update_does_not_undo_a_replacement() {
    let mut settings = with(vec![rule("own", foreign(), Replace)]);
    settings.pbx.caller_id = Some("+49895550".into());
    let mut w = call(settings, "+4989555", "");
    let invite = w.expect(Who::B, "INVITE");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    a_acks(&mut w, &ok);
    w.expect(Who::B, "ACK");
    let update = a_request(&mut w, &ok, "UPDATE", 102, "");
    w.says(Who::A, &update.replace("+4989555", "+4940777"));
    w.expect(Who::A, "200");
    w.nothing(Who::B);
}

#[test]
fn a_replacement_removes_the_display_names() {
    let mut settings = with(vec![rule("own", foreign(), Replace)]);
    (settings.pbx.trusted, settings.one.trusted) = (true, true);
    settings.pbx.caller_id = Some("+49895550".into());
    let mut w = settings.begin();
    let asserted = "P-Asserted-Identity: \"+4940777\" <sip:+4940777@x>\n";
    let invite = invite_text(&mut w, &format!("{asserted}{}", sdp(SDP_A)));
    let (head, from) = invite.split_once("From: ").unwrap();
    let (_, rest) = from.split_once('<').unwrap();
    w.says(Who::A, &format!("{head}From: \"+4940777\" <{rest}"));
    let sent = text(&w.expect(Who::B, "INVITE"));
    assert!(!sent.contains("4940777"), "{sent}");
}

#[test]
fn a_preview_names_the_rule_and_counts_no_call() {
    let mut w = with(vec![rule("dno", listed(&["+4989123456"]), Refuse)]).begin();
    let table = w.core.routing().table();
    let source = &table.trunk_by_name("pbx").unwrap().config;
    assert_eq!(&*table.screening_rule_for(source, None, "+4989123456").unwrap().name, "dno");
    assert!(table.screening_rule_for(source, None, "+4989555").is_none());
    assert_eq!(table.screening().counts().next().unwrap().1, 0);
}
