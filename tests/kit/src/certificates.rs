//! Certificates and authorities that last for one test.

use std::path::Path;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

/// The parameters of a certificate for these host names and IP addresses.
pub fn for_names(names: &[impl AsRef<str>]) -> CertificateParams {
    let names: Vec<String> = names.iter().map(|name| name.as_ref().to_owned()).collect();
    CertificateParams::new(names).expect("names")
}

pub struct Authority {
    pub issuer: CertifiedIssuer<'static, KeyPair>,
}

/// An authority with the same subject as its certificates.
impl Default for Authority {
    fn default() -> Authority {
        Authority::with(CertificateParams::default())
    }
}

impl Authority {
    /// An authority with a subject of its own. OpenSSL takes a certificate for self-signed otherwise.
    pub fn named(name: &str) -> Authority {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        Authority::with(params)
    }

    fn with(mut params: CertificateParams) -> Authority {
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Authority { issuer: CertifiedIssuer::self_signed(params, new_key()).expect("an authority") }
    }

    /// Writes the authority's own certificate.
    pub fn write(&self, file: &Path) {
        std::fs::write(file, self.issuer.pem()).expect("the authority's file");
    }

    pub fn issue(&self, params: &CertificateParams) -> Certified {
        let key = new_key();
        Certified { certificate: params.signed_by(&key, &self.issuer).expect("a certificate"), key }
    }
}

/// A certificate and its key.
pub struct Certified {
    pub certificate: rcgen::Certificate,
    pub key: KeyPair,
}

impl Certified {
    pub fn self_signed(params: &CertificateParams) -> Certified {
        let key = new_key();
        Certified { certificate: params.self_signed(&key).expect("a certificate"), key }
    }

    /// Writes `NAME.pem` and `NAME.key`.
    pub fn write(&self, dir: &Path, name: &str) {
        for (ending, text) in [("pem", self.certificate.pem()), ("key", self.key.serialize_pem())] {
            std::fs::write(dir.join(format!("{name}.{ending}")), text).expect(name);
        }
    }
}

/// A key for ECDSA with P-256.
fn new_key() -> KeyPair {
    KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key")
}
