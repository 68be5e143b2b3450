//! Tests of calls with a peer inside the process.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use media_anchor::config::{InternalMedia, MediaAddr, MediaInterface};
use media_anchor::{
    DropReason, InterfaceId, Latch, MediaError, SessionId, Side, SideSpec, StreamKind,
};
use media_sockets::InternalSocket;

use crate::support::{Bench, Endpoint, config, remote, rtp, until};

/// An anchor with two threads, whose interface 1 is the internal one.
fn bench(net: u8, first_port: u16) -> Bench {
    let mut config = config(net, first_port..=first_port + 39);
    let [relay, peer] = [100, 101].map(|host| IpAddr::from([127, 77, net, host]));
    let v4 = Some(MediaAddr { local: relay, advertise: relay });
    let outer = config.interfaces[0].clone();
    config.interfaces.push(MediaInterface { id: InterfaceId(1), v4, v6: None, ..outer });
    config.policy.internal = Some(InternalMedia { relay, peer });
    config.relay_threads = 2;
    Bench::with(net, config)
}

struct Call {
    phone: Endpoint,
    peer: InternalSocket,
    /// A socket of the kernel at the peer's address.
    twin: Endpoint,
    /// The relay's port for the phone.
    outer: SocketAddr,
    /// The relay's port for the peer.
    inner: SocketAddr,
}

fn call(bench: &mut Bench, id: u64) -> Call {
    let id = SessionId(id);
    let phone = bench.endpoint(2);
    let network = bench.anchor.internal_network();
    let mut peers = std::iter::from_fn(|| network.bind([127, 77, bench.net, 101].into())).take(100);
    // Another program may have the port in the kernel.
    let mut peer = peers.find(|peer| UdpSocket::bind(peer.address()).is_ok()).expect("a port");
    let twin = Endpoint::new(peer.address());
    bench.handle.open(id, None).expect("opens");
    let mut side = |side, interface, remote| {
        let spec = SideSpec { interface: InterfaceId(interface), ipv6: false, group: 0 };
        let local = bench.handle.bind(id, 0, StreamKind::Audio, side, spec).expect("binds");
        bench.handle.remote(id, 0, side, &remote, true).expect("takes the remote");
        local.rtp
    };
    let outer = side(Side::A, 0, remote(phone.addr(), Latch::Off));
    let inner = side(Side::B, 1, remote(peer.address(), Latch::Internal));
    peer.connect(inner);
    Call { phone, peer, twin, outer, inner }
}

#[test]
fn audio_passes_both_ways_on_each_thread_and_no_socket_sends_or_receives_it() {
    let mut bench = bench(61, 24_700);
    for id in 0..4 {
        let Call { phone, peer, twin, outer, inner } = call(&mut bench, id);
        drop(UdpSocket::bind(inner).expect("the relay has no socket there"));
        twin.send(inner);
        peer.send(rtp(1, 9));
        assert_eq!(phone.receive(), (rtp(1, 9), outer));

        let sent = phone.send(outer);
        let mut heard = None;
        until("the peer hears the phone", || {
            heard = peer.receive();
            heard.is_some()
        });
        assert_eq!(heard, Some(sent));
        twin.hears_nothing();
    }
    bench.judged(8);
    let totals = bench.anchor.totals();
    assert_eq!((totals.relayed, totals.dropped), (8, [0; DropReason::COUNT]));
}

#[test]
fn the_sdp_of_a_phone_cannot_name_an_internal_port() {
    let mut bench = bench(63, 24_900);
    let [first, _] = [1, 2].map(|id| call(&mut bench, id));
    let named = remote(first.inner, Latch::Off);
    let refusal = bench.handle.remote(SessionId(2), 0, Side::A, &named, true);
    assert_eq!(refusal, Err(MediaError::Forbidden(first.inner)));
}

#[test]
fn packets_that_a_peer_does_not_read_are_dropped_and_counted() {
    let mut bench = bench(62, 24_800);
    let Call { phone, peer, outer, .. } = call(&mut bench, 1);
    for count in 1..=130 {
        phone.send(outer);
        bench.judged(count);
    }
    let totals = bench.anchor.totals();
    assert_eq!((totals.relayed, totals.dropped_for(DropReason::Send)), (128, 2));
    assert_eq!(std::iter::from_fn(|| peer.receive()).count(), 128);
}
