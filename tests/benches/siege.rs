//! Measures how each kind of attack affects legitimate calls: their answer time during the attack
//! compared with the time without it.
//!
//! Method: the system under test runs in a network namespace, pinned to core 0. SIPp's caller and
//! callee reach it over its loopback (`CPS` calls a second, default 50) and run on core 1, like the
//! attacker, which uses a veth pair from a second namespace. The calls run alone for
//! `BENCH_SECONDS`, then for as long beside each attack. Each attack gets a new node, so that a ban
//! from one does not weaken the next. Printed per attack: the 99th percentile of INVITE to 200
//! without and with the attack, their ratio (should be at most 2), failed calls (should be 0), and
//! the number of messages sent by the attacker. `ATTACKS` in the environment selects attacks.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use sbc_tests::load::{Pinned, calls_in, delays, env, find, number, pinned_node, udp_sockets};
use sbc_tests::net::{Net, inside, ip};
use sbc_tests::{root, wait_for};

const TO: &str = "10.7.0.1:5080";
const ALL: &str = "invite,junk,spoofed,connections,slow-heads,dictionary,scan";

struct Bench {
    net: Net,
    dir: tempfile::TempDir,
    seconds: u64,
    cps: u64,
}

fn main() {
    let bench = Bench {
        net: Net::new(&["sut", "atk"]),
        dir: tempfile::tempdir().expect("temporary directory"),
        seconds: number("BENCH_SECONDS", "10"),
        cps: number("CPS", "50"),
    };
    bench.net.link("sut", "10.7.0.1/24", "atk", "10.7.0.2/24");
    let (sut, atk) = (bench.net.ns("sut"), bench.net.ns("atk"));
    ip(&format!("-n {atk} route add local 198.18.0.0/15 dev lo"));
    ip(&format!("-n {sut} route add 198.18.0.0/15 via 10.7.0.2"));
    println!(
        "| attack | sent/s | p99 quiet, ms | p99 beside it, ms | ratio | calls | failed |\n\
         |---|---|---|---|---|---|---|"
    );
    for attack in env("ATTACKS", ALL).split(',') {
        bench.run(attack);
    }
}

impl Bench {
    fn run(&self, attack: &str) {
        let mut node = self.start();
        wait_for("the node to listen", Duration::from_secs(30), || {
            assert!(node.exit_status().is_none(), "the node ended at start");
            udp_sockets(&self.net.ns("sut")).contains(":13D8 ").then_some(())
        });
        let (_, _, quiet) = self.calls();
        let stop = Arc::new(AtomicBool::new(false));
        let sent = Arc::new(AtomicU64::new(0));
        let begun = Instant::now();
        let attacker = {
            let (stop, sent, attack) = (Arc::clone(&stop), Arc::clone(&sent), attack.to_owned());
            let ns = self.net.ns("atk");
            std::thread::spawn(move || inside(&ns, move || strike(&attack, &stop, &sent)))
        };
        let (done, failed, beside) = self.calls();
        stop.store(true, Ordering::Relaxed);
        attacker.join().expect("the attacker");
        let rate = sent.load(Ordering::Relaxed) as f64 / begun.elapsed().as_secs_f64();
        node.end();
        println!(
            "| {attack} | {rate:.0} | {quiet:.2} | {beside:.2} | {:.2} | {done} | {failed} |",
            beside / quiet
        );
    }

    fn start(&self) -> Pinned {
        let (ns, dir) = (self.net.ns("sut"), self.dir.path());
        let config = std::fs::read_to_string(root().join("tests/peers/sbc.toml")).expect("config");
        let config = config
            + "\n[[interface]]\nname = \"border\"\n\
               listen = [\"udp://10.7.0.1:5080\", \"tcp://10.7.0.1:5080\"]\n\
               media = { ports = \"10000-10099\" }\n\n[[trunk]]\nname = \"phones\"\n\
               interface = \"border\"\n\n[registrar]\ntrunk = \"phones\"\n\
               domains = [\"example.net\"]\n\n[[user]]\nname = \"alice\"\n\
               ha1-md5 = \"0123456789abcdef0123456789abcdef\"\n\n[[route]]\n\
               source = \"phones\"\ntarget = \"callee\"\n";
        pinned_node(Some(&ns), dir, &config)
    }

    /// Makes calls for the time of a run; returns how many succeeded, how many failed, and the 99th
    /// percentile of their answer time in milliseconds.
    fn calls(&self) -> (u64, u64, f64) {
        let (ns, dir) = (self.net.ns("sut"), self.dir.path());
        let (done, failed, pid) =
            calls_in(&ns, dir, self.cps, self.seconds, "-trace_rtt -rtt_freq 1");
        let rtt = format!("uac-load_{pid}_rtt.csv");
        let (_, p99) = delays(&find(dir, &rtt).unwrap_or_else(|| dir.join(rtt)));
        (done, failed, p99)
    }
}

fn request(method: &str, from: SocketAddr, n: u64, user: &str, agent: &str) -> Vec<u8> {
    format!(
        "{method} sip:{user}@example.net SIP/2.0\r\n\
         Via: SIP/2.0/UDP {from};branch=z9hG4bK{method}{n};rport\r\n\
         From: <sip:{user}@example.net>;tag={n}\r\nTo: <sip:{user}@example.net>\r\n\
         Call-ID: {method}-{n}-{from}\r\nCSeq: 1 {method}\r\nMax-Forwards: 70\r\n\
         Contact: <sip:{user}@{from}>\r\nUser-Agent: {agent}\r\nContent-Length: 0\r\n\r\n"
    )
    .into_bytes()
}

/// Attacks until `stop` is set. Refused and lost messages count as sent.
fn strike(attack: &str, stop: &AtomicBool, sent: &AtomicU64) {
    let mut core = nix::sched::CpuSet::new();
    core.set(1).expect("core 1");
    // With a single core, pinning is impossible and unnecessary.
    let _ = nix::sched::sched_setaffinity(nix::unistd::Pid::from_raw(0), &core);
    let from: SocketAddr = "10.7.0.2:5060".parse().expect("address");
    let socket = UdpSocket::bind(from).expect("bind");
    let (mut held, begun) = (Vec::new(), Instant::now());
    for n in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        // Ten thousand a second leave the callers on this core enough CPU. Attacks that open
        // connections are slower anyway.
        let due = Duration::from_micros(n * 100);
        std::thread::sleep(due.saturating_sub(begun.elapsed()));
        sent.store(n, Ordering::Relaxed);
        let sent = match attack {
            "invite" => socket.send_to(&request("INVITE", from, n, "1000", "x"), TO),
            "junk" => socket.send_to(&[0xfe; 200], TO),
            "dictionary" => {
                socket.send_to(&request("REGISTER", from, n, &format!("u{n}"), "x"), TO)
            }
            "scan" => socket.send_to(&request("OPTIONS", from, n, "100", "friendly-scanner"), TO),
            "spoofed" => {
                let host = u32::try_from(n * 13 % 131_072).expect("small");
                let from = Ipv4Addr::from_bits(0xc612_0000 + host);
                let other = UdpSocket::bind((from, 5060)).expect("bind");
                other.send_to(&request("INVITE", (from, 5060).into(), n, "1000", "x"), TO)
            }
            "connections" | "slow-heads" => {
                let to = TO.parse().expect("address");
                let stream = TcpStream::connect_timeout(&to, Duration::from_millis(100));
                if let (Ok(mut stream), "slow-heads") = (stream, attack) {
                    // The connection may have been reset meanwhile.
                    let _ = stream.write_all(b"INVITE sip:1000@example.net SIP/2.0\r\nVia: ");
                    held.push(stream);
                    // Open slightly more than a source may have, then start again.
                    if held.len() > 200 {
                        held.clear();
                    }
                }
                Ok(0)
            }
            other => panic!("unknown attack {other}"),
        };
        // The network is not measured.
        drop(sent);
    }
}
