//! Tells `sbcctl` what a starting node of a cluster waits for.
//!
//! The admin socket opens only when the node is up, and clients rely on that. Until then a second socket
//! answers each connection with one line.

use std::path::{Path, PathBuf};
use std::time::Duration;

use sbc_cluster::waiting;
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixListener;
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

/// The time that a client may take to read the line.
const WRITE_WITHIN: Duration = Duration::from_secs(1);

/// The socket, which closes when this is dropped.
pub(super) struct WaitingSocket {
    path: PathBuf,
    task: JoinHandle<()>,
}

impl WaitingSocket {
    /// `None` if it cannot be opened. The node starts without it, and reports a fault of the folder when
    /// it opens its admin socket.
    pub(super) fn open(admin_socket: &Path, runtime: &Runtime) -> Option<WaitingSocket> {
        let _inside = runtime.enter();
        let path = waiting::socket_beside(admin_socket);
        let listener = sbc_admin::server::private_socket(&path).ok()?;
        Some(WaitingSocket { path, task: runtime.spawn(answer(listener)) })
    }
}

impl Drop for WaitingSocket {
    fn drop(&mut self) {
        self.task.abort();
        // A file that stays refuses connections, and the next start replaces it.
        let _ = std::fs::remove_file(&self.path);
    }
}

async fn answer(listener: UnixListener) {
    while let Ok((mut client, _)) = listener.accept().await {
        let line = match waiting::reason() {
            Some(reason) => format!("the node runs, and waits for its cluster ({reason})"),
            None => "the node is starting, and may wait for the data of its cluster".to_owned(),
        };
        // The client may have left.
        let _ = tokio::time::timeout(WRITE_WITHIN, client.write_all(line.as_bytes())).await;
    }
}
