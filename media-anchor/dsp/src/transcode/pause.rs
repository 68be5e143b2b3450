//! Fills the pauses of a sender of AMR (DTX) with the comfort noise of its decoder.
//!
//! In a pause, the sender describes its noise only in every eighth frame (3GPP TS 26.093). Passed on
//! alone, these frames would be heard as ticks.

use media_types::AmrFormat;

use super::{Codecs, Source, Transcoded, Transcoder};
use crate::packet::{Header, ticks_after};

/// The noise runs behind the sender's clock, so the next packet finds a gap before it. A gap of up to
/// this many frames is filled at once; the noise for a longer one would come too late.
const PENDING_FRAMES_MAX: u32 = 3;
/// The distance between two packets in a pause.
const NOISE_EVERY_FRAMES: u32 = 8;

impl Codecs {
    fn frame_ticks(&self) -> u32 {
        self.clock_hz() / 1_000 * u32::from(AmrFormat::FRAME_MS)
    }

    /// Whether all the time of a packet of `ticks` has been filled already. A packet that is further
    /// behind comes from a sender whose clock has stepped back.
    pub(super) fn is_past(&self, header: Header, ticks: u32) -> bool {
        let behind = ticks_after(self.expected, header.timestamp.wrapping_add(ticks));
        (0..i64::from(NOISE_EVERY_FRAMES * self.frame_ticks())).contains(&behind)
    }

    /// The ticks at the beginning of a packet that have been filled already. A packet of several frames
    /// leaves its sender only after the last one, so the noise has run into it.
    pub(super) fn filled_of(&self, header: Header, ticks: u32) -> u32 {
        let filled = u32::try_from(ticks_after(self.expected, header.timestamp)).unwrap_or(0);
        if filled < ticks { filled } else { 0 }
    }
}

impl Transcoder {
    /// Gives the next 20 ms of a pause, if the last packet has begun one. The caller has the clock; see
    /// [`TranscodingPlan::fills_pause_after`](super::TranscodingPlan::fills_pause_after).
    pub fn fill_pause(&mut self, mut out: impl FnMut(Transcoded<'_>)) {
        let Some(mut source) = self.source.take() else { return };
        if let Some(mut codecs) = source.codecs.take_if(|codecs| codecs.is_pausing) {
            let after = source.sequence;
            self.fill_frame(&mut source, &mut codecs, after, &mut out);
            source.codecs = Some(codecs);
        }
        self.source = Some(source);
    }

    /// Fills a pause up to the packet with this header.
    pub(super) fn fill_until(
        &mut self,
        source: &mut Source,
        codecs: &mut Codecs,
        header: Header,
        out: &mut dyn FnMut(Transcoded<'_>),
    ) {
        let frames = codecs.missing_before(header) / codecs.frame_ticks();
        if frames <= PENDING_FRAMES_MAX {
            for _ in 0..frames {
                self.fill_frame(source, codecs, header.sequence.wrapping_sub(1), out);
            }
        }
    }

    /// Sends a frame of noise behind the received packet with the sequence number `after`.
    fn fill_frame(
        &mut self,
        source: &mut Source,
        codecs: &mut Codecs,
        after: u16,
        out: &mut dyn FnMut(Transcoded<'_>),
    ) {
        let ticks = codecs.frame_ticks();
        let mut samples = Vec::new();
        if codecs.decoder.conceal(ticks, &[], &mut samples).is_err() {
            return;
        }
        let ssrc = source.numbering.received_ssrc();
        let header =
            Header { sequence: after, timestamp: codecs.expected, ssrc, ..Header::default() };
        source.numbering.insert(header);
        self.listen(codecs.rate, &mut samples, out);
        codecs.advance(header, ticks);
        self.encode(source, codecs, header, samples, false, out);
    }
}
