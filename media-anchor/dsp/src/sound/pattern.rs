//! Tone patterns such as `425/1000,0/4000`.

use super::error::SoundError;
use crate::signal::{Rate, Sine, mix};

/// The level of each frequency. ITU-T E.180 recommends -15 to -5 dBm0 for a whole tone.
const LEVEL_DBM0: f64 = -13.0;
const FREQUENCIES_MAX: usize = 3;
const TOTAL_MS_MAX: usize = 60_000;

/// The samples of one pass through a pattern.
pub(super) fn samples(pattern: &str, rate: Rate) -> Result<Vec<i16>, SoundError> {
    let mut samples = Vec::new();
    let mut total_ms = 0;
    for part in pattern.split(',') {
        let error = |problem| SoundError::Pattern { part: part.trim().to_owned(), problem };
        let (mut waves, ms) = parse(part, rate).map_err(error)?;
        total_ms += ms;
        if total_ms > TOTAL_MS_MAX {
            return Err(error("makes it longer than a minute"));
        }
        mix(&mut waves, rate.samples(ms), &mut samples);
    }
    Ok(samples)
}

/// The waves and the duration of a part, or what is wrong with it.
fn parse(part: &str, rate: Rate) -> Result<(Vec<Sine>, usize), &'static str> {
    let (frequencies, duration) = part.split_once('/').ok_or("has no `/` before a duration")?;
    let Ok(ms @ 10..=TOTAL_MS_MAX) = duration.trim().parse() else {
        return Err("needs a duration from 10 to 60000 ms");
    };
    let mut waves = Vec::new();
    for frequency in frequencies.split('+') {
        match frequency.trim().parse::<u16>() {
            Ok(0) => {}
            Ok(_) if waves.len() == FREQUENCIES_MAX => {
                return Err("has more than three frequencies");
            }
            Ok(hz @ 100..=3_400) => waves.push(Sine::new(f64::from(hz), LEVEL_DBM0, rate)),
            Ok(_) | Err(_) => {
                return Err("needs frequencies from 100 to 3400 Hz, or 0 for silence");
            }
        }
    }
    Ok((waves, ms))
}
