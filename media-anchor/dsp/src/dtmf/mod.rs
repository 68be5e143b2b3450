//! DTMF, as telephone-event packets (RFC 4733) and as in-band tones (ITU-T Q.23).

mod detector;
mod event_reader;
#[cfg(test)]
mod event_tests;
mod filter;
mod keypad;
mod probe;
mod segments;
#[cfg(test)]
mod tone_tests;
mod writer;

pub use self::event_reader::EventReader;
pub(crate) use self::filter::ToneFilter;
pub use self::keypad::DtmfEvent;
pub use self::probe::{ProbedAudio, ToneProbe};
pub use self::segments::Segments;
pub use self::writer::{DtmfPacket, DtmfWriter};
