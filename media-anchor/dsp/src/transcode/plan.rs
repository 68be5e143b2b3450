//! The settings of a transcoder, and the path that they give each packet.

use media_types::{AudioCodec, PacketTime, Transcoding};
use smallvec::SmallVec;

use crate::codec::{Law, OpusSettings, amr, cost, ends_talkspurt, packet_ticks};

/// The microseconds that a packet takes besides its codecs.
const PACKET_COST: u32 = 3;

/// The transcoding of one direction of a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TranscodingPlan {
    /// One for each payload type of audio. For `tones` or `packet_time`, both formats may be the
    /// same.
    pub formats: SmallVec<Transcoding, 1>,
    /// The payload type of comfort noise (RFC 3389) of the sender, if it has one.
    pub comfort_noise_from: Option<u8>,
    /// The payload type of comfort noise of the receiver, if it has one.
    pub comfort_noise_to: Option<u8>,
    /// The receiver's. If it asks for no length, packets keep theirs as far as possible.
    pub packet_time: PacketTime,
    pub opus: OpusSettings,
    pub tones: Tones,
}

/// The handling of in-band DTMF from the sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tones {
    /// They are audio like any other.
    #[default]
    Pass,
    /// They are reported and stay in the audio.
    Detect,
    /// They are reported and become silence. The audio is delayed by 40 ms, so that the beginning
    /// of a tone is removed too.
    Remove,
}

impl TranscodingPlan {
    /// Whether a packet costs less than handing it to another thread and back. That holds for G.711 and G.722.
    pub fn is_light(&self) -> bool {
        let is_light =
            |codec| matches!(codec, AudioCodec::Pcmu | AudioCodec::Pcma | AudioCodec::G722);
        self.formats.iter().all(|it| is_light(it.from.codec) && is_light(it.to.codec))
    }

    /// An estimate of the CPU time for 20 ms of audio in the most expensive format, in microseconds. It serves to compare
    /// streams with each other, and is too high for a stream whose packets are only copied, divided or joined.
    pub fn cost(&self) -> u32 {
        let codecs = |it: &Transcoding| cost(it.from.codec).decoding + cost(it.to.codec).encoding;
        PACKET_COST + self.formats.iter().map(codecs).max().unwrap_or(0)
    }

    /// Whether a payload is audio whose result depends on the packets before it. Other packets can
    /// pass in any order, and their receiver sorts them.
    pub fn needs_order(&self, payload_type: u8, payload: &[u8]) -> bool {
        self.transcoding(payload_type).is_some_and(|transcoding| {
            self.tones != Tones::Pass || !self.can_copy(transcoding, payload)
        })
    }

    /// Whether a payload begins or continues a pause of its sender that the transcoder can fill. Then
    /// call [`Transcoder::fill_pause`](super::Transcoder::fill_pause) every 20 ms until the next packet.
    pub fn fills_pause_after(&self, payload_type: u8, payload: &[u8]) -> bool {
        self.transcoding(payload_type).is_some_and(|Transcoding { from, to }| {
            from.codec != to.codec && amr::ends_with_noise(from.codec, payload)
        })
    }

    pub(super) fn transcoding(&self, payload_type: u8) -> Option<Transcoding> {
        self.formats.iter().find(|known| known.from.payload_type == payload_type).copied()
    }

    /// Whether the receiver can have a payload as it is, or with only its law changed.
    pub(super) fn can_copy(&self, transcoding: Transcoding, payload: &[u8]) -> bool {
        let codec = transcoding.from.codec;
        if self.tones == Tones::Remove || (codec != transcoding.to.codec && !is_g711(transcoding)) {
            return false;
        }
        let Ok(ticks) = packet_ticks(codec, payload) else { return false };
        let ticks_of = |ms: u16| u32::from(ms) * (codec.clock_hz() / 1_000);
        match self.packet_time.wanted_ms() {
            Some(ms) if ends_talkspurt(codec, payload) => ticks <= ticks_of(ms),
            Some(ms) => ticks == ticks_of(ms),
            None => ticks <= ticks_of(self.packet_time.max_ms()),
        }
    }

    /// The bytes of 10 ms, if payloads can be divided and joined without a second encoding, which
    /// would cost quality. G.711 loses nothing by that, and gets concealment with it.
    pub(super) fn frame_bytes(&self, Transcoding { from, to }: Transcoding) -> Option<usize> {
        match (from.codec, to.codec, self.tones) {
            (AudioCodec::G722, AudioCodec::G722, Tones::Pass | Tones::Detect) => Some(80),
            (AudioCodec::G729, AudioCodec::G729, Tones::Pass | Tones::Detect) => Some(10),
            (_, _, _) => None,
        }
    }

    /// The length of the next packets for `waiting` samples or bytes, of which `per_10_ms` last
    /// 10 ms. It is a multiple of `step`.
    pub(super) fn packet_len(&self, waiting: usize, per_10_ms: usize, step: usize) -> usize {
        let len_of = |ms: u16| (usize::from(ms) / 10 * per_10_ms / step).max(1) * step;
        match self.packet_time.wanted_ms() {
            Some(ms) => len_of(ms),
            None => (waiting / step * step).clamp(step, len_of(self.packet_time.max_ms())),
        }
    }
}

fn is_g711(transcoding: Transcoding) -> bool {
    Law::of(transcoding.from.codec).is_some() && Law::of(transcoding.to.codec).is_some()
}
