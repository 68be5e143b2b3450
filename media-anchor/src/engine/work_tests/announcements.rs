//! Announcements, ringback tones and music on hold.

use media_crypto::srtp::Receiver;
use media_crypto::{MasterKey, Suite};
use media_types::{Play, PlayMode, SrtpKeys};

use super::*;

impl Call {
    /// The processing of an endpoint that hears a prompt from now on.
    pub(super) fn playing(
        &self,
        format: AudioFormat,
        sound: &str,
        mode: PlayMode,
        repeat: bool,
    ) -> Processing {
        let play = Play { sound: sound.into(), began_ms: self.unix_ms(), repeat, mode };
        Processing { play: Some(play), ..speaking(format) }
    }

    pub(super) fn played(&mut self) -> Vec<(Side, u64)> {
        self.events(|event| match event {
            Event::Played { side, began_ms, .. } => Some((*side, *began_ms)),
            _ => None,
        })
    }
}

#[test]
fn an_announcement_needs_no_other_side_and_reports_its_end_once() {
    for format in [PCMU, PCMA, G722, G729, OPUS] {
        let mut call = Call::unsignalled(KernelStats::Packets);
        call.bench.command(Command::Open { id: call.bench.id(), shard: 3, timeout: None });
        call.bench.bind_by(Side::A, tests::local(Side::A), 10);
        call.bench.signal(Side::A, &remote(endpoint(Side::A), Latch::Auto));
        let processing = call.playing(format, "beep", PlayMode::Replace, false);
        call.process(Side::A, processing.clone());
        call.run(390);
        assert_eq!((call.played(), call.services.totals().players), (vec![], 1));
        call.run(10);
        assert_eq!((call.played(), call.services.totals().players), (vec![(Side::A, UNIX_MS)], 0));
        call.process(Side::A, Processing { max_packet_ms: Some(60), ..processing });
        call.run(500);
        assert_eq!(call.played(), [], "the same sound does not begin again");
        let heard = call.heard(Side::A);
        let headers = headers(&heard);
        assert_eq!(headers.len(), 20);
        assert_continuous(&headers, format.codec.clock_hz() / 50);
        assert!(headers[0].marker && !headers[1..].iter().any(|header| header.marker));
        assert!(tone_ms(&heard, format, 1_000.0) >= 320, "{format:?}");
        assert_eq!(call.bench.engine.deadline(), None);
    }
}

#[test]
fn a_prompt_replaces_the_other_side_and_the_stream_returns_to_the_kernel() {
    let mut call = Call::talking(speaking(PCMA), speaking(PCMA));
    call.run(500);
    assert!(call.is_in_kernel());
    let before = headers(&call.heard(Side::A));
    call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, false));
    call.run(390);
    assert!(call.stays(UserspaceReason::Play));
    let during = call.heard(Side::A);
    assert_eq!((during.len(), tone_ms(&during, PCMA, 1_000.0)), (20, 400));
    call.run(610);
    assert!(call.is_in_kernel());
    let after = headers(&call.heard(Side::A));
    assert_continuous(&after, 160);
    assert!(after[0].marker && after[0].ssrc == before[0].ssrc);
    assert_continuous(&[before, headers(&during), after].concat(), 160);
    assert_eq!(tone_ms(&call.heard(Side::B), PCMA, 440.0), 1_500, "the other side hears no sound");
}

#[test]
fn music_fills_the_silence_of_the_other_side() {
    let mut call = Call::talking(speaking(PCMU), speaking(PCMU));
    call.talker(Side::B).hz.clear();
    call.process(Side::A, call.playing(PCMU, "beep", PlayMode::Fill, true));
    call.run(990);
    let heard = call.heard(Side::A);
    assert_eq!((heard.len(), tone_ms(&heard, PCMU, 1_000.0)), (50, 1_000));
    call.run(10);
    call.heard(Side::A);
    call.talker(Side::B).hz.push(700.0);
    call.run(500);
    let heard = call.heard(Side::A);
    assert_eq!((heard.len(), tone_ms(&heard, PCMU, 700.0)), (25, 500));
    call.talkers[1] = None;
    call.run(900);
    assert_eq!(call.heard(Side::A).len(), 0, "a pause in speech");
    call.run(600);
    let heard = call.heard(Side::A);
    assert!(headers(&heard)[0].marker && tone_ms(&heard, PCMU, 1_000.0) >= 500);
    assert_eq!(call.played(), []);
}

#[test]
fn ringback_outlasts_silence_and_a_click_and_ends_for_good_with_audio() {
    let mut call = Call::new(KernelStats::Packets);
    call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Until, true));
    call.talk(Side::B, PCMA);
    call.talker(Side::B).hz.clear();
    call.run(1_000);
    assert!(tone_ms(&call.heard(Side::A), PCMA, 1_000.0) >= 1_000);
    call.talker(Side::B).hz.push(700.0);
    call.run(60);
    call.talker(Side::B).hz.clear();
    call.run(1_940);
    assert!(tone_ms(&call.heard(Side::A), PCMA, 1_000.0) >= 900);
    call.talker(Side::B).hz.push(700.0);
    call.run(300);
    call.talkers[1] = None;
    call.run(2_000);
    let heard = call.heard(Side::A);
    assert_eq!((heard.len(), tone_ms(&heard, PCMA, 700.0)), (15, 300));
    assert_eq!((call.played(), call.services.totals().players), (vec![(Side::A, UNIX_MS)], 0));
}

#[test]
fn another_node_goes_on_at_the_position_that_the_clock_gives() {
    let mut call = Call::new(KernelStats::Packets);
    let music = call.playing(PCMA, "scale", PlayMode::Replace, true);
    let announcement = call.playing(PCMA, "scale", PlayMode::Replace, false);
    call.run(3_600);
    call.process(Side::A, music);
    call.process(Side::B, announcement);
    assert_eq!(call.played(), [(Side::B, UNIX_MS)], "it is over");
    call.run(590);
    let heard = call.heard(Side::A);
    assert_eq!(tone_ms(&heard[..20], PCMA, 1_500.0), 400);
    assert_eq!(tone_ms(&heard[20..], PCMA, 500.0), 200);
}

#[test]
fn a_prompt_that_cannot_be_played_is_over_at_once() {
    let mut call = Call::new(KernelStats::Packets);
    call.process(Side::A, call.playing(PCMA, "missing", PlayMode::Replace, true));
    let mut without_codec = call.playing(PCMA, "beep", PlayMode::Replace, true);
    without_codec.formats.clear();
    call.process(Side::B, without_codec);
    assert_eq!(call.played(), [(Side::A, UNIX_MS), (Side::B, UNIX_MS)]);
    assert_eq!(call.services.totals().players, 0);
}

#[test]
fn a_delayed_thread_sends_no_burst_and_a_closed_call_nothing() {
    let mut call = Call::new(KernelStats::Packets);
    call.process(Side::A, call.playing(PCMA, "scale", PlayMode::Replace, true));
    call.heard(Side::A);
    call.bench.now += Duration::from_secs(2);
    call.run(10);
    assert_eq!(call.heard(Side::A).len(), 6);
    call.bench.command(Command::Close { id: call.bench.id() });
    call.run(100);
    assert_eq!((call.heard(Side::A).len(), call.services.totals().players), (0, 0));
}

#[test]
fn a_prompt_is_encrypted_for_its_endpoint_and_waits_for_it_to_receive() {
    let key = |n| MasterKey::generate(Suite::AeadAes256Gcm, |bytes| bytes.fill(n));
    let keys = SrtpKeys { ours: key(1), theirs: key(2), mki_len: 0, has_plain_rtcp: false };
    let mut receiver = Receiver::new(&keys.ours, 0);
    let mut call = Call::new(KernelStats::Packets);
    let protection = Protection { keys: Keys::Sdes(keys), ..Protection::default() };
    let protect = Box::new(Protect { protection, taken: false, offset: 0 });
    call.bench.command(Command::Protect { id: call.bench.id(), stream: 0, side: Side::A, protect });
    let receiving = remote(endpoint(Side::A), Latch::Auto);
    call.bench.signal(Side::A, &Remote { receives: false, ..receiving });
    call.process(Side::A, call.playing(PCMA, "beep", PlayMode::Replace, false));
    call.run(190);
    assert_eq!(call.heard(Side::A).len(), 0);
    call.bench.signal(Side::A, &receiving);
    call.run(500);
    let mut heard = call.heard(Side::A);
    for packet in &mut heard {
        let len = receiver.unprotect_rtp(packet).unwrap();
        packet.truncate(len);
    }
    assert_eq!(tone_ms(&heard, PCMA, 1_000.0), 200);
}
