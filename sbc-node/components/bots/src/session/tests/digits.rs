//! DTMF in each form, and the pauses between a bot's digits.

use std::f64::consts::TAU;

use media_dsp::{Encoder, Rate};
use media_types::AudioCodec;

use super::*;

/// A caller that sends a packet in each frame.
struct Caller {
    world: World,
    packets: u16,
    requests: u32,
}

impl Caller {
    fn sends(&mut self, payload_type: u8, began: u16, payload: &[u8]) {
        self.world.caller(payload_type, self.packets, u32::from(began) * 160, payload);
        self.packets += 1;
        self.world.frames(1);
    }

    fn pauses(&mut self) {
        (0..5).for_each(|_| self.sends(0, self.packets, &[SILENCE; 160]));
    }

    /// Presses 5 once.
    fn presses(&mut self, form: char) {
        match form {
            'e' => {
                let began = self.packets;
                self.sends(101, began, &[5, 10, 0, 160]);
                self.sends(101, began, &[5, 138, 1, 64]);
            }
            't' => {
                let wave = |hz: f64, n: u32| 6_000.0 * (TAU * hz * f64::from(n) / 8_000.0).sin();
                #[expect(clippy::cast_possible_truncation, reason = "the sum is below 12,000")]
                let tone =
                    Vec::from_iter((0..640).map(|n| (wave(770.0, n) + wave(1_336.0, n)) as i16));
                for frame in tone.chunks(160) {
                    let mut payload = Vec::new();
                    Encoder::new(AudioCodec::Pcmu, Rate::Narrow).encode(frame, &mut payload);
                    self.sends(0, self.packets, &payload);
                }
            }
            _ => {
                self.requests += 1;
                let kind = "Content-Type: application/dtmf-relay\r\n";
                let info = request("INFO", (NUMBER, ";tag=7"), self.requests, kind, "Signal=5\r\n");
                // The second one is a retransmission.
                (0..2).for_each(|_| self.world.handle(Input::Sip(Box::new(info.clone()))));
            }
        }
    }
}

#[test]
fn a_digit_arrives_once_in_any_forms_and_their_order_also_when_it_is_repeated() {
    for forms in ["e", "t", "i", "ei", "ie", "te", "et", "ti", "it", "tei"] {
        let mut caller = Caller { world: World::up(None), packets: 0, requests: 1 };
        caller.pauses();
        for _ in 0..3 {
            forms.chars().for_each(|form| caller.presses(form));
            caller.pauses();
        }
        let five = json!({ "track": "inbound_track", "digit": "5" });
        assert_eq!(caller.world.events("dtmf"), [&five; 3], "{forms}");
    }
}

#[test]
fn w_is_half_a_second_between_digits_and_its_capital_a_whole_one() {
    let mut w = World::up(None);
    w.bot(&json!({ "event": "keys", "keys": "12w3W4" }));
    w.frames(150);
    let starts = w.packets.iter().filter(|(header, _)| header.marker && header.payload_type == 101);
    let starts = Vec::from_iter(starts.map(|(header, _)| header.timestamp / 8));
    let steps = Vec::from_iter(starts.windows(2).map(|pair| pair[1] - pair[0]));
    assert_eq!(steps, [steps[0], steps[0] + 500, steps[0] + 1_000]);
}
