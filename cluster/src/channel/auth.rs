//! Mutual authentication of a connection's two ends, with certificates that can be replaced at run
//! time. A caller without a certificate of the cluster's CA is accepted only while a join token
//! exists, and may then only call `Join`.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::{fmt, io};

use arc_swap::ArcSwap;
use parking_lot::RwLock;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DistinguishedName, Error, RootCertStore, ServerConfig,
    SignatureScheme,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use sbc_listen::{Client, Guarded, Slot};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tonic::transport::server::Connected;

use super::key::{self, Proof};
use super::pki::{self, Certificates};
use super::{tls, validity};
use crate::state::Tables;
use crate::types::{NodeId, Table};

fn roots(ca: &CertificateDer<'static>) -> Result<Arc<RootCertStore>, Error> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone())?;
    Ok(Arc::new(roots))
}

/// Provides the current certificate.
pub(super) struct CurrentCertificates {
    pub(super) loaded: ArcSwap<Certificates>,
    /// The time of day in the tables, or 0. It is a copy, so that no handshake waits for the tables.
    pub(super) cluster_ms: AtomicU64,
}

impl CurrentCertificates {
    pub(super) fn new(loaded: Certificates, cluster_ms: u64) -> Arc<CurrentCertificates> {
        let loaded = ArcSwap::from_pointee(loaded);
        Arc::new(CurrentCertificates { loaded, cluster_ms: cluster_ms.into() })
    }

    fn verify<T>(
        &self,
        wall: UnixTime,
        check: impl Fn(UnixTime) -> Result<T, Error>,
    ) -> Result<T, Error> {
        validity::verify(wall, self.cluster_ms.load(Ordering::Relaxed), check)
    }
}

impl fmt::Debug for CurrentCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CurrentCertificates")
    }
}

/// Presents the join key's certificate to callers that request it by SNI, and the node's
/// certificate to all others.
#[derive(Debug)]
struct ServerCertificates {
    current: Arc<CurrentCertificates>,
    key: Option<Arc<Proof>>,
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match &self.key {
            Some(key) if hello.server_name() == Some(key::NAME) => Some(Arc::clone(&key.certified)),
            Some(_) | None => Some(Arc::clone(&self.current.loaded.load().certified)),
        }
    }
}

impl ResolvesClientCert for CurrentCertificates {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.loaded.load().certified))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

/// TLS configuration of the server. It accepts members, nodes that hold the join key, and, while a
/// token exists, callers without a certificate.
pub(super) fn server_config(
    current: &Arc<CurrentCertificates>,
    tables: Arc<RwLock<Tables>>,
    key: Option<Arc<Proof>>,
) -> Result<ServerConfig, Error> {
    let roots = roots(&current.loaded.load().ca)?;
    let members = WebPkiClientVerifier::builder_with_provider(roots, tls::provider())
        .build()
        .map_err(|e| Error::General(e.to_string()))?;
    let algorithms = tls::provider().signature_verification_algorithms;
    let verifier = CallerVerifier {
        members,
        current: Arc::clone(current),
        tables,
        key: key.clone(),
        algorithms,
    };
    let mut config = tls::server()?
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::new(ServerCertificates { current: Arc::clone(current), key }));
    config.alpn_protocols = tls::alpn_with_services();
    Ok(config)
}

pub(super) fn client_config(current: &Arc<CurrentCertificates>) -> Result<ClientConfig, Error> {
    let members = verifier_of(&current.loaded.load().ca)?;
    let verifier = MemberVerifier::new(Trust::Members(members, Arc::clone(current)));
    let mut config = tls::client()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(Arc::clone(current) as Arc<dyn ResolvesClientCert>);
    config.alpn_protocols = tls::alpn();
    Ok(config)
}

/// TLS configuration of a node that joins with a token. It has no certificate, and knows only the
/// hash of the cluster's CA.
pub(super) fn joiner_config(ca_hash: [u8; 32]) -> Result<ClientConfig, Error> {
    let verifier = MemberVerifier::new(Trust::PinnedCa(ca_hash));
    let mut config = tls::client()?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.alpn_protocols = tls::alpn();
    Ok(config)
}

/// Accepts only members and holders of the join key, except while a join token exists.
struct CallerVerifier {
    members: Arc<dyn ClientCertVerifier>,
    current: Arc<CurrentCertificates>,
    tables: Arc<RwLock<Tables>>,
    key: Option<Arc<Proof>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl fmt::Debug for CallerVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CallerVerifier")
    }
}

impl ClientCertVerifier for CallerVerifier {
    fn client_auth_mandatory(&self) -> bool {
        let tables = self.tables.read();
        tables.len(Table::Tokens) == 0
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.members.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        // The check of the handshake's signature below proves that the caller holds the key.
        if self.key.as_ref().is_some_and(|key| key.is_of(end_entity)) {
            return Ok(ClientCertVerified::assertion());
        }
        self.current
            .verify(now, |at| self.members.verify_client_cert(end_entity, intermediates, at))
    }

    sbc_base::verify_signatures!(algorithms);
}

/// The certificates that a caller accepts.
#[derive(Debug)]
enum Trust {
    /// That of the member which was called.
    Members(Arc<WebPkiServerVerifier>, Arc<CurrentCertificates>),
    /// That of any node which the CA with this hash has certified, as a joining node knows no ids yet.
    PinnedCa([u8; 32]),
}

#[derive(Debug)]
struct MemberVerifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl MemberVerifier {
    fn new(trust: Trust) -> MemberVerifier {
        MemberVerifier { trust, algorithms: tls::provider().signature_verification_algorithms }
    }
}

fn verifier_of(ca: &CertificateDer<'_>) -> Result<Arc<WebPkiServerVerifier>, Error> {
    let roots = roots(&ca.clone().into_owned())?;
    let built = WebPkiServerVerifier::builder_with_provider(roots, tls::provider()).build();
    built.map_err(|e| Error::General(e.to_string()))
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        match &self.trust {
            Trust::Members(members, current) => current.verify(now, |at| {
                members.verify_server_cert(end_entity, intermediates, name, ocsp, at)
            }),
            Trust::PinnedCa(hash) => {
                let unknown = Error::InvalidCertificate(CertificateError::UnknownIssuer);
                let ca = intermediates.iter().find(|certificate| pki::sha256(certificate) == *hash);
                let (ca, node) = ca.zip(pki::node_of(end_entity)).ok_or(unknown)?;
                let name = ServerName::try_from(pki::name(node))
                    .map_err(|_| Error::InvalidCertificate(CertificateError::NotValidForName))?;
                verifier_of(ca)?.verify_server_cert(end_entity, &[], &name, ocsp, now)
            }
        }
    }

    sbc_base::verify_signatures!(algorithms);
}

/// The caller: the node that its certificate names, a holder of the join key, or unknown.
#[derive(Clone, Copy, Debug)]
pub struct Caller {
    pub node: Option<NodeId>,
    pub(super) by_key: bool,
}

/// An accepted connection. tonic puts its [`Caller`] into the extensions of each request.
pub struct Connection {
    io: Guarded<TlsStream<TcpStream>>,
    caller: Caller,
}

impl Connection {
    pub(super) fn new(io: TlsStream<TcpStream>, slot: Slot, key: Option<&Proof>) -> Self {
        let certificates = io.get_ref().1.peer_certificates();
        let certificate = certificates.and_then(|list| list.first());
        let by_key = certificate.is_some_and(|c| key.is_some_and(|key| key.is_of(c)));
        // A certificate of the join key is self-signed, so a node name in it is not trusted.
        let node = if by_key { None } else { certificate.and_then(pki::node_of) };
        let client = if node.is_some() { Client::Known } else { Client::Stranger };
        Connection { io: Guarded::grpc(io, slot, client), caller: Caller { node, by_key } }
    }

    /// Whether the caller wants the services of the edge instead of Raft.
    pub(super) fn is_for_services(&self) -> bool {
        self.io.get_ref().get_ref().1.alpn_protocol() == Some(tls::SERVICES)
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buf)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
