//! The relay for the MSRP streams of calls. It has no task until a call needs one, and no state that outlasts its
//! node: after a takeover the core gives its settings again.

mod chunk;
mod endpoint;
pub mod fuzz;
mod relay;
mod tls;

pub use relay::assemble;
