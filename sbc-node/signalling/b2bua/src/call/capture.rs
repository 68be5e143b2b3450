//! The state of a call's media capture. `calls/capture.rs` has the operations.

use std::sync::Arc;

use crate::contract::CaptureSink;

/// The capture of a call on this node.
#[derive(Debug, Default)]
pub(crate) struct CallCapture {
    pub(crate) sink: Option<Arc<dyn CaptureSink>>,
    /// The digest of the names that the standing orders have last been compared with.
    pub(crate) compared: u64,
    /// An operator has ended the capture, so no standing order may select the call again.
    pub(crate) is_stopped: bool,
    /// The mark has changed, and the call's record lacks that.
    pub(crate) is_unreplicated: bool,
}
