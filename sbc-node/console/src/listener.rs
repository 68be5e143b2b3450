//! Accepts connections, secures them, and serves HTTP/1.1 on them.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

/// Further connections wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 256;
/// The timeout for a TLS handshake, and for the head of the next request.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// Ends connections of clients that never read their answer.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(3_600);
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(200);

/// Serves until the runtime ends. Requests carry the client's `SocketAddr` as an extension.
pub(crate) async fn serve(listener: TcpListener, tls: Option<TlsAcceptor>, router: Router) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
        let (stream, remote) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::warn!(%error, "the console cannot accept a connection");
                tokio::time::sleep(PAUSE_AFTER_ERROR).await;
                continue;
            }
        };
        let connection = connection(stream, remote, tls.clone(), router.clone());
        tokio::spawn(async move {
            // A browser connects again by itself.
            let _ = timeout(CONNECTION_TIME_MAX, connection).await;
            drop(permit);
        });
    }
}

async fn connection(
    stream: TcpStream,
    remote: SocketAddr,
    tls: Option<TlsAcceptor>,
    router: Router,
) {
    // If this fails, pages are only slower.
    let _ = stream.set_nodelay(true);
    let Some(tls) = tls else {
        return http(stream, remote, router).await;
    };
    match timeout(SILENCE_MAX, tls.accept(stream)).await {
        Ok(Ok(stream)) => http(stream, remote, router).await,
        Ok(Err(error)) => tracing::debug!(%remote, %error, "console handshake refused"),
        Err(_) => tracing::debug!(%remote, "console handshake timed out"),
    }
}

async fn http(stream: impl AsyncRead + AsyncWrite + Unpin, remote: SocketAddr, router: Router) {
    let service = TowerToHyperService::new(router);
    let service = hyper::service::service_fn(|mut request: hyper::Request<_>| {
        request.extensions_mut().insert(remote);
        hyper::service::Service::call(&service, request)
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(SILENCE_MAX);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%remote, %error, "a console connection ended");
    }
}
