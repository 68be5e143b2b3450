//! Bytes that cannot be compressed, for tests that must fill a log or a link.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

/// The same `seed` gives the same bytes.
pub fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let word = |at: u64| {
        let mut hasher = DefaultHasher::new();
        (seed, at).hash(&mut hasher);
        hasher.finish().to_le_bytes()
    };
    (0..).flat_map(word).take(bytes).collect()
}
