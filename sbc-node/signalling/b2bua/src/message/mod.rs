//! The content of our messages: the parts that cross from the other side, identities, and next
//! hops.

mod appearances;
pub mod auth;
pub(crate) mod body;
pub(crate) mod charging_vector;
mod crossing;
pub(crate) mod dialect;
pub(crate) mod early_media;
pub(crate) mod gate;
pub(crate) mod hide;
pub(crate) mod identity;
pub(crate) mod ims;
pub(crate) mod local;
pub(crate) mod numbers;
pub(crate) mod reason;
pub(crate) mod refer_to;
pub(crate) mod secure;
pub(crate) mod uas;
pub(crate) mod wire;
