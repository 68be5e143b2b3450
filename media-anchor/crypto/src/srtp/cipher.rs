//! Session keys, and how they encrypt and authenticate one packet.

use std::mem::MaybeUninit;

use aes::Aes128Enc;
use ctr::CtrCore;
use ctr::cipher::{InnerIvInit, KeyInit, StreamCipherCore};
use ctr::flavors::Ctr128BE;
use ring::aead::{AES_128_GCM, AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use zeroize::{Zeroize, Zeroizing};

use super::Error;
use super::mac::HmacSha1;
use crate::cache::prefetch;
use crate::key::Label;
use crate::{MasterKey, Suite};

/// The session keys of one direction, for either RTP or RTCP.
pub(super) enum Cipher {
    Cm(Box<CounterMode>),
    Gcm(Gcm),
}

/// AES in counter mode with HMAC-SHA1.
pub(super) struct CounterMode {
    aes: Aes128Enc,
    mac: HmacSha1,
    salt: Zeroizing<[u8; 14]>,
    tag_len: usize,
}

/// AES in Galois/counter mode.
pub(super) struct Gcm {
    key: Box<AeadKey>,
    salt: Zeroizing<[u8; 12]>,
}

/// Whether keys are for RTP or for RTCP.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Rtp,
    Rtcp,
}

/// The SSRC and index of a packet, from which its initialisation vector is made.
#[derive(Clone, Copy)]
pub(super) struct Position {
    pub(super) ssrc: u32,
    pub(super) index: u64,
}

impl Cipher {
    pub(super) fn new(master: &MasterKey, kind: Kind) -> Cipher {
        let (key, mac, salt) = match kind {
            Kind::Rtp => (Label::RtpKey, Label::RtpMac, Label::RtpSalt),
            Kind::Rtcp => (Label::RtcpKey, Label::RtcpMac, Label::RtcpSalt),
        };
        let suite = master.suite();
        match suite {
            Suite::AesCm128HmacSha1_80 | Suite::AesCm128HmacSha1_32 => {
                let tag_len = match kind {
                    Kind::Rtp => suite.rtp_tag_len(),
                    Kind::Rtcp => suite.rtcp_tag_len(),
                };
                let aes = Aes128Enc::new((&*master.derive::<16>(key)).into());
                let mac = HmacSha1::new(&master.derive(mac));
                Cipher::Cm(Box::new(CounterMode { aes, mac, salt: master.derive(salt), tag_len }))
            }
            Suite::AeadAes128Gcm => {
                let key = AeadKey::new(&AES_128_GCM, &*master.derive::<16>(key));
                Cipher::Gcm(Gcm { key, salt: master.derive(salt) })
            }
            Suite::AeadAes256Gcm => {
                let key = AeadKey::new(&AES_256_GCM, &*master.derive::<32>(key));
                Cipher::Gcm(Gcm { key, salt: master.derive(salt) })
            }
        }
    }

    pub(super) fn prefetch(&self) {
        match self {
            Cipher::Cm(cm) => prefetch(&**cm),
            Cipher::Gcm(gcm) => prefetch(&*gcm.key),
        }
    }

    pub(super) fn tag_len(&self) -> usize {
        match self {
            Cipher::Cm(cm) => cm.tag_len,
            Cipher::Gcm(_) => 16,
        }
    }
}

impl CounterMode {
    /// Encrypts or decrypts `data` (RFC 3711 §4.1.1).
    pub(super) fn apply(&self, at: Position, data: &mut [u8]) {
        let mut iv = [0; 16];
        iv[..14].copy_from_slice(&*self.salt);
        mix(&mut iv[4..8], &at.ssrc.to_be_bytes());
        mix(&mut iv[8..14], &at.index.to_be_bytes()[2..]);
        CtrCore::<_, Ctr128BE>::inner_iv_init(&self.aes, &iv.into())
            .apply_keystream_partial(data.into());
    }

    /// Authenticates a packet with its rollover counter or SRTCP index (RFC 3711 §4.2).
    pub(super) fn write_tag(&self, packet: &[u8], word: [u8; 4], out: &mut [u8]) {
        out.iter_mut().zip(self.mac.tag(packet, word)).for_each(|(to, from)| *to = from);
    }

    pub(super) fn check_tag(&self, packet: &[u8], word: [u8; 4], tag: &[u8]) -> Result<(), Error> {
        // As numbers, the tags compare in constant time.
        let number = |tag: &[u8]| tag.iter().fold(0, |sum, byte| sum << 8 | u128::from(*byte));
        let ours = self.mac.tag(packet, word);
        let is_right = tag.len() == self.tag_len && number(tag) == number(&ours[..self.tag_len]);
        if is_right { Ok(()) } else { Err(Error::NotAuthentic) }
    }
}

impl Gcm {
    /// The nonce of a packet (RFC 7714 §8.1, §9.1). The 48-bit index is the rollover counter and
    /// sequence number for RTP, the SRTCP index for RTCP.
    fn nonce(&self, at: Position) -> Nonce {
        let mut nonce = *self.salt;
        mix(&mut nonce[2..6], &at.ssrc.to_be_bytes());
        mix(&mut nonce[6..12], &at.index.to_be_bytes()[2..]);
        Nonce::assume_unique_for_key(nonce)
    }

    pub(super) fn seal(
        &self,
        at: Position,
        aad: &[u8],
        data: &mut [u8],
    ) -> Result<[u8; 16], Error> {
        let sealed =
            self.key.get().seal_in_place_separate_tag(self.nonce(at), Aad::from(aad), data);
        let tag = sealed.map_err(|_| Error::Malformed)?;
        tag.as_ref().try_into().map_err(|_| Error::Malformed)
    }

    /// Decrypts `data`, which ends with the tag. On failure the content of `data` is destroyed.
    pub(super) fn open(&self, at: Position, aad: &[u8], data: &mut [u8]) -> Result<(), Error> {
        let opened = self.key.get().open_in_place(self.nonce(at), Aad::from(aad), data);
        opened.map(|_| ()).map_err(|_| Error::NotAuthentic)
    }
}

fn mix(to: &mut [u8], with: &[u8]) {
    to.iter_mut().zip(with).for_each(|(to, with)| *to ^= with);
}

/// A key of `ring` that is zeroed on drop, which `ring` does not do itself.
struct AeadKey(MaybeUninit<LessSafeKey>);

impl AeadKey {
    fn new(algorithm: &'static ring::aead::Algorithm, key: &[u8]) -> Box<AeadKey> {
        const { assert!(!std::mem::needs_drop::<LessSafeKey>()) };
        let unbound = UnboundKey::new(algorithm, key).expect("the key has the algorithm's length");
        Box::new(AeadKey(MaybeUninit::new(LessSafeKey::new(unbound))))
    }

    fn get(&self) -> &LessSafeKey {
        // SAFETY: `new` writes the key, and only `drop` overwrites it.
        unsafe { self.0.assume_init_ref() }
    }
}

impl Drop for AeadKey {
    fn drop(&mut self) {
        // The key has no destructor (asserted in `new`) and is not read after this.
        self.0.zeroize();
    }
}

#[cfg(test)]
impl CounterMode {
    /// For test vectors that give session keys.
    pub(super) fn with_session_keys(key: &[u8], salt: &[u8]) -> CounterMode {
        CounterMode {
            aes: Aes128Enc::new_from_slice(key).unwrap(),
            mac: HmacSha1::new(&[0; 20]),
            salt: Zeroizing::new(salt.try_into().unwrap()),
            tag_len: 10,
        }
    }
}

#[cfg(test)]
impl Gcm {
    pub(super) fn with_session_keys(key: &[u8], salt: &[u8]) -> Gcm {
        Gcm { key: AeadKey::new(&AES_128_GCM, key), salt: Zeroizing::new(salt.try_into().unwrap()) }
    }
}
