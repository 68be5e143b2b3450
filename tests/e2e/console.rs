//! End to end: console.
