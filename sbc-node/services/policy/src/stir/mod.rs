//! STIR/SHAKEN: signs PASSporTs for our callers, and verifies the PASSporTs of received calls.
//!
//! ```text
//! Identity: HEADER.PAYLOAD.SIGNATURE;info=<https://…/certificate.pem>;alg=ES256;ppt=shaken
//! ```
//!
//! `passport.rs` writes the token (RFC 8225), `certificates.rs` fetches the certificates of other
//! providers, `verify.rs` verifies.

mod certificates;
mod passport;
#[cfg(test)]
mod tests;
mod verify;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use hashbrown::HashMap;
use rustls::sign::SigningKey;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_contract::passport::{reached, read_all};
use sbc_contract::stir::{Customer, Signer, Statement, Traced};

pub use verify::{Policy, Verifier, VerifierConfig};

/// The provider's key; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyConfig {
    pub path: PathBuf,
    /// The URL of the certificate.
    pub url: String,
}

/// The key of some customers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CustomerKeyConfig {
    /// Trunks and classes.
    pub sources: Vec<Box<str>>,
    /// In lower case.
    pub tenants: Vec<Box<str>>,
    pub key: KeyConfig,
}

/// All keys; values only.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyRingConfig {
    /// Signs for every customer that has no key of its own.
    pub provider: Option<KeyConfig>,
    pub customers: Vec<CustomerKeyConfig>,
}

/// Signs with the key of a call's tenant, or else of its trunk, of its class, or of the provider.
#[derive(Debug, Default)]
pub struct KeyRing {
    provider: Option<Key>,
    by_source: HashMap<Box<str>, Arc<Key>>,
    by_tenant: HashMap<Box<str>, Arc<Key>>,
    stats: Arc<SignerStats>,
}

/// Signs with one key.
pub struct Key {
    key: Arc<dyn SigningKey>,
    url: String,
    stats: Arc<SignerStats>,
}

#[derive(Debug, Default)]
pub struct SignerStats {
    signed: AtomicU64,
    failed: AtomicU64,
    without_key: AtomicU64,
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

    /// The value of an Identity header; `None` if signing fails.
    pub fn sign(&self, unix_s: u64, statement: &Statement<'_>) -> Option<String> {
        let value = passport::sign(&*self.key, &self.url, unix_s, statement);
        let counter = if value.is_some() { &self.stats.signed } else { &self.stats.failed };
        counter.fetch_add(1, Ordering::Relaxed);
        value
    }
}

impl KeyRing {
    /// # Errors
    /// A key cannot be read.
    pub fn read(config: &KeyRingConfig, stats: Arc<SignerStats>) -> anyhow::Result<KeyRing> {
        let read = |key| Key::read(key, Arc::clone(&stats));
        let provider = config.provider.as_ref().map(read).transpose()?;
        let mut ring = KeyRing { provider, ..KeyRing::default() };
        for customer in &config.customers {
            let key = Arc::new(read(&customer.key)?);
            let entry = |name: &str| (Box::from(name), Arc::clone(&key));
            ring.by_source.extend(customer.sources.iter().map(|name| entry(name)));
            ring.by_tenant.extend(customer.tenants.iter().map(|name| entry(name)));
        }
        Ok(KeyRing { stats, ..ring })
    }

    fn key_of(&self, customer: Customer<'_>) -> Option<&Key> {
        let of_tenant =
            customer.tenant.and_then(|it| self.by_tenant.get(&*it.to_ascii_lowercase()));
        let own = of_tenant
            .or_else(|| self.by_source.get(customer.trunk))
            .or_else(|| self.by_source.get(customer.class?));
        own.map(Arc::as_ref).or(self.provider.as_ref())
    }
}

impl Signer for KeyRing {
    fn sign(
        &self,
        customer: Customer<'_>,
        unix_s: u64,
        statement: &Statement<'_>,
    ) -> Option<String> {
        let Some(key) = self.key_of(customer) else {
            self.stats.without_key.fetch_add(1, Ordering::Relaxed);
            return None;
        };
        key.sign(unix_s, statement)
    }

    fn traced(&self, identities: &[&str]) -> Option<Traced> {
        let all = read_all(identities);
        let first = all.iter().find(|passport| passport.is_of_caller())?;
        let called = reached(first, &all).last()?.1.called.first()?.clone();
        Some(Traced { caller: first.caller.clone(), called })
    }
}

impl Source for SignerStats {
    fn samples(&self, out: &mut Vec<Sample>) {
        for (result, count) in
            [("signed", &self.signed), ("failed", &self.failed), ("no-key", &self.without_key)]
        {
            samples! { out;
                /// STIR/SHAKEN signatures created. `no-key`: neither the customer nor the provider has a key.
                counter "sbc_stir_signatures" {result} = count;
            }
        }
    }
}
