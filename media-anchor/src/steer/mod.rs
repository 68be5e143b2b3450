//! Steering: the kernel delivers the datagrams of all media ports to one socket per relay thread.
//!
//! ```text
//! steer.bpf.c   selects the socket of a datagram (BPF_PROG_TYPE_SK_LOOKUP, Linux 5.9)
//! mod.rs        loads it, and assigns ports to threads through shared memory
//! sockets.rs    the sockets, and the ports that the kernel may give to other programs
//! ```
//!
//! Ports without sockets of their own cost a call no system calls and no memory, and one call
//! receives the datagrams of many ports. The program needs CAP_BPF and CAP_NET_ADMIN, and on older
//! kernels CAP_PERFMON. CAP_NET_RAW
//! is needed to send from ports that no socket is bound to. This module does not know sessions.

mod sockets;

use std::fs::File;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use aya::maps::{HashMap, Map, MapData, SockMap};
use aya::programs::SkLookup;
use aya::{Ebpf, include_bytes_aligned};
use parking_lot::Mutex;
use sockets::Ports;

use crate::kernel::{LoadError, refused, rejected};

pub(crate) use sockets::{PRIORITY, RawSockets, SteeredSockets};

static OBJECT: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/steer.bpf.o"));

const PROGRAM: &str = "sbc_steer";

// The same values as in steer.bpf.c.
const PORTS: usize = 65_536;
const ROWS: usize = 64;
const THREADS_MAX: usize = 255;

/// The period in which the ports held by other processes are read.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// The row of an address in the program's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Row(u8);

/// The loaded program and its tables. Dropping it closes all steered ports.
pub(crate) struct Steering {
    owners: Shared<AtomicU8>,
    dropped: Shared<AtomicU64>,
    rows: Mutex<Rows>,
    ephemeral: Ports,
    /// The ports that sockets were bound to, and when they were read.
    bound: Mutex<Option<(Ports, Instant)>>,
    /// Keeps the program attached to the network namespace.
    _ebpf: Ebpf,
}

struct Rows {
    known: Vec<IpAddr>,
    map: HashMap<MapData, [u8; 16], u32>,
}

impl Steering {
    /// Loads the program into the calling thread's network namespace, and creates the sockets of
    /// `threads` relay threads.
    pub(crate) fn open(threads: usize) -> Result<(Steering, Vec<SteeredSockets>), LoadError> {
        if threads > THREADS_MAX {
            return Err(LoadError::Refused(format!("more than {THREADS_MAX} relay threads")));
        }
        let per_thread =
            (0..threads).map(|_| SteeredSockets::open()).collect::<Result<Vec<_>, _>>();
        let per_thread = per_thread.map_err(|error| match error.kind() {
            std::io::ErrorKind::PermissionDenied => {
                LoadError::Refused("not permitted (CAP_NET_RAW)".to_owned())
            }
            _ => refused(&error),
        })?;
        let mut ebpf = aya::Ebpf::load(OBJECT).map_err(|error| refused(&error))?;
        // The loaded program keeps the maps alive.
        program(&mut ebpf)?.load().map_err(|error| rejected(PROGRAM, &error))?;
        let sockets = ebpf.take_map("sockets").ok_or(LoadError::Incomplete)?;
        let mut sockets = SockMap::try_from(sockets).map_err(|error| refused(&error))?;
        for (thread, steered) in (0u32..).step_by(2).zip(&per_thread) {
            for (family, socket) in (0u32..).zip([Some(&steered.v4), steered.v6.as_ref()]) {
                let Some(socket) = socket else { continue };
                sockets.set(thread + family, socket, 0).map_err(|error| refused(&error))?;
            }
        }
        let owners = Shared::map(&table(&mut ebpf, "owners")?, ROWS * PORTS)?;
        let dropped = Shared::map(&table(&mut ebpf, "dropped")?, 1)?;
        let rows = ebpf.take_map("rows").ok_or(LoadError::Incomplete)?;
        let map = HashMap::try_from(rows).map_err(|error| refused(&error))?;
        let namespace = File::open("/proc/thread-self/ns/net").map_err(|error| refused(&error))?;
        program(&mut ebpf)?.attach(namespace).map_err(|error| refused(&error))?;
        let rows = Mutex::new(Rows { known: Vec::new(), map });
        let ephemeral = Ports::ephemeral().map_err(|error| refused(&error))?;
        let bound = Mutex::default();
        Ok((Steering { owners, dropped, rows, ephemeral, bound, _ebpf: ebpf }, per_thread))
    }

    /// The row of an address, added if necessary. `None` if the table is full.
    pub(crate) fn row(&self, addr: IpAddr) -> Option<Row> {
        let mut rows = self.rows.lock();
        let known = rows.known.iter().position(|known| *known == addr);
        let row = u8::try_from(known.unwrap_or(rows.known.len())).ok()?;
        if known.is_none() {
            let octets = match addr {
                IpAddr::V4(addr) => addr.to_ipv6_mapped().octets(),
                IpAddr::V6(addr) => addr.octets(),
            };
            rows.map.insert(&octets, &u32::from(row), 0).ok()?;
            rows.known.push(addr);
        }
        Some(Row(row))
    }

    /// Whether a port pair can do without sockets. It cannot if the kernel may give one of its
    /// ports to another program, whose datagrams we would then receive.
    pub(crate) fn covers(&self, port: u16) -> bool {
        !self.ephemeral.holds(port) && !self.ephemeral.holds(port | 1)
    }

    /// Whether any process may be bound to a port of the pair, at any address. The information is
    /// up to [`LOOK_EVERY`] old.
    pub(crate) fn is_bound(&self, port: u16, now: Instant) -> bool {
        let mut bound = self.bound.lock();
        // Read the ports again if the information is too old.
        bound.take_if(|(_, at)| now.saturating_duration_since(*at) >= LOOK_EVERY);
        let (ports, _) = bound.get_or_insert_with(|| (Ports::bound(), now));
        ports.holds(port) || ports.holds(port | 1)
    }

    /// Number of ports in a range that need their own sockets.
    pub(crate) fn uncovered(&self, range: &std::ops::RangeInclusive<u16>) -> usize {
        range.clone().filter(|port| self.ephemeral.holds(*port)).count()
    }

    /// Opens a port: its datagrams go to `thread` from now on.
    pub(crate) fn open_port(&self, row: Row, port: u16, thread: usize) {
        let owner = u8::try_from(thread + 1).unwrap_or(0);
        self.set(row, port, owner);
    }

    /// Closes a port.
    pub(crate) fn close_port(&self, row: Row, port: u16) {
        self.set(row, port, 0);
    }

    /// Number of datagrams dropped because their port exceeded its share of the thread's socket.
    pub(crate) fn dropped(&self) -> u64 {
        self.dropped.get(0).map_or(0, |count| count.load(Ordering::Relaxed))
    }

    fn set(&self, row: Row, port: u16, owner: u8) {
        if let Some(slot) = self.owners.get(usize::from(row.0) * PORTS + usize::from(port)) {
            slot.store(owner, Ordering::Release);
        }
    }
}

fn program(ebpf: &mut Ebpf) -> Result<&mut SkLookup, LoadError> {
    let program = ebpf.program_mut(PROGRAM).ok_or(LoadError::Incomplete)?;
    program.try_into().map_err(|error: aya::programs::ProgramError| refused(&error))
}

fn table(ebpf: &mut Ebpf, name: &str) -> Result<MapData, LoadError> {
    match ebpf.take_map(name) {
        Some(Map::Array(data)) => Ok(data),
        _ => Err(LoadError::Incomplete),
    }
}

/// The memory of an array map, shared with the program.
struct Shared<T> {
    at: NonNull<T>,
    len: usize,
}

// SAFETY: it is memory of atomics, of no thread in particular.
unsafe impl<T: Sync> Send for Shared<T> {}
// SAFETY: as above; only shared references to it are given out.
unsafe impl<T: Sync> Sync for Shared<T> {}

impl<T> Shared<T> {
    /// Maps `len` values of the map's memory.
    fn map(data: &MapData, len: usize) -> Result<Shared<T>, LoadError> {
        use std::os::fd::AsRawFd;
        let (access, bytes) = (libc::PROT_READ | libc::PROT_WRITE, size_of::<T>() * len);
        let fd = data.fd().as_fd().as_raw_fd();
        // SAFETY: a new mapping of the map's memory, wherever the kernel likes.
        let at =
            unsafe { libc::mmap(std::ptr::null_mut(), bytes, access, libc::MAP_SHARED, fd, 0) };
        match NonNull::new(at.cast()).filter(|_| at != libc::MAP_FAILED) {
            Some(at) => Ok(Shared { at, len }),
            None => Err(refused(&std::io::Error::last_os_error())),
        }
    }

    fn get(&self, index: usize) -> Option<&T> {
        // SAFETY: the mapping has `len` values and lives as long as `self`; any bytes are a value
        // of the atomics that it is used with.
        (index < self.len).then(|| unsafe { self.at.add(index).as_ref() })
    }
}

impl<T> Drop for Shared<T> {
    fn drop(&mut self) {
        // SAFETY: the mapping made by `map`, which nobody refers to any more.
        unsafe { libc::munmap(self.at.as_ptr().cast(), size_of::<T>() * self.len) };
    }
}
