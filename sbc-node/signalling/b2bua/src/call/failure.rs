//! The failure of one target of a call.

use std::sync::Arc;

use crate::contract::AttemptCause;
use crate::routing::Trunk;
use crate::sip::Message;

/// The failure of a target: its own final response, or a status that we chose.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) status: u16,
    /// The target's response; `None` when it sent none.
    pub(crate) message: Option<Message>,
    /// The reason why there is no response.
    pub(crate) cause: Option<AttemptCause>,
    /// Our own reason phrase; empty for the usual one.
    pub(crate) reason: &'static str,
    /// The cause is local and may be temporary, so the caller gets a Retry-After.
    pub(crate) retry: bool,
    /// The target's trunk, whose policy says which headers of the response may cross.
    pub(crate) trunk: Option<Arc<Trunk>>,
    /// The response is a redirection that the call follows, or that its caller will follow.
    pub(crate) followed: bool,
    /// The response goes to the caller as it is.
    pub(crate) passed: bool,
}

impl Failure {
    pub(crate) fn own(status: u16, cause: AttemptCause) -> Failure {
        Failure::new(status, None, Some(cause))
    }

    pub(crate) fn new(
        status: u16,
        message: Option<Message>,
        cause: Option<AttemptCause>,
    ) -> Failure {
        let trunk = None;
        let followed = false;
        let passed = false;
        Failure { status, message, cause, reason: "", retry: false, trunk, followed, passed }
    }
}
