//! `[[rule]]`.

use sbc_contract::rules::RuleDirection;

use super::*;

#[test]
fn a_rule_belongs_to_its_trunks_in_the_order_of_the_file() {
    let config = good(&format!(
        r#"{MINIMAL}
        [[rule]]
        name = "first"
        direction = "out"
        remove = "X-*"

        [[rule]]
        trunk = "carrier"
        direction = "out"
        messages = ["invite", "4xx"]
        when = {{ "from.user" = "^1" }}
        set = {{ X-Caller = "{{from.user}}" }}
        "#
    ));
    let names = |trunk, direction| {
        let rules = config.rules.of(trunk, direction).iter();
        rules.map(|rule| rule.name.to_string()).collect::<Vec<_>>()
    };
    assert_eq!(names("carrier", RuleDirection::Out), ["first", "rule-2"]);
    assert_eq!(names("pbx", RuleDirection::Out), ["first"]);
    assert_eq!(names("pbx", RuleDirection::In), [""; 0]);
}

#[test]
fn each_mistake_in_a_rule_is_named_with_its_line() {
    let rule = r#"
[[rule]]
direction = "in"
trunk = "carier"
messages = ["INVITE", "7xx", "INVTE"]
when = { "from.age" = "x" }
remove = ["Via", "X Y"]
set = { Contact = "x", X-A = "{from" }
replace = { header = "X-B", match = "(a)", with = "$2" }
status = 200

[[rule]]
direction = "out"
"#;
    let problems = problems_in(&format!("{MINIMAL}{rule}"));
    let first = MINIMAL.lines().count() + 2;
    let wanted = [
        (1, "direction"),
        (2, "there is no trunk \"carier\""),
        (3, "\"7xx\" is not a method, status or class such as \"4xx\""),
        (3, "\"INVTE\" is not a method"),
        (4, "\"from.age\" is not a field"),
        (5, "\"Via\" names a header that the SBC writes itself"),
        (5, "\"X Y\" is not a header name"),
        (6, "\"Contact\" names a header that the SBC writes itself"),
        (6, "a brace is not closed"),
        (7, "the pattern has no capture \"2\""),
        (8, "200 is not a failure status"),
        (10, "the rule changes nothing"),
    ];
    for (line, text) in &wanted[1..] {
        let line = format!("line {}: ", first + line);
        let found = problems.iter().any(|p| p.starts_with(&line) && p.contains(text));
        assert!(found, "no \"{line}{text}\" in {problems:#?}");
    }
    assert_eq!(problems.len(), wanted.len() - 1, "{problems:#?}");
}

#[test]
fn a_trunk_that_fails_over_at_the_answer_of_a_phone_also_does_so_after_the_ringing() {
    for (keys, goes_on) in [
        ("codes = [408, 503]", false),
        ("codes = [486, 503]", true),
        ("codes = [486], after-ringing = false", false),
        ("after-ringing = true", true),
    ] {
        let peers = "peers = \"10.0.0.20\"";
        let config = good(&MINIMAL.replace(peers, &format!("{peers}\nfailover = {{ {keys} }}")));
        assert_eq!(config.routing.trunks[0].failover.after_ringing, goes_on, "{keys}");
    }
}
