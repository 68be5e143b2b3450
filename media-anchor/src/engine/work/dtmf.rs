//! The DTMF digits that are sent to an endpoint.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use media_dsp::DtmfWriter;
use media_types::{AudioFormat, Digit, DtmfForm, EventFormat, Processing};

/// Maximum number of digits that wait for the writer.
const WAITING_MAX: usize = 32;

/// DTMF digits must use the SSRC of the audio that the endpoint receives (RFC 4733 §2.1). If no
/// packet of that audio has been seen yet, digits wait this long for one.
const SOURCE_WAIT: Duration = Duration::from_millis(200);

/// The format in which an endpoint accepts DTMF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DtmfFormat {
    Events(EventFormat),
    /// With the length of a packet in milliseconds.
    Tones(AudioFormat, u16),
}

impl DtmfFormat {
    /// `None` if the endpoint takes no digits in its media.
    pub(super) fn of(processing: &Processing) -> Option<DtmfFormat> {
        match processing.dtmf_form {
            DtmfForm::Events => processing.events.map(DtmfFormat::Events),
            DtmfForm::Inband => {
                Some(DtmfFormat::Tones(*processing.formats.first()?, processing.own_packet_ms()))
            }
            DtmfForm::Signalled => None,
        }
    }
}

pub(super) struct DtmfSender {
    pub(super) writer: DtmfWriter,
    waiting: VecDeque<Digit>,
    wait_until: Option<Instant>,
}

impl DtmfSender {
    pub(super) fn new(format: DtmfFormat) -> DtmfSender {
        let writer = match format {
            DtmfFormat::Events(format) => DtmfWriter::events(format),
            DtmfFormat::Tones(format, packet_ms) => DtmfWriter::tones(format, packet_ms),
        };
        DtmfSender { writer, waiting: VecDeque::new(), wait_until: None }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && !self.writer.is_busy()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.writer.deadline().or(self.wait_until)
    }

    /// Queues a digit. Returns false if too many wait.
    pub(super) fn push(&mut self, now: Instant, digit: Digit) -> bool {
        if self.waiting.len() >= WAITING_MAX {
            return false;
        }
        self.waiting.push_back(digit);
        self.wait_until.get_or_insert(now + SOURCE_WAIT);
        true
    }

    /// Takes the waiting digits if their source is known, or they have waited long enough.
    pub(super) fn release(&mut self, now: Instant, knows_source: bool) -> VecDeque<Digit> {
        let may_begin = knows_source || self.writer.is_busy();
        match self.wait_until.take_if(|until| may_begin || *until <= now) {
            Some(_) => std::mem::take(&mut self.waiting),
            None => VecDeque::new(),
        }
    }
}
