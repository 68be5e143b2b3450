//! End to end: sounds.
