//! The join key: a secret that all nodes of a cluster share, for clusters in which nobody creates
//! tokens by hand. `channel/key.rs` proves to a peer that this node holds it.

use std::fmt;

use ring::hkdf::{HKDF_SHA256, Salt};

/// Shorter secrets can be guessed.
const SECRET_BYTES_MIN: usize = 32;

/// A secret that lets a node join. Its `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinKey {
    /// The private key derived from the secret.
    seed: [u8; 32],
}

impl fmt::Debug for JoinKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinKey")
    }
}

impl JoinKey {
    /// `None` if the secret has fewer than 32 bytes, as it might be guessed.
    pub fn derive(secret: &[u8]) -> Option<JoinKey> {
        if secret.len() < SECRET_BYTES_MIN {
            return None;
        }
        let key = Salt::new(HKDF_SHA256, b"sbc-cluster").extract(secret);
        let mut seed = [0; 32];
        let info: [&[u8]; 1] = [b"join key 1"];
        key.expand(&info, HKDF_SHA256).ok()?.fill(&mut seed).ok()?;
        Some(JoinKey { seed })
    }

    /// The seed of the Ed25519 key with which a node proves that it holds the secret.
    pub(crate) fn seed(&self) -> &[u8; 32] {
        &self.seed
    }
}
