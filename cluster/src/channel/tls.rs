//! Settings common to all TLS connections of the channel. `auth.rs` and `key.rs` decide which
//! certificates their two ends show and accept.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, ConfigBuilder, Error, ServerConfig, WantsVerifier};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client};
use tonic::transport::Uri;
use tower::Service;

#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but deny.toml bans aws-lc")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The ALPN protocol: HTTP/2, for gRPC.
pub(super) fn alpn() -> Vec<Vec<u8>> {
    vec![b"h2".to_vec()]
}

/// The ALPN id of connections to the edge's services, which also use HTTP/2.
pub(super) const SERVICES: &[u8] = b"sbc-services";

/// The ALPN protocols of a server, and of a caller of services. The server selects the first one
/// that both support.
pub(super) fn alpn_with_services() -> Vec<Vec<u8>> {
    [vec![SERVICES.to_vec()], alpn()].concat()
}

/// Begins the configuration of a caller.
pub(super) fn client() -> Result<ConfigBuilder<ClientConfig, WantsVerifier>, Error> {
    ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
}

/// Begins the configuration of a server.
pub(super) fn server() -> Result<ConfigBuilder<ServerConfig, WantsVerifier>, Error> {
    ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
}

/// Opens TLS connections for tonic, to `address` and not to the host of the URI.
#[derive(Clone)]
pub(super) struct Connector {
    pub(super) address: String,
    pub(super) name: ServerName<'static>,
    pub(super) config: Arc<ClientConfig>,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<client::TlsStream<TcpStream>>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let this = self.clone();
        Box::pin(async move {
            let tcp = TcpStream::connect(&this.address).await?;
            tcp.set_nodelay(true)?;
            let tls = TlsConnector::from(this.config).connect(this.name, tcp).await?;
            Ok(TokioIo::new(tls))
        })
    }
}
