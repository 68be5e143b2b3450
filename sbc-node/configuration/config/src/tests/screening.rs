//! `[[screen]]`, and the keys of trunks and `[stir]` for caller identity.

use sbc_contract::routing::ScreenAction;
use sbc_contract::stir::AttestationPolicy;

use super::*;

fn with_keys(pbx: &str, carrier: &str, rest: &str) -> String {
    let text = MINIMAL.replace("name = \"pbx\"\n", &format!("name = \"pbx\"\n{pbx}\n"));
    text.replace("name = \"carrier\"\n", &format!("name = \"carrier\"\n{carrier}\n")) + rest
}

#[test]
fn rules_and_the_numbers_of_a_trunk_are_read() {
    let pbx = "attestation = \"auto\"\ncallers = \"+4930555*\"\ncaller-id = \"0049 30 5550\"";
    let rules = r#"
[[screen]]
caller = "+49"
unless = { digits = [11, 12] }
then = "block"
redress = ["https://example.com/r", "+12025550100", "a@example.com"]
location = "TN"
"#;
    let routing = good(&with_keys(pbx, "signed-by = \"pbx\"", rules)).routing;
    let [pbx, carrier] = &routing.trunks[..] else { panic!("two trunks") };
    assert_eq!(
        (pbx.attestation, pbx.caller_id.as_deref()),
        (AttestationPolicy::ByOwnership, Some("+49305550"))
    );
    assert!(pbx.callers.as_ref().unwrap().contains("+4930555123") && carrier.signed);
    let rule = &routing.screening[0];
    let text = "v=analytics1;url=https://example.com/r;tel=+12025550100;email=a@example.com";
    let reason = format!("SIP;cause=603;text=\"{text}\";location=TN");
    assert_eq!((&*rule.name, &rule.action), ("screen-1", &ScreenAction::Block(reason.into())));
    assert!(rule.when.prefixes.as_ref().unwrap().contains("004930"));
    assert_eq!(rule.unless.as_ref().unwrap().digits, [11, 12]);
}

#[test]
fn a_wrong_rule_signer_or_service_is_named() {
    let signer = "[[stir.signer]]\nkey = \"k\"\ncertificate = \"https://a.example/c\"\n";
    let twice = format!("{signer}source = \"pbx\"\n").repeat(2);
    for (carrier, rest, expected) in [
        ("", "[[screen]]\nthen = \"block\"", "needs redress"),
        ("", "[[screen]]\nthen = \"block\"\nredress = 'https://a\";b'", "without blanks, quotes"),
        ("", "[[screen]]\nthen = \"refuse\"\nredress = \"+1\"", "need then = \"block\""),
        ("", "[[screen]]\nthen = \"pass\"\nsource = \"x\"", "there is no trunk \"x\""),
        ("", "[[screen]]\nthen = \"pass\"\nunless = { lookup = \"x\" }", "there is no lookup"),
        ("", "[[screen]]\nthen = \"pass\"\ncaller = \"abc\"", "consists of digits"),
        ("", "[[screen]]\nthen = \"pass\"\nmax-age = \"2d\"", "max-age needs list"),
        ("caller-id = \"+49*\"", "", "not a block"),
        ("signed-by = \"x\"", "", "there is no trunk \"x\""),
        ("", signer, "needs source or tenant"),
        ("", &twice, "has a signer already"),
    ] {
        let problems = problems_in(&with_keys("", carrier, rest));
        assert!(problems.iter().any(|it| it.contains(expected)), "{expected}: {problems:?}");
    }
}

#[test]
fn a_list_with_wrong_rows_fails_the_check_but_not_the_start() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("dno.csv"), "+12025550100\n1.20256E+10\n").unwrap();
    let text = with_keys("", "", "[[screen]]\nlist = \"dno.csv\"\nthen = \"refuse\"");
    let config = check_with(&text, dir.path()).unwrap();
    assert!(config.mistakes[0].message.starts_with("dno.csv: line 2: "), "{:?}", config.mistakes);
    assert!(config.routing.screening[0].when.list.as_ref().unwrap().contains("+12025550100"));
}

#[test]
fn a_list_of_national_numbers_is_completed_or_named() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("dno.csv"), "2025550100\n").unwrap();
    let with_replacements = |replacements: &[&str]| {
        let rule = |replace: &&str| format!("{{ match = '^(.+)$', replace = '{replace}' }}");
        let rules: Vec<String> = replacements.iter().map(rule).collect();
        let screen = "[[screen]]\nlist = \"dno.csv\"\nmax-age = \"2d\"\nthen = \"refuse\"";
        let text = with_keys(&format!("translate-in = [{}]", rules.join(", ")), "", screen);
        check_with(&text, dir.path()).unwrap()
    };
    let is_named = |problem: &Problem| problem.message.contains("lack its country code");
    let american = with_replacements(&["+$1", "+1202$1", "+1$1"]);
    let when = &american.routing.screening[0].when;
    assert!(american.mistakes.is_empty() && when.list.as_ref().unwrap().contains("+12025550100"));
    assert_eq!(when.list_max_age.unwrap().as_secs(), 2 * 86_400);
    assert!(with_replacements(&["+49$1"]).mistakes.iter().any(is_named));
    assert!(with_replacements(&[]).mentioned.doubts.iter().any(is_named));
}

#[test]
fn check_warns_of_an_a_for_any_number_and_of_rules_that_cannot_work() {
    let warnings = |rest: &str| {
        let config = good(&with_keys("attestation = \"A\"", "signed-by = \"pbx\"", rest));
        config.mentioned.doubts.iter().map(|it| it.message.clone()).collect::<Vec<_>>().join("\n")
    };
    assert!(warnings("").contains("attestation A is signed for any number"));
    assert_eq!(warnings("[[screen]]\nsource = \"pbx\"\nown = false\nthen = \"refuse\""), "");
    for then in ["pass", "withhold", "count"] {
        let rule = format!("[[screen]]\nown = false\nthen = \"{then}\"");
        assert!(warnings(&rule).contains("attestation A is signed for any number"), "{then}");
    }
    assert!(warnings("[[screen]]\nthen = \"replace\"").contains("has no caller-id"));
    assert!(warnings("[[screen]]\nattestation = \"C\"\nthen = \"count\"").contains("in verify"));
}
