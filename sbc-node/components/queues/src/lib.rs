//! The dispatcher of call queues and park slots: a state machine without I/O, one on each node.
//!
//! ```text
//! shards ── reports ──▶ dispatcher ── compare-and-set ──▶ rows in the cluster's log
//!        ◀─ commands ─            ◀──── changes ───────
//! ```
//!
//! There is no leader among the dispatchers. Each has a copy of all rows, pairs all callers with the free
//! agents in the same way, and acts only for the callers on its own node. It *claims* an agent by a write
//! that fails if the agent's row has changed, and commands the call once the claim is in the log. So an agent
//! has one call at a time, and a caller whose node is slow or dead keeps the agent that is its due.
//! The row of a caller also says whether it is ready, and which agents have refused it, so that no node
//! holds an agent for a caller that will not get it.
//!
//! A dispatcher compares the rows with the state of its calls, and not with events. A takeover, a lost
//! write and a restart therefore need no steps of their own.

mod agent;
mod back_off;
mod caller;
mod contract;
mod dispatcher;
mod eligibility;
mod matching;
mod rows;
mod status;
mod table;
#[cfg(test)]
mod tests;

pub use contract::{CallbackEnd, Input, Output, QueueEvent};
pub use dispatcher::Dispatcher;
pub use rows::{AgentState, KINDS, Pause};
pub use status::{AgentStatus, CallerStage, CallerStatus, QueueStatus};
