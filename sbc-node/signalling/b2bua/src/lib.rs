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
//! | `served` | requests that the SBC answers itself for its users: BLF, presence, MWI, messages |
//! | `ending` | our BYE, the last record and the CDR |
//! | `setup` | from the INVITE to its final response |
//! | `waiting` | requests that wait for an answer from another shard, node or system |
//! | `hooks.rs`, `replica.rs` | the script; the replicated record of a call |
//! | `recording` | files and recorders of a call |
//! | `restore` | legs, media and services in a record, and back |
//! | `media_services` | prompts and DTMF |
//! | `inbound` | the gate for all that a party causes; checks and refusals of new requests |
//! | `dialogs` | the user agent: requests, responses and ACKs in the dialogs of legs and recorders |
//! | `service` | the public interface for the services of a call, which are crates of their own |
//! | `parts.rs` | the borrowers, each with the parts of a call that its operations change |
//! | `view.rs` | the read-only view of a call, and the commands of features |
//! | `offer_answer` | the media session and its SDP: offers, answers, encryption, DTMF, transcoding |
//! | `message` | the content of our messages: topology hiding, identities, next hops |
//! | `env` | the state that the calls of a shard share |
//! | `call` | the parts of a call, as data |
//! | `invite_dialog` | the user agent's state in the dialog of a leg or recorder |
//! | `accounts.rs`, `reginfo.rs`, `siprec` | the identities of paying parties; the documents of RFC 3680 and RFC 7865 |

mod accounts;
mod call;
mod calls;
mod dialogs;
mod ending;
mod env;
mod hooks;
mod in_dialog;
mod inbound;
pub mod invite_dialog;
mod media_services;
mod message;
mod offer_answer;
mod outside;
mod parts;
mod recording;
mod reginfo;
mod replica;
mod restore;
pub mod served;
pub mod service;
mod setup;
mod siprec;
mod summary;
mod takeover;
mod view;
mod waiting;

use sbc_contract as contract;
use sbc_contract::{call_id, charging_vector, consult, media, script};

use sbc_presence as presence;

use sbc_routing::{
    fleet, grounds, guard, net, passport, registrar, routing, rules, servers, stir, timer, user_id,
    zone,
};
use sbc_sip::{digest, redact, sdp, sip, text};
use sbc_transaction as transaction;
use sbc_transaction::{dialog, ids};

pub use accounts::Accounts;
pub use call::{Initiation, Recipient, Referral, SubKey};
pub use calls::{CallTable, holds_back};
pub use dialogs::acknowledge_inherited_failure;
pub use env::names::{Settings, begin_own_request};
pub use env::{
    AnsweredRegister, ClientResult, Cx, Deferred, EarlyLookup, Env, InboundRequest, Incoming,
    NodeState, Purpose, Refuse, ReplyPath, Sighting, Transactions, Users, internal_call_id,
    users_trunk,
};
pub use inbound::emergency::is_emergency_arrival;
pub use inbound::refusal::{record_refused, refuse, refuse_insecure};
pub use inbound::refused;
pub use message::auth;
pub use message::dialect::{contact as our_contact, contact_host};
pub use message::local::{Running, finish_local};
pub use message::wire::routes_in;
pub use outside::cache;
pub use recording::Recordings;
pub use reginfo::ended_identities;
pub use restore::standby_settings;
pub use setup::users;
pub use summary::summarise;
pub use takeover::census::census;
pub use takeover::peers::{answer_find_peer, peer_connected};
pub use view::CallViews;
pub use waiting::cancel::cancel_waiting;
pub use waiting::{dialog_lookup, user_lookup};
