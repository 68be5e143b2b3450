//! `[[notify]]` with Debian's Alertmanager and rsyslog, and with webhooks of the test, in a namespace
//! of their own.

mod alertmanager;
mod hook;
mod rsyslog;
mod webhooks;

use std::time::Duration;

use sbc_tests::net::Net;
use sbc_tests::node::{Node, PATIENT, write_config};
use sbc_tests::wait_for;
use tempfile::TempDir;

const LONG: Duration = Duration::from_secs(60);
const TRUNK_DOWN: &str = "trunk carrier: all peers are down";

/// Nothing answers at the peer's address. So the trunk has an alarm whenever it is enabled.
const NODE: &str = r#"
[node]
name = "n1"
shards = 1

[admin]
socket = "@DIR@/sbc.sock"

[cdr]
file = "@DIR@/cdr.jsonl"

[[interface]]
name = "lo"
listen = "udp://127.0.0.1:5060"
media = { ports = "20000-20099" }

[[trunk]]
name = "carrier"
interface = "lo"
peers = "127.0.0.2"
probe = { interval = "500ms", timeout = "400ms", down-after = 1 }
"#;

struct Site {
    net: Net,
    dir: TempDir,
}

impl Site {
    fn new() -> Site {
        Site { net: Net::new(&["sbc"]), dir: tempfile::tempdir().expect("a directory") }
    }

    fn ns(&self) -> String {
        self.net.ns("sbc")
    }

    fn node(&self, receivers: &str) -> Node {
        Node::start(&self.ns(), self.dir.path(), "n1", &format!("{NODE}{receivers}"))
    }
}

fn reload(node: &Node, receivers: &str) {
    write_config(&node.dir, &format!("{NODE}{receivers}{PATIENT}"));
    node.order("config reload");
}

/// The texts of the node's open alarms.
fn alarms(node: &Node) -> String {
    node.ctl("status")["alarms"].to_string()
}

fn wait_alarm(node: &Node, text: &str) {
    wait_for(text, LONG, || alarms(node).contains(text).then_some(()));
}

fn wait_no_alarm(node: &Node, text: &str) {
    wait_for(&format!("the end of {text}"), LONG, || (!alarms(node).contains(text)).then_some(()));
}
