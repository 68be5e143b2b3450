//! `sbc-node import` on a MariaDB with Kamailio's schema, and calls through a node with its result.

use std::path::Path;
use std::process::Output;

use sbc_kit::mariadb::MariaDb;
use sbc_kit::node::sbc_node;
use sbc_sip::digest::{Account, Answerer};
use sbc_tests::net::Net;
use sbc_tests::node::Node;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, wait_for};

use crate::causes::party::Party;

const SBC: &str = "127.0.0.1:5060";
const PASSWORD: &str = "re@d/only%";
const CHALLENGE: &str = "Digest realm=\"carrier\", nonce=\"n\"";

/// Bob's password is UTF-8 in a Latin-1 column. The PBX is in two tables, and Alice has only an HA1.
const ROWS: &str = "
INSERT INTO subscriber (username, domain, password, ha1) VALUES
  ('alice', 'example.com', '', md5('alice:example.com:old')),
  ('bob', 'example.com', x'6772c3bc6e', ''),
  ('=evil name', 'example.com', 'x', '');
INSERT INTO dbaliases (alias_username, alias_domain, username, domain) VALUES
  ('+4930555', 'example.com', 'alice', 'example.com');
INSERT INTO speed_dial (username, domain, sd_username, new_uri) VALUES
  ('bob', 'example.com', '11', 'sip:+4989123@example.com');
INSERT INTO dispatcher (setid, destination, priority) VALUES
  (1, 'sip:127.0.0.3', 9), (1, 'sip:127.0.0.3:5070', 1);
INSERT INTO address (grp, ip_addr) VALUES (1, '127.0.0.3'), (2, '127.0.0.4');
INSERT INTO uacreg (l_uuid, l_username, r_username, r_domain, auth_username, auth_ha1, auth_proxy)
  VALUES ('u', 'bob', '700', 'carrier.example', 'acct', md5('acct:carrier:pw'), 'sip:127.0.0.5');
INSERT INTO trusted (src_ip, proto) VALUES ('127.0.0.9', 'any');
CREATE USER reader@localhost IDENTIFIED BY 're@d/only%';
GRANT SELECT ON sbc.* TO reader@localhost;";

const FOR_TESTS: &str =
    "\n[admin]\nsocket = \"@DIR@/sbc.sock\"\n[media]\nallow-local = true\nkernel = \"off\"\n";

fn import(database: &MariaDb, password: &str, output: &Path) -> Output {
    let file = database.at().join("password");
    std::fs::write(&file, format!("{password}\n")).expect("written");
    let mut command = sbc_node(&["import", "--listen", SBC, "--route", "users=dispatcher-1"]);
    command.args(["--database", &database.url().replacen("root@", "reader@", 1)]);
    command.arg("--password-file").arg(file).arg("--output").arg(output).output().expect("runs")
}

/// Calls a number, which `callee` gets as `arrives_as` and answers.
fn call(caller: &Party, password: Option<&str>, number: &str, callee: &Party, arrives_as: &str) {
    std::thread::scope(|scope| {
        scope.spawn(|| {
            callee.respond(&callee.expect(&format!("INVITE sip:{arrives_as}@")), "200 OK")
        });
        let invite = caller.invite(number);
        let answer = match password {
            Some(password) => caller.authenticate(&invite, password),
            None => caller.outcome(&invite),
        };
        assert!(answer.starts_with("SIP/2.0 200"), "{number}: {answer}");
    });
}

/// Answers a REGISTER that has come: with 200 if it proves the old password, else with a challenge.
fn answer_register(carrier: &Party) {
    let Some(register) = carrier.poll(|message| message.starts_with("REGISTER")) else { return };
    let account = Account { username: "acct".into(), realm: None, password: "pw".into() };
    let mut answerer = Answerer::choose([CHALLENGE].into_iter(), &account).expect("a challenge");
    let proof = answerer.authorize("REGISTER", "sip:carrier.example", b"", "c");
    assert!(register.contains("<sip:700@carrier.example>"), "{register}");
    match register.contains(&proof) {
        true => {
            let contact = register.lines().find(|line| line.starts_with("Contact:")).expect("one");
            carrier.respond(&register, &format!("200 OK\r\n{contact}\r\nExpires: 3600"));
        }
        false => carrier.respond(&register, &format!("401 No\r\nWWW-Authenticate: {CHALLENGE}")),
    }
}

#[test]
fn a_node_carries_the_calls_of_an_imported_kamailio() {
    if !can_make_namespaces("import") {
        return;
    }
    let database = MariaDb::start();
    database.load_kamailio(&[
        "auth_db",
        "alias_db",
        "speeddial",
        "dispatcher",
        "permissions",
        "uac",
    ]);
    database.sql(ROWS);
    let dir = tempfile::tempdir().expect("a directory");
    let result = dir.path().join("node");

    let refused = import(&database, "hunter2", &result);
    let message = String::from_utf8_lossy(&refused.stderr);
    assert!(message.contains("Access denied") && !message.contains("hunter2"), "{message}");
    assert!(!refused.status.success() && !result.exists());
    let done = import(&database, PASSWORD, &result);
    let summary = String::from_utf8_lossy(&done.stdout);
    assert!(summary.contains("subscriber (version 7): 2 of 3 rows"), "{done:?}");
    let report = std::fs::read_to_string(result.join("report.csv")).expect("a report");
    assert!(report.contains("subscriber,3,row left out,username,'=evil name,"), "{report}");
    assert!(report.contains("trusted,,table left out"), "{report}");

    let net = Net::new(&["sbc"]);
    let ns = net.ns("sbc");
    let party = |address, user| Party::new(&ns, address, user, SBC);
    let (alice, bob) = (party("127.0.0.2:5060", "alice"), party("127.0.0.2:5062", "bob"));
    let (pbx, customer) = (party("127.0.0.3:5060", "pbx"), party("127.0.0.4:5060", "customer"));
    let carrier = party("127.0.0.5:5060", "carrier");
    let config = std::fs::read_to_string(result.join("sbc.toml")).expect("a configuration");
    // On a stalled machine, a party may be slow to answer.
    let config = config.replace("[[trunk]]\n", "[[trunk]]\nfailover = { no-answer = \"off\" }\n");
    let node = Node::start(&ns, dir.path(), "node", &(config + FOR_TESTS));

    wait_for("the registration", LONG, || {
        answer_register(&carrier);
        node.ctl("trunks list").to_string().contains("\"registered\"").then_some(())
    });
    alice.register("a", "old", 600);
    bob.register("b", "grün", 600);
    call(&customer, None, "+4930555", &alice, "alice");
    call(&carrier, None, "bob", &bob, "bob");
    call(&bob, Some("grün"), "11", &pbx, "+4989123");
    let relayed = customer.outcome(&customer.invite("+4989999"));
    assert!(relayed.starts_with("SIP/2.0 404"), "{relayed}");
}
