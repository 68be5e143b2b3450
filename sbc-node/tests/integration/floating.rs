//! Tests floating addresses on a real device, in a separate network namespace.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::mpsc::RecvTimeoutError;
use std::time::{Duration, Instant};

use media_sockets::Messages;
use sbc_cluster::Timing;
use sbc_contract::SendToken;
use sbc_contract::net::{InterfaceId, Transport};
use sbc_edge::floating::{
    Floating, FloatingError, Gateway, GatewayProbe, Lifetime, Permit, Placed,
};
use sbc_edge::shard::queue::Parcel;
use sbc_edge::transport::Settings;
use sbc_edge::transport::tcp::AddressLoss;
use sbc_edge::transport::udp::UdpListener;
use sbc_kit::command::run;
use sbc_kit::eventually;

use crate::common::{Bench, PATIENCE, Running, options, read_until};

fn ip(words: &str) -> String {
    run(Command::new("ip").args(words.split_whitespace()))
}

/// Runs `test` on a thread in a fresh network namespace with a veth pair `f0`/`f1`, both up.
fn in_namespace(test: impl AsyncFnOnce() + Send + 'static) {
    if !nix::unistd::geteuid().is_root() {
        return sbc_skip::skip("floating addresses", "only root can make a network namespace");
    }
    let thread = std::thread::spawn(move || {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("namespace");
        ip("link add f0 type veth peer name f1");
        ip("addr add 192.0.2.1/24 dev f0");
        ip("link set f0 up");
        ip("link set f1 up");
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("runtime").block_on(test());
    });
    if let Err(panic) = thread.join() {
        std::panic::resume_unwind(panic);
    }
}

fn placed(address: &str) -> Placed {
    let address: IpAddr = address.parse().expect("address");
    Placed { address, device: "f0".to_owned() }
}

#[test]
fn an_address_is_taken_and_released() {
    in_namespace(async || {
        let mut floating = Floating::new(60, || true).expect("netlink");
        for address in ["192.0.2.9", "2001:db8::9"] {
            let placed = placed(address);
            floating.take(&placed).expect("take");
            floating.take(&placed).expect("taking twice is the same");
            assert!(ip("addr show dev f0").contains(address));
            assert!(floating.refresh().failed.is_empty());
            assert!(floating.release(&placed).expect("release"));
            assert!(!ip("addr show dev f0").contains(address));
            assert!(!floating.release(&placed).expect("releasing twice is the same"));
        }
        assert!(ip("addr show dev f0").contains("192.0.2.1/24"), "the device's own address stays");
    });
}

/// The gateway is at the other end of the veth pair, in a namespace of its own.
#[test]
fn a_gateway_answers_only_on_its_network_and_learns_no_floating_address() {
    in_namespace(async || {
        let device_side = nix::unistd::gettid();
        let (orders, received) = std::sync::mpsc::channel::<String>();
        let (replies, outputs) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).expect("namespace");
            received.into_iter().try_for_each(|words| replies.send(ip(&words)))
        });
        let at_gateway = |words: &str| {
            orders.send(words.to_owned()).expect("the gateway's thread");
            outputs.recv().expect("its output")
        };
        at_gateway(&format!("link add g0 type veth peer name g1 netns {device_side}"));
        at_gateway("link set g0 up");
        ip("link set g1 up");
        ip("addr add 198.51.100.9/24 dev g1");
        let floating = ["198.51.100.9".parse().expect("address")];
        for (address, prefix) in [("198.51.100.254", "24"), ("2001:db8::fe", "64 nodad")] {
            let gateway =
                Gateway { address: address.parse().expect("address"), device: "g1".to_owned() };
            let elsewhere = Gateway { device: "f0".to_owned(), ..gateway.clone() };
            let [right, wrong] = [gateway, elsewhere]
                .map(|it| GatewayProbe::open(&it, &floating).expect("a socket"));
            assert!(!right.ask(), "{address} does not exist yet");
            at_gateway(&format!("addr add {address}/{prefix} dev g0"));
            sbc_kit::until("an answer", PATIENCE, || {
                assert!(!wrong.ask());
                right.ask()
            });
        }
        assert!(!at_gateway("neigh show").contains("198.51.100.9"));
        ip("addr add 198.51.100.2/24 dev g1");
        let gateway = Gateway {
            address: "198.51.100.254".parse().expect("address"),
            device: "g1".to_owned(),
        };
        let probe = GatewayProbe::open(&gateway, &floating).expect("a socket");
        sbc_kit::until("an answer", PATIENCE, || probe.ask());
        assert!(at_gateway("neigh show").contains("198.51.100.2 "), "the fixed address asks");
    });
}

#[test]
fn a_refresh_that_a_stall_interrupts_brings_no_address_back() {
    in_namespace(async || {
        let looks_left = Arc::new(AtomicI32::new(i32::MAX));
        let left = Arc::clone(&looks_left);
        let has_lease = move || left.fetch_sub(1, Ordering::Relaxed) > 0;
        let mut floating = Floating::new(60, has_lease).expect("netlink");
        let addresses = ["192.0.2.9", "192.0.2.8", "2001:db8::9"];
        for address in addresses {
            floating.take(&placed(address)).expect("take");
        }
        ip("addr flush dev f0");
        looks_left.store(1, Ordering::Relaxed);
        assert!(floating.refresh().failed.is_empty());
        assert_eq!(addresses.into_iter().filter(|address| is_there(address)).count(), 1);
        assert!(matches!(floating.take(&placed("192.0.2.7")), Err(FloatingError::Late)));
        assert!(!is_there("192.0.2.7"));
    });
}

#[test]
fn an_address_with_a_fence_is_taken_only_while_its_permit_runs() {
    in_namespace(async || {
        let mut floating = Floating::new(60, || true).expect("netlink");
        floating.fence(Permit::open("fence_of_a_test").expect("nftables"));
        let placed = placed("192.0.2.9");
        assert!(matches!(floating.take(&placed), Err(FloatingError::Late)));
        assert!(floating.refresh().back.is_empty() && !is_there("192.0.2.9"));
        floating.permit(Instant::now() + Duration::from_secs(3_600));
        assert_eq!(floating.refresh().back, std::slice::from_ref(&placed));
        assert!(floating.release(&placed).expect("release"));
    });
}

#[test]
fn a_datagram_that_a_lapse_of_the_lease_holds_back_does_not_fail_its_transaction() {
    in_namespace(async || {
        let placed = placed("192.0.2.9");
        let fails = |floating: &[IpAddr], to: [u8; 4]| {
            let settings = Settings {
                free_bind: true,
                floating: floating.into(),
                is_fenced: true,
                ..Settings::default()
            };
            let local = SocketAddr::new(placed.address, 0);
            let mut listener = UdpListener::bind(InterfaceId(0), local, &settings).expect("bind");
            assert!(listener.send((to, 5060).into(), "OPTIONS".into(), Some(SendToken(1))));
            let mut failed = Vec::new();
            listener.flush(&mut Messages::new(1, 0), &mut failed, true);
            !failed.is_empty()
        };
        let (addresses, peer) = ([placed.address], [192, 0, 2, 2]);
        assert!(fails(&[], peer) && !fails(&addresses, peer), "the address is off its device");

        let mut floating = Floating::new(3_600, || true).expect("netlink");
        floating.fence(Permit::open("fence_of_a_test").expect("nftables"));
        floating.permit(Instant::now() + Duration::from_secs(3_600));
        floating.take(&placed).expect("take");
        assert!(fails(&addresses, [198, 51, 100, 1]), "there is no route");
        floating.permit(Instant::now());
        assert!(floating.refresh().failed.is_empty());
        assert!(!fails(&addresses, peer), "the fence has closed");
    });
}

/// A shard that listens for UDP on 192.0.2.1, as a floating address.
fn shard_at_a_floating_address() -> Running {
    ip("link set lo up");
    let transport = Settings { floating: vec![[192, 0, 2, 1].into()], ..Settings::default() };
    Bench { listen: vec![(Transport::Udp, "192.0.2.1")], transport, ..Bench::default() }.start()
}

#[test]
fn datagrams_that_have_waited_beyond_the_lease_are_dropped() {
    in_namespace(async || {
        let shard = shard_at_a_floating_address();
        let peer = UdpSocket::bind("192.0.2.1:0").expect("bind");
        for (count, text, lacks_lease) in [(1, "late", true), (2, "repeated", false)] {
            shard.membership.lacks_lease.store(lacks_lease, Ordering::Relaxed);
            peer.send_to(text.as_bytes(), shard.local(Transport::Udp)).expect("send");
            eventually("it is read", || (shard.total(|s| s.udp_in.get()) == count).then_some(()));
            // Wait until the shard has checked its lease for this datagram.
            shard.ask(0, |_| ());
        }
        let first = eventually("a message", || shard.ask(0, |echo| echo.messages.first().cloned()));
        assert_eq!(first, "repeated");
    });
}

fn is_there(address: &str) -> bool {
    let address: IpAddr = address.parse().expect("address");
    let mut all = nix::ifaddrs::getifaddrs().expect("addresses");
    all.any(|i| {
        let held =
            i.address.as_ref().and_then(|a| match (a.as_sockaddr_in(), a.as_sockaddr_in6()) {
                (Some(v4), _) => Some(IpAddr::V4(v4.ip())),
                (_, Some(v6)) => Some(IpAddr::V6(v6.ip())),
                (None, None) => None,
            });
        held == Some(address)
    })
}

/// [`Lifetime`] relies on this: the kernel removes an address within a quarter of a second after
/// the lifetime that began with the last refresh, at any point within a second. The kernel needs a
/// lock for this that other processes may hold, so single delays are tolerated.
#[test]
fn the_kernel_drops_an_address_that_is_not_refreshed() {
    in_namespace(async || {
        let lifetime = Lifetime::within(Timing::DEFAULT.handover).expect("one second fits");
        assert_eq!((lifetime.seconds, lifetime.fresh.as_millis()), (1, 30));
        let both = ["192.0.2.9", "2001:db8::9"];
        for phase_ms in [0, 130, 370, 610, 850] {
            let mut late = 0;
            while kept_too_long(lifetime, both, phase_ms).await {
                late += 1;
                assert!(late < 5, "late each time, phase {phase_ms} ms");
            }
        }
    });
}

/// Takes addresses and refreshes them once after `phase_ms`. Returns whether the kernel kept one of
/// them longer than it should.
async fn kept_too_long(lifetime: Lifetime, addresses: [&str; 2], phase_ms: u64) -> bool {
    let mut floating = Floating::new(lifetime.seconds, || true).expect("netlink");
    for address in addresses {
        floating.take(&placed(address)).expect("take");
    }
    tokio::time::sleep(Duration::from_millis(phase_ms)).await;
    let before_refresh = Instant::now();
    assert!(floating.refresh().failed.is_empty());
    let begin = Instant::now();
    for address in addresses {
        while is_there(address) {
            assert!(
                begin.elapsed() < Duration::from_secs(20),
                "{address} stays, phase {phase_ms} ms"
            );
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        let after = before_refresh.elapsed();
        eprintln!("{address} gone after {after:?}, phase {phase_ms} ms");
        assert!(after > Duration::from_millis(900), "{address}: {after:?}");
    }
    begin.elapsed() > Duration::from_millis(1_300)
}

#[test]
fn lifetime_lateness_and_freshness_fill_the_hand_over() {
    let within = |ms| Lifetime::within(Duration::from_millis(ms)).map(|l| (l.seconds, l.fresh));
    let ms = Duration::from_millis;
    assert_eq!(within(0), None);
    assert_eq!(within(1_279), None);
    assert_eq!(within(1_280), Some((1, ms(30))));
    assert_eq!(within(2_270), Some((1, ms(1_020))));
    assert_eq!(within(2_280), Some((2, ms(30))));
}

#[test]
fn a_device_that_does_not_exist_is_named() {
    in_namespace(async || {
        let mut floating = Floating::new(1, || true).expect("netlink");
        let nowhere = Placed { device: "f9".to_owned(), ..placed("192.0.2.9") };
        match floating.take(&nowhere) {
            Err(FloatingError::NoDevice(name)) => assert_eq!(name, "f9"),
            other => panic!("{other:?}"),
        }
    });
}

#[test]
fn the_addresses_of_other_devices_survive_the_loss_of_a_device() {
    in_namespace(async || {
        ip("link add f8 type veth peer name f9");
        ip("link set f8 up");
        ip("link set f9 up");
        let mut floating = Floating::new(60, || true).expect("netlink");
        let lost = Placed { device: "f8".to_owned(), ..placed("192.0.2.20") };
        floating.take(&lost).expect("take");
        let others: Vec<String> = (9..17).map(|n| format!("192.0.2.{n}")).collect();
        for address in &others {
            floating.take(&placed(address)).expect("take");
            ip(&format!("addr del {address}/32 dev f0"));
        }
        ip("link del f8");
        let refreshed = floating.refresh();
        assert!(matches!(&refreshed.failed[..], [FloatingError::NoDevice(name)] if name == "f8"));
        assert!(others.iter().all(|address| is_there(address)), "all others are refreshed");
        assert!(floating.announce_held().is_empty());
        assert!(floating.refresh().failed.is_empty(), "a failure is reported once");
        // The device is gone, and its address with it.
        assert!(!floating.release(&lost).expect("released"));
    });
}

#[test]
fn an_address_that_failed_is_taken_once_its_device_is_there() {
    in_namespace(async || {
        let mut floating = Floating::new(60, || true).expect("netlink");
        let late = Placed { device: "f8".to_owned(), ..placed("192.0.2.20") };
        floating.take(&late).expect_err("no device yet");
        assert!(floating.refresh().back.is_empty());
        for _ in 0..2 {
            ip("link add f8 type veth peer name f9");
            ip("link set f8 up");
            ip("link set f9 up");
            assert_eq!(floating.refresh().back, std::slice::from_ref(&late));
            assert!(is_there("192.0.2.20"));
            ip("link del f8");
        }
    });
}

/// A shard that listens for TCP at the floating address 192.0.2.9.
fn floating_listener() -> Running {
    ip("link set lo up");
    ip("addr add 192.0.2.9/32 dev f0");
    Bench { listen: vec![(Transport::Tcp, "192.0.2.9")], ..Bench::default() }.start()
}

/// A peer that has sent these bytes by a new connection.
async fn peer_of(bench: &Running, sent: &str) -> TcpStream {
    let socket = tokio::net::TcpSocket::new_v4().expect("socket");
    socket.bind(SocketAddr::from(([192, 0, 2, 1], 0))).expect("bind");
    let connected = socket.connect(bench.local(Transport::Tcp)).await;
    let mut peer = connected.expect("connect").into_std().expect("stream");
    peer.set_nonblocking(false).expect("blocking");
    peer.set_read_timeout(Some(PATIENCE)).expect("timeout");
    peer.write_all(sent.as_bytes()).expect("write");
    peer
}

/// Removes the address of a [`floating_listener`], and waits until its shard has ended the connections.
fn lose_address(bench: &Running, loss: AddressLoss) {
    ip("addr del 192.0.2.9/32 dev f0");
    let (done, finished) = std::sync::mpsc::channel();
    let addresses = [bench.local(Transport::Tcp).ip()].into();
    bench.handles[0].parcel(Parcel::Disconnect { addresses, loss, done }).expect("queued");
    bench.handles[0].wake();
    assert_eq!(finished.recv_timeout(PATIENCE), Err(RecvTimeoutError::Disconnected));
}

#[test]
fn a_peer_learns_that_its_connection_has_ended_although_the_address_is_gone() {
    in_namespace(async || {
        let bench = floating_listener();
        // A message without its end gets no response.
        let mut peer = peer_of(&bench, "BYE sip:x SIP/2.0\r\n").await;
        eventually("the connection", || (bench.total(|s| s.accepted.get()) == 1).then_some(()));

        lose_address(&bench, AddressLoss::Certain);
        assert_eq!(peer.read(&mut [0]).map_err(|e| e.kind()), Err(ErrorKind::ConnectionReset));
    });
}

#[test]
fn the_loss_of_an_address_at_once_resets_only_a_connection_whose_first_message_waits() {
    in_namespace(async || {
        let bench = floating_listener();
        let idle = peer_of(&bench, "").await;
        let mut answered = peer_of(&bench, &options(0)).await;
        read_until(&mut answered, "\r\n\r\n");
        // `Echo` answers every request, so a response plays the unanswered message.
        let mut waiting = peer_of(&bench, "SIP/2.0 200 OK\r\nContent-Length: 0\r\n\r\n").await;
        eventually("both messages", || (bench.total(|s| s.stream_in.get()) == 2).then_some(()));

        lose_address(&bench, AddressLoss::Fresh);
        assert_eq!(waiting.read(&mut [0]).map_err(|e| e.kind()), Err(ErrorKind::ConnectionReset));
        ip("addr add 192.0.2.9/32 dev f0");
        for mut spared in [idle, answered] {
            spared.write_all(options(0).as_bytes()).expect("write");
            assert!(read_until(&mut spared, "\r\n\r\n").starts_with("SIP/2.0 200 OK"));
        }
    });
}
