//! From the INVITE that starts a call to its final response.
//!
//! | type | job | files |
//! |---|---|---|
//! | `Candidate` | an INVITE before it is a call | `candidate.rs`, `blocked.rs`, `screening.rs`, `consultation.rs`, `invite.rs`, `codes.rs`, `pickup.rs`, `redirect_server.rs` |
//! | `Search` | the plan, redirections and forwarding | `redirect.rs`, `forward.rs`, `fallback.rs`, `clearance.rs`, `script.rs` |
//! | `Dialer` | our INVITEs and their failures | `targets.rs`, `attempt.rs`, `ringing.rs`, `phones.rs`, `groups.rs`, `roaming.rs`, `services.rs`, `signing_service.rs`, `steering.rs` |
//! | `Responder` | responses for the caller | `progress.rs`, `one_dialog.rs`, `waking.rs`, `preconditions.rs`, `answered.rs` |
//!
//! None of them can change the phase of a call. `calls/dialling.rs` passes events to them, and
//! carries out their results.

pub(crate) mod announce;
pub(crate) mod answered;
pub(crate) mod attempt;
mod blocked;
pub(crate) mod callback;
pub(crate) mod candidate;
pub(crate) mod clearance;
pub(crate) mod codes;
mod consultation;

pub(crate) mod dial;
mod end;
pub(crate) mod failure;
mod fallback;
pub(crate) mod forward;
mod group_progress;
mod groups;
pub(crate) mod invite;

mod loops;
mod one_dialog;
pub(crate) mod outgoing;
pub(crate) mod parts;
mod phones;
pub(crate) mod pickup;
pub(crate) mod prack;
mod preconditions;
pub(crate) mod progress;
mod queue_entry;
pub(crate) mod redirect;
pub(crate) mod redirect_server;
mod replacing;
mod ringing;
mod roaming;
pub(crate) mod room_call;
mod screening;
mod script;
mod services;
pub(crate) mod signature;
mod signing_service;
mod steered_redirect;
mod steered_round;
mod steering;
pub(crate) mod targets;
pub mod users;
pub(crate) mod verstat;
mod waking;
