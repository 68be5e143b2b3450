//! Has moved; this file goes with its line in `mod.rs`.
