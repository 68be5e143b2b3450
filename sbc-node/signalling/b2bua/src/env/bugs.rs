//! Broken invariants: states that only a fault in our own code can cause. Bad input and late events
//! are not bugs, and are handled where they come in.

use std::panic::Location;

/// A timer fired outside its phase of the call, although all timers are disarmed when their phase
/// ends.
pub(crate) const TIMER_LEFT: &str = "a timer outlived the phase of its call";

/// An attempt that is being started or ended does not belong to the set-up, or has no target in its
/// plan.
pub(crate) const NO_ATTEMPT: &str = "an attempt without its target";

/// The bugs that a shard has seen.
#[derive(Debug, Default)]
pub struct Bugs {
    /// The source locations already logged; each is logged once.
    logged: Vec<&'static Location<'static>>,
    /// A bug was found since the current event was dispatched to its call.
    in_call: bool,
}

impl Bugs {
    pub(super) fn found(&mut self, what: &str, location: &'static Location<'static>) {
        self.in_call = true;
        if !self.logged.contains(&location) {
            self.logged.push(location);
            tracing::error!(place = %location, "bug, please report it: {what}");
        }
    }

    pub(crate) fn event_begins(&mut self) {
        self.in_call = false;
    }

    pub(crate) fn is_call_broken(&self) -> bool {
        self.in_call
    }
}
