//! The standby flows that a session inherits when it takes over a call.
//!
//! They relay the stream as the call's record described it, until the session installs its own flows.
//! Until then the session must remove them like its own, as soon as they are outdated.

use crate::offload::Flow;

/// The standby flow of one direction of RTP.
#[derive(Debug, Default)]
pub(super) enum InheritedFlow {
    /// The stream began on this node, or its standby flow is gone.
    #[default]
    None,
    /// The stream is still being restored from the record.
    Restoring,
    /// The flow of the restored stream.
    Relaying(Box<Flow>),
}

impl InheritedFlow {
    /// Compares the standby flow with the flow that the completely signalled stream needs now.
    /// Returns true if it must be removed.
    pub(super) fn is_outdated_by(&mut self, wanted: Option<&Flow>) -> bool {
        match (&*self, wanted) {
            (InheritedFlow::None, _) => false,
            (InheritedFlow::Restoring, Some(flow)) => {
                *self = InheritedFlow::Relaying(Box::new(*flow));
                false
            }
            (InheritedFlow::Relaying(old), Some(flow)) if **old == *flow => false,
            (InheritedFlow::Restoring | InheritedFlow::Relaying(_), _) => self.end(),
        }
    }

    /// Forgets the standby flow. Returns true if the kernel may still have it.
    pub(super) fn end(&mut self) -> bool {
        !matches!(std::mem::take(self), InheritedFlow::None)
    }
}
