//! Initial requests: what they require of us, and how they are refused.

pub(crate) mod demands;
pub(crate) mod emergency;
pub(crate) mod originator;
pub(crate) mod permission;
pub(crate) mod refusal;
pub mod refused;
pub(crate) mod tenancy;
