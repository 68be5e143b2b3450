//! OCSP responses that the SBC staples to its own certificates (RFC 6066 §8).
//!
//! The response for `sip.pem` is in `sip.pem.ocsp`, as other servers have it. A timer of the operator asks the
//! authority and replaces the file, which is read again when it changes.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, bail};
use arc_swap::ArcSwap;
use rustls::sign::CertifiedKey;
use x509_cert::der::Decode as _;
use x509_ocsp::{BasicOcspResponse, CertStatus, OcspResponse, OcspResponseStatus};
use x509_parser::prelude::{FromDer as _, X509Certificate};

/// A certificate of the SBC, with the response that is stapled to it.
#[derive(Debug)]
pub(super) struct Stapled {
    file: PathBuf,
    shown: ArcSwap<CertifiedKey>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// Modification time and size of the file.
    version: Option<(SystemTime, u64)>,
    /// The expiry of the response.
    end: Option<SystemTime>,
    problem: Option<String>,
}

/// All certificates of the process, for [`refresh`] and [`alarms`].
static ALL: Mutex<Vec<Weak<Stapled>>> = Mutex::new(Vec::new());

fn all() -> MutexGuard<'static, Vec<Weak<Stapled>>> {
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Stapled {
    /// The certificate of a chain file, with a response if there is one for it.
    pub(super) fn new(chain: &Path, key: &Arc<CertifiedKey>) -> Arc<Stapled> {
        let mut file = chain.as_os_str().to_owned();
        file.push(".ocsp");
        let (file, shown) = (PathBuf::from(file), ArcSwap::new(Arc::clone(key)));
        let stapled = Arc::new(Stapled { file, shown, state: Mutex::default() });
        stapled.refresh(SystemTime::now());
        let mut all = all();
        all.retain(|known| known.strong_count() > 0);
        all.push(Arc::downgrade(&stapled));
        stapled
    }

    /// The certificate for a handshake.
    pub(super) fn shown(&self) -> Arc<CertifiedKey> {
        self.shown.load_full()
    }

    /// Reads a changed file, and drops a response that has ended: clients refuse it.
    fn refresh(&self, now: SystemTime) {
        let version = std::fs::metadata(&self.file)
            .ok()
            .and_then(|data| Some((data.modified().ok()?, data.len())));
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if version == state.version && state.end.is_none_or(|end| end > now) {
            return;
        }
        let old = self.shown.load();
        let read = version.map(|_| read(&self.file, &old, now)).transpose();
        let (ocsp, end, problem) = match read {
            Ok(Some((response, end))) => (Some(response), Some(end), None),
            Ok(None) => (None, None, None),
            Err(error) => {
                let file = self.file.display();
                (None, None, Some(format!("OCSP response {file}: {error:#}; it is not shown")))
            }
        };
        if let Some(problem) = &problem {
            tracing::error!("{problem}");
        }
        self.shown.store(Arc::new(CertifiedKey { ocsp, ..CertifiedKey::clone(&old) }));
        *state = State { version, end, problem };
    }
}

/// Looks for changed and ended responses.
pub(super) fn refresh() {
    let known: Vec<_> = all().iter().filter_map(Weak::upgrade).collect();
    known.iter().for_each(|stapled| stapled.refresh(SystemTime::now()));
}

/// Problems that an operator should know about.
pub(super) fn alarms() -> Vec<String> {
    let known: Vec<_> = all().iter().filter_map(Weak::upgrade).collect();
    let state = |one: &Arc<Stapled>| {
        one.state.lock().unwrap_or_else(PoisonError::into_inner).problem.clone()
    };
    known.iter().filter_map(state).collect()
}

/// A response that says that a certificate is good, and its end.
fn read(file: &Path, key: &CertifiedKey, now: SystemTime) -> anyhow::Result<(Vec<u8>, SystemTime)> {
    let content = std::fs::read(file)?;
    let unread = |error| anyhow::anyhow!("not an OCSP response in DER: {error}");
    let response = OcspResponse::from_der(&content).map_err(unread)?;
    if response.response_status != OcspResponseStatus::Successful {
        bail!("the authority has not answered: {:?}", response.response_status);
    }
    let response = response.response_bytes.context("an empty response")?.response;
    let response = BasicOcspResponse::from_der(response.as_bytes()).map_err(unread)?;
    let own = key.cert.first().context("no certificate")?;
    let (_, own) = X509Certificate::from_der(own)?;
    // Numbers may begin with a zero, so that they are not negative.
    let bare = |serial: &[u8]| serial.iter().copied().skip_while(|b| *b == 0).collect::<Vec<u8>>();
    let mut all = response.tbs_response_data.responses.iter();
    let one = all.find(|one| bare(one.cert_id.serial_number.as_bytes()) == bare(own.raw_serial()));
    let one = one.context("it is for another certificate")?;
    match one.cert_status {
        CertStatus::Good(_) => {}
        CertStatus::Revoked(_) => bail!("the certificate is revoked"),
        CertStatus::Unknown(_) => bail!("the authority does not know the certificate"),
    }
    // Without an end, newer information is available at any time (RFC 6960 §2.4).
    const DAY: Duration = Duration::from_secs(86_400);
    let begin = UNIX_EPOCH + one.this_update.0.to_unix_duration();
    let end = one.next_update.map_or(begin + DAY, |end| UNIX_EPOCH + end.0.to_unix_duration());
    if end <= now { bail!("expired") } else { Ok((content, end)) }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};

    use super::*;

    #[test]
    fn a_response_is_stapled_while_it_is_good_and_for_this_certificate() {
        let samples = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/transport/staple");
        let dir = tempfile::tempdir().unwrap();
        let (chain, file) = (dir.path().join("sip.pem"), dir.path().join("sip.pem.ocsp"));
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["a.example".to_owned()]).unwrap();
        params.serial_number = Some(7.into());
        let certificate = params.self_signed(&key).unwrap().der().clone();
        let secret = rustls::pki_types::PrivateKeyDer::try_from(key.serialize_der()).unwrap();
        let provider = rustls::crypto::ring::default_provider();
        let key = CertifiedKey::from_der(vec![certificate], secret, &provider).unwrap();
        let stapled = Stapled::new(&chain, &Arc::new(key));
        let state = |sample: Option<&str>, now| {
            match sample {
                Some(sample) => drop(std::fs::copy(samples.join(sample), &file).unwrap()),
                None => std::fs::remove_file(&file).unwrap(),
            }
            stapled.refresh(now);
            let problem = stapled.state.lock().unwrap().problem.clone().unwrap_or_default();
            (stapled.shown().ocsp.is_some(), problem)
        };
        assert!(stapled.shown().ocsp.is_none());
        let now = SystemTime::now();
        assert_eq!(state(Some("good.der"), now), (true, String::new()));
        // 2120 is the end of the sample.
        let (shown, problem) = state(Some("good.der"), now + Duration::from_secs(100 * 31_557_600));
        assert!(!shown && problem.contains("expired"), "{problem}");
        for (sample, why) in [("revoked.der", "is revoked"), ("other.der", "another certificate")] {
            let (shown, problem) = state(Some(sample), now);
            assert!(!shown && problem.contains(why), "{problem}");
        }
        assert_eq!(state(None, now), (false, String::new()));
    }
}
