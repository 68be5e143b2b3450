//! Webhooks through reloads and restarts of a node, and in a cluster that loses nodes.

use sbc_tests::three::{Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};

use super::hook::Hook;
use super::{LONG, Site, TRUNK_DOWN, alarms, reload, wait_alarm, wait_no_alarm};

const SECRET: &str = "5ec2e7";

const MISTYPED: &str = r#"
[[notify]]
name = "siem"
url = "http://127.0.0.1:8000/wrong/5ec2e7"
secret = "key-5ec2e7"
token = "token-5ec2e7"
kinds = ["audit", "ban"]
"#;

const CHAT: &str = r#"
[[notify]]
name = "chat"
url = "http://u:5ec2e7@127.0.0.1:8000/chat"
format = "chat"
"#;

#[test]
fn a_reload_adds_corrects_and_removes_webhooks_and_nothing_shows_their_secrets() {
    if !can_make_namespaces("notify") {
        return;
    }
    let site = Site::new();
    let hook = Hook::start(&site.ns(), "127.0.0.1:8000");
    let mut node = site.node("");
    assert_eq!(node.ctl_text("notify test").0, 1);
    wait_alarm(&node, TRUNK_DOWN);

    // A new receiver learns of the alarms that are open already.
    reload(&node, &format!("{MISTYPED}{CHAT}"));
    node.order("bans add 192.0.2.1");
    let wait_line = |line: &str| {
        wait_for(line, LONG, || {
            let posts = hook.posts("/chat");
            let texts = posts.iter().filter_map(|post| post.body["text"].as_str());
            texts.flat_map(str::lines).any(|own| own == line).then_some(())
        });
    };
    wait_line(&format!("CRITICAL `n1: {TRUNK_DOWN}`"));
    assert!(hook.posts("/chat")[0].head.contains("Basic dTo1ZWMyZTc="));
    wait_line("WARNING `n1: receiver siem: HTTP 404 Not Found`");
    let (code, table) = node.ctl_text("notify test");
    assert!(code == 1 && table.contains("HTTP 404") && table.contains("HTTP 200"), "{table}");
    let shown = [table, node.ctl_text("config show").1, alarms(&node), node.proc.output()].concat();
    assert!(shown.contains("siem") && !shown.contains(SECRET), "{shown}");

    // The messages that have waited go to the corrected URL.
    reload(&node, &format!("{}{CHAT}", MISTYPED.replace("wrong", "right")));
    let path = format!("/right/{SECRET}");
    let audit = hook.wait_message(&path, &[("key", "audit/bans.add")]);
    assert_eq!([&audit["subject"], &audit["details"]["outcome"]], ["nets=192.0.2.1", "done"]);
    hook.wait_message(&path, &[("kind", "ban.added"), ("node", "n1")]);
    let head = &hook.posts(&path)[0].head;
    assert!(head.contains("Bearer token-5ec2e7") && head.contains("sbc-signature: t="), "{head}");
    assert!(hook.messages(&path).iter().all(|message| message["kind"] != "alarm.raised"));
    wait_line("RESOLVED `n1: receiver siem: HTTP 404 Not Found`");

    // The alarm of a receiver ends with its section.
    reload(&node, &format!("{MISTYPED}{CHAT}"));
    wait_alarm(&node, "receiver siem");
    reload(&node, CHAT);
    wait_no_alarm(&node, "receiver siem");
    assert_eq!(node.ctl_text("notify test siem").0, 1);

    // A node that starts again at once is never declared down, so it reports its own crash.
    node.proc.kill();
    let node = site.node(CHAT);
    wait_line("CRITICAL `n1: node n1: has started again after a crash`");
    wait_line("RESOLVED `n1: node n1: has started again after a crash`");
    node.stop();
}

#[test]
fn the_survivors_report_a_dead_node_and_the_last_one_its_lost_majority() {
    if !can_make_namespaces("notify") {
        return;
    }
    let edit = |_: &_, config| {
        format!("{config}\n[[notify]]\nname = \"noc\"\nurl = \"http://10.2.0.10:8000/noc\"\n")
    };
    let three = Three::without_nodes(Plan { edit, ..Plan::default() });
    let hook = Hook::start(&three.net.ns("in"), "10.2.0.10:8000");
    let mut three = three.with_nodes();
    let reply = wait_for("a test by all nodes", LONG, || three.node(1).try_ctl("notify test"));
    let nodes: Vec<_> =
        reply["tests"].as_array().expect("tests").iter().map(|it| &it["node"]).collect();
    assert_eq!(nodes, ["n1", "n2", "n3"]);

    // Alarms of the cluster's formation do not count.
    let wait_latest = |node: &str, key: &str, kind: &str| {
        wait_for(&format!("{kind} of {key} from {node}"), LONG, || {
            let mut messages = hook.messages("/noc").into_iter();
            let latest = messages.rfind(|it| it["node"] == node && it["key"] == key)?;
            (latest["kind"] == kind).then_some(())
        });
    };
    three.kill_machine(3);
    wait_latest("n1", "node/node n3", "alarm.raised");
    wait_latest("n2", "node/node n3", "alarm.raised");
    assert_eq!(three.node(1).ctl_text("notify test").0, 1);
    three.restart(3);
    wait_latest("n1", "node/node n3", "alarm.ended");
    wait_latest("n2", "node/node n3", "alarm.ended");
    three.kill_machines(&[2, 3]);
    wait_latest("n1", "quorum/no quorum", "alarm.raised");
}
