//! Libraries of the machine that are loaded at run time, so that the SBC also starts without them.

use std::ffi::{CStr, c_void};
use std::ptr::NonNull;

/// A function of a library, or of one that it uses; `None` if either is missing.
///
/// # Safety
/// `F` must be the type of a pointer to that function.
pub unsafe fn library_function<F: Copy>(library: &CStr, name: &CStr) -> Option<F> {
    const { assert!(size_of::<F>() == size_of::<*mut c_void>()) };
    // SAFETY: the name is a C string. The library is never closed, so its functions stay valid.
    let library = NonNull::new(unsafe { libc::dlopen(library.as_ptr(), libc::RTLD_NOW) })?;
    // SAFETY: the handle is open, and the name is a C string.
    let address = NonNull::new(unsafe { libc::dlsym(library.as_ptr(), name.as_ptr()) })?;
    // SAFETY: the caller vouches for the type, and the sizes are equal.
    Some(unsafe { std::mem::transmute_copy(&address) })
}
