//! The provider `aws` against moto, which checks requests, signatures and the manual's IAM policy.
//!
//! The node, moto and the metadata service share a namespace without a way out.

use std::path::Path;

use sbc_tests::net::Net;
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, root, skip, wait_for};
use serde_json::Value;

const CONFIG: &str = r#"
[admin]
socket = "@DIR@/sbc.sock"

[log]
level = "info,sbc_cloud=trace,aws_sigv4=trace"

[[interface]]
name = "outside"
listen = ["udp://10.0.1.50:5060", "udp://172.16.0.1:5060"]
media = { ports = "20000-20099" }

[cluster]
data = "@DIR@/raft"
listen = "127.0.0.1:7000"
failover = "address"

[cluster.cloud]
provider = "aws"
endpoint = "http://127.0.0.1:5000"
metadata = "http://127.0.0.1:5001"

[[cluster.address]]
address = "10.0.1.50"
device = "to-switch"

[[cluster.address]]
address = "172.16.0.1"
device = "to-switch"
route-tables = ["@TABLE@"]
group = 2
"#;

#[test]
fn a_node_takes_its_addresses_with_the_rights_that_the_manual_names() {
    if !can_make_namespaces("AWS") {
        return;
    }
    let tools = root().join("target/api-tools/bin");
    if !tools.join("moto_server").exists() {
        return skip("AWS", "no moto here: make test-all installs it");
    }
    let (net, dir) = (Net::new(&["sbc", "switch"]), tempfile::tempdir().expect("a folder"));
    net.link("sbc", "10.0.1.5/24", "switch", "10.0.1.1/24");
    let ns = net.ns("sbc");
    let start = |name: &str, program: &str, args: &[&str]| {
        let mut all = vec![
            "MOTO_EC2_LOAD_DEFAULT_AMIS=false".to_owned(),
            tools.join(program).display().to_string(),
        ];
        all.extend(args.iter().map(|arg| (*arg).to_owned()));
        Proc::start(&ns, dir.path(), name, Path::new("env"), &all)
    };
    let _moto = start("moto", "moto_server", &["-H", "127.0.0.1", "-p", "5000"]);
    let [script, manual] = ["tests/peers/aws_account.py", "docs/reference/cloud.md"]
        .map(|path| root().join(path).display().to_string());
    let mut account = start("account", "python", &[&script, &manual, "to-switch"]);
    let made: Value = wait_for("the account", LONG * 3, || {
        assert!(account.running(), "{}", account.output());
        account.output().lines().find_map(|line| serde_json::from_str(line).ok())
    });
    let text = |key: &str| made[key].as_str().expect("a text");
    let config = CONFIG.replace("@TABLE@", text("table"));
    let node = |name: &str, [id, secret, token]: [&str; 3]| {
        let variables =
            [("ACCESS_KEY_ID", id), ("SECRET_ACCESS_KEY", secret), ("SESSION_TOKEN", token)];
        let variables = variables.map(|(name, value)| format!("AWS_{name}={value}"));
        Node::start_as(&ns, dir.path(), name, &config, &variables)
    };
    let assert_no_secrets = |node: &Node| {
        let log = node.proc.output();
        assert!(!log.contains(text("secret")) && !log.contains(text("token")), "{log}");
    };

    let wrong = node("wrong", [text("id"), "another-secret", text("token")]);
    wait_for("the signature to be refused", LONG, || {
        let check = wrong.run_ctl("cluster check-cloud");
        let is_named = String::from_utf8_lossy(&check.stdout).contains("AuthFailure");
        (is_named && !check.status.success()).then_some(())
    });
    assert_no_secrets(&wrong);
    drop(wrong);
    assert!(!account.output().contains("moved"));

    // Empty variables leave it to the role.
    let right = node("right", ["", "", ""]);
    account.wait_output("moved", LONG);
    wait_for("both groups to be delivered", LONG, || {
        let status = right.try_ctl("cluster status")?;
        let groups = status["cloud"].as_array()?.iter();
        (groups.filter(|group| group["holder"]["state"] == "delivered").count() == 2).then_some(())
    });
    wait_for("the check to pass", LONG, || right.try_ctl("cluster check-cloud"));
    assert_no_secrets(&right);
}
