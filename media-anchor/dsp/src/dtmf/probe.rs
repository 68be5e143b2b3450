//! Finds the packets of a stream that hold a part of a DTMF tone, in any codec.

use std::fmt;

use media_types::AudioCodec;

use super::filter::ToneFilter;
use super::keypad::DtmfEvent;
use crate::codec::Decoder;
use crate::packet::{PayloadError, ticks_after};
use crate::signal::Rate;

/// Listens to the audio of one endpoint. Give it the packets in their order.
pub struct ToneProbe {
    filter: ToneFilter,
    decoder: Option<Decoder>,
    /// The timestamp that continues the audio so far.
    expected: Option<u32>,
    samples: Vec<i16>,
}

/// The audio of one packet.
#[derive(Clone, Copy)]
pub struct ProbedAudio {
    pub ms: u32,
    /// The code of the digit whose tones it has, even if they are too short or impure to count.
    pub code: Option<u8>,
}

impl Default for ToneProbe {
    fn default() -> ToneProbe {
        let filter = ToneFilter::detecting();
        ToneProbe { filter, decoder: None, expected: None, samples: Vec::new() }
    }
}

impl ToneProbe {
    /// Takes a payload, and calls `out` for the digits that begin or end. `follows_loss` says that a
    /// gap before it is not a pause of the sender.
    pub fn listen(
        &mut self,
        codec: AudioCodec,
        (timestamp, follows_loss): (u32, bool),
        payload: &[u8],
        mut out: impl FnMut(DtmfEvent),
    ) -> Result<ProbedAudio, PayloadError> {
        self.decoder.take_if(|decoder| decoder.codec() != codec);
        let decoder = self.decoder.get_or_insert_with(|| Decoder::new(codec, Rate::Narrow));
        self.samples.clear();
        decoder.decode(payload, &mut self.samples)?;
        let ticks_per_ms = codec.clock_hz() / 1_000;
        let ticks = Rate::Narrow.ticks_in(self.samples.len(), codec.clock_hz());
        let expected = self.expected.replace(timestamp.wrapping_add(ticks));
        if let Some(expected) = expected.filter(|_| !follows_loss) {
            let missing = u32::try_from(ticks_after(timestamp, expected)).unwrap_or(0);
            self.filter.silence(missing / ticks_per_ms, &mut out);
        }
        self.filter.filter(Rate::Narrow, &mut self.samples, out);
        Ok(ProbedAudio { ms: ticks / ticks_per_ms, code: self.filter.take_trace() })
    }

    /// The sender has paused, which ends any digit.
    pub fn pause(&mut self, out: impl FnMut(DtmfEvent)) {
        self.filter.silence(u32::MAX, out);
        self.filter.take_trace();
    }
}

impl fmt::Debug for ToneProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ToneProbe").finish_non_exhaustive()
    }
}

impl fmt::Debug for ProbedAudio {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ProbedAudio").field("ms", &self.ms).finish_non_exhaustive()
    }
}
