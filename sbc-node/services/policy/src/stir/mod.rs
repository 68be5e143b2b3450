//! STIR/SHAKEN: signs PASSporTs for our callers, and verifies the PASSporTs of received calls.
//!
//! ```text
//! Identity: HEADER.PAYLOAD.SIGNATURE;info=<https://…/certificate.pem>;alg=ES256;ppt=shaken
//! ```
//!
//! `passport.rs` reads and writes the token (RFC 8225), `certificates.rs` fetches the certificates of other
//! providers, `verify.rs` verifies.

mod certificates;
pub(crate) mod passport;
#[cfg(test)]
mod tests;
mod verify;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use rustls::sign::SigningKey;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_core::stir::{Signer, Statement, Traced};

pub use verify::{Policy, Verifier, VerifierConfig};

/// The provider's key; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyConfig {
    pub path: PathBuf,
    /// The URL of the certificate.
    pub url: String,
}

/// Signs with the provider's key.
pub struct Key {
    key: Arc<dyn SigningKey>,
    url: String,
    stats: Arc<SignerStats>,
}

#[derive(Debug, Default)]
pub struct SignerStats {
    signed: AtomicU64,
    failed: AtomicU64,
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Key").field("url", &self.url).finish_non_exhaustive()
    }
}

impl Key {
    /// Reads a PEM file with an EC key on the curve P-256.
    ///
    /// # Errors
    /// The file cannot be read, or has another key.
    pub fn read(config: &KeyConfig, stats: Arc<SignerStats>) -> anyhow::Result<Key> {
        let shown = config.path.display();
        let key = sbc_files::tls::key(&config.path)?;
        let key = rustls::crypto::ring::sign::any_ecdsa_type(&key)
            .ok()
            .filter(|key| key.choose_scheme(&[passport::SCHEME]).is_some())
            .with_context(|| format!("{shown} has no EC key on the curve P-256"))?;
        Ok(Key { key, url: config.url.clone(), stats })
    }
}

impl Signer for Key {
    fn sign(&self, unix_s: u64, statement: &Statement<'_>) -> Option<String> {
        let value = passport::sign(&*self.key, &self.url, unix_s, statement);
        let counter = if value.is_some() { &self.stats.signed } else { &self.stats.failed };
        counter.fetch_add(1, Ordering::Relaxed);
        value
    }

    fn traced(&self, identities: &[&str]) -> Option<Traced> {
        let all = passport::read_all(identities);
        let first = all.iter().find(|passport| passport.is_of_caller())?;
        let called = passport::reached(first, &all).last()?.1.called.first()?.clone();
        Some(Traced { caller: first.caller.clone(), called })
    }
}

impl Source for SignerStats {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (result, count) in [("signed", &self.signed), ("failed", &self.failed)] {
            samples! { out;
                /// STIR/SHAKEN signatures created.
                counter "sbc_stir_signatures" {result} = count;
            }
        }
    }
}
