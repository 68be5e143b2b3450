//! The time of each codec alone, in a hot loop: the least that transcoding to and from G.711 can cost.
//!
//! ```text
//! cargo bench -p media-dsp --bench codecs
//! ```
//!
//! The input is generated, and resembles speech only in its pitch, its syllables and its level. Each figure is the
//! best of many short rounds, which take turns, so that other work on the machine affects all codecs alike.

#[path = "../../benches/support/voice.rs"]
mod voice;

use std::hint::black_box;
use std::time::{Duration, Instant};

use audio_codec::g722::{G722Decoder, G722Encoder};
use media_dsp::{Decoder, Encoder, Rate, Resampler, load_amr};
use media_types::{AmrBand, AmrFormat, AudioCodec};
use voice::{PACKETS, payloads, voice};

const ROUNDS: usize = 100;
/// The samples of 20 ms at 8 kHz.
const FRAME: usize = 160;

/// Processes all packets once.
type Round = Box<dyn FnMut()>;

fn ours(codec: AudioCodec, decoded: Rate) -> [Round; 2] {
    let mut decoder = Decoder::new(codec, decoded);
    let mut samples = Vec::new();
    let payloads = payloads(codec);
    let decode = move || {
        for payload in &payloads {
            samples.clear();
            decoder.decode(payload, black_box(&mut samples)).expect("our own payload");
        }
    };
    let mut encoder = Encoder::new(codec, Rate::Narrow);
    let mut payload = Vec::new();
    let voice = voice();
    let encode = move || {
        for frame in voice.chunks(FRAME) {
            payload.clear();
            encoder.encode(frame, black_box(&mut payload));
        }
    };
    [Box::new(decode), Box::new(encode)]
}

/// G.722 with both bands by the crate `audio-codec`, and our resampler.
fn library() -> [Round; 2] {
    let mut decoder = G722Decoder::new();
    let mut down = Resampler::new(16_000, 8_000);
    let mut samples = Vec::new();
    let payloads = payloads(AudioCodec::G722);
    let decode = move || {
        let mut wide = [0; 2 * FRAME];
        for payload in &payloads {
            decoder.decode_frame_into(payload, &mut wide).expect("room for a packet");
            samples.clear();
            down.resample(&wide, black_box(&mut samples));
        }
    };
    let mut encoder = G722Encoder::new();
    let mut up = Resampler::new(8_000, 16_000);
    let mut wide = Vec::new();
    let voice = voice();
    let encode = move || {
        for frame in voice.chunks(FRAME) {
            wide.clear();
            up.resample(frame, &mut wide);
            audio_codec::Encoder::encode_into(&mut encoder, &wide, black_box(&mut [0; FRAME]))
                .expect("room for a packet");
        }
    };
    [Box::new(decode), Box::new(encode)]
}

fn main() {
    load_amr();
    let mut rows = vec![("G722 by audio-codec".to_owned(), library())];
    let amr = AmrBand::BOTH.into_iter().filter(|band| band.is_installed());
    let amr = amr.map(|band| AudioCodec::Amr(AmrFormat::new(band)));
    let codecs = AudioCodec::BUILT_IN.into_iter().chain(amr);
    rows.extend(codecs.map(|codec| (codec.name().to_owned(), ours(codec, Rate::Narrow))));
    rows.push(("G722, decoded to 16 kHz".to_owned(), ours(AudioCodec::G722, Rate::Wide)));

    let mut best = vec![[Duration::MAX; 2]; rows.len()];
    for _ in 0..ROUNDS {
        let rounds = rows.iter_mut().flat_map(|(_, rounds)| rounds);
        for (round, best) in rounds.zip(best.as_flattened_mut()) {
            let began = Instant::now();
            round();
            *best = began.elapsed().min(*best);
        }
    }
    let micros = |time: Duration| time.as_secs_f64() * 1e6 / PACKETS as f64;
    let peer = micros(best[0].iter().sum());
    println!("| codec | decoding, µs a packet | encoding | both, relative to the first row |");
    println!("|---|---|---|---|");
    for ((name, _), times) in rows.iter().zip(best) {
        let [decoding, encoding] = times.map(micros);
        println!(
            "| {name} | {decoding:.1} | {encoding:.1} | {:.2} |",
            (decoding + encoding) / peer
        );
    }
}
