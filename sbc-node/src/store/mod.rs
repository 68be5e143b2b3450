//! Connects the core to the replicated state: writes calls, contacts and bans, shares limits, and
//! takes over calls and addresses of other nodes.

pub mod bans;
pub mod binding;
pub mod cdr_search;
pub mod cluster;
pub mod delivery;
mod drain_confirmation;
pub mod events;
mod group_moves;
pub mod holders;
pub mod items;
pub mod link;
pub mod links;
pub mod members;
mod moved_call;
mod outage;
mod rate_limit;
pub mod registrants;
pub mod replicated_call;
mod shard_groups;
pub mod shares;
pub mod subscriptions;
pub mod table_follower;
pub mod takeover;
pub mod unsettled;
pub mod user_follower;
pub mod user_limits;
pub mod user_rows;
pub mod users;
