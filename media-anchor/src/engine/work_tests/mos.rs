//! Intervals and MOS, in userspace and with both kinds of kernel relay.

use media_types::{Interval, Mos, Quality, Remote, Tally};

use super::*;

impl Call {
    /// A call without processing in which A loses every `nth` packet, and B none.
    fn losing(insight: KernelStats, kernel: bool, nth: Option<u16>) -> Call {
        let mut call = Call::new(insight);
        call.bench.engine.kernel = kernel;
        Side::BOTH.into_iter().for_each(|side| call.talk(side, PCMA));
        call.talker(Side::A).header.sequence = 1;
        call.talker(Side::A).loses_every = nth;
        call
    }

    /// Runs for periods of 5 s, and reads the kernel's counters after each.
    fn run_and_read(&mut self, periods: u64) {
        for _ in 0..periods {
            self.run(4_900);
            self.read();
            self.run(100);
        }
    }

    fn read(&mut self) {
        for (flow, counters) in self.kernel.into_iter().flatten() {
            self.bench.engine.counters(self.bench.now, flow.id, counters);
        }
    }

    fn intervals(&mut self) -> Vec<[Option<Interval>; 2]> {
        self.events(|event| match event {
            Event::Quality { a, b, .. } => Some([*a, *b]),
            _ => None,
        })
    }

    fn quality(&self) -> Quality {
        self.bench.cell.stats().a.quality.unwrap()
    }

    fn rtcp(&mut self, side: Side, data: &[u8]) {
        self.bench.raw(side, Component::Rtcp, crate::ids::rtcp_of(endpoint(side)), data);
    }
}

fn receiver_report(lost: u8, stamp: u32, delay: u32) -> Vec<u8> {
    let mut report = vec![0x81, 201, 0, 7, 0, 0, 0, 0xb, 0, 0, 0, 0xa, 0, 0, 0, lost];
    report.extend([0, 0, stamp, delay].into_iter().flat_map(u32::to_be_bytes));
    report
}

#[test]
fn the_loss_of_an_interval_is_its_own_and_the_mos_rises_again() {
    let mut call = Call::losing(KernelStats::Counts, false, Some(10));
    call.run(9_900);
    call.talker(Side::A).loses_every = None;
    call.run(10_100);
    let [[Some(bad), Some(good)], [Some(mended), _]] = call.intervals()[..] else { panic!("two") };
    assert_eq!((bad.at_ms, bad.loss, good.loss, mended.loss), (UNIX_MS + 10_000, 980, 0, 0));
    assert!(bad.mos < Mos(360) && good.mos > Mos(430) && mended.mos == good.mos);
    let quality = call.bench.cell.stats().a.quality.unwrap();
    assert_eq!((quality.worst, quality.mean.0), (bad, (bad.mos.0 + good.mos.0).div_ceil(2)));
}

#[test]
fn a_call_of_two_seconds_has_the_mos_of_its_codec() {
    let mut call = Call::new(KernelStats::Counts);
    call.bench.engine.kernel = false;
    call.talk(Side::A, G729);
    assert_eq!(call.bench.cell.stats().a.quality, None);
    call.run(2_000);
    let stats = call.bench.cell.stats();
    let impairments = media_dsp::Impairments::default();
    assert_eq!(stats.a.quality.unwrap().mean, media_dsp::mos(Some(AudioCodec::G729), impairments));
    assert_eq!((stats.b.quality, call.intervals()), (None, vec![]));
}

#[test]
fn a_few_last_packets_do_not_make_the_worst_interval() {
    let mut call = Call::losing(KernelStats::Counts, false, None);
    call.run(10_000);
    call.talker(Side::A).loses_every = Some(2);
    call.run(200);
    assert_eq!(call.bench.cell.stats().a.quality.unwrap().worst.loss, 0);
}

#[test]
fn a_kernel_that_measures_gives_a_mos_without_rtcp_also_at_the_end() {
    let mut call = Call::losing(KernelStats::Packets, true, None);
    call.run(1_000);
    assert!(call.is_in_kernel());
    let (_, counters) = call.kernel[0].as_mut().unwrap();
    (counters.lost, counters.jitter_us) = (25, 3_000);
    call.rtcp(Side::B, &receiver_report(200, 0, 0));
    call.run(2_000);
    call.bench.command(Command::Close { id: call.bench.id() });
    call.collect();
    let last = call.events(|event| match event {
        Event::Final { streams, .. } => Some(streams[0].a),
        _ => None,
    });
    let worst = last[0].quality.unwrap().worst;
    assert_eq!((last[0].lost, worst.loss, worst.jitter_us), (25, 1_428, 3_000));
}

#[test]
fn a_kernel_that_only_counts_gives_an_estimate() {
    let mut call = Call::losing(KernelStats::Counts, true, Some(10));
    call.run_and_read(4);
    let intervals = call.intervals();
    assert_eq!(intervals.len(), 2);
    for [a, b] in intervals {
        assert!((900..=1_030).contains(&a.unwrap().loss), "{a:?}");
        assert_eq!(b.unwrap().loss, 0);
    }
    call.rtcp(Side::B, &receiver_report(90, 0, 0));
    assert_eq!(call.bench.cell.stats().a.lost, 90, "a report replaces the estimate");
}

#[test]
fn the_estimate_of_lost_packets_is_close_to_the_count_of_userspace() {
    let [counted, estimated] = [false, true].map(|kernel| {
        let mut call = Call::losing(KernelStats::Counts, kernel, Some(10));
        call.run_and_read(2);
        call.run(4_000);
        call.bench.command(Command::Close { id: call.bench.id() });
        call.collect();
        let stats = call.bench.cell.stats();
        (stats.a.lost, stats.b.lost)
    });
    assert!(counted.0 > 60 && counted.0.abs_diff(estimated.0) <= 6, "{counted:?} {estimated:?}");
    assert_eq!(estimated.1, 0);
}

#[test]
fn a_call_whose_loss_is_mostly_unknown_gets_no_perfect_mos() {
    let mut call = Call::losing(KernelStats::Counts, true, None);
    call.run_and_read(1);
    call.talker(Side::A).loses_every = Some(3);
    call.run_and_read(4);
    assert_eq!(call.bench.cell.stats().a.quality, None);
}

#[test]
fn an_endpoint_that_pauses_gets_no_estimate_but_its_reports_count() {
    let mut call = Call::losing(KernelStats::Counts, true, None);
    call.run(1_000);
    let talker = call.talkers[0].take();
    call.run(4_000);
    call.read();
    call.talkers[0] = talker;
    call.run_and_read(1);
    assert!(matches!(call.intervals()[..], [[None, Some(_)]]));
    call.rtcp(Side::B, &receiver_report(50, 0, 0));
    call.run_and_read(2);
    let [[Some(a), _]] = call.intervals()[..] else { panic!("one") };
    assert!((850..=900).contains(&a.loss), "{a:?}");
}

/// Userspace, eBPF and nftables.
const RELAYS: [(KernelStats, bool); 3] =
    [(KernelStats::Counts, false), (KernelStats::Packets, true), (KernelStats::Counts, true)];

#[test]
fn a_call_that_is_silent_for_50_of_60_seconds_has_a_bad_mos() {
    for (insight, kernel) in RELAYS {
        let mut call = Call::losing(insight, kernel, None);
        call.run_and_read(2);
        call.talkers[0] = None;
        call.run_and_read(10);
        let quality = call.quality();
        assert!((Mos(160)..Mos(180)).contains(&quality.mean), "{insight:?} {kernel}: {quality:?}");
        assert_eq!(quality.worst.mos, Mos(118));
        assert!(call.bench.cell.stats().b.quality.unwrap().mean > Mos(430));
    }
}

#[test]
fn an_outage_counts_once_and_the_mos_rises_after_it() {
    for (insight, kernel) in [RELAYS[0], RELAYS[2]] {
        let mut call = Call::losing(insight, kernel, None);
        call.run_and_read(2);
        call.talker(Side::A).loses_every = Some(1);
        call.run_and_read(4);
        call.talker(Side::A).loses_every = None;
        call.run_and_read(6);
        let quality = call.quality();
        assert!((2_700..=3_000).contains(&quality.weight), "{kernel}: {quality:?}");
        assert!((Mos(300)..Mos(345)).contains(&quality.mean), "{kernel}: {quality:?}");
        assert_eq!(call.intervals().last().unwrap()[0].unwrap().loss, 0);
    }
}

#[test]
fn hold_comfort_noise_and_short_pauses_are_not_silence() {
    let hold = |call: &mut Call| {
        let sendonly = Remote { receives: false, ..remote(endpoint(Side::A), Latch::Auto) };
        call.bench.signal(Side::A, &sendonly);
        call.collect();
    };
    let noise = |call: &mut Call| {
        let header = Header { payload_type: 13, ..call.talker(Side::A).advance() };
        call.send(Side::A, &rtp::build(header, &[60]));
    };
    let sid = |call: &mut Call| {
        let header = Header { payload_type: 18, ..call.talker(Side::A).advance() };
        call.send(Side::A, &rtp::build(header, &[1, 2]));
    };
    type Begin = fn(&mut Call);
    let pauses: [(Begin, u64); 4] = [(hold, 4), (noise, 4), (sid, 4), (|_| {}, 1)];
    for (insight, kernel) in RELAYS {
        for (nth, (begin, periods)) in pauses.into_iter().enumerate() {
            let mut call = Call::losing(insight, kernel, None);
            call.run_and_read(1);
            call.run(200);
            begin(&mut call);
            call.talkers[0] = None;
            call.run(4_600);
            call.read();
            call.run_and_read(periods - 1);
            assert_eq!(call.quality().worst.loss, 0, "{insight:?} {kernel} {nth}");
        }
    }
}

#[test]
fn packets_that_the_sbc_drops_lower_the_mos_like_lost_ones() {
    let mut call = Call::talking(transcoding(G722, PCMA), transcoding(PCMA, G722));
    for _ in 0..10 {
        call.run(20);
        let late = call.talker(Side::A).packet().unwrap();
        call.run(160);
        call.send(Side::A, &late);
    }
    let stats = call.bench.cell.stats().a;
    assert_eq!((stats.lost, stats.dropped_total(), call.quality().worst.loss), (0, 10, 1_000));
}

#[test]
fn counters_and_mos_go_on_from_those_of_the_former_node() {
    let mut first = Call::losing(KernelStats::Counts, false, Some(10));
    first.run(6_000);
    let crate::SideStats { packets, bytes, lost, quality, .. } = first.bench.cell.stats().a;
    let mut next = Call::losing(KernelStats::Counts, false, None);
    next.bench.cell.side(Side::A).inherit(Tally {
        packets,
        bytes,
        dropped: 3,
        lost,
        quality,
        fax: None,
    });
    assert_eq!(Some(next.quality()), quality);
    next.run(6_000);
    let whole = next.bench.cell.stats().a;
    assert_eq!((whole.packets, whole.bytes), (570, 570 * 172));
    assert_eq!((whole.lost, whole.dropped_total()), (29, 3));
    let (bad, good) = (first.quality(), next.bench.cell.stats().b.quality.unwrap());
    assert_eq!((next.quality().worst, next.quality().weight), (bad.worst, 599));
    assert!(next.quality().mean.0.abs_diff((bad.mean.0 + good.mean.0) / 2) <= 1);
}

#[test]
fn rfc3550_6_4_1_the_round_trip_follows_from_reports_that_pass() {
    let mut call = Call::losing(KernelStats::Counts, false, None);
    let mut sender_report = vec![0x80, 200, 0, 6, 0, 0, 0, 0xa, 0, 0, 0x12, 0x34, 0x56, 0x78];
    sender_report.resize(28, 0);
    call.rtcp(Side::A, &sender_report);
    call.run(1_100);
    call.rtcp(Side::B, &receiver_report(0, 0x1111_1111, 0));
    assert_eq!(call.bench.cell.stats().b.quality.unwrap().round_trip_ms, None);
    let near = call.bench.cell.stats().a.quality.unwrap().mean;
    // The endpoint had the report for half a second.
    call.rtcp(Side::B, &receiver_report(0, 0x1234_5678, 0x8000));
    call.run(8_900);
    let [[Some(a), Some(b)]] = call.intervals()[..] else { panic!("one") };
    assert_eq!((a.round_trip_ms, b.round_trip_ms), (None, Some(600)));
    assert!(a.mos < near && a.mos == b.mos, "both directions have the delay");
}
