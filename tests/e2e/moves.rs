//! Planned moves of address groups: ringing calls follow their addresses, and connections end with them.

use std::io::Read as _;
use std::net::{TcpListener, TcpStream};

use nix::sys::signal::Signal;
use sbc_kit::again;
use sbc_tests::agent::{Agent, Direction};
use sbc_tests::groups;
use sbc_tests::net::inside;
use sbc_tests::three::{LONG, Load, Plan, Three};
use sbc_tests::{can_make_namespaces, wait_for};

/// A caller outside, at a port of its own, that calls the address of a group.
fn caller(three: &Three, port: usize, group: usize) -> Agent {
    let sbc = format!("10.1.0.{}:5060", 99 + group).parse().expect("an address");
    Agent::new(&three.net.ns("out"), "alice", &format!("10.1.0.10:{port}"), sbc)
}

#[test]
fn a_call_that_rings_during_a_move_a_drain_or_a_stop_is_answered_with_audio() {
    if !can_make_namespaces("ringing during moves") {
        return;
    }
    let mut three = Three::with(Plan::default());
    let sbc = "10.2.0.100:5060".parse().expect("an address");
    let mut bob = Agent::new(&three.net.ns("in"), "bob", "10.2.0.10:5060", sbc);
    let moves: [fn(&mut Three, usize); 3] = [
        |three, holder| three.node(holder).order(&format!("cluster move 1 n{}", holder % 3 + 1)),
        |three, holder| {
            three.node(holder).order("node drain --wait --timeout 30");
            wait_for("the undo", LONG, || three.node(holder).try_ctl("node drain --undo"));
            three.wait_up(3);
        },
        |three, holder| three.nodes[holder - 1].take().expect("the holder runs").stop(),
    ];
    for (done, move_away) in moves.into_iter().enumerate() {
        let holder = three.holder();
        let mut alice = caller(&three, 5070 + done, 1);
        let mut a = alice.audio("10.1.0.10:0");
        let mut b = bob.audio("10.2.0.10:0");
        alice.invite("1234", a.address());
        let invite = bob.ring();
        move_away(&mut three, holder);
        three.wait_carried(&[three.survivor(holder)], 1);
        b.to = bob.pick_up(invite, b.address(), Direction::Both);
        a.to = alice.answered();
        wait_for("audio in both directions", LONG, || {
            a.send();
            b.send();
            a.receive().and(b.receive())
        });
        alice.bye();
        bob.gone(LONG);
        wait_for("the CDR", LONG, || (three.answered_cdrs().len() > done).then_some(()));
    }
    assert_eq!(three.answered_cdrs().into_values().collect::<Vec<_>>(), [1; 3]);
}

#[test]
fn a_node_that_is_stopped_without_a_majority_hands_its_calls_over_when_one_is_back() {
    if !can_make_namespaces("a stop without a majority") {
        return;
    }
    let mut three = Three::with(Plan {
        edit: |_, config| config.replace(r#"drain-time = "2s""#, r#"drain-time = "10m""#),
        ..Plan::default()
    });
    let holder = three.holder();
    let others = [holder % 3 + 1, (holder + 1) % 3 + 1];
    let load = Load::start(&three, 4, 4);
    let mut stopping = three.nodes[holder - 1].take().expect("the holder runs");
    for other in others {
        three.node(other).proc.signal(Signal::SIGSTOP);
    }
    stopping.proc.wait_output("released a floating address", LONG);
    stopping.proc.signal(Signal::SIGTERM);
    stopping.proc.wait_output("moved=false", LONG);

    // These two are a majority only together, so the calls move by a drain and not by a takeover.
    three.node(others[0]).proc.signal(Signal::SIGCONT);
    assert!(stopping.proc.wait(LONG).success());
    three.node(others[1]).proc.signal(Signal::SIGCONT);
    three.wait_carried(&others, 4);
    load.end(&three);
}

/// A trunk over TCP for numbers that begin with 5.
const STREAM_TRUNK: &str = r#"
[[trunk]]
name = "stream"
interface = "core"
peers = "10.2.0.20"
transport = "tcp"

[[route]]
source = "outside"
ruri = "5"
target = "stream"

"#;

/// Reads until the stream has brought `text`, or has ended. Returns false at its end.
fn brings(stream: &mut TcpStream, text: &str) -> bool {
    let mut all = String::new();
    let mut data = [0; 8192];
    while !all.contains(text) {
        match again(|| stream.read(&mut data)).expect("data or the end of the stream") {
            0 => return false,
            length => all.push_str(&String::from_utf8_lossy(&data[..length])),
        }
    }
    true
}

#[test]
fn a_move_closes_the_connections_of_its_group_and_no_others() {
    if !can_make_namespaces("connections during a move") {
        return;
    }
    let three = Three::with(Plan {
        routes: STREAM_TRUNK,
        // Each shard would have connections of its own.
        edit: |_, config| groups::configured(&config, 2).replace("[node]", "[node]\nshards = 1"),
        ..Plan::default()
    });
    three.net.address("in", "to-swi", "10.2.0.20/24");
    let trunk = inside(&three.net.ns("in"), || TcpListener::bind("10.2.0.20:5060"));
    let trunk = trunk.expect("a port");
    trunk.set_nonblocking(true).expect("non-blocking");
    let call = |number: usize, group| {
        let media = "10.1.0.10:4000".parse().expect("an address");
        caller(&three, 5070 + number, group).invite(&format!("5{number}"), media);
    };
    let [mut leaving, mut staying] = [2, 1].map(|group| {
        three.any().order(&format!("cluster move {group} n1"));
        assert_eq!(three.holder_of(group), 1);
        call(group, group);
        let (stream, from) = wait_for("a connection", LONG, || trunk.accept().ok());
        assert_eq!(from.ip().to_string(), format!("10.2.0.{}", 99 + group));
        stream.set_read_timeout(Some(LONG)).expect("timeout");
        stream
    });
    three.any().order("cluster move 2 n2");
    call(3, 1);
    assert!(brings(&mut staying, "INVITE sip:53@"));
    assert!(!brings(&mut leaving, "INVITE sip:53@"), "the trunk sees the end of the connection");
}
