//! The start and end of a DTMF digit, and its position on the keypad.

use media_types::Digit;

/// The start or end of a DTMF digit. Each digit gives one `Down` and then one `Up`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DtmfEvent {
    /// With the duration so far.
    Down(Digit),
    Up(Digit),
}

/// The frequencies of the four rows, then those of the four columns (ITU-T Q.23).
pub(super) const FREQUENCIES_HZ: [f64; 8] =
    [697.0, 770.0, 852.0, 941.0, 1_209.0, 1_336.0, 1_477.0, 1_633.0];

/// The event codes (RFC 4733 §3.2) by row and column.
pub(super) const KEYPAD: [[u8; 4]; 4] =
    [[1, 2, 3, 12], [4, 5, 6, 13], [7, 8, 9, 14], [10, 0, 11, 15]];

/// The highest event code that is a digit.
pub(super) const CODE_MAX: u8 = 15;

/// The flag in the second byte of an event that marks its end.
pub(super) const END: u8 = 0x80;

/// The longest duration of one segment of an event, in ticks (RFC 4733 §2.5.1.3).
pub(super) const SEGMENT_TICKS: u32 = 0xffff;

/// The low and the high frequency of a digit.
pub(super) fn frequencies_hz(code: u8) -> Option<(f64, f64)> {
    let index = KEYPAD.as_flattened().iter().position(|known| *known == code)?;
    Some((FREQUENCIES_HZ[index / 4], FREQUENCIES_HZ[4 + index % 4]))
}
