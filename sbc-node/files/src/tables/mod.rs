//! Files that operators keep: lists and tables, read as people, editors and spreadsheets save them.
//!
//! ```text
//! bytes ─ text.rs ─▶ Text ─ table.rs ─▶ rows with their lines ─ the file's own reader ─▶ entries
//!                                                                     └─ faults.rs ◀──── wrong lines
//! ```
//!
//! The meaning of a column is not known here. A cell that can be read in two ways is a fault, never
//! a guess.

mod codes;
mod date;
mod faults;
mod number;
mod table;
mod text;

pub use codes::{codes, is_list_separator};
pub use date::period;
pub use faults::{Fault, Faults};
pub use number::{dialled, narrow, number, unspoiled, whole};
pub use table::{Form, Row, Table, plain_name, read_rows};
pub use text::{Text, is_entry, is_invisible, trim};
