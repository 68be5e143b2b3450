//! Each way to change a node reports the warnings of the routing check that the change has introduced.

use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, wait_for};
use serde_json::{Value, json};

use crate::one::{PHONES, Server};

const ROUTES: &str = r#"
[[trunk]]
name = "carrier"
interface = "outside"
peers = "127.0.0.2"

[[trunk]]
name = "pbx"
interface = "outside"
peers = "127.0.0.3"

[[route]]
name = "inside"
source = "phones"
ruri-regex = '^10\d$'
target = "phones"

[[route]]
name = "out"
source = "phones"
target = "carrier"
"#;

const BARRING: &str = "[[route]]\nname = \"no-cuba\"\nruri = \"+53\"\nreject = 403\n";

#[track_caller]
fn assert_warns(reply: &Value, words: &str) {
    let warnings = reply["warnings"].as_array().expect("warnings");
    assert!(matches!(&warnings[..], [one] if one.to_string().contains(words)), "{reply}");
}

#[test]
fn a_change_reports_its_own_warnings_and_the_status_all_of_them() {
    if !can_make_namespaces("routing check") {
        return;
    }
    let server = Server::start(&format!("{PHONES}{ROUTES}"));
    let barred = server.file("document.toml", &format!("{PHONES}{ROUTES}{BARRING}"));
    assert_warns(&server.done(&format!("config plan {barred}")), "does not bar calls to +53");
    let applied = server.done(&format!("config apply {barred}"));
    assert!(applied["notes"].to_string().contains("does not bar calls to +53"), "{applied}");

    let users = server.file("users.csv", "name,password\n101,word\n201,word\n");
    assert_warns(&server.done(&format!("users import {users} --dry-run")), "to user 201 go to");
    assert_warns(&server.done(&format!("users import {users}")), "to user 201 go to");
    assert_warns(&server.done("users set 101 --alias 301"), "to alias 301 of user 101");
    let user = json!({ "password": "word" });
    assert_warns(&server.expect(201, "PUT /v1/provisioned-users/202", &user).body, "to user 202");
    let reached = server.expect(201, "PUT /v1/provisioned-users/102", &user);
    assert_eq!(reached.body["warnings"], json!([]));

    assert_warns(&server.done("numbers set +4930100 --to pbx"), "+4930100 match no route");
    let numbers = server.file("numbers.csv", "number,to\n+4930200,pbx\n");
    assert_warns(&server.done(&format!("numbers import {numbers}")), "+4930200 match no route");

    wait_for("all warnings in the status", LONG, || {
        let all = server.done("status")["routing_warnings"].to_string();
        ["+53", "user 202", "+4930200"].iter().all(|subject| all.contains(subject)).then_some(())
    });
}
