//! One hash map of the program, accessed by bpf(2).
//!
//! aya creates the maps, but it lacks lookup-and-delete, which returns the final counters, and a
//! listing that can be resumed. Keys and values are plain bytes here; `backend.rs` encodes them.

use std::cell::Cell;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;

/// A map with keys of `K` bytes and values of `V` bytes.
pub(super) struct Map<const K: usize, const V: usize> {
    fd: OwnedFd,
    /// The kernel can look up and delete an element of a hash map in one step (Linux 5.14).
    pub(super) takes_at_once: bool,
    /// Number of elements that were taken in two steps.
    taken_in_steps: Cell<u64>,
}

/// `union bpf_attr` for commands on elements. The rest of the union is zero.
#[repr(C)]
#[derive(Default)]
struct ElementAttr {
    map_fd: u32,
    pad: u32,
    key: u64,
    /// Pointer to the value or to the next key.
    value: u64,
    flags: u64,
}

#[derive(Clone, Copy)]
enum Command {
    Lookup = 1,
    Update = 2,
    Delete = 3,
    NextKey = 4,
    LookupAndDelete = 21,
}

const BPF_NOEXIST: u64 = 1;

impl<const K: usize, const V: usize> Map<K, V> {
    /// `fd` is a new map without elements.
    pub(super) fn new(fd: OwnedFd) -> Self {
        let map = Map { fd, takes_at_once: true, taken_in_steps: Cell::new(0) };
        // Older kernels know the command, but not for hash maps.
        let takes_at_once = matches!(map.take_at_once(&[0; K]), Ok(_) | Err(Errno::ENOENT));
        Map { takes_at_once, ..map }
    }

    /// Adds an element. EEXIST if the key exists, E2BIG if the map is full.
    pub(super) fn add(&self, key: &[u8; K], value: &[u8; V]) -> Result<(), Errno> {
        // SAFETY: update reads K bytes of the key and V of the value.
        unsafe { self.call(Command::Update, key.as_ptr(), value.as_ptr().cast_mut(), BPF_NOEXIST) }
    }

    /// Returns the value of a key. ENOENT if the key does not exist.
    pub(super) fn get(&self, key: &[u8; K]) -> Result<[u8; V], Errno> {
        let mut value = [0; V];
        // SAFETY: lookup reads K bytes of the key and writes V bytes of the value.
        unsafe { self.call(Command::Lookup, key.as_ptr(), value.as_mut_ptr(), 0)? };
        Ok(value)
    }

    /// Deletes an element and returns its last value. Before Linux 5.14 this takes two steps, and the
    /// value lacks the packets between them.
    pub(super) fn take(&self, key: &[u8; K]) -> Result<[u8; V], Errno> {
        if self.takes_at_once {
            return self.take_at_once(key);
        }
        let value = self.get(key)?;
        // SAFETY: delete reads K bytes of the key.
        unsafe { self.call(Command::Delete, key.as_ptr(), std::ptr::null_mut(), 0)? };
        self.taken_in_steps.set(self.taken_in_steps.get() + 1);
        Ok(value)
    }

    /// The number of taken values that may lack packets.
    pub(super) fn taken_in_steps(&self) -> u64 {
        self.taken_in_steps.get()
    }

    fn take_at_once(&self, key: &[u8; K]) -> Result<[u8; V], Errno> {
        let mut value = [0; V];
        // SAFETY: lookup-and-delete reads K bytes of the key and writes V bytes of the value.
        unsafe { self.call(Command::LookupAndDelete, key.as_ptr(), value.as_mut_ptr(), 0)? };
        Ok(value)
    }

    /// The key after `key`, or the first one. `None` at the end. If `key` is gone, starts over.
    pub(super) fn next(&self, key: Option<&[u8; K]>) -> Result<Option<[u8; K]>, Errno> {
        let mut next = [0; K];
        let from = key.map_or(std::ptr::null(), |k| k.as_ptr());
        // SAFETY: get-next-key reads K bytes of the key, or none when it is null, and writes K.
        match unsafe { self.call(Command::NextKey, from, next.as_mut_ptr(), 0) } {
            Ok(()) => Ok(Some(next)),
            Err(Errno::ENOENT) => Ok(None),
            Err(errno) => Err(errno),
        }
    }

    /// # Safety
    /// `key` and `value` must point to as many bytes as `command` reads and writes for these sizes.
    unsafe fn call(
        &self,
        command: Command,
        key: *const u8,
        value: *mut u8,
        flags: u64,
    ) -> Result<(), Errno> {
        let attr = ElementAttr {
            map_fd: self.fd.as_raw_fd().unsigned_abs(),
            pad: 0,
            key: key.addr() as u64,
            value: value.expose_provenance() as u64,
            flags,
        };
        // SAFETY: the attribute lives across the call and its size is given; the caller vouches
        // for the pointers in it.
        let result = unsafe {
            libc::syscall(
                libc::SYS_bpf,
                command as libc::c_int,
                &raw const attr,
                size_of::<ElementAttr>(),
            )
        };
        Errno::result(result).map(drop)
    }
}
