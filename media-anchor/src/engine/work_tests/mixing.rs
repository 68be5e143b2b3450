//! The voice of a third party in the audio of one side, and the voices of the sides for that party.

use media_types::{Mixing, VoiceId};

use super::*;

const THIRD: VoiceId = VoiceId { group: 7, speaker: 2 };
const CALLER: VoiceId = VoiceId { group: 7, speaker: 0 };
const THIRD_HZ: f64 = 1_100.0;

fn with_mixing(format: AudioFormat, speaks_as: Option<VoiceId>, hears: &[VoiceId]) -> Processing {
    let mixing = Mixing { speaks_as, hears: hears.iter().copied().collect(), is_recorded: false };
    Processing { mixing: Some(Box::new(mixing)), ..speaking(format) }
}

impl Call {
    /// Runs while a third party of another session speaks A-law.
    fn run_with_third_party(&mut self, third: &mut Talker, ms: u64) {
        let voice = self.bench.engine.services.voices.voice(THIRD);
        for _ in 0..ms / 20 {
            let packet = third.packet().unwrap();
            let (header, payload) = Header::split(&packet).unwrap();
            voice.speak(PCMA.codec, header, payload);
            self.run(20);
        }
    }
}

/// The milliseconds in which a tone has at least a quarter of the power.
fn audible_ms(packets: &[Vec<u8>], format: AudioFormat, hz: f64) -> usize {
    20 * shares(&decoded(packets, format), hz).into_iter().filter(|share| *share > 0.25).count()
}

#[test]
fn only_the_side_that_listens_hears_the_third_party_and_only_while_it_listens() {
    for format in [PCMA, OPUS] {
        let mut call = Call::talking(speaking(format), speaking(format));
        let mut third = Talker::new(PCMA, 99, THIRD_HZ);
        call.run_with_third_party(&mut third, 1_000);
        let mut all = call.heard(Side::B);
        assert_eq!(audible_ms(&all, format, THIRD_HZ), 0);

        call.process(Side::B, with_mixing(format, None, &[THIRD]));
        call.run_with_third_party(&mut third, 1_000);
        assert!(call.stays(UserspaceReason::Mix));
        let mixed = call.heard(Side::B);
        for hz in [440.0, THIRD_HZ] {
            assert!(audible_ms(&mixed, format, hz) >= 860, "{hz} Hz in {format:?}");
        }
        assert_eq!(audible_ms(&call.heard(Side::A), format, THIRD_HZ), 0);

        call.process(Side::B, speaking(format));
        call.run_with_third_party(&mut third, 1_000);
        let after = call.heard(Side::B);
        assert_eq!(audible_ms(&after, format, THIRD_HZ), 0);
        assert!(tone_ms(&after, format, 440.0) >= 900);
        assert!(call.is_in_kernel());

        // The endpoint sees one source without a gap in its numbers.
        all.extend(mixed.into_iter().chain(after));
        for pair in headers(&all).windows(2) {
            assert_eq!(pair[1].ssrc, pair[0].ssrc);
            assert_eq!(pair[1].sequence, pair[0].sequence.wrapping_add(1));
        }
    }
}

#[test]
fn a_listener_gets_no_packet_from_before_it_began_to_listen() {
    let mut call = Call::talking(with_mixing(PCMA, Some(CALLER), &[]), speaking(PCMA));
    call.run(400);
    let listener = call.bench.engine.services.voices.listen(CALLER);
    assert_eq!(listener.take().count(), 0);
    call.run(200);
    assert_eq!(listener.take().count(), 10);
    call.process(Side::A, speaking(PCMA));
    call.run(200);
    assert_eq!(listener.take().count(), 0);
}
