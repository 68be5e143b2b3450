//! End to end: causes.
