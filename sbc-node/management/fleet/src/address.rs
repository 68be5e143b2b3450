//! Connects to the management of a node: by its socket, or over mutual TLS.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use sbc_files::tls;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

const CONNECT_TIME: Duration = Duration::from_secs(5);
/// A download that its reader has paused must not fill the HTTP/2 window that all requests share.
const WINDOW_BYTES: u32 = 1 << 30;

/// The files for mutual TLS. They are read for each connection, so a renewal needs no restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Credentials {
    pub ca: PathBuf,
    pub cert: PathBuf,
    pub key: PathBuf,
    /// The name that a node's certificate must have; `None` for the host of its address.
    pub server_name: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    Socket(PathBuf),
    /// `https://HOST:PORT`. A fleet's file may lack the credentials, which costs only this node.
    Remote(String, Option<Credentials>),
}

#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address or the credentials are wrong, so a repetition cannot help.
    #[error("{0}")]
    Unusable(String),
    #[error("{0}")]
    Unreachable(String),
}

impl Address {
    /// # Errors
    /// No connection is made within 5 s.
    pub async fn connect(&self) -> Result<Channel, ConnectError> {
        match self {
            Address::Socket(path) => local(path).await,
            Address::Remote(url, Some(credentials)) => remote(url, credentials).await,
            Address::Remote(_, None) => {
                Err(ConnectError::Unusable("the fleet's file names no ca, cert and key".to_owned()))
            }
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Socket(path) => write!(f, "{}", path.display()),
            Address::Remote(url, _) => f.write_str(url),
        }
    }
}

/// The name is for the :authority header only. The connector does TLS, so the channel sees plain HTTP/2.
fn endpoint() -> Endpoint {
    Endpoint::from_static("http://node")
        .connect_timeout(CONNECT_TIME)
        .initial_connection_window_size(WINDOW_BYTES)
}

async fn local(socket: &Path) -> Result<Channel, ConnectError> {
    let path = socket.to_owned();
    let connector = service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    let location = socket.display().to_string();
    let has_port = location.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let hint = if has_port { "; write a remote node as https://HOST:PORT" } else { "" };
    let connected = endpoint().connect_with_connector(connector).await;
    connected
        .map_err(|error| ConnectError::Unreachable(format!("{location}: {}{hint}", cause(&error))))
}

async fn remote(url: &str, credentials: &Credentials) -> Result<Channel, ConnectError> {
    let Credentials { ca, cert, key, server_name } = credentials;
    let bad = |error: &str| ConnectError::Unusable(format!("{url}: {error}"));
    let config = tls::client(ca, cert, key).map_err(|e| ConnectError::Unusable(e.to_string()))?;
    let uri: Uri = url.parse().map_err(|_| bad("not a URI"))?;
    let host = uri.host().ok_or_else(|| bad("no host"))?.trim_matches(['[', ']']).to_owned();
    let port = uri.port_u16().ok_or_else(|| bad("no port"))?;
    let name = server_name.as_ref().unwrap_or(&host).clone();
    let name = ServerName::try_from(name).map_err(|e| bad(&e.to_string()))?;
    let connector = TlsConnector::from(Arc::clone(&config));
    let dial = service_fn(move |_: Uri| {
        let (connector, host, name) = (connector.clone(), host.clone(), name.clone());
        async move {
            let stream = TcpStream::connect((host.as_str(), port)).await?;
            // Requests are small, and each is awaited.
            stream.set_nodelay(true)?;
            Ok::<_, io::Error>(TokioIo::new(connector.connect(name, stream).await?))
        }
    });
    let connected = endpoint().connect_with_connector(dial).await;
    connected.map_err(|error| ConnectError::Unreachable(format!("{url}: {}", cause(&error))))
}

/// The innermost cause, because it is the most precise.
fn cause(error: &dyn std::error::Error) -> String {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    cause.to_string()
}
