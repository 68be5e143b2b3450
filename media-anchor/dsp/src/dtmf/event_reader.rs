//! Reads DTMF from telephone-event packets (RFC 4733 §2.5.2).

use std::fmt;
use std::time::{Duration, Instant};

use media_types::Digit;

use super::keypad::{DtmfEvent, END, SEGMENT_TICKS};
use crate::packet::{Header, PayloadError, ticks_after};

/// A digit is up when no packet has reported it for this long. Senders report every 20 to 50 ms.
const TIMEOUT: Duration = Duration::from_millis(300);
/// The time for which a packet of an earlier event may still arrive.
const LATE_MAX: Duration = Duration::from_secs(1);

/// Reports each digit of one endpoint once. An event is known by its timestamp, so neither its
/// first nor its last packet is needed, and audio may come between its packets. Senders that break
/// this rule are understood too: a timestamp may run on within a digit, or stay for the next one.
///
/// Call [`EventReader::read`] for each packet of events, and [`EventReader::expire`] at the
/// [`EventReader::deadline`].
pub struct EventReader {
    clock_hz: u32,
    /// Digits that went down before this time were reported by another node.
    taken_over_at: Option<Instant>,
    last: Option<Event>,
}

/// The latest event.
#[derive(Clone, Copy)]
struct Event {
    ssrc: u32,
    code: u8,
    /// The timestamps of its first and of its latest segment.
    began: u32,
    segment: u32,
    /// The duration of the latest segment so far.
    segment_ticks: u32,
    /// The sequence number of its newest packet.
    sequence: u16,
    heard_at: Instant,
    /// Whether a packet had the end flag.
    ended: bool,
    /// Whether it was reported as down, and not yet as up.
    down: bool,
}

/// One report of an event (RFC 4733 §2.3).
#[derive(Clone, Copy)]
struct Report {
    header: Header,
    code: u8,
    end: bool,
    ticks: u32,
}

/// The relation of a report to the latest event.
enum Relation {
    SameSegment,
    /// The same segment under a later timestamp, which §2.5.1.2 forbids.
    RunsOn,
    NextSegment,
    Earlier,
    New,
}

impl Event {
    fn relation(&self, now: Instant, report: &Report) -> Relation {
        let Report { header, code, end, .. } = *report;
        let after = ticks_after(header.timestamp, self.segment);
        let quiet = now.saturating_duration_since(self.heard_at);
        if header.ssrc != self.ssrc {
            return Relation::New;
        }
        if after < 0 && quiet < LATE_MAX {
            return Relation::Earlier;
        }
        let ahead = header.sequence.wrapping_sub(self.sequence).cast_signed();
        // Only the sequence numbers order digits that share a timestamp.
        if after == 0 && code != self.code && ahead < 0 && !header.marker && quiet < TIMEOUT {
            return Relation::Earlier;
        }
        // Test tools play the same packets for each repetition of a digit.
        let replayed = header.marker && quiet >= TIMEOUT;
        let begins_again = self.ended && (replayed || (ahead > 0 && !end));
        if code != self.code || begins_again {
            return Relation::New;
        }
        if after == 0 {
            return Relation::SameSegment;
        }
        if self.runs_on(report, after) {
            return Relation::RunsOn;
        }
        // §2.5.1.3: a segment begins where the one before it ends, and has no marker.
        let adjoins = after == i64::from(SEGMENT_TICKS) || after == i64::from(self.segment_ticks);
        if adjoins && !self.ended && !header.marker { Relation::NextSegment } else { Relation::New }
    }

    /// Whether a report that is `after` ticks later continues the duration so far. The next digit
    /// would begin after the end of this one, with a duration of its own.
    fn runs_on(&self, report: &Report, after: i64) -> bool {
        if report.header.marker || after < 0 {
            return false;
        }
        let ticks = i64::from(report.ticks);
        let grows = !self.ended && report.ticks > self.segment_ticks && after <= ticks;
        let stands = report.ticks == self.segment_ticks && after < ticks;
        grows || stands
    }

    fn digit(&self, clock_hz: u32) -> Digit {
        let ticks =
            u64::from(self.segment.wrapping_sub(self.began)) + u64::from(self.segment_ticks);
        let ms = ticks * 1_000 / u64::from(clock_hz);
        Digit { code: self.code, duration_ms: u16::try_from(ms).unwrap_or(u16::MAX) }
    }
}

impl EventReader {
    /// A reader for events whose durations count at `clock_hz`.
    pub fn new(clock_hz: u32) -> EventReader {
        EventReader { clock_hz: clock_hz.max(1), taken_over_at: None, last: None }
    }

    /// A reader that ignores a digit whose duration says that it went down before `now`.
    pub fn after_takeover(clock_hz: u32, now: Instant) -> EventReader {
        EventReader { taken_over_at: Some(now), ..EventReader::new(clock_hz) }
    }

    /// Reads a packet. Events other than digits and the hook flash are ignored.
    pub fn read(
        &mut self,
        now: Instant,
        mut header: Header,
        payload: &[u8],
        mut out: impl FnMut(DtmfEvent),
    ) -> Result<(), PayloadError> {
        let (reports, _) = payload.as_chunks::<4>();
        if reports.is_empty() {
            return Err(PayloadError::Length);
        }
        // §2.5.1.5: a packet may have several events, each of which begins where the last one ended.
        for (index, &[code, flags, high, low]) in reports.iter().enumerate() {
            let ticks = u32::from(u16::from_be_bytes([high, low]));
            let end = flags & END != 0;
            let is_filler = index > 0 && ticks == 0;
            if code <= Digit::FLASH && !is_filler {
                self.report(now, Report { header, code, end, ticks }, &mut out);
            }
            if !end {
                break;
            }
            header.timestamp = header.timestamp.wrapping_add(ticks);
        }
        Ok(())
    }

    /// The time at which the digit that is down counts as up, unless another packet reports it.
    pub fn deadline(&self) -> Option<Instant> {
        self.last.filter(|event| event.down).map(|event| event.heard_at + TIMEOUT)
    }

    /// The `Up` of a digit whose last packets were lost.
    pub fn expire(&mut self, now: Instant) -> Option<DtmfEvent> {
        if self.deadline()? <= now { self.release() } else { None }
    }

    fn report(&mut self, now: Instant, report: Report, out: &mut impl FnMut(DtmfEvent)) {
        let relation = self.last.map_or(Relation::New, |last| last.relation(now, &report));
        match (relation, &mut self.last) {
            (Relation::Earlier, _) => return,
            (Relation::SameSegment, Some(event)) => {
                event.segment_ticks = event.segment_ticks.max(report.ticks);
            }
            (Relation::RunsOn, Some(event)) => {
                let run = report.header.timestamp.wrapping_sub(event.segment);
                event.began = event.began.wrapping_add(run);
                event.segment = report.header.timestamp;
                event.segment_ticks = report.ticks;
            }
            (Relation::NextSegment, Some(event)) => {
                event.segment = report.header.timestamp;
                event.segment_ticks = report.ticks;
            }
            (Relation::New, _) | (_, None) => self.begin(now, report, out),
        }
        if let Some(event) = &mut self.last {
            if report.header.sequence.wrapping_sub(event.sequence).cast_signed() > 0 {
                event.sequence = report.header.sequence;
            }
            event.heard_at = now;
            event.ended |= report.end;
        }
        if report.end {
            self.release().into_iter().for_each(out);
        }
    }

    fn begin(&mut self, now: Instant, report: Report, out: &mut impl FnMut(DtmfEvent)) {
        self.release().into_iter().for_each(&mut *out);
        let mut event = Event {
            ssrc: report.header.ssrc,
            code: report.code,
            began: report.header.timestamp,
            segment: report.header.timestamp,
            segment_ticks: report.ticks,
            sequence: report.header.sequence,
            heard_at: now,
            ended: false,
            down: true,
        };
        let digit = event.digit(self.clock_hz);
        // The marker bit is set on the first packet of a digit, so no other node can have reported
        // a digit that arrives with it.
        if let Some(taken_over_at) = self.taken_over_at
            && !report.header.marker
        {
            event.down = taken_over_at + Duration::from_millis(digit.duration_ms.into()) <= now;
        }
        if event.down {
            out(DtmfEvent::Down(digit));
        }
        self.last = Some(event);
    }

    fn release(&mut self) -> Option<DtmfEvent> {
        let event = self.last.as_mut().filter(|event| event.down)?;
        event.down = false;
        Some(DtmfEvent::Up(event.digit(self.clock_hz)))
    }
}

impl fmt::Debug for EventReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("EventReader").field("clock_hz", &self.clock_hz).finish_non_exhaustive()
    }
}
