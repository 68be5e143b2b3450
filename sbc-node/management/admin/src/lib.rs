//! The management API: gRPC on a private unix socket, on TCP with mutual TLS, and on the cluster's port
//! for the consoles of all members.
//! Consoles use connections of their own there, so they never delay Raft.
//!
//! One file per service: its `service!` declares each method with its role, audit outcome, reach and
//! use by tenants, and a function of the same name handles it. `access.rs` checks the role, `tenant/` confines
//! tenants' logins, `service.rs` audits changes, `server.rs` listens, and `convert.rs` builds messages that several services use.

pub mod access;
pub mod accounts;
mod actor;
mod authority;
mod backup;
mod bans;
mod blocking;
mod callee;
mod calls;
mod captures;
mod cdrs;
mod certificates;
mod change;
mod cloud;
mod cluster;
mod configuration;
mod convert;
mod cpl;
mod entries;
mod erasure;
mod events;
mod export;
mod history;
mod media;
mod member;
mod method;
mod nodes;
mod notifications;
mod outcome;
mod paging;
mod peers;
mod prompts;
mod provisioning;
mod queues;
mod reach;
mod registrations;
mod replay;
mod route_check;
mod routes;
pub mod server;
mod service;
#[cfg(feature = "full")]
pub mod snmp;
mod support;
mod takeover;
mod tenant;
mod third_party;
mod trunks;
mod users;
mod versions;
pub mod web;
