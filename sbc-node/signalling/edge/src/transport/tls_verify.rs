//! Verifies the certificate chains of TLS peers: of servers by RFC 5922, and of clients.

use std::sync::Arc;

use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DistinguishedName, Error, RootCertStore};
use webpki::KeyUsage;

use super::identity::Identities;
use super::revocation::Lists;

/// The authorities that an interface trusts, with their revocation lists.
#[derive(Clone, Debug)]
pub(super) struct Trust {
    pub(super) roots: Arc<RootCertStore>,
    pub(super) lists: Option<Arc<Lists>>,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    /// Verifies a chain for the usage `serverAuth`, without looking at its names.
    fn verify_server_chain(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let all = self.algorithms.all;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, all)?;
        self.check_revocation((end_entity, intermediates), now, KeyUsage::server_auth())
    }

    /// Refuses a chain with a revoked certificate.
    fn check_revocation(
        &self,
        chain: (&CertificateDer<'_>, &[CertificateDer<'_>]),
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<(), Error> {
        use webpki::Error as Refused;
        let Some(lists) = &self.lists else { return Ok(()) };
        lists.verify(chain, &self.roots.roots, now, usage).map_err(|error| match error {
            Refused::CertRevoked => CertificateError::Revoked.into(),
            Refused::CrlExpired { .. } => CertificateError::ExpiredRevocationList.into(),
            Refused::UnknownRevocationStatus => CertificateError::UnknownRevocationStatus.into(),
            error => Error::General(format!("revocation list: {error}")),
        })
    }
}

/// Verifies the chains of clients, and that they are not revoked.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    /// Demands the usage `clientAuth`.
    pub(super) inner: Arc<dyn ClientCertVerifier>,
    pub(super) trust: Trust,
    /// Whether a chain with only the usage `serverAuth` passes the handshake.
    pub(super) server_certificates: bool,
}

impl ClientVerifier {
    /// Whether a chain passed the handshake only by its usage `serverAuth`, and is not valid for
    /// `clientAuth`.
    pub(super) fn is_server_only(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((end_entity, intermediates)) = chain.split_first() else { return false };
        self.server_certificates
            && self.inner.verify_client_cert(end_entity, intermediates, UnixTime::now()).is_err()
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.inner.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.inner.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let refusal = match self.inner.verify_client_cert(end_entity, intermediates, now) {
            Ok(verified) => {
                let chain = (end_entity, intermediates);
                self.trust.check_revocation(chain, now, KeyUsage::client_auth())?;
                return Ok(verified);
            }
            Err(refusal) => refusal,
        };
        // Public authorities issue only `serverAuth`, and a SIP server connects with the
        // certificate of its domain (RFC 5922 §7.4).
        let lacks_usage = matches!(
            refusal,
            Error::InvalidCertificate(
                CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. }
            )
        );
        if !(lacks_usage && self.server_certificates) {
            return Err(refusal);
        }
        self.trust.verify_server_chain(end_entity, intermediates, now)?;
        Ok(ClientCertVerified::assertion())
    }

    sbc_base::verify_signatures!(trust.algorithms);
}

/// Verifies chains as usual, and names by RFC 5922.
#[derive(Debug)]
pub(super) struct SipVerifier {
    pub(super) trust: Trust,
    pub(super) verify: bool,
    pub(super) wildcards: bool,
}

impl ServerCertVerifier for SipVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if !self.verify {
            return Ok(ServerCertVerified::assertion());
        }
        self.trust.verify_server_chain(end_entity, intermediates, now)?;
        let (identities, name) = (Identities::of(end_entity), server_name.to_str());
        if identities.host(&name) || (self.wildcards && identities.wildcard(&name)) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                expected: server_name.to_owned(),
                presented: identities.served().map(str::to_owned).collect(),
            }))
        }
    }

    sbc_base::verify_signatures!(trust.algorithms);
}
