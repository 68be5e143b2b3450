//! Prints the reply to a change, with the node's note about where the change does not hold.

use sbc_proto::NOTE_KEY;
use serde::Serialize;
use tonic::{Response, Status};

use super::run::Done;
use super::{Failure, output};

#[derive(Serialize)]
struct ReplyWithNote<'a, T> {
    #[serde(flatten)]
    reply: &'a T,
    #[serde(skip_serializing_if = "Option::is_none")]
    note: Option<String>,
}

/// The note goes to standard error, or into the JSON as `note`.
pub(super) fn show_change<T: Serialize>(
    json: bool,
    response: &Response<T>,
    table: impl Fn(&T),
) -> Done {
    let bytes = response.metadata().get_bin(NOTE_KEY).and_then(|note| note.to_bytes().ok());
    let note = bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    if json {
        return output::json(&ReplyWithNote { reply: response.get_ref(), note });
    }
    table(response.get_ref());
    if let Some(note) = note {
        eprintln!("note: {note}");
    }
    Ok(())
}

/// The words that end the result of a dry run.
pub(super) fn dry_run_mark(dry_run: bool) -> &'static str {
    if dry_run { " (dry run: nothing is written)" } else { "" }
}

/// The reply to a dry run. It has a method of its own, because a node of an earlier release would
/// ignore a flag and make the change.
pub(super) fn planned<T>(reply: Result<T, Status>) -> Result<T, Failure> {
    reply.map_err(|status| {
        Failure::of_new_method(status, "the node runs a release without this dry run: update it")
    })
}
