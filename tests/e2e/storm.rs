//! All phones register at once on a busy machine, as after a power cut. Nothing may delay the leases:
//! the calls in progress depend on them.

use std::collections::HashSet;
use std::net::UdpSocket;
use std::time::{Duration, Instant};

use sbc_kit::while_repeating;
use sbc_tests::net::socket_in;
use sbc_tests::node::Node;
use sbc_tests::three::{LONG, Plan, Three};
use sbc_tests::usage::raft_thread;
use sbc_tests::{can_make_namespaces, wait_for};

const PHONES: usize = 8_000;
/// The number of programs that compete with the nodes for a processor.
const OTHERS: usize = 2;
/// The time for which phones wait before they repeat a request.
const AGAIN: Duration = Duration::from_secs(1);

/// The nodes with a registrar, and phones where the outer trunk was.
const REGISTRAR: &str = r#"
[guard]
trusted = ["10.1.0.0/24"]

[[trunk]]
name = "phones"
interface = "access"

[registrar]
trunk = "phones"
domains = ["example.com"]
auth = false
keepalive = "off"
"#;

fn register(number: usize, round: u32) -> String {
    format!(
        "REGISTER sip:example.com SIP/2.0\r\nVia: SIP/2.0/UDP 10.1.0.10:5099;branch=z9hG4bKs{number}-{round}\r\n\
         From: <sip:user{number}@example.com>;tag=s{number}\r\nTo: <sip:user{number}@example.com>\r\n\
         Call-ID: storm-{number}\r\nCSeq: {round} REGISTER\r\nMax-Forwards: 70\r\nExpires: 600\r\n\
         Contact: <sip:user{number}@10.1.0.10:5099>\r\nContent-Length: 0\r\n\r\n"
    )
}

/// Notes the phones whose answers have arrived.
fn receive(socket: &UdpSocket, missing: &mut HashSet<usize>) {
    let mut buffer = [0; 4096];
    while let Ok(length) = socket.recv(&mut buffer) {
        let text = String::from_utf8_lossy(&buffer[..length]);
        let number = text.split("Call-ID: storm-").nth(1).and_then(|t| t.lines().next());
        if text.starts_with("SIP/2.0 200")
            && let Some(number) = number.and_then(|n| n.trim().parse().ok())
        {
            missing.remove(&number);
        }
    }
}

/// Registers all phones as fast as they can ask. Returns how many got no answer in time.
fn storm(three: &Three) -> usize {
    let socket = socket_in(&three.net.ns("out"), "10.1.0.10:5099");
    socket.set_nonblocking(true).expect("nonblocking");
    let mut missing: HashSet<usize> = (0..PHONES).collect();
    let until = Instant::now() + LONG;
    let mut rounds = 0;
    while !missing.is_empty() && Instant::now() < until {
        rounds += 1;
        let begun = Instant::now();
        let asking: Vec<usize> = missing.iter().copied().collect();
        for some in asking.chunks(50) {
            for number in some {
                // A full buffer loses the datagram, as a network would.
                drop(socket.send_to(register(*number, rounds).as_bytes(), "10.1.0.100:5060"));
            }
            std::thread::sleep(Duration::from_millis(2));
            receive(&socket, &mut missing);
        }
        while !missing.is_empty() && begun.elapsed() < AGAIN {
            std::thread::sleep(Duration::from_millis(1));
            receive(&socket, &mut missing);
        }
    }
    missing.len()
}

/// Whether the thread that keeps the lease runs before the others.
fn has_priority(node: &Node) -> bool {
    let stat = std::fs::read_to_string(raft_thread(node).join("stat")).expect("it runs");
    let nice = |stat: &str| stat.rsplit_once(')')?.1.split(' ').nth(17)?.parse::<i32>().ok();
    nice(&stat).is_some_and(|nice| nice < -10)
}

#[test]
fn phones_that_register_at_once_on_a_busy_machine_take_no_lease() {
    if !can_make_namespaces("a storm of registrations") {
        return;
    }
    let edit = |_: &std::path::Path, config: String| {
        let config = config.replace("peers = \"10.1.0.10\"", "peers = \"10.1.0.99\"");
        config + REGISTRAR
    };
    let three = Three::with(Plan { edit, ..Plan::default() });
    let holder = three.holder();
    if !has_priority(three.node(holder)) {
        return sbc_tests::skip("a storm of registrations", "no right to raise priorities");
    }
    let unanswered = while_repeating(OTHERS, std::hint::spin_loop, || storm(&three));
    assert_eq!(unanswered, 0, "phones without an answer");
    wait_for("all nodes to know all phones", LONG, || {
        let knows = |node: &Node| {
            let list = node.try_ctl("registrations list --limit 1");
            list.is_some_and(|list| list["total"] == PHONES)
        };
        three.nodes.iter().flatten().all(knows).then_some(())
    });
    for node in three.nodes.iter().flatten() {
        assert!(!node.proc.output().contains("no quorum"), "a node has lost its lease");
    }
    assert_eq!(three.holder(), holder);
}
