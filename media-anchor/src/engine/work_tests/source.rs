//! An endpoint hears one RTP source, whatever happens to its call. The strict receivers of the
//! harness check the numbers.

use media_types::{DtmfUse, PlayMode, SourceCheckpoint};

use super::*;
use crate::ids::rtcp_of;

impl Call {
    /// A call in the kernel, in which A has heard an announcement. B paused meanwhile, so that its
    /// numbers are behind.
    fn after_announcement(insight: KernelStats) -> Call {
        let mut call = Call::new(insight);
        for side in Side::BOTH {
            call.talk(side, PCMA);
            call.process(side, speaking(PCMA));
        }
        call.run(1_000);
        assert!(call.is_in_kernel());
        let talker = call.talkers[1].take();
        call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, false));
        call.run(500);
        call.talkers[1] = talker;
        call.run(1_000);
        call
    }

    /// B begins again under another SSRC, with other numbers.
    fn change_source(&mut self, ssrc: u32) {
        let header = &mut self.talker(Side::B).header;
        header.ssrc = ssrc;
        header.sequence = header.sequence.wrapping_sub(20_000);
        header.timestamp = header.timestamp.wrapping_sub(1_234_567);
    }

    fn checkpoint(&self) -> Option<SourceCheckpoint> {
        self.bench.cell.stats().a.source
    }

    fn is_reported(&mut self) -> bool {
        !self.events(|event| matches!(event, Event::Renumbered { .. }).then_some(())).is_empty()
    }

    /// Runs the call, and keeps the checkpoint that signalling would have replicated.
    fn run_replicated(&mut self, ms: u64, replicated: &mut Vec<SourceCheckpoint>) {
        for _ in 0..ms / 10 {
            self.run(10);
            if self.is_reported() {
                replicated.extend(self.checkpoint());
            }
        }
    }

    /// Another session with the same endpoints, which continues A's source.
    fn moved(self, checkpoint: Option<SourceCheckpoint>) -> Call {
        self.moved_to(Call::new(KernelStats::Packets), checkpoint)
    }

    fn moved_to(mut self, mut next: Call, checkpoint: Option<SourceCheckpoint>) -> Call {
        (next.bench.now, next.began) = (self.bench.now, self.began);
        next.bench.engine.set_clock(self.bench.engine.clock);
        next.talkers = std::mem::take(&mut self.talkers);
        next.receivers = self.receivers;
        let id = next.bench.id();
        next.bench.command(Command::Source { id, stream: 0, side: Side::A, checkpoint });
        next
    }

    fn pass_rtcp(&mut self, from: Side, packet: &[u8]) -> Vec<u8> {
        self.bench.pass_on(from, Component::Rtcp, rtcp_of(endpoint(from)), packet).1
    }
}

/// A part of an RTCP packet, from its words.
fn part(kind: u8, count: u8, words: &[u32]) -> Vec<u8> {
    let head = [0x80 | count, kind, 0, u8::try_from(words.len()).unwrap()];
    head.into_iter().chain(words.iter().flat_map(|word| word.to_be_bytes())).collect()
}

#[test]
fn ebpf_renumbers_what_follows_an_announcement_and_returns_its_last_packet() {
    let mut call = Call::after_announcement(KernelStats::Packets);
    assert!(call.is_in_kernel());
    let renumbering = call.kernel[1].unwrap().0.renumbering.unwrap();
    assert_eq!((renumbering.to_ssrc, renumbering.sequence), (0xb, 20));
    assert_eq!(call.kernel[0].unwrap().0.renumbering, None, "B has heard only A");
    call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, false));
    call.run(1_000);
    assert!(call.is_in_kernel());
    assert_eq!(tone_ms(&call.heard(Side::A), PCMA, 1_000.0), 800);
}

#[test]
fn with_nftables_the_numbers_are_estimated_and_the_stream_stays_in_userspace() {
    let mut call = Call::new(KernelStats::Counts);
    call.talk(Side::B, PCMA);
    call.process(Side::A, speaking(PCMA));
    call.run(400);
    call.talker(Side::B).loses_every = Some(30);
    call.run(20_000);
    let talker = call.talkers[1].take();
    call.receivers[0].gaps_allowed += 2;
    call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, false));
    call.run(500);
    call.talkers[1] = talker;
    call.run(1_000);
    assert_eq!(tone_ms(&call.heard(Side::A), PCMA, 1_000.0), 400);
    assert_eq!(call.bench.paths()[1], Path::Userspace(UserspaceReason::Renumber));
}

#[test]
fn with_nftables_a_packet_of_the_other_side_shows_the_exact_numbers() {
    let mut call = Call::new(KernelStats::Counts);
    call.talk(Side::B, PCMA);
    call.process(Side::A, speaking(PCMA));
    call.run(5_000);
    call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, false));
    call.run(1_000);
    assert_continuous(&headers(&call.heard(Side::A)), 160);
}

#[test]
fn with_nftables_an_announcement_continues_an_ssrc_that_began_in_the_kernel() {
    let mut call = Call::new(KernelStats::Counts);
    call.talk(Side::B, PCMA);
    call.process(Side::A, speaking(PCMA));
    call.run(1_000);
    call.change_source(0xc);
    call.receivers[0] = Receiver::default();
    call.heard(Side::A);
    call.run(1_000);
    call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, false));
    call.run(1_000);
    assert_continuous(&headers(&call.heard(Side::A)), 160);
}

#[test]
fn another_source_of_the_other_side_is_spliced_in_while_the_kernel_has_the_stream() {
    let mut call = Call::after_announcement(KernelStats::Packets);
    call.heard(Side::A);
    call.change_source(0xc);
    call.run(1_000);
    assert!(call.is_in_kernel());
    let heard = headers(&call.heard(Side::A));
    assert!(heard.len() == 49 && heard[0].marker, "the first packet calls the flow back");
}

#[test]
fn events_under_a_second_ssrc_stay_one_digit() {
    let mut call = Call::talking(speaking(PCMU), speaking(PCMU));
    call.process(Side::A, call.playing(PCMU, "beep", PlayMode::Replace, false));
    call.run(500);
    call.process(Side::A, Processing { dtmf_use: DtmfUse::Report, ..speaking(PCMU) });
    for nth in 1..=5 {
        let header =
            Header { marker: nth == 1, payload_type: 101, sequence: nth, timestamp: 7, ssrc: 9 };
        let flags = if nth > 2 { 0x8a } else { 0x0a };
        call.send(Side::B, &rtp::build(header, &[5, flags, 1, 0xe0]));
        call.run(20);
    }
    assert_eq!(dtmf::events(&call.heard(Side::A), EVENTS), [(5, 480)]);
}

#[test]
fn timestamps_go_on_when_transcoding_changes_their_clock() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(500);
    let before = *headers(&call.heard(Side::A)).last().unwrap();
    call.process(Side::A, transcoding(OPUS, PCMA));
    call.process(Side::B, transcoding(PCMA, OPUS));
    call.talkers[0] = None;
    call.run(200);
    assert_continuous(&[&[before], &headers(&call.heard(Side::A))[..]].concat(), 960);
}

#[test]
fn packets_that_hold_drops_leave_no_gap() {
    let mut call = Call::after_announcement(KernelStats::Packets);
    let active = remote(endpoint(Side::B), Latch::Auto);
    call.bench.signal(Side::B, &Remote { sends: false, ..active });
    call.collect();
    call.run(2_000);
    call.heard(Side::A);
    call.bench.signal(Side::B, &active);
    call.run(1_000);
    assert_eq!(call.heard(Side::A).len(), 50);
}

#[test]
fn audio_that_the_sbc_cannot_read_passes_unchanged_again() {
    let mut call = Call::after_announcement(KernelStats::Packets);
    call.process(Side::A, Processing::default());
    call.receivers[0] = Receiver::default();
    let next = call.talker(Side::B).header;
    call.heard(Side::A);
    call.run(1_000);
    assert_eq!((headers(&call.heard(Side::A))[0], call.checkpoint()), (next, None));
    assert_eq!(call.kernel[1].unwrap().0.renumbering, None);
}

#[test]
fn audio_that_the_sbc_cannot_read_passes_unchanged_after_transcoding() {
    for first in Side::BOTH {
        let mut call = Call::talking(transcoding(PCMA, PCMU), transcoding(PCMU, PCMA));
        call.run(200);
        call.process(first, Processing::default());
        call.process(first.other(), Processing::default());
        call.receivers = Default::default();
        for side in Side::BOTH {
            call.talker(side).header.ssrc += 0x10;
            call.heard(side);
        }
        let sent = Side::BOTH.map(|side| vec![call.talker(side).header]);
        call.run(20);
        assert_eq!(Side::BOTH.map(|side| headers(&call.heard(side.other()))), sent);
    }
}

#[test]
fn a_source_that_keeps_changing_costs_few_commits() {
    let mut call = Call::after_announcement(KernelStats::Packets);
    call.process(Side::B, Processing { dtmf_use: DtmfUse::Report, ..speaking(PCMA) });
    let mut replicated = Vec::new();
    for ssrc in 100..700 {
        call.change_source(ssrc);
        call.run_replicated(100, &mut replicated);
    }
    assert!((20..35).contains(&replicated.len()), "{} in a minute", replicated.len());
    call.run_replicated(5_100, &mut replicated);
    assert_eq!(replicated.pop().unwrap().renumbering, call.checkpoint().unwrap().renumbering);
}

#[test]
fn rfc3550_7_2_reports_name_the_source_that_their_reader_knows() {
    let mut call = Call::after_announcement(KernelStats::Packets);
    call.change_source(0xc);
    call.run(200);
    let heard = call.heard(Side::A);
    let (last, next) = (*headers(&heard).last().unwrap(), call.talker(Side::B).header);
    let packets = u32::try_from(heard.len()).unwrap();
    let name = |ssrc| part(202, 1, &[ssrc, 0x0101_4100]);
    let sent = [part(200, 0, &[0xc, 1, 2, next.timestamp, 7, 8]), name(0xc), part(203, 1, &[0xc])];
    let passed = call.pass_rtcp(Side::B, &sent.concat());
    let report = part(200, 0, &[0xb, 1, 2, last.timestamp + 160, packets, packets * 160]);
    assert_eq!(passed, [report, name(0xb)].concat(), "without the BYE");

    let reports = |ssrc, highest: u16| {
        let block = [0xa, ssrc, 3, u32::from(highest), 4, 5, 6];
        [
            part(201, 1, &block),
            part(207, 0, &[0xa, 0x0600_0002, ssrc, u32::from(highest) * 0x1_0001]),
        ]
    };
    let passed = call.pass_rtcp(Side::A, &reports(0xb, last.sequence).concat());
    assert_eq!(passed, reports(0xc, next.sequence - 1).concat());
}

#[test]
fn rtcp_on_the_port_of_rtp_leaves_the_kernel_in_both_directions() {
    let mut call = Call::after_announcement(KernelStats::Packets);
    for side in Side::BOTH {
        call.bench.signal(side, &Remote { rtcp_mux: true, ..remote(endpoint(side), Latch::Auto) });
    }
    call.run(1_000);
    assert!(call.kernel.iter().all(|flow| flow.unwrap().0.leaves_rtcp));
}

#[test]
fn another_node_renumbers_like_the_first_from_a_checkpoint_of_any_age() {
    let mut call = Call::after_announcement(KernelStats::Packets);
    let checkpoint = call.checkpoint();
    assert!(call.is_reported());
    call.run(60_000);
    assert!(!call.is_reported());
    let before = headers(&call.heard(Side::A));
    let mut next = call.moved(checkpoint);
    next.run(1_000);
    assert!(next.is_in_kernel());
    assert_continuous(&[&before[before.len() - 1..], &headers(&next.heard(Side::A))].concat(), 160);
}

#[test]
fn a_session_that_cannot_read_the_audio_does_not_continue_the_source() {
    let call = Call::after_announcement(KernelStats::Packets);
    let checkpoint = call.checkpoint();
    let mut next = call.moved(checkpoint);
    next.receivers[0] = Receiver::default();
    next.process(Side::A, Processing::default());
    let sent = next.talker(Side::B).header;
    next.run(20);
    assert_eq!((headers(&next.heard(Side::A)), next.checkpoint()), (vec![sent], None));
}

#[test]
fn music_goes_on_after_a_takeover_with_the_same_ssrc_and_higher_numbers() {
    for packet_ms in [10, 20, 30] {
        let mut call = Call::after_announcement(KernelStats::Packets);
        let music = call.playing(PCMA, "scale", PlayMode::Replace, true);
        let music = Processing { packet_ms: Some(packet_ms), ..music };
        call.process(Side::A, music.clone());
        let mut replicated = Vec::new();
        call.run_replicated(30_000, &mut replicated);
        assert!(replicated.len() <= 3, "{replicated:?}");
        let last = *headers(&call.heard(Side::A)).last().unwrap();
        let mut next = call.moved(replicated.pop());
        next.receivers[0] = Receiver::default();
        next.process(Side::A, music);
        let first = headers(&next.heard(Side::A))[0];
        assert_eq!((first.ssrc, first.marker), (last.ssrc, true));
        assert!((1..60).contains(&first.sequence.wrapping_sub(last.sequence)), "{first:?}");
        assert!((1..5_000).contains(&first.timestamp.wrapping_sub(last.timestamp)), "{first:?}");
    }
}

#[test]
fn shorter_packets_of_music_renew_the_checkpoint_without_a_tick() {
    let mut call = Call::new(KernelStats::Packets);
    let music = call.playing(PCMA, "scale", PlayMode::Replace, true);
    call.process(Side::A, music.clone());
    assert!(call.is_reported());
    call.process(Side::A, Processing { packet_ms: Some(10), ..music });
    for _ in 0..22 {
        call.bench.now += STEP;
        call.bench.engine.pace(call.bench.now);
    }
    call.bench.outputs();
    assert!(call.is_reported());
}

#[test]
fn a_checkpoint_is_renewed_before_silence_takes_its_estimate_too_far() {
    let mut call = Call::new(KernelStats::Packets);
    call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, false));
    let mut replicated = Vec::new();
    call.run_replicated(700_000, &mut replicated);
    assert!(replicated.len() < 20);
    let last = *headers(&call.heard(Side::A)).last().unwrap();
    let mut next = call.moved(replicated.pop());
    next.receivers[0] = Receiver::default();
    next.process(Side::A, next.playing(PCMA, "beep", PlayMode::Replace, false));
    let first = headers(&next.heard(Side::A))[0];
    assert!(first.ssrc == last.ssrc && first.sequence.wrapping_sub(last.sequence) < 3_000);
}

#[test]
fn a_transfer_continues_the_source_with_the_audio_of_its_target() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(500);
    call.process(Side::A, call.playing(PCMA, "scale", PlayMode::Replace, true));
    call.run(500);
    call.change_source(0xc);
    let checkpoint = call.checkpoint();
    let mut next = call.moved(checkpoint);
    // The former session may send one more packet before it closes.
    next.receivers[0].gaps_allowed += 1;
    next.run(1_000);
    assert!(next.is_in_kernel());
    assert_eq!(tone_ms(&next.heard(Side::A), PCMA, 700.0), 1_000);
}

#[test]
fn a_transfer_within_the_relay_leaves_no_gap_after_the_music() {
    let mut call = Call::new(KernelStats::Packets);
    call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, true));
    call.run(1_000);
    let checkpoint = call.checkpoint();
    // The session plays on until its thread has the command to end it.
    call.run(40);
    let last = *headers(&call.heard(Side::A)).last().unwrap();
    let id = call.bench.id();
    call.bench.command(Command::Close { id });
    let mut next = Call::new(KernelStats::Packets);
    next.bench.engine.ended_sources = std::mem::take(&mut call.bench.engine.ended_sources);
    let mut next = call.moved_to(next, checkpoint);
    next.talk(Side::B, PCMA);
    next.process(Side::A, speaking(PCMA));
    next.run(100);
    let first = headers(&next.heard(Side::A))[0];
    assert_eq!((first.ssrc, first.sequence), (last.ssrc, last.sequence.wrapping_add(1)));
}
