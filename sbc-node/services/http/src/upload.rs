//! Connections that show whether the bytes of a request flow.
//!
//! The reads of a body do not show it: buffers take hundreds of kilobytes at once, which a slow line
//! needs minutes for. Only the kernel knows what the server has acknowledged, and `reqwest` hides its
//! sockets.

use std::io;
use std::mem::offset_of;
use std::os::fd::{AsFd as _, OwnedFd};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use http::{Extensions, Request, Uri};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::{
    CaptureConnection, Connected, Connection, HttpConnector, capture_connection,
};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use nix::sys::socket::getsockopt;
use nix::{getsockopt_impl, sockopt_impl};
use reqwest::Body;
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tower::Service;

/// The looks at a socket within the patience of a request.
const LOOKS: u32 = 10;
/// The idle time after which a connection is probed. Firewalls forget connections silently.
const PROBE_AFTER: Duration = Duration::from_secs(15);
/// The kernel then ends a connection whose bytes are stuck, also after its request was given up.
const CLOSE_STUCK_AFTER: Duration = Duration::from_secs(60);

pub(crate) type UploadPool = Client<HttpsConnector<Connector>, Body>;

pub(crate) fn pool(tls: ClientConfig, connect_within: Duration, idle_max: usize) -> UploadPool {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(connect_within));
    tcp.set_keepalive(Some(PROBE_AFTER));
    tcp.set_tcp_user_timeout(Some(CLOSE_STUCK_AFTER));
    Client::builder(TokioExecutor::new())
        .pool_timer(TokioTimer::new())
        .pool_max_idle_per_host(idle_max)
        .build(HttpsConnector::from((Connector(tcp), tls)))
}

/// Ends when the server has acknowledged no byte of a request for the time `patience`.
pub(crate) fn stalled(
    request: &mut Request<Body>,
    patience: Duration,
) -> impl Future<Output = ()> + use<> {
    let connection = capture_connection(request);
    unchanged(patience, move || acknowledged_bytes(&connection))
}

async fn unchanged(patience: Duration, mut look: impl FnMut() -> Option<u64>) {
    let mut last = None;
    let mut idle_looks = 0;
    while idle_looks < LOOKS {
        tokio::time::sleep(patience / LOOKS).await;
        let bytes = look();
        idle_looks = if bytes == last { idle_looks + 1 } else { 0 };
        last = bytes;
    }
}

/// The position of the counter in `tcp_info`. Only that much is read, since older kernels lack the rest.
const ACKNOWLEDGED: usize = offset_of!(libc::tcp_info, tcpi_bytes_acked) / size_of::<u64>();
sockopt_impl!(TcpInfo, GetOnly, libc::IPPROTO_TCP, libc::TCP_INFO, [u64; ACKNOWLEDGED + 1]);

/// `None` while there is no connection.
fn acknowledged_bytes(connection: &CaptureConnection) -> Option<u64> {
    let mut extras = Extensions::new();
    connection.connection_metadata().as_ref()?.get_extras(&mut extras);
    let socket = extras.get::<Weak<OwnedFd>>()?.upgrade()?;
    Some(getsockopt(&*socket, TcpInfo).ok()?[ACKNOWLEDGED])
}

#[derive(Clone, Debug)]
pub(crate) struct Connector(HttpConnector);

impl Service<Uri> for Connector {
    type Response = TokioIo<WatchedStream>;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(context).map_err(Into::into)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = self.0.call(uri);
        Box::pin(async move {
            let stream = connecting.await?.into_inner();
            let socket = Arc::new(stream.as_fd().try_clone_to_owned()?);
            Ok(TokioIo::new(WatchedStream { stream, socket }))
        })
    }
}

/// A connection that lends its socket to its requests.
pub(crate) struct WatchedStream {
    stream: TcpStream,
    socket: Arc<OwnedFd>,
}

impl Connection for WatchedStream {
    fn connected(&self) -> Connected {
        Connected::new().extra(Arc::downgrade(&self.socket))
    }
}

impl AsyncRead for WatchedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for WatchedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpSocket;

    use super::*;
    use crate::Error;

    const PATIENCE: Duration = Duration::from_millis(10);

    #[tokio::test]
    async fn the_patience_counts_from_the_last_byte() {
        // A byte flows just in time, three times.
        let mut looks = 0_u64;
        let look = || {
            looks += 1;
            Some(((looks - 1) / u64::from(LOOKS)).min(3))
        };
        unchanged(PATIENCE, look).await;
        assert_eq!(looks, u64::from(4 * LOOKS + 1));
    }

    #[tokio::test]
    async fn only_the_bytes_that_the_server_has_taken_count() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(2_048).unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let url = format!("http://{}", socket.local_addr().unwrap());
        let listener = socket.listen(8).unwrap();
        let tls = sbc_files::tls::anonymous_client(Vec::new()).unwrap();
        let mut request = Request::put(&url).body(Body::from(vec![0; 200_000])).unwrap();
        let connection = capture_connection(&mut request);
        tokio::spawn(pool(tls, Duration::from_secs(600), 1).request(request));
        let (mut stream, _) = listener.accept().await.unwrap();
        stream.read_exact(&mut vec![0; 50_000]).await.unwrap();
        // The sender's buffers have taken the whole body by now.
        let bytes = acknowledged_bytes(&connection).unwrap();
        assert!((30_000..70_000).contains(&bytes), "{bytes}");

        let client = crate::Client::new(None, 100).unwrap();
        let unread = client.upload(client.put(url.parse().unwrap()).body("a"), PATIENCE).await;
        assert!(matches!(unread, Err(Error::Stalled)), "{:?}", unread.err());
    }
}
