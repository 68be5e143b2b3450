//! The charging system as the driver sees it. The simulation has one without sockets.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use sbc_diameter::{Application, Client, CreditAnswer, CreditRequest, OnRequest, PeerConfig};

/// Makes the server of a configuration, for the node with this name. It does not connect yet.
pub type Connect =
    Box<dyn Fn(&PeerConfig, &str) -> anyhow::Result<Arc<dyn Server>> + Send + Sync + 'static>;

pub trait Server: Send + Sync {
    /// Keeps the connections, as long as it is polled.
    fn run<'a>(&'a self, on_request: OnRequest<'a>) -> BoxFuture<'a, ()>;

    /// Ends within a bounded time. The error is the reason why no server has answered.
    fn credit<'a>(
        &'a self,
        request: &'a CreditRequest,
    ) -> BoxFuture<'a, Result<CreditAnswer, String>>;

    /// One sentence for each peer without a connection.
    fn faults(&self) -> Vec<String>;

    fn is_connected(&self) -> bool;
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
    ) -> BoxFuture<'a, Result<CreditAnswer, String>> {
        Box::pin(Client::credit(self, request))
    }

    fn faults(&self) -> Vec<String> {
        Client::faults(self)
    }

    fn is_connected(&self) -> bool {
        self.connected() > 0
    }
}
