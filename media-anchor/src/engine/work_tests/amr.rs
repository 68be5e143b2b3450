//! AMR in a call: its formats, the modes that its receiver asks for, and the pauses of its sender.

use media_types::{AmrBand, AmrFormat, Play, PlayMode};

use super::transcode::assert_carries_tones;
use super::*;

const fn amr(format: AmrFormat) -> AudioFormat {
    AudioFormat { payload_type: 97, codec: AudioCodec::Amr(format) }
}

const ALIGNED: AudioFormat = amr(AmrFormat::new(AmrBand::Narrow).octet_aligned());
const WIDE: AudioFormat = amr(AmrFormat::new(AmrBand::Wide));
/// An octet-aligned payload with one frame of comfort noise.
const NOISE: [u8; 7] = [0xf0, 0x44, 0x26, 0xc7, 0x83, 0x68, 0x1e];

fn has_libraries() -> bool {
    media_dsp::load_amr();
    let is_installed = AmrBand::BOTH.into_iter().all(AmrBand::is_installed);
    if !is_installed {
        sbc_skip::skip("AMR", "its libraries are not installed: tests/scripts/deps.sh does it");
    }
    is_installed
}

/// The types of the first frames of octet-aligned packets.
fn frame_types(packets: &[Vec<u8>]) -> Vec<u8> {
    packets.iter().map(|packet| (Header::split(packet).unwrap().1[1] >> 3) & 0x0f).collect()
}

#[test]
fn both_bands_carry_a_tone_to_and_from_each_kind_of_codec() {
    if !has_libraries() {
        return;
    }
    for (a, b) in [(ALIGNED, PCMA), (WIDE, PCMU), (WIDE, G722), (ALIGNED, OPUS), (WIDE, ALIGNED)] {
        assert_carries_tones(a, b);
    }
}

#[test]
fn rfc4867_4_3_1_the_receiver_gets_the_mode_that_it_asks_for() {
    if !has_libraries() {
        return;
    }
    let mut call = Call::talking(transcoding(ALIGNED, PCMA), transcoding(PCMA, ALIGNED));
    call.run(100);
    assert_eq!(frame_types(&call.heard(Side::A)), [7; 5]);
    let mut talker = call.talkers[0].take().unwrap();
    for _ in 0..15 {
        let mut packet = talker.packet().unwrap();
        packet[12] = 2 << 4;
        call.send(Side::A, &packet);
        call.run(20);
    }
    let mut types = frame_types(&call.heard(Side::A));
    types.dedup();
    assert!(types.ends_with(&[6, 5, 4, 3, 2]), "{types:?}");
    call.talkers[0] = Some(talker);
    call.run(300);
    assert_eq!(frame_types(&call.heard(Side::A)).last(), Some(&7));
}

#[test]
fn a_pause_of_the_sender_is_filled_with_noise_whenever_its_packets_come() {
    if !has_libraries() {
        return;
    }
    for late_ms in [0, 10, 20, 30, 50] {
        let mut call = Call::talking(transcoding(ALIGNED, PCMA), transcoding(PCMA, ALIGNED));
        call.run(200);
        let mut talker = call.talkers[0].take().unwrap();
        // Two descriptions of the noise 160 ms apart; the speech is due 60 ms after the second.
        for frames in [8, 3] {
            call.send(Side::A, &rtp::build(talker.advance(), &NOISE));
            talker.header.timestamp += (frames - 1) * 160;
            call.run(u64::from(frames) * 20);
        }
        call.run(late_ms);
        call.talkers[0] = Some(talker);
        call.run(400);
        let heard = call.heard(Side::B);
        assert_eq!(heard.len(), 10 + 11 + 20, "{late_ms} ms late");
        assert_continuous(&headers(&heard[11..]), 160);
        assert!(tone_ms(&heard[21..], PCMA, 440.0) >= 240, "{late_ms} ms late");
    }
}

#[test]
fn speech_in_packets_of_several_frames_continues_the_noise_of_a_pause() {
    if !has_libraries() {
        return;
    }
    for (pause_frames, frames) in [(1, 4), (3, 4), (7, 4), (2, 2), (5, 3)] {
        let mut call = Call::talking(transcoding(ALIGNED, PCMA), transcoding(PCMA, ALIGNED));
        call.run(200);
        let mut talker = call.talkers[0].take().unwrap();
        call.send(Side::A, &rtp::build(talker.advance(), &NOISE));
        talker.header.timestamp += (pause_frames - 1) * 160;
        call.run(u64::from(pause_frames + frames - 1) * 20 + 10);
        let header = talker.header;
        let singles: Vec<Vec<u8>> = (0..frames).map(|_| talker.packet().unwrap()).collect();
        // RFC 4867 §4.4.2: each entry of the table but the last has the bit F.
        let mut payload = vec![0xf0];
        payload.extend(singles[1..].iter().map(|packet| packet[13] | 0x80));
        payload.push(singles[0][13]);
        payload.extend(singles.iter().flat_map(|packet| &packet[14..]));
        call.send(Side::A, &rtp::build(header, &payload));
        // The relay's own numbers begin with the first frame of noise.
        let heard = call.heard(Side::B).split_off(11);
        let mut next = headers(&heard)[0].timestamp;
        for (header, samples) in heard.iter().map(|packet| Header::split(packet).unwrap()) {
            assert_eq!(header.timestamp, next, "{frames} frames after {pause_frames}");
            next += u32::try_from(samples.len()).unwrap();
        }
        assert_eq!(next - headers(&heard)[0].timestamp, (pause_frames + frames - 1) * 160);
    }
}

#[test]
fn the_noise_ends_if_the_sender_is_gone() {
    if !has_libraries() {
        return;
    }
    let mut call = Call::talking(transcoding(ALIGNED, PCMA), transcoding(PCMA, ALIGNED));
    call.run(200);
    let header = call.talkers[0].take().unwrap().advance();
    call.send(Side::A, &rtp::build(header, &NOISE));
    call.run(1_000);
    assert_eq!(call.heard(Side::B).len(), 10 + 8);
}

#[test]
fn a_prompt_has_whole_frames_whatever_packet_time_is_asked_for() {
    if !has_libraries() {
        return;
    }
    let mut call = Call::new(KernelStats::Packets);
    let began_ms = call.unix_ms();
    let play =
        Some(Play { sound: "beep".into(), began_ms, repeat: false, mode: PlayMode::Replace });
    call.process(Side::A, Processing { play, packet_ms: Some(30), ..speaking(WIDE) });
    call.run(1_000);
    let heard = call.heard(Side::A);
    assert_eq!(heard.len(), 20);
    assert_continuous(&headers(&heard), 320);
    assert!(tone_ms(&heard, WIDE, 1_000.0) >= 300);
}
