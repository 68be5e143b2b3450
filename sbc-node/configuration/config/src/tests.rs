//! Tests with whole files: the common case, everything wrong at once, differences.

use sbc_contract::net::Host;
use sbc_contract::routing::{RouteTarget, Strategy};

use super::*;

mod acme;
mod alarms;
mod audio;
mod bots;
mod changes;
mod console;
mod fleet;
mod ims;
mod interconnect;
mod lookups;
mod platforms;
mod proxy;
mod queues;
mod recording;
mod redirect;
mod rules;
mod screening;
mod secrets;
mod size;
mod supervision;
mod tls;
mod users;

const MINIMAL: &str = r#"
[[interface]]
name = "inside"
listen = "udp://10.0.0.10:5060"
media = { ports = "20000-29999" }

[[interface]]
name = "outside"
listen = ["udp://192.0.2.10", "tcp://192.0.2.10"]
advertise = "203.0.113.5"
media = { ports = "30000-39999" }

[[trunk]]
name = "pbx"
interface = "inside"
peers = "10.0.0.20"

[[trunk]]
name = "carrier"
interface = "outside"
peers = "sip.carrier.example"

[[route]]
source = "pbx"
target = "carrier"

[[route]]
source = "carrier"
target = "pbx"
"#;

fn check_with(text: &str, base: &Path) -> Result<Config, Vec<Problem>> {
    let env = |name: &str| (name == "POD_IP").then(|| "10.1.2.3".to_owned());
    check_in(text, &Surroundings { base, env: &env, hostname: "node-7", cores: 4, interfaces: &[] })
}

fn good(text: &str) -> Config {
    match check_with(text, Path::new("/etc/sbc")) {
        Ok(config) => config,
        Err(problems) => panic!("{problems:#?}"),
    }
}

fn problems_in(text: &str) -> Vec<String> {
    match check_with(text, Path::new("/etc/sbc")) {
        Ok(config) => config.mistakes.iter().map(ToString::to_string).collect(),
        Err(problems) => problems.iter().map(ToString::to_string).collect(),
    }
}

#[test]
fn the_common_case_fits_a_screen_and_gets_the_defaults() {
    assert!(MINIMAL.lines().count() <= 40);
    let c = good(MINIMAL);
    assert_eq!((&*c.node.name, c.node.shards), ("node-7", 4));
    let outside = &c.interfaces[1];
    assert_eq!((&*outside.name, &*outside.realm, outside.media), ("outside", "outside", true));
    assert_eq!(outside.listeners.len(), 2);
    assert_eq!(outside.listeners[1].local.to_string(), "192.0.2.10:5060");
    assert_eq!(outside.listeners[1].advertise_host, Host::Ip("203.0.113.5".parse().unwrap()));
    assert_eq!(outside.listeners[1].advertise_port, 5060);
    let media = c.media.interfaces[1].v4.unwrap();
    assert_eq!(
        (media.local.to_string(), media.advertise.to_string()),
        ("192.0.2.10".into(), "203.0.113.5".into())
    );
    assert_eq!(c.media.interfaces[0].ports, 20000..=29999);
    assert_eq!(c.routing.trunks[1].interface.0, 1);
    assert_eq!(c.admin.socket, Path::new("/run/sbc/admin.sock"));
    assert!(c.cdr.is_none() && c.cluster.is_none() && c.metrics.is_none());
    assert_eq!(c.calls.commit_wait, None);
    let core = c.core(None, &Keys::drawn(), Instant::now()).unwrap();
    assert!(core.routing.trunk_by_name("carrier").is_some());
}

#[test]
fn alarms_are_muted_by_the_names_of_their_checks() {
    assert!(good(MINIMAL).muted_alarms.is_empty());
    let peers = "peers = \"10.0.0.20\"\n";
    let with = |name: &str| MINIMAL.replace(peers, &format!("{peers}mute-alarms = [\"{name}\"]\n"));
    for check in CallCheck::ALL {
        assert_eq!(good(&with(check.name())).muted_alarms.get("pbx"), Some(&vec![check]));
    }
    assert!(!problems_in(&with("quorum")).is_empty());
}

#[test]
fn full_ice_is_chosen_for_each_interface() {
    let c = good(&MINIMAL.replace("30000-39999\"", "30000-39999\", ice = \"full\""));
    let full: Vec<_> = c.interfaces.iter().map(|i| (&*i.name, i.full_ice)).collect();
    assert_eq!(full, [("inside", false), ("outside", true)]);
}

#[test]
fn interface_ids_do_not_depend_on_the_order_of_the_file() {
    let (head, tail) = MINIMAL.split_at(MINIMAL.find("[[trunk]]").unwrap());
    let (a, b) = head.split_at(head.rfind("[[interface]]").unwrap());
    let swapped = good(&format!("{b}{a}{tail}"));
    assert_eq!(swapped.interfaces, good(MINIMAL).interfaces);
}

#[test]
fn addresses_come_from_the_environment_strictly() {
    let text = MINIMAL
        .replace("203.0.113.5", "${POD_IP}:5070")
        .replace("[\"udp://192.0.2.10\", \"tcp://192.0.2.10\"]", "\"udp://192.0.2.10\"");
    let listener = &good(&text).interfaces[1].listeners[0];
    assert_eq!(listener.advertise_host, Host::Ip("10.1.2.3".parse().unwrap()));
    assert_eq!(listener.advertise_port, 5070);
    let text = MINIMAL.replace("203.0.113.5", "${NODE_IP}");
    assert_eq!(problems_in(&text), ["line 10: the environment variable NODE_IP is not set"]);
    let text = format!("[cluster]\ndata = \"raft\"\nlisten = \"${{NODE_IP}}:7000\"\n{MINIMAL}");
    assert_eq!(problems_in(&text), ["line 3: the environment variable NODE_IP is not set"]);
    let problems = problems_in(&MINIMAL.replace("//192.0.2.10", "//${NODE_IP}"));
    assert!(problems.iter().all(|problem| problem.ends_with("is not set")), "{problems:?}");
}

#[test]
fn groups_weights_and_prefix_files() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("lcr.csv"), "+49,both\n+4930,pbx,3\n").unwrap();
    let text = format!(
        "{}\n[[group]]\nname = \"both\"\ntrunks = [\"carrier\", \"pbx\"]\nweights = [3, 1]\nmax-cps = 2.5\n[[route]]\nname = \"lcr\"\nprefixes = \"lcr.csv\"\n",
        MINIMAL
    );
    let c = check_with(&text, dir.path()).unwrap();
    let group = &c.routing.groups[0];
    assert_eq!((group.strategy, group.members[0].weight), (Strategy::Weighted, 3));
    assert_eq!(group.limits.max_cps, Some(2.5));
    let RouteTarget::Table(table) = &c.routing.routes[2].target else { panic!("no table") };
    assert_eq!(table.len(), 2);

    std::fs::write(dir.path().join("lcr.csv"), "+49,nobody\n").unwrap();
    let problems = check_with(&text, dir.path()).unwrap_err();
    let messages: Vec<String> = problems.iter().map(ToString::to_string).collect();
    assert_eq!(
        messages,
        [
            "line 32: no route leads to group \"both\"",
            "line 38: the prefix table names \"nobody\", which is not a group or trunk",
        ]
    );
    std::fs::write(dir.path().join("lcr.csv"), "x,both\n+1,both\n+1,pbx\n").unwrap();
    let problems = check_with(&text, dir.path()).unwrap_err();
    assert!(
        problems.iter().any(|p| p.message == "lcr.csv: line 3: the prefix was given before"),
        "{problems:?}"
    );
}

#[test]
fn all_problems_are_reported_at_once_with_their_lines() {
    let text = r#"
[node]
shards = 0
colour = "red"
[[interface]]
name = "inside"
listen = ["udp://10.0.0.10:5060", "udp://0.0.0.0:5061"]
media = { ports = "5000-5999" }
[[interface]]
name = "out side"
listen = ["tls://192.0.2.10", "udp://192.0.2.10:70000"]
[[trunk]]
name = "pbx"
interface = "inside"
peers = ["10.0.0.20:x", "2001:db8::1"]
sources = ["10.0.0.1/8"]
max-cps = -1.0
latch = "maybe"
[[trunk]]
name = "carrier"
interface = "inside"
peers = "192.0.2.1"
translate-in = [{ match = "^0(", replace = "x" }, { match = "^0(.*)$", replace = "$1a" }]
headers = { accept = ["X-*", "Via", "C*"] }
failover = { codes = [200] }
"#;
    let want = [
        "line 3: 0 is not in 1 to 64",
        "line 4: unknown setting \"colour\"; known here: name, cell, shards, drain-time, user-agent, configuration, apply-edits, proxy-key-file",
        "line 8: media ports 5000-5999 of interface \"inside\" overlaps listener udp://10.0.0.10:5060 of interface \"inside\"",
        "line 10: the name \"out side\" is not 1 to 64 letters, digits, \"-\", \"_\" or \".\"",
        "line 11: \"udp://192.0.2.10:70000\" is not a listener such as \"udp://192.0.2.1:5060\"",
        "line 15: \"10.0.0.20:x\" is not a peer such as \"192.0.2.7\", \"sip.example.net:5060\" or \"tcp://192.0.2.7\"",
        "line 16: \"10.0.0.1/8\": host bits are set: write 10.0.0.0/8",
        "line 17: max-cps is not a rate of calls per second",
        "line 18: unknown variant \"maybe\", expected one of \"off\", \"auto\", \"force\"",
        "line 23: bad regular expression \"^0(\": unclosed group",
        "line 23: the pattern has no capture \"1a\"; write ${1} before letters and digits",
        "line 24: \"C*\" names a header that the SBC writes itself",
        "line 24: \"Via\" names a header that the SBC writes itself",
        "line 25: 200 is not a failure status",
    ];
    assert_eq!(problems_in(text), want);
}

#[test]
fn references_and_reachability() {
    let text = MINIMAL.replace("interface = \"outside\"", "interface = \"nowhere\"")
        + r#"
[[trunk]]
name = "pbx"
interface = "inside"
sources = ["10.0.0.20", "10.9.0.0/16"]
[[trunk]]
name = "six"
interface = "inside"
peers = ["2001:db8::1", "tcp://10.0.0.5"]
probe = { interval = "1s", timeout = "2s" }
credentials = [{ realm = "r", username = "u" }]
[[group]]
name = "lost"
trunks = ["ghost"]
[[route]]
name = "all"
target = "pbx"
[[route]]
name = "never"
reject = 200
target = "nowhere"
"#;
    let want = [
        "line 20: there is no interface \"nowhere\"",
        "line 32: the name \"pbx\" is taken; trunks and groups share one space of names",
        "line 36: probe.timeout is 0 or longer than probe.interval",
        "line 38: interface \"inside\" has no tcp listener over IPv4 to reach \"10.0.0.5\" by",
        "line 38: interface \"inside\" has no udp listener over IPv6 to reach \"2001:db8::1\" by",
        "line 40: credentials need password or password-file",
        "line 42: no route leads to group \"lost\"",
        "line 43: there is no trunk \"ghost\"",
        "line 47: a route needs exactly one of target, prefixes, numbers and reject",
        "line 47: route \"never\" is never reached: \"all\" in line 44 has the same conditions. To try one target after the other, make a [[group]] of them",
        "line 50: there is no group or trunk \"nowhere\"",
    ];
    assert_eq!(problems_in(&text), want);
}

#[test]
fn a_port_without_brackets_is_a_mistake_wherever_it_stands() {
    let text = MINIMAL.replace("udp://10.0.0.10:5060", "udp://2001:db8::1:5070");
    let text = text.replace("peers = \"10.0.0.20\"", "peers = \"2001:db8::2:5060\"");
    assert_eq!(
        problems_in(&text),
        [
            "line 4: \"udp://2001:db8::1:5070\" is an address without a port: write \"udp://[2001:db8::1]:5070\"",
            "line 16: \"2001:db8::2:5060\" is an address without a port: write \"[2001:db8::2]:5060\"",
        ]
    );
}

#[test]
fn an_unknown_log_level_is_a_mistake_and_changes_no_level() {
    let config = good(&format!("{MINIMAL}[log]\nlevel = \"verbose\"\n"));
    assert_eq!((config.log.level.as_str(), config.mistakes.len()), ("info", 1));
    assert!(problems_in(&format!("{MINIMAL}[log]\nlevel = \"Warning\"\n")).is_empty());
}

#[test]
fn a_cluster_of_one_needs_a_directory_only() {
    let c = good(&format!("{MINIMAL}\n[cluster]\ndata = \"raft\"\n"));
    assert_eq!(c.calls.commit_wait, Some(Duration::from_millis(500)));
    let cluster = c.cluster.unwrap();
    assert_eq!(cluster.data, Path::new("/etc/sbc/raft"));
    assert!(cluster.listen.is_none() && cluster.join.is_none() && cluster.addresses.is_empty());
}

#[test]
fn a_cluster_needs_sane_times_and_addresses() {
    let text = format!(
        "{MINIMAL}\n[cluster]\ndata = \"raft\"\nlisten = \"0.0.0.0:7000\"\nlease = \"200ms\"\n\
         handover = \"100ms\"\nfailover = \"address\"\njoin = {{ token = \"x\" }}\nheartbeat = \"100ms\"\n"
    );
    assert_eq!(
        problems_in(&text),
        [
            "line 33: the node listens on all addresses: say in advertise where the others reach it",
            "line 34: the lease is shorter than three heartbeats",
            "line 35: the handover delay is 150 ms or more",
            "line 35: the handover delay is not longer than the lease",
            "line 36: failover = \"address\" and [[cluster.address]] go together",
            "line 37: joining needs exactly one of seeds, dns and etcd",
        ]
    );
    let text = format!(
        "{MINIMAL}\n[cluster]\ndata = \"raft\"\nlisten = \"10.0.0.10:7000\"\nfailover = \"address\"\n\
         [cluster.join]\ntoken-file = \"token\"\nseeds = [\"10.0.0.11\", \"sbc-2:7001\"]\n\
         [[cluster.address]]\naddress = \"10.0.0.100\"\ndevice = \"eth0\"\n"
    );
    let cluster = good(&text).cluster.unwrap();
    let sbc_cluster::Discovery::Static(seeds) = cluster.join.unwrap().seeds else { panic!() };
    assert_eq!(seeds, ["10.0.0.11:7000", "sbc-2:7001"]);
    assert_eq!(cluster.addresses[0].group, 1);
    // A node that finds members in etcd registers there. The first node joins nobody: it needs
    // `register`.
    let etcd = "{ endpoints = [\"http://10.0.0.5:2379\"], prefix = \"/sbc/\" }";
    let base = format!("{MINIMAL}\n[cluster]\ndata = \"raft\"\nlisten = \"10.0.0.10:7000\"\n");
    let first = format!("{base}register = {etcd}\n");
    let joins = format!("{base}[cluster.join]\ntoken-file = \"token\"\netcd = {etcd}\n");
    for text in [first, joins] {
        let registers = good(&text).cluster.unwrap().register;
        let Some(sbc_cluster::Discovery::Etcd(etcd)) = registers else { panic!() };
        assert_eq!(etcd.prefix, "/sbc/");
    }
    let secured = |endpoint: &str, more: &str| {
        format!(
            "{base}[cluster.register]\nendpoints = [\"{endpoint}\"]\nprefix = \"/sbc/\"\n{more}"
        )
    };
    let more = "ca = \"ca.pem\"\ncertificate = \"node.pem\"\nkey = \"node.key\"\nuser = \"sbc\"\n\
                password-file = \"password\"\n";
    let registers = good(&secured("https://10.0.0.5:2379", more)).cluster.unwrap().register;
    let Some(sbc_cluster::Discovery::Etcd(etcd)) = registers else { panic!() };
    assert!(etcd.ca.unwrap().ends_with("ca.pem") && etcd.identity.unwrap().1.ends_with("node.key"));
    assert_eq!(etcd.user.unwrap().0, "sbc");
    assert_eq!(
        problems_in(&secured(
            "http://10.0.0.5:2379",
            "certificate = \"node.pem\"\nuser = \"sbc\"\n"
        )),
        [
            "line 37: a certificate needs ca",
            "line 37: certificate and key go together",
            "line 38: user and password-file go together",
        ]
    );
    assert_eq!(
        problems_in(&secured("http://10.0.0.5:2379", "ca = \"ca.pem\"\n")),
        ["line 37: with ca, the endpoints are https://"]
    );
}

#[test]
fn the_guard_trusts_trunks_that_are_narrow_and_reads_its_lists() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("own.txt"), "user-agent ^evil\n").unwrap();
    let text = format!(
        "{MINIMAL}{}",
        r#"
[[trunk]]
name = "anyone"
interface = "outside"
sources = ["0.0.0.0/0", "198.51.100.0/24"]
[guard]
mode = "requests"
trusted = ["172.16.0.0/12"]
scanner-file = "own.txt"
ban-for = "off"
[[guard.access]]
interface = "outside"
sources = "198.51.100.0/24"
methods = ["INVITE", "REGISTER"]
access = "allow"
[[guard.access]]
interface = "outside"
access = "drop"
[[guard.limit]]
by = "prefix"
prefix-length = 4
methods = "INVITE"
per-second = 2.5
[[guard.fraud]]
name = "night"
hours = [22, 6]
concurrent = [5, 10]
"#
    );
    let c = check_with(&text, dir.path()).unwrap();
    let trusted: Vec<String> = c.guard.trusted.iter().map(ToString::to_string).collect();
    assert_eq!(trusted, ["10.0.0.20", "172.16.0.0/12", "198.51.100.0/24"]);
    let evil = sbc_contract::guard::Fingerprint { user_agent: b"EVIL", ..Default::default() };
    assert!(c.guard.scanners.as_ref().unwrap().matches(&evil));
    assert_eq!((c.guard.ban_for, c.guard.access[0].rules.len()), (None, 0));
    assert_eq!(c.guard.access[1].rules.len(), 2);
    let limit = &c.guard.limits[0];
    assert_eq!(limit.key, sbc_contract::guard::RateKey::Prefix(4));
    assert!(matches!(limit.algorithm, sbc_contract::guard::Algorithm::Bucket { burst: 3, .. }));
    assert_eq!(c.guard.fraud[0].concurrent.critical, Some(10));

    let text = format!(
        "{MINIMAL}{}",
        r#"
[guard]
density = 1
remove-after = "1s"
scanner-file = "none.txt"
[[guard.access]]
interface = "nowhere"
methods = "invite"
access = "drop"
[[guard.limit]]
by = "source"
prefix-length = 4
per-second = 0.0
[[guard.fraud]]
name = "x"
hours = [1, 25]
concurrent = [5, 4]
[overload]
cpu-high = 2.0
delay-high = "1ms"
"#
    );
    let messages: Vec<String> =
        check_with(&text, dir.path()).unwrap_err().iter().map(ToString::to_string).collect();
    let want = [
        "line 32: 1 is not in 4 to 60000",
        "line 33: remove-after is shorter than two windows",
        &format!(
            "line 34: cannot read {}/none.txt: No such file or directory (os error 2)",
            dir.path().display()
        ),
        "line 36: there is no interface \"nowhere\"",
        "line 37: \"invite\" is not a method: they are upper case, as INVITE",
        "line 41: prefix-length is only for limits by prefix",
        "line 42: per-second is not a rate above 0",
        "line 45: hours are [from, to], 0 to 24",
        "line 46: the warning comes after the critical threshold",
        "line 48: overload.cpu-low and cpu-high are shares from 0 to 1, low first",
        "line 49: overload.delay-high is not above delay-low",
    ];
    assert_eq!(messages, want);
}

#[test]
fn problems_of_countries_zones_and_limits_have_their_line() {
    let base = tempfile::tempdir().unwrap();
    std::fs::write(base.path().join("bad.mmdb"), "no such thing").unwrap();
    let problems_in = |text: &str| match check_with(&format!("{MINIMAL}{text}"), base.path()) {
        Ok(_) => Vec::new(),
        Err(problems) => problems.into_iter().map(|p| p.message).collect::<Vec<_>>(),
    };
    let one = |text: &str| {
        let all = problems_in(text);
        assert_eq!(all.len(), 1, "{text}: {all:?}");
        all[0].clone()
    };
    let bad = one("[guard]\ncountry-file = \"bad.mmdb\"\n");
    assert!(bad.contains("bad.mmdb: not a file of MaxMind's format"), "{bad}");
    let missing = one("[guard]\ncountry-file = \"none.mmdb\"\n");
    assert!(missing.starts_with("cannot read "), "{missing}");
    let listed = format!("{MINIMAL}[guard]\n").replace(
        "name = \"outside\"",
        "name = \"outside\"\nallow-countries = [\"DE\", \"Germany\"]",
    );
    let problems = check_with(&listed, base.path()).unwrap_err();
    let messages: Vec<&str> = problems.iter().map(|p| &*p.message).collect();
    assert_eq!(
        messages,
        [
            "\"Germany\" is not a country: they are two letters of ISO 3166-1, as DE",
            "lists of countries need guard.country-file",
        ]
    );
    assert_eq!(problems_in("[guard]\ntime-zone = \"+02:00\"\n"), Vec::<String>::new());
    assert_eq!(
        one("[guard]\ntime-zone = \"../etc/passwd\"\n"),
        "time-zone \"../etc/passwd\": want a name as Europe/Berlin, or +HH:MM"
    );
    assert_eq!(
        one("[guard]\ntime-zone = \"+25:00\"\n"),
        "time-zone \"+25:00\": no time zone: \"+25:00\" is not -14:00 to +14:00"
    );
    let limit = |keys: &str| one(&format!("[[admission.limit]]\nname = \"l\"\n{keys}\n"));
    assert_eq!(limit("by = \"prefix\"\nmax-calls = 1"), "a limit by prefix needs prefixes");
    assert_eq!(
        limit("by = \"all\"\nmax-calls = 1\nprefixes = \"+49\""),
        "a limit of all calls has neither users nor prefixes"
    );
    assert_eq!(limit("by = \"user\""), "a limit needs max-calls or max-cps");
    assert_eq!(
        limit("by = \"user\"\nmax-calls = 1\nusers = \"alice\""),
        "a user is USER@DOMAIN, or @DOMAIN for all of a domain"
    );
    assert_eq!(
        limit("by = \"user\"\nmax-calls = 1\nprefixes = \"+1\""),
        "prefixes are only for limits by prefix"
    );
    assert_eq!(
        one("[[guard.limit]]\nby = \"all\"\nalgorithm = \"network\"\ncluster = true\n"),
        "cluster is only for limits by token bucket"
    );
}

#[test]
fn another_order_of_routes_is_a_difference() {
    let (head, _) = MINIMAL.split_once("[[route]]").unwrap();
    let outgoing = "[[route]]\nname = \"outgoing\"\nsource = \"pbx\"\ntarget = \"carrier\"\n";
    let incoming = "[[route]]\nname = \"incoming\"\nsource = \"carrier\"\ntarget = \"pbx\"\n";
    let old = good(&format!("{head}{outgoing}{incoming}"));
    let new = good(&format!("{head}{incoming}{outgoing}"));
    let changes: Vec<String> = diff(&old, &new).iter().map(ToString::to_string).collect();
    assert_eq!(changes, ["route: order changed"]);
}

#[test]
fn differences_in_words() {
    let old = MINIMAL.to_owned()
        + "\n[[trunk]]\nname = \"old\"\ninterface = \"inside\"\nsources = \"10.3.0.0/16\"\n[log]\nlevel = \"info\"\n";
    let new = MINIMAL.replace("peers = \"10.0.0.20\"", "peers = \"10.0.0.20\"\nmax-calls = 50\ncredentials = [{ realm = \"r\", username = \"u\", password = \"hunter2\" }]")
        .replace("203.0.113.5", "203.0.113.6")
        + "\n[[trunk]]\nname = \"new\"\ninterface = \"inside\"\nsources = \"10.2.0.0/16\"\n[log]\nlevel = \"debug\"\n";
    let (old, new) = (good(&old), good(&new));
    let changes: Vec<String> = diff(&old, &new).iter().map(ToString::to_string).collect();
    assert_eq!(
        changes,
        [
            "interface \"outside\" advertise: \"203.0.113.5\" → \"203.0.113.6\"",
            "log level: \"info\" → \"debug\"",
            "trunk \"old\": removed",
            "trunk \"pbx\" credentials #1: added",
            "trunk \"pbx\" max-calls: set to 50",
            "trunk \"new\": added",
            "credentials of trunk \"pbx\": content changed",
        ]
    );
    assert!(diff(&new, &new).is_empty());
    // Another password is a change, although it is never shown.
    let user = |ha1: &str| {
        good(&format!("{MINIMAL}{PHONES}[[user]]\nname = \"a\"\nha1-md5 = \"{ha1}\"\n"))
    };
    let changes = diff(&user(&"1".repeat(32)), &user(&"2".repeat(32)));
    assert_eq!(
        changes.iter().map(ToString::to_string).collect::<Vec<_>>(),
        ["user \"a\" ha1-md5: changed"]
    );
    assert!(!new.document.to_string().contains("hunter2"));
    assert!(!format!("{new:?}").contains("hunter2"));
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..")
}

#[test]
fn every_example_is_good() {
    let env = |name: &str| match name {
        "NODE_IP" => Some("10.0.0.11".to_owned()),
        "PUBLIC_IP" => Some("203.0.113.11".to_owned()),
        "NODE_NAME" => Some("1".to_owned()),
        "SBC_SECRET" | "SBC_TOKEN" => Some("0123456789abcdef".to_owned()),
        _ => None,
    };
    let mut seen = Vec::new();
    let mut folders = vec![repository().join("deploy/examples")];
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(&folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|e| e == "toml") {
                let text = std::fs::read_to_string(&path).unwrap();
                let around = Surroundings {
                    base: &folder,
                    env: &env,
                    hostname: "h",
                    cores: 2,
                    interfaces: &[],
                };
                if let Err(problems) = check_in(&text, &around) {
                    panic!("{}: {problems:#?}", path.display());
                }
                seen.push(path.file_name().unwrap().to_string_lossy().into_owned());
            }
        }
    }
    for name in [
        "carrier.toml",
        "cluster.toml",
        "ipv6.toml",
        "loopback.toml",
        "minimal.toml",
        "upstream.toml",
    ] {
        assert!(seen.iter().any(|s| s == name), "{name} is missing: {seen:?}");
    }
}

/// The page has a heading per section and a row `| `key` | …` per key. An unknown key in each
/// section makes serde list the keys that it knows.
#[test]
fn every_key_is_documented_and_every_documented_key_exists() {
    let sections = [
        ("[node]", "[node]\n~"),
        ("[[interface]]", "[[interface]]\n~"),
        ("[interface.media]", "[[interface]]\nname=\"i\"\nlisten=[]\n[interface.media]\n~"),
        ("[interface.tls]", "[[interface]]\nname=\"i\"\nlisten=[]\n[interface.tls]\n~"),
        ("[interface.websocket]", "[[interface]]\nname=\"i\"\nlisten=[]\n[interface.websocket]\n~"),
        ("[acme]", "[acme]\n~"),
        ("[acme.dns]", "[acme]\n[acme.dns]\n~"),
        ("[[certificate]]", "[[certificate]]\n~"),
        ("[media]", "[media]\n~"),
        ("[sip]", "[sip]\n~"),
        ("[calls]", "[calls]\n~"),
        ("[transport]", "[transport]\n~"),
        ("[stun]", "[stun]\nlisten=[]\n~"),
        ("[dns]", "[dns]\n~"),
        ("[[trunk]]", "[[trunk]]\n~"),
        ("[trunk.probe]", "[[trunk]]\n[trunk.probe]\n~"),
        ("[trunk.rates]", "[[trunk]]\n[trunk.rates]\n~"),
        ("[trunk.codecs]", "[[trunk]]\n[trunk.codecs]\n~"),
        ("[[trunk.translate-in]]", "[[trunk]]\n[[trunk.translate-in]]\n~"),
        ("[trunk.headers]", "[[trunk]]\n[trunk.headers]\n~"),
        ("[[trunk.credentials]]", "[[trunk]]\n[[trunk.credentials]]\n~"),
        ("[[trunk.register]]", "[[trunk]]\n[[trunk.register]]\n~"),
        ("[trunk.failover]", "[[trunk]]\n[trunk.failover]\n~"),
        ("[trunk.alarms]", "[[trunk]]\n[trunk.alarms]\n~"),
        ("[trunk.session-timer]", "[[trunk]]\n[trunk.session-timer]\n~"),
        ("[registrar]", "[registrar]\n~"),
        ("[registrar.sql]", "[registrar.sql]\n~"),
        ("[registrar.radius]", "[registrar.radius]\n~"),
        ("[[user]]", "[[user]]\n~"),
        ("[[group]]", "[[group]]\n~"),
        ("[[route]]", "[[route]]\n~"),
        ("[[rule]]", "[[rule]]\n~"),
        ("[script]", "[script]\n~"),
        ("[stir]", "[stir]\n~"),
        ("[[lookup]]", "[[lookup]]\n~"),
        ("[[application]]", "[[application]]\n~"),
        ("[[rule.replace]]", "[[rule]]\n[[rule.replace]]\n~"),
        ("[[rule.replace-attributes]]", "[[rule]]\n[[rule.replace-attributes]]\n~"),
        (
            "[[registrar.upstream]]",
            "[registrar]\ntrunk=\"t\"\ndomains=[]\n[[registrar.upstream]]\n~",
        ),
        ("[admission]", "[admission]\n~"),
        ("[[admission.limit]]", "[[admission.limit]]\n~"),
        ("[guard]", "[guard]\n~"),
        ("[[guard.access]]", "[[guard.access]]\n~"),
        ("[[guard.limit]]", "[[guard.limit]]\n~"),
        ("[[guard.fraud]]", "[[guard.fraud]]\n~"),
        ("[overload]", "[overload]\n~"),
        ("[cdr]", "[cdr]\n~"),
        ("[log]", "[log]\n~"),
        ("[metrics]", "[metrics]\n~"),
        ("[speech]", "[speech]\n~"),
        ("[snmp]", "[snmp]\n~"),
        ("[admin]", "[admin]\n~"),
        ("[admin.tls]", "[admin.tls]\n~"),
        ("[console]", "[console]\n~"),
        ("[console.oidc]", "[console]\n[console.oidc]\n~"),
        ("[chat]", "[chat]\n~"),
        ("[supervision]", "[supervision]\n~"),
        ("[[supervision.supervisor]]", "[supervision]\n[[supervision.supervisor]]\n~"),
        ("[cpl]", "[cpl]\n~"),
        ("[xcap]", "[xcap]\n~"),
        ("[history]", "[history]\n~"),
        ("[cluster]", "[cluster]\n~"),
        ("[cluster.join]", "[cluster]\n[cluster.join]\n~"),
        ("[cluster.register]", "[cluster]\n[cluster.register]\n~"),
        ("[[cluster.address]]", "[cluster]\n[[cluster.address]]\n~"),
    ];
    let document =
        std::fs::read_to_string(repository().join("docs/reference/configuration.md")).unwrap();
    let mut wrong = Vec::new();
    for (section, text) in sections {
        let text = text.replace('~', "qqqqqqqqqqqqqqqqqqqqqqqq = 1\n");
        let messages = problems_in(&text);
        let known = messages
            .iter()
            .find_map(|t| t.split_once("; known here: ").map(|(_, known)| known.to_owned()))
            .unwrap_or_else(|| panic!("{section}: {messages:?}"));
        let mut known: Vec<&str> = known.split(", ").collect();
        let body = document.split_once(&format!("# `{section}`\n")).map_or("", |(_, rest)| rest);
        let body = body.split("\n#").next().unwrap_or("");
        let mut documented: Vec<&str> =
            body.lines().filter_map(|l| l.strip_prefix("| `")?.split('`').next()).collect();
        known.sort_unstable();
        documented.sort_unstable();
        if known != documented {
            wrong.push(format!("{section}: known {known:?}, documented {documented:?}"));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

const PHONES: &str = "\n[[trunk]]\nname = \"phones\"\ninterface = \"inside\"\n\
     [registrar]\ntrunk = \"phones\"\ndomains = [\"Example.com\"]\n";

#[test]
fn a_registrar_with_users() {
    let md5 = "0".repeat(32);
    let text = format!(
        "{MINIMAL}{PHONES}max-contacts = 3\nwhen-full = \"reject\"\nkeepalive = \"crlf\"\n\
         [[user]]\nname = \"alice\"\nha1-md5 = \"{md5}\"\naliases = [\"+4930\"]\n"
    );
    let config = good(&text);
    assert!(!format!("{:?}", config.document).contains(&md5), "secrets stay inside");
    let trunk = config.routing.trunks.iter().find(|t| &*t.name == "phones").unwrap();
    assert!(trunk.users && trunk.symmetric && trunk.latch == sbc_contract::media::Latch::Force);
    assert_eq!(&*trunk.peers[0].host, "example.com");
    let registrar = config.registrar.unwrap();
    assert_eq!(registrar.policy.contacts_max, 3);
    assert_eq!(registrar.policy.auth.as_ref().map(|a| a.realm.as_str()), Some("Example.com"));
    assert!(registrar.users.owns("alice", "alice@example.com"));
    assert_eq!(registrar.users.resolve("+4930@example.com"), "alice@example.com");
}

#[test]
fn a_stun_server_has_whole_addresses_of_its_own() {
    let with = |rest: &str| format!("{MINIMAL}\n[stun]\n{rest}");
    let stun = good(&with("listen = \"192.0.2.10:3478\"\n")).stun.unwrap();
    assert_eq!(stun.listen, ["192.0.2.10:3478".parse::<SocketAddr>().unwrap()]);
    assert_eq!((stun.per_source, stun.per_second, stun.sources_max), (10, 10_000, 65_536));
    let line = with("x").lines().count();
    for (listen, wrong) in [
        ("[]", "[stun] listens nowhere"),
        (
            "[\"0.0.0.0:3478\"]",
            "0.0.0.0:3478 stands for all addresses: name one, because an answer must leave from it",
        ),
        ("[\"192.0.2.10:0\"]", "192.0.2.10:0 has no port"),
        ("[\"192.0.2.10:5\", \"192.0.2.10:5\"]", "192.0.2.10:5 is there twice"),
        (
            "[\"192.0.2.10:5060\"]",
            "192.0.2.10:5060 is an interface's: binding requests are answered there as it is",
        ),
        (
            "[\"192.0.2.10:30001\"]",
            "192.0.2.10:30001 is one of the media ports 30000-39999 of interface \"outside\"",
        ),
    ] {
        let at = if listen == "[]" { line - 1 } else { line };
        assert_eq!(
            problems_in(&with(&format!("listen = {listen}\n"))),
            [format!("line {at}: {wrong}")]
        );
    }
    let text = with("listen = \"192.0.2.10:3478\"\nper-source = 0\nmax-sources = 5\n");
    let expected = [
        format!("line {}: 0 is not in 1 to 1000000", line + 1),
        format!("line {}: 5 is not in 1000 to 10000000", line + 2),
    ];
    assert_eq!(problems_in(&text), expected);
    let changes = diff(&good(MINIMAL), &good(&with("listen = \"192.0.2.10:3478\"\n")));
    assert!(changes.len() == 1 && changes[0].restart, "{changes:?}");
    let of = |text: &str| good(&format!("{MINIMAL}{PHONES}{text}")).registrar.unwrap();
    let stun = of("keepalive = \"stun\"\nkeepalive-longest = \"5m\"\n").policy.keepalive.unwrap();
    assert_eq!(stun.kind, sbc_contract::registrar::KeepaliveKind::Stun);
}

#[test]
fn a_problem_that_quotes_a_value_cannot_steer_a_terminal() {
    let problem =
        crate::Problem { line: 3, ..crate::Problem::general("\"x\u{1b}[2J\n\" is wrong") };
    assert_eq!(problem.located(std::path::Path::new("a.toml")), "a.toml:3: \"x.[2J \" is wrong");
    assert_eq!(problem.to_string(), "line 3: \"x.[2J \" is wrong");
}
