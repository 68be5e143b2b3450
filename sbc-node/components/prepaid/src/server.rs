//! The charging system as the driver sees it. The simulation has one without sockets.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sbc_diameter::{
    Application, Client, CreditAnswer, CreditRequest, Failure, OnRequest, PeerConfig, PeerStatus,
};

/// Makes the server of a configuration, for the node with this name. It does not connect yet.
pub type Connect =
    Box<dyn Fn(&PeerConfig, &str) -> anyhow::Result<Arc<dyn Server>> + Send + Sync + 'static>;

pub trait Server: Send + Sync {
    /// Keeps the connections, as long as it is polled.
    fn run<'a>(&'a self, on_request: OnRequest<'a>) -> BoxFuture<'a, ()>;

    /// Sends the request once, and ends within a bounded time.
    fn credit<'a>(
        &'a self,
        request: &'a CreditRequest,
    ) -> BoxFuture<'a, Result<CreditAnswer, Failure>>;

    /// One sentence for each peer that has no connection, or is slow.
    fn faults(&self) -> Vec<String>;

    /// In the order in which they get new sessions.
    fn peers(&self) -> Vec<PeerStatus>;
}

pub(crate) fn diameter(peers: &PeerConfig, node: &str) -> anyhow::Result<Arc<dyn Server>> {
    Ok(Arc::new(Client::new(peers, node, Application::CreditControl)?))
}

impl Server for Client {
    fn run<'a>(&'a self, on_request: OnRequest<'a>) -> BoxFuture<'a, ()> {
        Box::pin(Client::run(self, on_request))
    }

    fn credit<'a>(
        &'a self,
        request: &'a CreditRequest,
    ) -> BoxFuture<'a, Result<CreditAnswer, Failure>> {
        Box::pin(Client::credit(self, request))
    }

    fn faults(&self) -> Vec<String> {
        Client::faults(self)
    }

    fn peers(&self) -> Vec<PeerStatus> {
        Client::peers(self)
    }
}
