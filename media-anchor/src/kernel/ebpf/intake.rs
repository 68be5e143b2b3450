//! Implements [`Intake`]: loads `intake.bpf.c`, and gives each relay thread a ring.
//!
//! The layouts in this file must match the program's structures.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Instant;

use aya::include_bytes_aligned;
use aya::maps::{ArrayOfMaps, HashMap, Map, MapData, RingBuf};
use aya::programs::{ProgramError, ProgramFd, SchedClassifier};
use hashbrown::HashSet;
use parking_lot::Mutex;

use super::clock::KernelClock;
use super::load_error::{LoadError, refused, rejected};
use crate::offload::{Intake, Tuple};

static OBJECT: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/intake.bpf.o"));

const PROGRAM: &str = "sbc_intake";

/// Holds 8,192 audio packets: 80 ms of 1,000 calls.
const RING_BYTES: u32 = 2 << 20;

/// `struct flow`.
type Key = [u8; 44];
/// `struct clearance`.
type Value = [u8; 16];

/// The loaded program.
pub(super) struct Intakes {
    pub(super) program: ProgramFd,
    /// The devices on which flows were cleared since the last call of [`Intakes::devices`].
    devices: Arc<Mutex<HashSet<u32>>>,
}

/// The intake of one relay thread.
struct ThreadIntake {
    thread: u32,
    fd: OwnedFd,
    /// A thread that clears no flow does not map its ring into the process's memory.
    ring: Option<RingBuf<MapData>>,
    cleared: HashMap<MapData, Key, Value>,
    devices: Arc<Mutex<HashSet<u32>>>,
}

impl Intakes {
    pub(super) fn load(threads: usize) -> Result<(Intakes, Vec<Box<dyn Intake>>), LoadError> {
        let mut ebpf = aya::Ebpf::load(OBJECT).map_err(|error| refused(&error))?;
        let program = ebpf.program_mut(PROGRAM).ok_or(LoadError::Incomplete)?;
        let program: &mut SchedClassifier =
            program.try_into().map_err(|error: ProgramError| refused(&error))?;
        program.load().map_err(|error| rejected(PROGRAM, &error))?;
        let program = program.fd().map_err(|error| refused(&error))?;
        let program = program.try_clone().map_err(|error| refused(&error))?;
        let rings = ebpf.take_map("rings").ok_or(LoadError::Incomplete)?;
        let mut rings =
            ArrayOfMaps::<_, MapData>::try_from(rings).map_err(|error| refused(&error))?;
        let Some(Map::HashMap(cleared)) = ebpf.take_map("cleared") else {
            return Err(LoadError::Incomplete);
        };
        let devices = Arc::<Mutex<_>>::default();
        let mut intakes: Vec<Box<dyn Intake>> = Vec::new();
        for thread in (0..).take(threads) {
            let fd = new_ring().map_err(|error| refused(&error))?;
            rings.set(thread, &map_of(fd.try_clone())?, 0).map_err(|error| refused(&error))?;
            let cleared = Map::HashMap(map_of(cleared.fd().as_fd().try_clone_to_owned())?);
            let cleared = HashMap::try_from(cleared).map_err(|error| refused(&error))?;
            intakes.push(Box::new(ThreadIntake {
                thread,
                fd,
                ring: None,
                cleared,
                devices: devices.clone(),
            }));
        }
        Ok((Intakes { program, devices }, intakes))
    }

    pub(super) fn devices(&self) -> Vec<u32> {
        self.devices.lock().drain().collect()
    }
}

fn map_of(fd: io::Result<OwnedFd>) -> Result<MapData, LoadError> {
    MapData::from_fd(fd.map_err(|error| refused(&error))?).map_err(|error| refused(&error))
}

fn mapped(ring: &OwnedFd) -> Result<RingBuf<MapData>, LoadError> {
    RingBuf::try_from(Map::RingBuf(map_of(ring.try_clone())?)).map_err(|error| refused(&error))
}

/// Creates a ring buffer. aya creates only those that an object file names.
fn new_ring() -> io::Result<OwnedFd> {
    const BPF_MAP_CREATE: libc::c_int = 0;
    const BPF_MAP_TYPE_RINGBUF: u32 = 27;
    // The beginning of `union bpf_attr`: the type, the sizes of key and value, and the capacity.
    let attr = [BPF_MAP_TYPE_RINGBUF, 0, 0, RING_BYTES];
    // SAFETY: the attribute lives across the call, its size is given, and it contains no pointer.
    let fd = unsafe {
        libc::syscall(libc::SYS_bpf, BPF_MAP_CREATE, &raw const attr, size_of_val(&attr))
    };
    match libc::c_int::try_from(fd) {
        // SAFETY: the call has opened this descriptor, and nothing else owns it.
        Ok(fd) if fd >= 0 => Ok(unsafe { OwnedFd::from_raw_fd(fd) }),
        _ => Err(io::Error::last_os_error()),
    }
}

fn key(flow: Tuple, device: u32) -> Key {
    let mut key = [0; 44];
    key[..4].copy_from_slice(&device.to_ne_bytes());
    key[8..10].copy_from_slice(&flow.src.port().to_be_bytes());
    key[10..12].copy_from_slice(&flow.dst.port().to_be_bytes());
    let version: u32 = match (flow.src.ip(), flow.dst.ip()) {
        (IpAddr::V4(src), IpAddr::V4(dst)) => {
            key[12..20].copy_from_slice([src.octets(), dst.octets()].as_flattened());
            4
        }
        (IpAddr::V6(src), IpAddr::V6(dst)) => {
            key[12..].copy_from_slice([src.octets(), dst.octets()].as_flattened());
            6
        }
        // No packet has this key.
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => 0,
    };
    key[4..8].copy_from_slice(&version.to_ne_bytes());
    key
}

/// Decodes `struct record`.
fn packet(record: &[u8]) -> Option<&[u8]> {
    let (len, room) = record.split_first_chunk()?;
    room.get(..u32::from_ne_bytes(*len) as usize)
}

impl AsFd for ThreadIntake {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}

impl Intake for ThreadIntake {
    fn clear(&mut self, flow: Tuple, device: u32, until: Instant) {
        if self.ring.is_none() {
            match mapped(&self.fd) {
                Ok(ring) => self.ring = Some(ring),
                Err(error) => return tracing::debug!(%error, "a flow stays on its socket"),
            }
        }
        let Some(clock) = KernelClock::now() else { return };
        let mut value = [0; 16];
        value[..8].copy_from_slice(&clock.ns(until).to_ne_bytes());
        value[8..12].copy_from_slice(&self.thread.to_ne_bytes());
        if let Err(error) = self.cleared.insert(&key(flow, device), &value, 0) {
            tracing::debug!(%error, "a flow stays on its socket");
        }
        // A packet must not wait for this lock. The next clearance names the device again.
        if let Some(mut devices) = self.devices.try_lock() {
            devices.insert(device);
        }
    }

    fn forget(&mut self, flow: Tuple, device: u32) {
        if let Err(error) = self.cleared.remove(&key(flow, device)) {
            tracing::debug!(%error, "a flow had no clearance");
        }
    }

    fn take(&mut self, read: &mut dyn FnMut(&[u8])) {
        if let Some(record) = self.ring.as_mut().and_then(RingBuf::next) {
            read(packet(&record).unwrap_or_default());
        }
    }
}
