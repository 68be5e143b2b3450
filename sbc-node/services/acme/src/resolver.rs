//! The lookups that DNS challenges need from the node.

use futures_util::future::BoxFuture;
pub use hickory_proto::rr::{Name, Record as DnsRecord, RecordType};

/// The node's recursive resolver.
pub trait Resolver: Send + Sync {
    /// The answer section; empty if there is no such name or record.
    fn lookup(&self, name: Name, kind: RecordType)
    -> BoxFuture<'_, Result<Vec<DnsRecord>, String>>;
}
