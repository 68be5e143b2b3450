//! Tests of offers and answers in a running session: changes of ports, media kind and endpoints.

use std::net::SocketAddr;

use media_types::Latch;

use super::tests::{Bench, endpoint, local, remote};
use super::*;
use crate::offload::{Path, UserspaceReason};
use crate::stats::DropReason;

fn at(port: u16) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, 9], port))
}

/// A UDPTL packet: a sequence number and one packet of one byte.
fn fax(number: u8) -> [u8; 6] {
    [0, number, 1, 6, 0, 0]
}

fn fax_call(latch: Latch) -> Bench {
    let mut bench = Bench::call(Latch::Auto);
    bench.talk();
    let (kind, dscp) = (StreamKind::Image, [None, Some(46)]);
    bench.command(Command::Kind { id: bench.id(), stream: 0, kind, dscp });
    for side in [Side::A, Side::B] {
        bench.signal(side, &remote(endpoint(side), latch));
    }
    bench
}

#[test]
fn ports_of_an_offer_stay_open_until_it_is_settled() {
    let mut bench = Bench::call(Latch::Auto);
    bench.talk();
    let id = bench.id();
    bench.bind_by(Side::B, at(10_010), 30);
    assert!(bench.released.is_empty());
    let leaves = |bench: &mut Bench| match bench.packet_from(Side::A, endpoint(Side::A)) {
        Verdict::Relay { by, .. } => by,
        other => panic!("{other:?}"),
    };
    assert_eq!(leaves(&mut bench), 30);
    let (stream, side) = (0, Side::B);
    bench.command(Command::Choose { id, stream, side, rtp: local(Side::B), dscp: Some(46) });
    assert_eq!(leaves(&mut bench), 20, "the offer was refused, or another phone answered");
    bench.command(Command::Free { id, stream, side, rtp: at(10_010) });
    assert_eq!(bench.released, [30, 31]);
    bench.command(Command::Close { id });
    assert_eq!(bench.released, [30, 31, 10, 11, 20, 21]);
}

#[test]
fn fax_machines_that_wait_for_each_other_get_a_first_packet() {
    let mut bench = fax_call(Latch::Auto);
    assert_eq!(bench.marks, [(10, None), (11, None), (20, Some(46)), (21, Some(46))]);
    bench.pass(100);
    assert!(bench.said.is_empty(), "they may speak by themselves");
    bench.pass(100);
    assert_eq!(bench.said, [(10, endpoint(Side::A)), (20, endpoint(Side::B))]);
    // B sends: A has received the packet that it waited for, B still waits.
    bench.raw(Side::B, Component::Rtp, endpoint(Side::B), &fax(0));
    bench.said.clear();
    bench.pass(2_000);
    assert_eq!(
        bench.said,
        [(20, endpoint(Side::B)); 2],
        "a lost packet is made good, not for ever"
    );
}

#[test]
fn fax_machines_that_speak_get_no_packet_from_the_relay_itself() {
    let mut bench = fax_call(Latch::Auto);
    for side in [Side::A, Side::B] {
        let judged = bench.raw(side, Component::Rtp, endpoint(side), &fax(0));
        assert!(matches!(judged, Verdict::Relay { .. }), "{judged:?}");
    }
    bench.pass(2_000);
    assert!(bench.said.is_empty());
}

#[test]
fn a_running_fax_gets_no_packet_from_the_relay_itself_at_a_refresh() {
    let mut bench = fax_call(Latch::Auto);
    for side in [Side::A, Side::B] {
        bench.raw(side, Component::Rtp, endpoint(side), &fax(0));
    }
    bench.pass(2_000);
    // A sends a page, during which B is silent.
    for side in [Side::A, Side::B] {
        bench.signal(side, &remote(endpoint(side), Latch::Auto));
    }
    bench.pass(2_000);
    assert!(bench.said.is_empty());
    // Another machine takes over the call of B.
    bench.signal(Side::B, &remote(at(4_000), Latch::Off));
    bench.pass(200);
    assert_eq!(bench.said, [(20, at(4_000))]);
}

#[test]
fn a_fax_that_was_taken_over_gets_no_packet_from_the_relay_itself() {
    let mut bench = Bench::new();
    let (id, stream) = (bench.id(), 0);
    bench.command(Command::Open { id, shard: 3, timeout: None });
    for (side, token) in [(Side::A, 10), (Side::B, 20)] {
        bench.bind_as(StreamKind::Image, side, local(side), token);
        bench.command(Command::Restore { id, stream, side, latched: endpoint(side) });
        let (remote, relearn) = (remote(endpoint(side), Latch::Auto), false);
        bench.command(Command::Remote { id, stream, side, remote, linked: false, relearn });
    }
    bench.pass(2_000);
    assert!(bench.said.is_empty());
}

#[test]
fn a_spare_pair_that_is_used_again_has_the_mark_of_the_new_kind() {
    let mut bench = Bench::call(Latch::Auto);
    let (id, stream, side) = (bench.id(), 0, Side::B);
    bench.bind_by(side, at(10_010), 30);
    let dscp = [Some(46), Some(34)];
    bench.command(Command::Kind { id, stream, kind: StreamKind::Video, dscp });
    assert_eq!(bench.marks, [(10, Some(46)), (11, Some(46)), (30, Some(34)), (31, Some(34))]);
    bench.marks.clear();
    bench.command(Command::Choose { id, stream, side, rtp: local(side), dscp: Some(34) });
    assert_eq!(bench.marks, [(20, Some(34)), (21, Some(34))]);
}

#[test]
fn late_audio_does_not_pass_for_a_fax_machine_behind_nat() {
    let mut bench = fax_call(Latch::Force);
    let (audio, mapped) = (at(50_000), at(50_002));
    for _ in 0..5 {
        assert_eq!(bench.packet_from(Side::A, audio), Verdict::Drop(DropReason::Learning));
    }
    bench.raw(Side::A, Component::Rtp, mapped, &fax(0));
    let judged = bench.raw(Side::A, Component::Rtp, mapped, &fax(1));
    assert!(matches!(judged, Verdict::Relay { .. }), "{judged:?}");
}

#[test]
fn media_of_another_local_session_stays_out_of_the_kernel() {
    let mut bench = Bench::call(Latch::Auto);
    for side in Side::BOTH {
        let remote = remote(endpoint(side), Latch::Auto);
        let (linked, relearn) = (true, true);
        bench.command(Command::Remote { id: bench.id(), stream: 0, side, remote, linked, relearn });
    }
    bench.talk();
    bench.pass(1_000);
    assert_eq!(bench.paths(), [Path::Userspace(UserspaceReason::Internal); 2]);
    let stranger = SocketAddr::new(endpoint(Side::A).ip(), 4_444);
    assert_eq!(bench.packet_from(Side::A, stranger), Verdict::Drop(DropReason::Source));
}

#[test]
fn media_of_a_bot_stays_out_of_the_kernel() {
    let mut bench = Bench::call(Latch::Auto);
    bench.signal(Side::B, &remote(endpoint(Side::B), Latch::Internal));
    bench.talk();
    bench.pass(1_000);
    assert_eq!(bench.paths(), [Path::Userspace(UserspaceReason::InProcess); 2]);
}

/// RTCP of a gateway that sends from other ports than it receives on. RFC 3605 names the latter.
#[test]
fn reports_go_where_sdp_says_and_come_from_the_same_host() {
    let report = [0x80, 201, 0, 1, 0, 0, 0, 1];
    for latch in [Latch::Off, Latch::Auto] {
        let mut bench = Bench::call(latch);
        bench.talk();
        let odd = SocketAddr::new(endpoint(Side::A).ip(), 4_777);
        let judged = bench.raw(Side::A, Component::Rtcp, odd, &report);
        assert!(matches!(judged, Verdict::Relay { .. }), "{latch:?}: {judged:?}");
        let from_b = SocketAddr::new(endpoint(Side::B).ip(), 4_001);
        let judged = bench.raw(Side::B, Component::Rtcp, from_b, &report);
        let (by, to) = (11, SocketAddr::new(endpoint(Side::A).ip(), 4_001));
        assert_eq!(
            judged,
            Verdict::Relay { by, to, component: Component::Rtcp, len: 8 },
            "{latch:?}"
        );
    }
}
