//! The web console: pages about the whole cluster, served by each node.
//!
//! The crate knows the cluster only through [`Cluster`] and the gRPC services of `sbc-proto`. A
//! request passes `listener`, then `routes` and the checks in `access`. Its handler in `pages` puts
//! queries to the nodes through `ask`, and fills a template with the parts in `show`.
//! `fleet` has the channels to other cells, and `access/cells.rs` chooses those of a request.
//! It keeps a cell's links below the cell's prefix, so only the four merged views know of cells: they query each of
//! `RequestContext::asks`.
//!
//! A new view is a file in `pages`, a template, and a line in `routes.rs` with its role and whether tenants may open it.
//! Write its addresses from the root: `access/prefix.rs` adds the path of `url`. `make e2e NAME=console::` checks each
//! view's width and accessibility in Chromium. With `SBC_SCREENSHOTS=DIRECTORY` it also takes pictures, in the font Inter
//! if that is installed.

mod access;
pub mod accounts;
mod ask;
mod assets;
mod cluster;
mod context;
mod fleet;
mod listener;
pub mod oidc;
mod pages;
mod role;
mod routes;
mod secret;
mod settings;
mod show;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use sbc_base::supervisor::supervised;

pub use futures_util::future::BoxFuture;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

pub use cluster::{
    ACCOUNT_KEY, AUDITED_KEY, Cluster, Node, OwnCell, RECORDINGS_KEY, ROLE_KEY, SOURCE_KEY,
    Shortfall, UnauditedChange,
};
pub use role::{Rights, Role, UnknownRole};
pub use routes::addresses;
pub use settings::{Settings, SingleSignOn};

/// Serves the console on the current runtime, and returns the address that it listens on.
///
/// # Errors
/// The address cannot be bound, or `url` or the settings of single sign-on cannot be used.
pub async fn start(settings: Settings, cluster: Arc<dyn Cluster>) -> io::Result<SocketAddr> {
    let gate = Arc::new(access::gate::Gate::new(&settings, cluster)?);
    let listener = TcpListener::bind(settings.listen).await?;
    let address = listener.local_addr()?;
    let tls = settings.tls.map(TlsAcceptor::from);
    tokio::spawn(supervised("accounts", Arc::clone(&gate).watch_accounts()));
    tokio::spawn(supervised("console", listener::serve(listener, tls, routes::router(gate))));
    Ok(address)
}
