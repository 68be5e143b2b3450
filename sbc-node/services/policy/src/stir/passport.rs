//! Writes the PASSporT for an Identity header (RFC 8225, RFC 8588, RFC 8946).

use data_encoding::BASE64URL_NOPAD;
use rustls::SignatureScheme;
use rustls::sign::SigningKey;
use sbc_contract::stir::Statement;

pub(super) const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP256_SHA256;

/// Writes the value of an Identity header. The JSON has no white space, and its members are in the
/// order of RFC 8225 §9.
pub(super) fn sign(
    key: &dyn SigningKey,
    url: &str,
    unix_s: u64,
    statement: &Statement<'_>,
) -> Option<String> {
    let text = |value: &str| serde_json::Value::from(value).to_string();
    let (ppt, payload) = match statement {
        Statement::Caller { attestation, caller, called, origid } => {
            let payload = format!(
                r#"{{"attest":"{}","dest":{{"tn":["{called}"]}},"iat":{unix_s},"orig":{{"tn":"{caller}"}},"origid":"{origid}"}}"#,
                attestation.letter()
            );
            ("shaken", payload)
        }
        Statement::Diverted { caller, from, called } => {
            let payload = format!(
                r#"{{"dest":{{"tn":["{called}"]}},"div":{{"tn":"{from}"}},"iat":{unix_s},"orig":{{"tn":"{caller}"}}}}"#
            );
            ("div", payload)
        }
    };
    let header = format!(r#"{{"alg":"ES256","ppt":"{ppt}","typ":"passport","x5u":{}}}"#, text(url));
    let mut token = BASE64URL_NOPAD.encode(header.as_bytes());
    token.push('.');
    token.push_str(&BASE64URL_NOPAD.encode(payload.as_bytes()));
    let signature = key.choose_scheme(&[SCHEME])?.sign(token.as_bytes()).ok()?;
    let signature = BASE64URL_NOPAD.encode(&fixed(&signature)?);
    Some(format!("{token}.{signature};info=<{url}>;alg=ES256;ppt={ppt}"))
}

/// Converts an ECDSA signature from ASN.1 DER to `r` and `s` of 32 bytes each.
fn fixed(der: &[u8]) -> Option<[u8; 64]> {
    let [0x30, _, rest @ ..] = der else { return None };
    let mut out = [0; 64];
    let mut rest = rest;
    for half in out.chunks_mut(32) {
        let [0x02, length, after @ ..] = rest else { return None };
        let (number, after) = after.split_at_checked(usize::from(*length))?;
        let number = number.strip_prefix(&[0]).unwrap_or(number);
        let begin = half.len().checked_sub(number.len())?;
        half.get_mut(begin..)?.copy_from_slice(number);
        rest = after;
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use sbc_contract::passport::read;
    use sbc_contract::stir::Attestation;

    use super::*;

    #[test]
    fn rfc8588_a_signed_passport_is_read_and_verified() {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let der = rustls::pki_types::PrivateKeyDer::try_from(pair.serialize_der()).unwrap();
        let key = rustls::crypto::ring::sign::any_ecdsa_type(&der).unwrap();
        let statement = Statement::Caller {
            attestation: Attestation::Full,
            caller: "12025550100",
            called: "12025550101",
            origid: "one",
        };
        let url = "https://cert.example/sp.pem";
        // In DER, `r` and `s` may be shorter than 32 bytes, or begin with a set bit.
        for _ in 0..64 {
            let value = sign(&*key, url, 1_700_000_000, &statement).unwrap();
            assert!(value.ends_with(";info=<https://cert.example/sp.pem>;alg=ES256;ppt=shaken"));
            let passport = read(&value).unwrap();
            assert_eq!((&*passport.ppt, &*passport.url), ("shaken", url));
            assert_eq!(passport.origid.as_deref(), Some("one"));
            assert_eq!((passport.attestation, passport.issued_s), (Some('A'), 1_700_000_000));
            assert_eq!(
                (&*passport.caller, &*passport.called),
                ("12025550100", &["12025550101".to_owned()][..])
            );
            let (message, signature) = (passport.signed.as_bytes(), &passport.signature);
            assert!(super::super::verify::is_signed(pair.public_key_raw(), message, signature));
            let other = passport.signed.replacen('e', "f", 1);
            assert!(!super::super::verify::is_signed(
                pair.public_key_raw(),
                other.as_bytes(),
                signature
            ));
        }
    }
}
