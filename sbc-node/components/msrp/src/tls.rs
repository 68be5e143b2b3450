//! TLS for MSRP. Each end shows a certificate that its SDP names by a fingerprint (RFC 4975 §14.4), so no
//! authority is asked.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{ClientConfig, DistinguishedName, Error, ServerConfig};
use sbc_contract::media::Fingerprint;
use sbc_stream::Stream;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// The certificate of this process.
pub(crate) struct Identity {
    pub(crate) fingerprint: Fingerprint,
    acceptor: TlsAcceptor,
    connector: TlsConnector,
}

/// A connection, and the certificate whose key its peer has.
pub(crate) type Secured = (Stream, Option<CertificateDer<'static>>);

impl Identity {
    pub(crate) fn generate() -> anyhow::Result<Identity> {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let params = rcgen::CertificateParams::new(["msrp.invalid".to_owned()])?;
        let certificate = params.self_signed(&pair)?;
        let chain = vec![certificate.der().clone()];
        let key = PrivateKeyDer::Pkcs8(pair.serialize_der().into());
        let provider = sbc_files::tls::provider();
        let verifier = Arc::new(KeyHolder(provider.signature_verification_algorithms));
        let server = ServerConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain.clone(), key.clone_key())?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(verifier)
            .with_client_auth_cert(chain, key)?;
        Ok(Identity {
            fingerprint: Fingerprint::of(certificate.der()),
            acceptor: Arc::new(server).into(),
            connector: Arc::new(client).into(),
        })
    }

    pub(crate) async fn accept(&self, stream: TcpStream) -> io::Result<Secured> {
        let stream = self.acceptor.accept(stream).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        Ok((Box::new(stream), certificate))
    }

    pub(crate) async fn connect(&self, stream: TcpStream, host: IpAddr) -> io::Result<Secured> {
        let stream = self.connector.connect(host.into(), stream).await?;
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        Ok((Box::new(stream), certificate))
    }
}

/// Accepts each certificate whose key the peer has. The caller compares it with the fingerprint afterwards,
/// because a connection may come before the SDP.
#[derive(Debug)]
struct KeyHolder(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for KeyHolder {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    sbc_base::verify_signatures!(0);
}

impl ClientCertVerifier for KeyHolder {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        Ok(ClientCertVerified::assertion())
    }

    sbc_base::verify_signatures!(0);
}
