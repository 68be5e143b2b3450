//! Alertmanager passes each alert on to a webhook of the test, as it would to a pager.

use std::path::Path;

use sbc_kit::command::is_installed;
use sbc_tests::net::wait_listening;
use sbc_tests::proc::Proc;
use sbc_tests::{can_make_namespaces, skip, wait_for};
use serde_json::Value;

use super::hook::Hook;
use super::{LONG, Site, TRUNK_DOWN, wait_alarm, wait_no_alarm};

const PROGRAM: &str = "prometheus-alertmanager";

/// `@PATH@` tells the notifications of two processes apart.
const ALERTMANAGER: &str = "
route: {receiver: test, group_by: [key], group_wait: 0s, group_interval: 1s}
receivers:
  - name: test
    webhook_configs: [{url: 'http://127.0.0.1:8000@PATH@', send_resolved: true}]
";

const RECEIVERS: &str = r#"
[[notify]]
name = "alerts"
url = "http://127.0.0.1:9093/api/v2/alerts"
format = "alertmanager"
kinds = ["alarm", "audit", "ban"]

[[notify]]
name = "other"
url = "http://127.0.0.1:8000/other"
"#;

fn start(site: &Site, path: &str) -> Proc {
    let dir = site.dir.path();
    let config = ALERTMANAGER.replace("@PATH@", path);
    std::fs::write(dir.join("alertmanager.yml"), config).expect("its configuration");
    // An empty address for the cluster turns its gossip off.
    let args = [
        "--config.file=alertmanager.yml",
        "--storage.path=alertmanager",
        "--web.listen-address=127.0.0.1:9093",
        "--cluster.listen-address=",
    ];
    let args = args.map(str::to_owned);
    let process = Proc::start(&site.ns(), dir, "alertmanager", Path::new(PROGRAM), &args);
    wait_listening(&site.ns(), 9093);
    process
}

/// Waits until Alertmanager has passed on an alert with this key and status.
fn notified(hook: &Hook, path: &str, key: &str, status: &str) -> Value {
    wait_for(&format!("{key} {status} at {path}"), LONG, || {
        let posts = hook.posts(path).into_iter();
        let mut alerts = posts.flat_map(|post| post.body["alerts"].as_array().cloned()).flatten();
        alerts.find(|alert| alert["labels"]["key"] == key && alert["status"] == status)
    })
}

#[test]
fn alertmanager_shows_alarms_and_the_audit_log_also_after_its_restart() {
    if !is_installed(PROGRAM) {
        return skip("notify", "no prometheus-alertmanager here");
    }
    if !can_make_namespaces("notify") {
        return;
    }
    let site = Site::new();
    let hook = Hook::start(&site.ns(), "127.0.0.1:8000");
    let mut alertmanager = start(&site, "/first");
    let node = site.node(RECEIVERS);
    let trunk = "trunk/trunk carrier";
    let alert = notified(&hook, "/first", trunk, "firing");
    let labels = ["alertname", "severity", "node", "name"].map(|name| &alert["labels"][name]);
    assert_eq!(labels, ["SbcTrunkDown", "critical", "n1", "carrier"]);
    assert_eq!(alert["annotations"]["summary"], TRUNK_DOWN);

    node.order("trunks disable carrier");
    assert_eq!(notified(&hook, "/first", trunk, "resolved")["startsAt"], alert["startsAt"]);
    let audit = notified(&hook, "/first", "audit/trunks.disable", "firing");
    assert_eq!(audit["annotations"]["outcome"], "done");
    node.order("notify test alerts");
    notified(&hook, "/first", "test/alerts", "firing");

    // This alarm is delivered now, and the next process knows it only if the node repeats it.
    node.order("trunks enable carrier");
    wait_for("the second beginning", LONG, || {
        let latest =
            hook.posts("/first").into_iter().rfind(|it| it.body["groupLabels"]["key"] == trunk);
        latest.filter(|post| post.body["status"] == "firing")
    });
    alertmanager.kill();
    node.order("bans add 192.0.2.1");
    let failing = [("kind", "alarm.raised"), ("subject", "receiver alerts")];
    let text = hook.wait_message("/other", &failing)["text"].to_string();
    assert!(text.contains("Connection refused"), "{text}");

    // This alarm begins and ends while Alertmanager is down.
    let file = node.dir.join("sbc.toml");
    let config = std::fs::read_to_string(&file).expect("the configuration");
    std::fs::write(&file, "[mistake]").expect("a bad configuration");
    assert_eq!(node.ctl_text("config reload").0, 1);
    wait_alarm(&node, "reload-refused");
    std::fs::write(&file, config).expect("the configuration");
    node.order("config reload");
    wait_no_alarm(&node, "reload-refused");

    let _alertmanager = start(&site, "/second");
    notified(&hook, "/second", trunk, "firing");
    notified(&hook, "/second", "audit/bans.add", "firing");
    notified(&hook, "/second", "ban.added/192.0.2.1", "firing");
    let over = notified(&hook, "/second", "configuration/reload-refused", "firing");
    assert!(over["annotations"]["ended"].is_string(), "{over}");
    hook.wait_message("/other", &[("kind", "alarm.ended"), ("subject", "receiver alerts")]);
    node.order("trunks disable carrier");
    notified(&hook, "/second", trunk, "resolved");
    assert_eq!(node.metric("sbc_notify_missed", ""), 0);
    node.stop();
}
