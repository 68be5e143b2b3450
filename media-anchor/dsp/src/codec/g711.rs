//! G.711: one byte for each sample, by A-law or µ-law.

use std::sync::LazyLock;

use audio_codec::pcma::{PcmaDecoder, PcmaEncoder};
use audio_codec::pcmu::{PcmuDecoder, PcmuEncoder};
use audio_codec::{Decoder, Encoder};
use media_types::AudioCodec;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Law {
    A,
    Mu,
}

static A_TO_MU: LazyLock<[u8; 256]> = LazyLock::new(|| table(Law::A, Law::Mu));
static MU_TO_A: LazyLock<[u8; 256]> = LazyLock::new(|| table(Law::Mu, Law::A));

/// Converts a payload from A-law to µ-law, or back. For any other pair of codecs it returns
/// `false` and leaves the payload alone.
pub fn change_law(from: AudioCodec, to: AudioCodec, payload: &mut [u8]) -> bool {
    match (Law::of(from), Law::of(to)) {
        (Some(from), Some(to)) if from != to => {
            from.change(to, payload);
            true
        }
        _ => false,
    }
}

impl Law {
    /// `None` for a codec other than G.711.
    pub(crate) fn of(codec: AudioCodec) -> Option<Law> {
        match codec {
            AudioCodec::Pcma => Some(Law::A),
            AudioCodec::Pcmu => Some(Law::Mu),
            AudioCodec::G722 | AudioCodec::G729 | AudioCodec::Opus | AudioCodec::Amr(_) => None,
        }
    }

    /// The byte that is nearest to zero.
    pub(crate) fn silence(self) -> u8 {
        match self {
            Law::A => 0xd5,
            Law::Mu => 0xff,
        }
    }

    /// Rewrites bytes of this law in the law `to`.
    pub(crate) fn change(self, to: Law, bytes: &mut [u8]) {
        let table: &[u8; 256] = match (self, to) {
            (Law::A, Law::Mu) => &A_TO_MU,
            (Law::Mu, Law::A) => &MU_TO_A,
            (Law::A, Law::A) | (Law::Mu, Law::Mu) => return,
        };
        for byte in bytes {
            *byte = table[usize::from(*byte)];
        }
    }

    /// `samples` is as long as `bytes`.
    pub(crate) fn decode(self, bytes: &[u8], samples: &mut [i16]) {
        let decoded = match self {
            Law::A => PcmaDecoder::new().decode_into(bytes, samples),
            Law::Mu => PcmuDecoder::new().decode_into(bytes, samples),
        };
        debug_assert!(decoded.is_ok());
    }

    /// Appends the bytes of the samples.
    pub(crate) fn encode(self, samples: &[i16], bytes: &mut Vec<u8>) {
        let start = bytes.len();
        bytes.resize(start + samples.len(), 0);
        let encoded = match self {
            Law::A => PcmaEncoder::new().encode_into(samples, &mut bytes[start..]),
            Law::Mu => PcmuEncoder::new().encode_into(samples, &mut bytes[start..]),
        };
        debug_assert!(encoded.is_ok());
    }
}

fn table(from: Law, to: Law) -> [u8; 256] {
    let mut samples = [0; 256];
    from.decode(&Vec::from_iter(0..=u8::MAX), &mut samples);
    let mut bytes = Vec::new();
    to.encode(&samples, &mut bytes);
    std::array::from_fn(|index| bytes[index])
}
