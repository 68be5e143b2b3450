//! The interface between the calls of a shard and the node's media captures.

use std::sync::Arc;

pub use media_types::{Capture, CaptureContent, CaptureSettings, CaptureSink, CapturedStream};

use crate::call_id::CallId;

/// A call that may be captured, with the names by which standing orders select it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CaptureCandidate<'a> {
    pub call: CallId,
    /// Unix milliseconds.
    pub started_ms: u64,
    /// The URI in the caller's From, and the one that it has dialled.
    pub from: &'a str,
    pub dialled: &'a str,
    /// The called number after all translations.
    pub number: &'a str,
    /// The addresses of record of the registered users on any leg.
    pub users: Vec<&'a str>,
    pub trunks: Vec<&'a str>,
}

/// The captures of a node, which all its shards share. No method waits. A capture ends when its sink is dropped.
pub trait CaptureRegistry: Send + Sync {
    /// Standing orders select only calls that began at this Unix time or later; `u64::MAX` without orders.
    fn orders_since_ms(&self) -> u64;

    /// Begins a capture if a standing order selects the call, and counts it for that order.
    fn begin_if_ordered(
        &self,
        call: &CaptureCandidate<'_>,
    ) -> Option<(CaptureContent, Arc<dyn CaptureSink>)>;

    /// Begins a capture. One that `continues` that of another node may exceed the node's usual number.
    ///
    /// # Errors
    /// The reason why the node cannot capture another call.
    fn begin(
        &self,
        call: &CaptureCandidate<'_>,
        content: CaptureContent,
        continues: bool,
    ) -> Result<Arc<dyn CaptureSink>, CaptureRefusal>;
}

/// The reason why a node does not capture a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaptureRefusal {
    #[error("its node has no [history], whose directory stores the captures")]
    NoDirectory,
    #[error("its node captures {0} calls already")]
    TooMany(usize),
    #[error("the rest of the disk is reserved for the cluster's log")]
    NoRoom,
}
