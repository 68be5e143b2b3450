//! The detector's errors on greetings that `espeak-ng` speaks. The thresholds were chosen with other
//! sentences and voices than these. `ANSWERING_SAMPLES` sets the number of persons, and that of machines.

use std::io::ErrorKind;
use std::process::Command;

use media_dsp::{Decoder, Encoder, Rate};
use media_types::AudioCodec;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use sbc_bot_types::AnsweredBy::{Human, MachineEndBeep, MachineStart};

use super::tests::{tones, verdicts};

const VOICES: &[&str] =
    &["en-us+m4", "en-us+f3", "en-gb+f4", "en-gb-scotland+m5", "en-029+f5", "en-gb-x-rp+m7"];
const PERSONS: &[&str] = &[
    "Hello?",
    "Yes?",
    "Miller.",
    "Hi, this is Anna.",
    "Hello, who is calling?",
    "Good afternoon.",
    "David Chen speaking.",
    "Sorry, one second. Yes?",
    "Reception, good morning.",
    "Northside Garage, this is Paul, how can I help?",
];
/// A machine says one sentence of each list.
const MACHINES: [&[&str]; 3] = [
    &[
        "Hi.",
        "Hello, this is Maria.",
        "You have reached the Wilson family.",
        "Your call has been forwarded to an automatic voice message system.",
        "Welcome to the voicemail of five five five, zero one four two.",
    ],
    &[
        "I can't come to the phone right now.",
        "We are not in.",
        "The person you are calling is not available.",
        "Our office is open from nine to five.",
    ],
    &[
        "Leave a message.",
        "Please leave your name and number after the tone.",
        "I'll call you back.",
    ],
];
const ESPEAK_HZ: usize = 22_050;
const WAV_HEADER_BYTES: usize = 44;

/// The audio of one callee, at 8 kHz.
struct Callee {
    random: StdRng,
    voice: [String; 6],
    samples: Vec<i16>,
}

impl Callee {
    fn new(seed: u64) -> Callee {
        let mut random = StdRng::seed_from_u64(seed);
        let name = VOICES[random.random_range(0..VOICES.len())];
        let (speed, pitch) = (random.random_range(135..=200), random.random_range(30..=75));
        let voice = ["-v", name, "-s", &format!("{speed}"), "-p", &format!("{pitch}")];
        let mut callee = Callee { random, voice: voice.map(str::to_owned), samples: Vec::new() };
        callee.pause(200, 1_500);
        callee
    }

    fn pause(&mut self, shortest_ms: usize, longest_ms: usize) {
        self.samples.extend(tones(8_000, &[], self.random.random_range(shortest_ms..=longest_ms)));
    }

    fn say_one_of(&mut self, texts: &[&str]) {
        let text = texts[self.random.random_range(0..texts.len())];
        let output = Command::new("espeak-ng").args(&self.voice).args(["--stdout", text]).output();
        let wav = output.unwrap().stdout;
        let (pairs, _) = wav[WAV_HEADER_BYTES..].as_chunks();
        let spoken = Vec::from_iter(pairs.iter().map(|pair| i32::from(i16::from_le_bytes(*pair))));
        let length = spoken.iter().rposition(|sample| sample.abs() > 30).unwrap() - 3;
        // The mean of three samples stands in for a low-pass filter.
        let mean = |at: usize| i16::try_from(spoken[at..at + 3].iter().sum::<i32>() / 3).unwrap();
        self.samples.extend((0..length * 8_000 / ESPEAK_HZ).map(|at| mean(at * ESPEAK_HZ / 8_000)));
    }

    /// The audio behind a line that loses up to 18 dB, adds noise of -70 to -45 dB, and is µ-law.
    fn heard(mut self) -> Vec<i16> {
        self.pause(3_500, 3_500);
        let loss: i16 = self.random.random_range(1..=8);
        let noise = 20 * 2i16.pow(self.random.random_range(0..=4));
        for sample in &mut self.samples {
            *sample = (*sample / loss).saturating_add(self.random.random_range(-noise..=noise));
        }
        let (mut payload, mut heard) = (Vec::new(), Vec::new());
        let mut encoder = Encoder::new(AudioCodec::Pcmu, Rate::Narrow);
        let mut decoder = Decoder::new(AudioCodec::Pcmu, Rate::Narrow);
        for frame in self.samples.as_chunks::<160>().0 {
            payload.clear();
            encoder.encode(frame, &mut payload);
            decoder.decode(&payload, &mut heard).unwrap();
        }
        heard
    }
}

fn person(seed: u64) -> Vec<i16> {
    let mut callee = Callee::new(seed);
    callee.say_one_of(PERSONS);
    callee.pause(900, 3_500);
    callee.say_one_of(&["Hello? Can you hear me?", "Who is this?"]);
    callee.heard()
}

/// With the end of its beep in milliseconds. One machine in five has none.
fn machine(seed: u64) -> (Vec<i16>, Option<usize>) {
    let mut callee = Callee::new(seed);
    for sentences in MACHINES {
        callee.say_one_of(sentences);
        callee.pause(200, 1_100);
    }
    let beep = (!seed.is_multiple_of(5)).then(|| {
        let hz = callee.random.random_range(440.0..=2_000.0);
        callee.samples.extend(tones(8_000, &[hz], callee.random.random_range(150..=600)));
        callee.samples.len() / 8
    });
    (callee.heard(), beep)
}

#[derive(Debug, Default)]
struct Errors {
    persons_missed: u64,
    machines_missed: u64,
    beeps: u64,
    /// Not reported within 100 ms of its end.
    beeps_missed: u64,
    /// In the audio of persons, and of machines before their beep or without one.
    false_beeps: u64,
}

#[test]
fn most_generated_greetings_get_the_right_verdict_and_no_voice_is_a_beep() {
    let version = Command::new("espeak-ng").arg("--version").output();
    if version.is_err_and(|error| error.kind() == ErrorKind::NotFound) {
        return sbc_skip::skip("answering machines", "no espeak-ng here");
    }
    let count: u64 = std::env::var("ANSWERING_SAMPLES").map_or(20, |count| count.parse().unwrap());
    let mut errors = Errors::default();
    let (mut person_ms, mut machine_ms) = (Vec::new(), Vec::new());
    for seed in 0..count {
        let found = verdicts(8_000, &person(2 * seed));
        match found[0] {
            (Human, at) => person_ms.push(at),
            _ => errors.persons_missed += 1,
        }
        errors.false_beeps += u64::from(found.iter().any(|it| it.0 == MachineEndBeep));

        let (audio, beep) = machine(2 * seed + 1);
        let found = verdicts(8_000, &audio);
        match found[0] {
            (MachineStart | MachineEndBeep, at) => machine_ms.push(at),
            _ => errors.machines_missed += 1,
        }
        let reported = found.iter().find(|it| it.0 == MachineEndBeep).map(|it| it.1);
        let is_in_time = reported.zip(beep).is_some_and(|(at, end)| at.abs_diff(end) <= 100);
        errors.beeps += u64::from(beep.is_some());
        errors.beeps_missed += u64::from(beep.is_some() && !is_in_time);
        errors.false_beeps += u64::from(reported.is_some() && !is_in_time);
    }
    let [person_ms, machine_ms] = [person_ms, machine_ms].map(|mut times| {
        times.sort_unstable();
        times[times.len() / 2]
    });
    println!("{count} persons and {count} machines: {errors:?}");
    println!("median time to the right verdict: person {person_ms} ms, machine {machine_ms} ms");
    assert!(errors.persons_missed.max(errors.machines_missed) <= count / 4, "{errors:?}");
    assert!(errors.beeps_missed.max(errors.false_beeps) <= count / 20, "{errors:?}");
}
