//! Takes the DTMF digits that signalling collects out of an endpoint's packets, before the other
//! side, a file or a recorder can get any part of them.
//!
//! Gateways leave tones beside their events, and a tone is recognised only after it has begun. So
//! the audio waits here, and every packet near a digit is left out, whatever its codec.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use media_dsp::{DtmfEvent, EventReader, Header, ReorderBuffer, ReorderLimits, Sorted, ToneProbe};
use media_types::{Digit, DtmfForm, EventFormat, Processing};

use super::inlet::event_format;
use crate::rtp;

/// This much audio before and after a digit is left out with it.
const MARGIN_MS: u32 = 40;
/// A packet waits this much longer than it lasts for the audio after it, before the sender counts
/// as silent.
const SILENT_AFTER: Duration = Duration::from_millis(80);
/// A tone ends when its sender has been silent for this time.
const TONE_TIMEOUT: Duration = Duration::from_millis(300);
/// The media of a digit may begin this long after its SIP INFO has completed the collection.
const INFO_LEAD: Duration = Duration::from_millis(200);
/// The time for which packets of a digit may still arrive: repeated ends, and late ones.
const REST: Duration = Duration::from_secs(1);
/// A test tool that replays the packets of a digit pauses longer than this before them.
const REPLAY_AFTER: Duration = Duration::from_millis(300);
/// The time by which the first packet of an event reports ahead.
const REPORT_MS: u32 = 20;
/// The longest duration of a segment of an event (RFC 4733 §2.5.1.3).
const SEGMENT_TICKS: u32 = 0xffff;
const EVENTS_MAX: usize = 8;
const HELD_MAX: usize = 64;

/// One result of a [`Screen`].
pub(super) enum Screened {
    Packet(Vec<u8>),
    /// A packet that nobody gets.
    Secret(Header),
    Digit(Digit),
}

/// Call [`Screen::poll`] until it returns `None` after each [`Screen::push`], and at each
/// [`Screen::deadline`].
pub(super) struct Screen {
    stage: Stage,
    reorder_buffer: ReorderBuffer<Vec<u8>>,
    /// The packets that wait for the audio after them.
    held: VecDeque<Held>,
    digits: VecDeque<Digit>,
    probe: ToneProbe,
    /// The time at which the tone that is down counts as ended.
    tone_until: Option<Instant>,
    /// The reader with the clock rate of its events.
    reader: Option<(u32, EventReader)>,
    /// The latest events, newest first.
    events: VecDeque<KnownEvent>,
    /// The code of the last secret digit, and the audio that is still left out after it.
    margin: Option<(u8, u32)>,
}

#[derive(Clone, Copy)]
enum Stage {
    Collecting {
        since: Instant,
    },
    /// Signalling stops as soon as it has its last digit, whose packets still come. Further digits
    /// pass.
    Resting {
        since: Instant,
        until: Instant,
    },
}

struct Held {
    packet: Vec<u8>,
    header: Header,
    until: Instant,
    /// The length of its audio; 0 for other packets.
    ms: u32,
    is_secret: bool,
}

#[derive(Clone, Copy)]
struct KnownEvent {
    ssrc: u32,
    code: u8,
    timestamp: u32,
    heard_at: Instant,
    is_secret: bool,
}

impl Screen {
    pub(super) fn new(now: Instant) -> Screen {
        Screen {
            stage: Stage::Collecting { since: now },
            reorder_buffer: ReorderBuffer::new(ReorderLimits::SPEECH),
            held: VecDeque::new(),
            digits: VecDeque::new(),
            probe: ToneProbe::default(),
            tone_until: None,
            reader: None,
            events: VecDeque::new(),
            margin: None,
        }
    }

    pub(super) fn set_collecting(&mut self, now: Instant, collects: bool) {
        self.stage = match (self.stage, collects) {
            (Stage::Collecting { .. }, false) => Stage::Resting { since: now, until: now + REST },
            (Stage::Resting { .. }, true) => Stage::Collecting { since: now },
            (stage @ Stage::Collecting { .. }, true) | (stage @ Stage::Resting { .. }, false) => {
                stage
            }
        };
    }

    /// Whether nothing secret can come any more, and no packet waits.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.has_rested(now) && self.held.is_empty() && self.reorder_buffer.deadline().is_none()
    }

    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let rest = match self.stage {
            Stage::Collecting { .. } => None,
            Stage::Resting { until, .. } => Some(until).filter(|until| now < *until),
        };
        let reader = self.reader.as_ref().and_then(|(_, reader)| reader.deadline());
        let held = self.held.front().map(|held| held.until);
        [rest, reader, held, self.tone_until, self.reorder_buffer.deadline()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Takes a packet of the endpoint that `from` describes.
    pub(super) fn push(&mut self, now: Instant, from: &Processing, header: Header, packet: &[u8]) {
        let mut ready = Vec::new();
        let packet = rtp::copy(packet);
        self.reorder_buffer
            .push(now, header.ssrc, header.sequence, packet, |sorted| ready.push(sorted));
        ready.into_iter().for_each(|sorted| self.judge(now, from, sorted));
    }

    pub(super) fn poll(&mut self, now: Instant, from: &Processing) -> Option<Screened> {
        self.expire(now, from);
        if let Some(digit) = self.digits.pop_front() {
            return Some(Screened::Digit(digit));
        }
        let later_ms: u32 = self.held.iter().skip(1).map(|held| held.ms).sum();
        let is_full = self.held.len() > HELD_MAX;
        let may_leave = later_ms >= MARGIN_MS || is_full || self.has_rested(now);
        let is_due = |held: &mut Held| held.is_secret || held.ms == 0 || held.until <= now;
        let held = self.held.pop_front_if(|held| may_leave || is_due(held))?;
        // A flood of packets pushes out audio that was not heard to its end.
        Some(if held.is_secret || (is_full && held.ms > 0) {
            Screened::Secret(held.header)
        } else {
            Screened::Packet(held.packet)
        })
    }

    fn has_rested(&self, now: Instant) -> bool {
        matches!(self.stage, Stage::Resting { until, .. } if until <= now)
    }

    fn expire(&mut self, now: Instant, from: &Processing) {
        let mut ready = Vec::new();
        self.reorder_buffer.expire(now, |sorted| ready.push(sorted));
        ready.into_iter().for_each(|sorted| self.judge(now, from, sorted));
        if let Some(key) = self.reader.as_mut().and_then(|(_, reader)| reader.expire(now)) {
            self.collect(key);
        }
        if self.tone_until.is_some_and(|until| until <= now) {
            self.pause(now, from);
        }
    }

    fn judge(&mut self, now: Instant, from: &Processing, sorted: Sorted<Vec<u8>>) {
        let (follows_loss, is_late) =
            (matches!(sorted, Sorted::AfterLoss(_)), matches!(sorted, Sorted::Late(_)));
        let (Sorted::Next(packet) | Sorted::AfterLoss(packet) | Sorted::Late(packet)) = sorted;
        let Some((header, payload)) = Header::split(&packet) else { return };
        let (ms, is_secret) = if let Some(format) = event_format(from, header.payload_type) {
            (0, self.event(now, from, format, header, payload))
        } else if payload.is_empty() || from.comfort_noise == Some(header.payload_type) {
            self.pause(now, from);
            (0, false)
        } else if is_late {
            // Its neighbours have left, and alone it may be too short to show a tone.
            (0, true)
        } else {
            self.audio(now, from, (header, follows_loss), payload)
        };
        let until = now + Duration::from_millis(ms.into()) + SILENT_AFTER;
        self.held.push_back(Held { packet, header, until, ms, is_secret });
    }

    /// Whether a digit that begins now is secret.
    fn takes_new_digits(&self, now: Instant, from: &Processing) -> bool {
        match self.stage {
            Stage::Collecting { .. } => true,
            Stage::Resting { since, .. } => {
                from.dtmf_form == DtmfForm::Signalled && now < since + INFO_LEAD
            }
        }
    }

    /// Returns the length of a packet's audio, and whether it is secret.
    fn audio(
        &mut self,
        now: Instant,
        from: &Processing,
        (header, follows_loss): (Header, bool),
        payload: &[u8],
    ) -> (u32, bool) {
        let transcoded = from.convert.iter().map(|transcoding| transcoding.from);
        let formats = Vec::from_iter(from.formats.iter().copied().chain(transcoded));
        let mut keys = Vec::new();
        let audio = rtp::codec_of(&formats, header.payload_type).and_then(|codec| {
            let position = (header.timestamp, follows_loss);
            self.probe.listen(codec, position, payload, |key| keys.push(key)).ok()
        });
        self.tones(now, from, keys);
        let takes_new_digits = self.takes_new_digits(now, from);
        // A payload that we cannot read may hold anything.
        let Some(audio) = audio else { return (0, takes_new_digits) };
        let goes_on = |code| self.margin.is_some_and(|(last, _)| last == code);
        if let Some(code) = audio.code.filter(|code| takes_new_digits || goes_on(*code)) {
            self.hide_around(now, code);
            return (audio.ms, true);
        }
        let Some((code, margin_ms)) = self.margin else { return (audio.ms, false) };
        self.margin = (margin_ms > audio.ms).then(|| (code, margin_ms - audio.ms));
        (audio.ms, true)
    }

    fn pause(&mut self, now: Instant, from: &Processing) {
        let mut keys = Vec::new();
        self.probe.pause(|key| keys.push(key));
        self.tone_until = None;
        self.tones(now, from, keys);
    }

    /// Takes the digits that have begun or ended in the audio.
    fn tones(&mut self, now: Instant, from: &Processing, keys: Vec<DtmfEvent>) {
        let mut is_down = self.tone_until.is_some();
        // Tones beside events or INFO repeat a digit.
        for key in keys.into_iter().filter(|_| from.dtmf_form == DtmfForm::Inband) {
            is_down = matches!(key, DtmfEvent::Down(_));
            self.collect(key);
        }
        self.tone_until = is_down.then(|| now + TONE_TIMEOUT);
    }

    /// Returns true if a packet of an event is secret.
    fn event(
        &mut self,
        now: Instant,
        from: &Processing,
        format: EventFormat,
        header: Header,
        payload: &[u8],
    ) -> bool {
        let Some(&[code, flags, high, low]) = payload.first_chunk() else { return true };
        let begins = header.marker && flags & 0x80 == 0;
        let ticks = u32::from(u16::from_be_bytes([high, low]));
        let duration_ms = ticks * 1_000 / format.clock_hz.max(1);
        let is_its = |known: &KnownEvent| {
            let after = header.timestamp.wrapping_sub(known.timestamp);
            // Some senders let the timestamp run on within a digit, or keep it for the next one.
            let runs_on = !header.marker && after <= ticks;
            let is_in_time = after == 0 || after == SEGMENT_TICKS || runs_on;
            known.ssrc == header.ssrc && known.code == code && is_in_time
        };
        let known = self.events.iter().position(is_its).and_then(|at| self.events.remove(at));
        let known = known.filter(|known| !begins || now < known.heard_at + REPLAY_AFTER);
        let is_secret = match (known, self.stage) {
            (Some(known), _) => known.is_secret,
            // The other side has the beginning of a digit that went down before the collection.
            (None, Stage::Collecting { since }) => {
                let lasted = Duration::from_millis(duration_ms.saturating_sub(REPORT_MS).into());
                header.marker || since + lasted <= now
            }
            (None, Stage::Resting { .. }) => {
                self.takes_new_digits(now, from) || self.precedes_secret(header)
            }
        };
        let Header { ssrc, timestamp, .. } = header;
        self.events.push_front(KnownEvent { ssrc, code, timestamp, heard_at: now, is_secret });
        self.events.truncate(EVENTS_MAX);
        if is_secret {
            self.hide_around(now, code);
            if from.dtmf_form == DtmfForm::Events {
                self.read(now, format, header, payload);
            }
        }
        is_secret
    }

    /// Whether an event began before one that is secret.
    fn precedes_secret(&self, header: Header) -> bool {
        self.events.iter().any(|known| {
            let is_later = known.timestamp.wrapping_sub(header.timestamp).cast_signed() > 0;
            known.is_secret && known.ssrc == header.ssrc && is_later
        })
    }

    fn read(&mut self, now: Instant, format: EventFormat, header: Header, payload: &[u8]) {
        let clock_hz = format.clock_hz;
        self.reader.take_if(|(known_hz, _)| *known_hz != clock_hz);
        let (_, reader) = self.reader.get_or_insert_with(|| (clock_hz, EventReader::new(clock_hz)));
        let mut keys = Vec::new();
        // The payload has a whole report, so it cannot be refused.
        reader.read(now, header, payload, |key| keys.push(key)).ok();
        keys.into_iter().for_each(|key| self.collect(key));
    }

    fn collect(&mut self, key: DtmfEvent) {
        if let (DtmfEvent::Up(digit), Stage::Collecting { .. }) = (key, self.stage) {
            self.digits.push_back(digit);
        }
    }

    /// A part of a secret digit has come: the audio before and after it is secret too.
    fn hide_around(&mut self, now: Instant, code: u8) {
        self.held.iter_mut().for_each(|held| held.is_secret |= held.ms > 0);
        self.margin = Some((code, MARGIN_MS));
        if let Stage::Resting { until, .. } = &mut self.stage {
            *until = now + REST;
        }
    }
}
