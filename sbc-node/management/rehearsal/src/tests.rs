//! Files of calls that go as expected, that do not, and that cannot be read.

mod manual;

use std::path::PathBuf;

use crate::*;

/// Writes a configuration, a script and a file of calls into a folder and plays the calls.
fn rehearse(config: &str, script: &str, calls: &str) -> Result<Report, String> {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| {
        std::fs::write(dir.path().join(name), text).unwrap();
    };
    write("sbc.toml", config);
    write("policy.lua", script);
    write("short.csv", "user,dialled,number\nalice,7,+4930123\n");
    write("calls.toml", &format!("config = \"sbc.toml\"\n{calls}"));
    run(&dir.path().join("calls.toml"))
}

const CONFIG: &str = r#"
[[interface]]
name = "inside"
listen = "udp://10.0.0.10:5060"
media = { ports = "20000-29999" }

[[interface]]
name = "outside"
listen = "udp://192.0.2.10"
media = { ports = "30000-39999" }

[[trunk]]
name = "pbx"
interface = "inside"
peers = "10.0.0.20"
headers = { accept = "X-*" }

[[trunk]]
name = "one"
interface = "outside"
peers = "sip.one.example"
headers = { pass = "X-*" }

[[trunk]]
name = "two"
interface = "outside"
peers = "198.51.100.2"
media-security = "sdes"

[[group]]
name = "carriers"
trunks = ["one", "two"]

[[route]]
source = "pbx"
ruri = "+49900"
reject = 403

[[route]]
source = "pbx"
target = "carriers"

[[route]]
source = ["one", "two"]
target = "pbx"

[[lookup]]
name = "cnam"
use = "caller-name"
trunk = "one"
txt = "{1}.cnam.example"

[[rule]]
trunk = "one"
direction = "out"
set = { X-Rule = "{from.user}" }

[script]
file = "policy.lua"
"#;

const SCRIPT: &str = r#"
function on_request(req)
  if req:header("X-Vip") then return req:route("two") end
end
"#;

#[test]
fn calls_go_where_the_configuration_and_the_script_send_them() {
    let calls = r#"
[lookups]
cnam = "ACME"

[[call]]
name = "the first carrier gets the call"
from = "pbx"
caller = "100"
called = "+4930"
headers = { X-A = "1" }
expect = { status = 200, targets = ["one"], called = "+4930", caller = "100", headers = { X-A = "1", X-Rule = "100" } }

[[call]]
name = "the second one takes over"
from = "pbx"
caller = "100"
called = "+4930"
answers = { one = 503 }
expect = { status = 200, targets = ["one", "two"], headers = { X-Rule = "" } }

[[call]]
name = "premium numbers are refused"
from = "pbx"
caller = "100"
called = "+499001"
expect = { status = 403, targets = [] }

[[call]]
name = "the script knows important callers"
from = "pbx"
caller = "100"
called = "+4930"
headers = { X-Vip = "yes" }
expect = { targets = ["two"] }

[[call]]
name = "callers from outside have a name"
from = "one"
caller = "+1"
called = "100"
expect = { targets = ["pbx"], headers = { From = "x" } }
"#;
    let report = rehearse(CONFIG, SCRIPT, calls).unwrap();
    let lines: Vec<&str> = report.text.lines().collect();
    assert_eq!(
        lines[..10],
        [
            "ok    the first carrier gets the call",
            "      to one as +4930, 200 OK",
            "ok    the second one takes over",
            "      to one, then two as +4930, 200 OK",
            "ok    premium numbers are refused",
            "      to no trunk, 403 Forbidden: refused here: a route blocks it (route route-1)",
            "ok    the script knows important callers",
            "      to two as +4930, 200 OK",
            "FAIL  callers from outside have a name",
            "      to pbx as 100, 200 OK",
        ],
        "{}",
        report.text
    );
    assert!(lines[10].starts_with("      From: \"\"ACME\" <sip:+1@"), "{}", report.text);
    assert_eq!((lines.last(), report.failed), (Some(&"5 calls, 1 failed"), 1));
}

#[test]
fn phones_log_in_and_are_called() {
    let config = format!(
        "{CONFIG}\n[[trunk]]\nname = \"phones\"\ninterface = \"outside\"\n\
         [registrar]\ntrunk = \"phones\"\ndomains = \"example.com\"\nspeed-dials = \"short.csv\"\n\
         [[user]]\nname = \"alice\"\nha1-md5 = \"b1726872c344b6dc8365b774f8fd6412\"\n\
         [[user]]\nname = \"bob\"\nha1-md5 = \"2664cba6663a734ef3a6fefc0c0d0821\"\n\
         [[route]]\nsource = \"phones\"\nruri = \"+49\"\ntarget = \"one\"\n\
         [[route]]\nsource = \"phones\"\nevents = \"message-summary\"\ntarget = \"one\"\n\
         [[route]]\nsource = \"phones\"\nmethods = \"PUBLISH\"\nreject = 403\n\
         [[route]]\nsource = \"phones\"\ntarget = \"phones\"\n"
    );
    let calls = r#"
[[call]]
name = "a phone calls another"
from = "phones"
caller = "alice"
called = "bob"
registered = ["bob"]
expect = { status = 200, targets = ["phones"] }

[[call]]
name = "a short number of the user"
from = "phones"
caller = "alice"
called = "7"
expect = { status = 200, targets = ["one"], called = "+4930123" }

[[call]]
name = "a message reaches all phones of a user"
from = "phones"
caller = "alice"
called = "bob"
method = "MESSAGE"
registered = ["bob"]
expect = { status = 200, targets = ["phones"] }

[[call]]
name = "the voicemail sends MWI"
from = "phones"
caller = "alice"
called = "alice"
method = "SUBSCRIBE"
event = "message-summary"
answers = { one = 202 }
expect = { status = 202, targets = ["one"], called = "alice", headers = { Event = "message-summary" } }

[[call]]
name = "nobody publishes"
from = "phones"
caller = "alice"
called = "alice"
method = "PUBLISH"
event = "presence"
expect = { status = 403, targets = [] }

[[call]]
name = "one that is off"
from = "phones"
caller = "alice"
called = "bob"
expect = { status = 480 }
"#;
    let report = rehearse(&config, SCRIPT, calls).unwrap();
    assert_eq!(report.failed, 0, "{}", report.text);
}

#[test]
fn a_mistake_names_file_and_line() {
    let error =
        |config, script, calls| rehearse(config, script, calls).map(|r| r.text).unwrap_err();
    let wrong = error(CONFIG, SCRIPT, "[[call]]\nname = \"x\"\nform = \"pbx\"\n");
    assert!(wrong.contains("calls.toml") && wrong.contains("unknown field `form`"), "{wrong}");
    let wrong = error(CONFIG, "function on_request(", "call = []");
    assert!(wrong.contains("sbc.toml") && wrong.contains("policy.lua:1:"), "{wrong}");
}

#[test]
fn an_error_of_the_script_shows_with_its_line() {
    let script = r#"function on_request(req)
  local account = req:header("X-Account")
  if account:match("^7") then return req:reject(403) end
end
function on_branch(req)
  req:set("Via", "x")
end
"#;
    let call = "[[call]]\nname = \"c\"\nfrom = \"pbx\"\ncaller = \"1\"\ncalled = \"2\"\n";
    let report = rehearse(CONFIG, script, call).unwrap();
    for wanted in ["on_request: policy.lua:3: attempt to index", "on_branch: policy.lua:6: Via: "] {
        assert!(report.text.contains(wanted), "{}", report.text);
    }
}

#[test]
fn the_examples_give_the_expected_results() {
    let folder = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../../deploy/examples");
    for (name, calls) in [
        ("policy", 14),
        ("lcr", 9),
        ("residential", 8),
        ("office", 7),
        ("balancer", 5),
        ("phones-pbx", 7),
        ("tenants", 6),
        ("directory", 3),
        ("redirect", 4),
        ("proxy", 4),
    ] {
        let report = run(&folder.join(name).join(format!("{name}.calls"))).unwrap();
        assert_eq!(report.failed, 0, "{name}: {}", report.text);
        assert!(!report.text.contains("script error"), "{name}: {}", report.text);
        let all = format!("{calls} calls, 0 failed\n");
        assert!(report.text.ends_with(&all), "{name}: {}", report.text);
    }
}

#[test]
fn a_call_is_rehearsed_at_the_front_and_in_a_cell_of_a_fleet() {
    let shared = "fleet = { key = 'the key of this fleet', address = '192.0.2.1', front = '10.0.0.1', \
                  cell = { name = 'a', peers = '10.0.1.1' } }\n\
                  trunk = [{ name = 'pbx', interface = 'all', peers = '192.0.2.20' }, \
                  { name = 'carrier', interface = 'all', peers = 'tcp://sip.example.net', through-front = true }]\n\
                  route = { source = 'pbx', target = 'carrier' }\n";
    let front = "interface = [{ name = 'all', mode = 'proxy', listen = ['udp://192.0.2.1', 'tcp://192.0.2.1'] }, \
                 { name = 'fleet', mode = 'proxy', listen = 'udp://10.0.0.1:5090' }]\n";
    let cell = "node.cell = 'a'\n\
                interface = [{ name = 'all', listen = 'udp://192.0.2.2', media.ports = '20000-29999' }, \
                { name = 'fleet', listen = 'udp://10.0.1.1:5090' }]\n";
    for (own, target) in [(front, "cell:a"), (cell, "carrier")] {
        let calls = format!(
            "[[call]]\nname = 'out'\nfrom = 'pbx'\ncaller = '1'\ncalled = '2'\nexpect = {{ status = 200, targets = ['{target}'] }}"
        );
        let report = rehearse(&format!("{own}{shared}"), "", &calls).unwrap();
        assert_eq!(report.failed, 0, "{}", report.text);
    }
}
