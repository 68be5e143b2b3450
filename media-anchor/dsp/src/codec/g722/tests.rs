//! The codec against spandsp, and its vector code against its scalar code.

use std::ffi::{CStr, c_int, c_void};
use std::ptr::null_mut;

use super::*;
use crate::library_function;
use crate::signal::Noise;
use crate::signal::testing::{level_at, tone};

/// Runs an encoder or a decoder of spandsp, whose functions have these names, on a whole stream.
///
/// # Safety
/// The second function must turn `input` into `len` items of `O`.
unsafe fn spandsp<I, O: Copy + Default>(
    [init, run, free]: [&CStr; 3],
    rate: Rate,
    input: &[I],
    len: usize,
) -> Option<Vec<O>> {
    const LIBRARY: &CStr = c"libspandsp.so.2";
    type Init = unsafe extern "C" fn(*mut c_void, c_int, c_int) -> *mut c_void;
    type Run<I, O> = unsafe extern "C" fn(*mut c_void, *mut O, *const I, c_int) -> c_int;
    type Free = unsafe extern "C" fn(*mut c_void) -> c_int;
    let mut output = vec![O::default(); len];
    // SAFETY: the types are from spandsp's g722.h, and the caller vouches for the room.
    unsafe {
        let Some(init) = library_function::<Init>(LIBRARY, init) else {
            sbc_skip::skip("G.722", "spandsp is not installed: tests/scripts/deps.sh does it");
            return None;
        };
        let state = init(null_mut(), 64_000, (rate == Rate::Narrow).into());
        let run = library_function::<Run<I, O>>(LIBRARY, run).unwrap();
        run(state, output.as_mut_ptr(), input.as_ptr(), input.len().try_into().unwrap());
        library_function::<Free>(LIBRARY, free).unwrap()(state);
    }
    Some(output)
}

/// Silence, noise at each level, and tones throughout the band, up to 6 dB below full scale.
fn signal() -> Vec<i16> {
    let mut samples = vec![0; 1_600];
    let mut noise = Noise::default();
    for dbov in [-80.0, -60.0, -40.0, -20.0, -11.0] {
        noise.fill(dbov, 3_200, &mut samples);
    }
    for hz in (100..8_000).step_by(300) {
        samples.extend(tone(hz.into(), Rate::Wide, 100).iter().map(|sample| 2 * sample));
        samples.extend([0; 160]);
    }
    samples
}

fn encoded(samples: &[i16]) -> Vec<u8> {
    let mut encoder = Encoder::default();
    let mut payload = Vec::new();
    samples.chunks(320).for_each(|packet| encoder.encode(packet, &mut payload));
    payload
}

fn decoded(rate: Rate, payload: &[u8]) -> Vec<i16> {
    let mut decoder = Decoder::new(rate);
    let mut samples = vec![0; payload.len() * rate.samples(1) / 8];
    for (packet, room) in payload.chunks(160).zip(samples.chunks_mut(rate.samples(20))) {
        decoder.decode(packet, room);
    }
    samples
}

#[test]
fn the_encoder_gives_the_same_bytes_as_spandsp() {
    let samples = signal();
    let ours = encoded(&samples);
    let names = [c"g722_encode_init", c"g722_encode", c"g722_encode_free"];
    // SAFETY: it writes one byte for two samples, as we do.
    let Some(theirs) = (unsafe { spandsp::<_, u8>(names, Rate::Wide, &samples, ours.len()) })
    else {
        return;
    };
    assert_eq!(ours.iter().zip(&theirs).position(|(a, b)| a != b), None);
}

#[test]
fn the_decoder_gives_the_same_samples_as_spandsp() {
    let payload = encoded(&signal());
    for rate in [Rate::Narrow, Rate::Wide] {
        let ours = decoded(rate, &payload);
        let names = [c"g722_decode_init", c"g722_decode", c"g722_decode_free"];
        // SAFETY: it writes one sample at 8 kHz for each byte, or two at 16 kHz, as we do.
        let Some(theirs) = (unsafe { spandsp::<_, i16>(names, rate, &payload, ours.len()) }) else {
            return;
        };
        assert_eq!(ours.iter().zip(&theirs).position(|(a, b)| a != b), None, "{rate:?}");
    }
}

#[test]
fn any_bytes_give_the_same_samples_as_in_audio_codec_also_at_full_scale() {
    let mut noise = Vec::new();
    Noise::default().fill(-6.0, 20_000, &mut noise);
    let square = [[i16::MAX; 40], [i16::MIN; 40]].concat().repeat(100);
    // The decoder of `audio-codec` starts with a scale factor of 0 instead of 32. After a first byte of 0xff both
    // decoders have the same state, and only their first samples differ.
    let mut payload = vec![0xff];
    payload.extend(noise.iter().map(|sample| sample.to_le_bytes()[0]));
    payload.extend((0..=u8::MAX).flat_map(|code| [code; 200]));
    payload.extend(encoded(&square));
    let ours = decoded(Rate::Wide, &payload);
    let theirs = audio_codec::g722::G722Decoder::new().decode_frame(&payload);
    assert_eq!(ours.iter().zip(&theirs).skip(TAPS).position(|(a, b)| a != b), None);
    assert!(ours.contains(&i16::MAX) && ours.contains(&i16::MIN));
}

#[test]
fn the_lower_band_alone_keeps_the_level_of_the_telephone_band() {
    for hz in [300.0, 1_000.0, 3_000.0, 3_400.0] {
        let narrow = decoded(Rate::Narrow, &encoded(&tone(hz, Rate::Wide, 500)));
        let level = level_at(hz, Rate::Narrow, &narrow);
        assert!((level + 10.0).abs() < 0.5, "{hz} Hz has {level} dBm0");
    }
}

#[cfg(target_arch = "x86_64")]
mod vectors {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::super::{scalar, sse2};

    /// The largest quantised difference.
    const MAX: i16 = 10_228;

    #[test]
    fn each_difference_has_the_same_interval() {
        let vector = sse2::Predictor::default();
        let plain = scalar::Predictor::default();
        for scale in (32..=16_384).step_by(292) {
            for sample in i16::MIN..=i16::MAX {
                assert_eq!(vector.quantise(sample, scale), plain.quantise(sample, scale));
            }
        }
    }

    proptest! {
        /// A period that repeats drives the coefficients to their limits.
        #[test]
        fn the_predictors_give_the_same_estimates(
            period in vec(prop_oneof![-MAX..=MAX, -1..=1_i16, Just(MAX), Just(-MAX)], 1..20),
            sample: i16,
        ) {
            let mut vector = sse2::Predictor::default();
            let mut plain = scalar::Predictor::default();
            for difference in period.into_iter().cycle().take(3_000) {
                vector.adapt(difference);
                plain.adapt(difference);
                prop_assert_eq!(vector.estimate(), plain.estimate());
                prop_assert_eq!(vector.quantise(sample, 16_384), plain.quantise(sample, 16_384));
            }
        }
    }
}
