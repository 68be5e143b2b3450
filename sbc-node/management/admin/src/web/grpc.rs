//! gRPC for the tokens of tenants. The operator's endpoints cannot serve them: whoever reaches those may do
//! everything.
//!
//! A request has its token as `authorization: Bearer`. This endpoint gives it the tenant's role, and takes
//! no other metadata from the client.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll};

use anyhow::Context as _;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use sbc_base::supervisor::supervised;
use sbc_console::{ACCOUNT_KEY, ROLE_KEY, Rights, Role, SOURCE_KEY};
use sbc_listen::{Client, Guarded, Limits, Slot, Slots};
use sbc_runtime::Context;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::transport::server::Connected;

use super::scope::{BodyLimit, Holder};
use crate::access::Entrance;
use crate::server;

const LIMITS: Limits = Limits { server: "tenant-grpc", ..super::LIMITS };
const STREAMS_MAX: u32 = 16;

pub(super) fn start(
    context: &Arc<Context>,
    address: SocketAddr,
    tls: Option<&ServerConfig>,
    runtime: &Runtime,
) -> anyhow::Result<()> {
    let bound = runtime.block_on(TcpListener::bind(address));
    let listener = bound.with_context(|| format!("tenant-grpc on {address}"))?;
    let tls = tls.cloned().map(|mut tls| {
        tls.alpn_protocols = vec![b"h2".to_vec()];
        TlsAcceptor::from(Arc::new(tls))
    });
    let routes = server::routes(context, Entrance::Tenants)?.into_axum_router();
    let routes = routes.layer(from_fn_with_state(Arc::clone(context), admit));
    let mut server = server::builder(Entrance::Tenants).max_concurrent_streams(STREAMS_MAX);
    let router = server.add_routes(routes.into());
    let (sender, incoming) = mpsc::channel(1);
    runtime.spawn(supervised("tenant-grpc", accept(listener, tls, sender)));
    runtime.spawn(supervised("tenant-grpc", async move {
        if let Err(error) = router.serve_with_incoming(ReceiverStream::new(incoming)).await {
            tracing::error!(%error, "gRPC for tenants failed");
        }
    }));
    Ok(())
}

async fn admit(State(context): State<Arc<Context>>, request: Request, next: Next) -> Response {
    match bound(&context, request).await {
        Ok(request) => next.run(request).await,
        Err(status) => status.into_http(),
    }
}

/// The request with the role of its token. Nothing of a stranger's message is read.
async fn bound(context: &Context, request: Request) -> Result<Request, Status> {
    let (mut parts, body) = request.into_parts();
    let holder = Holder::of(context, &parts.headers);
    let (Some(holder @ Holder::Tenant(domain)), Some(peer)) =
        (&holder, parts.extensions.get::<Peer>())
    else {
        return Err(Status::unauthenticated("the token is missing or wrong"));
    };
    peer.slot.serve();
    let role = Rights { tenant: Some(domain.clone()), ..Role::Administer.into() }.to_string();
    let text = |text: String| text.parse().map_err(|_| Status::permission_denied("not a tenant"));
    let mut metadata = MetadataMap::new();
    metadata.insert(ROLE_KEY, text(role)?);
    metadata.insert(SOURCE_KEY, text(peer.remote.ip().to_canonical().to_string())?);
    metadata.insert_bin(ACCOUNT_KEY, MetadataValue::from_bytes(holder.account().as_bytes()));
    parts.headers = metadata.into_headers();
    let BodyLimit { bytes_max, within } = BodyLimit::EDITS;
    let Ok(Ok(body)) = tokio::time::timeout(within, to_bytes(body, bytes_max)).await else {
        return Err(Status::resource_exhausted(format!("a request has {bytes_max} bytes at most")));
    };
    Ok(Request::from_parts(parts, Body::from(body)))
}

async fn accept(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    sender: mpsc::Sender<io::Result<Guarded<Connection>>>,
) {
    let mut slots = Slots::new(LIMITS);
    loop {
        let (stream, remote, slot) = slots.accept(&listener).await;
        let (tls, sender) = (tls.clone(), sender.clone());
        tokio::spawn(async move {
            let stream: Box<dyn Stream> = match tls {
                None => Box::new(stream),
                Some(tls) => match slot.handshake(tls.accept(stream)).await {
                    Ok(stream) => Box::new(stream),
                    Err(error) => return tracing::debug!(%remote, %error, "a handshake has failed"),
                },
            };
            let connection = Connection { stream, peer: Peer { remote, slot: slot.clone() } };
            // This fails only when the server has ended.
            drop(sender.send(Ok(Guarded::grpc(connection, slot, Client::Stranger))).await);
        });
    }
}

/// The client of a connection. It is a stranger, who may be displaced, until a request has a token.
#[derive(Clone)]
struct Peer {
    remote: SocketAddr,
    slot: Slot,
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// A stream with or without TLS, whose requests know their [`Peer`].
struct Connection {
    stream: Box<dyn Stream>,
    peer: Peer,
}

impl Connected for Connection {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, data)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
