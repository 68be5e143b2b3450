//! Corrects the timestamps of a sender whose RTP clock runs at the wrong rate.
//!
//! Examples are Opus that advances by 160 ticks in 20 ms instead of 960, and G.722 that advances by
//! 320 instead of 160. The timestamps of a correct sender pass unchanged.

use crate::packet::{Header, ticks_after, wrapped};

/// The wrong steps in a row that prove a wrong clock. A single one may be a pause or a splice.
const WRONG_STEPS_MIN: u8 = 3;
/// The largest factor of a fast clock: 48 kHz for 8 kHz. Longer regular steps are pauses (DTX).
const FACTOR_MAX: i64 = 6;
/// A packet further behind than this means that the sender began again (RFC 3550 §A.1).
const MISORDER_MAX: i16 = 100;

/// The clock of one source. Give it each received packet once.
#[derive(Debug, Default)]
pub(super) struct SenderClock {
    last: Option<AudioPacket>,
    /// The error of the latest steps, and their number.
    run: Option<(RateError, u8)>,
    /// The rate of a clock that has proved wrong.
    rate: Option<WrongRate>,
    /// The received and the corrected timestamp of the last packet without audio.
    event: Option<(u32, u32)>,
}

/// The newest packet of audio.
#[derive(Clone, Copy, Debug)]
struct AudioPacket {
    header: Header,
    corrected: u32,
    ticks: u32,
    ends_talkspurt: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RateError {
    Slow,
    Fast { factor: i64 },
}

/// The sender's timestamp advances by `step` during `ticks` of audio.
#[derive(Clone, Copy, Debug)]
struct WrongRate {
    step: i64,
    ticks: i64,
}

impl RateError {
    /// The error that the step from `last` to the next packet suggests.
    fn of(last: AudioPacket, next: Header) -> Option<RateError> {
        let step = ticks_after(next.timestamp, last.header.timestamp);
        let ticks = i64::from(last.ticks);
        let factor = step.checked_div(ticks)?;
        // Smaller deviations are the jitter of a sender that reads a wall clock.
        if (0..=ticks * 3 / 4).contains(&step) {
            return Some(RateError::Slow);
        }
        let is_pause = next.marker || last.ends_talkspurt;
        let is_multiple = step % ticks == 0 && (2..=FACTOR_MAX).contains(&factor);
        (is_multiple && !is_pause).then_some(RateError::Fast { factor })
    }
}

impl SenderClock {
    /// The timestamp for a packet with `ticks` of audio.
    pub(super) fn audio(&mut self, header: Header, ticks: u32, ends_talkspurt: bool) -> u32 {
        if let Some(last) = self.last {
            let ahead = header.sequence.wrapping_sub(last.header.sequence).cast_signed();
            if (-MISORDER_MAX..=0).contains(&ahead) {
                return self.correct(header);
            }
            if header.payload_type != last.header.payload_type {
                self.run = None;
                self.rate = None;
            } else if ahead == 1 {
                self.observe(last, header);
            }
        }
        let corrected = self.correct(header);
        self.last = Some(AudioPacket { header, corrected, ticks, ends_talkspurt });
        corrected
    }

    /// The timestamp for a telephone event or for comfort noise. All packets of an event keep one
    /// timestamp (RFC 4733 §2.5.1.2), even if audio comes between them.
    pub(super) fn event(&mut self, header: Header) -> u32 {
        let corrected = match self.event {
            Some((received, corrected)) if received == header.timestamp => corrected,
            Some(_) | None => self.correct(header),
        };
        self.event = Some((header.timestamp, corrected));
        corrected
    }

    /// Learns the rate from two consecutive packets.
    fn observe(&mut self, last: AudioPacket, next: Header) {
        let step = ticks_after(next.timestamp, last.header.timestamp);
        let ticks = i64::from(last.ticks);
        let Some(error) = RateError::of(last, next) else {
            self.run = None;
            if step == ticks && !next.marker {
                self.rate = None;
            }
            return;
        };
        let count = match self.run {
            Some((known, count)) if known == error => count.saturating_add(1),
            Some(_) | None => 1,
        };
        self.run = Some((error, count));
        if count >= WRONG_STEPS_MIN {
            self.rate = Some(WrongRate { step, ticks });
        }
    }

    /// Scales the distance from the newest audio, so that pauses and losses keep their length.
    fn correct(&self, header: Header) -> u32 {
        let Some(last) = self.last else { return header.timestamp };
        let received = ticks_after(header.timestamp, last.header.timestamp);
        let distance = match self.rate {
            None => received,
            // The clock stands still, so only the sequence numbers measure time.
            Some(WrongRate { step: 0, .. }) => {
                let packets = header.sequence.wrapping_sub(last.header.sequence).cast_signed();
                i64::from(packets) * i64::from(last.ticks)
            }
            Some(WrongRate { step, ticks }) => received.saturating_mul(ticks) / step,
        };
        last.corrected.wrapping_add(wrapped(distance))
    }
}
