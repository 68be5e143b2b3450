//! Bytes for tests: those that cannot be compressed, which fill a log or a link, and damaged messages.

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

/// A message with a new byte at each of these places, and cut short at `cut`. The places wrap around.
pub fn damaged(original: &[u8], changes: &[(u16, u8)], cut: Option<u16>) -> Vec<u8> {
    let place = |at: u16| usize::from(at) % original.len();
    let mut bytes = original.to_vec();
    for (at, byte) in changes {
        bytes[place(*at)] = *byte;
    }
    bytes.truncate(cut.map_or(original.len(), place));
    bytes
}
