//! Publishes messages to RabbitMQ, and waits until it confirms them (AMQP 0-9-1).
//!
//! `session.rs` is the protocol without I/O, and `publisher.rs` its connection. The frames are those of
//! `amq-protocol`, the codec of the client `lapin`. That client is not used, because it runs a thread for each
//! connection and brings a second library of certificates, while a publisher needs only five methods.

#[cfg(feature = "full")]
pub mod fuzz;
#[cfg_attr(not(feature = "full"), path = "missing.rs")]
mod publisher;
#[cfg(feature = "full")]
mod session;
#[cfg(all(test, feature = "full"))]
mod tests;

use std::path::PathBuf;

use sbc_base::secret::Secret;

pub use publisher::{Publisher, is_secure};

/// The brokers of one cluster, and the exchange that gets the messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerConfig {
    /// `amqp://` or `amqps://` URLs. After a failure, the next one is used.
    pub urls: Vec<Secret>,
    /// The authorities for the brokers' certificates; `None` for the system's.
    pub ca: Option<PathBuf>,
    pub exchange: String,
}

/// A persistent message with a body of JSON.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message<'a> {
    pub routing_key: String,
    /// Its `message-id`, by which a consumer recognises a repetition.
    pub id: String,
    pub body: &'a str,
}

/// The broker's verdict on a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// All of its queues have it.
    Stored,
    /// No queue is bound for its routing key.
    Unroutable,
    /// A queue is full or has failed.
    Rejected,
}
