//! The Reason header of a BYE or CANCEL that ends a call (RFC 3326).

use crate::sip::{Message, reason_phrase};

/// The headers of a BYE or CANCEL that say why the call ends.
#[derive(Clone, Copy, Default)]
pub(crate) struct EndHeaders<'a> {
    /// Our own Reason (RFC 3326).
    pub(crate) reason: Option<&'a str>,
    /// The BYE or CANCEL of the other side, whose headers cross instead.
    pub(crate) request: Option<&'a Message>,
}

impl<'a> EndHeaders<'a> {
    pub(crate) fn reason(reason: &'a str) -> Self {
        EndHeaders { reason: Some(reason), request: None }
    }
}

/// `Reason` of a BYE that we send because the peer of the other leg failed a request (RFC 3326).
pub(crate) fn cause(status: u16) -> String {
    format!("SIP;cause={status};text=\"{}\"", reason_phrase(status))
}
