//! The machine's own routing, as far as a cloud depends on it.

#[cfg(test)]
pub(crate) mod namespace;
mod probes;
mod return_path;
mod tables;

use std::io;

pub(crate) use probes::admit_probes;
pub use return_path::{Peers, check_return_paths};
use rtnetlink::Handle;

/// Runs some requests over a netlink socket of their own.
async fn with_netlink<T, F>(requests: impl FnOnce(Handle) -> F) -> io::Result<T>
where
    F: Future<Output = Result<T, rtnetlink::Error>>,
{
    let (connection, handle, _) = rtnetlink::new_connection()?;
    let requests = requests(handle.clone());
    tokio::select! {
        result = requests => result.map_err(io::Error::other),
        _ = connection => Err(io::ErrorKind::BrokenPipe.into()),
    }
}
