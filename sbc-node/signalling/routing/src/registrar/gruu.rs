//! Temporary GRUUs (RFC 5627 §3.1.2): URIs that reach one device and hide its user.
//!
//! They need no table. The user part is an encrypted text: the address of record, and a fingerprint
//! of device and Call-ID. Every node with the key can decrypt it, also after a restart. A temporary
//! GRUU is valid while the device has a binding with that Call-ID (§3.1.2.2: a new Call-ID ends the
//! old ones).

use data_encoding::BASE64URL_NOPAD;
use ring::{aead, hmac};
use sha2::{Digest, Sha256};

/// Prefix of the user part.
const PREFIX: &str = "tgruu.";
/// Maximum length of the encoded text. Longer ones are refused without decoding.
const TEXT_MAX: usize = 700;
/// Bytes of the fingerprint.
const FINGERPRINT: usize = 8;

/// The key of temporary GRUUs, which all nodes of a cluster share. No `Debug`: it is secret.
#[derive(Clone, Default)]
pub struct GruuKey(pub [u8; 32]);

/// Selects one or all of a user's devices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Device {
    #[default]
    Any,
    /// The device with this `+sip.instance`.
    Instance(String),
    /// The device with this fingerprint, taken from a temporary GRUU.
    Temporary(u64),
    /// The device with this key, taken from the SBC's Contact at a core registrar.
    Contact(u64),
    /// The phone with this identifier at its push service. A call waits until it is awake.
    Sleeping(Box<str>),
    /// Like `Sleeping`, for a phone that seems awake but has not answered. A call waits until it
    /// registers again.
    Silent(Box<str>),
}

/// The user part has the form of a temporary GRUU but was not made with this key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Invalid;

/// Fingerprint of a device and the Call-ID of its registrations.
pub(super) fn device_fingerprint(instance: &str, call_id: &str) -> u64 {
    let length = u64::try_from(instance.len()).unwrap_or(u64::MAX);
    let digest = Sha256::new()
        .chain_update(length.to_be_bytes())
        .chain_update(instance.as_bytes())
        .chain_update(call_id.as_bytes())
        .finalize();
    digest.iter().take(FINGERPRINT).fold(0, |fingerprint, &byte| fingerprint << 8 | u64::from(byte))
}

impl GruuKey {
    /// Makes a user part; another `salt` gives another one. `None` if the library refuses to
    /// encrypt.
    pub(super) fn mint(&self, aor: &str, fingerprint: u64, salt: u64) -> Option<String> {
        let mut text = fingerprint.to_be_bytes().to_vec();
        text.extend_from_slice(aor.as_bytes());
        // The nonce is derived from salt and text, so that different texts never share one.
        let mut sign = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, &self.0));
        sign.update(&salt.to_be_bytes());
        sign.update(&text);
        let mut nonce = [0; aead::NONCE_LEN];
        nonce.iter_mut().zip(sign.sign().as_ref()).for_each(|(to, from)| *to = *from);
        let unique = aead::Nonce::assume_unique_for_key(nonce);
        self.cipher()?.seal_in_place_append_tag(unique, aead::Aad::empty(), &mut text).ok()?;
        let mut sealed = nonce.to_vec();
        sealed.append(&mut text);
        Some(format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&sealed)))
    }

    /// The address of record and the fingerprint; `None` if the user part is not a temporary GRUU.
    pub(super) fn open(&self, user: &str) -> Option<Result<(String, u64), Invalid>> {
        let text = user.strip_prefix(PREFIX)?;
        Some(self.unseal(text).ok_or(Invalid))
    }

    fn unseal(&self, text: &str) -> Option<(String, u64)> {
        if text.len() > TEXT_MAX {
            return None;
        }
        let mut sealed = BASE64URL_NOPAD.decode(text.as_bytes()).ok()?;
        let (nonce, sealed) = sealed.split_at_mut_checked(aead::NONCE_LEN)?;
        let nonce = aead::Nonce::try_assume_unique_for_key(nonce).ok()?;
        let text = self.cipher()?.open_in_place(nonce, aead::Aad::empty(), sealed).ok()?;
        let (fingerprint, aor) = text.split_at_checked(FINGERPRINT)?;
        let fingerprint = u64::from_be_bytes(fingerprint.try_into().ok()?);
        Some((std::str::from_utf8(aor).ok()?.to_owned(), fingerprint))
    }

    /// The cipher. It has a derived key, because the GRUU key itself generates the nonces.
    fn cipher(&self) -> Option<aead::LessSafeKey> {
        let own = Sha256::new().chain_update(b"seal").chain_update(self.0).finalize();
        let key = aead::UnboundKey::new(&aead::CHACHA20_POLY1305, &own).ok()?;
        Some(aead::LessSafeKey::new(key))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sealed_gruu_opens_only_with_the_same_key() {
        let key = GruuKey([7; 32]);
        let fingerprint = device_fingerprint("urn:uuid:1", "call");
        let one = key.mint("alice@example.com", fingerprint, 1).unwrap_or_default();
        let two = key.mint("alice@example.com", fingerprint, 2).unwrap_or_default();
        assert_ne!(one, two, "two of one device cannot be linked");
        for text in [&one, &two] {
            assert_eq!(key.open(text), Some(Ok(("alice@example.com".to_owned(), fingerprint))));
            assert_eq!(GruuKey([8; 32]).open(text), Some(Err(Invalid)));
        }
        assert_eq!(key.open("alice"), None);
        let at = one.len() - 3;
        let other = if one.as_bytes().get(at) == Some(&b'A') { "B" } else { "A" };
        let mut forged = one.clone();
        forged.replace_range(at..=at, other);
        for bad in
            [&forged, "tgruu.", "tgruu.AAAA", "tgruu.=", &format!("tgruu.{}", "A".repeat(9_000))]
        {
            assert_eq!(key.open(bad), Some(Err(Invalid)), "{bad:.40}");
        }
    }
}
