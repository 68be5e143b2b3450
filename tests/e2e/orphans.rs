//! Connections whose node vanishes without a last packet: the next holder of their address ends them.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpListener;

use sbc_kit::message::{read_message, response};
use sbc_kit::until;
use sbc_tests::net::{inside, nft, stream_in};
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};

const INVITE: &str = "INVITE sip:1234@10.1.0.100:5060 SIP/2.0\r\n\
    Via: SIP/2.0/TCP 10.1.0.10:5060;branch=z9hG4bKorphan\r\n\
    From: <sip:alice@example.com>;tag=a\r\nTo: <sip:1234@example.com>\r\n\
    Call-ID: orphan\r\nCSeq: 1 INVITE\r\nMax-Forwards: 70\r\n\
    Contact: <sip:alice@10.1.0.10:5060;transport=tcp>\r\nContent-Length: 0\r\n\r\n";

/// Checks sequence numbers, as a NAT router does.
const FIREWALL: &str = "table inet stateful {\n\
    chain input { type filter hook input priority 0; meta l4proto tcp ct state invalid drop; }\n}\n";

/// Before Linux 6.1, the firewall would drop every tickle.
fn passes_old_segments() -> bool {
    let release = std::fs::read_to_string("/proc/sys/kernel/osrelease").expect("the release");
    let version: Vec<u32> =
        release.split(['.', '-', '+']).map_while(|part| part.parse().ok()).collect();
    version >= vec![6, 1]
}

/// The caller opens one connection from behind a firewall, and the node another one to the callee. Then both
/// peers only read.
fn silent_peers_get_a_reset(ipv6: bool) {
    if !can_make_namespaces("orphaned connections") {
        return;
    }
    let edit = |_: &_, config: String| {
        // A stall must not end the connections first.
        let config = config.replace("\n[cluster]\n", "\n[cluster]\nlease = \"10s\"\n");
        config.replace("name = \"inside\"\n", "name = \"inside\"\ntransport = \"tcp\"\n")
    };
    let mut three = Three::with(Plan { ipv6, edit, ..Plan::default() });
    if passes_old_segments() {
        nft(&three.net.ns("out"), FIREWALL);
    }
    let holder = three.holder();
    let address = three.say("10.2.0.10:5060");
    let pbx = inside(&three.net.ns("in"), move || TcpListener::bind(address)).expect("a port");
    pbx.set_nonblocking(true).expect("non-blocking");
    let mut caller = stream_in(&three.net.ns("out"), &three.say("10.1.0.100:5060"));
    caller.write_all(three.say(INVITE).as_bytes()).expect("the INVITE");
    let (mut callee, _) = wait_for("the node's connection", LONG, || pbx.accept().ok());
    for peer in [&caller, &callee] {
        peer.set_read_timeout(Some(LONG)).expect("a timeout");
    }
    let invite = read_message(&mut callee, &mut Vec::new()).expect("the INVITE");
    callee.write_all(response(&invite, "180 Ringing", "b").end().as_bytes()).expect("the 180");
    let other = holder % 3 + 1;
    let listed = |three: &Three| three.node(other).metric("sbc_cluster_listed_connections", "");
    until("both connections to be listed", LONG, || listed(&three) == 2);

    three.cut(holder, "to-swo");
    three.cut(holder, "to-swi");
    three.kill(holder);
    for mut peer in [caller, callee] {
        let end = peer.read_to_end(&mut Vec::new()).map_err(|error| error.kind());
        assert_eq!(end, Err(ErrorKind::ConnectionReset));
    }
    until("the list to be empty", LONG, || listed(&three) == 0);
}

#[test]
fn peers_that_only_wait_see_the_end_of_a_lost_machine_ipv4() {
    silent_peers_get_a_reset(false);
}

#[test]
fn peers_that_only_wait_see_the_end_of_a_lost_machine_ipv6() {
    silent_peers_get_a_reset(true);
}
