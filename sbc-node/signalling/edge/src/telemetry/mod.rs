//! The node's reports: logs, metrics, live traces.
//!
//! Calls work without any of it, and no shard ever waits for it.

pub mod audio_events;
pub mod core_metrics;
pub mod events;
mod events_recording;
pub mod exposition;
pub mod hep;
mod hep_datagram;
mod hep_legs;
mod hep_stream;
pub mod http;
pub mod log;
pub mod log_lines;
pub mod mask;
pub mod media_metrics;
pub mod metrics;
mod proxy_metrics;
pub mod recent_log;
mod recording_metrics;
pub mod refusals;
pub mod routing_metrics;
pub mod shard_stats;
#[cfg(feature = "full")]
mod span_source;
#[cfg_attr(not(feature = "full"), path = "no_spans.rs")]
mod spans;
pub mod tap;
pub mod trace;
mod trunk_family;
mod trunk_metrics;
