//! The views, one file for each. A handler asks the nodes, and then fills its template.
//!
//! `calls`, `listing`, `marks`, `period`, `plan` and `totals` hold the parts that several views share. `edit` has
//! the forms.

pub(crate) mod accounts;
pub(crate) mod alarms;
pub(crate) mod bans;
pub(crate) mod call;
mod calls;
pub(crate) mod capture;
pub(crate) mod charts;
pub(crate) mod configuration;
pub(crate) mod document;
pub(crate) mod edit;
pub(crate) mod erase;
pub(crate) mod export;
mod listing;
pub(crate) mod live;
mod marks;
pub(crate) mod nodes;
pub(crate) mod numbers;
pub(crate) mod overview;
mod period;
mod plan;
pub(crate) mod quality;
pub(crate) mod queue_report;
pub(crate) mod queue_setup;
pub(crate) mod queues;
mod record;
mod refusal;
pub(crate) mod registrations;
pub(crate) mod routing;
pub(crate) mod search;
mod totals;
pub(crate) mod trunk_list;
pub(crate) mod trunks;
pub(crate) mod users;
pub(crate) mod versions;

use axum::http::StatusCode;
use axum::response::Response;

use crate::context::SharedContext;
use crate::show::table::Note;
use crate::show::tone::Tone;

pub(crate) async fn not_found(context: SharedContext) -> Response {
    let note = Note::new(Tone::Warn, "The console has no page at this address.");
    context.problem(StatusCode::NOT_FOUND, "No such page", note)
}
