//! The state of a call's media capture. `calls/capture.rs` has the operations.

use std::sync::Arc;

use crate::contract::CaptureSink;

/// The capture of a call on this node.
#[derive(Debug, Default)]
pub(crate) struct CallCapture {
    pub(crate) sink: Option<Arc<dyn CaptureSink>>,
    /// The digest of the names that the standing orders have last been compared with.
    pub(crate) compared: u64,
    /// No standing order may select the call: an operator has ended its capture, or a transfer will bring one.
    pub(crate) ignores_orders: bool,
    /// `Billing::capture` has changed since the call's record was made.
    pub(crate) is_unreplicated: bool,
}
