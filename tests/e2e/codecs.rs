//! End to end: codecs.
