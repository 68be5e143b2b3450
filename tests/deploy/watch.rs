//! Tests the monitoring files and recommended settings: the alerts with their runbook and metrics,
//! checked by Prometheus too, and the documented sysctls and firewall.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use sbc_tests::net::{Net, nft};
use sbc_tests::{can_make_namespaces, root, skip};
use serde_json::{Value, json};

use super::{have, run};

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).expect(path)
}

/// The names of the metrics in a text.
fn named(text: &str) -> BTreeSet<String> {
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let metric = |w: &&str| *w == "up" || w.starts_with("sbc_") || w.starts_with("process_");
    text.split(|c| !word(c)).filter(metric).map(str::to_owned).collect()
}

/// Each alert with the text of its rule.
fn rules(alerts: &str) -> Vec<(&str, &str)> {
    let rules = alerts.split("- alert: ").skip(1);
    rules.filter_map(|rule| rule.split_once('\n')).map(|(name, rule)| (name.trim(), rule)).collect()
}

/// Every alert must have a runbook entry, and its metrics must exist:
/// otherwise it would never fire.
#[test]
fn every_alert_has_its_entry_and_its_metrics() {
    let (alerts, runbook) = (read("helm/sbc/files/alerts.yaml"), read("docs/operation/runbook.md"));
    let metrics = read("docs/reference/metrics.md");
    let rules = rules(&alerts);
    assert!(rules.len() > 10);
    for (alert, rule) in &rules {
        assert!(
            runbook.contains(&format!("\n## {alert}\n")),
            "{alert} is not in docs/operation/runbook.md"
        );
        let link = format!("docs/operation/runbook.md#{}\n", alert.to_lowercase());
        assert!(format!("{rule}\n").contains(&link), "{alert} does not say where its entry is");
        let asked = rule.split("labels:").next().map(named).expect("an expression");
        let row = metrics.lines().find(|l| l.starts_with(&format!("| `{alert}` |")));
        let row = row.unwrap_or_else(|| panic!("{alert} is not in docs/reference/metrics.md"));
        assert_eq!(named(row), asked, "{alert}: its metrics in docs/reference/metrics.md");
    }
    for section in runbook.lines().filter_map(|l| l.strip_prefix("## Sbc")) {
        let alert = format!("Sbc{section}");
        assert!(rules.iter().any(|(name, _)| *name == alert), "no alert {alert}");
    }
    for text in [&alerts, &runbook, &read("helm/sbc/files/dashboard.json")] {
        for metric in named(text).iter().filter(|m| *m != "up") {
            let suffixes = ["_bucket", "_sum", "_count"].into_iter();
            let mut histograms = suffixes.filter_map(|suffix| metric.strip_suffix(suffix));
            let is_listed = metrics.contains(&format!("| `{metric}` |"))
                || histograms.any(|name| metrics.contains(&format!("| `{name}` | histogram |")));
            assert!(is_listed, "{metric} is not in docs/reference/metrics.md");
        }
    }
}

/// Prometheus reads the rules; every alert fires when all is wrong, and none when all is well.
#[test]
fn prometheus_fires_the_alerts_when_it_should() {
    if !have("promtool") {
        return skip("alerts", "no promtool here: make deps installs it with prometheus");
    }
    let path = |file: &str| root().join(file);
    run(Command::new("promtool").args(["check", "rules"]).arg(path("helm/sbc/files/alerts.yaml")));
    let cases = "tests/deploy/alerts_test.yaml";
    run(Command::new("promtool").args(["test", "rules"]).arg(path(cases)));
    let (alerts, cases) = (read("helm/sbc/files/alerts.yaml"), read(cases));
    for (alert, _) in rules(&alerts) {
        assert!(cases.contains(&format!("alertname=\"{alert}\"")), "{alert} is tried by no case");
    }
}

/// Prometheus parses every query of the dashboard, and computes the panels of a trunk as expected.
#[test]
fn the_dashboard_shows_the_ratios_and_the_quality_of_a_trunk() {
    if !have("promtool") {
        return skip("dashboard", "no promtool here: make deps installs it with prometheus");
    }
    let dashboard = read("helm/sbc/files/dashboard.json").replace("$namespace", ".*");
    let dashboard: Value = serde_json::from_str(&dashboard).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("panels");
    let targets = panels.iter().flat_map(|panel| panel["targets"].as_array().expect("targets"));
    let rules: Vec<Value> =
        targets.map(|target| json!({ "record": "panel", "expr": target["expr"] })).collect();

    let per_minute = [
        ("sbc_trunk_attempts_total", "", 120),
        ("sbc_trunk_answered_total", "", 60),
        ("sbc_trunk_effective_total", "", 90),
        ("sbc_trunk_talked_seconds_total", "", 7_200),
        ("sbc_trunk_post_dial_delay_seconds_bucket", "2", 60),
        ("sbc_trunk_post_dial_delay_seconds_bucket", "+Inf", 60),
        ("sbc_call_mos_sum", "", 240),
        ("sbc_call_mos_count", "", 60),
        ("sbc_call_mos_bucket", "3", 0),
        ("sbc_call_mos_bucket", "5", 60),
        ("sbc_call_mos_bucket", "+Inf", 60),
    ];
    let series = per_minute.map(|(name, le, step)| {
        let series = format!(r#"{name}{{trunk="carrier",le="{le}"}}"#);
        json!({ "series": series, "values": format!("0+{step}x10") })
    });
    let hundredths = [
        ("Trunks: answered (ASR)", 50),
        ("Trunks: effective (NER)", 75),
        ("Trunks: post-dial delay, 95 %", 190),
        ("Trunks: mean duration (ACD)", 12_000),
        ("Quality: mean MOS", 400),
        ("Quality: MOS of the worst 5 %", 310),
    ];
    let cases = hundredths.map(|(title, value)| {
        let panel = panels.iter().find(|panel| panel["title"] == title).expect(title);
        let query = panel["targets"][0]["expr"].as_str().expect("a query");
        let samples = json!([{ "labels": r#"{trunk="carrier"}"#, "value": value }]);
        json!({ "expr": format!("round(100 * {query})"), "eval_time": "10m", "exp_samples": samples })
    });
    let tests = json!([{ "interval": "1m", "input_series": series, "promql_expr_test": cases }]);

    // JSON is YAML.
    let dir = tempfile::tempdir().expect("tempdir");
    let rules = json!({ "groups": [{ "name": "panels", "rules": rules }] });
    for (verb, content) in [("check", rules), ("test", json!({ "tests": tests }))] {
        let file = dir.path().join(verb);
        std::fs::write(&file, content.to_string()).expect("write");
        run(Command::new("promtool").args([verb, "rules"]).arg(file));
    }
}

/// The kernel must know the documented sysctls, and nftables must load the documented firewall.
#[test]
fn the_advised_sysctls_and_firewall_are_taken_by_the_kernel() {
    for line in read("deploy/systemd/60-sbc.conf").lines().filter(|l| !l.starts_with('#')) {
        let (key, value) = line.split_once(" = ").expect("key = value");
        let file = format!("/proc/sys/{}", key.replace('.', "/"));
        assert!(std::path::Path::new(&file).exists(), "{key} is no sysctl");
        let numbers = value.split(' ').all(|n| n.parse::<u32>().is_ok());
        assert!(numbers, "{key}: {value}");
        // Media in the kernel needs no forwarding, and with IPv6 forwarding the machine would
        // ignore router advertisements.
        assert!(!key.contains("forward"), "{key} makes a router of the machine");
    }
    if !can_make_namespaces("firewall of the documents") {
        return;
    }
    let text = read("docs/reference/kernel-relay.md");
    let table = text.find("table inet sbc_notrack").expect("the example");
    let table = text[table..].split("```").next().expect("its end");
    let net = Net::new(&["n"]);
    nft(&net.ns("n"), table);
    let loaded = Command::new("ip")
        .args(["netns", "exec", &net.ns("n"), "nft", "list", "ruleset"])
        .stderr(Stdio::inherit())
        .output()
        .expect("nft");
    let loaded = String::from_utf8_lossy(&loaded.stdout).into_owned();
    assert_eq!(loaded.matches("notrack\n").count(), 2, "{loaded}");
}
