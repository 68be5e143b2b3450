//! Turns the packets of one track into audio without holes, and into DTMF digits.
//!
//! Loss, hold and silence suppression become silence: a bot finds the end of a sentence by it, and
//! proxies close idle connections.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use media_dsp::{DtmfEvent, EventReader, Header, Sorted, Sorter, SorterLimits};

use super::audio::{FRAME, FRAME_TICKS, Format, ToBot};

const REORDER: Duration = Duration::from_millis(40);
/// Silence is added once the audio is this far behind the clock. It must outlast a packet of 60 ms.
const LAG_MAX: Duration = Duration::from_millis(100);
/// A longer pause of this process is not made up for.
const STALL: Duration = Duration::from_secs(1);
/// The most ticks that stand for lost packets.
const GAP_MAX: u32 = 1_600;
/// RFC 3551 §3. DTMF is the only format with such a payload type.
const DYNAMIC_TYPES: std::ops::RangeFrom<u8> = 96..;

/// Call [`Hearing::receive`] for each packet. Call [`Hearing::tick`] for each frame, and then take the
/// frames and digits.
pub(super) struct Hearing {
    sorter: Sorter<(Header, Vec<u8>)>,
    events: EventReader,
    timeline: Timeline,
    digits: VecDeque<DtmfEvent>,
}

struct Timeline {
    format: Format,
    converter: ToBot,
    samples: VecDeque<u8>,
    /// The timestamp that follows the last audio, with the silence that was added since.
    next_timestamp: Option<u32>,
    /// The time up to which the samples reach, counted from the start of the call.
    reached: Instant,
}

impl Timeline {
    fn advance(&mut self, ticks: u32) {
        self.reached += Duration::from_micros(125) * ticks;
        self.next_timestamp = self.next_timestamp.map(|next| next.wrapping_add(ticks));
    }

    fn add_silence(&mut self, ticks: u32) {
        self.samples.extend(std::iter::repeat_n(self.format.silence(), self.format.bytes(ticks)));
        self.advance(ticks);
    }

    fn take(&mut self, sorted: Sorted<(Header, Vec<u8>)>) {
        let (Sorted::Next((header, payload)) | Sorted::AfterLoss((header, payload))) = sorted
        else {
            return;
        };
        let Ok(ticks @ 1..) = u32::try_from(payload.len()) else { return };
        let Some(audio) = self.converter.convert(header.payload_type, payload) else { return };
        let gap = self.next_timestamp.map_or(0, |next| header.timestamp.wrapping_sub(next));
        if gap <= GAP_MAX {
            self.add_silence(gap);
        }
        self.next_timestamp = Some(header.timestamp);
        self.samples.extend(audio);
        self.advance(ticks);
    }
}

impl Hearing {
    pub(super) fn new(now: Instant, format: Format) -> Hearing {
        let limits = SorterLimits {
            first_wait: REORDER,
            shortest_wait: REORDER,
            longest_wait: REORDER,
            ..SorterLimits::SPEECH
        };
        Hearing {
            sorter: Sorter::new(limits),
            // A digit that is down already has reached the bot by the former node.
            events: EventReader::after_takeover(8_000, now),
            timeline: Timeline {
                format,
                converter: ToBot::new(format),
                samples: VecDeque::new(),
                next_timestamp: None,
                reached: now,
            },
            digits: VecDeque::new(),
        }
    }

    pub(super) fn receive(&mut self, now: Instant, packet: &[u8], takes_dtmf: bool) {
        let Some((header, payload)) = Header::split(packet) else { return };
        if takes_dtmf && DYNAMIC_TYPES.contains(&header.payload_type) {
            // A payload that is too short has no digit.
            let _ = self.events.read(now, header, payload, |event| self.digits.push_back(event));
        }
        // Packets without audio count too, or their sequence numbers would look like a loss.
        let out = |sorted| self.timeline.take(sorted);
        self.sorter.push(now, header.ssrc, header.sequence, (header, payload.to_vec()), out);
    }

    pub(super) fn tick(&mut self, now: Instant) {
        self.digits.extend(self.events.expire(now));
        let timeline = &mut self.timeline;
        self.sorter.expire(now, |sorted| timeline.take(sorted));
        // Limit the lead of a caller whose clock is fast. It would delay the silence in the next pause.
        timeline.reached = timeline.reached.min(now + FRAME);
        if timeline.reached + STALL < now {
            timeline.reached = now;
        }
        while timeline.reached + LAG_MAX < now {
            timeline.add_silence(FRAME_TICKS);
        }
    }

    pub(super) fn next_frame(&mut self) -> Option<Vec<u8>> {
        let Timeline { samples, format, .. } = &mut self.timeline;
        let bytes = format.bytes(FRAME_TICKS);
        (samples.len() >= bytes).then(|| samples.drain(..bytes).collect())
    }

    pub(super) fn next_dtmf(&mut self) -> Option<DtmfEvent> {
        self.digits.pop_front()
    }
}
