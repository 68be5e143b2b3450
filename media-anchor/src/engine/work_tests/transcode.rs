//! Transcoding between codecs, and bad input to it.

use super::*;

impl Call {
    /// Lets A talk over a network for a time. Its first and last packets meet no fault.
    fn run_over(&mut self, network: &mut Network, ms: u64) {
        let mut talker = self.talkers[0].take().unwrap();
        let faults = network.faults;
        for at_ms in (0..ms).step_by(10) {
            let is_faulty = (20..ms - 200).contains(&at_ms);
            network.faults = if is_faulty { faults } else { Faults::default() };
            if at_ms % 20 == 0 {
                network.send(self.bench.now, (endpoint(Side::A), talker.packet().unwrap()));
            }
            for (_, packet) in network.arrived(self.bench.now) {
                self.send(Side::A, &packet);
            }
            self.run(10);
        }
        self.talkers[0] = Some(talker);
    }
}

/// Asserts that each side of a transcoded call hears the other as one continuous stream.
pub(super) fn assert_carries_tones(a: AudioFormat, b: AudioFormat) {
    let mut call = Call::talking(transcoding(a, b), transcoding(b, a));
    call.run(600);
    for (side, format, hz) in [(Side::A, a, 700.0), (Side::B, b, 440.0)] {
        let heard = call.heard(side);
        assert_eq!(heard.len(), 30, "{a:?} {b:?}");
        assert_continuous(&headers(&heard), format.codec.clock_hz() / 50);
        assert!(tone_ms(&heard, format, hz) >= 500, "{side:?} of {a:?} {b:?}");
    }
    assert!(call.stays(UserspaceReason::Transcode));
    assert_eq!(call.bench.cell.stats().a.packets, 30);
}

#[test]
fn every_pair_of_codecs_carries_a_tone_both_ways() {
    let formats = [PCMU, PCMA, G722, G729, OPUS];
    for (nth, a) in formats.into_iter().enumerate() {
        for b in formats.into_iter().skip(nth + 1) {
            assert_carries_tones(a, b);
        }
    }
}

#[test]
fn g711_is_transcoded_without_a_worker() {
    let mut call = Call::talking(transcoding(PCMA, PCMU), transcoding(PCMU, PCMA));
    call.bench.jobs = Some(VecDeque::new());
    call.run(100);
    assert_eq!(tone_ms(&call.heard(Side::B), PCMU, 440.0), 100);
}

#[test]
fn g711_and_g722_queue_no_jobs_for_workers() {
    for (a, b) in [(PCMA, PCMU), (G722, PCMA), (PCMU, G722)] {
        let mut call = Call::talking(transcoding(a, b), transcoding(b, a));
        call.bench.jobs = Some(VecDeque::new());
        call.run(100);
        assert_eq!(call.heard(Side::B).len(), 5, "{a:?} to {b:?}");
        assert!(call.bench.jobs.is_some_and(|jobs| jobs.is_empty()));
    }
}

#[test]
fn a_flood_of_one_sender_is_not_transcoded_on_the_relay_thread() {
    let mut call = Call::talking(transcoding(PCMA, G722), transcoding(G722, PCMA));
    call.run(100);
    call.heard(Side::B);
    for _ in 0..1_000 {
        let packet = call.talker(Side::A).packet().unwrap();
        call.send(Side::A, &packet);
    }
    call.collect();
    assert_eq!(call.heard(Side::B).len(), 250);
    assert_eq!(call.dropped(Side::A, DropReason::Overload), 750);
    call.run(100);
    assert!(call.heard(Side::B).len() >= 4, "audio at its usual rate passes again");
}

#[test]
fn each_direction_keeps_the_worker_that_had_the_least_work_and_frees_it_at_its_end() {
    let mut call = Call::talking(transcoding(G729, PCMA), transcoding(PCMA, G729));
    let _other_call = call.services.shares.assign(1_000);
    call.bench.jobs = Some(VecDeque::new());
    call.run(100);
    let jobs = call.bench.jobs.take().unwrap();
    assert_eq!(jobs.iter().map(|job| job.worker).collect::<Vec<_>>(), [1, 2].repeat(5));
    call.process(Side::B, speaking(PCMA));
    assert_eq!(call.services.shares.assign(1).worker(), 2);
}

#[test]
fn formats_alone_leave_the_stream_in_the_kernel() {
    let mut call = Call::talking(speaking(OPUS), speaking(OPUS));
    call.run(500);
    assert!(call.is_in_kernel());
    call.process(Side::A, Processing { max_packet_ms: Some(40), ..speaking(OPUS) });
    assert!(call.is_in_kernel());
}

#[test]
fn a_stream_leaves_the_kernel_for_transcoding_and_returns_after_it() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(500);
    call.process(Side::A, transcoding(PCMA, G729));
    assert!(call.kernel.iter().all(Option::is_none));
    call.run(500);
    call.process(Side::A, Processing::default());
    call.run(500);
    assert!(call.is_in_kernel());
    let heard = headers(&call.heard(Side::B));
    assert_continuous(&heard, 160);
    assert_eq!(heard.iter().filter(|header| header.payload_type == 18).count(), 25);
}

#[test]
fn another_node_continues_a_transcoded_stream_without_a_jump() {
    let mut first = Call::talking(transcoding(OPUS, PCMA), transcoding(PCMA, OPUS));
    first.run(200);
    let mut next = Call::talking(transcoding(OPUS, PCMA), transcoding(PCMA, OPUS));
    next.talkers = std::mem::take(&mut first.talkers);
    next.run(200);
    for (side, ticks) in [(Side::A, 960), (Side::B, 160)] {
        assert_continuous(&headers(&[first.heard(side), next.heard(side)].concat()), ticks);
    }
}

#[test]
fn reordering_and_jitter_leave_every_byte_as_on_a_clean_path() {
    for (a, b) in [(OPUS, PCMA), (PCMA, OPUS), (PCMA, G722), (G729, PCMU)] {
        let [clean, faulty] =
            [Faults::default(), Faults { lost_percent: 0, ..Faults::USUAL }].map(|faults| {
                let mut call = Call::talking(transcoding(a, b), transcoding(b, a));
                call.run_over(&mut Network::new(1, faults), 2_000);
                call.heard(Side::B)
            });
        assert_eq!(clean.len(), 100);
        assert!(clean == faulty, "{a:?} {b:?}");
    }
}

#[test]
fn a_lossy_path_gives_an_even_stream_in_the_packet_time_of_the_receiver() {
    let cases = [(OPUS, PCMA, 20), (PCMA, OPUS, 40), (G722, PCMU, 30), (PCMU, PCMA, 10)];
    for (seed, (a, b, ms)) in (1..).zip(cases) {
        let receiver = Processing { packet_ms: Some(ms), ..transcoding(b, a) };
        let mut call = Call::talking(transcoding(a, b), receiver);
        let mut network = Network::new(seed, Faults::USUAL);
        call.run_over(&mut network, 3_600);
        assert!(network.lost > 0);
        let heard = call.heard(Side::B);
        assert_eq!(heard.len(), usize::from(3_600 / ms), "{a:?} {b:?}");
        assert_continuous(&headers(&heard), b.codec.clock_hz() / 1_000 * u32::from(ms));
        assert!(tone_ms(&heard, b, 440.0) >= 3_200, "{a:?} {b:?}");
    }
}

#[test]
fn a_packet_that_comes_too_late_is_concealed_and_counted_but_a_duplicate_is_not() {
    let mut call = Call::talking(transcoding(G722, PCMA), transcoding(PCMA, G722));
    call.run(100);
    let late = call.talker(Side::A).packet().unwrap();
    call.run(40);
    assert_eq!(call.heard[1].len(), 5, "two packets wait");
    call.run(60);
    call.send(Side::A, &late);
    call.send(Side::A, &late);
    let heard = headers(&call.heard(Side::B));
    assert_eq!(heard.len(), 11);
    assert_continuous(&heard, 160);
    assert_eq!(call.dropped(Side::A, DropReason::Late), 1);
}

#[test]
fn a_common_codec_is_repacketized_only_if_the_trunk_says_so() {
    for format in [PCMA, G729, OPUS] {
        for (repacketize, ms) in [(false, 20), (true, 60)] {
            let receiver = Processing { packet_ms: Some(60), repacketize, ..speaking(format) };
            let mut call = Call::talking(speaking(format), receiver);
            call.run(600);
            assert_eq!(call.is_in_kernel(), !repacketize);
            let heard = call.heard(Side::B);
            assert_continuous(&headers(&heard), format.codec.clock_hz() / 1_000 * ms);
            assert!(tone_ms(&heard, format, 440.0) >= 500);
            assert_eq!(call.heard(Side::A).len(), 30);
        }
    }
}

#[test]
fn long_packets_are_divided_for_an_endpoint_with_maxptime() {
    let short = Processing { max_packet_ms: Some(10), ..transcoding(G729, PCMA) };
    let mut call = Call::talking(transcoding(PCMA, G729), short);
    call.run(400);
    let heard = call.heard(Side::B);
    assert_eq!(heard.len(), 40);
    assert_continuous(&headers(&heard), 80);
}

#[test]
fn rfc3389_comfort_noise_passes_or_becomes_noise() {
    for theirs in [Some(13), None] {
        let a = Processing { comfort_noise: Some(13), ..transcoding(G729, PCMA) };
        let b = Processing { comfort_noise: theirs, ..transcoding(PCMA, G729) };
        let mut call = Call::talking(a, b);
        call.run(100);
        let header = Header { payload_type: 13, ..call.talker(Side::A).advance() };
        call.send(Side::A, &rtp::build(header, &[40]));
        let heard = call.heard(Side::B);
        let (last, payload) = Header::split(heard.last().unwrap()).unwrap();
        assert_eq!((last.sequence, last.payload_type), (header.sequence, theirs.unwrap_or(8)));
        assert_eq!(payload.len(), if theirs.is_some() { 1 } else { 160 });
    }
}

#[test]
fn damaged_payloads_are_counted_and_named_after_fifty_in_a_row() {
    let mut call = Call::talking(transcoding(G729, PCMA), transcoding(PCMA, G729));
    let bad = |call: &mut Call, payload_type, count| {
        for _ in 0..count {
            let header = Header { payload_type, ..call.talker(Side::A).advance() };
            call.send(Side::A, &rtp::build(header, &[1; 7]));
        }
        call.events(|event| match event {
            Event::BadPayload { side, codec, .. } => Some((*side, *codec)),
            _ => None,
        })
    };
    assert_eq!(bad(&mut call, 18, 49), []);
    call.run(20);
    assert_eq!(bad(&mut call, 18, 49), [], "a good packet came between them");
    assert_eq!(bad(&mut call, 18, 60), [(Side::A, Some(AudioCodec::G729))]);
    call.run(20);
    assert_eq!(bad(&mut call, 77, 50), [(Side::A, None)]);
    assert_eq!(call.heard(Side::B).len(), 2);
    assert_eq!(call.dropped(Side::A, DropReason::Payload), 208);
    assert_eq!(call.services.totals().bad_payloads, 208);
}

#[test]
fn audio_goes_on_after_a_jump_of_the_clock_and_under_a_new_ssrc() {
    let mut call = Call::talking(transcoding(G722, PCMU), transcoding(PCMU, G722));
    call.run(200);
    call.talker(Side::A).header.timestamp += 0x4000_0000;
    call.run(200);
    assert_eq!(call.services.totals().clock_jumps, 1);
    call.talker(Side::A).header.ssrc = 0xc;
    call.talker(Side::A).header.sequence = 7;
    call.run(200);
    let heard = call.heard(Side::B);
    assert_eq!(heard.len(), 30);
    assert!(tone_ms(&heard, PCMU, 440.0) >= 460);
}

#[test]
fn packets_that_a_worker_drops_are_counted_and_stale_results_are_not_sent() {
    let mut call = Call::talking(transcoding(G729, PCMA), speaking(PCMA));
    call.bench.jobs = Some(VecDeque::new());
    call.run(60);
    let mut jobs = call.bench.jobs.take().unwrap();
    let now = call.bench.now;
    call.bench.engine.done(now, jobs.pop_front().unwrap().refuse());
    call.bench.engine.done(now, jobs.pop_front().unwrap().run());
    call.process(Side::A, transcoding(G729, PCMU));
    call.bench.engine.done(now, jobs.pop_front().unwrap().run());
    call.bench.outputs();
    call.collect();
    assert_eq!(call.heard(Side::B).len(), 1);
    assert_eq!(call.dropped(Side::A, DropReason::Overload), 1);
    assert_eq!(call.services.totals().worker_drops, 1);
}

#[test]
fn rfc3550_reports_count_at_the_clock_of_their_receiver() {
    let mut call = Call::talking(transcoding(OPUS, PCMA), transcoding(PCMA, OPUS));
    // The timestamps wrap before the report.
    call.talker(Side::A).header.timestamp = u32::MAX - 1_999;
    call.run(100);
    let last = *headers(&call.heard(Side::B)).last().unwrap();
    let report = |timestamp: u32, jitter: u32| {
        let mut report = vec![0x81, 200, 0, 12, 0, 0, 0, 0xa];
        report.resize(52, 0);
        report[16..20].copy_from_slice(&timestamp.to_be_bytes());
        report[40..44].copy_from_slice(&jitter.to_be_bytes());
        report
    };
    let sent = report(call.talker(Side::A).header.timestamp, 600);
    let from = crate::ids::rtcp_of(endpoint(Side::A));
    let (_, passed) = call.bench.pass_on(Side::A, Component::Rtcp, from, &sent);
    assert_eq!(passed, report(last.timestamp + 160, 100));
}

#[test]
fn a_stream_that_changes_to_fax_passes_unchanged() {
    let mut call = Call::talking(transcoding(PCMA, G729), transcoding(G729, PCMA));
    call.run(100);
    let (id, kind) = (call.bench.id(), StreamKind::Image);
    call.bench.command(Command::Kind { id, stream: 0, kind, dscp: [None; 2] });
    call.heard(Side::B);
    call.send(Side::A, &[0, 1, 1, 0, 0, 0, 0]);
    assert_eq!(call.heard(Side::B), [[0, 1, 1, 0, 0, 0, 0]]);
}
