//! From the INVITE that starts a call to its final response.

mod announce;
pub(crate) mod answered;
pub(crate) mod attempt;
pub(crate) mod cancel;
pub(crate) mod candidate;
mod clearance;
pub(crate) mod codes;
pub(crate) mod dial;
pub(crate) mod failure;
pub(crate) mod forward;
pub(crate) mod invite;
mod loops;
pub(crate) mod outgoing;
pub(crate) mod parts;
pub(crate) mod prack;
pub(crate) mod progress;
pub(crate) mod redirect;
pub(crate) mod signature;
pub(crate) mod stray;
mod unrouted;
pub(crate) mod users;
pub(crate) mod verstat;
