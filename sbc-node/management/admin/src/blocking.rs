//! Runs work that would hold up the other requests.

use tonic::Status;

/// For work such as parsing and decompressing a version, which may take a second.
pub(crate) async fn off_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))?
}
