//! End to end: history.
