//! The RTP stream that the caller gets: one packet every 20 ms, of audio or of a DTMF digit.

use std::collections::VecDeque;
use std::time::Instant;

use media_dsp::{DtmfWriter, Header};
use media_types::{Digit, EventFormat};

use super::audio::{FRAME_TICKS, Format, FromBot};
use super::playout::Playout;

pub(super) struct Voice {
    /// The header of the next packet of audio.
    header: Header,
    converter: FromBot,
    digits: VecDeque<Digit>,
    writer: Option<DtmfWriter>,
}

impl Voice {
    pub(super) fn new(ssrc: u32, format: Format) -> Voice {
        let converter = FromBot::new(format);
        let payload_type = converter.payload_type();
        let header = Header { marker: true, payload_type, ssrc, ..Header::default() };
        Voice { header, converter, digits: VecDeque::new(), writer: None }
    }

    /// Must not be called while it [is dialling](Voice::is_dialling).
    pub(super) fn press(&mut self, digits: Vec<Digit>) {
        self.digits = digits.into();
    }

    /// Whether digits are being sent. The audio behind them waits.
    pub(super) fn is_dialling(&self) -> bool {
        self.writer.is_some() || !self.digits.is_empty()
    }

    /// Leaves out frames for which the process was too late.
    pub(super) fn skip(&mut self, frames: u32) {
        self.header.timestamp =
            self.header.timestamp.wrapping_add(FRAME_TICKS.wrapping_mul(frames));
    }

    /// The packet of the frame that begins `at`. There is none at the end of a digit's pause.
    pub(super) fn next_packet(
        &mut self,
        at: Instant,
        playout: &mut Playout,
        events: Option<EventFormat>,
    ) -> Option<Vec<u8>> {
        let header = self.header;
        self.skip(1);
        if self.writer.is_none()
            && let (Some(digit), Some(events)) = (self.digits.pop_front(), events)
        {
            self.writer.insert(DtmfWriter::events(events)).press(at, digit);
        }
        let packet = match &mut self.writer {
            Some(writer) => writer.poll(at, header.timestamp).map(|digit| {
                let (marker, payload_type) = (digit.marker, digit.payload_type);
                let header = Header { marker, payload_type, timestamp: digit.timestamp, ..header };
                header.packet(digit.payload, 0)
            }),
            None => Some(header.packet(&self.converter.convert(playout.next_frame()), 0)),
        };
        self.writer.take_if(|writer| !writer.is_busy());
        self.header.marker = false;
        self.header.sequence = header.sequence.wrapping_add(packet.is_some().into());
        packet
    }
}
