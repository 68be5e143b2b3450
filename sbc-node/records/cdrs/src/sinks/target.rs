//! The traits of a system that gets records.
//!
//! A new kind of system implements both in a file of its own, and gets its keys in `sinks.rs` of `sbc-config`.

use std::any::Any;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::NodeParts;
use super::accounting::Starts;

/// The reason why records were not delivered.
#[derive(Debug)]
pub enum Fault {
    /// The system takes nothing now.
    Away(String),
    /// The system fails on these records, or fails altogether.
    Unsure(String),
    /// The system does not want some of these records.
    Refused(String),
    /// The system says that it has these records.
    Known,
}

/// The settings of a system; values only. A reload leaves a sink alone if they stay equal.
pub trait TargetConfig: SameValue + Debug + Send + Sync {
    /// Makes a client, which need not connect yet.
    ///
    /// # Errors
    /// The settings cannot be used.
    fn open(&self, opening: Opening<'_>) -> anyhow::Result<Arc<dyn Target>>;

    /// The beginnings of the kinds of events that the system gets; empty if it gets CDRs.
    fn events(&self) -> &[String] {
        &[]
    }

    /// The address by which a RADIUS server knows this node.
    fn nas_address(&self) -> Option<IpAddr> {
        None
    }
}

/// `==` between values whose types may differ.
pub trait SameValue: Any {
    fn is_same(&self, other: &dyn Any) -> bool;
}

impl<T: Any + Eq> SameValue for T {
    fn is_same(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }
}

/// The data of the node and of the sink that a client may need.
pub struct Opening<'a> {
    pub(super) sink: &'a str,
    pub(super) node: &'a str,
    pub(super) nas: Option<IpAddr>,
    /// The sessions whose Start waits. They outlast a change of the system.
    pub(super) starts: &'a Arc<Starts>,
}

/// The client of a system.
pub trait Target: Send + Sync {
    /// Delivers the records, and removes those that have arrived.
    fn deliver<'a>(&'a self, records: &'a mut Vec<String>) -> BoxFuture<'a, Result<(), Fault>>;

    /// Whether the system answers for each record by itself, and not for a batch.
    fn judges_each_record(&self) -> bool {
        false
    }

    /// Whether each record has a timeout of its own, so that a delivery needs none.
    fn has_timeouts(&self) -> bool {
        false
    }

    /// The task of a system that also follows the calls that are up. It is made before the first delivery.
    fn follow_calls(self: Arc<Self>, _: &NodeParts) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// The problems of its connections, for alarms.
    fn faults(&self) -> Vec<String> {
        Vec::new()
    }
}
