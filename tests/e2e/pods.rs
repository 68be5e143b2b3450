//! The life cycle of pods: three nodes share a join key and find each other by name only.
//! They are deleted one by one and return with other addresses, with or without their
//! disk, while calls continue.

use std::net::SocketAddr;
use std::path::Path;

use nix::sys::signal::Signal;
use sbc_kit::command::{in_namespace, run};
use sbc_tests::agent::{Agent, Direction};
use sbc_tests::net::{Net, wait_listening};
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;
use sbc_tests::three::{JOIN_BY_KEY, LONG, Load, Plan, Three};
use sbc_tests::{binary, can_make_namespaces, wait_for};
use tempfile::TempDir;

const CALLS: u64 = 10;

fn pods() -> Three {
    Three::with(Plan { failover: "reinvite", pods: true, ..Plan::default() })
}

fn names(three: &Three, number: usize) -> Vec<String> {
    let status = three.node(number).ctl("cluster status");
    let nodes = status["nodes"].as_array().expect("nodes");
    let mut names: Vec<String> =
        nodes.iter().filter_map(|n| n["name"].as_str().map(str::to_owned)).collect();
    names.sort();
    names
}

fn everyone(three: &Three) {
    for number in 1..=3 {
        wait_for(&format!("three names, as node {number} sees it"), LONG, || {
            (names(three, number) == ["n1", "n2", "n3"]).then_some(())
        });
    }
}

/// Does the same as `helm test`: one call through the SBC from a caller of its own.
fn place_call(three: &Three) {
    let before = three.answered_cdrs().len();
    let callee = three.callee("uas-answer.xml", "-m 1");
    let mut call = in_namespace(&three.net.ns("out"), binary("sbcctl"));
    call.args(["call", "--via", "10.1.0.11:5060", "--from", "sip:test@10.1.0.10"]);
    let text = run(call.args(["--talk", "1", "sip:1234@10.1.0.11"]));
    assert!(text.starts_with("INVITE sip:1234@10.1.0.11: 200\n"), "{text}");
    assert!(text.ends_with("BYE: 200\n"), "{text}");
    callee.expect_success(LONG);
    // A later load must not count this CDR as one of its own.
    wait_for("the call's CDR", LONG, || (three.answered_cdrs().len() > before).then_some(()));
}

/// Runs the chart's `preStop` hook as pod `n-ORDINAL` of a StatefulSet with this number of
/// replicas; returns its output.
fn pre_stop(three: &Three, number: usize, replicas: usize) -> String {
    let set = format!("{{\"metadata\":{{}},\"spec\":{{\"replicas\":{replicas}}}}}");
    hook(three.dir.path(), three.node(number), number - 1, &set, 50)
}

/// Runs the hook for a node. Its Kubernetes API is a server in the pod's namespace whose only
/// answer is `set`, the StatefulSet.
fn hook(dir: &Path, node: &Node, ordinal: usize, set: &str, timeout_s: u64) -> String {
    let dir = dir.join(format!("api{ordinal}"));
    let sets = dir.join("apis/apps/v1/namespaces/voice/statefulsets");
    std::fs::create_dir_all(&sets).expect("folders");
    std::fs::write(sets.join("n"), set).expect("answer");
    std::fs::write(dir.join("token"), "token").expect("token");
    let at = dir.to_string_lossy().into_owned();
    sbc_tests::net::run(
        "openssl",
        &format!(
            "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=api \
             -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE \
             -keyout {at}/key.pem -out {at}/ca.crt"
        ),
    );
    let words = "s_server -accept 127.0.0.1:6443 -cert ca.crt -key key.pem -WWW";
    let words: Vec<String> = words.split(' ').map(str::to_owned).collect();
    let _api = Proc::start(node.ns(), &dir, "api", Path::new("openssl"), &words);
    wait_listening(node.ns(), 6443);
    let out = node
        .sbcctl("kube pre-stop --hangup-after=2 --statefulset=n --namespace=voice")
        .args([format!("--timeout={timeout_s}"), format!("--pod=n-{ordinal}")])
        .args(["--api-host=127.0.0.1", "--api-port=6443", &format!("--account={at}")])
        .output()
        .expect("sbcctl");
    let said = String::from_utf8_lossy(&out.stdout).into_owned();
    let errors = String::from_utf8_lossy(&out.stderr);
    assert!(out.status.success() && errors.is_empty(), "{said}{errors}");
    said
}

/// A rolling update: each pod in turn is stopped while it has calls. The hook drains
/// it, and SIGTERM ends it within its grace period. It returns at another address,
/// with its name and its disk.
#[test]
fn a_rolling_update_loses_no_call() {
    if !can_make_namespaces("rolling update") {
        return;
    }
    let mut three = pods();
    everyone(&three);
    place_call(&three);
    for number in [3, 2, 1] {
        let load = Load::start_own(&three, number, CALLS, CALLS);
        let id = three.id(number);
        load.mark();
        let said = pre_stop(&three, number, 3);
        assert!(said.contains("drained") && !said.contains("left"), "node {number}: {said}");
        let others: Vec<usize> = (1..=3).filter(|n| *n != number).collect();
        let node = three.nodes[number - 1].take().expect("it runs");
        // Nothing is left to wait for, so it ends at once, with status 0.
        node.stop();
        three.wait_carried(&others, CALLS);
        let gaps = load.heard_again();
        eprintln!("node {number} moved its {CALLS} calls: audio gap {:?}", gaps.median);
        load.end(&three);
        three.readdress(number, 20 + u32::try_from(number).expect("small"));
        three.name_pods(&[1, 2, 3]);
        three.restart(number);
        everyone(&three);
        assert_eq!(three.id(number), id, "its disk says who it is");
        wait_for("the node to take calls again", LONG, || {
            (three.node(number).ctl("status")["state"] == "running").then_some(())
        });
    }
}

/// A pod is killed and loses its disk. It returns as a new node of the same cluster, also if it is
/// the first by name, which began the cluster and must not begin another.
#[test]
fn a_pod_without_its_disk_comes_back_into_the_cluster() {
    if !can_make_namespaces("lost disk") {
        return;
    }
    let mut three = pods();
    for (turn, number) in [1, 2].into_iter().enumerate() {
        let load = Load::start_own(&three, number, CALLS, CALLS);
        let id = three.id(number);
        load.mark();
        let mut node = three.nodes[number - 1].take().expect("it runs");
        node.proc.signal(Signal::SIGKILL);
        node.proc.wait(LONG);
        std::fs::remove_dir_all(node.dir.join("raft")).expect("lose the disk");
        drop(node);
        let others: Vec<usize> = (1..=3).filter(|n| *n != number).collect();
        three.wait_carried(&others, CALLS);
        let gaps = load.heard_again();
        eprintln!("node {number} killed: audio gap {:?}, longest {:?}", gaps.median, gaps.longest);
        three.readdress(number, 31 + u32::try_from(turn).expect("small"));
        three.name_pods(&[1, 2, 3]);
        three.restart(number);
        assert_ne!(three.id(number), id, "a lost disk is a new node");
        everyone(&three);
        load.end(&three);
    }
}

/// The node leaves this mark when it finds that its disk was set back.
#[test]
fn a_pod_whose_disk_is_an_earlier_state_keeps_its_files_and_joins_as_a_new_node() {
    if !can_make_namespaces("outdated disk") {
        return;
    }
    let mut three = pods();
    let id = three.id(3);
    let data = three.node(3).dir.join("raft");
    three.kill(3);
    std::fs::write(data.join("outdated"), "").expect("the mark");
    three.restart(3);
    assert_ne!(three.id(3), id);
    everyone(&three);
    let mut names = std::fs::read_dir(data).expect("the directory").flatten();
    assert!(names.any(|entry| entry.file_name().to_string_lossy().starts_with("before-rejoin-")));
}

/// The set is scaled down and up again. The last pod leaves the cluster before it stops, so
/// that the remaining two lose nothing. A later pod with its name becomes a member again, with
/// or without the old volume.
#[test]
fn a_removed_ordinal_leaves_and_a_reborn_one_is_a_member_again() {
    if !can_make_namespaces("scale down") {
        return;
    }
    let mut three = pods();
    everyone(&three);
    for kept in [true, false] {
        let load = Load::start_own(&three, 3, CALLS, CALLS);
        let id = three.id(3);
        load.mark();
        let said = pre_stop(&three, 3, 2);
        assert!(said.contains("drained, left the cluster"), "{said}");
        let mut node = three.nodes[2].take().expect("it runs");
        let data = node.dir.join("raft");
        // A node that has left the cluster stops by itself.
        assert!(node.proc.wait(LONG).success(), "it left in order");
        let log = node.proc.output();
        assert!(log.contains("to the other nodes moved=true"), "it waited for nobody: {log}");
        three.wait_carried(&[1, 2], CALLS);
        for number in [1, 2] {
            wait_for(&format!("two members, as node {number} sees it"), LONG, || {
                (names(&three, number) == ["n1", "n2"]).then_some(())
            });
            wait_for("two of two to be a majority", LONG, || {
                (three.node(number).ctl("cluster status")["quorum"] == true).then_some(())
            });
        }
        load.heard_again();
        load.end(&three);
        if !kept {
            std::fs::remove_dir_all(&data).expect("its volume is deleted");
        }
        three.readdress(3, if kept { 41 } else { 42 });
        three.name_pods(&[1, 2, 3]);
        three.restart(3);
        everyone(&three);
        assert_ne!(three.id(3), id, "its former self has left for good");
        wait_for("the node to take calls again", LONG, || {
            (three.node(3).ctl("status")["state"] == "running").then_some(())
        });
    }
    place_call(&three);
}

/// `kubectl scale --replicas=0` and up again: several pods leave at once. The first pod stays the
/// last and keeps the data, and has a majority when it returns alone.
#[test]
fn a_set_that_was_scaled_to_nothing_comes_back_with_its_majority() {
    if !can_make_namespaces("scale to nothing") {
        return;
    }
    let mut three = pods();
    everyone(&three);
    let said: Vec<String> = std::thread::scope(|scope| {
        let three = &three;
        let hooks: Vec<_> = (1..=3).map(|n| scope.spawn(move || pre_stop(three, n, 0))).collect();
        hooks.into_iter().map(|hook| hook.join().expect("a hook")).collect()
    });
    assert_eq!(said[0], "drained, as the last\n");
    assert!(said[1..].iter().all(|said| said == "drained, left the cluster\n"), "{said:?}");
    for node in &mut three.nodes {
        node.take().expect("it ran").stop();
    }
    three.name_pods(&[1]);
    let first = three.start_with(1, JOIN_BY_KEY);
    three.nodes[0] = Some(first);
    three.wait_up(1);
    assert_eq!(names(&three, 1), ["n1"]);
    wait_for("one of one to be a majority", LONG, || {
        (three.node(1).try_ctl("cluster status")?["quorum"] == true).then_some(())
    });
    three.name_pods(&[1, 2, 3]);
    for number in [2, 3] {
        three.nodes[number - 1] = Some(three.start_with(number, JOIN_BY_KEY));
    }
    three.wait_up(3);
    everyone(&three);
    place_call(&three);
}

/// Pods in the chart's mode `hostNetwork`: the outside address floats, and each node has its own
/// inside address. A call between two phones is up.
struct OnHosts {
    /// Removed with the test.
    _net: Net,
    dir: TempDir,
    nodes: Vec<Option<Node>>,
    caller: Agent,
    callee: Agent,
    /// The addresses to which the phones send their audio.
    to_caller: SocketAddr,
    to_callee: SocketAddr,
}

const CALLER_RTP: &str = "10.1.0.10:4000";
const CALLEE_RTP: &str = "10.2.0.10:4000";

fn address(text: &str) -> SocketAddr {
    text.parse().expect("an address")
}

impl OnHosts {
    fn new() -> OnHosts {
        let net = Net::new(&["out", "in", "n1", "n2", "n3", "swo", "swi", "swc"]);
        for (switch, subnet, phone) in
            [("swo", "10.1.0", Some("out")), ("swi", "10.2.0", Some("in")), ("swc", "10.3.0", None)]
        {
            let nodes = (1..=3).map(|n| (format!("n{n}"), format!("{subnet}.1{n}/24")));
            let phone = phone.map(|name| (name.to_owned(), format!("{subnet}.10/24")));
            let members: Vec<_> = phone.into_iter().chain(nodes).collect();
            let members: Vec<(&str, &str)> = members.iter().map(|(n, a)| (&**n, &**a)).collect();
            net.bridge(switch, &members);
        }
        let dir = tempfile::tempdir().expect("temporary directory");
        let mut nodes: Vec<Option<Node>> = Vec::new();
        for number in 1..=3 {
            let join = nodes.first().and_then(Option::as_ref).map_or_else(String::new, |first| {
                let token = first.join_token();
                format!("join = {{ token = \"{token}\", seeds = [\"10.3.0.11\"] }}")
            });
            let name = format!("n{number}");
            let config = on_host(number, &join);
            nodes.push(Some(Node::start(&net.ns(&name), dir.path(), &name, &config)));
        }
        wait_for("three voters", LONG, || {
            let status = nodes[0].as_ref()?.try_ctl("cluster status")?;
            let all = status["nodes"].as_array()?;
            let up = all.iter().filter(|n| n["state"] == "up" && n["role"] != "learner");
            (up.count() == 3 && status["addresses"][0]["holder"] != 0).then_some(())
        });
        let mut caller =
            Agent::new(&net.ns("out"), "alice", "10.1.0.10:5060", address("10.1.0.100:5060"));
        let mut callee =
            Agent::new(&net.ns("in"), "bob", "10.2.0.10:5060", address("10.2.0.11:5060"));
        caller.invite("1234", address(CALLER_RTP));
        let to_callee = callee.answer(address(CALLEE_RTP), Direction::Both);
        let to_caller = caller.answered();
        OnHosts { _net: net, dir, nodes, caller, callee, to_caller, to_callee }
    }

    /// The number of the node that has the call.
    fn holder(&self) -> usize {
        wait_for("one node to have the call", LONG, || {
            let has = |n: &usize| {
                let node = self.nodes[n - 1].as_ref();
                node.and_then(|n| n.try_ctl("status")).is_some_and(|s| s["calls"] == 1)
            };
            (1..=3).find(has)
        })
    }

    /// Asserts that audio passes in both directions.
    fn talk(&self) {
        let mut caller = self.caller.audio(CALLER_RTP);
        let mut callee = self.callee.audio(CALLEE_RTP);
        (caller.to, callee.to) = (self.to_caller, self.to_callee);
        wait_for("audio both ways", LONG, || {
            caller.send();
            callee.send();
            (caller.receive().is_some() && callee.receive().is_some()).then_some(())
        });
    }
}

fn on_host(number: usize, join: &str) -> String {
    format!(
        r#"
[node]
name = "n{number}"
drain-time = "2s"
[admin]
socket = "@DIR@/sbc.sock"
[cdr]
file = "@DIR@/cdr.jsonl"
[[interface]]
name = "outside"
listen = "udp://10.1.0.100:5060"
media = {{ ports = "20000-20099" }}
[[interface]]
name = "inside"
listen = "udp://10.2.0.1{number}:5060"
media = {{ ports = "30000-30099" }}
[[trunk]]
name = "carrier"
interface = "outside"
peers = "10.1.0.10"
[[trunk]]
name = "pbx"
interface = "inside"
peers = "10.2.0.10"
[[route]]
source = "carrier"
target = "pbx"
[cluster]
data = "@DIR@/raft"
listen = "10.3.0.1{number}:7000"
failover = "address"
{join}
[[cluster.address]]
address = "10.1.0.100"
device = "to-swo"
"#
    )
}

/// The leg on the floating side gets no message; the other one sends its audio
/// to the call's new address.
#[test]
fn the_leg_whose_address_died_with_its_node_is_reinvited_and_audio_goes_both_ways() {
    if !can_make_namespaces("one floating side") {
        return;
    }
    let mut hosts = OnHosts::new();
    hosts.talk();
    let owner = hosts.holder();
    assert_eq!(hosts.to_callee.ip().to_string(), format!("10.2.0.1{owner}"));
    // Skips retransmissions of the INVITE, which a slow answer causes.
    hosts.callee.ask("OPTIONS", "sbc", "10.2.0.11", "");
    let mut node = hosts.nodes[owner - 1].take().expect("it runs");
    node.wait_committed();
    node.proc.signal(Signal::SIGKILL);
    node.proc.wait(LONG);
    hosts.to_callee = hosts.callee.answer(address(CALLEE_RTP), Direction::Both);
    let survivor = hosts.holder();
    assert_eq!(hosts.to_callee.ip().to_string(), format!("10.2.0.1{survivor}"));
    hosts.talk();
    hosts.caller.bye();
    hosts.callee.gone(LONG);
}

/// Stops all pods at once, with `set` as their StatefulSet; returns the CDRs of the call.
fn all_stop(set: &str) -> (OnHosts, String) {
    let mut hosts = OnHosts::new();
    let owner = hosts.holder();
    let nodes: Vec<Node> = hosts.nodes.iter_mut().map(|n| n.take().expect("it runs")).collect();
    std::thread::scope(|scope| {
        let dir = hosts.dir.path();
        for (index, node) in nodes.into_iter().enumerate() {
            // The pod after the owner is the first of its set.
            let ordinal = (index + 3 - owner) % 3;
            scope.spawn(move || {
                let said = hook(dir, &node, ordinal, set, 10);
                eprintln!("--- pod {ordinal}: {said}{}", node.proc.output());
                node.stop();
            });
        }
        // The node that has the call last hangs up, also on the floating address.
        hosts.callee.gone(LONG);
        hosts.caller.gone(LONG);
    });
    let records = (1..=3).filter_map(|n| {
        std::fs::read_to_string(hosts.dir.path().join(format!("n{n}/cdr.jsonl"))).ok()
    });
    let records = records.collect();
    (hosts, records)
}

/// `helm uninstall`, or `kubectl delete pod` for all pods: the call moves to a remaining pod, ends
/// with a BYE on both sides, and has its CDR.
#[test]
fn when_all_pods_stop_at_once_calls_end_by_bye_and_with_their_cdr() {
    if !can_make_namespaces("all pods at once") {
        return;
    }
    for metadata in [r#""deletionTimestamp":"2026-01-01T00:00:00Z""#, ""] {
        let set = format!(r#"{{"metadata":{{{metadata}}},"spec":{{"replicas":3}}}}"#);
        let (_hosts, records) = all_stop(&set);
        assert_eq!(records.lines().count(), 1, "{records}");
        let record: serde_json::Value = serde_json::from_str(&records).expect("a record");
        assert_eq!(record["status"], 200, "{record}");
    }
}
