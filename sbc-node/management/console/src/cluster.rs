//! The console's interface to the node that serves it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use futures_util::future::BoxFuture;
pub use sbc_proto::{ACCOUNT_KEY, ROLE_KEY};
use tonic::transport::Channel;

use crate::accounts::Account;

/// The gRPC metadata that is present if the person who asks has the right `recordings`.
pub const RECORDINGS_KEY: &str = "sbc-recordings";
/// The gRPC metadata with the IP address of the person's browser.
pub const SOURCE_KEY: &str = "sbc-source";
/// The gRPC metadata of an error that the answering node has written to its audit log.
pub const AUDITED_KEY: &str = "sbc-audited";

/// A member of the cluster.
#[derive(Clone, Debug)]
pub struct Node {
    pub name: String,
    /// Whether this node serves the console, or stands in for that one in another cell.
    pub local: bool,
    /// A channel to its admin services, or the reason why there is none, such as `is down`.
    pub channel: Result<Channel, String>,
}

/// The position of a cluster in its fleet.
pub enum OwnCell {
    Named(String),
    Front,
}

/// A change that no node has audited, because it has reached none, or got no answer.
pub struct UnauditedChange {
    /// `None` without a session.
    pub account: Option<String>,
    pub source: IpAddr,
    /// The method and the path of the request.
    pub action: String,
    /// All fields of the form, secrets included.
    pub form: BTreeMap<String, String>,
    pub shortfall: Shortfall,
}

/// The reason why a change was not made, or is not known to be made.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Shortfall {
    Refused(String),
    Failed(String),
    Unconfirmed(String),
}

/// The members of the cluster, its accounts and sessions, and this node's audit log.
///
/// The key of a session is the hash of its cookie in 64 hexadecimal digits. Its value is text of
/// less than 1 KiB.
pub trait Cluster: Send + Sync + 'static {
    /// All members, this node included. It is called for each page and must not wait.
    fn nodes(&self) -> Vec<Node>;

    /// Writes a change to the audit log. It must not wait.
    fn audit(&self, change: UnauditedChange);

    /// The accounts that the cluster keeps, in this node's copy.
    fn accounts(&self) -> Vec<Account>;

    /// Whether a domain is a tenant in this node's configuration.
    fn has_tenant(&self, domain: &str) -> bool;

    /// `None` if this node's configuration has no fleet.
    fn own_cell(&self) -> Option<OwnCell>;

    /// The cell in which a tenant lives, if this node's configuration names one.
    fn cell_of_tenant(&self, domain: &str) -> Option<String>;

    /// Reads a session from this node's copy of the table.
    fn session(&self, key: &str) -> Option<String>;

    /// The keys and values of all sessions in this node's copy of the table.
    fn sessions(&self) -> Vec<(String, String)>;

    /// Stores or replaces a session, which may be dropped after the Unix time `until_ms`.
    ///
    /// If this fails for a new session, the console keeps the session in its own memory.
    fn put_session(
        &self,
        key: String,
        value: String,
        until_ms: u64,
    ) -> BoxFuture<'static, Result<(), String>>;

    fn remove_session(&self, key: String) -> BoxFuture<'static, Result<(), String>>;
}
