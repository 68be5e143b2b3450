//! The data that the dispatcher of queues shares with the configuration and the core.

mod agents;
mod calls;
mod exits;
mod holidays;
mod plan;

pub use agents::*;
pub use calls::*;
pub use exits::*;
pub use holidays::*;
pub use plan::*;

/// `name@domain` of a ring group, a queue, a park slot, a user or an outside number.
pub type Address = std::sync::Arc<str>;
