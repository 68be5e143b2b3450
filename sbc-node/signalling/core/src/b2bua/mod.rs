//! Calls: two dialogs tied together, each side hidden from the other.
//!
//! One SIP operation per file. Nothing here touches sockets, clocks, configuration files or the
//! replicated log: a call gets inputs and returns messages to send.
//!
//! Each row uses only what stands below it:
//!
//! | file or folder | |
//! |---|---|
//! | `calls` | the calls of a shard: passes events to them, and answers, ends and moves them |
//! | `summary.rs` | snapshots of calls for operators |
//! | `outside` | requests that belong to no call, subscriptions, and forwarded registrations |
//! | `in_dialog` | requests and responses that cross a call, and our own |
//! | `takeover` | the decisions about calls that move between nodes, and legs that have lost their connection |
//! | `served` | requests that the SBC answers itself for its users: BLF, presence, MWI, messages; reports for queues and charging |
//! | `ending` | our BYE, the last record and the CDR |
//! | `setup` | from the INVITE to its final response |
//! | `waiting` | requests that wait for an answer from another shard, node or system |
//! | `hooks.rs`, `replica.rs` | the script; the replicated record of a call |
//! | `recording` | files and recorders of a call |
//! | `restore` | legs, media and services in a record, and back |
//! | `media_services` | prompts and DTMF |
//! | `inbound` | the gate for all that a party causes; checks and refusals of new requests |
//! | `dialogs` | the user agent: requests, responses and ACKs in the dialogs of legs and recorders |
//! | `parts.rs` | the borrowers, each with the parts of a call that its operations change |
//! | `view.rs` | the read-only view of a call, and the orders of features |
//! | `offer_answer` | the media session and its SDP: offers, answers, encryption, DTMF, transcoding |
//! | `message` | the content of our messages: topology hiding, identities, next hops |
//! | `env` | the state that the calls of a shard share |
//! | `call` | the parts of a call, as data |

mod call;
mod calls;
mod dialogs;
mod ending;
mod env;
mod hooks;
mod in_dialog;
mod inbound;
mod media_services;
mod message;
mod offer_answer;
mod outside;
mod parts;
mod recording;
mod replica;
mod restore;
pub(crate) mod served;
mod setup;
mod summary;
mod takeover;
mod view;
mod waiting;

pub use call::Obstacle;
pub use calls::Control;
pub use env::{CacheStats, Stats};
pub use media_services::{DIGITS_MAX, Prompt};
pub use setup::dial::{Dial, NotDialled};
pub use summary::*;

#[cfg(test)]
pub(crate) use call::Initiation;
pub(crate) use call::{Recipient, Referral, SubKey};
pub(crate) use calls::CallTable;
pub(crate) use dialogs::acknowledge_inherited_failure;
pub(crate) use env::EarlyLookup;
pub(crate) use env::names::{Settings, begin_own_request};
pub(crate) use env::{
    AnsweredRegister, ClientResult, Cx, Env, InboundRequest, Incoming, NodeState, Purpose, Refuse,
    ReplyPath, Sighting, Transactions, Users, internal_call_id, users_trunk,
};
pub(crate) use inbound::emergency::is_emergency_arrival;
pub(crate) use inbound::refusal::{record_refused, refuse, refuse_insecure};
pub(crate) use inbound::refused;
pub(crate) use message::auth;
pub(crate) use message::dialect::{contact as our_contact, contact_host};
pub(crate) use message::local::{Running, finish_local};
pub(crate) use message::wire::routes_in;
pub(crate) use outside::cache;
pub(crate) use recording::Recordings;
pub(crate) use setup::users;
pub(crate) use takeover::hand_over::holds_back;
pub(crate) use takeover::peers::{answer_find_peer, peer_connected};
pub(crate) use view::CallViews;
pub(crate) use waiting::cancel::cancel_waiting;
pub(crate) use waiting::{dialog_lookup, user_lookup};
