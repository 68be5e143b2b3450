//! The basics that most crates need: secrets, networks, printable text, pauses between retries, and the
//! metrics, alarms and supervision of components.
//!
//! The core depends on this crate, so it has no clock, file or socket. Those basics are in `sbc-files`.

pub mod alarm;
pub mod backoff;
pub mod cidr;
pub mod metrics;
pub mod printable;
pub mod redact;
pub mod secret;
pub mod supervisor;
mod tls_signatures;
