//! Tests of the node through its sockets, its binaries and the kernel. They are one program,
//! because each program would link the whole node.

mod admin;
mod applications;
mod audit;
mod billing;
mod captures;
mod certificates;
mod common;
mod database;
mod fleet;
mod floating;
mod fuzz;
mod health;
mod history;
#[cfg(feature = "full")]
mod internal_peers;
#[cfg(feature = "full")]
mod lookups;
mod mistakes;
mod mysql;
mod no_majority;
mod node;
mod operate;
mod owners;
mod postgres;
mod process;
mod radius;
mod redirect;
mod remote;
mod replicated;
mod resolve;
mod secrets;
mod secure;
mod setup;
mod sql_server;
mod support;
mod tcp;
mod tenant_login;
mod udp;
mod users;
mod watched;
#[cfg(feature = "full")]
mod xcap;
mod zone;
