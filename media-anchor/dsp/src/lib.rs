//! Audio without sockets, threads or clocks: codecs, DTMF, prompts, recordings and MOS.
//!
//! | Module | Job |
//! |---|---|
//! | `codec` | payloads to samples and back |
//! | `resample`, `fir` | samples at another rate, and the filters for that |
//! | `reorder_buffer` | late and reordered packets back in order |
//! | `transcode` | one direction of a stream from one codec to another |
//! | `dtmf` | DTMF as RFC 4733 events and as in-band tones |
//! | `sound` | announcements, music on hold and ringback tones, ready to send |
//! | `record` | both directions of a call in a WAV file |
//! | `mos` | the E-model |
//! | `library` | libraries that the machine may lack |
//!
//! A payload is always given without the RTP header, its extension and padding.

mod codec;
mod dtmf;
mod fir;
mod library;
mod mixer;
mod mos;
mod packet;
mod record;
mod reorder_buffer;
mod resample;
mod signal;
mod sound;
mod transcode;

pub use codec::{
    Decoder, Encoder, OpusSettings, SilenceDetector, change_law, load_amr, mode_request,
    packet_ticks, silent_byte,
};
pub use dtmf::{DtmfEvent, DtmfPacket, DtmfWriter, EventReader, ProbedAudio, Segments, ToneProbe};
pub use library::library_function;
pub use mixer::{MixFormat, Mixer};
pub use mos::{Impairments, mos};
pub use packet::{Header, PayloadError};
pub use record::{FinishedFile, Medium, PartFile, Recording, finish_left_file, left_files};
pub use reorder_buffer::{ReorderBuffer, ReorderLimits, Sorted};
pub use resample::Resampler;
pub use signal::Rate;
pub use sound::{Mp3, Sound, SoundError, read_wav, resampled, without_id3};
pub use transcode::{TimestampScale, Tones, Transcoded, Transcoder, TranscodingPlan};
