//! One signalling shard as a sans-IO machine: [`Input`] and time in, [`Output`] out.
//!
//! The contract between the core and the edge is `sbc-contract`. `machine.rs` dispatches each input to
//! the calls, the proxy, the registrar or the probes.

#[cfg(feature = "full")]
mod compressed;
mod configure;
mod guarded;
mod interface;
mod link;
mod machine;
mod outside_ladder;
mod own_requests;
mod probe;
mod proxied;
mod received;
mod register_replies;
mod registrant;
mod removed_users;
mod stateless_register;
mod stun_pings;
#[cfg(test)]
mod tests;
mod users;
mod waiting_room;

pub use machine::Core;
pub(crate) use probe::Prober;
pub(crate) use registrant::Registrant;
