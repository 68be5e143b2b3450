//! The past of a node: calls, their totals, ladders and events, in one SQLite file for each day.
//!
//! One [`Writer`] fills the files, from CDRs and from the copies of other nodes. Any number of
//! [`Reader`]s answer the requests of the gRPC service `History` for this node, and [`merge`] makes
//! one answer from those of all nodes. Everything blocks, and nothing starts a thread.

mod day;
mod error;
mod event;
mod key;
pub mod merge;
mod number;
mod pack;
mod reader;
mod record;
mod sample;
mod term;
mod totals;
mod view;
mod writer;

pub use error::Error;
pub use number::{NotANumber, PersonalNumber, country_code_digits};
pub use reader::{PersonalCalls, Reader};
pub use record::Record;
pub use view::{Show, TenantView, summary};
pub use writer::{Added, Erasure, Outgoing, Receipt, Settings, Writer};

/// The number of rows that a request asks for, with its default and its bound.
fn rows(limit: u32) -> usize {
    match limit {
        0 => 50,
        limit => limit.min(1_000) as usize,
    }
}
