//! Verifies the Identity headers of received calls (RFC 8224 §6.2), with the chain of diversions that has
//! brought a call to us (RFC 8946 §5).

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};
use rustls::RootCertStore;
use sbc_base::metrics::{Sample, Source, samples};
use sbc_contract::consult::{Subject, Verified};
use sbc_contract::passport::{self, Passport};
use sbc_contract::stir::canonical;
use sbc_edge::transport::{revocation, tls};
use sbc_files::time::unix_ms;
use serde::Deserialize;

use super::certificates::{self, Certificates};

/// The maximum age of a PASSporT, and the most that it may lie in the future (RFC 8224 §4.3).
const FRESH_S: u64 = 60;
/// The maximum age of a PASSporT that a later diversion refers to: the call may have rung in
/// between.
const FRESH_BEFORE_S: u64 = 300;

/// The treatment of a call that fails verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Policy {
    /// The call goes on, with the result in `verstat`.
    #[default]
    Pass,
    Refuse,
}

/// `[stir]`, as far as it concerns verification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifierConfig {
    /// Trunks whose calls are verified.
    pub trunks: Vec<Arc<str>>,
    /// PEM file with the authorities of providers' certificates.
    pub authorities: PathBuf,
    /// Revocation lists for providers' certificates.
    pub revocation: revocation::Policy,
    /// Hosts that certificates may come from; `*.` at the beginning stands for every name below.
    pub hosts: Vec<Box<str>>,
    /// Authorities for the web servers of these hosts; `None` for the system's.
    pub ca: Option<PathBuf>,
    pub missing: Policy,
    pub invalid: Policy,
}

/// Verifies the PASSporTs of received calls.
pub struct Verifier {
    pub config: VerifierConfig,
    pub(super) certificates: Arc<Certificates>,
    passed: AtomicU64,
    failed: AtomicU64,
    missing: AtomicU64,
    unknown: AtomicU64,
}

/// The reason why a PASSporT is not accepted. The response is that of RFC 8224 §6.2.2.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Missing,
    /// It cannot be verified: its certificate has not arrived in time, or a diversion is not
    /// signed.
    Unknown,
    Stale,
    NoCertificate,
    Untrusted,
    Invalid,
}

impl Fault {
    fn response(self) -> (u16, &'static str) {
        match self {
            Fault::Missing | Fault::Unknown => (428, "Use Identity Header"),
            Fault::Stale => (403, "Stale Date"),
            Fault::NoCertificate => (436, "Bad Identity Info"),
            Fault::Untrusted => (437, "Unsupported Credential"),
            Fault::Invalid => (438, "Invalid Identity Header"),
        }
    }
}

impl Verifier {
    /// # Errors
    /// The authorities cannot be read.
    pub fn new(config: &VerifierConfig) -> anyhow::Result<Verifier> {
        let roots: RootCertStore = tls::roots(Some(&config.authorities))?;
        let lists = tls::lists(&config.revocation, Some(&config.authorities))?;
        let download = certificates::download(config.ca.clone());
        let certificates = Certificates::new(roots.roots, lists, &config.hosts, download);
        let (passed, failed, missing, unknown) = Default::default();
        let (config, certificates) = (config.clone(), Arc::new(certificates));
        Ok(Verifier { config, certificates, passed, failed, missing, unknown })
    }

    /// Verifies the PASSporTs of a call.
    pub async fn judge(&self, subject: &Subject) -> Verified {
        let now_s = unix_ms() / 1_000;
        let all = passport::read_all(&subject.identities);
        let mut fault = Fault::Missing;
        for passport in all.iter().filter(|passport| passport.is_of_caller()) {
            match self.check(passport, &all, subject, now_s).await {
                Ok(()) => {
                    self.passed.fetch_add(1, Ordering::Relaxed);
                    return Verified {
                        verstat: "TN-Validation-Passed",
                        attestation: passport.attestation,
                        caller: Some(passport.caller.as_str().into()),
                        refusal: None,
                    };
                }
                // A PASSporT that could not be verified may be genuine, so `Unknown` wins over
                // other faults.
                Err(_) if fault == Fault::Unknown => {}
                Err(found) => fault = found,
            }
        }
        let (counter, verstat, policy) = match fault {
            Fault::Missing => (&self.missing, "No-TN-Validation", self.config.missing),
            Fault::Unknown => (&self.unknown, "No-TN-Validation", Policy::Pass),
            Fault::Stale | Fault::NoCertificate | Fault::Untrusted | Fault::Invalid => {
                (&self.failed, "TN-Validation-Failed", self.config.invalid)
            }
        };
        counter.fetch_add(1, Ordering::Relaxed);
        let refusal = (policy == Policy::Refuse).then(|| fault.response());
        Verified { verstat, refusal, ..Verified::default() }
    }

    /// Checks the caller's PASSporT, and the `div` PASSporTs that chain from it to the called
    /// number.
    async fn check(
        &self,
        first: &Passport,
        all: &[Passport],
        subject: &Subject,
        now_s: u64,
    ) -> Result<(), Fault> {
        let callers = subject.asserted.iter().chain([&subject.caller]);
        if !callers.filter_map(|number| canonical(number)).any(|number| number == first.caller) {
            return Err(Fault::Invalid);
        }
        let first_called = canonical(&subject.called_first);
        let called = canonical(&subject.called).or_else(|| first_called.clone());
        let mut chain = passport::diversion_chain(first, all, &called.ok_or(Fault::Invalid)?);
        let is_whole = !chain.is_empty();
        if !is_whole {
            // Some networks forward calls without signing the diversion. A replayed PASSporT looks
            // the same, so the result is `Unknown` at best.
            if !first_called.is_some_and(|number| first.called.contains(&number)) {
                return Err(Fault::Invalid);
            }
            chain.push(first);
        }
        for (position, passport) in chain.iter().enumerate() {
            let fresh_s = if position == 0 { FRESH_S } else { FRESH_BEFORE_S };
            let is_early = passport.issued_s > now_s + FRESH_S;
            if is_early || passport.issued_s.saturating_add(fresh_s) < now_s {
                return Err(Fault::Stale);
            }
        }
        for passport in chain {
            self.check_signature(passport).await?;
        }
        if is_whole { Ok(()) } else { Err(Fault::Unknown) }
    }

    async fn check_signature(&self, passport: &Passport) -> Result<(), Fault> {
        let (message, signature) = (passport.signed.as_bytes(), &passport.signature);
        let certificate = self.certificates.get(&passport.url, None).await?;
        if is_signed(&certificate.key, message, signature) {
            return Ok(());
        }
        let renewed = self.certificates.get(&passport.url, Some(&certificate)).await?;
        match is_signed(&renewed.key, message, signature) {
            true => Ok(()),
            false => Err(Fault::Invalid),
        }
    }
}

/// Whether a key on the curve P-256 has signed a message.
pub(super) fn is_signed(key: &[u8], message: &[u8], signature: &[u8]) -> bool {
    UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key).verify(message, signature).is_ok()
}

impl Source for Verifier {
    fn samples(&self, out: &mut Vec<Sample>) {
        let all = [
            ("passed", &self.passed),
            ("failed", &self.failed),
            ("missing", &self.missing),
            ("unknown", &self.unknown),
        ];
        for (result, count) in all {
            samples! { out;
                /// STIR/SHAKEN verifications. `unknown`: the certificate was not fetched in time,
                /// or a diversion is unsigned.
                counter "sbc_stir_verifications" {result} = count;
            }
        }
    }
}
