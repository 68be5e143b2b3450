//! The thresholds of the alarms about calls.

use super::*;

fn with(keys: &str) -> String {
    let peers = "peers = \"10.0.0.20\"\n";
    MINIMAL.replace(peers, &format!("{peers}{keys}\n"))
}

#[test]
fn a_trunk_joins_its_thresholds_with_those_of_its_class() {
    assert!(good(MINIMAL).alarm_thresholds.is_empty());
    let trunk = with("class = \"small\"\nalarms = { bad-calls = 3, after = \"1m\" }");
    let class = "[[class]]\nname = \"small\"\n\
        alarms = { bad-calls = 5, bad-percent = 20, fruitless-calls = 8, asr-percent = 70 }\n";
    let expected = crate::AlarmThresholds {
        bad_calls: 3,
        bad_percent: 20,
        fruitless_calls: 8,
        asr_percent: 70,
        after: Duration::from_secs(60),
    };
    assert_eq!(good(&format!("{trunk}\n{class}")).alarm_thresholds.get("pbx"), Some(&expected));
}

#[test]
fn a_threshold_that_is_always_or_never_passed_is_refused() {
    for key in [
        "bad-calls = 0",
        "bad-calls = 41",
        "bad-percent = 0",
        "bad-percent = 101",
        "fruitless-calls = 0",
        "fruitless-calls = 41",
        "asr-percent = 9",
        "asr-percent = 100",
    ] {
        assert_eq!(problems_in(&with(&format!("alarms = {{ {key} }}"))).len(), 1, "{key}");
    }
}
