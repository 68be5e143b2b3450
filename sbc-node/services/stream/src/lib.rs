//! Connections to databases, directories and other servers, with or without TLS, and the bound on their answers.

mod connection;
mod meter;

use std::io;
use std::sync::Arc;

use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

pub use connection::{Connection, ConnectionEvent, PIECES_MAX, Server};
pub use meter::{Meter, Metered};

pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

pub type Stream = Box<dyn Duplex>;

/// An IPv6 address may have its brackets, here and in [`Tls::secure`].
pub async fn tcp(host: &str, port: u16) -> io::Result<TcpStream> {
    let stream = TcpStream::connect((host.trim_matches(['[', ']']), port)).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// A client of TLS. A server's certificate must chain to its authorities and name the host.
#[derive(Clone)]
pub struct Tls(Arc<ClientConfig>);

impl Tls {
    pub fn new(authorities: Vec<CertificateDer<'static>>) -> Result<Tls, rustls::Error> {
        Ok(Tls(Arc::new(sbc_files::tls::anonymous_client(authorities)?)))
    }

    /// The same client, which shows this certificate to a server that asks for one.
    pub fn showing(
        self,
        chain: Vec<CertificateDer<'static>>,
        key: PrivateKeyDer<'static>,
    ) -> Result<Tls, rustls::Error> {
        let mut config = Arc::unwrap_or_clone(self.0);
        let own = CertifiedKey::from_der(chain, key, config.crypto_provider())?;
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(own));
        Ok(Tls(Arc::new(config)))
    }

    pub async fn secure(&self, stream: Stream, host: &str) -> io::Result<Stream> {
        let name = ServerName::try_from(host.trim_matches(['[', ']']).to_owned());
        let connector = TlsConnector::from(Arc::clone(&self.0));
        Ok(Box::new(connector.connect(name.map_err(io::Error::other)?, stream).await?))
    }
}
