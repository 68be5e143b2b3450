//! Turns the packets of one track into audio that keeps step with the clock, and into DTMF digits.
//!
//! Loss, hold and silence suppression become silence: a bot finds the end of a sentence by it, and
//! proxies close idle connections. Audio for which silence has been sent already is dropped, or it would delay
//! the track for good.

use std::collections::VecDeque;
use std::io::Read as _;
use std::time::{Duration, Instant};

use media_dsp::{DtmfEvent, Header, ReorderBuffer, ReorderLimits, Sorted};
use media_types::{AudioCodec, Digit};

use super::audio::{FRAME_TICKS, Format, TICK, ToBot, codec_of};
use super::digits::Digits;
use crate::protocol::Role;

const REORDER: Duration = Duration::from_millis(40);
/// Silence is added once the audio is this far behind the clock. It must outlast a packet of 60 ms.
const PARTY_LAG_MAX: Duration = Duration::from_millis(100);
/// A listener need not reply, so it waits longer for a network that stalls, and loses no word.
const LISTENER_LAG_MAX: Duration = Duration::from_millis(500);
/// Audio is dropped once it is this far ahead of the clock.
const LEAD_MAX: Duration = Duration::from_millis(100);
/// A longer pause of this process is not made up for.
const STALL: Duration = Duration::from_secs(1);
/// RFC 3551 §3. DTMF is the only format with such a payload type.
const DYNAMIC_TYPES: std::ops::RangeFrom<u8> = 96..;

type Packet = (Header, Vec<u8>);

/// Call [`JitterBuffer::receive`] for each packet. Call [`JitterBuffer::tick`] for each frame, and then take the
/// frames and digits.
pub(super) struct JitterBuffer {
    reorder_buffer: ReorderBuffer<Packet>,
    timeline: Timeline,
    lag_max: Duration,
    /// A listener gets no DTMF, which may be a PIN.
    digits: Option<Box<Digits>>,
}

struct Timeline {
    format: Format,
    converter: ToBot,
    samples: VecDeque<u8>,
    /// The timestamp that follows the last audio, with the silence that was added since.
    next_timestamp: Option<u32>,
    /// The time up to which the samples reach, counted from the start of the stream.
    reached: Instant,
}

fn ticks_in(time: Duration) -> u32 {
    u32::try_from(time.as_micros() / TICK.as_micros()).unwrap_or(u32::MAX)
}

/// Rounds down to whole frames. A frame that spans two packets would wait for the second.
fn whole_frames(ticks: u32) -> u32 {
    ticks - ticks % FRAME_TICKS
}

impl Timeline {
    fn advance(&mut self, ticks: u32) {
        self.reached += TICK * ticks;
        self.next_timestamp = self.next_timestamp.map(|next| next.wrapping_add(ticks));
    }

    fn add_silence(&mut self, ticks: u32) {
        self.samples.extend(std::iter::repeat_n(self.format.silence(), self.format.bytes(ticks)));
        self.advance(ticks);
    }

    fn add_packet(&mut self, now: Instant, codec: AudioCodec, (header, payload): Packet) {
        let Ok(ticks @ 1..) = u32::try_from(payload.len()) else { return };
        let Some(audio) = self.converter.convert(codec, payload) else { return };
        // The silence with which the packet would end now.
        let room =
            ticks_in(now.saturating_duration_since(self.reached).min(STALL)).saturating_sub(ticks);
        let gap = self.next_timestamp.map(|next| header.timestamp.wrapping_sub(next).cast_signed());
        self.add_silence(match gap.map(u32::try_from) {
            Some(Ok(gap)) if gap <= room + ticks_in(LEAD_MAX) => gap,
            // The packet is late.
            Some(Err(_)) => 0,
            // The first packet, or one after a jump of the timestamps, takes its place by the clock.
            Some(Ok(_)) | None => whole_frames(room),
        });
        self.next_timestamp = Some(header.timestamp);
        self.samples.extend(audio);
        self.advance(ticks);
    }

    /// Drops the oldest samples if the newest are too far ahead of the clock, and returns their duration.
    fn drop_lead(&mut self, now: Instant) -> Duration {
        let lead = self.reached.saturating_duration_since(now);
        if lead <= LEAD_MAX {
            return Duration::ZERO;
        }
        let bytes = self.format.bytes(whole_frames(ticks_in(lead))).min(self.samples.len());
        self.samples.drain(..bytes);
        self.reached -= self.format.duration(bytes);
        self.format.duration(bytes)
    }
}

impl JitterBuffer {
    pub(super) fn new(now: Instant, format: Format, role: Role) -> JitterBuffer {
        let limits = ReorderLimits {
            first_wait: REORDER,
            shortest_wait: REORDER,
            longest_wait: REORDER,
            ..ReorderLimits::SPEECH
        };
        JitterBuffer {
            reorder_buffer: ReorderBuffer::new(limits),
            timeline: Timeline {
                format,
                converter: ToBot::new(format),
                samples: VecDeque::new(),
                next_timestamp: None,
                reached: now,
            },
            lag_max: match role {
                Role::Party => PARTY_LAG_MAX,
                Role::Listener => LISTENER_LAG_MAX,
            },
            digits: (role == Role::Party).then(|| Box::new(Digits::new(now))),
        }
    }

    /// A stream begins, whose tracks count their time from `now`.
    pub(super) fn restart(&mut self, now: Instant) {
        self.timeline.samples.clear();
        self.timeline.next_timestamp = None;
        self.timeline.reached = now;
    }

    pub(super) fn receive(&mut self, now: Instant, packet: &[u8]) {
        let Some((header, payload)) = Header::split(packet) else { return };
        if let Some(digits) = &mut self.digits
            && DYNAMIC_TYPES.contains(&header.payload_type)
        {
            digits.read_event(now, header, payload);
        }
        // Packets without audio count too, or their sequence numbers would look like a loss.
        let out = |sorted| take(now, sorted, &mut self.timeline, self.digits.as_deref_mut());
        self.reorder_buffer.push(
            now,
            header.ssrc,
            header.sequence,
            (header, payload.to_vec()),
            out,
        );
    }

    /// Takes the digit of the INFO with this CSeq.
    pub(super) fn receive_info(&mut self, now: Instant, seq: u32, digit: Digit) {
        if let Some(digits) = &mut self.digits {
            digits.read_info(now, seq, digit);
        }
    }

    /// Returns the duration of the audio that it has dropped.
    pub(super) fn tick(&mut self, now: Instant) -> Duration {
        let timeline = &mut self.timeline;
        self.reorder_buffer
            .expire(now, |sorted| take(now, sorted, timeline, self.digits.as_deref_mut()));
        if timeline.reached + STALL < now {
            timeline.reached = now;
        }
        if let Some(digits) = &mut self.digits {
            digits.tick(now);
            if timeline.reached + self.lag_max < now {
                digits.pause(now);
            }
        }
        while timeline.reached + self.lag_max < now {
            timeline.add_silence(FRAME_TICKS);
        }
        timeline.drop_lead(now)
    }

    pub(super) fn next_frame(&mut self) -> Option<Vec<u8>> {
        let Timeline { samples, format, .. } = &mut self.timeline;
        let bytes = format.bytes(FRAME_TICKS);
        if samples.len() < bytes {
            return None;
        }
        let mut frame = vec![0; bytes];
        samples.read_exact(&mut frame).ok()?;
        Some(frame)
    }

    pub(super) fn next_dtmf(&mut self) -> Option<DtmfEvent> {
        self.digits.as_mut()?.next_event()
    }
}

fn take(
    now: Instant,
    sorted: Sorted<Packet>,
    timeline: &mut Timeline,
    digits: Option<&mut Digits>,
) {
    let ((header, payload), follows_loss) = match sorted {
        Sorted::Next(packet) => (packet, false),
        Sorted::AfterLoss(packet) => (packet, true),
        Sorted::Late(_) => return,
    };
    let Some(codec) = codec_of(header.payload_type) else { return };
    if let Some(digits) = digits {
        digits.read_audio(now, codec, (header.timestamp, follows_loss), &payload);
    }
    timeline.add_packet(now, codec, (header, payload));
}
