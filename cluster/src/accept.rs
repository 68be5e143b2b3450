//! Accepts connections for a server that must survive `accept` errors.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};

/// The pause after an error. The process is probably out of file descriptors, and other connections
/// may end meanwhile.
const PAUSE: Duration = Duration::from_millis(100);

/// The next connection of a listener. `server` names it in the log.
pub async fn accept(listener: &TcpListener, server: &str) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => {
                tracing::warn!(%error, server, "cannot accept a connection");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}
