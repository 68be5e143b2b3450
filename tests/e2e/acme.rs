//! Certificates from Pebble: by HTTP in a cluster whose leader dies, and by DNS on a node alone.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use sbc_kit::http;
use sbc_tests::authority::{self, ACCOUNT_SECRET, Authority, TSIG_SECRET};
use sbc_tests::net::{Net, inside};
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::{Value, json};

const LIFE: Duration = Duration::from_secs(64 * 86_400);
/// The name whose HTTP challenge arrives at the test.
const GATE: &str = "gate.example.test";

/// Adds the certificate and a listener for it, once the authority's files are there.
fn with_certificate(dir: &Path, config: String) -> String {
    if !dir.join("pebble-ca.pem").exists() {
        return config;
    }
    let (_, number) = config.split_once("name = \"n").expect("the node's name");
    format!(
        "{config}\n{}listen = \"0.0.0.0:80\"\n\
         [[certificate]]\nname = \"public\"\ndomains = \"{GATE}\"\n\
         [[interface]]\nname = \"secure\"\nlisten = \"tls://10.1.0.1{}:5061\"\n\
         tls = {{ certificates = {{ name = \"public\" }} }}\n",
        authority::section(),
        &number[..1],
    )
}

fn reload(node: &Node, edit: impl FnOnce(String) -> String) {
    let file = node.dir.join("sbc.toml");
    let text = edit(std::fs::read_to_string(&file).expect("the file"));
    std::fs::write(file, text).expect("the file");
    node.order("config reload");
}

fn wait_alarm(node: &Node, words: &str) {
    wait_for(&format!("the alarm {words:?}"), LONG, || {
        node.ctl("status").to_string().contains(words).then_some(())
    });
}

/// A node's whole answer to a request on its port for challenges, once it has this status.
fn fetch(three: &Three, number: usize, path: &str, status: u16) -> String {
    wait_for(&format!("{status} for {path} from n{number}"), LONG, || {
        let address = format!("10.1.0.1{number}:80");
        let stream = inside(&three.net.ns("out"), move || TcpStream::connect(address)).ok()?;
        let answer =
            http::ask(stream, &format!("GET {path}"), &[&format!("Host: {GATE}")], "").ok()?;
        answer.starts_with(&format!("HTTP/1.1 {status}")).then_some(answer)
    })
}

/// The next request of the authority, with its path.
fn accept(gate: &TcpListener) -> Option<(TcpStream, String)> {
    let (stream, _) = gate.accept().ok()?;
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let path = head.first()?.split(' ').nth(1)?.to_owned();
    Some((stream, path))
}

#[test]
fn the_next_leader_finishes_an_order_and_every_node_presents_its_certificate() {
    if !can_make_namespaces("ACME in a cluster") || !authority::is_installed("ACME in a cluster") {
        return;
    }
    let mut three = Three::with(Plan { edit: with_certificate, ..Plan::default() });
    let (out, dir) = (three.net.ns("out"), three.dir.path().to_owned());
    let authority = Authority::start(&out, &dir, LIFE, false);
    let gate = inside(&out, || TcpListener::bind("10.1.0.10:80").expect("the gate"));
    gate.set_nonblocking(true).expect("nonblocking");
    let presented = |number| authority.presented(&format!("10.1.0.1{number}:5061"), GATE);

    // The leader comes last, so that all nodes have the port when it begins.
    let first = three.leader(1);
    for number in [first % 3 + 1, (first + 1) % 3 + 1, first] {
        reload(three.node(number), |text| with_certificate(&dir, text));
    }
    let mut request = Some(wait_for("the authority's check", LONG, || accept(&gate)));
    let path = request.as_ref().expect("a request").1.clone();
    let answers = [1, 2, 3].map(|number| fetch(&three, number, &path, 200));
    let bodies = answers.each_ref().map(|answer| answer.rsplit("\r\n").next());
    assert_eq!(bodies, [bodies[0]; 3], "every node answers");
    fetch(&three, 1, "/", 404);
    assert_eq!(presented(1), None);
    let orders = authority.orders();

    // The authority gets its answers only after the leader's death.
    let leader = three.leader(first);
    three.kill(leader);
    let others = [leader % 3 + 1, (leader + 1) % 3 + 1];
    let issued = wait_for("the certificate", LONG, || {
        while let Some((mut stream, _)) = request.take().or_else(|| accept(&gate)) {
            stream.write_all(answers[0].as_bytes()).expect("answer");
        }
        presented(others[0])
    });
    let wait_presents = |number| {
        wait_for("the same certificate", LONG, || presented(number).filter(|own| *own == issued));
    };
    wait_presents(others[1]);
    three.restart(leader);
    wait_presents(leader);
    let rows = wait_for("a row for each node", LONG, || {
        let rows = three.node(leader).ctl("certificates list")["certificates"].take();
        (rows.as_array()?.len() == 3).then_some(rows)
    });
    assert_eq!(rows[0]["used_by"], json!(["interface secure"]));
    assert!(rows[0]["next_renewal_ms"].as_u64() > rows[0]["not_before_ms"].as_u64(), "{rows}");

    // After a power cut, one node alone has no majority.
    (1..=3).for_each(|number| three.kill(number));
    let alone = three.start(others[0]);
    wait_presents(others[0]);
    assert!(!alone.proc.output().contains("PRIVATE KEY"));
    assert_eq!((authority.orders(), authority.certificates()), (orders, 1));
}

const WRONG_SECRET: &str = "YW5vdGhlciBrZXksIHdoaWNoIEJJTkQgbGFja3MhISE=";

fn alone_config() -> String {
    format!(
        r#"
[admin]
socket = "@DIR@/sbc.sock"

[dns]
servers = "10.1.0.10:53"

{}data = "acme"
account-id = "customer"
account-secret = "{ACCOUNT_SECRET}"
dns = {{ server = "ns.example.test", key-name = "sbc", secret = "{WRONG_SECRET}" }}

[[certificate]]
name = "public"
domains = ["voice.example.test", "*.voice.example.test", "alias.example.test"]
challenge = "dns"
key-type = "ecdsa"

[[interface]]
name = "secure"
listen = "tls://10.1.0.11:5061"
tls = {{ certificates = {{ name = "public" }} }}

[control]
listen = "10.1.0.11:8443"
token = "0123456789abcdef"
certificate-name = "public"
"#,
        authority::section()
    )
}

#[test]
fn a_node_alone_gets_a_wildcard_by_dns_with_an_external_account() {
    if !can_make_namespaces("ACME by DNS") || !authority::is_installed("ACME by DNS") {
        return;
    }
    let net = Net::new(&["out", "sbc"]);
    net.link("out", "10.1.0.10/24", "sbc", "10.1.0.11/24");
    let dir = tempfile::tempdir().expect("temporary directory");
    let authority = Authority::start(&net.ns("out"), dir.path(), LIFE, true);
    let presented =
        |port| authority.presented(&format!("10.1.0.11:{port}"), "a.voice.example.test");
    let start = |config: &str| Node::start(&net.ns("sbc"), dir.path(), "sbc", config);
    let node = start(&alone_config());
    wait_alarm(&node, "BadSig");
    wait_alarm(&node, "TLS handshakes are refused");
    assert_eq!([presented(5061), presented(8443)], [None, None]);
    assert!(node.metric("sbc_certificate_failed_orders", "public") > 0);
    assert!(!node.run_ctl("certificates renew other").status.success());

    reload(&node, |text| text.replace(WRONG_SECRET, TSIG_SECRET));
    node.order("certificates renew public");
    let first = wait_for("the certificate", LONG, || presented(5061));
    wait_for("the API's certificate", LONG, || presented(8443));
    node.order("certificates renew public");
    wait_for("the renewal", LONG, || presented(5061).filter(|own| *own != first));
    // The renewal may need fewer: even with `PEBBLE_AUTHZREUSE=0`, Pebble reuses one authorization in
    // a hundred.
    wait_for("the three records of the first order to be removed", LONG, || {
        (authority.named.output().matches("deleting an RR at").count() >= 3).then_some(())
    });

    // On a slow machine the back-off ends before the first request, which then causes a third order.
    wait_for("the orders to end", LONG, || {
        let row = node.ctl("certificates list")["certificates"][0].take();
        let is_later = row["next_renewal_ms"].as_u64() > row["not_before_ms"].as_u64();
        (is_later && row["order"] == "").then_some(())
    });
    let certificates = authority.certificates();

    let shown = ["status", "certificates list", "config show"].map(|words| node.ctl(words));
    assert_eq!(shown[1]["certificates"][0]["last_failure"], "");
    let shown = format!("{} {}", Value::from(shown.to_vec()), node.proc.output());
    for secret in [ACCOUNT_SECRET, TSIG_SECRET, WRONG_SECRET, "PRIVATE KEY"] {
        assert!(!shown.contains(secret), "{secret}");
    }
    node.stop();

    let config = alone_config().replace(WRONG_SECRET, TSIG_SECRET);
    let node = start(&config);
    wait_for("the stored certificate", LONG, || presented(5061).filter(|own| *own != first));
    assert_eq!(authority.certificates(), certificates);
    node.stop();

    // Only debug builds can act as a release without items.
    if cfg!(debug_assertions) {
        let config = config.replace("data = \"acme\"", "")
            + "[node]\nname = \"old\"\n[cluster]\ndata = \"raft\"\n";
        let more = ["SBC_TEST_FORMAT=4".to_owned()];
        let node = Node::start_as(&net.ns("sbc"), dir.path(), "old", &config, &more);
        wait_alarm(&node, "nothing is ordered: the node old runs a release");
        assert!(!node.run_ctl("certificates renew public").status.success());
    }
}
