//! Configurations of TLS from files. The management endpoint has mutual TLS: node and client both
//! need a certificate of the operator's own authority.

use std::io;
use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use crate::certificate::OwnCertificate;
use crate::pem::pem_fault;

/// The authorities that the system trusts.
pub const SYSTEM_ROOTS: &str = "/etc/ssl/certs/ca-certificates.crt";
/// gRPC is HTTP/2.
const ALPN: &[u8] = b"h2";

fn invalid(path: &Path, error: impl std::fmt::Display) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{}: {error}", path.display()))
}

pub fn certificates(path: &Path) -> io::Result<Vec<CertificateDer<'static>>> {
    CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .map_err(|error| invalid(path, pem_fault(error)))
}

fn roots(path: &Path) -> io::Result<RootCertStore> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(path)? {
        roots.add(certificate).map_err(|error| invalid(path, error))?;
    }
    if roots.is_empty() {
        return Err(invalid(path, "no certificate"));
    }
    Ok(roots)
}

pub fn key(path: &Path) -> io::Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_file(path).map_err(|error| invalid(path, pem_fault(error)))
}

#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but deny.toml bans aws-lc")]
pub fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The authorities of a PEM file, or else those of the system.
///
/// # Errors
/// The file `ca` cannot be read.
pub fn authorities(ca: Option<&Path>) -> io::Result<Vec<CertificateDer<'static>>> {
    match ca {
        Some(ca) => certificates(ca),
        // Without them no server is trusted, which is safe and noticed at once.
        None => Ok(certificates(Path::new(SYSTEM_ROOTS)).unwrap_or_default()),
    }
}

/// The configuration of a client that trusts these authorities, and shows no certificate.
///
/// # Errors
/// The library supports no version of TLS.
pub fn anonymous_client(
    authorities: Vec<CertificateDer<'static>>,
) -> Result<ClientConfig, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(authorities);
    let builder = ClientConfig::builder_with_provider(provider());
    let builder = builder.with_safe_default_protocol_versions()?;
    Ok(builder.with_root_certificates(roots).with_no_client_auth())
}

/// The node's configuration: clients must show a certificate of `ca`.
///
/// # Errors
/// If a file cannot be read or does not hold what it should.
pub fn server(ca: &Path, certificate: Arc<OwnCertificate>) -> io::Result<Arc<ServerConfig>> {
    let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots(ca)?), provider())
        .build()
        .map_err(|error| invalid(ca, error))?;
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(certificate);
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(Arc::new(config))
}

/// The configuration of a web server, whose clients show a token.
///
/// # Errors
/// The library supports no version of TLS.
pub fn web_server(certificate: Arc<OwnCertificate>) -> io::Result<Arc<ServerConfig>> {
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(io::Error::other)?
        .with_no_client_auth()
        .with_cert_resolver(certificate);
    Ok(Arc::new(config))
}

/// The client's configuration: the node must show a certificate of `ca`.
///
/// # Errors
/// If a file cannot be read or does not hold what it should.
pub fn client(ca: &Path, certificate: &Path, private: &Path) -> io::Result<Arc<ClientConfig>> {
    let mut config = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| invalid(certificate, error))?
        .with_root_certificates(roots(ca)?)
        .with_client_auth_cert(certificates(certificate)?, key(private)?)
        .map_err(|error| invalid(certificate, error))?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    Ok(Arc::new(config))
}
