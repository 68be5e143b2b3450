//! Certificates by ACME (RFC 8555): when to order, the steps of an order, and its challenges.
//!
//! ```text
//! config                 the settings
//! fault, record          why a step has failed; the stored state of one certificate
//! schedule, order        when to order, and the steps of an order: no I/O
//! keys, authority, dns   carry out the steps
//! store, directory       the records, in the cluster's log or in files
//! port                   answers HTTP challenges
//! leader                 takes one step after another, on the node that leads
//! keeper                 presents the stored certificates, on every node
//! ```

#![cfg_attr(not(feature = "full"), expect(dead_code, reason = "the steps have no leader"))]

#[cfg(feature = "full")]
mod authority;
mod config;
mod directory;
#[cfg(feature = "full")]
mod dns;
mod fault;
mod keeper;
#[cfg(feature = "full")]
mod keys;
#[cfg(feature = "full")]
mod leader;
mod order;
mod port;
mod record;
mod resolver;
mod schedule;
mod store;
#[cfg(test)]
mod tests;

pub use config::{
    AccountBinding, AcmeConfig, CERTIFICATES_MAX, CertificateConfig, ChallengeKind, DOMAINS_MAX,
    DnsConfig, KeyType, TsigAlgorithm, UpdateConfig, check_directory, decode_key, is_host_name,
};
pub use keeper::{CertificateStatus, Event, Host, Keeper, RenewError};
pub use resolver::{DnsRecord, Name, RecordType, Resolver};
pub use store::{PREFIX, Store};
