//! DTMF events (RFC 4733) whose payload type or clock rate differs between the sides of a stream.
//!
//! Browsers count events of an Opus stream at 48 kHz, most phones at 8 kHz. Only the duration in an
//! event's payload is counted at its own rate. The timestamp belongs to the audio, which passes
//! unchanged, so it stays too, except within events that are longer than a 16-bit duration: these
//! are cut into segments (RFC 4733 §2.5.1.3), and the sides cut them at different places.

use media_dsp::Segments;
use media_types::Dtmf;

use crate::rtp::RtpHeader;

/// The longest duration of a segment.
const SEGMENT: u32 = 0xffff;

/// The end flag in the second byte of an event.
const END: u8 = 0x80;

/// Converts the events that an endpoint sends.
#[derive(Debug)]
pub(super) struct EventTranslator {
    formats: Dtmf,
    current: Option<Event>,
}

/// An event that may have several segments.
#[derive(Clone, Copy, Debug)]
struct Event {
    code: u8,
    /// Timestamps of its first and of its last received segment.
    began: u32,
    segment: u32,
    sent: Segments,
}

impl EventTranslator {
    pub(super) fn new(formats: Dtmf) -> EventTranslator {
        EventTranslator { formats, current: None }
    }

    pub(super) fn formats(&self) -> Dtmf {
        self.formats
    }

    /// Rewrites an RTP packet if it carries an event. Returns by how much its timestamp is later than
    /// the beginning of the event.
    pub(super) fn convert(&mut self, header: &RtpHeader, packet: &mut [u8]) -> Option<u32> {
        let Dtmf { from, to } = self.formats;
        if header.payload_type != from.payload_type {
            return None;
        }
        let payload = header.payload_at(packet)?;
        let &[code, flags, high, low] = packet.get(payload..)?.first_chunk()?;
        let event = self.event(code, header.timestamp);
        let before = header.timestamp.wrapping_sub(event.began);
        let length = u64::from(before) + u64::from(u16::from_be_bytes([high, low]));
        let length = length * u64::from(to.clock_hz) / u64::from(from.clock_hz.max(1));
        let length = u32::try_from(length).unwrap_or(u32::MAX);
        let (later, duration) = event.sent.report(length, flags & END != 0);
        let timestamp = event.began.wrapping_add(later);
        if let Some(fixed) = packet.first_chunk_mut::<8>() {
            fixed[1] = fixed[1] & 0x80 | to.payload_type;
            fixed[4..].copy_from_slice(&timestamp.to_be_bytes());
        }
        if let Some(slot) = packet.get_mut(payload + 2..payload + 4) {
            slot.copy_from_slice(&duration.to_be_bytes());
        }
        Some(later)
    }

    /// The event that a packet belongs to. A segment begins where the longest one before it ends.
    fn event(&mut self, code: u8, timestamp: u32) -> &mut Event {
        // A packet of an earlier segment may be late.
        self.current.take_if(|event| {
            let after = timestamp.wrapping_sub(event.began);
            let latest = event.segment.wrapping_sub(event.began).saturating_add(SEGMENT);
            event.code != code || !after.is_multiple_of(SEGMENT) || after > latest
        });
        let new = Event { code, began: timestamp, segment: timestamp, sent: Segments::default() };
        let event = self.current.get_or_insert(new);
        if timestamp == event.segment.wrapping_add(SEGMENT) {
            event.segment = timestamp;
        }
        event
    }
}

#[cfg(test)]
mod tests {
    use media_types::EventFormat;

    use super::*;
    use crate::rtp::{Packet, classify};

    const BROWSER: EventFormat = EventFormat { payload_type: 110, clock_hz: 48_000 };
    const PHONE: EventFormat = EventFormat { payload_type: 101, clock_hz: 8_000 };

    fn packet(format: EventFormat, timestamp: u32, code: u8, duration: u16) -> Vec<u8> {
        // The marker bit, and a header extension of one word.
        let mut packet = vec![0x90, 0x80 | format.payload_type, 0, 1];
        packet.extend(timestamp.to_be_bytes());
        packet.extend([0, 0, 0, 7, 0xbe, 0xde, 0, 1, 1, 2, 3, 4, code, 0x0a]);
        packet.extend(duration.to_be_bytes());
        packet
    }

    fn converted(translator: &mut EventTranslator, mut packet: Vec<u8>) -> Vec<u8> {
        let Packet::Rtp(header) = classify(&packet) else { panic!("no RTP") };
        translator.convert(&header, &mut packet);
        packet
    }

    #[test]
    fn rfc4733_durations_follow_the_clock_rate() {
        let mut down = EventTranslator::new(Dtmf { from: BROWSER, to: PHONE });
        for duration in [960, 4_800] {
            let sent = converted(&mut down, packet(BROWSER, 500, 5, duration));
            assert_eq!(sent, packet(PHONE, 500, 5, duration / 6));
        }
        let mut up = EventTranslator::new(Dtmf { from: PHONE, to: BROWSER });
        assert_eq!(converted(&mut up, packet(PHONE, 9, 11, 160)), packet(BROWSER, 9, 11, 960));
        let speech = packet(EventFormat { payload_type: 111, ..PHONE }, 9, 1, 1);
        assert_eq!(converted(&mut up, speech.clone()), speech);
    }

    #[test]
    fn rfc4733_2_5_1_3_long_events_have_segments_of_the_other_clock() {
        // Two seconds: 96,000 ticks for the browser, 16,000 for the phone.
        let mut up = EventTranslator::new(Dtmf { from: PHONE, to: BROWSER });
        let sent = converted(&mut up, packet(PHONE, 100, 1, 11_040));
        assert_eq!(sent, packet(BROWSER, 100, 1, 65_535), "the segments adjoin");
        let sent = converted(&mut up, packet(PHONE, 100, 1, 16_000));
        assert_eq!(sent, packet(BROWSER, 100 + 65_535, 1, 30_465));
        let mut down = EventTranslator::new(Dtmf { from: BROWSER, to: PHONE });
        converted(&mut down, packet(BROWSER, 100, 1, 65_535));
        let sent = converted(&mut down, packet(BROWSER, 100 + 65_535, 1, 30_465));
        assert_eq!(sent, packet(PHONE, 100, 1, 16_000), "one event, not two");
        let late = converted(&mut down, packet(BROWSER, 100, 1, 60_000));
        assert_eq!(late, packet(PHONE, 100, 1, 10_000));
        let sent = converted(&mut down, packet(BROWSER, 100 + 65_535, 1, 31_425));
        assert_eq!(sent, packet(PHONE, 100, 1, 16_160), "a late packet divides nothing");
        // The same digit again.
        let sent = converted(&mut down, packet(BROWSER, 400_000, 1, 960));
        assert_eq!(sent, packet(PHONE, 400_000, 1, 160));
    }

    #[test]
    fn short_packets_are_left_alone() {
        let mut translator = EventTranslator::new(Dtmf { from: PHONE, to: BROWSER });
        let whole = packet(PHONE, 1, 1, 1);
        for len in 0..whole.len() {
            let mut cut = whole[..len].to_vec();
            if let Packet::Rtp(header) = classify(&cut) {
                translator.convert(&header, &mut cut);
                assert_eq!(cut, whole[..len]);
            }
        }
    }
}
