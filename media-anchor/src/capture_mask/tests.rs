//! Tests of the payloads that a capture stores.

use std::f64::consts::TAU;
use std::sync::Arc;

use media_crypto::srtp::Sender;
use media_crypto::{MasterKey, Suite};
use media_dsp::{Encoder, Rate};
use media_types::{CaptureSettings, CapturedStream};
use proptest::prelude::*;

use super::*;

fn settings(content: CaptureContent) -> CaptureSettings {
    CaptureSettings { content, is_paused: false, streams: vec![CapturedStream::default()] }
}

fn received(settings: &CaptureSettings, data: Vec<u8>) -> CapturedPacket {
    CapturedPacket {
        settings: Arc::new(settings.clone()),
        stream: 0,
        kind: StreamKind::Audio,
        side: Side::A,
        direction: PacketDirection::Received { at: Instant::now(), dropped: None },
        local: ([192, 0, 2, 1], 10_000).into(),
        remote: ([198, 51, 100, 1], 4_000).into(),
        data,
        is_encrypted: false,
        is_unexpected: false,
    }
}

fn packet(payload_type: u8, sequence: u16, payload: &[u8]) -> Vec<u8> {
    let timestamp = u32::from(sequence) * 160;
    Header { marker: false, payload_type, sequence, timestamp, ssrc: 7 }.packet(payload, 0)
}

/// 20 ms of A-law with the sum of sine waves.
fn tones(sequence: u16, hertz: &[f64]) -> Vec<u8> {
    #[expect(clippy::cast_possible_truncation, reason = "two waves of this level fit")]
    let sample = |n: u32| {
        let seconds = f64::from(u32::from(sequence) * 160 + n) / 8_000.0;
        hertz.iter().map(|hz| 6_000.0 * (TAU * hz * seconds).sin()).sum::<f64>() as i16
    };
    let samples: Vec<i16> = (0..160).map(sample).collect();
    let mut payload = Vec::new();
    Encoder::new(AudioCodec::Pcma, Rate::Narrow).encode(&samples, &mut payload);
    packet(8, sequence, &payload)
}

fn masked(packets: impl IntoIterator<Item = CapturedPacket>) -> Vec<MaskedPacket> {
    let mut mask = CaptureMask::default();
    packets.into_iter().for_each(|packet| mask.push(Instant::now(), packet));
    mask.take(None)
}

fn stored(packet: CapturedPacket) -> (Vec<u8>, Option<Removal>) {
    let masked = masked([packet]).remove(0);
    (masked.data, masked.removal)
}

#[test]
fn audio_stays_only_if_it_was_asked_for_expected_and_not_paused() {
    let (audio, speech) = (settings(CaptureContent::Audio), tones(1, &[440.0]));
    let header = speech[..12].to_vec();
    let of = |settings| received(settings, speech.clone());
    assert_eq!(stored(of(&audio)), (speech.clone(), None));
    let headers = settings(CaptureContent::Headers);
    assert_eq!(stored(of(&headers)), (header.clone(), None));
    let paused = CaptureSettings { is_paused: true, ..audio.clone() };
    assert_eq!(stored(of(&paused)), (header.clone(), Some(Removal::Paused)));
    let direction = PacketDirection::Received { at: Instant::now(), dropped: Some("source") };
    for packet in [
        CapturedPacket { direction, ..of(&audio) },
        CapturedPacket { is_unexpected: true, ..of(&audio) },
        CapturedPacket { kind: StreamKind::Video, ..of(&audio) },
        CapturedPacket { kind: StreamKind::Application, ..of(&audio) },
    ] {
        assert_eq!(stored(packet), (header.clone(), None));
    }
}

#[test]
fn rfc4733_2_3_an_event_keeps_its_flags_and_duration_and_loses_its_digit() {
    for content in [CaptureContent::Headers, CaptureContent::Audio] {
        for payload_type in [101, 8] {
            let event = packet(payload_type, 1, &[5, 0x8a, 3, 32]);
            let hidden = packet(payload_type, 1, &[HIDDEN_EVENT, 0x8a, 3, 32]);
            assert_eq!(stored(received(&settings(content), event)), (hidden, None));
        }
    }
    // RFC 4733 §2.5.1.5 and RFC 2198 put several events into one packet.
    let several = packet(101, 1, &[5, 0x8a, 3, 32, 6, 0x8a, 3, 32]);
    let audio = settings(CaptureContent::Audio);
    let expected = (several[..12].to_vec(), Some(Removal::UnknownCodec));
    assert_eq!(stored(received(&audio, several)), expected);
}

#[test]
fn a_tone_is_removed_with_a_margin_and_the_audio_around_it_stays() {
    let audio = settings(CaptureContent::Audio);
    let hertz = |n| if (10..14).contains(&n) { &[770.0, 1_336.0][..] } else { &[440.0] };
    let all = masked((0..25).map(|n| received(&audio, tones(n, hertz(n)))));
    assert_eq!(all.len(), 25);
    for packet in all {
        let sequence = Header::split(&packet.data).unwrap().0.sequence;
        match sequence {
            8..16 => assert_eq!((packet.data.len(), packet.removal), (12, Some(Removal::Dtmf))),
            0..8 | 17.. => assert_eq!(packet.data, tones(sequence, &[440.0])),
            // The last window of the detector reaches into the packet after the tone.
            16 => {}
        }
    }
}

#[test]
fn srtp_that_passes_unchanged_is_decrypted_only_with_its_sdes_key() {
    let suite = Suite::AesCm128HmacSha1_80;
    let key = |n| MasterKey::generate(suite, |bytes| bytes.fill(n));
    let keys = SrtpKeys { ours: key(1), theirs: key(2), mki_len: 0, has_plain_rtcp: false };
    let speech = tones(1, &[440.0]);
    let mut sealed = speech.clone();
    sealed.resize(speech.len() + 10, 0);
    Sender::new(&keys.theirs).protect_rtp(&mut sealed, speech.len()).unwrap();
    let mut audio = settings(CaptureContent::Audio);
    audio.streams[0].is_end_to_end = true;
    let expected = (speech[..12].to_vec(), Some(Removal::Encrypted));
    assert_eq!(stored(received(&audio, sealed.clone())), expected);
    audio.streams[0].keys[0] = Some(keys);
    let relayed = CapturedPacket {
        side: Side::B,
        direction: PacketDirection::Sent,
        ..received(&audio, sealed.clone())
    };
    assert_eq!(stored(relayed), (speech.clone(), None));
    assert_eq!(stored(received(&audio, sealed)), (speech, None));
}

#[test]
fn the_image_of_a_fax_counts_as_audio() {
    let udptl = vec![0, 7, 5, 0xc0, 1, 2, 3, 4, 0, 0];
    let of = |content| CapturedPacket {
        kind: StreamKind::Image,
        ..received(&settings(content), udptl.clone())
    };
    assert_eq!(stored(of(CaptureContent::Audio)).0, udptl);
    assert_eq!(stored(of(CaptureContent::Headers)).0, udptl[..4]);
}

proptest! {
    #[test]
    fn any_datagram_is_stored_once_and_a_capture_of_headers_stores_only_its_header(
        first in prop::sample::select(vec![0_u8, 22, 0x80, 0x90, 0xa0, 0xbf]),
        rest in prop::collection::vec(any::<u8>(), 0..200),
        is_end_to_end: bool,
    ) {
        for content in [CaptureContent::Headers, CaptureContent::Audio] {
            let mut settings = settings(content);
            settings.streams[0].is_end_to_end = is_end_to_end;
            let all = masked([received(&settings, [&[first], &rest[..]].concat())]);
            prop_assert_eq!((all.len(), all[0].len), (1, rest.len() + 1));
            let is_header = all[0].data.len() == all[0].header_len;
            prop_assert!(is_header || content == CaptureContent::Audio);
        }
    }
}
