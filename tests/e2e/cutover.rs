//! The later steps of the migration guide: phones on a Kamailio and on the SBC, and repeated imports.

use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicBool, Ordering};

use sbc_kit::command::try_run;
use sbc_kit::mariadb::MariaDb;
use sbc_kit::node::sbc_node;
use sbc_tests::net::{Net, inside, wait_listening};
use sbc_tests::node::Node;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, wait_for};

use crate::causes::party::Party;

const SBC: &str = "127.0.0.1:5060";
const OLD: &str = "127.0.0.6:5060";
const PASSWORD: &str = "secret";

/// Dave has no phone.
const ROWS: &str = "
INSERT INTO subscriber (username, domain, password) VALUES ('alice', 'example.com', 'secret'),
  ('bob', 'example.com', 'secret'), ('dave', 'example.com', 'secret');
INSERT INTO dispatcher (setid, destination) VALUES (1, 'sip:127.0.0.3');
INSERT INTO address (grp, ip_addr) VALUES (1, '127.0.0.6');
CREATE USER old@'%' IDENTIFIED BY 'secret';
GRANT ALL ON sbc.* TO old@'%';";

/// On a stalled machine, a party may be slow to answer.
const EDITS: &str = r#"
admin.socket = "@DIR@/sbc.sock"
media = { allow-local = true, kernel = "off" }
overload = { delay-low = "2s", delay-high = "20s" }
trunk = [{ name = "phones", failover = { no-answer = "off" } }, @TRUNKS@]
"#;
const OLD_TRUNKS: &str = r#"{ name = "old-server", failover = { no-answer = "off" } },
    { name = "gw-127.0.0.3", failover = { no-answer = "off" } }"#;

/// The code block of the migration guide that has this text.
fn of_guide(text: &str) -> &'static str {
    let blocks = include_str!("../../docs/reference/migration.md").split("```").skip(1).step_by(2);
    let mut blocks = blocks.filter(|block| block.contains(text));
    blocks.next().and_then(|block| block.split_once('\n')).expect(text).1
}

/// Imports into `dir/name`, for the node in `dir/node`.
fn try_import(dir: &Path, name: &str, arguments: &[&str], edits: &str) -> Output {
    let file = dir.join("edits.toml");
    let edits = edits.replace("@DIR@", &dir.join("node").to_string_lossy());
    std::fs::write(&file, edits).expect("written");
    let mut command = sbc_node(&["import", "--listen", SBC, "--route", "users=dispatcher-1"]);
    try_run(command.args(arguments).arg("--edits").arg(file).arg("--output").arg(dir.join(name)))
}

/// Returns the file of the configuration.
fn import(dir: &Path, name: &str, arguments: &[&str], edits: &str) -> PathBuf {
    let done = try_import(dir, name, arguments, edits);
    assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    dir.join(name).join("sbc.toml")
}

fn start(ns: &str, dir: &Path, file: &Path) -> Node {
    Node::start(ns, dir, "node", &std::fs::read_to_string(file).expect("a configuration"))
}

fn reload(node: &Node, file: &Path) {
    std::fs::copy(file, node.dir.join("sbc.toml")).expect("copied");
    node.order("config reload");
}

/// The final status of a call. `callee` answers it, and must have got it if the status is 200.
fn call(caller: &Party, password: Option<&str>, called: &str, callee: &Party) -> u16 {
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let rang = scope.spawn(|| {
            let mut rang = false;
            wait_for("the end of the call", LONG, || {
                if let Some(invite) = callee.poll(|message| message.starts_with("INVITE")) {
                    callee.respond(&invite, "200 OK");
                    rang = true;
                }
                is_over.load(Ordering::Relaxed).then_some(rang)
            })
        });
        let invite = caller.invite_as(called, &format!("{:x}", rand::random::<u64>()));
        let answer = match password {
            Some(password) => caller.authenticate(&invite, password),
            None => caller.outcome(&invite),
        };
        is_over.store(true, Ordering::Relaxed);
        let status = answer[8..11].parse().expect("a status");
        assert!(rang.join().expect("the callee") || status != 200, "{called}: {answer}");
        status
    })
}

#[test]
fn no_call_fails_while_phones_move_from_a_kamailio() {
    if !can_make_namespaces("cut-over") {
        return;
    }
    let net = Net::new(&["all"]);
    let (ns, dir) = (net.ns("all"), tempfile::tempdir().expect("a directory"));
    let dir = dir.path();
    let database = inside(&ns, || MariaDb::start_with(&["--port=3307"]));
    database.load_kamailio(&["auth_db", "usrloc", "dispatcher", "permissions"]);
    database.sql(ROWS);
    let bridge = of_guide("lookup(\"location\")").replace("192.0.2.10", "127.0.0.1");
    let script = include_str!("../peers/kamailio-old.cfg");
    let script = script.replace("\n@BRIDGE@", &format!("\n{bridge}"));
    let kamailio = crate::upstream::kamailio(&ns, dir, &script);
    wait_listening(&ns, 5060);
    let party = |address, user, server| Party::new(&ns, address, user, server);
    let (alice, bob) = (party("127.0.0.2:5060", "alice", SBC), party("127.0.0.2:5062", "bob", OLD));
    let carrier = party("127.0.0.3:5060", "+4989100", SBC);
    let carrier_at_old = party("127.0.0.3:5062", "+4989100", OLD);
    bob.register("b", PASSWORD, 600);

    // Step 4: Alice has moved, and Bob has not.
    let url = database.url();
    let arguments = ["--database", &url, "--old-server", OLD, "--route", "address-1=dispatcher-1"];
    let edits = EDITS.replace("@TRUNKS@", OLD_TRUNKS);
    let node = start(&ns, dir, &import(dir, "node", &arguments, &edits));
    alice.register("a", PASSWORD, 600);
    let everybody_reaches_everybody = || {
        assert_eq!(call(&alice, Some(PASSWORD), "bob", &bob), 200);
        assert_eq!(call(&bob, Some(PASSWORD), "alice", &alice), 200);
        assert_eq!(call(&carrier, None, "bob", &bob), 200);
        assert_eq!(call(&carrier_at_old, None, "alice", &alice), 200);
    };
    everybody_reaches_everybody();
    assert_eq!(call(&alice, Some(PASSWORD), "+4930123", &carrier), 200);
    // A loop would end with 482 or 483.
    assert_eq!(call(&alice, Some(PASSWORD), "dave", &carrier), 480);
    assert_eq!(call(&bob, Some(PASSWORD), "dave", &carrier), 480);
    // The old server passes on what it cannot find, and its address is in a list with routes.
    assert_eq!(call(&carrier_at_old, None, "+4930123", &carrier), 404);

    // Step 5: the users come from the table, and the routes have to follow.
    let sql = format!("{edits}[registrar]\nusers-file = false\nsql.database = \"{url}\"\n");
    let refused = try_import(dir, "step-5", &arguments, &sql);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("for-users does not know"));
    let by_name = ["users", "from-old-server"].map(|name| {
        format!("[[route]]\nname = \"{name}\"\nfor-users = false\nruri-regex = '^[a-z]'\n")
    });
    let edits = sql + &by_name.concat();
    drop(node);
    let node = start(&ns, dir, &import(dir, "step-5", &arguments, &edits));
    alice.register("a2", PASSWORD, 600);
    everybody_reaches_everybody();

    // Step 6: the old server stops before Bob has registered again.
    let last = import(dir, "step-6", &[&arguments[..], &["--registrations"]].concat(), &edits);
    reload(&node, &last);
    let registrations = last.with_file_name("registrations.json");
    let added = node.ctl(&format!("registrations import {}", registrations.display()));
    assert_eq!(added["added"], 1, "{added}");
    drop(kamailio);
    // A party responds to its server, whoever has sent the request.
    drop(bob);
    let bob = party("127.0.0.2:5062", "bob", SBC);
    assert_eq!(call(&carrier, None, "bob", &bob), 200);
    assert_eq!(call(&alice, Some(PASSWORD), "bob", &bob), 200);
}

#[test]
fn a_repeated_import_is_one_version_and_none_if_no_table_has_changed() {
    if !can_make_namespaces("repeated import") {
        return;
    }
    let net = Net::new(&["all"]);
    let (ns, dir) = (net.ns("all"), tempfile::tempdir().expect("a directory"));
    let (dir, tables) = (dir.path(), dir.path().join("tables"));
    std::fs::create_dir(&tables).expect("a directory");
    let portal_writes = |user: &str, gateway: &str| {
        let subscriber =
            format!("username(str) domain(str) password(str)\n{user}:example.com:secret\n");
        std::fs::write(tables.join("subscriber"), subscriber).expect("written");
        let dispatcher =
            format!("setid(int) destination(str) description(str)\n1:{gateway}:carrier\n");
        std::fs::write(tables.join("dispatcher"), dispatcher).expect("written");
    };
    let url = format!("text://{}", tables.display());
    let edits = EDITS
        .replace("@TRUNKS@", r#"{ name = "carrier", failover = { no-answer = "off" } }"#)
        + "node.configuration = \"cluster\"\ncluster.data = \"@DIR@/raft\"\n";
    let import = |name| import(dir, name, &["--database", &url, "--inline-users"], &edits);
    portal_writes("alice", "127.0.0.3");
    let node = start(&ns, dir, &import("node"));
    let version = || node.try_ctl("config versions")?["running"].as_u64();
    let apply = |name| {
        node.order(&format!("config apply {}", import(name).display()));
        version().expect("a version")
    };
    wait_for("the first version", LONG, || version().filter(|number| *number > 0));
    let first = apply("first");
    assert_eq!(apply("unchanged"), first);

    portal_writes("bob", "127.0.0.4");
    assert_eq!(apply("changed"), first + 1);
    let party = |address, user| Party::new(&ns, address, user, SBC);
    let carrier = party("127.0.0.4:5060", "carrier");
    assert_eq!(call(&party("127.0.0.2:5060", "bob"), Some(PASSWORD), "+4930123", &carrier), 200);
    assert_eq!(call(&party("127.0.0.2:5062", "alice"), Some(PASSWORD), "+4930123", &carrier), 407);
}
