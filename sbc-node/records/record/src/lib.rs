//! The CDR for its readers: a type for the records of every release, their search in files, and the
//! story of a call.
//!
//! `fields.rs` declares the fields for these readers, for the writer in `sbc-cdrs` and for the manual.

mod disposition;
mod fields;
pub mod peers;
mod record;
pub mod search;
mod shown;
pub mod story;

pub use disposition::Disposition;
pub use record::*;
pub use sbc_cdr_words::read::*;
pub use shown::{CallEndpoint, ShownCall};
