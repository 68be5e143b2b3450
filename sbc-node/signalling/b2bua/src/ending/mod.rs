//! The messages and records of the end of a call. `calls/end.rs` puts them in order.
//!
//! | file | |
//! |---|---|
//! | `bye.rs` | our BYE |
//! | `last_record.rs` | the record that lets another node complete the end |
//! | `cdr.rs` | the CDR |

mod bye;
pub(crate) mod cdr;
pub(crate) mod last_record;
