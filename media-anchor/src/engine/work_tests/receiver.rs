//! A strict RTP receiver. Every test of this folder has one at each endpoint.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use media_dsp::Header;

use super::OPUS;
use crate::rtp;

/// Timestamps may run ahead of the time by this much: one long packet, and jitter.
const AHEAD_MAX: Duration = Duration::from_millis(300);

/// Panics unless its packets are one source, whose numbers and timestamps go on without a jump.
#[derive(Default)]
pub(super) struct Receiver {
    /// The numbers that may still be missing: one for each packet that was lost before the SBC.
    pub(super) gaps_allowed: u32,
    /// The numbers that were missing when a later one came.
    gaps: u32,
    highest: Option<Header>,
    recent: VecDeque<u16>,
    /// The newest packet of audio, and its arrival.
    audio: Option<(Header, Instant)>,
}

impl Receiver {
    /// `dropped` is the number of the other side's packets that the SBC has counted as dropped.
    pub(super) fn receive(&mut self, now: Instant, packet: &[u8], dropped: u32) {
        let Some((header, is_event)) = rtp::glance(packet) else { return };
        assert!(!self.recent.contains(&header.sequence), "the number is used twice: {header:?}");
        self.recent.truncate(200);
        self.recent.push_front(header.sequence);
        let gaps = self.gaps;
        if let Some(highest) = self.highest {
            assert_eq!(header.ssrc, highest.ssrc, "another source: {header:?}");
            let ahead = header.sequence.wrapping_sub(highest.sequence).cast_signed();
            assert!(ahead > -100, "the numbers go back: {highest:?} {header:?}");
            let Ok(gap) = u32::try_from(i32::from(ahead) - 1) else { return };
            self.gaps += gap;
            let allowed = self.gaps_allowed + dropped;
            assert!(self.gaps <= allowed, "the numbers jump: {highest:?} {header:?}");
        }
        self.highest = Some(header);
        if !is_event && let Some((former, at)) = self.audio.replace((header, now)) {
            let is_opus = [former, header].iter().any(|h| h.payload_type == OPUS.payload_type);
            let ticks = header.timestamp.wrapping_sub(former.timestamp);
            let time = Duration::from_secs(ticks.into()) / if is_opus { 48_000 } else { 8_000 };
            let missing = Duration::from_millis(20) * (self.gaps - gaps);
            let goes_on = ticks > 0 && time <= now - at + missing + AHEAD_MAX;
            assert!(goes_on, "the timestamps jump: {former:?} {header:?}");
        }
    }
}
