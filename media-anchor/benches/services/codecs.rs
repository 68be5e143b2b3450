//! The codecs of a call alone, in a hot loop.

use std::hint::black_box;

use media_dsp::{Decoder, Encoder, Rate, change_law};
use media_types::AudioCodec;

use crate::clock;
use crate::voice::payloads;

/// The mean CPU time for a packet of either direction.
pub(crate) fn us_per_packet([a, b]: [AudioCodec; 2]) -> f64 {
    if a == b { 0.0 } else { f64::midpoint(one_way(a, b), one_way(b, a)) }
}

fn one_way(from: AudioCodec, to: AudioCodec) -> f64 {
    let payloads = payloads(from);
    let mut decoder = Decoder::new(from, Rate::Narrow);
    let mut encoder = Encoder::new(to, Rate::Narrow);
    let mut samples = Vec::new();
    let mut out = Vec::new();
    let round = |_| {
        let began = clock::thread();
        for payload in &payloads {
            out.clone_from(payload);
            if !change_law(from, to, &mut out) {
                samples.clear();
                out.clear();
                decoder.decode(payload, &mut samples).expect("our own payload");
                encoder.encode(&samples, &mut out);
            }
            black_box(&out);
        }
        (clock::thread() - began).as_secs_f64() * 1e6 / payloads.len() as f64
    };
    clock::median((0..9).map(round).collect())
}
