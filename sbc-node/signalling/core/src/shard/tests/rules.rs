//! Rules of the configuration in calls: the text of messages is in `rules/tests.rs`.

use std::sync::Arc;

use regex::Regex;

use super::basic::*;
use super::world::*;
use crate::rules::{Action, Attributes, Field, Kind, Rule, RuleDirection, Template};
use crate::sip::{HeaderName, Method};

fn rule(name: &str, kinds: Vec<Kind>, actions: Vec<Action>) -> Rule {
    let changed = Arc::default();
    Rule { name: name.into(), kinds, when: Vec::new(), actions, changed }
}

fn with(rules: Vec<(&str, RuleDirection, Rule)>) -> World {
    let mut settings = Settings::new();
    for (trunk, way, rule) in rules {
        settings.rules.push(&trunk.into(), way, Arc::new(rule));
    }
    settings.begin()
}

fn set(name: &str, value: &str) -> Action {
    Action::Set(name.into(), Template::parse(value).unwrap())
}

#[test]
fn a_trunk_gets_and_gives_messages_as_its_rules_want_them() {
    let ptime = Attributes {
        replace: vec![(Regex::new("^sendrecv$").unwrap(), "ptime:20".into())],
        ..Attributes::default()
    };
    let request = || vec![Kind::Request(Method::Invite)];
    let mut w = with(vec![
        ("pbx", RuleDirection::In, rule("subject", request(), vec![set("Subject", "{from.name}")])),
        ("one", RuleDirection::Out, rule("tag", vec![], vec![set("X-Tenant", "acme")])),
        ("one", RuleDirection::Out, rule("ptime", request(), vec![Action::Attributes(ptime)])),
        (
            "pbx",
            RuleDirection::Out,
            rule("warn", vec![Kind::Response(200, 299)], vec![set("Warning", "399 - x")]),
        ),
    ]);
    w.input(crate::contract::Input::Command(crate::contract::Command::Trace {
        call: None,
        on: true,
    }));
    let invite = w.a_calls(&sdp(SDP_A));
    assert_eq!(invite.header(HeaderName::Subject), Some("Alice"));
    assert_eq!(invite.other("X-Tenant"), Some("acme"));
    let body = String::from_utf8_lossy(invite.body()).into_owned();
    assert!(body.contains("a=ptime:20\r\n") && !body.contains("sendrecv"), "{body}");
    w.answer(Who::B, &invite, 200, "b", &sdp(SDP_B));
    let ok = w.expect(Who::A, "200");
    assert!(ok.has(HeaderName::Warning));
    a_acks(&mut w, &ok);
    assert_eq!(w.expect(Who::B, "ACK").other("X-Tenant"), Some("acme"));
    w.a_sends(&ok, "BYE", 102, "");
    let bye = w.expect(Who::B, "BYE");
    w.answer(Who::B, &bye, 200, "", "");
    let traced = w.traces.iter().find(|t| t.starts_with("B Sent INVITE")).unwrap();
    assert!(traced.ends_with("[tag ptime]"), "{traced}");
    w.assert_clean();
}

#[test]
fn a_failure_that_a_rule_turns_into_another_leads_to_the_next_trunk() {
    let status = |status| vec![Action::Status(status)];
    let busy = Rule {
        when: vec![(Field::parse("Reason").unwrap(), Regex::new("cause=34").unwrap())],
        ..rule("no circuit", vec![Kind::Response(486, 486)], status(503))
    };
    let mut w = with(vec![
        ("one", RuleDirection::In, busy),
        ("pbx", RuleDirection::Out, rule("gone", vec![Kind::Response(404, 404)], status(480))),
    ]);
    let invite = w.a_calls(&sdp(SDP_A));
    w.answer(Who::B, &invite, 486, "b", "Reason: Q.850;cause=34\n");
    let invite = w.expect(Who::C, "INVITE");
    w.answer(Who::C, &invite, 404, "c", "");
    w.expect(Who::A, "480");
    assert_eq!(w.cdrs[0].attempts[0].status, 503);
}
