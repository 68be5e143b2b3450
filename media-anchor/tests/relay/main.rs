//! Tests of the relay with steered ports. Ordinary users may not use steering, so their ports have
//! their own sockets here, too.

mod cases;
mod dormant;
mod internal;
mod joined;
mod secured;
mod services;
#[path = "../support/mod.rs"]
mod support;

use media_anchor::{InterfaceId, Latch, SessionId, Side, SideSpec, StreamKind};
use support::{Bench, until};

/// Whether the tests request steering.
const STEER: bool = true;

/// Whether the anchor has steered ports. Ordinary users cannot have them, not even as root of a
/// user namespace: then this records the calling test as skipped.
fn steers(bench: &Bench) -> bool {
    let reason = bench.anchor.own_sockets();
    assert!(reason.is_none_or(|reason| reason.starts_with("not permitted")), "{reason:?}");
    if let Some(reason) = reason {
        sbc_skip::skip(std::thread::current().name().unwrap_or("steered ports"), reason);
    }
    reason.is_none()
}

#[test]
fn ports_need_no_sockets() {
    let mut bench = Bench::new(20, 21_900..=21_999);
    if !steers(&bench) {
        return;
    }
    let spec = SideSpec { interface: InterfaceId(0), ipv6: false, group: 0 };
    for n in 0..25 {
        bench.handle.open(SessionId(n), None).expect("opens");
        for side in [Side::A, Side::B] {
            let local = bench.handle.bind(SessionId(n), 0, StreamKind::Audio, side, spec);
            let port = local.expect("binds").rtp;
            std::net::UdpSocket::bind(port).expect("nobody is bound to it");
        }
    }
    until("all are open", || bench.anchor.totals().sockets == 100);
}

/// A flood at one port fills that port's share of the common socket. Other ports lose nothing.
#[test]
fn a_flood_at_one_port_takes_no_datagram_from_the_others() {
    let mut bench = Bench::new(21, 28_000..=28_019);
    if !steers(&bench) {
        return;
    }
    let (alice, bob) = (bench.endpoint(2), bench.endpoint(3));
    let stranger = bench.endpoint(66).rtp;
    let [to_a, _] = bench.call(StreamKind::Audio, (&alice, Latch::Auto), (&bob, Latch::Auto));
    let flooded = SessionId(99);
    bench.handle.open(flooded, None).expect("opens");
    let spec = SideSpec { interface: InterfaceId(0), ipv6: false, group: 0 };
    let port = bench.handle.bind(flooded, 0, StreamKind::Audio, Side::A, spec).expect("binds").rtp;
    let mut flood_packets = 0;
    let mut rtp_packets = 0;
    while bench.anchor.totals().flooded <= 10_000 || rtp_packets < 500 {
        assert!(flood_packets < 1_000_000, "the port has no limit");
        // A burst is six times the port's share. The relay catches up after each burst, because on a busy machine
        // it may be too slow even for that share.
        let mut packets = Vec::new();
        for _ in 0..64 {
            for _ in 0..96 {
                stranger.send_to(&[0x55; 1200], port).expect("sends");
                flood_packets += 1;
            }
            packets.push(alice.send(to_a.rtp));
        }
        for sent in packets {
            assert_eq!(bob.receive().0, sent);
            rtp_packets += 1;
        }
    }
    // The relay has read exactly the datagrams that the limit let through: none was lost in the common socket, and
    // none beyond the limit entered it.
    let let_through = flood_packets - bench.anchor.totals().flooded + rtp_packets;
    bench.judged(let_through);
    let totals = bench.anchor.totals();
    assert_eq!(totals.relayed + totals.dropped.iter().sum::<u64>(), let_through);
}
