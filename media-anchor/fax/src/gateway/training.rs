//! Notices when spandsp takes the preamble of a control message for the training of a fast modem.
//!
//! Whether it does depends on the phase of the signal. It then sends the message as if it were a
//! page, the other machine never gets it, and the fax fails.

/// The indicators from `v27-2400-training` to `v29-9600-training`, as IFP packets (T.38 §7.2.1).
const TRAINING: std::ops::RangeInclusive<u8> = 0x08..=0x0e;
/// 2 cos(2π × 1700 / 8000): a filter with this factor removes 1,700 Hz.
const NOTCH: f64 = 0.467;
/// The maximum share of the energy that passes the filter for V.21. V.21, with 1,650 and 1,850 Hz,
/// leaves at most 0.06. The fast modems fill the whole band, and leave more than 0.3.
const NARROW_MAX: f64 = 0.12;

/// Whether a packet announces training although the samples that caused it are V.21.
pub(super) fn is_false_training(packet: &[u8], samples: &[i16]) -> bool {
    if !matches!(packet, [indicator] if TRAINING.contains(indicator)) {
        return false;
    }
    let mut total = 0.0;
    let mut filtered = 0.0;
    for window in samples.array_windows() {
        let [before, sample, after] = window.map(f64::from);
        total += sample * sample;
        filtered += (before - NOTCH * sample + after).powi(2);
    }
    filtered < NARROW_MAX * total
}
