//! The interface between the B2BUA and the services of a call, such as prepaid calls and queues.
//!
//! A service is a crate of its own that implements [`CallService`], and uses only this module of the B2BUA.
//! `sbc-core` lists the services. Each shard has one instance of each.
//!
//! ```text
//! the B2BUA ── hook(context, view) ──▶ service     keeps its own state, and reports to its component
//!           ◀─ commands, or a query ──             the B2BUA carries them out after the hook has returned
//! ```
//!
//! A hook cannot change a call, so no hook runs inside another one. The state of a service is not replicated:
//! after a takeover, the service derives it from the call again.
//!
//! | file | |
//! |---|---|
//! | `hooks.rs` | the trait [`CallService`] |
//! | `view.rs` | the read-only views of calls, legs and INVITEs |
//! | `context.rs` | the functions of the shard that a service may use |
//! | `command.rs` | the results of hooks |
//! | `list.rs` | the services of a shard, and the loops that call their hooks |
//!
//! `calls/services.rs` carries out the commands, and `calls/service_context.rs` implements the context.
//! `setup/steering.rs` carries out the steps of a [`Steering`].

mod command;
mod context;
mod hooks;
mod list;
mod view;

pub use command::{
    Command, Confirmation, Consultation, ControlOutcome, Destination, Dial, Rejection, RingTarget,
    RoomCall, RoomCallOwner, ShardCommand, SubscriptionStep, TextStep,
};
pub use context::ServiceContext;
pub use hooks::{AdoptedRecord, CallService, FindCall};
pub use list::{are_idle, bindings_changed, configure, install, phone_registered};
pub(crate) use list::{each, each_of_calls, find, find_mut, find_of_calls, follow_calls, with};
pub use view::{
    CallToService, CallToSteer, IncomingInvite, IncomingText, OutgoingInvite, ServedCall,
    ServedLeg, contact_of, sdp_of, uri_in,
};

pub use crate::accounts::{Accounts, claimed_numbers};
pub use crate::call::{
    CallKey, Diverted, RoundResult, SteeredSide, Steering, SteeringStep, SteeringTarget,
};
pub use crate::view::Progress;
