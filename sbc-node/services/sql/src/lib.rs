//! Connections to SQL databases: PostgreSQL, MySQL and MariaDB behind one interface.
//!
//! [`Database`] runs the statements of a node, and [`Snapshot`] reads whole tables. The address
//! chooses the driver. Values are always bound, and never written into a statement.

#![cfg_attr(not(feature = "full"), expect(dead_code, reason = "only the drivers use some helpers"))]

mod config;
mod database;
#[cfg(feature = "full")]
mod limits;
#[cfg(not(feature = "full"))]
mod missing;
#[cfg(feature = "full")]
mod mysql;
#[cfg(feature = "full")]
mod placeholders;
#[cfg(feature = "full")]
mod postgres;
mod records;
mod snapshot;
mod tables;
#[cfg(test)]
mod tests;

#[cfg(not(feature = "full"))]
use {missing as mysql, missing as postgres};

pub use config::{DatabaseConfig, Dialect};
pub use database::{Database, Row, check, is_about_argument, is_about_data, reason};
pub use records::json_array;
pub use snapshot::Snapshot;
pub use tables::Table;
