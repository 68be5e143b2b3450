//! The bytes that each kind of receiver expects. All functions here are pure.

pub(crate) mod alertmanager;
pub(crate) mod chat;
pub(crate) mod json;
pub(crate) mod syslog;
