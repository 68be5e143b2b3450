//! Audio without sockets, threads or clocks: codecs, digits, sounds, recordings and scores.
//!
//! | Module | Job |
//! |---|---|
//! | `codec` | payloads to samples and back |
//! | `convert` | one direction of a stream from one codec to another |
//! | `digits` | keys as telephone events and as tones |
//! | `sound` | announcements, music and ringback, ready to send |
//! | `record` | both directions of a call in a WAV file |
//! | `score` | the E-model |
//!
//! A payload is always given without the RTP header, its extension and padding.

mod codec;
mod convert;
mod digits;
mod packet;
mod record;
mod resample;
mod score;
mod signal;
mod sound;

pub use codec::{Decoder, Encoder, SilenceDetector, change_law, packet_ticks};
pub use convert::{Conversions, Converted, Converter, TimestampScale, Tones};
pub use digits::{EventReader, Key, KeyPacket, KeyWriter};
pub use packet::{Header, PayloadError};
pub use record::{Medium, PartFile, Recording, finish_left_file, left_files};
pub use score::{Impairments, mos};
pub use signal::Rate;
pub use sound::{Sound, SoundError};
