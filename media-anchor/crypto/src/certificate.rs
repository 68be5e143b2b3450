//! A certificate that every node of a cluster computes by itself from a common secret.

use p256::ecdsa::signature::Signer as _;
use p256::ecdsa::{Signature, SigningKey};
use rcgen::{CertificateParams, PublicKeyData, SerialNumber, SignatureAlgorithm};
use ring::digest;
use zeroize::Zeroizing;

/// A key whose signatures depend on nothing but the message (RFC 6979), so that the certificate, and
/// with it the fingerprint, is the same everywhere.
struct Signer {
    key: SigningKey,
    public: Vec<u8>,
}

impl PublicKeyData for Signer {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for Signer {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: Signature = self.key.sign(message);
        Ok(signature.to_der().as_bytes().to_vec())
    }
}

/// The certificate of a secret, and its key in PKCS #8, both in DER.
pub(crate) fn derive(secret: &[u8; 32]) -> Result<(Vec<u8>, Zeroizing<Vec<u8>>), rcgen::Error> {
    // About one hash in 2^32 is too large for a P-256 key; the next counter value is then tried.
    let key = (0..=u8::MAX).find_map(|count| {
        let mut context = digest::Context::new(&digest::SHA256);
        context.update(secret);
        context.update(&[count]);
        p256::SecretKey::from_slice(context.finish().as_ref()).ok()
    });
    let key = key.ok_or(rcgen::Error::KeyGenerationUnavailable)?;
    let pkcs8 = p256::pkcs8::EncodePrivateKey::to_pkcs8_der(&key);
    let pkcs8 = pkcs8.map_err(|_| rcgen::Error::KeyGenerationUnavailable)?;
    let public = key.public_key().to_sec1_bytes().to_vec();
    let mut params = CertificateParams::new(vec!["sbc".to_owned()])?;
    params.serial_number = Some(SerialNumber::from(1));
    let certificate = params.self_signed(&Signer { key: key.into(), public })?;
    Ok((certificate.der().to_vec(), Zeroizing::new(pkcs8.as_bytes().to_vec())))
}
