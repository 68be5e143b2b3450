//! The interface between a shard's core and the rest of the node: its inputs, outputs and records.
//!
//! Configuration, store, runtime, CDRs and management depend on this crate, and never on the B2BUA or the proxy.
//! It also exports the modules of the signalling crates below it, so that one dependency is enough. It does not export
//! the types of queues, shared lines and bots that its messages carry, so the B2BUA cannot name them.
//!
//! | file | |
//! |---|---|
//! | `shard.rs` | the trait by which the process drives and queries a core |
//! | `control.rs`, `summary.rs`, `stats.rs` | operators' commands for calls, snapshots of calls, counters |
//! | `consult.rs`, `script.rs` | the interfaces to lookups and scripts |
//! | `media.rs` | the interface to the media relay |
//! | `shares` | this node's shares of the cluster's limits |
//! | `io.rs` | inputs and outputs, events and commands |
//! | `config.rs`, `policy.rs` | the configuration, as the edge converts it |
//! | `service_addresses.rs` | the addresses at which a service takes calls in place of phones |
//! | `queue_entry.rs` | a caller's stay in a queue, as its record and its CDR describe it |
//! | `replicated_call.rs` | a call in the replicated state |
//! | `census.rs` | the calls that a shard has |
//! | `sdp_history.rs` | the formats and the encryption in the earlier SDPs of a leg |
//! | `cdr.rs` | the CDR of a call that is over |
//! | `proxied.rs` | the key of the proxy, and its reports |
//! | `recording.rs` | recordings of calls |
//! | `capture.rs` | the interface to the node's media captures |
//! | `refused_request.rs` | a refused request that leaves no CDR |
//! | `media_report.rs` | DTMF, playback and quality of a call |
//! | `dialog_name.rs` | the identifiers by which messages name a dialog of another call |
//! | `moved_dialogs.rs` | dialogs that an attended transfer has moved to another shard |
//! | `pickup.rs` | the messages between shards by which a phone picks up a call |
//! | `screened_as.rs` | the change that a screening rule has made to a caller's number |
//! | `text_message.rs` | the owner and the record of an SMS |
//! | `watch.rs` | reports to the components beside the core, and their orders |

pub mod call_id;
mod capture;
mod cdr;
mod census;
pub mod charging_vector;
mod chat;
mod clock;
mod config;
pub mod consult;
mod control;
mod dialog_name;
mod figures;
pub mod fixtures;
mod io;
pub mod media;
mod media_report;
mod moved_dialogs;
mod pickup;
mod policy;
mod proxied;
mod queue_entry;
mod recording;
mod refused_request;
mod replicated_call;
mod replicated_subscription;
mod screened_as;
pub mod script;
mod script_events;
mod sdp_history;
mod service_addresses;
mod shard;
pub mod shares;
mod stats;
mod summary;
mod supervision;
mod text_message;
mod traced_message;
mod watch;

pub use sbc_presence as presence;
pub use sbc_routing::{
    affinity, elsewhere, fleet, grounds, guard, names, net, passport, registrar, routing, rules,
    servers, stir, timer, user_id, zone,
};
pub use sbc_sip::{digest, redact, sdp, sip, text};
pub use sbc_transaction as transaction;
pub use sbc_transaction::{dialog, ids, stun};

pub use capture::*;
pub use cdr::*;
pub use census::*;
pub use chat::*;
pub use clock::*;
pub use config::*;
pub use control::*;
pub use dialog_name::*;
pub use figures::LegAudio;
pub use io::*;
pub use media_report::*;
pub use moved_dialogs::*;
pub use pickup::*;
pub use policy::*;
pub use proxied::*;
pub use queue_entry::*;
pub use recording::*;
pub use refused_request::*;
pub use replicated_call::*;
pub use replicated_subscription::*;
pub use screened_as::*;
pub use sdp_history::*;
pub use shard::*;
pub use stats::*;
pub use summary::*;
pub use supervision::*;
pub use text_message::*;
pub use traced_message::*;
pub use watch::*;
