//! The fence of a node with a short hand-over delay, on a real kernel. The node is alone, so that a
//! slow machine can cause no takeover.

use std::net::{IpAddr, SocketAddr, TcpStream};
use std::time::Duration;

use nix::sys::signal::Signal;
use sbc_kit::command::{in_namespace, stdout};
use sbc_tests::net::{Net, inside, ip, nft, socket_in};
use sbc_tests::node::Node;
use sbc_tests::three::LONG;
use sbc_tests::{can_make_namespaces, wait_for};

const CONFIG: &str = r#"
[node]
name = "n1"

[admin]
socket = "@DIR@/sbc.sock"

[[interface]]
name = "access"
listen = ["udp://10.1.0.100:5060", "tcp://10.1.0.100:5060", "tcp://[fd00:1::100]:5060"]
media = { ports = "20000-20999" }

[[trunk]]
name = "outside"
interface = "access"
peers = "10.1.0.10"

[cluster]
data = "@DIR@/raft"
failover = "address"
handover = "300ms"

[[cluster.address]]
address = "10.1.0.100"
device = "to-out"

[[cluster.address]]
address = "fd00:1::100"
device = "to-out"
"#;

/// For each IP version: the peer, the node's own address, and the floating one.
const ADDRESSES: [[&str; 3]; 2] =
    [["10.1.0.10", "10.1.0.11", "10.1.0.100"], ["fd00:1::10", "fd00:1::11", "fd00:1::100"]];
/// The sets that say which addresses are fenced, each with its floating address.
const FENCED: [(&str, &str); 3] = [
    ("inet sbc_fence_n1 fenced4", "10.1.0.100"),
    ("inet sbc_fence_n1 fenced6", "fd00:1::100"),
    ("arp sbc_fence_n1 fenced4", "10.1.0.100"),
];

fn output(ns: &str, command: &str) -> String {
    stdout(in_namespace(ns, "env").args(command.split_whitespace()))
}

fn socket(address: &str, port: u16) -> SocketAddr {
    SocketAddr::new(address.parse::<IpAddr>().expect("an address"), port)
}

/// Makes the peer ask for the Ethernet address of `to`, and returns the one that it knows.
fn resolve(out: &str, from: &str, to: &str) -> Option<String> {
    let sender = socket_in(out, &socket(from, 0).to_string());
    // Sending fails while an earlier question is known to be unanswered.
    drop(sender.send_to(b"?", socket(to, 9)));
    let entry = output(out, &format!("ip neigh show {to}"));
    entry.split_whitespace().skip_while(|word| *word != "lladdr").nth(1).map(str::to_owned)
}

fn connects(out: &str, to: &str) -> bool {
    let to = socket(to, 5060);
    inside(out, move || TcpStream::connect_timeout(&to, Duration::from_millis(200)).is_ok())
}

fn wait_served(net: &Net) {
    for (set, address) in FENCED {
        wait_for("the address to have its fence", LONG, || {
            output(&net.ns("n1"), &format!("nft list set {set}")).contains(address).then_some(())
        });
    }
    for [_, _, floating] in ADDRESSES {
        let out = net.ns("out");
        wait_for("the address to answer", LONG, || connects(&out, floating).then_some(()));
    }
}

#[test]
fn the_kernel_of_a_stopped_holder_is_silent_for_addresses_that_are_still_on_their_device() {
    if !can_make_namespaces("the fence") {
        return;
    }
    let net = Net::new(&["out", "n1"]);
    net.link("out", "10.1.0.10/24 fd00:1::10/64", "n1", "10.1.0.11/24 fd00:1::11/64");
    let (out, n1) = (net.ns("out"), net.ns("n1"));
    let dir = tempfile::tempdir().expect("temporary directory");
    let node = Node::start(&n1, dir.path(), "n1", CONFIG);
    wait_served(&net);
    let handover = wait_for("the short delay to be in force", LONG, || {
        let handover = node.try_ctl("status")?["handovers"][0].clone();
        (handover["handover_ms"] == 300).then_some(handover)
    });
    assert_eq!(handover["reason"], "nftables fences its addresses");

    nft(&n1, "flush ruleset");
    wait_served(&net);

    node.proc.signal(Signal::SIGSTOP);
    // The addresses, and their fence after them, would be gone within seconds. From here on they stay.
    wait_for("the fence to end", LONG, || {
        (!output(&n1, "nft list ruleset").contains("elements")).then_some(())
    });
    for (set, address) in FENCED {
        nft(&n1, &format!("add element {set} {{ {address} }}"));
    }
    ip(&format!("-n {n1} addr replace 10.1.0.100/32 dev to-out"));
    ip(&format!("-n {n1} addr replace fd00:1::100/128 dev to-out nodad noprefixroute"));
    ip(&format!("-n {out} neigh flush dev to-n1"));
    for [peer, own, floating] in ADDRESSES {
        resolve(&out, peer, floating);
        let mac = wait_for("the node's own address to answer", LONG, || resolve(&out, peer, own));
        assert_eq!(resolve(&out, peer, floating), None, "{floating} is resolved");
        ip(&format!("-n {out} neigh replace {floating} lladdr {mac} dev to-n1"));
        assert!(!connects(&out, floating), "{floating} accepts a connection");
    }

    node.proc.signal(Signal::SIGCONT);
    wait_served(&net);
}
