//! Sends DTMF as telephone-event packets (RFC 4733 §2.5.1) or as in-band tones.

use std::collections::VecDeque;
use std::fmt;
use std::time::{Duration, Instant};

use media_types::{AudioCodec, AudioFormat, Digit, EventFormat};

use super::keypad::{CODE_MAX, DtmfEvent, END, frequencies_hz};
use super::segments::Segments;
use crate::codec::{Encoder, best_rate};
use crate::signal::{Sine, mix};

/// The time between two reports of an event.
const REPORT_MS: u32 = 20;
/// The durations of a digit. Q.24 asks for 40 ms, and a lost packet must not make it shorter.
const DURATION_MIN_MS: u32 = 60;
const DURATION_MAX_MS: u32 = 10_000;
/// The pause between two digits. The end of an event is retransmitted twice in it (§2.5.1.4).
const PAUSE_MS: u32 = 60;
/// The silence before a run of tones in G.722. The receiver's decoder has adapted to other audio
/// than our encoder, and garbles what it gets until both states have decayed.
const G722_LEAD_IN_MS: u32 = 180;
const QUEUE_MAX: usize = 32;
/// The level of an event, in -dBm0.
const VOLUME: u8 = 10;
/// The levels of both tones. Lines weaken the high one more.
const LOW_DBM0: f64 = -10.0;
const HIGH_DBM0: f64 = -8.0;

/// A packet of a digit, without SSRC and sequence number.
pub struct DtmfPacket<'a> {
    pub marker: bool,
    pub payload_type: u8,
    pub timestamp: u32,
    /// The time until the next packet.
    pub ticks: u32,
    pub payload: &'a [u8],
}

/// Sends digits to one endpoint, one after the other.
///
/// After [`DtmfWriter::press`] or [`DtmfWriter::follow`], and at each [`DtmfWriter::deadline`],
/// call [`DtmfWriter::poll`] until it returns `None`.
pub struct DtmfWriter {
    form: Form,
    packet_ms: u32,
    /// The stream ends, so that only the ends of events are sent.
    hurries: bool,
    /// The digit that is being sent, and those that wait.
    queue: VecDeque<Press>,
    progress: Option<Progress>,
    next_at: Option<Instant>,
    payload: Vec<u8>,
}

enum Form {
    Events(EventFormat),
    Tones { format: AudioFormat, encoder: Option<Box<Encoder>>, waves: Vec<Sine> },
}

#[derive(Clone, Copy)]
struct Press {
    code: u8,
    /// Unknown while the digit is still down at its sender.
    duration_ms: Option<u32>,
    /// The packets of silence before it.
    lead_in: u32,
}

/// The progress of the first digit in the queue.
#[derive(Clone, Copy, Default)]
struct Progress {
    timestamp: u32,
    /// The packet times that have passed, with those of the lead-in and the pause.
    packets: u32,
    /// The duration that was sent.
    sent_ms: u32,
    /// The packet times since the digit's last one.
    pause: Option<u32>,
    segments: Segments,
}

impl DtmfWriter {
    pub fn events(format: EventFormat) -> DtmfWriter {
        DtmfWriter::new(Form::Events(format), REPORT_MS)
    }

    /// Tones are reliable only in G.711 and G.722.
    pub fn tones(format: AudioFormat, packet_ms: u16) -> DtmfWriter {
        let form = Form::Tones { format, encoder: None, waves: Vec::new() };
        DtmfWriter::new(form, packet_ms.max(10).into())
    }

    fn new(form: Form, packet_ms: u32) -> DtmfWriter {
        DtmfWriter {
            form,
            packet_ms,
            hurries: false,
            queue: VecDeque::new(),
            progress: None,
            next_at: None,
            payload: Vec::new(),
        }
    }

    /// Queues a whole digit, of 60 ms to 10 s. Returns `false` if 32 digits wait, or this form
    /// cannot carry it: a hook flash has no tone.
    pub fn press(&mut self, now: Instant, digit: Digit) -> bool {
        self.queue(now, digit.code, Some(digit.duration_ms.into()))
    }

    /// Relays a digit in real time, from its `Down` to its `Up`. Returns `false` as
    /// [`DtmfWriter::press`] does.
    pub fn follow(&mut self, now: Instant, key: DtmfEvent) -> bool {
        let (DtmfEvent::Down(digit) | DtmfEvent::Up(digit)) = key;
        if let Some(open) = self.queue.iter_mut().find(|press| press.duration_ms.is_none()) {
            // A digit that never went up ends when the next one goes down.
            let is_its_end = matches!(key, DtmfEvent::Up(_)) && open.code == digit.code;
            open.duration_ms = Some(if is_its_end { digit.duration_ms.into() } else { 0 });
        }
        match key {
            DtmfEvent::Down(_) => self.queue(now, digit.code, None),
            DtmfEvent::Up(_) => true,
        }
    }

    /// Leaves only the end packets of the remaining events to be sent. Returns `false` for tones,
    /// which take their time.
    pub fn hurry(&mut self) -> bool {
        self.hurries = matches!(self.form, Form::Events(_));
        self.hurries
    }

    /// Whether a digit or the pause after it is being sent. Other audio would spoil a tone.
    pub fn is_busy(&self) -> bool {
        !self.queue.is_empty()
    }

    pub fn deadline(&self) -> Option<Instant> {
        self.next_at
    }

    /// The next packet that is due. `timestamp` is that of audio sent to the endpoint at `now`.
    pub fn poll(&mut self, now: Instant, timestamp: u32) -> Option<DtmfPacket<'_>> {
        loop {
            let due = self.next_at.filter(|due| *due <= now)?;
            let press = *self.queue.front()?;
            // A digit begins now even if it is late, so that it does not run ahead of `timestamp`.
            let (due, before) = match self.progress {
                Some(progress) => (due, progress),
                None => (now, Progress { timestamp, ..Progress::default() }),
            };
            if before.pause == Some(PAUSE_MS.div_ceil(self.packet_ms)) {
                self.queue.pop_front();
                self.progress = None;
                self.next_at = self.is_busy().then_some(now);
                continue;
            }
            let progress = self.advanced(before, press);
            let step_ms = self.packet_ms.max(progress.sent_ms - before.sent_ms);
            self.next_at = Some(due + Duration::from_millis(step_ms.into()));
            self.payload.clear();
            let progress = self.progress.insert(progress);
            let written = self.form.write(press, progress, self.packet_ms, &mut self.payload);
            if let Some((payload_type, ticks)) = written {
                return Some(DtmfPacket {
                    marker: progress.packets == 1,
                    payload_type,
                    timestamp: progress.timestamp.wrapping_add(ticks),
                    ticks: self.packet_ms * self.form.ticks_per_ms(),
                    payload: &self.payload,
                });
            }
        }
    }

    fn queue(&mut self, now: Instant, code: u8, duration_ms: Option<u32>) -> bool {
        let code_max = match self.form {
            Form::Events(_) => Digit::FLASH,
            Form::Tones { .. } => CODE_MAX,
        };
        if self.queue.len() == QUEUE_MAX || code > code_max {
            return false;
        }
        let lead_in = match &self.form {
            Form::Tones { format, .. } if format.codec == AudioCodec::G722 && !self.is_busy() => {
                G722_LEAD_IN_MS.div_ceil(self.packet_ms)
            }
            Form::Tones { .. } | Form::Events(_) => 0,
        };
        self.queue.push_back(Press { code, duration_ms, lead_in });
        self.next_at.get_or_insert(now);
        true
    }

    /// The progress one packet later.
    fn advanced(&self, before: Progress, press: Press) -> Progress {
        let packets = before.packets + 1;
        if let Some(pause) = before.pause {
            return Progress { packets, pause: Some(pause + 1), ..before };
        }
        if packets <= press.lead_in {
            return Progress { packets, ..before };
        }
        let open_ms = if self.hurries { DURATION_MIN_MS } else { DURATION_MAX_MS };
        let duration_ms = press.duration_ms.unwrap_or(open_ms);
        // The duration never decreases, even if the digit turns out shorter than already reported.
        let duration_ms = duration_ms.clamp(DURATION_MIN_MS, DURATION_MAX_MS).max(before.sent_ms);
        let step_ms = if self.hurries { duration_ms } else { self.packet_ms };
        let sent_ms = duration_ms.min(before.sent_ms + step_ms);
        Progress { packets, sent_ms, pause: (sent_ms == duration_ms).then_some(0), ..before }
    }
}

impl Form {
    fn ticks_per_ms(&self) -> u32 {
        match self {
            Form::Events(format) => format.clock_hz / 1_000,
            Form::Tones { format, .. } => format.codec.clock_hz() / 1_000,
        }
    }

    /// Writes the payload for this packet time, if it has one. Returns the payload type, and the
    /// ticks since the digit's beginning.
    fn write(
        &mut self,
        press: Press,
        progress: &mut Progress,
        packet_ms: u32,
        payload: &mut Vec<u8>,
    ) -> Option<(u8, u32)> {
        let ticks_per_ms = self.ticks_per_ms();
        match self {
            Form::Events(_) if progress.pause == Some(PAUSE_MS / REPORT_MS) => None,
            Form::Events(format) => {
                let is_end = progress.pause.is_some();
                let ticks = progress.sent_ms.saturating_mul(ticks_per_ms);
                let (segment, duration) = progress.segments.report(ticks, is_end);
                let end = if is_end { END } else { 0 };
                payload.extend([press.code, end | VOLUME]);
                payload.extend(duration.to_be_bytes());
                Some((format.payload_type, segment))
            }
            Form::Tones { format, encoder, waves } => {
                let rate = best_rate(format.codec);
                if progress.packets == press.lead_in + 1 {
                    let (low, high) = frequencies_hz(press.code)?;
                    *waves = vec![Sine::new(low, LOW_DBM0, rate), Sine::new(high, HIGH_DBM0, rate)];
                } else if progress.pause.is_some_and(|pause| pause > 0) {
                    waves.clear();
                }
                let mut samples = Vec::new();
                mix(waves, rate.samples(packet_ms as usize), &mut samples);
                let encoder =
                    encoder.get_or_insert_with(|| Box::new(Encoder::new(format.codec, rate)));
                encoder.encode(&samples, payload);
                let ticks = (progress.packets - 1) * packet_ms * ticks_per_ms;
                Some((format.payload_type, ticks))
            }
        }
    }
}

impl fmt::Debug for DtmfWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyWriter").field("keys", &self.queue.len()).finish_non_exhaustive()
    }
}

impl fmt::Debug for DtmfPacket<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyPacket").field("timestamp", &self.timestamp).finish_non_exhaustive()
    }
}
