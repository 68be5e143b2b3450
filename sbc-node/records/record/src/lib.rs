//! The CDR for its readers: a type for the records of every release, their search in files, and the
//! story of a call.
//!
//! `sbc-edge` writes the records, and `docs/reference/call-records.md` describes their fields.

mod disposition;
pub mod peers;
mod record;
pub mod search;
mod shown;
pub mod story;
mod words;

pub use disposition::Disposition;
pub use record::{
    Attempt, CallRecord, Contact, Fax, Gap, Leg, Limit, Media, Recording, Side, Stream, Unknown,
    UnusableTrunk,
};
pub use shown::{Place, ShownCall};
pub use words::{AttemptCause, Barred, EndCause, EndedBy, Refusal, TlsFault, Unusable};
