//! The end of a call.
//!
//! | file | |
//! |---|---|
//! | `unanswered.rs` | CANCEL for the targets, and a final failure for the caller |
//! | `end.rs` | BYE on both legs, and the release of all that the call holds |
//! | `cdr.rs` | the CDR |

mod cdr;
mod end;
mod unanswered;
