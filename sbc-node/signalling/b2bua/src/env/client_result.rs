//! The result of a request that we sent.

use super::Purpose;
use crate::net::SendError;
use crate::sip::Message;
use crate::transaction;

/// A response to our request, or the reason why there is none.
pub enum ClientResult<'m> {
    Response(&'m Message),
    /// No final response came in time.
    Silent,
    Unsent(SendError),
}

impl ClientResult<'_> {
    /// The purpose and outcome of our request that an event is about; `None` for events about
    /// requests of peers.
    pub fn of(event: &transaction::Event<Purpose>) -> Option<(Purpose, ClientResult<'_>)> {
        use transaction::Event as E;
        match event {
            E::Response { owner, message, .. } => Some((*owner, ClientResult::Response(message))),
            E::ClientTimeout { owner, .. } => Some((*owner, ClientResult::Silent)),
            E::ClientTransportError { owner, error, .. } => {
                Some((*owner, ClientResult::Unsent(*error)))
            }
            E::Request { .. }
            | E::Ack { .. }
            | E::Cancelled { .. }
            | E::StrayOk { .. }
            | E::ServerTimeout { .. }
            | E::ServerTransportError { .. } => None,
        }
    }
}
