//! Broken invariants: states that only a fault in our own code can cause. Bad input and late events
//! are not bugs, and are handled where they come in.

use std::panic::Location;

/// A timer that belongs to one phase of a call ran out in another. All are disarmed with the phase.
pub(crate) const TIMER_LEFT: &str = "a timer outlived the phase of its call";

/// An attempt that is being started or ended is one of the set-up's, for a target of its plan.
pub(crate) const NO_ATTEMPT: &str = "an attempt without its target";

/// The bugs that a shard has seen.
#[derive(Debug, Default)]
pub(crate) struct Bugs {
    /// Each place is logged once.
    pub(crate) logged: Vec<&'static Location<'static>>,
    /// One was found since the table of calls passed on the current event.
    pub(crate) in_call: bool,
}
