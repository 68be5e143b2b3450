//! Tests TCP of a shard on real sockets: framing, keepalive, reuse, limits, timeouts and
//! hand-over between shards.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use crate::common::{Bench, PATIENCE, Running, options, read_until};
use sbc_contract::net::{InterfaceId, Target, Transport};
use sbc_contract::sip::Limits;
use sbc_contract::{Output, SendError, SendToken};
use sbc_edge::transport::Settings;
use sbc_kit::eventually;
use sbc_kit::ports::free_local;

fn tcp(settings: Settings) -> Bench {
    let listen = vec![(Transport::Tcp, "127.0.0.1")];
    Bench { listen, transport: settings, ..Bench::default() }
}

fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// Whether the peer has closed or reset the connection.
fn closed(stream: &mut TcpStream) -> bool {
    let mut buffer = [0; 1_024];
    loop {
        match stream.read(&mut buffer) {
            Ok(0) => return true,
            Ok(_) => {}
            Err(e) => return e.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }
}

#[test]
fn ipv6_and_ipv4_answer_on_the_same_connection() {
    let listen = vec![(Transport::Tcp, "127.0.0.1"), (Transport::Tcp, "::1")];
    let bench = Bench { listen, ..Bench::default() }.start();
    for (_, _, local) in &bench.locals {
        let mut stream = connect(*local);
        stream.write_all(options(0).as_bytes()).unwrap();
        assert!(read_until(&mut stream, "\r\n\r\n").starts_with("SIP/2.0 200 OK"));
    }
    assert_eq!(bench.total(|s| s.accepted.get()), 2);
}

#[test]
fn a_message_cut_into_segments_and_two_in_one_segment_are_the_same() {
    let bench = tcp(Settings::default()).start();
    let mut stream = connect(bench.local(Transport::Tcp));
    let two = [options(0), options(0)].concat();
    let (first, second) = two.as_bytes().split_at(options(0).len() / 2);
    stream.write_all(first).unwrap();
    // Wait until the shard has the connection before sending the second half.
    eventually("the connection", || (bench.total(|s| s.connections.get()) == 1).then_some(()));
    stream.write_all(second).unwrap();
    read_until(&mut stream, "\r\n\r\n");
    read_until(&mut stream, "\r\n\r\n");
    assert_eq!(bench.ask(0, |m| m.messages.len()), 2);
}

#[test]
fn rfc5626_a_ping_gets_a_pong() {
    let bench = tcp(Settings::default()).start();
    let mut stream = connect(bench.local(Transport::Tcp));
    stream.write_all(b"\r\n\r\n").unwrap();
    let mut pong = [0; 2];
    stream.read_exact(&mut pong).unwrap();
    assert_eq!(&pong, b"\r\n");
    assert_eq!(bench.total(|s| s.keepalives.get()), 1);
}

#[test]
fn a_source_over_its_limit_is_refused_and_counted() {
    let settings = Settings { connections_per_source_max: 2, ..Settings::default() };
    let bench = tcp(settings).start();
    let address = bench.local(Transport::Tcp);
    let mut kept: Vec<TcpStream> = (0..2).map(|_| connect(address)).collect();
    for stream in &mut kept {
        stream.write_all(options(0).as_bytes()).unwrap();
        read_until(stream, "\r\n\r\n");
    }
    assert!(closed(&mut connect(address)));
    assert_eq!(bench.total(|s| s.refused.get()), 1);
    // There is space again once one of them closes.
    drop(kept.pop());
    eventually("a free place", || (bench.total(|s| s.connections.get()) == 1).then_some(()));
    let mut again = connect(address);
    again.write_all(options(0).as_bytes()).unwrap();
    read_until(&mut again, "\r\n\r\n");
}

#[test]
fn half_a_message_and_silence_are_timed_out() {
    let settings = Settings {
        half_message_timeout: Duration::from_millis(100),
        idle_timeout: Duration::from_millis(600),
        ..Settings::default()
    };
    let bench = tcp(settings).start();
    let mut half = connect(bench.local(Transport::Tcp));
    half.write_all(b"OPTIONS sip:x SIP/2.0\r\n").unwrap();
    let mut idle = connect(bench.local(Transport::Tcp));
    assert!(closed(&mut half));
    assert_eq!(bench.total(|s| s.half_messages.get()), 1);
    assert!(closed(&mut idle));
    assert_eq!(bench.total(|s| s.idle_closed.get()), 1);
    assert_eq!(bench.ask(0, |m| m.closed), 2);
}

#[test]
fn a_connection_on_which_a_phone_is_registered_may_be_silent() {
    let idle_timeout = Duration::from_millis(600);
    let settings = Settings { idle_timeout, ..Settings::default() };
    let bench = Bench { shards: 2, ..tcp(settings) }.start();
    let mut phone = connect(bench.local(Transport::Tcp));
    phone.write_all(options(0).as_bytes()).unwrap();
    read_until(&mut phone, "\r\n\r\n");
    let flow = bench.ask(0, |m| m.flows[0]);
    // The contact is in the table of either shard.
    for shard in 0..2 {
        let until = Instant::now() + PATIENCE;
        bench.ask(shard, move |m| m.outputs.push_back(Output::KeepPhoneConnection { flow, until }));
    }
    for _ in 0..2 {
        assert!(closed(&mut connect(bench.local(Transport::Tcp))));
    }
    phone.write_all(options(1).as_bytes()).unwrap();
    read_until(&mut phone, "\r\n\r\n");
    // A phone's connection is kept open only until its registration expires.
    let until = Instant::now();
    let mut other = connect(bench.local(Transport::Tcp));
    other.write_all(options(1).as_bytes()).unwrap();
    read_until(&mut other, "\r\n\r\n");
    let flow = bench.ask(1, |m| *m.flows.last().unwrap());
    bench.ask(1, move |m| m.outputs.push_back(Output::KeepPhoneConnection { flow, until }));
    assert!(closed(&mut other));
}

#[test]
fn a_connection_that_brings_no_message_is_closed_whatever_else_it_sends() {
    let settings =
        Settings { first_message_timeout: Some(Duration::from_millis(300)), ..Settings::default() };
    let bench = tcp(settings).start();
    let mut good = connect(bench.local(Transport::Tcp));
    good.write_all(options(0).as_bytes()).unwrap();
    read_until(&mut good, "\r\n\r\n");
    let mut silent = connect(bench.local(Transport::Tcp));
    let mut pings = connect(bench.local(Transport::Tcp));
    pings.write_all(b"\r\n\r\n").unwrap();
    read_until(&mut pings, "\r\n");
    assert!(closed(&mut silent) && closed(&mut pings));
    assert_eq!(bench.total(|s| s.silent_closed.get()), 2);
    good.write_all(options(0).as_bytes()).unwrap();
    read_until(&mut good, "\r\n\r\n");
}

#[test]
fn too_many_bytes_of_unfinished_messages_cost_the_slowest_its_connection() {
    let settings = Settings { unfinished_bytes_max: 10_000, ..Settings::default() };
    let unfinished = settings.unfinished.clone();
    let bench = tcp(settings).start();
    let half = format!("OPTIONS sip:x SIP/2.0\r\nX-Long: {}", "x".repeat(3_000));
    let mut streams = Vec::new();
    for n in 1..=3 {
        let mut stream = connect(bench.local(Transport::Tcp));
        stream.write_all(half.as_bytes()).unwrap();
        streams.push(stream);
        eventually("the bytes", || (unfinished.bytes() == n * half.len()).then_some(()));
    }
    assert_eq!(bench.total(|s| s.unfinished_evicted.get()), 0);
    let mut last = connect(bench.local(Transport::Tcp));
    last.write_all(half.as_bytes()).unwrap();
    assert!(closed(&mut streams[0]), "the first has been at it longest");
    assert_eq!(bench.total(|s| s.unfinished_evicted.get()), 1);
    assert_eq!(unfinished.bytes(), 3 * half.len());
    // Complete messages still pass, and closed connections free their bytes.
    let mut good = connect(bench.local(Transport::Tcp));
    good.write_all(options(0).as_bytes()).unwrap();
    read_until(&mut good, "\r\n\r\n");
    drop((streams, last));
    eventually("nothing to be held", || (unfinished.bytes() == 0).then_some(()));
}

#[test]
fn bad_framing_is_answered_and_ends_the_connection() {
    let limits = Limits { body_bytes_max: 1_000, ..Limits::default() };
    let bench = tcp(Settings { limits, ..Settings::default() }).start();
    let mut stream = connect(bench.local(Transport::Tcp));
    let request = "OPTIONS sip:x SIP/2.0\r\nVia: SIP/2.0/TCP 127.0.0.1;branch=z9hG4bK1\r\n\
         From: <sip:a@x>;tag=1\r\nTo: <sip:b@x>\r\nCall-ID: 1\r\nCSeq: 1 OPTIONS\r\n\
         Content-Length: nonsense\r\n\r\n";
    stream.write_all(request.as_bytes()).unwrap();
    let answer = read_until(&mut stream, "\r\n\r\n");
    assert!(answer.starts_with("SIP/2.0 400 "), "{answer}");
    assert!(closed(&mut stream));
    let mut garbage = connect(bench.local(Transport::Tcp));
    garbage.write_all(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc").unwrap();
    assert!(closed(&mut garbage));
    // RFC 3261 §21.5.7: the head is enough to refuse a body that is too large.
    let mut large = connect(bench.local(Transport::Tcp));
    large.write_all(request.replace("nonsense", "1001").as_bytes()).unwrap();
    let answer = read_until(&mut large, "\r\n\r\n");
    assert!(answer.starts_with("SIP/2.0 513 "), "{answer}");
    assert!(closed(&mut large));
    assert_eq!(bench.total(|s| s.framing_errors.get()), 3);
}

#[test]
fn requests_to_one_target_share_a_connection_and_its_close_is_reported() {
    let bench = tcp(Settings::default()).start();
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    bench.send(0, Transport::Tcp, address, &options(0), 1);
    bench.send(0, Transport::Tcp, address, &options(0), 2);
    let (mut stream, from) = server.accept().unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(from.ip(), bench.local(Transport::Tcp).ip());
    read_until(&mut stream, "\r\n\r\n");
    read_until(&mut stream, "\r\n\r\n");
    eventually("one connection", || (bench.total(|s| s.opened.get()) == 1).then_some(()));
    // The peer's own requests can use the same connection.
    stream.write_all(options(0).as_bytes()).unwrap();
    read_until(&mut stream, "\r\n\r\n");
    drop(stream);
    eventually("the close", || bench.ask(0, |m| (m.closed == 1).then_some(())));
    bench.send(0, Transport::Tcp, address, &options(0), 3);
    server.accept().unwrap();
    eventually("a second one", || (bench.total(|s| s.opened.get()) == 2).then_some(()));
}

#[test]
fn a_refused_connection_fails_every_message_that_waited_for_it() {
    let bench = tcp(Settings::default()).start();
    let nobody = free_local();
    bench.send(0, Transport::Tcp, nobody, &options(0), 1);
    let failed = eventually("the failure", || {
        let failed = bench.ask(0, |m| m.failed.clone());
        (!failed.is_empty()).then_some(failed)
    });
    assert_eq!(failed, [(SendToken(1), SendError::Unreachable)]);
    assert_eq!(bench.total(|s| s.connect_failures.get()), 1);
}

#[test]
fn a_peer_that_does_not_read_fills_its_own_queue_only() {
    let settings = Settings { write_queue_bytes_max: 4_096, ..Settings::default() };
    let bench = tcp(settings).start();
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = server.local_addr().unwrap();
    let large = "x".repeat(4_000);
    // The kernel's buffers take megabytes first, which one message for each poll would not fill in time.
    let full = eventually("a full queue", || {
        (0..200).find_map(|_| {
            bench.send(0, Transport::Tcp, address, &large, 1);
            bench.ask(0, |m| m.failed.first().copied())
        })
    });
    assert_eq!(full, (SendToken(1), SendError::Full));
    let other = TcpListener::bind("127.0.0.1:0").unwrap();
    bench.send(0, Transport::Tcp, other.local_addr().unwrap(), &options(0), 2);
    let (mut stream, _) = other.accept().unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    read_until(&mut stream, "\r\n\r\n");
}

#[test]
fn a_call_of_another_shard_is_answered_over_the_connection_it_came_by() {
    let listen = vec![(Transport::Tcp, "127.0.0.1")];
    let bench = Bench { shards: 3, listen, ..Bench::default() }.start();
    let mut stream = connect(bench.local(Transport::Tcp));
    for n in 0..9 {
        stream.write_all(options(n % 3).as_bytes()).unwrap();
        let answer = read_until(&mut stream, "\r\n\r\n");
        assert!(answer.contains(&format!("X-Shard: {}\r\n", n % 3)), "{answer}");
    }
    assert_eq!(bench.total(|s| s.handed_over.get()), 6);
    drop(stream);
    // All three shards had used the connection.
    for shard in 0..3 {
        eventually("the close", || bench.ask(shard, |m| (m.closed == 1).then_some(())));
    }
}

/// An answer counts even if the peer closes the connection right after it.
#[test]
fn the_last_messages_of_a_connection_are_handled_before_its_close() {
    let listen = vec![(Transport::Tcp, "127.0.0.1")];
    let bench = Bench { shards: 2, listen, ..Bench::default() }.start();
    let mut stream = connect(bench.local(Transport::Tcp));
    stream.write_all(options(0).as_bytes()).unwrap();
    read_until(&mut stream, "\r\n\r\n");
    let owner = usize::from(bench.stats[1].connections.get() == 1);
    let other = 1 - owner;
    let held = bench.hold(other);
    stream.write_all(options(other).repeat(5).as_bytes()).unwrap();
    drop(stream);
    eventually("the close", || bench.ask(owner, |m| (m.closed == 1).then_some(())));
    drop(held);
    eventually("the news of it", || bench.ask(other, |m| (m.closed == 1).then_some(())));
    let (before_close, all) = bench.ask(other, |m| (m.before_close, m.messages.len()));
    assert_eq!((before_close, before_close >= 5), (all, true));
}

/// A carrier's server that accepts one connection after the other.
fn server() -> (TcpListener, SocketAddr) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    (listener, address)
}

/// Makes a shard register at a server, and keep the connection.
fn register(bench: &Running, server: SocketAddr) {
    bench.send(0, Transport::Tcp, server, &options(0), 1);
    let target = Target::new(Transport::Tcp, server);
    let until = Instant::now() + Duration::from_secs(3_600);
    bench.ask(0, move |m| {
        let interface = InterfaceId(0);
        m.outputs.push_back(Output::KeepServerConnection { interface, target, until });
    });
    // `ask` returns before the shard has handled the job's outputs. A second job waits for that.
    bench.ask(0, |_| ());
}

#[test]
fn all_shards_send_by_the_connection_of_a_registration_while_it_lasts() {
    let listen = vec![(Transport::Tcp, "127.0.0.1")];
    let bench = Bench { listen, shards: 3, ..Bench::default() }.start();
    let (listener, address) = server();
    register(&bench, address);
    let (mut first, _) = listener.accept().unwrap();
    first.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(read_until(&mut first, "\r\n\r\n"), options(0));
    for shard in 1..3 {
        bench.send(shard, Transport::Tcp, address, &options(shard), 1);
        assert_eq!(read_until(&mut first, "\r\n\r\n"), options(shard));
    }
    assert_eq!(bench.total(|s| s.opened.get()), 1);
    drop(first);
    eventually("the end of the connection", || {
        (0..3).all(|shard| bench.ask(shard, |m| m.closed) == 1).then_some(())
    });
    bench.send(1, Transport::Tcp, address, &options(1), 1);
    let (mut second, _) = listener.accept().unwrap();
    second.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(read_until(&mut second, "\r\n\r\n"), options(1));
}

#[test]
fn rfc5626_4_4_1_the_connection_of_a_registration_is_kept_open() {
    // Pings are sent after half the idle timeout, if that is shorter than their default interval.
    let bench =
        tcp(Settings { idle_timeout: Duration::from_secs(1), ..Settings::default() }).start();
    let (listener, address) = server();
    register(&bench, address);
    let (mut carrier, _) = listener.accept().unwrap();
    carrier.set_read_timeout(Some(PATIENCE)).unwrap();
    assert_eq!(read_until(&mut carrier, "\r\n\r\n"), options(0));
    // Longer than the connection may be idle.
    for _ in 0..3 {
        assert_eq!(read_until(&mut carrier, "\r\n\r\n"), "\r\n\r\n");
    }
    assert_eq!(bench.total(|s| s.idle_closed.get()), 0);
}
