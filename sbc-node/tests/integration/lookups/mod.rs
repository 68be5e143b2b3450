//! Look-ups in a real slapd and a real memcached, through a node.

mod servers;

use std::cell::Cell;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::Path;

use nix::sys::signal::Signal;
use sbc_kit::eventually;

use crate::process::{Node, Phone};
use servers::{Directory, PASSWORD, certificates, memcached, store};

/// Refuses each call with the result of the look-up in its headers.
const SCRIPT: &str = r#"
function on_request(req)
  local argument = (req:header("X-Argument") or ""):gsub("~", "\r\n")
  local found, why = sbc.lookup(req:header("X-Lookup"), argument)
  req:reject(480, found or (why and "failed: " .. why) or "nothing")
end
"#;

/// A node with look-ups and a script, and a caller.
struct Bench {
    node: Node,
    caller: Phone,
    calls: Cell<u32>,
}

impl Bench {
    fn start(config: &str, script: &str) -> Bench {
        let node = Node::start();
        std::fs::write(node.path("script.lua"), script).unwrap();
        node.edit(|text| {
            format!("{text}{config}\n[script]\nfile = \"script.lua\"\ntime-limit = \"1s\"\n")
        });
        let (code, out) = node.ctl_text("config reload");
        assert_eq!(code, 0, "{out}");
        let caller = Phone::at(node.pbx);
        Bench { node, caller, calls: Cell::new(0) }
    }

    fn invite(&self) -> String {
        self.calls.set(self.calls.get() + 1);
        self.caller.invite(self.node.inside, &self.calls.get().to_string())
    }

    fn ask(&self, lookup: &str, argument: &str) -> String {
        let headers = format!("X-Lookup: {lookup}\r\nX-Argument: {argument}\r\nMax-Forwards");
        let invite = self.invite().replace("Max-Forwards", &headers);
        self.caller.send(self.node.inside, &invite);
        let response = self.caller.receive("SIP/2.0 480 ");
        self.caller.send(self.node.inside, &self.caller.ack(&invite));
        response.lines().next().unwrap().trim_start_matches("SIP/2.0 480 ").to_owned()
    }

    /// For a look-up with a short deadline, which a busy machine may miss.
    fn ask_until(&self, lookup: &str, argument: &str, wanted: &str) {
        eventually(wanted, || self.ask(lookup, argument).contains(wanted).then_some(()));
    }

    fn alarms(&self) -> String {
        self.node.ctl("status")["alarms"].to_string()
    }

    fn wait_for_alarm(&self, text: &str) {
        eventually(text, || self.alarms().contains(text).then_some(()));
    }
}

/// A look-up without a cache. `keys` are those of its kind.
fn lookup(name: &str, deadline: &str, keys: &str) -> String {
    format!(
        "[[lookup]]\nname = \"{name}\"\ncache = \"0s\"\nper-second = 100000\ndeadline = \"{deadline}\"\n{keys}\n"
    )
}

fn search(servers: &str, more: &str) -> String {
    format!(
        "ldap = \"(cn={{1}})\"\nbase = \"dc=example,dc=com\"\nserver = {servers}\n\
         bind-dn = \"cn=sbc,dc=example,dc=com\"\npassword = \"{PASSWORD}\"\n{more}"
    )
}

#[test]
fn a_directory_is_searched_by_tls_and_each_fault_has_its_cause() {
    let keys = tempfile::tempdir().unwrap();
    let ca = format!("ca = {:?}\n", certificates(keys.path()));
    let mut directory = Directory::start(keys.path());
    let plain = format!("\"ldap://{}\"", directory.server.address);
    let ldaps = format!("\"ldaps://{}\"", directory.ldaps);
    // An empty sequence, which lacks the id of a message.
    let broken = TcpListener::bind("127.0.0.1:0").unwrap();
    let malformed = format!("\"ldap://{}\"", broken.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = broken.accept().unwrap();
        stream.read_exact(&mut [0]).unwrap();
        stream.write_all(&[0x30, 0]).unwrap();
        stream.read_to_end(&mut Vec::new())
    });
    let by_dn = search(&plain, "scope = \"base\"").replace("base = \"dc", "base = \"cn={1},dc");
    let config = [
        ("ldaps", search(&ldaps, &format!("{ca}attribute = \"DISPLAYNAME\""))),
        (
            "starttls",
            search(
                &plain,
                &format!("{ca}starttls = true\nattribute = \"mail\"\nseparator = \" \""),
            ),
        ),
        ("dn", by_dn),
        ("photo", search(&plain, "attribute = \"jpegPhoto\"")),
        ("untrusted", search(&plain, "starttls = true")),
        ("other-name", search(&ldaps.replace("127.0.0.1", "localhost"), &ca)),
        ("password", search(&plain, "").replace(PASSWORD, "wrong")),
        ("base", search(&plain, "").replace("base = \"dc", "base = \"dc=zones,dc")),
        ("malformed", search(&malformed, "")),
    ];
    let bench =
        Bench::start(&config.map(|(name, keys)| lookup(name, "15s", &keys)).concat(), SCRIPT);
    for (name, argument, wanted) in [
        ("ldaps", "anna", "Anna Example"),
        ("ldaps", "bert", "nothing"),
        ("ldaps", "nobody", "nothing"),
        ("ldaps", "*", "nothing"),
        ("ldaps", "x)(cn=anna", "nothing"),
        ("starttls", "anna", "anna@example.com a@example.com"),
        ("dn", "anna", "cn=anna,dc=example,dc=com"),
        ("dn", "anna,dc=zones", "nothing"),
        ("photo", "anna", "failed: jpegPhoto is not text"),
    ] {
        assert_eq!(bench.ask(name, argument), wanted, "{name} {argument}");
    }
    for (name, cause) in [
        ("untrusted", "invalid peer certificate"),
        ("other-name", "not valid for name"),
        ("password", "invalidCredentials"),
        ("password", "invalidCredentials"),
        ("password", "invalidCredentials"),
        ("base", "it does not have the base"),
        ("malformed", "its answer is malformed"),
    ] {
        let answer = bench.ask(name, "anna");
        assert!(answer.starts_with("failed: ") && answer.contains(cause), "{name}: {answer}");
    }
    bench.wait_for_alarm("invalidCredentials");
    assert!(!bench.node.ctl_text("config show").1.contains(PASSWORD));

    // The first call after a restart finds its connection closed, and makes another.
    directory.server.restart();
    assert_eq!(bench.ask("starttls", "anna"), "anna@example.com a@example.com");
}

#[test]
fn the_second_directory_answers_while_the_first_hangs() {
    let keys = tempfile::tempdir().unwrap();
    certificates(keys.path());
    let [first, second] = [(); 2].map(|()| Directory::start(keys.path()));
    let servers =
        format!("[\"ldap://{}\", \"ldap://{}\"]", first.server.address, second.server.address);
    let bench =
        Bench::start(&lookup("both", "300ms", &search(&servers, "attribute = \"sn\"")), SCRIPT);
    let ask = || eventually("an answer", || (bench.ask("both", "anna") == "A").then_some(()));
    ask();
    first.server.signal(Signal::SIGSTOP);
    let alarm =
        format!("lookup both: server ldap://{} fails: no answer in time", first.server.address);
    eventually(&alarm, || {
        ask();
        bench.alarms().contains(&alarm).then_some(())
    });
    first.server.signal(Signal::SIGCONT);
    drop(second);
    ask();
    eventually("the end of the alarm", || (!bench.alarms().contains(&alarm)).then_some(()));
}

#[test]
fn the_example_sends_a_number_to_teams_if_the_directory_has_it() {
    let keys = tempfile::tempdir().unwrap();
    let ca = certificates(keys.path());
    let mut directory = Directory::start(keys.path());
    let example = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/examples/directory");
    let read = |name: &str| std::fs::read_to_string(example.join(name)).unwrap();
    let text = read("directory.toml");
    let section = text[text.find("[[lookup]]").unwrap()..]
        .replace("dc1.example.com", &sbc_kit::ports::free_local().to_string())
        .replace("dc2.example.com", &directory.ldaps.to_string())
        .replace("# ca = \"company-ca.pem\"", &format!("ca = {ca:?}"))
        .replace("${file:directory.secret}", PASSWORD)
        .replace("deadline = \"1s\"", "deadline = \"15s\"");
    let teams = Phone::on([127, 0, 0, 2]);
    let trunk = format!(
        "[[trunk]]\nname = \"teams\"\ninterface = \"inside\"\npeers = \"{}\"\n",
        teams.address
    );
    let bench = Bench::start(&format!("{trunk}{section}"), &read("directory.lua"));
    let (node, pbx) = (&bench.node, &bench.caller);
    let carrier = Phone::at(node.carrier);
    let reaches = |number: &str, callee: &Phone| {
        let invite = carrier.invite(node.outside, &number[1..]).replace("4912345", number);
        carrier.send(node.outside, &invite);
        callee.answer(&callee.receive(&format!("INVITE sip:{number}@")), 486, "Busy Here", false);
        assert!(carrier.receive("SIP/2.0 486").contains(number));
        carrier.send(node.outside, &carrier.ack(&invite));
    };
    reaches("+4930555101", &teams);
    reaches("+4930555102", &teams);
    reaches("+493055510", pbx);
    directory.server.stop();
    reaches("+4930555103", pbx);
}

#[test]
fn memcached_gives_values_of_any_server_and_takes_no_commands_from_callers() {
    let [mut first, second] = [(); 2].map(|()| memcached());
    store(&first, "k:one", b" 1 \n");
    store(&first, "k:binary", &[0xff, 0]);
    store(&first, "k:long", &[b'x'; 20_000]);
    store(&second, "k:two", b"2");
    let keys = |servers: String| format!("memcached = \"k:{{1}}\"\nserver = {servers}");
    let both = keys(format!("[\"{}\", \"memcached://{}\"]", first.address, second.address));
    let config = lookup("both", "15s", &both)
        + &lookup("short", "200ms", &keys(format!("\"{}\"", first.address)));
    let bench = Bench::start(&config, SCRIPT);
    for (argument, wanted) in [
        ("x~flush_all~", "nothing"),
        ("x k:one", "nothing"),
        (&*"x".repeat(249), "nothing"),
        ("one", "1"),
        ("two", "2"),
        ("three", "nothing"),
        ("binary", "failed: the value is not text"),
        ("long", "failed: the value has more than 16384 bytes"),
    ] {
        assert_eq!(bench.ask("both", argument), wanted, "{argument}");
    }

    // The late answer about one key is not taken for the next key's.
    eventually("an answer", || (bench.ask("short", "one") == "1").then_some(()));
    first.signal(Signal::SIGSTOP);
    bench.ask_until("short", "one", "no answer in time");
    assert_eq!(bench.ask("both", "two"), "2");
    first.signal(Signal::SIGCONT);
    let is_late = |answer: &String| answer.contains("no answer in time");
    let answer = eventually("an answer", || {
        Some(bench.ask("short", "three")).filter(|answer| !is_late(answer))
    });
    assert_eq!(answer, "nothing");

    first.stop();
    for _ in 0..3 {
        assert!(bench.ask("both", "three").starts_with("failed: "));
    }
    bench.wait_for_alarm("Connection refused");
    first.restart();
    bench.ask_until("both", "three", "nothing");
}
