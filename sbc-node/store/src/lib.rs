//! Connects the core to the replicated state: writes calls, contacts and bans, shares limits, and
//! takes over calls and addresses of other nodes.

pub mod backup;
pub mod bans;
pub mod beat;
pub mod binding;
mod call_rows;
pub mod cdr_search;
pub mod cloud;
pub mod cluster;
pub mod commit;
pub mod events;
pub mod feed;
pub mod former_documents;
pub mod holders;
pub mod items;
pub mod journal;
pub mod lasting_rows;
pub mod link;
pub mod local_rows;
#[cfg(test)]
mod lone_member;
mod moved_call;
pub mod registrants;
pub mod replicated_call;
pub mod row_clock;
pub mod rows;
pub mod shares;
pub mod stats;
pub mod subscriptions;
pub mod table_follower;
pub mod takeover;
pub mod user_follower;
pub mod user_rows;
pub mod users;
pub mod versions;

pub use sbc_edge::cluster::members;
pub use sbc_table::{self as table, item_kinds};
