//! The header rules of the proxy's trunks.

use std::sync::Arc;

use sbc_core::rules::{Action, Rule, RuleDirection, Template};
use sbc_core::sip::HeaderName;

use crate::text::Text;
use crate::world::{APP1, PHONE, World};

fn add_rule(w: &mut World, trunk: &str, direction: RuleDirection, action: Action) {
    let rule = Rule {
        name: "rule".into(),
        kinds: Vec::new(),
        when: Vec::new(),
        actions: vec![action],
        changed: Arc::default(),
    };
    w.configure(|config| {
        Arc::make_mut(&mut config.rules).push(&trunk.into(), direction, Arc::new(rule))
    });
}

fn set(name: &str, text: &str) -> Action {
    Action::Set(name.into(), Template::parse(text).expect("a template"))
}

#[test]
fn requests_and_responses_pass_the_rules_of_both_trunks_with_and_without_state() {
    for stateless in [false, true] {
        let mut w = World::with(|setup| setup.options().stateless = stateless);
        add_rule(&mut w, "phones", RuleDirection::In, Action::Remove("P-Asserted-Identity".into()));
        add_rule(&mut w, "app1", RuleDirection::Out, set("X-Caller", "{from.user}"));
        add_rule(&mut w, "app1", RuleDirection::In, Action::Remove("X-Inner".into()));
        add_rule(&mut w, "phones", RuleDirection::Out, set("X-Edge", "yes"));
        let invite =
            Text::request("INVITE", PHONE).with("P-Asserted-Identity: <sip:boss@example.com>");
        let sent = w.send(PHONE, &invite).one("INVITE>app1");
        assert!(!sent.has(HeaderName::PAssertedIdentity));
        assert_eq!(sent.other("X-Caller"), Some("alice"));
        // The second copy passes without a transaction.
        for _ in 0..2 {
            let ok = w.send(APP1, &sent.response(200).with("X-Inner: 1")).one("200>phone");
            assert_eq!((ok.other("X-Inner"), ok.other("X-Edge")), (None, Some("yes")));
        }
    }
}
