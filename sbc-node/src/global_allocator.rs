//! The allocator of the node and of the benchmarks that stand for it: mimalloc. `process/allocator.rs` has
//! its settings.
//!
//! The crate `mimalloc` asks for aligned memory every time, which takes twice the instructions of
//! `mi_malloc`. But every block of mimalloc is aligned to a word, and few types need more.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_void;

use mimalloc::MiMalloc;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

struct Allocator;

// SAFETY: the signature is that of `mimalloc.h`, and the function takes any size.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut c_void;
}

// SAFETY: all blocks are mimalloc's, which frees and resizes them whichever of its functions has made them.
// `mi_malloc` serves only the alignments that all its blocks have.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= size_of::<usize>() {
            return mi_malloc(layout.size()).cast();
        }
        // SAFETY: the caller has the same obligations.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as in `alloc`.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as in `alloc`.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}
