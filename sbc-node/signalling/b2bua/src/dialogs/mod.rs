//! The SBC as a user agent in the dialogs of a call and of its recorders: it sends what
//! [`InviteDialog`](crate::invite_dialog::InviteDialog) decides.
//!
//! | file | |
//! |---|---|
//! | `exchange.rs` | the requests of a call, relayed or our own |
//! | `path.rs` | the next hop of a leg, also after its connection is lost |
//! | `stray.rs` | a 2xx that belongs to no dialog |
//! | `agent.rs` | requests, responses and ACKs in one dialog |

mod agent;
mod exchange;
mod path;
mod stray;

pub(crate) use agent::UserAgent;
pub(crate) use exchange::SUPPORTED;
pub use stray::acknowledge_inherited_failure;
pub(crate) use stray::{hang_up_stray, hurry_unrecorded_bye};
