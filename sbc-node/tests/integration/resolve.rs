//! Tests RFC 3263 against a name server on loopback.

use std::net::{SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::common::Bench;
use crate::zone::{A, NAPTR, SRV, Zone, naptr, srv};
use rand::SeedableRng;
use rand::rngs::StdRng;
use sbc_contract::net::{InterfaceId, Target, Transport};
use sbc_contract::{ResolveError, ResolveQuery};
use sbc_edge::resolve::unresolved::Unresolved;
use sbc_edge::resolve::{DnsAnswer, Key, Usable, dns};
use sbc_edge::shard::command::Command;
use sbc_kit::eventually;
use sbc_kit::ports::free_local;

/// The type of an IPv6 address record (RFC 3596 §2.1).
const AAAA: u16 = 28;
/// Makes the name server ignore questions for a name.
const SILENT: u16 = 0;

fn usable() -> Usable {
    let both = Usable::default().with(Transport::Udp, true).with(Transport::Tcp, true);
    both.with(Transport::Udp, false)
}

fn key(host: &str) -> Key {
    Key { host: Arc::from(host), port: None, transport: None, sips: false, usable: usable() }
}

fn settings(server: SocketAddr) -> dns::Settings {
    dns::Settings {
        servers: vec![server],
        system: PathBuf::from("/nonexistent/resolv.conf"),
        timeout: Duration::from_secs(5),
        attempts: 1,
    }
}

/// The settings for a test that waits until a query has timed out.
fn impatient(server: SocketAddr) -> dns::Settings {
    dns::Settings { timeout: Duration::from_millis(200), ..settings(server) }
}

fn ask(zone: &Zone, key: Key) -> DnsAnswer {
    ask_with(&settings(zone.serve()), [key]).remove(0)
}

/// Looks up one name after the other with the same client.
fn ask_with(settings: &dns::Settings, keys: impl IntoIterator<Item = Key>) -> Vec<DnsAnswer> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = dns::client(settings).unwrap();
        let mut answers = Vec::new();
        for key in keys {
            answers.push(dns::lookup(&client, key).await);
        }
        answers
    })
}

fn targets(answer: &DnsAnswer) -> Vec<String> {
    let plan = answer.result.as_ref().unwrap();
    let targets = plan.targets(&mut StdRng::seed_from_u64(1));
    targets.iter().map(|t: &Target| format!("{} {}", t.transport, t.addr)).collect()
}

#[test]
fn rfc3263_4_1_naptr_chooses_the_transport_and_srv_the_servers() {
    let zone = Zone::new(&[
        ("example.com", NAPTR, 60, naptr(20, 0, "SIP+D2U", "_sip._udp.example.com")),
        ("example.com", NAPTR, 60, naptr(10, 0, "SIP+D2T", "_sip._tcp.example.com")),
        ("example.com", NAPTR, 60, naptr(5, 0, "SIPS+D2T", "_sips._tcp.example.com")),
        ("_sip._tcp.example.com", SRV, 30, srv(20, 0, 5062, "b.example.com")),
        ("_sip._tcp.example.com", SRV, 30, srv(10, 0, 5061, "a.example.com")),
        ("_sip._udp.example.com", SRV, 90, srv(0, 0, 5060, "a.example.com")),
        ("a.example.com", A, 300, vec![192, 0, 2, 1]),
        ("b.example.com", A, 300, vec![192, 0, 2, 2]),
    ]);
    let answer = ask(&zone, key("example.com"));
    let expected = ["tcp 192.0.2.1:5061", "tcp 192.0.2.2:5062", "udp 192.0.2.1:5060"];
    assert_eq!(targets(&answer), expected);
    assert!(answer.ttl <= Duration::from_secs(30) && answer.ttl > Duration::from_secs(25));
}

#[test]
fn rfc3263_4_1_without_naptr_the_srv_of_each_transport_is_tried() {
    let zone = Zone::new(&[
        ("_sip._tcp.example.com", SRV, 30, srv(0, 0, 5070, "a.example.com")),
        ("a.example.com", A, 300, vec![192, 0, 2, 1]),
    ]);
    assert_eq!(targets(&ask(&zone, key("example.com"))), ["tcp 192.0.2.1:5070"]);
}

#[test]
fn rfc3263_4_2_without_srv_the_addresses_of_both_families_at_the_default_port() {
    let v6: std::net::Ipv6Addr = "2001:db8::1".parse().unwrap();
    let zone = Zone::new(&[
        ("example.com", A, 300, vec![192, 0, 2, 1]),
        ("example.com", AAAA, 300, v6.octets().to_vec()),
    ]);
    let mut found = targets(&ask(&zone, key("example.com")));
    found.sort();
    assert_eq!(found, ["udp 192.0.2.1:5060", "udp [2001:db8::1]:5060"]);
    let tcp = Key { transport: Some(Transport::Tcp), ..key("example.com") };
    assert_eq!(targets(&ask(&zone, tcp)), ["tcp 192.0.2.1:5060"], "no TCP over IPv6 here");
}

#[test]
fn rfc3263_4_2_an_explicit_port_rules_out_srv() {
    let zone = Zone::new(&[
        ("_sip._udp.example.com", SRV, 30, srv(0, 0, 5070, "a.example.com")),
        ("a.example.com", A, 300, vec![192, 0, 2, 1]),
        ("example.com", A, 300, vec![192, 0, 2, 9]),
    ]);
    let with_port = Key { port: Some(5099), ..key("example.com") };
    assert_eq!(targets(&ask(&zone, with_port)), ["udp 192.0.2.9:5099"]);
}

#[test]
fn a_name_that_does_not_exist_and_a_server_that_does_not_answer_differ() {
    let answer = ask(&Zone::new(&[]), key("nowhere.example"));
    assert_eq!(answer.result, Err(ResolveError::NotFound));
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let answer = runtime.block_on(async {
        let client = dns::client(&impatient(silent.local_addr().unwrap())).unwrap();
        let one = Key { port: Some(5060), ..key("example.com") };
        dns::lookup(&client, one).await
    });
    assert_eq!(answer.result, Err(ResolveError::Timeout));
    assert!(answer.ttl <= Duration::from_secs(3));
}

/// In two networks, the same name often has different addresses.
#[test]
fn servers_are_asked_in_order_and_the_next_one_only_when_one_is_silent() {
    let zone = |last: u8| Zone::new(&[("core.example", A, 300, vec![192, 0, 2, last])]);
    let (inside, outside) = (zone(1), zone(2));
    let two = |first: SocketAddr| dns::Settings {
        servers: vec![first, outside.serve()],
        ..settings(first)
    };
    let with_port = |host| Key { port: Some(5060), ..key(host) };
    let found = ask_with(&two(inside.serve()), [with_port("core.example")]);
    assert_eq!(targets(&found[0]), ["udp 192.0.2.1:5060"]);
    let missing = ask_with(&two(inside.serve()), [with_port("other.example")]);
    assert_eq!(missing[0].result, Err(ResolveError::NotFound));
    assert_eq!(outside.queries.load(Ordering::Relaxed), 0);

    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let keys = [with_port("core.example"), with_port("other.example")];
    let first = silent.local_addr().unwrap();
    // The second server may miss the short timeout too.
    let servers = two(first).servers;
    let found = ask_with(&dns::Settings { servers, attempts: 10, ..impatient(first) }, keys);
    assert_eq!(targets(&found[0]), ["udp 192.0.2.2:5060"]);
    silent.set_nonblocking(true).unwrap();
    let mut question = [0; 512];
    let queries = |text: &[u8]| text.windows(5).any(|part| part.eq_ignore_ascii_case(b"other"));
    while let Ok(length) = silent.recv(&mut question) {
        assert!(!queries(&question[..length]), "a silent server comes last for a while");
    }
}

#[test]
fn a_server_whose_name_got_no_answer_is_looked_up_again_soon() {
    let zone = Zone::new(&[
        ("_sip._udp.example.com", SRV, 3_600, srv(10, 0, 5060, "a.example.com")),
        ("_sip._udp.example.com", SRV, 3_600, srv(20, 0, 5060, "b.example.com")),
        ("a.example.com", SILENT, 0, Vec::new()),
        ("b.example.com", A, 3_600, vec![192, 0, 2, 2]),
    ]);
    let udp = Key { transport: Some(Transport::Udp), ..key("example.com") };
    let settings = impatient(zone.serve());
    let answer = eventually("the other answers in time", || {
        ask_with(&settings, [udp.clone()]).pop().filter(|answer| answer.result.is_ok())
    });
    assert_eq!(targets(&answer), ["udp 192.0.2.2:5060"]);
    assert!(answer.ttl <= Duration::from_secs(30), "{:?}", answer.ttl);
}

/// A dnsmasq with these options and no other names.
struct Dnsmasq(Child);

impl Dnsmasq {
    fn start(at: SocketAddr, options: &[&str]) -> Dnsmasq {
        let port = format!("--port={}", at.port());
        let child = std::process::Command::new("/usr/sbin/dnsmasq")
            .args(["--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"])
            .args(["--listen-address=127.0.0.1", "--bind-interfaces", "--pid-file", &port])
            .args(options)
            .spawn()
            .expect("package dnsmasq");
        Dnsmasq(child)
    }
}

impl Drop for Dnsmasq {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The resolv.conf of a pod: a name with dots may be that of a service in the cluster.
#[test]
fn names_with_dots_follow_the_search_list_as_in_kubernetes() {
    let at = free_local();
    let server = Dnsmasq::start(
        at,
        &[
            "--local=/local/",
            "--local=/example/",
            "--local=/voice/",
            "--host-record=core.voice.svc.cluster.local,192.0.2.1",
            "--srv-host=_sip._tcp.core.voice.svc.cluster.local,core.voice.svc.cluster.local,5070",
            "--host-record=sip.carrier.example,192.0.2.2",
        ],
    );
    let dir = tempfile::tempdir().unwrap();
    let system = |options: &str| {
        let path = dir.path().join("resolv.conf");
        let search = "search voice.svc.cluster.local svc.cluster.local cluster.local\n";
        std::fs::write(&path, format!("nameserver 127.0.0.1\n{search}{options}")).unwrap();
        dns::Settings { system: path, timeout: Duration::from_secs(2), ..settings(at) }
    };
    let names = || ["core.voice", "core", "sip.carrier.example"].map(key);
    eventually("dnsmasq", || ask_with(&system(""), names())[2].result.is_ok().then_some(()));
    for options in ["options ndots:5\n", ""] {
        let found = ask_with(&system(options), names());
        assert_eq!(targets(&found[0]), ["tcp 192.0.2.1:5070"], "{options}");
        assert_eq!(targets(&found[1]), ["tcp 192.0.2.1:5070"], "{options}");
        assert_eq!(targets(&found[2]), ["udp 192.0.2.2:5060"], "{options}");
    }
    drop(server);
}

#[test]
fn a_completed_name_whose_server_fails_is_not_taken_for_absent() {
    // SERVFAIL, and silence.
    for failure in [vec![2], vec![]] {
        let zone = Zone::new(&[("core.voice.cluster.local", 0, 0, failure.clone())]);
        let at = zone.serve();
        let dir = tempfile::tempdir().unwrap();
        let system = dir.path().join("resolv.conf");
        std::fs::write(&system, "nameserver 127.0.0.1\nsearch cluster.local\noptions ndots:5\n")
            .unwrap();
        let timeout = Duration::from_millis(100);
        let settings = dns::Settings { system, timeout, attempts: 1, ..settings(at) };
        let answer = ask_with(&settings, [key("core.voice")]).remove(0);
        assert_eq!(answer.result, Err(ResolveError::Timeout), "{failure:?}");
        assert!(answer.ttl <= Duration::from_secs(3), "{:?}", answer.ttl);
    }
}

#[test]
fn a_shard_gets_its_answer_without_waiting_and_the_next_from_its_cache() {
    let zone = Zone::new(&[("example.com", A, 300, vec![192, 0, 2, 1])]);
    let server = zone.serve();
    let (lookups, requests) = tokio::sync::mpsc::channel(16);
    let bench = Bench { resolver: Some(lookups), ..Bench::default() }.start();
    let handle = bench.handles[0].clone();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.spawn(async move {
        let client = Arc::new(dns::client(&settings(server)).unwrap());
        let deliver = move |_, answer| {
            assert!(handle.command(Command::Resolved(answer)).is_ok());
            std::future::ready(())
        };
        dns::serve(client, Unresolved::default(), requests, deliver).await;
    });
    let query = |host: &str| ResolveQuery {
        host: host.to_owned(),
        port: None,
        transport: None,
        sips: false,
        interface: InterfaceId(0),
        affinity: None,
    };
    bench.resolve(1, query("example.com"));
    eventually("the answer", || bench.ask(0, |m| (m.resolved.len() == 1).then_some(())));
    let queries = zone.queries.load(Ordering::Relaxed);
    bench.resolve(2, query("EXAMPLE.com"));
    bench.resolve(3, query("192.0.2.7"));
    eventually("the answers", || bench.ask(0, |m| (m.resolved.len() == 3).then_some(())));
    assert_eq!(zone.queries.load(Ordering::Relaxed), queries);
    let found = bench.ask(0, |m| std::mem::take(&mut m.resolved));
    let addresses: Vec<String> = found
        .iter()
        .map(|(id, result)| format!("{} {}", id.0, result.as_ref().unwrap()[0].addr))
        .collect();
    assert_eq!(addresses, ["1 192.0.2.1:5060", "2 192.0.2.1:5060", "3 192.0.2.7:5060"]);
    let stats = &bench.stats[0];
    assert_eq!((stats.resolve_misses.get(), stats.resolve_hits.get()), (1, 2));
}
