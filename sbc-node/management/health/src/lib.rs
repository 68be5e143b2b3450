//! The health of a node: the judgement of its calls, the life of its alarms, and its load.
//!
//! ```text
//! shards ─▶ observation.rs ─▶ traffic ─▶ log.rs ─▶ status, metrics, events, history
//!                  └────────▶ load.rs
//! ```
//!
//! Everything here gets the time as an argument, and only `saved.rs` touches a file.
//! `monitor.rs` of `sbc-runtime` drives it once a second.

pub mod drift;
pub mod load;
pub mod log;
pub mod observation;
pub mod saved;
pub mod thresholds;
pub mod traffic;
