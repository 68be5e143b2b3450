//! Connects to a node: by its socket, or over mutual TLS.

use std::path::{Path, PathBuf};
use std::time::Duration;

use sbc_fleet::{Address, ConnectError, Credentials};
use sbc_proto::admin::v1 as pb;
use sbc_proto::admin::v1::config_client::ConfigClient;
use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tonic::transport::Channel;

use super::{Args, Failure};

/// The time that a starting node has to say what it waits for.
const AWAITED_WITHIN: Duration = Duration::from_secs(5);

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
    let address =
        match (args.endpoint.clone(), args.ca.clone(), args.cert.clone(), args.key.clone()) {
            (Some(url), Some(ca), Some(cert), Some(key)) => {
                let server_name = args.server_name.clone();
                Address::Remote(url, Some(Credentials { ca, cert, key, server_name }))
            }
            (Some(_), ..) => {
                return Err(Failure::Refused("--endpoint needs --ca, --cert and --key".into()));
            }
            (None, ..) => Address::Socket(args.socket.clone()),
        };
    connect_to(&address).await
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

pub(super) async fn connect_to(address: &Address) -> Result<Channel, Failure> {
    let cause = match address.connect().await {
        Ok(channel) => return Ok(channel),
        Err(ConnectError::Unusable(reason)) => return Err(Failure::Refused(reason)),
        Err(ConnectError::Unreachable(cause)) => cause,
    };
    if let Address::Socket(socket) = address
        && let Ok(Some(reason)) = tokio::time::timeout(AWAITED_WITHIN, awaited(socket)).await
    {
        return Err(Failure::Unavailable(reason));
    }
    Err(Failure::Unreachable(cause))
}

/// The sentence in which a starting node says what it waits for.
async fn awaited(socket: &Path) -> Option<String> {
    const BYTES_MAX: u64 = 16 * 1024;
    let stream = UnixStream::connect(sbc_cluster::waiting::socket_beside(socket)).await.ok()?;
    let mut line = String::new();
    stream.take(BYTES_MAX).read_to_string(&mut line).await.ok()?;
    (!line.is_empty()).then(|| sbc_base::printable::line(&line).into_owned())
}
