//! Tests of the latching rules of `latch.rs` in virtual time.

use std::time::Duration;

use super::*;

const CONFIG: Learning =
    Learning { packets: 3, grace: Duration::from_millis(200), window: Duration::from_secs(3) };

fn addr(n: u8) -> SocketAddr {
    SocketAddr::from(([192, 0, 2, n], 4000))
}

/// The signalled address in all tests.
fn signalled() -> SocketAddr {
    addr(1)
}

struct Bench {
    latch: SideLatch,
    start: Instant,
    seq: u16,
}

impl Bench {
    fn new(mode: Mode) -> Bench {
        let mut latch = SideLatch::default();
        latch.signal(Some(signalled()), mode, true);
        Bench { latch, start: Instant::now(), seq: 0 }
    }

    fn at(&mut self, ms: u64, from: u8) -> Judgement {
        self.seq += 1;
        self.raw(ms, from, Some((u32::from(from), self.seq)))
    }

    fn raw(&mut self, ms: u64, from: u8, ident: Ident) -> Judgement {
        let now = self.start + Duration::from_millis(ms);
        self.latch.packet(now, addr(from), ident, &CONFIG, |_| true)
    }
}

#[test]
fn before_signalling_everybody_is_a_stranger() {
    let mut bench = Bench::new(Mode::Auto);
    bench.latch = SideLatch::default();
    for ms in 0..10 {
        assert_eq!(bench.at(ms * 20, 2), Judgement::Stranger);
    }
    assert_eq!(bench.latch.destination(), None);
}

#[test]
fn off_trusts_sdp_alone() {
    let mut bench = Bench::new(Mode::Off);
    for ms in 0..20 {
        assert_eq!(bench.at(ms * 20, 2), Judgement::Stranger);
    }
    assert_eq!(bench.at(500, 1), Judgement::Accept);
    assert_eq!(bench.latch.destination(), Some(signalled()));
    assert_eq!(bench.latch.settled(), Some(signalled()));
}

#[test]
fn auto_latches_the_signalled_address_by_its_first_packet() {
    let mut bench = Bench::new(Mode::Auto);
    assert_eq!(bench.latch.destination(), Some(signalled()), "sent to before it sends");
    assert_eq!(bench.at(0, 1), Judgement::Latched);
    assert_eq!(bench.at(20, 1), Judgement::Accept);
    for ms in 0..100 {
        assert_eq!(bench.at(20 + ms * 20, 2), Judgement::Stranger);
    }
    assert_eq!(bench.latch.learnt(), Some(signalled()));
}

#[test]
fn auto_the_signalled_address_wins_within_the_grace_of_a_stranger() {
    let mut bench = Bench::new(Mode::Auto);
    for n in 0..9 {
        assert_eq!(bench.at(n * 20, 2), Judgement::Probation);
    }
    assert_eq!(bench.at(190, 1), Judgement::Latched);
    assert_eq!(bench.at(200, 2), Judgement::Stranger);
    assert_eq!(bench.latch.destination(), Some(signalled()));
}

#[test]
fn auto_the_first_consistent_source_wins_after_the_grace() {
    let mut bench = Bench::new(Mode::Auto);
    for n in 0..10 {
        assert_eq!(bench.at(n * 20, 2), Judgement::Probation);
        assert_eq!(bench.latch.destination(), Some(signalled()));
    }
    assert_eq!(bench.at(200, 2), Judgement::Latched);
    assert_eq!(bench.at(220, 2), Judgement::Accept);
    assert_eq!(bench.at(220, 3), Judgement::Stranger);
    assert_eq!(bench.latch.destination(), Some(addr(2)));
    assert_eq!(bench.latch.settled(), Some(addr(2)));
}

impl Bench {
    /// A side whose source `from` has sent for the first five seconds.
    fn latched(mode: Mode, from: u8) -> Bench {
        let mut bench = Bench::new(mode);
        for n in 0..250 {
            bench.at(n * 20, from);
        }
        assert_eq!(bench.latch.settled(), Some(addr(from)));
        bench
    }
}

#[test]
fn a_learnt_source_gives_way_to_the_signalled_one_at_any_time() {
    let mut forced = Bench::latched(Mode::Force, 2);
    assert_eq!([1, 2].map(|from| forced.at(60_000, from)), [Judgement::Accept; 2]);
    for mode in [Mode::Auto, Mode::ForceOwnHost] {
        let mut bench = Bench::latched(mode, 2);
        assert_eq!(bench.at(60_000, 1), Judgement::Latched, "{mode:?}");
        assert_eq!(bench.latch.destination(), Some(signalled()));
        for n in 0..500 {
            assert_eq!(bench.at(60_020 + n * 20, 2), Judgement::Stranger, "it cannot come back");
        }
    }
}

#[test]
fn the_conversation_may_come_from_another_host_than_early_media() {
    for (mode, ringback) in [(Mode::Auto, 2), (Mode::Force, 2)] {
        let mut bench = Bench::latched(mode, ringback);
        bench.latch.answered([None; 2]);
        assert_eq!(bench.latch.destination(), Some(addr(ringback)), "no gap at the answer");
        assert_eq!(bench.at(5_000, ringback), Judgement::Accept, "still in flight");
        let judgements: Vec<_> = (1..200).map(|n| bench.at(5_000 + n * 20, 3)).collect();
        assert!(
            judgements[11..].iter().all(|it| matches!(it, Judgement::Accept | Judgement::Latched))
        );
        assert_eq!(bench.latch.settled(), Some(addr(3)), "{mode:?}");
    }
}

#[test]
fn a_third_party_cannot_use_the_answer_to_replace_a_source_that_goes_on() {
    for (mode, source) in [(Mode::Auto, 1), (Mode::Auto, 2), (Mode::Force, 2)] {
        let mut bench = Bench::latched(mode, source);
        bench.latch.answered([None; 2]);
        for n in 0..500 {
            // It sends a burst before each packet of the endpoint, also before the first one.
            for _ in 0..5 {
                assert!(matches!(
                    bench.at(5_000 + n * 20, 3),
                    Judgement::Probation | Judgement::Stranger
                ));
            }
            bench.at(5_010 + n * 20, source);
            assert_eq!(bench.latch.destination(), Some(addr(source)));
        }
        assert_eq!(bench.latch.settled(), Some(addr(source)));
    }
}

#[test]
fn a_silent_callee_whose_host_is_named_by_sdp_or_sip_gives_way_only_to_that_host() {
    for (mode, source) in [(Mode::Auto, 1), (Mode::Force, 1), (Mode::Auto, 2), (Mode::Force, 2)] {
        let mut bench = Bench::latched(mode, source);
        bench.latch.answered([Some(addr(2).ip()), None]);
        for n in 0..500 {
            assert_eq!(bench.at(5_000 + n * 20, 3), Judgement::Stranger, "{mode:?}");
        }
        let other_port = SocketAddr::new(addr(source).ip(), 5_000);
        for n in 0..200 {
            let now = bench.start + Duration::from_millis(20_000 + u64::from(n) * 20);
            bench.latch.packet(now, other_port, Some((9, n)), &CONFIG, |_| true);
        }
        assert_eq!(bench.latch.settled(), Some(other_port), "{mode:?}");
    }
}

#[test]
fn the_source_of_early_media_gets_its_place_back_after_a_pause() {
    for pause_packets in [20, 500] {
        let mut bench = Bench::latched(Mode::Force, 2);
        bench.latch.answered([None; 2]);
        for n in 0..pause_packets {
            bench.at(5_000 + n * 20, 3);
        }
        assert_eq!(bench.at(20_000, 2), Judgement::Latched);
        assert_eq!(bench.at(20_010, 3), Judgement::Stranger);
    }
}

#[test]
fn a_keepalive_gives_a_destination_but_never_replaces_a_source_of_media() {
    let start = Instant::now();
    for mode in [Mode::Auto, Mode::Force] {
        let mut bench = Bench::new(mode);
        assert!(bench.latch.keepalive(start, addr(2)));
        assert!(!bench.latch.keepalive(start, addr(3)), "the first one stays");
        assert_eq!(bench.latch.destination(), Some(addr(2)));
        assert!(bench.latch.is_endpoint(addr(2)), "its RTCP is relayed");
        assert!(bench.latch.keepalive(start + KEEPALIVE_LOST, addr(3)), "a new NAT binding");
        for n in 0..20 {
            bench.at(n * 20, 4);
        }
        assert!(!bench.latch.keepalive(start, addr(2)));
        assert_eq!(bench.latch.destination(), Some(addr(4)));
    }
    assert!(!Bench::new(Mode::Off).latch.keepalive(start, addr(2)));
}

#[test]
fn the_window_opens_with_media_not_with_signalling() {
    let mut bench = Bench::new(Mode::Auto);
    assert_eq!(bench.at(90_000, 1), Judgement::Latched, "ringing took 90 s");
}

#[test]
fn force_does_not_wait_for_the_signalled_address() {
    let mut bench = Bench::new(Mode::Force);
    assert_eq!(bench.latch.destination(), None, "nothing is sent before something came");
    assert_eq!(bench.at(0, 2), Judgement::Probation);
    assert_eq!(bench.at(5, 1), Judgement::Probation);
    assert_eq!(bench.at(20, 2), Judgement::Probation);
    assert_eq!(bench.at(40, 2), Judgement::Latched);
    assert_eq!(bench.at(60, 3), Judgement::Stranger);
    assert_eq!(bench.latch.destination(), Some(addr(2)));
    assert_eq!(bench.latch.settled(), Some(addr(2)));
}

#[test]
fn a_spray_of_single_packets_latches_nobody() {
    for mode in [Mode::Auto, Mode::Force] {
        let mut bench = Bench::new(mode);
        for n in 0..200u64 {
            let from = u8::try_from(2 + n % 250).unwrap_or(2);
            assert_eq!(bench.at(n * 20, from), Judgement::Probation);
        }
        assert_eq!(bench.latch.learnt(), None);
    }
}

#[test]
fn a_spray_cannot_push_out_a_source_that_made_progress() {
    let mut bench = Bench::new(Mode::Force);
    assert_eq!(bench.raw(0, 2, Some((9, 1))), Judgement::Probation);
    assert_eq!(bench.raw(1, 2, Some((9, 2))), Judgement::Probation);
    for n in 0..100u8 {
        bench.at(2, 10 + n);
    }
    assert_eq!(bench.raw(20, 2, Some((9, 3))), Judgement::Latched);
}

#[test]
fn a_source_must_be_consistent() {
    let mut bench = Bench::new(Mode::Force);
    let idents = [(1, 10), (1, 11), (2, 12), (2, 13), (2, 13), (2, 900), (2, 901), (2, 902)];
    let judged: Vec<_> = idents.iter().map(|ident| bench.raw(0, 2, Some(*ident))).collect();
    assert_eq!(judged[..7], [Judgement::Probation; 7], "SSRC change, repeat and jump start again");
    assert_eq!(judged[7], Judgement::Latched);
}

#[test]
fn an_overtaken_packet_neither_counts_nor_starts_the_probation_again() {
    let mut bench = Bench::new(Mode::Force);
    let judged = [10, 12, 11, 14].map(|seq| bench.raw(0, 2, Some((1, seq))));
    assert_eq!(judged[..3], [Judgement::Probation; 3]);
    assert_eq!(judged[3], Judgement::Latched);
}

#[test]
fn raw_media_needs_two_packets() {
    let mut bench = Bench::new(Mode::Force);
    assert_eq!(bench.raw(0, 2, None), Judgement::Probation);
    assert_eq!(bench.raw(800, 2, None), Judgement::Latched);
}

#[test]
fn an_unusable_source_is_never_latched() {
    let mut bench = Bench::new(Mode::Force);
    for n in 0..10 {
        let judged = bench.latch.packet(bench.start, addr(2), Some((1, n)), &CONFIG, |_| false);
        assert_eq!(judged, Judgement::Stranger);
    }
}

#[test]
fn nothing_relearns_without_a_new_offer_or_answer() {
    let mut bench = Bench::new(Mode::Force);
    for n in 0..3 {
        bench.at(n * 20, 2);
    }
    bench.latch.signal(Some(signalled()), Mode::Force, false);
    for n in 0..50 {
        assert_eq!(bench.at(10_000 + n * 20, 3), Judgement::Stranger);
    }
    assert_eq!(bench.at(20_000, 2), Judgement::Accept);
}

#[test]
fn relearning_keeps_the_endpoint_that_did_not_move() {
    let mut bench = Bench::new(Mode::Force);
    for n in 0..3 {
        bench.at(n * 20, 2);
    }
    bench.latch.signal(Some(signalled()), Mode::Force, true);
    assert_eq!(bench.latch.destination(), Some(addr(2)), "audio goes on");
    assert_eq!(bench.at(100, 3), Judgement::Probation);
    assert_eq!(bench.at(110, 2), Judgement::Accept);
    for n in 0..50 {
        assert_eq!(bench.at(120 + n * 20, 3), Judgement::Stranger, "also while it pauses");
    }
    assert_eq!(bench.at(3_110, 2), Judgement::Latched);
}

#[test]
fn relearning_finds_an_endpoint_whose_nat_binding_moved() {
    let mut bench = Bench::new(Mode::Force);
    for n in 0..3 {
        bench.at(n * 20, 2);
    }
    bench.latch.signal(Some(signalled()), Mode::Force, true);
    let judged: Vec<_> = (0..3).map(|n| bench.at(100 + n * 20, 3)).collect();
    assert_eq!(judged, [Judgement::Probation, Judgement::Probation, Judgement::Latched]);
    assert_eq!(bench.latch.destination(), Some(addr(3)));
}

#[test]
fn a_new_signalled_address_gets_the_media_at_once() {
    let mut bench = Bench::new(Mode::Auto);
    bench.at(0, 1);
    bench.latch.signal(Some(addr(7)), Mode::Auto, false);
    assert_eq!(bench.latch.destination(), Some(addr(7)));
    for n in 0..20 {
        assert_eq!(bench.at(n, 1), Judgement::Accept, "the peer may lack the answer");
    }
    assert_eq!((bench.latch.destination(), bench.latch.learnt()), (Some(addr(7)), None));
    assert_eq!(bench.at(40, 7), Judgement::Latched);
    assert_eq!(bench.at(60, 1), Judgement::Stranger);
}

#[test]
fn a_hold_without_address_keeps_the_latch_and_a_relearn_without_one_closes_it() {
    let mut bench = Bench::new(Mode::Auto);
    bench.at(0, 1);
    bench.latch.signal(None, Mode::Auto, false);
    assert_eq!(bench.at(20, 1), Judgement::Accept);
    bench.latch.signal(None, Mode::Auto, true);
    assert_eq!(bench.at(40, 1), Judgement::Stranger);
    assert_eq!(bench.latch.destination(), None);
}

#[test]
fn turning_latching_off_mid_call_pins_the_signalled_address() {
    let mut bench = Bench::new(Mode::Force);
    for n in 0..3 {
        bench.at(n * 20, 2);
    }
    bench.latch.signal(Some(addr(2)), Mode::Off, false);
    assert_eq!(bench.at(100, 2), Judgement::Accept);
    assert_eq!(bench.at(100, 1), Judgement::Stranger);
    assert!(bench.latch.is_endpoint(addr(2)));
    assert!(!bench.latch.is_endpoint(addr(1)));
}

#[test]
fn what_another_node_had_latched_stays_latched() {
    let mut bench = Bench::new(Mode::Auto);
    for mode in [Mode::Auto, Mode::Force] {
        bench.latch = SideLatch::default();
        bench.latch.restore(addr(9));
        bench.latch.signal(Some(signalled()), mode, false);
        assert_eq!(bench.latch.settled(), Some(addr(9)));
        assert_eq!(bench.at(0, 9), Judgement::Accept);
        assert_eq!(bench.at(20, 2), Judgement::Stranger, "as it was on the other node");
        // The next offer or answer is treated as usual.
        bench.latch.signal(Some(addr(3)), mode, false);
        assert_eq!(bench.latch.settled(), None);
    }
    bench.latch.restore(addr(9));
    bench.latch.signal(Some(signalled()), Mode::Off, false);
    assert_eq!(bench.latch.settled(), Some(signalled()), "SDP alone is trusted");
    bench.latch.restore(addr(9));
    bench.latch.signal(Some(signalled()), Mode::Auto, true);
    assert_eq!(bench.latch.settled(), None, "learning starts again");
}

/// RFC 3264 §5.1: the port in SDP is where a gateway receives. It may send from another one.
#[test]
fn a_gateway_may_send_from_another_port_of_its_host() {
    let other = SocketAddr::new(signalled().ip(), 4_500);
    for mode in [Mode::Off, Mode::Auto] {
        let mut bench = Bench::new(mode);
        let mut send = |from: SocketAddr, seq: u16| {
            let now = bench.start + Duration::from_millis(u64::from(seq) * 20);
            bench.latch.packet(now, from, Some((1, seq)), &CONFIG, |_| true)
        };
        let judged = [1, 2, 3, 4].map(|seq| send(other, seq));
        let [first, second, third, fourth] = judged;
        assert_eq!((first, second), (Judgement::Probation, Judgement::Probation), "{mode:?}");
        assert_eq!(
            (third, fourth),
            (Judgement::Latched, Judgement::Accept),
            "no grace to wait for"
        );
        assert_eq!(send(signalled(), 5), Judgement::Accept, "it may use both");
        assert_eq!(send(SocketAddr::new(other.ip(), 4_700), 6), Judgement::Stranger);
        assert_eq!(send(addr(2), 7), Judgement::Stranger);
        assert_eq!(bench.latch.destination(), Some(signalled()), "ours go where SDP says");
        assert_eq!(bench.latch.settled(), Some(other), "for the kernel");
        assert!(bench.latch.is_endpoint(other) && bench.latch.is_endpoint(signalled()));
    }
}

/// Behind NAT, the signalled host differs from the source or is not trusted: media returns to the
/// source.
#[test]
fn a_peer_behind_nat_is_answered_where_it_sends_from() {
    let mut bench = Bench::new(Mode::Auto);
    for n in 0..=10 {
        bench.at(n * 20, 2);
    }
    assert_eq!(bench.latch.destination(), Some(addr(2)));
    let mut bench = Bench::new(Mode::Force);
    let mapped = SocketAddr::new(signalled().ip(), 61_000);
    for seq in 0..3 {
        bench.latch.packet(bench.start, mapped, Some((1, seq)), &CONFIG, |_| true);
    }
    assert_eq!(bench.latch.destination(), Some(mapped), "a public address in SDP, another mapping");
}

#[test]
fn where_sdp_is_trusted_its_first_packet_ends_the_search_for_another_port() {
    let other = SocketAddr::new(signalled().ip(), 4_500);
    let mut bench = Bench::new(Mode::Off);
    assert_eq!(bench.at(0, 1), Judgement::Accept);
    for seq in 0..10 {
        let judged = bench.latch.packet(bench.start, other, Some((7, seq)), &CONFIG, |_| true);
        assert_eq!(judged, Judgement::Stranger, "a late packet of another call of that gateway");
    }
}

#[test]
fn only_another_local_session_is_latched_without_probation() {
    let mut bench = Bench::new(Mode::Exact);
    let other = SocketAddr::new(signalled().ip(), 4_500);
    for seq in 0..20 {
        let judged = bench.latch.packet(bench.start, other, Some((7, seq)), &CONFIG, |_| true);
        assert_eq!(judged, Judgement::Stranger);
        assert_eq!(bench.at(u64::from(seq) * 20, 2), Judgement::Stranger);
    }
    assert_eq!(bench.at(500, 1), Judgement::Accept);
    assert_eq!((bench.latch.learnt(), bench.latch.destination()), (None, Some(signalled())));
}

impl Bench {
    /// A port of host 2 sends a packet every 20 ms. Returns the verdict on the last one.
    fn talk(&mut self, port: u16, ms: std::ops::Range<u64>, config: &Learning) -> Judgement {
        let src = SocketAddr::new(addr(2).ip(), port);
        let judge = |ms| {
            self.seq += 1;
            let now = self.start + Duration::from_millis(ms);
            self.latch.packet(now, src, Some((1, self.seq)), config, |_| true)
        };
        *Vec::from_iter(ms.step_by(20).map(judge)).last().unwrap()
    }
}

#[test]
fn a_phone_that_only_listens_gets_media_if_it_owns_the_signalled_host() {
    let mut bench = Bench::new(Mode::ForceOwnHost);
    assert_eq!(bench.latch.destination(), Some(signalled()));
    assert_eq!(bench.latch.settled(), None, "its source is still unknown");
    let mapped = SocketAddr::new(signalled().ip(), 61_000);
    for seq in 0..3 {
        bench.latch.packet(bench.start, mapped, Some((1, seq)), &CONFIG, |_| true);
    }
    assert_eq!(bench.latch.destination(), Some(mapped), "a NAT has given it another port");
}

#[test]
fn rfc3264_8_3_1_late_packets_from_the_former_port_do_not_latch_it_again() {
    let authentic = Learning { window: CONFIG.window, ..NO_PROBATION };
    for (mode, config) in [(Mode::Auto, CONFIG), (Mode::Force, CONFIG), (Mode::Force, authentic)] {
        for next in [signalled(), SocketAddr::new(signalled().ip(), 4_002)] {
            let mut bench = Bench::new(mode);
            bench.talk(5_000, 0..4_000, &config);
            bench.latch.signal(Some(next), mode, true);
            assert_eq!(bench.talk(5_000, 4_000..5_000, &config), Judgement::Accept);
            assert_eq!(bench.talk(5_002, 5_000..5_300, &config), Judgement::Accept);
            assert_eq!(bench.latch.destination().map(|to| to.port()), Some(5_002));
            bench.talk(5_002, 5_300..9_000, &config);
            assert_eq!(bench.latch.settled().map(|src| src.port()), Some(5_002));
            assert_eq!(bench.talk(5_000, 9_000..10_000, &config), Judgement::Stranger);
        }
    }
}

#[test]
fn a_source_that_was_on_probation_at_an_answer_may_still_change_its_port() {
    let mut bench = Bench::new(Mode::Force);
    assert_eq!(bench.talk(5_000, 0..20, &CONFIG), Judgement::Probation);
    bench.latch.signal(Some(signalled()), Mode::Force, true);
    assert_eq!(bench.talk(5_000, 20..200, &CONFIG), Judgement::Accept);
    assert_eq!(bench.talk(5_002, 200..4_000, &CONFIG), Judgement::Accept);
    assert_eq!(bench.latch.settled().map(|src| src.port()), Some(5_002));
}

#[test]
fn a_source_that_goes_on_after_an_answer_is_not_displaced() {
    for next in [signalled(), addr(7)] {
        let mut bench = Bench::new(Mode::Force);
        bench.talk(5_000, 0..100, &CONFIG);
        bench.latch.signal(Some(next), Mode::Force, true);
        for ms in (100..4_000).step_by(20) {
            bench.talk(5_000, ms..ms + 1, &CONFIG);
            let judged = bench.talk(6_000, ms..ms + 1, &CONFIG);
            assert!(matches!(judged, Judgement::Probation | Judgement::Stranger));
            assert_eq!(bench.latch.destination().map(|to| to.port()), Some(5_000));
        }
        assert_eq!(bench.latch.settled().map(|src| src.port()), Some(5_000));
    }
}
