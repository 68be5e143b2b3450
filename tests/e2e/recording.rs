//! End to end: recording.
