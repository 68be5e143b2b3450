//! Listens for management: a unix socket that only its owner may use, TCP with mutual TLS, the
//! cluster's port for members, and a pipe for the node's own console.

use std::io;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use hyper_util::rt::TokioIo;
use sbc_base::supervisor::supervised;
use sbc_config::AdminConfig;
use sbc_files::certificate::CertificateSource;
use sbc_files::tls;
use sbc_listen::{Client, Guarded, Limits, Slots};
use sbc_proto::admin::v1::accounts_server::AccountsServer;
use sbc_proto::admin::v1::backup_server::BackupServer;
use sbc_proto::admin::v1::bans_server::BansServer;
use sbc_proto::admin::v1::calls_server::CallsServer;
use sbc_proto::admin::v1::captures_server::CapturesServer;
use sbc_proto::admin::v1::cdrs_server::CdrsServer;
use sbc_proto::admin::v1::certificates_server::CertificatesServer;
use sbc_proto::admin::v1::cluster_server::ClusterServer;
use sbc_proto::admin::v1::config_server::ConfigServer;
use sbc_proto::admin::v1::cpl_server::CplServer;
use sbc_proto::admin::v1::entries_server::EntriesServer;
use sbc_proto::admin::v1::erasure_server::ErasureServer;
use sbc_proto::admin::v1::events_server::EventsServer;
use sbc_proto::admin::v1::export_server::ExportServer;
use sbc_proto::admin::v1::history_server::HistoryServer;
use sbc_proto::admin::v1::media_server::MediaServer;
use sbc_proto::admin::v1::member_server::MemberServer;
use sbc_proto::admin::v1::node_server::NodeServer;
use sbc_proto::admin::v1::notifications_server::NotificationsServer;
use sbc_proto::admin::v1::provisioning_server::ProvisioningServer;
use sbc_proto::admin::v1::queues_server::QueuesServer;
use sbc_proto::admin::v1::registrations_server::RegistrationsServer;
use sbc_proto::admin::v1::routes_server::RoutesServer;
use sbc_proto::admin::v1::support_server::SupportServer;
use sbc_proto::admin::v1::takeover_server::TakeoverServer;
use sbc_proto::admin::v1::trunks_server::TrunksServer;
use sbc_proto::admin::v1::users_server::UsersServer;
use sbc_proto::admin::v1::versions_server::VersionsServer;
use sbc_runtime::Context;
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::transport::server::Router;
use tonic::transport::{Channel, Endpoint, Server};

use crate::access::Entrance;
use crate::authority::Repaired;
use crate::backup::REQUEST_BYTES_MAX;
use crate::erasure::MESSAGE_BYTES_MAX;
use crate::service::Api;
use crate::{change, provisioning, versions};

/// The limits of the socket, and of the TCP port.
const LIMITS: Limits =
    Limits { server: "management", connections_max: 256, wait_max: Duration::from_secs(10) };
/// The interval of HTTP/2 pings, which find the connections of dead clients.
const PING_EVERY: Duration = Duration::from_secs(10);
/// The time that a member or a tenant has to answer a ping.
const MEMBER_PONG_TIME: Duration = Duration::from_secs(20);
/// The time for an operator is longer: `sbcctl` does not answer while it waits for a pager or a password.
const OPERATOR_PONG_TIME: Duration = Duration::from_secs(3_600);
/// The largest configuration that may be sent for a check.
const CONFIG_BYTES_MAX: usize = 64 << 20;
/// The buffer of each direction between the console and its own node.
const PIPE_BYTES: usize = 64 * 1024;
/// The HTTP/2 windows of that pipe. A browser that pauses a download fills the window of its stream,
/// and all of them together must not fill that of the connection, which the pages share.
const STREAM_WINDOW_BYTES: u32 = 512 * 1024;
const PIPE_WINDOW_BYTES: u32 = 1 << 30;
/// The largest batch of history that another node may send.
const COPY_BYTES_MAX: usize = 16 << 20;

/// Starts the configured endpoints.
///
/// # Errors
/// If an endpoint cannot be bound or its certificates cannot be used.
pub fn start(
    context: &Arc<Context>,
    config: &AdminConfig,
    runtime: &Runtime,
) -> anyhow::Result<()> {
    change::start(context, runtime);
    let path = &config.socket;
    let listener = private_socket(path).with_context(|| format!("socket {}", path.display()))?;
    let router = router(context, Entrance::Operator)?;
    let (sender, incoming) = mpsc::channel(1);
    runtime.spawn(supervised("management", accept_local(listener, sender)));
    runtime.spawn(supervised("management", async move {
        if let Err(error) = router.serve_with_incoming(ReceiverStream::new(incoming)).await {
            tracing::error!(%error, "the management socket failed");
        }
    }));
    if let Some((address, files)) = &config.remote {
        let (chain, key) = (files.certificate.clone(), files.key.clone());
        let certificate =
            context.certificates.open("admin", &CertificateSource::Files { chain, key })?;
        let tls = tls::server(&files.ca, certificate)?;
        let listener = runtime
            .block_on(TcpListener::bind(*address))
            .with_context(|| format!("management on {address}"))?;
        let (sender, incoming) = mpsc::channel(1);
        runtime.spawn(supervised("management", accept(listener, TlsAcceptor::from(tls), sender)));
        let router = self::router(context, Entrance::Operator)?;
        runtime.spawn(supervised("management", async move {
            if let Err(error) = router.serve_with_incoming(ReceiverStream::new(incoming)).await {
                tracing::error!(%error, "the management endpoint failed");
            }
        }));
    }
    if let Some(connections) = context.cluster.as_ref().and_then(|c| c.handle.service_connections())
    {
        let router = self::router(context, Entrance::Members)?;
        let incoming = ReceiverStream::new(connections).map(io::Result::Ok);
        runtime.spawn(supervised("management", async move {
            if let Err(error) = router.serve_with_incoming(incoming).await {
                tracing::error!(%error, "management for the members of the cluster failed");
            }
        }));
    }
    Ok(())
}

/// A channel to this node's services that never leaves the process, for its console.
///
/// # Errors
/// If the descriptors of the services are damaged.
pub fn own_channel(context: &Arc<Context>, runtime: &Runtime) -> anyhow::Result<Channel> {
    let (sender, incoming) = mpsc::channel(1);
    let router = router(context, Entrance::OwnConsole)?;
    runtime.spawn(supervised("management", async move {
        if let Err(error) = router.serve_with_incoming(ReceiverStream::new(incoming)).await {
            tracing::error!(%error, "management for the console failed");
        }
    }));
    let connector = tower::service_fn(move |_| {
        let sender = sender.clone();
        async move {
            let (near, far) = tokio::io::duplex(PIPE_BYTES);
            sender.send(io::Result::Ok(far)).await.map_err(|_| io::ErrorKind::BrokenPipe)?;
            io::Result::Ok(TokioIo::new(near))
        }
    });
    let _inside = runtime.enter();
    let endpoint = Endpoint::from_static("http://node")
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(PIPE_WINDOW_BYTES);
    Ok(endpoint.connect_with_connector_lazy(connector))
}

fn router(context: &Arc<Context>, entrance: Entrance) -> anyhow::Result<Router> {
    Ok(builder(entrance).add_routes(routes(context, entrance)?))
}

pub(crate) fn builder(entrance: Entrance) -> Server {
    let pong_time = match entrance {
        Entrance::Members | Entrance::Tenants => MEMBER_PONG_TIME,
        Entrance::Operator | Entrance::OwnConsole => OPERATOR_PONG_TIME,
    };
    Server::builder()
        .http2_keepalive_interval(Some(PING_EVERY))
        .http2_keepalive_timeout(Some(pong_time))
}

pub(crate) fn routes(context: &Arc<Context>, entrance: Entrance) -> anyhow::Result<Routes> {
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(sbc_proto::DESCRIPTORS)
        .build_v1()?;
    // Health only says that the API answers. `Node.Status` and /readyz say whether calls are taken.
    let (_, health) = tonic_health::server::health_reporter();
    let api = Api { context: Arc::clone(context), entrance };
    Ok(Routes::new(health)
        .add_service(reflection)
        .add_service(NodeServer::new(api.clone()))
        .add_service(BackupServer::new(api.clone()).max_decoding_message_size(REQUEST_BYTES_MAX))
        .add_service(BansServer::new(api.clone()))
        .add_service(QueuesServer::new(api.clone()))
        .add_service(
            EntriesServer::new(api.clone())
                .max_decoding_message_size(crate::entries::MESSAGE_BYTES_MAX),
        )
        .add_service(CallsServer::new(api.clone()))
        .add_service(CapturesServer::new(api.clone()))
        .add_service(CdrsServer::new(api.clone()))
        .add_service(CertificatesServer::new(api.clone()))
        .add_service(ClusterServer::new(api.clone()))
        .add_service(CplServer::new(api.clone()))
        .add_service(ErasureServer::new(api.clone()).max_decoding_message_size(MESSAGE_BYTES_MAX))
        .add_service(EventsServer::new(api.clone()))
        .add_service(ExportServer::new(api.clone()))
        .add_service(HistoryServer::new(api.clone()).max_decoding_message_size(COPY_BYTES_MAX))
        .add_service(TakeoverServer::new(api.clone()).max_decoding_message_size(COPY_BYTES_MAX))
        .add_service(
            ProvisioningServer::new(api.clone())
                .max_decoding_message_size(provisioning::MESSAGE_BYTES_MAX),
        )
        .add_service(RoutesServer::new(api.clone()))
        .add_service(SupportServer::new(api.clone()))
        .add_service(TrunksServer::new(api.clone()))
        .add_service(RegistrationsServer::new(api.clone()))
        .add_service(AccountsServer::new(api.clone()))
        .add_service(UsersServer::new(api.clone()))
        .add_service(MemberServer::new(api.clone()))
        .add_service(NotificationsServer::new(api.clone()))
        .add_service(
            VersionsServer::new(api.clone()).max_decoding_message_size(versions::MESSAGE_BYTES_MAX),
        )
        .add_service(MediaServer::new(api.clone()))
        .add_service(ConfigServer::new(api.clone()).max_decoding_message_size(CONFIG_BYTES_MAX)))
}

/// Binds a socket with mode 0600. Replaces a socket file that nobody listens on any more.
pub fn private_socket(path: &Path) -> io::Result<UnixListener> {
    if let Some(dir) = path.parent().filter(|d| !d.as_os_str().is_empty()) {
        std::fs::create_dir_all(dir)?;
    }
    if std::fs::symlink_metadata(path).is_ok_and(|m| m.file_type().is_socket()) {
        if std::os::unix::net::UnixStream::connect(path).is_ok() {
            return Err(io::Error::new(io::ErrorKind::AddrInUse, "another node listens on it"));
        }
        std::fs::remove_file(path)?;
    }
    // The socket is bound under another name and then renamed, so that its path never has wider
    // permissions.
    let mut fresh = path.as_os_str().to_owned();
    fresh.push(".new");
    let fresh = std::path::PathBuf::from(fresh);
    if fresh.exists() {
        std::fs::remove_file(&fresh)?;
    }
    let listener = UnixListener::bind(&fresh)?;
    std::fs::set_permissions(&fresh, std::fs::Permissions::from_mode(0o600))?;
    std::fs::rename(&fresh, path)?;
    Ok(listener)
}

async fn accept_local(listener: UnixListener, sender: mpsc::Sender<io::Result<Guarded<Repaired>>>) {
    let mut slots = Slots::new(LIMITS);
    loop {
        let (stream, slot) = slots.accept_local(&listener).await;
        let stream = Guarded::grpc(Repaired::new(stream), slot, Client::Known);
        if sender.send(Ok(stream)).await.is_err() {
            return;
        }
    }
}

/// Accepts connections and passes on those whose handshake succeeds.
async fn accept(
    listener: TcpListener,
    acceptor: TlsAcceptor,
    sender: mpsc::Sender<io::Result<Guarded<TlsStream<TcpStream>>>>,
) {
    let mut slots = Slots::new(LIMITS);
    loop {
        let (stream, remote, slot) = slots.accept(&listener).await;
        let (acceptor, sender) = (acceptor.clone(), sender.clone());
        tokio::spawn(async move {
            let secured = slot.handshake(acceptor.accept(stream)).await;
            match secured.map(|stream| Guarded::grpc(stream, slot, Client::Known)) {
                // This fails only when the server has ended.
                Ok(stream) => drop(sender.send(Ok(stream)).await),
                Err(error) => tracing::info!(%remote, %error, "management handshake refused"),
            }
        });
    }
}
