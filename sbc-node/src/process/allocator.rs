//! Settings of the allocator (`global_allocator.rs`) that its crate does not offer.

use std::ffi::{c_int, c_long};

use mimalloc as _;

/// `mi_option_purge_delay`: the milliseconds after which freed memory goes back to the system.
const PURGE_DELAY: c_int = 15;
const KEEP_MS: c_long = 30_000;

// SAFETY: the signatures are those of `mimalloc.h`, and both functions take any number as an option.
unsafe extern "C" {
    safe fn mi_option_set_default(option: c_int, value: c_long);
    #[cfg(test)]
    safe fn mi_option_get(option: c_int) -> c_long;
}

/// Keeps freed memory for half a minute, unless `MIMALLOC_PURGE_DELAY` says otherwise. Must be called
/// before threads are started.
///
/// Each snapshot frees the entries of the log before it, and new entries soon need as much. Memory
/// that was given back would return in small pages, with a fault for each.
pub(super) fn keep_freed_memory() {
    mi_option_set_default(PURGE_DELAY, KEEP_MS);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_option_has_its_number_in_this_release_of_mimalloc() {
        assert_eq!(mi_option_get(PURGE_DELAY), 1_000, "the default of no other option");
        keep_freed_memory();
        assert_eq!(mi_option_get(PURGE_DELAY), KEEP_MS);
    }
}
