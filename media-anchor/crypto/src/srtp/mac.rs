//! HMAC-SHA1 (RFC 2104) for packets. The `hmac` crate copies, buffers and wipes its state for each
//! message, which costs an audio packet nearly as much as its encryption. This file uses only the
//! compression function of `sha1`. It wipes the keyed states with the key, but not their copies on the
//! stack.

use sha1::block_api::compress;
use zeroize::Zeroizing;

const BLOCK: usize = 64;
const DIGEST: usize = 20;

type State = [u32; 5];

/// RFC 3174 §6.1.
const INITIAL: State = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476, 0xc3d2_e1f0];

/// The states of the inner and the outer hash after their block with the key.
pub(super) struct HmacSha1 {
    inner: Zeroizing<State>,
    outer: Zeroizing<State>,
}

impl HmacSha1 {
    pub(super) fn new(key: &[u8; DIGEST]) -> HmacSha1 {
        let keyed = |pad: u8| {
            let mut block = Zeroizing::new([pad; BLOCK]);
            block.iter_mut().zip(key).for_each(|(to, with)| *to ^= with);
            let mut state = Zeroizing::new(INITIAL);
            compress(&mut state, std::slice::from_ref(&*block));
            state
        };
        HmacSha1 { inner: keyed(0x36), outer: keyed(0x5c) }
    }

    /// The tag of a packet that is followed by its rollover counter or its SRTCP index.
    pub(super) fn tag(&self, packet: &[u8], word: [u8; 4]) -> [u8; DIGEST] {
        hash(*self.outer, &hash(*self.inner, packet, &word), &[])
    }
}

/// Ends a hash that has taken one block, with `data` and a `suffix` of a few bytes.
#[inline]
fn hash(mut state: State, data: &[u8], suffix: &[u8]) -> [u8; DIGEST] {
    let (blocks, rest) = data.as_chunks::<BLOCK>();
    if !blocks.is_empty() {
        compress(&mut state, blocks);
    }
    // RFC 3174 §4: a one, zeros, and the number of bits in the last eight bytes of a block.
    let mut last = [[0; BLOCK]; 2];
    let end = rest.len() + suffix.len();
    let count = (end + 1 + 8).div_ceil(BLOCK);
    let bits = 8 * (BLOCK + data.len() + suffix.len()) as u64;
    let bytes = last.as_flattened_mut();
    bytes[..rest.len()].copy_from_slice(rest);
    bytes[rest.len()..end].copy_from_slice(suffix);
    bytes[end] = 0x80;
    bytes[count * BLOCK - 8..][..8].copy_from_slice(&bits.to_be_bytes());
    compress(&mut state, &last[..count]);
    let mut digest = [0; DIGEST];
    digest.copy_from_slice(state.map(u32::to_be_bytes).as_flattened());
    digest
}

#[cfg(test)]
mod tests {
    use hmac::{Hmac, KeyInit, Mac as _};
    use sha1::Sha1;

    use super::*;

    #[test]
    fn rfc2104_tags_are_those_of_the_hmac_crate_for_each_length() {
        let bytes: Vec<u8> = (0..=255u8).map(|n| n.wrapping_mul(167)).collect();
        for len in 0..=200 {
            let (key, packet) = (bytes[len..].first_chunk().unwrap(), &bytes[..len]);
            let theirs = Hmac::<Sha1>::new_from_slice(key).unwrap();
            let theirs = theirs.chain_update(packet).chain_update([1, 2, 3, 4]).finalize();
            assert_eq!(
                HmacSha1::new(key).tag(packet, [1, 2, 3, 4]),
                theirs.into_bytes()[..],
                "{len}"
            );
        }
    }
}
