//! `[[notify]]`: sends alarms, the audit log and events to webhooks and syslog servers.
//!
//! ```text
//! monitor ─── alarms ──┐
//! audit log ─ entries ─┼─▶ component ─▶ receiver: outbox ─▶ destination ─▶ webhook or syslog
//! event hub ─ events ──┘    (message)   (one task each)                    (format)
//! ```
//!
//! Each node sends only its own messages, and keeps no shared state. So the alarm of a lost majority
//! needs no majority, and the survivors report a dead node by their own alarms.
//!
//! Alarms and audit entries do not pass through the event hub. A watcher of the hub makes the shards
//! build an event for every call, and can lose any event in a flood of calls. For the same reason, the
//! outbox has a queue for each of the three sources.

mod component;
mod destination;
mod failure;
mod format;
mod message;
mod outbox;
mod receiver;
mod syslog;
mod webhook;

pub use component::assemble;
