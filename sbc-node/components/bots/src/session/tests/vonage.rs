//! A session in Vonage's protocol.

use media_dsp::{Decoder, Encoder, Rate};
use media_types::AudioCodec::G722;
use sbc_bot_types::BotProtocol;

use super::*;

fn up(headers: &str, rate_hz: u32) -> World {
    let mut setup = setup(None);
    setup.settings.protocol = BotProtocol::Vonage;
    setup.settings.sample_rate_hz = rate_hz;
    let invite = request("INVITE", (NUMBER, ""), 1, headers, &OFFER.replace("AVP 0 ", "AVP 9 "));
    let mut world = World::invited(setup, &invite);
    world.accepts();
    world.core("ACK", 1, "");
    world
}

/// 200 ms of 6 kHz, which no narrow-band codec carries.
fn high_tone() -> Vec<i16> {
    [0, 5_657, -8_000, 5_657, 0, -5_657, 8_000, -5_657].repeat(400)
}

/// Whether the end of the audio has the period and the level of that tone.
fn is_high_tone(samples: &[i16]) -> bool {
    let end = &samples[2_400..3_200];
    let is_opposite = |run: &[i16]| (i32::from(run[0]) + i32::from(run[4])).abs() < 2_500;
    end.windows(5).all(is_opposite) && end.iter().any(|sample| *sample > 6_000)
}

#[test]
fn audio_above_4_khz_passes_in_both_directions() {
    let mut w = up("", 16_000);
    let bytes = high_tone().repeat(5).into_iter().flat_map(i16::to_le_bytes).collect();
    w.link(LinkEvent::Data(Data::Binary(bytes)));
    let mut encoder = Encoder::new(G722, Rate::Wide);
    for (sequence, frame) in (0..).zip(high_tone().chunks(320)) {
        let mut payload = Vec::new();
        encoder.encode(frame, &mut payload);
        w.caller(9, sequence, u32::from(sequence) * 160, &payload);
        w.frames(1);
    }
    let (mut decoder, mut played) = (Decoder::new(G722, Rate::Wide), Vec::new());
    for (header, payload) in &w.packets {
        assert_eq!((header.payload_type, header.timestamp), (9, u32::from(header.sequence) * 160));
        decoder.decode(payload, &mut played).expect("G.722");
    }
    assert!(is_high_tone(&played));

    w.frames(10);
    assert!(w.binaries.iter().all(|frame| frame.len() == 640));
    let heard = w.binaries.concat();
    assert!(is_high_tone(&Vec::from_iter(
        heard.as_chunks().0.iter().copied().map(i16::from_le_bytes)
    )));
    assert_eq!(w.binaries.last(), Some(&vec![0; 640]));
}

#[test]
fn each_message_has_vonages_form_and_no_header_replaces_a_key() {
    let mut w = up("X-Case: 17\r\nevent: x\r\ncallSid: x\r\n", 16_000);
    w.frames(10);
    for (sequence, report) in (0..).zip([[5, 10, 0, 160], [5, 138, 3, 32], [5, 138, 3, 32]]) {
        w.caller(101, sequence, 800, &report);
        w.frames(1);
    }
    w.link(LinkEvent::Data(Data::Binary(vec![1; 64_000])));
    w.link(LinkEvent::Data(Data::Binary(vec![1; 641])));
    w.bot(&json!({ "action": "notify", "payload": { "turn": 7 } }));
    w.bot(&json!({ "action": "clear" }));
    w.bot(&json!({ "action": "transfer", "to": "100" }));
    w.responds("REFER", 404);
    w.frames(1);
    w.core("BYE", 2, "");
    let connected = json!({
        "event": "websocket:connected", "content-type": "audio/l16;rate=16000", "callSid": "c0ffee",
        "accountSid": "assistant", "from_number": "+4940100", "to_number": "+4930200", "X-Case": "17",
    });
    let messages = [
        connected,
        json!({ "event": "websocket:dtmf", "digit": "5", "duration": 100 }),
        json!({ "event": "websocket:cleared" }),
        json!({ "event": "websocket:notify", "payload": { "turn": 7 } }),
        json!({ "event": "websocket:transfer", "status": 404 }),
    ];
    assert_eq!(w.texts, messages);
    let mistake = w.reports.last().and_then(|report| report.mistake);
    assert_eq!(mistake, Some("its audio ends within a sample of 16 bits"));
}

/// The times that the sign changes.
fn crossings(samples: &[i16]) -> usize {
    samples.windows(2).filter(|pair| (pair[0] < 0) != (pair[1] < 0)).count()
}

#[test]
fn a_tone_keeps_its_pitch_and_its_duration_at_each_rate_and_a_new_connection_is_marked() {
    for rate_hz in [8_000, 24_000] {
        // One second of 1 kHz, at a rate.
        let tone = |hz: usize| {
            [vec![6_000_i16; hz / 2_000], vec![-6_000; hz / 2_000]].concat().repeat(1_000)
        };
        let mut w = up("", rate_hz);
        assert_eq!(w.texts[0]["content-type"], format!("audio/l16;rate={rate_hz}"));
        let said = tone(rate_hz as usize).into_iter().flat_map(i16::to_le_bytes).collect();
        w.link(LinkEvent::Data(Data::Binary(said)));
        let mut encoder = Encoder::new(G722, Rate::Wide);
        for (sequence, frame) in (0..).zip(tone(16_000).chunks(320)) {
            let mut payload = Vec::new();
            encoder.encode(frame, &mut payload);
            w.caller(9, sequence, u32::from(sequence) * 160, &payload);
            w.frames(1);
        }
        let (mut decoder, mut played) = (Decoder::new(G722, Rate::Wide), Vec::new());
        for (_, payload) in &w.packets {
            decoder.decode(payload, &mut played).expect("G.722");
        }
        let heard = w.binaries.concat();
        let heard = Vec::from_iter(heard.as_chunks().0.iter().copied().map(i16::from_le_bytes));
        assert_eq!((played.len(), heard.len(), w.binaries.len()), (16_000, rate_hz as usize, 50));
        for samples in [played, heard] {
            assert!(crossings(&samples[samples.len() / 2..]).abs_diff(1_000) <= 2, "{rate_hz}");
        }

        w.link(LinkEvent::Lost(Loss::Broken));
        w.link(LinkEvent::Opened);
        assert_eq!(w.texts[1]["reconnect_attempt"], 1);
    }
}
