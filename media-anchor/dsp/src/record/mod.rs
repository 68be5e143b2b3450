//! Records both sides of a call in one WAV file, on the time line of the call.

mod channel;
mod gaps;
mod left;
mod medium;
#[cfg(test)]
mod tests;
mod wav;

use std::fmt;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use media_types::{AudioCodec, RecordedFile, RecordingFault, Side};

use self::channel::{Channel, LATE_MS_MAX};
use self::gaps::Gaps;
pub use self::left::{FinishedFile, finish_left_file, left_files};
pub use self::medium::{Medium, PartFile};
use self::wav::{FRAME_BYTES, FRAMES_MAX, FRAMES_PER_MS};
use crate::codec::{Law, packet_ticks};
use crate::packet::{Header, PayloadError};

/// The interval at which the header is rewritten, so that a crash leaves a file that plays.
const HEADER_INTERVAL_MS: u64 = 10_000;
/// The time between attempts to write after a fault.
const RETRY_MS: u64 = 10_000;
/// The audio that may wait in memory, which outlasts one failed attempt: 15 s, or 240 kB.
const WAITING_FRAMES_MAX: u64 = 15_000 * FRAMES_PER_MS;
/// The most silence in one write.
const SILENCE_FRAMES_MAX: u64 = 4_000 * FRAMES_PER_MS;

/// One file of a recording: side A is its left channel, B its right one. Silence fills the times
/// without audio, so the file is as long as the recording lasted.
///
/// Give it the packets with [`Recording::audio`] and [`Recording::prompt`], call
/// [`Recording::write`] as often as a crash may lose audio, and [`Recording::finish`] at the end.
/// Only the last two use the medium. All times are Unix times of a clock that does not jump.
pub struct Recording<M> {
    medium: M,
    name: Arc<str>,
    law: Law,
    began_ms: u64,
    channels: [Channel; 2],
    /// The frames at the beginning of the file that are up to date. A late packet lowers this.
    written: u64,
    /// Frames from `waiting_from` on that are not written yet, or that a late packet may change.
    /// Before and behind them, the file gets silence.
    waiting: Vec<u8>,
    waiting_from: u64,
    /// The frame at which the current pause began.
    paused_at: Option<u64>,
    /// The frame at which the last pause ended. A late packet must not fill the pause.
    resumed_at: u64,
    gaps: Gaps,
    header_at_ms: Option<u64>,
    /// The fault of the last attempt to write, and its time.
    failure: Option<(RecordingFault, u64)>,
    /// A buffer for the packet at hand.
    samples: Vec<u8>,
}

impl<M: Medium> Recording<M> {
    /// Begins a file in A-law if `law` is [`AudioCodec::Pcma`], otherwise in µ-law.
    pub fn new(medium: M, name: Arc<str>, law: AudioCodec, now_ms: u64) -> Recording<M> {
        Recording {
            medium,
            name,
            law: Law::of(law).unwrap_or(Law::Mu),
            began_ms: now_ms,
            channels: Default::default(),
            written: 0,
            waiting: Vec::new(),
            waiting_from: 0,
            paused_at: None,
            resumed_at: 0,
            gaps: Gaps::default(),
            header_at_ms: None,
            failure: None,
            samples: Vec::new(),
        }
    }

    /// Takes a packet that a side sent. G.711 is copied; other codecs are decoded.
    pub fn audio(
        &mut self,
        arrived_ms: u64,
        side: Side,
        codec: AudioCodec,
        header: Header,
        payload: &[u8],
    ) -> Result<(), PayloadError> {
        packet_ticks(codec, payload)?;
        let arrival = self.frame_at(arrived_ms).cast_signed();
        let index = channel_of(side);
        let channel = &mut self.channels[index];
        let Some(frame) = channel.place(arrival, codec, header) else { return Ok(()) };
        // A decoder needs the packets of a pause too.
        channel.samples(codec, payload, self.law, &mut self.samples)?;
        if self.paused_at.is_none() {
            self.insert(frame, index);
        }
        Ok(())
    }

    /// Takes a frame of a prompt that the SBC sent to a side. That side hears it in place of the
    /// other one, so it is mixed into the channel of the other side.
    pub fn prompt(
        &mut self,
        sent_ms: u64,
        to: Side,
        codec: AudioCodec,
        payload: &[u8],
    ) -> Result<(), PayloadError> {
        let frame = self.frame_at(sent_ms).cast_signed();
        let index = channel_of(to.other());
        self.channels[index].prompt_samples(frame, codec, payload, self.law, &mut self.samples)?;
        if self.paused_at.is_none() {
            self.insert(frame, index);
        }
        Ok(())
    }

    /// Begins or ends a pause, in which the file gets silence.
    pub fn pause(&mut self, now_ms: u64, paused: bool) {
        let now = self.frame_at(now_ms);
        if paused {
            self.paused_at.get_or_insert(now);
        } else if let Some(paused_at) = self.paused_at.take() {
            self.resumed_at = now;
            self.note(paused_at, now, None);
        }
    }

    /// Records a gap: a period whose audio did not reach [`Recording::audio`].
    pub fn note_gap(&mut self, from_ms: u64, to_ms: u64, fault: RecordingFault) {
        self.note(self.frame_at(from_ms), self.frame_at(to_ms), Some(fault));
    }

    /// Writes all audio until now. Audio that a late packet changes is written again.
    ///
    /// After a fault, it returns that fault for 10 s without another attempt. Audio waits for up to
    /// 15 s; older audio becomes a gap.
    pub fn write(&mut self, now_ms: u64) -> Result<(), RecordingFault> {
        if let Some((fault, at_ms)) = self.failure
            && now_ms.saturating_sub(at_ms) < RETRY_MS
        {
            return Err(fault);
        }
        let result = self.write_current(now_ms).map_err(fault);
        self.failure = result.err().map(|fault| (fault, now_ms));
        result
    }

    /// Writes the rest, gives the file its final name, and computes its digest.
    ///
    /// If the rest cannot be written, the file ends early and its last gap names the fault.
    pub fn finish(mut self, now_ms: u64) -> RecordedFile {
        self.pause(now_ms, false);
        let end = self.frame_at(now_ms);
        self.written = self.written.min(end);
        let rest = self.write_until(now_ms, end).map_err(fault);
        if let Err(fault) = rest {
            self.note(self.written, end, Some(fault));
        }
        let completed = wav::complete(&mut self.medium, self.law, self.written).map_err(fault);
        RecordedFile {
            name: self.name,
            from_ms: self.began_ms,
            to_ms: self.began_ms + self.written / FRAMES_PER_MS,
            gaps: self.gaps.into_sorted(),
            digest: if self.written == 0 { rest.and(completed) } else { completed },
        }
    }

    /// The frame of a time; at most one more than a file can have.
    fn frame_at(&self, ms: u64) -> u64 {
        ms.saturating_sub(self.began_ms).saturating_mul(FRAMES_PER_MS).min(FRAMES_MAX + 1)
    }

    fn note(&mut self, from: u64, to: u64, fault: Option<RecordingFault>) {
        self.gaps.note(from / FRAMES_PER_MS, to / FRAMES_PER_MS, fault);
    }

    /// Puts the samples of the packet at hand into a channel, beginning at `frame`.
    fn insert(&mut self, frame: i64, channel: usize) {
        let Ok(end) = u64::try_from(frame + self.samples.len() as i64) else { return };
        self.make_room(end);
        let start = u64::try_from(frame).unwrap_or(0).max(self.waiting_from).max(self.resumed_at);
        if start >= end {
            return;
        }
        let len = bytes(end - self.waiting_from);
        if self.waiting.len() < len {
            self.waiting.resize(len, self.law.silence());
        }
        self.written = self.written.min(start);
        let mixes = self.channels[channel].has_prompt_at(frame);
        let slot = &mut self.waiting[bytes(start - self.waiting_from)..len];
        let (frames, _) = slot.as_chunks_mut::<FRAME_BYTES>();
        // The beginning of the packet may be cut off, so both are aligned at their ends.
        self.samples.drain(..self.samples.len() - frames.len());
        if mixes {
            let former: Vec<u8> = frames.iter().map(|frame| frame[channel]).collect();
            mix(self.law, &former, &mut self.samples);
        }
        for (frame, sample) in frames.iter_mut().zip(&self.samples) {
            frame[channel] = *sample;
        }
    }

    /// Drops the oldest waiting audio if frames up to `end` would be too many.
    fn make_room(&mut self, end: u64) {
        if end <= self.waiting_from + WAITING_FRAMES_MAX {
            return;
        }
        // A second more than needed, so that the rest is not moved for each packet.
        let keep_from = end - WAITING_FRAMES_MAX + 1_000 * FRAMES_PER_MS;
        let fault = self.failure.map_or(RecordingFault::TooSlow, |(fault, _)| fault);
        let lost_from = self.waiting_from.max(self.written);
        self.note(lost_from, keep_from.min(self.waiting_end()), Some(fault));
        self.forget_until(keep_from);
    }

    fn waiting_end(&self) -> u64 {
        self.waiting_from + (self.waiting.len() / FRAME_BYTES) as u64
    }

    fn forget_until(&mut self, frame: u64) {
        self.waiting.drain(..bytes(frame - self.waiting_from).min(self.waiting.len()));
        self.waiting_from = frame;
    }

    fn write_current(&mut self, now_ms: u64) -> io::Result<()> {
        self.write_until(now_ms, self.frame_at(now_ms))?;
        let settled = self.frame_at(now_ms.saturating_sub(LATE_MS_MAX));
        self.forget_until(settled.max(self.waiting_from));
        if self.header_at_ms.is_some_and(|at_ms| now_ms.saturating_sub(at_ms) >= HEADER_INTERVAL_MS)
        {
            self.write_header(now_ms)?;
        }
        Ok(())
    }

    fn write_header(&mut self, now_ms: u64) -> io::Result<()> {
        self.medium.write_at(0, &wav::header(self.law, self.written))?;
        self.header_at_ms = Some(now_ms);
        Ok(())
    }

    /// Brings the file up to date for its first `end` frames.
    fn write_until(&mut self, now_ms: u64, end: u64) -> io::Result<()> {
        if end > FRAMES_MAX {
            return Err(ErrorKind::FileTooLarge.into());
        }
        if self.header_at_ms.is_none() {
            self.write_header(now_ms)?;
        }
        while self.written < end {
            let offset = wav::offset(self.written);
            if (self.waiting_from..self.waiting_end()).contains(&self.written) {
                let until = end.min(self.waiting_end());
                let [from, to] = [self.written, until].map(|at| bytes(at - self.waiting_from));
                self.medium.write_at(offset, &self.waiting[from..to])?;
                self.written = until;
            } else {
                let is_before = self.written < self.waiting_from;
                let until = if is_before { end.min(self.waiting_from) } else { end };
                let frames = (until - self.written).min(SILENCE_FRAMES_MAX);
                self.medium.write_at(offset, &vec![self.law.silence(); bytes(frames)])?;
                self.written += frames;
            }
        }
        Ok(())
    }
}

fn channel_of(side: Side) -> usize {
    match side {
        Side::A => 0,
        Side::B => 1,
    }
}

/// Adds `former` to `samples`. Both have the same length.
fn mix(law: Law, former: &[u8], samples: &mut Vec<u8>) {
    // Silence must change nothing, and the silence of A-law is not quite zero.
    if former.iter().all(|sample| *sample == law.silence()) {
        return;
    }
    let mut sum = vec![0; samples.len()];
    let mut other = sum.clone();
    law.decode(samples, &mut sum);
    law.decode(former, &mut other);
    for (sum, other) in sum.iter_mut().zip(other) {
        *sum = sum.saturating_add(other);
    }
    samples.clear();
    law.encode(&sum, samples);
}

fn fault(error: io::Error) -> RecordingFault {
    RecordingFault::from(&error)
}

/// The size of this many frames.
fn bytes(frames: u64) -> usize {
    usize::try_from(frames * FRAME_BYTES as u64).unwrap_or(usize::MAX)
}

impl<M> fmt::Debug for Recording<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Recording").field("name", &self.name).finish_non_exhaustive()
    }
}
