//! The example `deploy/examples/bgp`: BIRD announces the floating address of three nodes to a router.
//!
//! ```text
//! carrier 198.51.100.7 ─┐
//!                     router 10.0.0.1 ── switch ── n1, n2, n3 (10.0.0.1x), one with 203.0.113.10
//! pbx       192.0.2.20 ─┘
//! ```

use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use sbc_kit::command::stdout;
use sbc_tests::agent::{Agent, Direction};
use sbc_tests::net::{Net, inside, ip};
use sbc_tests::node::Node;
use sbc_tests::proc::Proc;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, root, skip, wait_for};

const BIRD: &str = "/usr/sbin/bird";
const ROUTER: &str = r#"
log stderr all;
router id 10.0.0.1;
protocol device {}
protocol kernel { ipv4 { export all; }; }
protocol bfd { interface "*" { interval 300 ms; multiplier 3; }; }
template bgp node {
    local as 65000;
    passive on;
    bfd on;
    error wait time 1, 2;
    ipv4 { import all; export none; };
}
protocol bgp n1 from node { neighbor 10.0.0.11 as 65010; }
protocol bgp n2 from node { neighbor 10.0.0.12 as 65010; }
protocol bgp n3 from node { neighbor 10.0.0.13 as 65010; }
"#;

fn example(name: &str) -> String {
    std::fs::read_to_string(root().join("deploy/examples/bgp").join(name)).expect("the example")
}

fn network() -> Net {
    let net = Net::new(&["carrier", "pbx", "router", "sw", "n1", "n2", "n3"]);
    let nodes = [("n1", "10.0.0.11/24"), ("n2", "10.0.0.12/24"), ("n3", "10.0.0.13/24")];
    net.bridge("sw", &[&nodes[..], &[("router", "10.0.0.1/24")]].concat());
    net.link("carrier", "198.51.100.7/24", "router", "198.51.100.1/24");
    net.link("pbx", "192.0.2.20/24", "router", "192.0.2.1/24");
    for (name, _) in nodes {
        for words in ["to-sw down", "to-sw name eth0", "eth0 up"] {
            ip(&format!("-n {} link set {words}", net.ns(name)));
        }
        ip(&format!("-n {} route add default via 10.0.0.1", net.ns(name)));
    }
    ip(&format!("-n {} route add default via 198.51.100.1", net.ns("carrier")));
    ip(&format!("-n {} route add default via 192.0.2.1", net.ns("pbx")));
    inside(&net.ns("router"), || {
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").expect("a router")
    });
    net
}

fn bird(net: &Net, dir: &Path, name: &str, config: &str) -> Proc {
    let file = format!("bird-{name}.conf");
    // A busy machine must not look like a dead one.
    let config = config.replace("multiplier 3;", "multiplier 12;");
    std::fs::write(dir.join(&file), config).expect("the configuration of BIRD");
    let args = ["-f", "-c", &file, "-s", &format!("bird-{name}.ctl")].map(str::to_owned);
    Proc::start(&net.ns(name), dir, &format!("bird-{name}"), Path::new(BIRD), &args)
}

fn start_node(net: &Net, dir: &Path, number: usize, first: Option<&Node>) -> Node {
    let config = example("bgp.toml").replace("/var/lib/sbc", "@DIR@");
    let (alone, _) = config.split_once("[cluster.join]").expect("a section");
    let config = match first.map(Node::join_token) {
        Some(token) => {
            config.replace("token-file = \"/etc/sbc/join.token\"", &format!("token = \"{token}\""))
        }
        None => alone.to_owned(),
    };
    let config =
        config + "\n[admin]\nsocket = \"@DIR@/sbc.sock\"\n[calls]\nmedia-timeout = \"600s\"\n";
    let name = format!("n{number}");
    let variables = [format!("NODE_NAME={number}"), format!("NODE_IP=10.0.0.1{number}")];
    Node::start_as(&net.ns(&name), dir, &name, &config, &variables)
}

/// Waits until all three nodes vote and know so many calls.
fn wait_whole(nodes: &[Node], dialogs: u64) {
    wait_for("three voters", LONG, || {
        let is_whole = |node: &Node| {
            let Some(status) = node.try_ctl("cluster status") else { return false };
            let members = status["nodes"].as_array().into_iter().flatten();
            let voters = members.filter(|node| node["state"] == "up" && node["role"] != "learner");
            voters.count() == 3 && status["dialogs"] == dialogs
        };
        nodes.iter().all(is_whole).then_some(())
    });
}

/// Waits until the router delivers to a node other than `except`, which has so many calls.
fn wait_delivered(net: &Net, nodes: &[Node], except: usize, calls: u64) -> usize {
    wait_for("the route to the holder", LONG, || {
        let shown = ["-n", &net.ns("router"), "route", "show", "203.0.113.10"];
        let route = stdout(Command::new("ip").args(shown));
        let number =
            (1..=3).find(|n| *n != except && route.contains(&format!("via 10.0.0.1{n} ")))?;
        (nodes[number - 1].try_ctl("status")?["calls"] == calls).then_some(number)
    })
}

#[test]
fn a_call_follows_the_route_when_a_machine_goes_silent_and_when_a_node_is_killed() {
    if !can_make_namespaces("BGP") {
        return;
    }
    if !Path::new(BIRD).exists() {
        return skip("BGP", "no bird here");
    }
    let (net, dir) = (network(), tempfile::tempdir().expect("a folder"));
    let mut birds = vec![bird(&net, dir.path(), "router", ROUTER)];
    let mut nodes = Vec::new();
    for number in 1..=3 {
        birds.push(bird(&net, dir.path(), &format!("n{number}"), &example("bird.conf")));
        let node = start_node(&net, dir.path(), number, nodes.first());
        nodes.push(node);
    }
    wait_whole(&nodes, 0);
    wait_delivered(&net, &nodes, 0, 0);
    let at = |address: &str| address.parse().expect("an address");
    let mut caller =
        Agent::new(&net.ns("carrier"), "alice", "198.51.100.7:5060", at("203.0.113.10:5060"));
    let mut callee = Agent::new(&net.ns("pbx"), "bob", "192.0.2.20:5060", at("203.0.113.10:5060"));
    caller.invite("1234", at("198.51.100.7:40000"));
    callee.answer(at("192.0.2.20:40000"), Direction::Both);
    caller.answered();
    wait_whole(&nodes, 1);

    // Its BIRD cannot withdraw the route, so BFD must.
    let first = wait_delivered(&net, &nodes, 0, 1);
    ip(&format!("-n {} link set to-n{first} nomaster", net.ns("sw")));
    wait_delivered(&net, &nodes, first, 1);
    ip(&format!("-n {} link set to-n{first} master br0", net.ns("sw")));
    wait_whole(&nodes, 1);

    // Its BIRD lives on, and withdraws the address when the guardian has removed it.
    let second = wait_delivered(&net, &nodes, 0, 1);
    nodes[second - 1].proc.signal(Signal::SIGKILL);
    wait_delivered(&net, &nodes, second, 1);
    std::thread::scope(|scope| {
        scope.spawn(|| callee.gone(LONG));
        caller.bye();
    });
}
