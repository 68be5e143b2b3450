//! Keys, requests for certificates, and the check of a chain that has arrived.

use rcgen::{CertificateParams, DistinguishedName, KeyPair, PKCS_ECDSA_P256_SHA256};
use rsa::pkcs8::EncodePrivateKey as _;
use sbc_files::certificate::Details;
use sbc_files::time::Utc;

use crate::config::KeyType;
use crate::fault::{Fault, FaultKind};
use crate::record::{CHAIN_BYTES_MAX, PrivateKey};
use crate::schedule::{MINUTE_MS, SECOND_MS};

const RSA_BITS: usize = 2_048;
/// The clock of the authority may be ahead by this much.
const SKEW_MS: u64 = 5 * MINUTE_MS;

/// Draws a key. An RSA key may take seconds.
pub(crate) fn draw(key_type: KeyType) -> Result<PrivateKey, Fault> {
    let failed = |error: &dyn std::fmt::Display| Fault::passing(format!("no new key: {error}"));
    let pair = match key_type {
        KeyType::Ecdsa => KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256),
        KeyType::Rsa => {
            let key = rsa::PrivateKey::new(&mut rand::rngs::SysRng, RSA_BITS);
            let der = key.map_err(|error| failed(&error))?.to_pkcs8_der();
            KeyPair::try_from(der.map_err(|error| failed(&error))?.as_bytes())
        }
    };
    Ok(PrivateKey(pair.map_err(|error| failed(&error))?.serialize_pem()))
}

/// The certificate signing request, DER.
pub(crate) fn request(domains: &[String], key: &PrivateKey) -> Result<Vec<u8>, Fault> {
    let sign = || {
        let mut params = CertificateParams::new(domains.to_vec())?;
        params.distinguished_name = DistinguishedName::new();
        params.serialize_request(&KeyPair::from_pem(&key.0)?)
    };
    let request = sign().map_err(|error| Fault::refused(format!("no request: {error}")))?;
    Ok(request.der().to_vec())
}

/// The end of a new chain, if it fits the key, has all names and is valid now.
pub(crate) fn check_chain(
    chain: &str,
    key: &PrivateKey,
    domains: &[String],
    now_ms: u64,
) -> Result<u64, Fault> {
    let unusable = |why: String| Fault::refused(format!("the new chain is not used: {why}"));
    // JSON writes a line break as two bytes, and other control characters as six.
    if serde_json::to_string(chain).map_or(true, |json| json.len() > CHAIN_BYTES_MAX) {
        return Err(unusable(format!("it is longer than {CHAIN_BYTES_MAX} bytes")));
    }
    let details = Details::of_pair(chain, &key.0).map_err(unusable)?;
    let has = |domain: &String| details.names.iter().any(|name| name.eq_ignore_ascii_case(domain));
    if let Some(domain) = domains.iter().find(|domain| !has(domain)) {
        return Err(unusable(format!("it lacks the name {domain}")));
    }
    let not_before_ms = details.not_before_s.saturating_mul(SECOND_MS);
    let not_after_ms = details.not_after_s.saturating_mul(SECOND_MS);
    if not_before_ms > now_ms + SKEW_MS {
        // Time cures this. If the node's clock is behind, a new order would only meet it again.
        let fault = unusable(format!("it is not valid before {}", Utc(not_before_ms)));
        return Err(Fault { kind: FaultKind::Passing, ..fault });
    }
    if not_after_ms <= now_ms {
        return Err(unusable(format!("it has expired at {}", Utc(not_after_ms))));
    }
    Ok(not_after_ms)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateSigningRequestParams, date_time_ymd};

    use super::*;

    /// 2030-01-01.
    const NOW_MS: u64 = 1_893_456_000_000;

    fn chain(names: &[&str], key: &PrivateKey, from: i32, until: i32) -> String {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.not_before = date_time_ymd(from, 1, 1);
        params.not_after = date_time_ymd(until, 1, 1);
        params.self_signed(&KeyPair::from_pem(&key.0).unwrap()).unwrap().pem()
    }

    #[test]
    fn an_ecdsa_key_is_on_the_curve_p256() {
        let key = KeyPair::from_pem(&draw(KeyType::Ecdsa).unwrap().0).unwrap();
        assert_eq!(key.algorithm(), &PKCS_ECDSA_P256_SHA256);
    }

    #[test]
    fn keys_of_both_types_sign_a_request_and_are_not_shown() {
        for key_type in [KeyType::Rsa, KeyType::Ecdsa] {
            let key = draw(key_type).unwrap();
            let der = request(&["*.a.example".to_owned(), "a.example".to_owned()], &key).unwrap();
            let parsed = CertificateSigningRequestParams::from_der(&der.into()).unwrap();
            assert_eq!(parsed.params.subject_alt_names.len(), 2);
            assert_eq!(format!("{key:?}"), "<secret>");
        }
    }

    #[test]
    fn a_chain_is_used_only_if_it_fits_key_names_and_time() {
        let [key, other] = [(); 2].map(|()| draw(KeyType::Ecdsa).unwrap());
        let both = ["a.example", "B.example"];
        let domains = both.map(str::to_ascii_lowercase);
        let check = |chain: &str| check_chain(chain, &key, &domains, NOW_MS);
        let good = chain(&both, &key, 2029, 2031);
        assert_eq!(check(&good), Ok(NOW_MS + 365 * 86_400_000));
        for (chain, cause) in [
            (chain(&both[..1], &key, 2029, 2031), "lacks the name b.example"),
            (chain(&both, &other, 2029, 2031), "the key does not match"),
            (chain(&both, &key, 2028, 2029), "expired at 2029-01-01"),
            (chain(&both, &key, 2031, 2032), "not valid before 2031-01-01"),
            (good.repeat(100), "longer than"),
            ("<html>".to_owned(), "no certificate"),
        ] {
            let Fault { kind, reason, .. } = check(&chain).unwrap_err();
            assert!(reason.contains(cause), "{reason}");
            assert_eq!(kind == FaultKind::Passing, cause.starts_with("not valid"), "{reason}");
        }
    }
}
