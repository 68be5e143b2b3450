//! Tests the first steps of a new user: `sbc-node init`, then `check`, then a first call.

mod sequences;
mod standard;

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;

use sbc_config::template::TEMPLATES;
use sbc_kit::command::{binary, outcome, run, with_input};
use sbc_kit::eventually;
use sbc_kit::node;
use sbc_kit::ports::free_local;

use crate::process::register::registering;
use crate::process::{Node, Phone, sbc_node};
use crate::zone::Zone;

/// Runs `sbc-node init` with these answers; returns its exit code and output.
fn init(file: &Path, answers: &[&str]) -> (i32, String) {
    with_input(node::sbc_node(&["init"]).arg(file), &answers.join("\n"))
}

#[test]
fn each_template_passes_the_check_without_a_query() {
    // The names of platforms are looked up at this name server alone.
    let server = Zone::new(&[]).serve();
    for template in TEMPLATES {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("sbc.toml");
        let path = file.to_str().unwrap();
        let (code, out, errors) = sbc_node(&["init", "--template", template.name, path]);
        assert_eq!(code, 0, "{}: {out}{errors}", template.name);
        let text = std::fs::read_to_string(&file).unwrap();
        let dns = format!("{text}\n[dns]\nservers = [\"{server}\"]\n");
        std::fs::write(&file, dns).unwrap();
        let (code, out, errors) = sbc_node(&["check", path]);
        assert_eq!(code, 0, "{}: {out}{errors}", template.name);

        // A second `init` does not overwrite the configuration.
        let (code, _, errors) = sbc_node(&["init", "--template", template.name, path]);
        assert!(code == 1 && errors.contains("is there already"), "{code} {errors}");
        assert!(std::fs::read_to_string(&file).unwrap().contains("[dns]"));
    }
}

#[test]
fn a_pair_gets_a_file_for_its_witness_with_the_same_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let answers = ["pair", "lo", "192.0.2.1", "192.0.2.2", "w.example", "192.0.2.4", "192.0.2.5"];
    let (code, out) = init(&dir.path().join("sbc.toml"), &answers);
    assert_eq!(code, 0, "{out}");
    let file = dir.path().join("witness.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains("advertise = \"w.example\""), "{text}");
    assert!(text.contains("seeds = [\"192.0.2.1\", \"192.0.2.2\"]"), "{text}");
    let (code, out, errors) = sbc_node(&["check", file.to_str().unwrap()]);
    assert_eq!(code, 0, "{out}{errors}");

    let (code, out) = init(&dir.path().join("other.toml"), &answers);
    assert!(code == 1 && !dir.path().join("other.toml").exists(), "{out}");
}

#[test]
fn a_fleet_gets_a_file_for_each_cell_with_the_shared_part_of_the_front() {
    let dir = tempfile::tempdir().unwrap();
    let addresses: Vec<String> = (1..=12).map(|host| format!("192.0.2.{host}")).collect();
    let answers = ["fleet", "lo"].into_iter().chain(addresses.iter().map(String::as_str));
    let (code, out) = init(&dir.path().join("sbc.toml"), &answers.collect::<Vec<_>>());
    assert_eq!(code, 0, "{out}");
    let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
    let front = read("sbc.toml");
    let shared = |text: &str| sbc_config::documents::split(text).ok().unwrap().shared;
    for (name, first) in [("cell-a.toml", 5), ("cell-b.toml", 8)] {
        let text = read(name);
        assert_eq!(shared(&text), shared(&front));
        assert!(text.contains(&format!("seeds = [\"192.0.2.{first}\"")), "{text}");
        let (code, out, errors) = sbc_node(&["check", dir.path().join(name).to_str().unwrap()]);
        assert_eq!(code, 0, "{out}{errors}");
    }
    let listed = read("fleet.toml");
    let listed: Vec<_> = listed.split('"').filter(|it| it.starts_with("https:")).collect();
    assert_eq!(
        listed,
        [5, 6, 7, 8, 9, 10, 2, 3, 4].map(|host| format!("https://192.0.2.{host}:5443"))
    );
    assert!(read("fleet.key") != read("join.key") && read("join-a.key") != read("join.key"));

    let with_phones = tempfile::tempdir().unwrap();
    let out =
        init_with("--template fleet --add phones,tenant", &with_phones.path().join("sbc.toml"));
    assert!(out.contains(": Network device of the nodes"), "{out}");
    let [front, cell] = ["sbc.toml", "cell-b.toml"].map(|name| {
        let file = with_phones.path().join(name);
        assert!(sbc_config::load(&file).unwrap().registrar.is_some());
        shared(&std::fs::read_to_string(file).unwrap())
    });
    assert_eq!(front, cell);

    let other = tempfile::tempdir().unwrap();
    std::fs::write(other.path().join("operator.key"), "mine").unwrap();
    let file = other.path().join("sbc.toml");
    let (code, _, errors) = sbc_node(&["init", "--template", "fleet", file.to_str().unwrap()]);
    assert!(code == 1 && errors.contains("operator.key would be replaced"), "{errors}");
    assert_eq!(std::fs::read_dir(other.path()).unwrap().count(), 1);
}

#[test]
fn the_example_of_any_package_is_replaced_and_the_umask_shuts_nobody_out() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("sbc.toml");
    let example = include_str!("../../../../deploy/examples/minimal.toml");
    std::fs::write(&file, format!("# The comment of another release.\n{example}")).unwrap();
    let mut init = Command::new("sh");
    init.args(["-c", "umask 077 && exec \"$0\" init --template teams \"$1\""]);
    run(init.arg(binary("sbc-node")).arg(&file));
    let key = std::fs::metadata(dir.path().join("certificate.key")).unwrap();
    assert_eq!(key.mode() & 0o777, 0o640);
}

#[test]
fn calls_of_an_office_go_to_the_phones_the_pbx_and_the_provider() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let (code, out, errors) = sbc_node(&["init", "--template", "office", &at("sbc.toml")]);
    assert_eq!(code, 0, "{out}{errors}");
    let call = |from: &str, caller: &str, called: &str, expect: &str| {
        format!(
            "[[call]]\nname = \"{from} to {called}\"\nfrom = \"{from}\"\ncaller = \"{caller}\"\n\
             called = \"{called}\"\nregistered = [\"101\", \"102\"]\nexpect = {{ status = 200, {expect} }}\n"
        )
    };
    let calls = [
        "config = \"sbc.toml\"\n".to_owned(),
        call("pbx", "20", "101", "targets = [\"phones\"]"),
        call("pbx", "20", "030123", "targets = [\"provider\"]"),
        call("phones", "101", "102", "targets = [\"phones\"]"),
        call("phones", "101", "20", "targets = [\"pbx\"], caller = \"101\""),
        call("phones", "101", "+4930123", "targets = [\"provider\"], caller = \"4930555100\""),
        call("provider", "+4930123", "4930555100", "targets = [\"pbx\"]"),
    ];
    std::fs::write(at("office.calls"), calls.concat()).unwrap();
    let (code, out, errors) = sbc_node(&["test", &at("office.calls")]);
    assert_eq!(code, 0, "{out}{errors}");
}

#[test]
fn a_platform_is_added_to_a_template_and_to_a_file() {
    let server = Zone::new(&[]).serve();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("sbc.toml");
    let path = file.to_str().unwrap();
    let (code, out, errors) = sbc_node(&["init", "--template", "office", "--add", "teams", path]);
    assert_eq!(code, 0, "{out}{errors}");
    assert!(out.contains("replace sbc.example.com") && out.contains("replace +4930555:"), "{out}");
    let (code, out, errors) = sbc_node(&["init", "--add", "twilio", path]);
    assert_eq!(code, 0, "{out}{errors}");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("{text}\n[dns]\nservers = [\"{server}\"]\n")).unwrap();
    let (code, out, errors) = sbc_node(&["check", path]);
    assert_eq!(code, 0, "{out}{errors}");
    let (code, _, errors) = sbc_node(&["init", "--add", "teams", path]);
    assert!(code == 1 && errors.contains("already"), "{code} {errors}");
}

/// Runs `sbc-node init` with these arguments; returns its output.
fn init_with(arguments: &str, file: &Path) -> String {
    let arguments = ["init"].into_iter().chain(arguments.split(' '));
    let (code, out, errors) = sbc_node(&Vec::from_iter(arguments.chain(file.to_str())));
    assert_eq!(code, 0, "{out}{errors}");
    out
}

#[test]
fn additions_give_the_same_calls_in_any_order() {
    let orders =
        [["phones,tenant", "queue,bot"], ["bot,queue", "tenant"], ["tenant,phones", "bot,queue"]];
    for [first, later] in orders {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("new/sbc.toml");
        let mut out = init_with(&format!("--template carriers --add {first}"), &file);
        out += &init_with(&format!("--add {later}"), &file);
        let public = |part: &str| {
            let line =
                out.lines().find(|line| line.ends_with(&format!("DID prefix of the {part}")));
            line.and_then(|line| line.split([' ', ':']).find(|word| word.starts_with('+'))).unwrap()
        };
        let ours = out.split("phone 101@").nth(1).and_then(|rest| rest.split(':').next()).unwrap();
        let (phone, tenant) = (format!("101@{ours}"), "201@customer-1.example");
        let mut calls = "config = \"sbc.toml\"\n".to_owned();
        for (from, caller, called, target) in [
            ("pbx", "20", "102", "phones"),
            ("pbx", "20", "700", "assistant"),
            ("pbx", "20", "030123", "carrier-1"),
            ("phones", &phone, "102", "phones"),
            ("phones", &phone, "700", "assistant"),
            ("phones", &phone, "20", "pbx"),
            ("phones", &phone, "030123", "carrier-1"),
            ("phones", tenant, "202", "phones"),
            ("phones", tenant, "700", "carrier-1"),
            ("phones", tenant, "112", "carrier-1"),
            ("phones", tenant, "030123", "carrier-1"),
            ("carrier-2", "+4940123", &format!("{}202", public("tenant")), "phones"),
            ("carrier-2", "+4940123", &format!("{}700", public("bot")), "assistant"),
            ("carrier-2", "+4940123", "+4930123", "pbx"),
        ] {
            calls += &format!(
                "[[call]]\nname = \"{caller} to {called}\"\nfrom = \"{from}\"\ncaller = \"{caller}\"\n\
                 called = \"{called}\"\nregistered = [\"102@{ours}\", \"202@customer-1.example\"]\n\
                 expect = {{ status = 200, targets = [\"{target}\"] }}\n"
            );
        }
        let played = file.with_file_name("sbc.calls");
        std::fs::write(&played, calls).unwrap();
        for arguments in [["check", file.to_str().unwrap()], ["test", played.to_str().unwrap()]] {
            let (code, out, errors) = sbc_node(&arguments);
            assert_eq!(code, 0, "{first}, then {later}: {out}{errors}");
            assert!(!errors.contains("tenant"), "{errors}");
        }
    }
}

#[test]
fn phones_are_added_to_an_exported_document() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("sbc.toml");
    init_with("--template carriers", &file);
    let split = sbc_config::documents::split(&std::fs::read_to_string(&file).unwrap());
    std::fs::write(&file, split.ok().unwrap().shared).unwrap();
    assert!(init_with("--add phones", &file).contains("sbcctl config apply"));
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(
        text.contains("name = \"phones\"\nclass = \"e164\"\ninterface = \"outside\""),
        "{text}"
    );
}

#[test]
fn an_addition_that_does_not_fit_writes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("sbc.toml");
    let arguments = ["init", "--template", "bot", "--add", "bot", file.to_str().unwrap()];
    let (code, _, errors) = sbc_node(&arguments);
    assert!(code == 1 && errors.contains("trunk \"assistant\" already"), "{code} {errors}");
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

#[test]
fn a_value_that_was_typed_is_not_called_an_example() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("sbc.toml");
    let (code, out) = init(&file, &["asterisk", "192.0.2.10", "", "", "10.0.0.20", "198.51.100.1"]);
    assert!(code == 0 && !out.contains("replace"), "{out}");
    let out = init_with("--add teams", &file);
    assert!(out.contains("replace sbc.example.com") && !out.contains("replace 10.0.0.20"), "{out}");
}

#[test]
fn init_asks_again_until_an_answer_can_be_used() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("sbc.toml");
    // Number 99, then Asterisk by its name; a wrong address, then a good one; the defaults; a PBX and a
    // carrier.
    let answers = [
        "99",
        "asterisk",
        "10.1.2",
        "10.1.2.3",
        "",
        "",
        "",
        "10.1.2.4:5080",
        "carrier.example",
        "",
    ];
    let (code, out) = init(&file, &answers);
    assert_eq!(code, 0, "{out}");
    assert!(out.contains("from 1 to 14") && out.contains("\"10.1.2\" is not an IPv4 address"));
    let text = std::fs::read_to_string(&file).unwrap();
    for line in [
        "advertise = \"10.1.2.3\" ",
        "listen = [\"udp://10.1.2.3:5070\", \"tcp://10.1.2.3:5070\"]\n",
        "peers = \"10.1.2.4:5080\" ",
        "peers = \"carrier.example\"\n",
    ] {
        assert!(text.contains(line), "{line} is missing: {text}");
    }
    let (code, out) = init(&dir.path().join("other"), &["asterisk", "10.1.2.3"]);
    assert!(code == 1 && out.contains("ended early"), "{code} {out}");
    assert!(!dir.path().join("other").exists());
}

/// Gives a node the configuration that `init` makes of these answers, with free ports and its own
/// directory, and starts it again. The configuration has its inside at `node.inside`.
fn node_from(answers: &dyn Fn(&Node) -> Vec<String>) -> (Node, String) {
    let node = Node::start();
    let file = node.path("first.toml");
    let answers = answers(&node);
    let (code, out) = init(&file, &answers.iter().map(String::as_str).collect::<Vec<_>>());
    assert_eq!(code, 0, "{out}");
    let text = std::fs::read_to_string(&file).unwrap();
    let at = node.path("").display().to_string();
    let text = text
        .replace(":5070\"", &format!(":{}\"", node.inside.port()))
        .replace(":5060\"", &format!(":{}\"", node.outside.port()))
        .replace(":8080\"", &format!(":{}\"", free_local().port()))
        .replace(":7000\"", &format!(":{}\"", free_local().port()))
        .replace("/var/lib/sbc/", &at)
        .replace("begin = 3", "begin = 1");
    node.edit(|_| {
        format!(
            "{text}{}[admin]\nsocket = \"{at}sbc.sock\"\n[media]\nallow-local = true\n",
            node::PATIENT
        )
    });
    (node.restarted(), out)
}

#[test]
fn calls_of_the_pbx_reach_the_other_side_of_each_template() {
    let own = "127.0.0.1".to_owned();
    // The template for phones has no PBX, and cloud platforms take no calls in the clear.
    for name in ["carriers", "asterisk", "cluster"] {
        // Two trunks of one interface cannot have the same source.
        let spare = "127.0.0.2".to_owned();
        let (node, _) = node_from(&|node| {
            let (pbx, carrier) = (node.pbx.to_string(), node.carrier.to_string());
            let mut answers = match name {
                "cluster" => vec!["lo".to_owned(), own.clone(), own.clone(), own.clone(), pbx],
                _ => vec![own.clone(), String::new(), String::new(), pbx],
            };
            answers.insert(0, name.to_owned());
            answers.extend([carrier, spare.clone(), String::new()]);
            answers
        });
        let (pbx, carrier) = (Phone::at(node.pbx), Phone::at(node.carrier));
        pbx.call(&carrier, node.inside);
        let calls = node.ctl("calls list");
        assert_eq!(calls["total"], 1, "{name}: {calls}");
        node.ctl("config versions");
        node.ctl("calls search 4567");
        // A new cluster takes accounts once its node has announced its format.
        let added = eventually("the account", || {
            node.try_ctl("accounts add ada --role administer --random")
        });
        assert_eq!(added["password"].as_str().map(str::len), Some(24), "{added}");
        let id = calls["calls"][0]["id"].as_str().unwrap();
        let shown = node.ctl(&format!("calls show {id}"));
        assert_ne!(shown["protected"], true, "no other node could take the call over");
    }
}

#[test]
fn the_first_node_of_a_cluster_says_that_it_waits_for_the_others() {
    let dir = tempfile::tempdir().unwrap();
    let [own, second, third] = [(); 3].map(|()| free_local().to_string());
    let file = dir.path().join("sbc.toml");
    let (code, out) =
        init(&file, &["cluster", "lo", &own, &second, &third, "127.0.0.2", "127.0.0.3"]);
    assert_eq!(code, 0, "{out}");
    let text = std::fs::read_to_string(&file).unwrap();
    let text = text.replace("${device:lo}:7000", &own).replace("/var/lib/sbc", "@DIR@");
    node::write_config(dir.path(), &format!("{text}[admin]\nsocket = \"@DIR@/sbc.sock\"\n"));
    let node = node::Node::spawn(dir.path());
    let (code, errors) = eventually("the reason", || {
        let (code, _, errors) = outcome(&mut node.sbcctl("status"));
        errors.contains("waits for its cluster").then_some((code, errors))
    });
    assert_eq!(code, 3, "the node takes no calls yet");
    assert!(errors.contains("1 of 3") && errors.contains(&second) && errors.contains(&third));
    assert_eq!(errors.matches("Connection refused").count(), 2, "{errors}");
}

#[test]
fn phones_register_with_the_passwords_that_init_shows() {
    let (node, out) =
        node_from(&|_| ["phones", "127.0.0.1", "", "example.com", ""].map(str::to_owned).to_vec());
    for user in ["101", "102"] {
        let line = format!("phone {user}: password ");
        let password = out.lines().find_map(|l| l.trim().strip_prefix(&line)).expect(&out);
        assert_eq!(registering(&node).register(user, password, 600), "200");
        assert_eq!(registering(&node).register(user, "guessed", 600), "401");
    }
    node.stop();
}
