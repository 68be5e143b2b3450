//! Connects to a node: by its socket, or over mutual TLS.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use sbc_files::tls;
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::config_client::ConfigClient;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

use super::{Args, Failure};

const CONNECT_TIME: Duration = Duration::from_secs(5);

/// The largest reply. gRPC's usual 4 MB are too few for the trunks, bans or metrics of a large node.
pub(super) const REPLY_BYTES_MAX: usize = 1 << 30;

/// The client of a service, such as `client!(BansClient, channel)`.
macro_rules! client {
    ($service:ident, $channel:expr) => {
        $service::new($channel).max_decoding_message_size($crate::client::REPLY_BYTES_MAX)
    };
}

/// A channel to the node that the arguments name.
pub(super) async fn connect(args: &Args) -> Result<Channel, Failure> {
    match (&args.endpoint, &args.ca, &args.cert, &args.key) {
        (Some(endpoint), Some(ca), Some(cert), Some(key)) => remote(endpoint, ca, cert, key).await,
        (Some(_), ..) => Err(Failure::Refused("--endpoint needs --ca, --cert and --key".into())),
        (None, ..) => local(&args.socket).await,
    }
}

/// The file that a key of the node's configuration names, if it is set. The path is valid only on
/// the node's machine.
pub(super) async fn file_of(
    channel: Channel,
    section: &str,
    key: &str,
) -> Result<Option<PathBuf>, Failure> {
    let reply = client!(ConfigClient, channel).show(pb::ShowConfigRequest {}).await?.into_inner();
    let bad = |e: toml::de::Error| Failure::Refused(format!("the node's configuration: {e}"));
    let config: toml::Table = reply.toml.parse().map_err(bad)?;
    let file = config.get(section).and_then(|s| s.get(key)).and_then(toml::Value::as_str);
    // Relative paths start at the folder of the configuration.
    let folder = Path::new(&reply.path).parent().unwrap_or(Path::new("/"));
    Ok(file.map(|file| folder.join(file)))
}

pub(super) async fn local(socket: &Path) -> Result<Channel, Failure> {
    let path = socket.to_owned();
    let connector = service_fn(move |_: Uri| {
        let path = path.clone();
        async move { UnixStream::connect(path).await.map(TokioIo::new) }
    });
    // The name is for the :authority header only.
    let endpoint = Endpoint::from_static("http://node").connect_timeout(CONNECT_TIME);
    let error = match endpoint.connect_with_connector(connector).await {
        Ok(channel) => return Ok(channel),
        Err(error) => error,
    };
    Err(match tokio::time::timeout(CONNECT_TIME, awaited(socket)).await {
        Ok(Some(reason)) => Failure::Unavailable(reason),
        Ok(None) | Err(_) => unreachable(&socket.display().to_string(), &error),
    })
}

/// The sentence in which a starting node says what it waits for.
async fn awaited(socket: &Path) -> Option<String> {
    const BYTES_MAX: u64 = 16 * 1024;
    let stream = UnixStream::connect(sbc_cluster::waiting::socket_beside(socket)).await.ok()?;
    let mut line = String::new();
    stream.take(BYTES_MAX).read_to_string(&mut line).await.ok()?;
    (!line.is_empty()).then(|| sbc_base::printable::line(&line).into_owned())
}

pub(super) async fn remote(
    endpoint: &str,
    ca: &Path,
    cert: &Path,
    key: &Path,
) -> Result<Channel, Failure> {
    let bad = |error: String| Failure::Refused(format!("{endpoint}: {error}"));
    let config = tls::client(ca, cert, key).map_err(|e| Failure::Refused(e.to_string()))?;
    let uri: Uri = endpoint.parse().map_err(|_| bad("not a URI".to_owned()))?;
    let host = uri.host().ok_or_else(|| bad("no host".to_owned()))?;
    let host = host.trim_matches(['[', ']']).to_owned();
    let port = uri.port_u16().ok_or_else(|| bad("no port".to_owned()))?;
    let name = ServerName::try_from(host.clone()).map_err(|e| bad(e.to_string()))?;
    let connector = TlsConnector::from(Arc::clone(&config));
    let dial = service_fn(move |_: Uri| {
        let (connector, host, name) = (connector.clone(), host.clone(), name.clone());
        async move {
            let stream = TcpStream::connect((host.as_str(), port)).await?;
            Ok::<_, io::Error>(TokioIo::new(connector.connect(name, stream).await?))
        }
    });
    // TLS is done by the connector: the channel itself must see plain HTTP/2.
    let plain = Uri::builder().scheme("http").authority("node").path_and_query("/").build();
    Endpoint::from(plain.map_err(|e| bad(e.to_string()))?)
        .connect_timeout(CONNECT_TIME)
        .connect_with_connector(dial)
        .await
        .map_err(|error| unreachable(endpoint, &error))
}

/// Reports the innermost cause, because it is the most precise.
fn unreachable(place: &str, error: &dyn std::error::Error) -> Failure {
    let mut cause = error;
    while let Some(inner) = cause.source() {
        cause = inner;
    }
    Failure::Unreachable(format!("{place}: {cause}"))
}
