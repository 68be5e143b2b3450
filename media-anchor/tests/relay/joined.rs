//! Tests of joined sessions, where the SDP of one session names a media port of another.

use std::net::{IpAddr, SocketAddr};

use media_anchor::{InterfaceId, Latch, Local, MediaError, SessionId, Side, SideSpec, StreamKind};

use crate::support::{Bench, Endpoint, config, remote, rtcp, rtp};

const SPEC: SideSpec = SideSpec { interface: InterfaceId(0), ipv6: false, group: 0 };

/// Opens a session with ports on both sides.
fn open(bench: &mut Bench, id: u64) -> [Local; 2] {
    bench.handle.open(SessionId(id), None).expect("opens");
    [Side::A, Side::B].map(|side| {
        bench.handle.bind(SessionId(id), 0, StreamKind::Audio, side, SPEC).expect("binds")
    })
}

/// Signals a phone or one of our own ports as the endpoint of a side. For our own ports nothing is
/// learnt, whatever latch mode the trunk has.
fn signal(bench: &mut Bench, id: u64, side: Side, to: SocketAddr) -> Result<(), MediaError> {
    let phone = to.ip() == IpAddr::from([127, 77, bench.net, 2]);
    let latch = if phone { Latch::Auto } else { Latch::Force };
    bench.handle.remote(SessionId(id), 0, side, &remote(to, latch), true)
}

/// A node behind 1:1 NAT: `net` determines its local address, and its public address is
/// 203.0.113.`net`.
fn behind_nat(net: u8, first: u16) -> Bench {
    let mut config = config(net, first..=first + 39);
    for addr in config.interfaces.iter_mut().filter_map(|interface| interface.v4.as_mut()) {
        addr.advertise = IpAddr::from([203, 0, 113, net]);
    }
    Bench::with(net, config)
}

/// Two calls, from Alice to the PBX and from the PBX to Bob. The PBX has given each call the port
/// of the other.
fn joined(bench: &mut Bench, alice: &Endpoint, bob: &Endpoint) -> [Local; 2] {
    let [to_alice, to_pbx] = open(bench, 1);
    let [from_pbx, to_bob] = open(bench, 2);
    signal(bench, 1, Side::A, alice.addr()).expect("a phone");
    signal(bench, 2, Side::B, bob.addr()).expect("a phone");
    signal(bench, 1, Side::B, from_pbx.rtp).expect("a port that the other call has");
    signal(bench, 2, Side::A, to_pbx.rtp).expect("a port that the other call has");
    [to_alice, to_bob]
}

/// The local address of one of our ports, given its local or advertised one.
fn at(bench: &Bench, local: SocketAddr) -> SocketAddr {
    SocketAddr::new(IpAddr::from([127, 77, bench.net, 1]), local.port())
}

#[test]
fn two_calls_that_name_each_others_ports_are_one_way_for_media() {
    for mut bench in [Bench::new(31, 22_100..=22_139), behind_nat(32, 22_200)] {
        let (alice, bob) = (bench.endpoint(2), bench.endpoint(2));
        let [to_alice, to_bob] = joined(&mut bench, &alice, &bob);
        let (to_alice, to_bob) = (at(&bench, to_alice.rtp), at(&bench, to_bob.rtp));
        for _ in 0..20 {
            let sent = alice.send(to_alice);
            assert_eq!(bob.receive(), (sent, to_bob));
            let sent = bob.send(to_bob);
            assert_eq!(alice.receive(), (sent, to_alice));
        }
        // RTCP uses the odd ports on the whole path.
        let odd = |port: SocketAddr| SocketAddr::new(port.ip(), port.port() + 1);
        let reports = Endpoint::new(odd(alice.addr()));
        reports.send_raw(odd(to_alice), &rtcp(5));
        let heard = Endpoint::new(odd(bob.addr()));
        reports.send_raw(odd(to_alice), &rtcp(6));
        assert_eq!(heard.receive().1, odd(to_bob));
    }
}

/// Asterisk sends one re-INVITE to each call, and passes media on until both are answered.
#[test]
fn the_pbx_passes_media_on_while_only_one_call_names_the_other() {
    let mut bench = Bench::new(36, 22_600..=22_639);
    let (alice, bob) = (bench.endpoint(2), bench.endpoint(2));
    let pbx = [bench.endpoint(3), bench.endpoint(3)];
    let [to_alice, to_pbx] = open(&mut bench, 1);
    let [from_pbx, to_bob] = open(&mut bench, 2);
    signal(&mut bench, 1, Side::A, alice.addr()).expect("a phone");
    signal(&mut bench, 2, Side::B, bob.addr()).expect("a phone");
    let through_pbx = |one: &Endpoint, two: &Endpoint| {
        one.send(to_alice.rtp);
        let (data, _) = pbx[0].receive();
        pbx[1].send_raw(from_pbx.rtp, &data);
        assert_eq!(two.receive().0, data);
        two.send(to_bob.rtp);
        let (data, _) = pbx[1].receive();
        pbx[0].send_raw(to_pbx.rtp, &data);
        assert_eq!(one.receive().0, data);
    };
    let mut pbx_is = |id: u64, at: SocketAddr| {
        let side = if id == 1 { Side::B } else { Side::A };
        bench.handle.remote(SessionId(id), 0, side, &remote(at, Latch::Auto), true).expect("known");
    };
    pbx_is(1, pbx[0].addr());
    pbx_is(2, pbx[1].addr());
    through_pbx(&alice, &bob);
    for _ in 0..2 {
        pbx_is(1, from_pbx.rtp);
        through_pbx(&alice, &bob);
        pbx_is(2, to_pbx.rtp);
        let sent = alice.send(to_alice.rtp);
        assert_eq!(bob.receive().0, sent);
        let sent = bob.send(to_bob.rtp);
        assert_eq!(alice.receive().0, sent);
        // The PBX returns, to play music or to collect DTMF.
        pbx_is(1, pbx[0].addr());
        through_pbx(&alice, &bob);
        pbx_is(2, pbx[1].addr());
        through_pbx(&alice, &bob);
    }
}

#[test]
fn a_call_that_names_a_port_of_another_one_reaches_nobody_there() {
    let mut bench = Bench::new(33, 22_300..=22_339);
    let (alice, bob, eve) = (bench.endpoint(2), bench.endpoint(2), bench.endpoint(2));
    let [to_alice, to_bob] = open(&mut bench, 1);
    // The attacked calls. One of them has not received packets yet, and would learn from them.
    let learning = remote(alice.addr(), Latch::Force);
    bench.handle.remote(SessionId(1), 0, Side::A, &learning, true).expect("a phone");
    signal(&mut bench, 1, Side::B, bob.addr()).expect("a phone");
    let [to_eve, _] = open(&mut bench, 2);
    signal(&mut bench, 2, Side::A, eve.addr()).expect("a phone");
    let mut judged = 0;
    for victim in [to_alice.rtp, to_bob.rtp] {
        signal(&mut bench, 2, Side::B, victim).expect("it is somebody's");
        for _ in 0..20 {
            eve.send(to_eve.rtp);
        }
        // One call relays each packet, and the other drops it.
        judged += 40;
        bench.judged(judged);
    }
    bob.hears_nothing();
    alice.hears_nothing();
    assert_eq!(bench.handle.stats(SessionId(1))[0].a.latched, None);
}

#[test]
fn ports_that_no_other_session_has_are_no_place_for_media() {
    let mut bench = Bench::new(34, 22_400..=22_439);
    let [a, b] = open(&mut bench, 1);
    let [other, gone] = open(&mut bench, 2);
    let odd = SocketAddr::new(other.rtp.ip(), other.rtp.port() + 1);
    let free = (22_400..22_440)
        .step_by(2)
        .map(|port| SocketAddr::new(a.rtp.ip(), port))
        .find(|port| ![a.rtp, b.rtp, other.rtp, gone.rtp].contains(port))
        .expect("a free port");
    for port in [a.rtp, b.rtp, odd, free] {
        let refused = signal(&mut bench, 1, Side::B, port);
        assert_eq!(refused, Err(MediaError::Forbidden(port)), "own, RTCP's or nobody's");
    }
    assert_eq!(signal(&mut bench, 1, Side::B, other.rtp), Ok(()));
    // The other side of the second session would return all media to the first one.
    assert_eq!(signal(&mut bench, 2, Side::B, a.rtp), Err(MediaError::Forbidden(a.rtp)));
    bench.handle.close(SessionId(2));
    let [_, side] = open(&mut bench, 3);
    assert_eq!(signal(&mut bench, 3, Side::A, gone.rtp), Err(MediaError::Forbidden(gone.rtp)));
    assert_eq!(signal(&mut bench, 1, Side::A, side.rtp), Ok(()));
}

/// This node takes over a call before the other call that it is joined to.
#[test]
fn joined_calls_are_taken_over_in_any_order() {
    let mut bench = Bench::new(35, 22_500..=22_539);
    let (alice, bob) = (bench.endpoint(2), bench.endpoint(2));
    let port = |n: u16| SocketAddr::from(([127, 77, 35, 1], 22_500 + n));
    for (id, ports, ends) in
        [(1, [0, 2], [alice.addr(), port(4)]), (2, [4, 6], [port(2), bob.addr()])]
    {
        bench.handle.open(SessionId(id), None).expect("opens");
        for ((side, n), end) in [Side::A, Side::B].into_iter().zip(ports).zip(ends) {
            let (id, kind) = (SessionId(id), StreamKind::Audio);
            bench.handle.bind_at(id, 0, kind, side, SPEC, 22_500 + n).expect("binds");
            let end = remote(end, Latch::Auto);
            bench.handle.remote(id, 0, side, &end, false).expect("as it was");
        }
    }
    let data = rtp(1, 1);
    alice.send_raw(port(0), &data);
    assert_eq!(bob.receive(), (data, port(6)));
}
