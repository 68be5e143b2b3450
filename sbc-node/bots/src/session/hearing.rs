//! Turns the packets of one track into audio without holes, and into DTMF digits.
//!
//! Loss, hold and silence suppression become silence: a bot finds the end of a sentence by it, and
//! proxies close idle connections.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use media_dsp::{DtmfEvent, EventReader, Header, Sorted, Sorter, SorterLimits, change_law};
use media_types::AudioCodec;

use super::rtp::{self, FRAME, FRAME_BYTES, Frame, PCMA, PCMU, SILENCE};

const REORDER: Duration = Duration::from_millis(40);
/// Silence is added once the audio is this far behind the clock. It must outlast a packet of 60 ms.
const LAG_MAX: Duration = Duration::from_millis(100);
/// A longer pause of this process is not made up for.
const STALL: Duration = Duration::from_secs(1);
/// The most samples that stand for lost packets.
const GAP_MAX: u32 = 1_600;

/// Call [`Hearing::receive`] for each packet. Call [`Hearing::tick`] for each frame, and then take the
/// frames and digits.
pub(super) struct Hearing {
    sorter: Sorter<(Header, Vec<u8>)>,
    events: EventReader,
    timeline: Timeline,
    digits: VecDeque<char>,
}

struct Timeline {
    samples: VecDeque<u8>,
    /// The timestamp that follows the last audio, with the silence that was added since.
    next_timestamp: Option<u32>,
    /// The time up to which the samples reach, counted from the start of the call.
    reached: Instant,
}

impl Timeline {
    fn add(&mut self, audio: impl ExactSizeIterator<Item = u8>) {
        let ticks = u32::try_from(audio.len()).unwrap_or(0);
        self.reached += Duration::from_micros(125) * ticks;
        self.next_timestamp = self.next_timestamp.map(|next| next.wrapping_add(ticks));
        self.samples.extend(audio);
    }

    fn take(&mut self, sorted: Sorted<(Header, Vec<u8>)>) {
        let (Sorted::Next((header, audio)) | Sorted::AfterLoss((header, audio))) = sorted else {
            return;
        };
        if audio.is_empty() {
            return;
        }
        let gap = self.next_timestamp.map_or(0, |next| header.timestamp.wrapping_sub(next));
        if gap <= GAP_MAX {
            self.add((0..gap).map(|_| SILENCE));
        }
        self.next_timestamp = Some(header.timestamp);
        self.add(audio.into_iter());
    }
}

impl Hearing {
    pub(super) fn new(now: Instant) -> Hearing {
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
            timeline: Timeline { samples: VecDeque::new(), next_timestamp: None, reached: now },
            digits: VecDeque::new(),
        }
    }

    /// `events` is the payload type of DTMF.
    pub(super) fn receive(&mut self, now: Instant, packet: &[u8], events: Option<u8>) {
        let Some((header, payload)) = rtp::read(packet) else { return };
        if Some(header.payload_type) == events {
            // A payload that is too short has no digit.
            let _ = self.events.read(now, header, payload, |event| {
                if let DtmfEvent::Down(digit) = event {
                    self.digits.push_back(digit.key());
                }
            });
        }
        // Packets without audio count too, or their sequence numbers would look like a loss.
        let is_audio = matches!(header.payload_type, PCMU | PCMA);
        let mut audio = if is_audio { payload.to_vec() } else { Vec::new() };
        if header.payload_type == PCMA {
            change_law(AudioCodec::Pcma, AudioCodec::Pcmu, &mut audio);
        }
        let out = |sorted| self.timeline.take(sorted);
        self.sorter.push(now, header.ssrc, header.sequence, (header, audio), out);
    }

    pub(super) fn tick(&mut self, now: Instant) {
        self.events.expire(now);
        let timeline = &mut self.timeline;
        self.sorter.expire(now, |sorted| timeline.take(sorted));
        // Limit the lead of a caller whose clock is fast. It would delay the silence in the next pause.
        timeline.reached = timeline.reached.min(now + FRAME);
        if timeline.reached + STALL < now {
            timeline.reached = now;
        }
        while timeline.reached + LAG_MAX < now {
            timeline.add([SILENCE; FRAME_BYTES].into_iter());
        }
    }

    pub(super) fn next_frame(&mut self) -> Option<Frame> {
        let samples = &mut self.timeline.samples;
        (samples.len() >= FRAME_BYTES)
            .then(|| std::array::from_fn(|_| samples.pop_front().unwrap_or(SILENCE)))
    }

    pub(super) fn next_digit(&mut self) -> Option<char> {
        self.digits.pop_front()
    }
}
