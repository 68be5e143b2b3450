//! The relay's protection of each stream, and the encryption that operators see for it.

use super::encryption::{self, LegSdp, agreed_keys};
use super::media::Media;
use super::{bundle, video};
use crate::call::{Leg, StreamSide, StreamState};
use crate::media::{Encryption, Keys, Protection};

/// The protection of stream `index` on legs A and B: keys and ICE, its BUNDLE group and its video formats.
pub(super) fn protections([a, b]: &[LegSdp<'_>; 2], index: usize) -> [Protection; 2] {
    let mut both = encryption::protections(a, b, index);
    // A stream that passes unchanged may enter the kernel, and must get no further settings.
    if both != <[Protection; 2]>::default() {
        for (protection, (leg, other)) in both.iter_mut().zip([(a, b), (b, a)]) {
            protection.bundle = bundle::terms(leg, index);
            protection.video = video::formats(other, leg, index);
        }
    }
    both
}

impl Media {
    /// The encryption of each stream on both legs; empty until the call is answered.
    pub(crate) fn encryptions(&self, a: &Leg, b: Option<&Leg>) -> Vec<[Encryption; 2]> {
        let Some(b) = b else { return Vec::new() };
        let streams = &self.streams;
        // The relay has settings for every call with more than plain RTP.
        if self.is_plain() {
            return vec![[Encryption::None; 2]; streams.len()];
        }
        let legs = [LegSdp::new(&a.sdp), LegSdp::new(&b.sdp)];
        let of_stream = |(index, stream): (usize, &StreamState)| {
            let [a, b] = protections(&legs, index);
            let [of_a, of_b] =
                [&a, &b].map(|it| streams.get(bundle::transport(it, index)).unwrap_or(stream));
            [encryption(&legs[0], index, &a, &of_a.a), encryption(&legs[1], index, &b, &of_b.b)]
        };
        streams.iter().enumerate().map(of_stream).collect()
    }
}

fn encryption(
    leg: &LegSdp<'_>,
    index: usize,
    protection: &Protection,
    side: &StreamSide,
) -> Encryption {
    match &protection.keys {
        Keys::Sdes(keys) => Encryption::Sdes(keys.ours.suite()),
        Keys::Dtls { .. } => Encryption::Dtls(side.agreed.as_ref().map(|keys| keys.ours.suite())),
        Keys::None => {
            let both = leg.local(index).zip(leg.remote(index));
            let passed = both.and_then(|(ours, theirs)| agreed_keys(&ours, &theirs));
            passed.map_or(Encryption::None, |keys| Encryption::EndToEnd(keys.ours.suite()))
        }
    }
}
