//! A node's refusal of a query, as the note and the status of a page.

use axum::http::StatusCode;
use tonic::{Code, Status};

use crate::show::inline::prose;
use crate::show::table::Note;
use crate::show::tone::Tone;
use crate::show::words;

pub(super) fn explanation(status: &Status) -> Note {
    let tone = if status.code() == Code::FailedPrecondition { Tone::Info } else { Tone::Bad };
    Note::new(tone, prose(&words::sentence(status.message())))
}

pub(super) fn http_status(status: &Status) -> StatusCode {
    match status.code() {
        Code::InvalidArgument | Code::AlreadyExists => StatusCode::BAD_REQUEST,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::FailedPrecondition | Code::Aborted | Code::ResourceExhausted => StatusCode::CONFLICT,
        _ => StatusCode::SERVICE_UNAVAILABLE,
    }
}
