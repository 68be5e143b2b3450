//! The key of the proxy, its report about an INVITE, and its counters.

use std::fmt;
use std::sync::Arc;

/// The secret with which the proxy signs its branches and route tokens. All nodes of a cluster have the
/// same one, so each continues the dialogs of the others.
#[derive(Clone, PartialEq, Eq)]
pub struct ProxyKey([u8; 32]);

impl ProxyKey {
    pub fn new(secret: [u8; 32]) -> ProxyKey {
        ProxyKey(secret)
    }

    pub fn expose(&self) -> &[u8; 32] {
        &self.0
    }
}

impl fmt::Debug for ProxyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ProxyKey")
    }
}

/// The first final response to an INVITE that opens a dialog through the proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proxied {
    pub call_id: Box<str>,
    /// The URI in From.
    pub from: Box<str>,
    /// The URI in To.
    pub to: Box<str>,
    /// The trunk that has sent the INVITE.
    pub source: Arc<str>,
    /// `None` if no route has chosen the target.
    pub route: Option<Arc<str>>,
    /// The trunk that has sent the response; `None` if it is the proxy's own.
    pub target: Option<Arc<str>>,
    /// The status that the caller has got.
    pub status: u16,
}

/// Counters of one shard's proxy since its start, and two gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ProxyStats {
    /// Copies of requests that were sent with a client transaction.
    pub stateful_requests: u64,
    /// Copies of requests that were sent without one. Every ACK of a 2xx is among them.
    pub stateless_requests: u64,
    /// Responses that passed by their Via alone: on stateless routes, after a takeover, and repeated 2xx.
    pub stateless_responses: u64,
    /// Requests that the proxy has refused before it tried a target.
    pub refused: u64,
    /// Of those, requests with a wrong token, or with a Route that leads elsewhere.
    pub forged_routes: u64,
    /// Of those, requests that have come back unchanged (482).
    pub loops: u64,
    /// Requests and branches for which a table had no room (503).
    pub overloaded: u64,
    /// Responses that were dropped because the proxy has not written their Via.
    pub forged_responses: u64,
    /// Times that a request went on to another address or target.
    pub failovers: u64,
    /// Requests for a flow that is gone (430).
    pub failed_flows: u64,
    /// Requests that wait for their final response (gauge).
    pub open_requests: u64,
    /// Client and server transactions (gauge).
    pub transactions: u64,
}
