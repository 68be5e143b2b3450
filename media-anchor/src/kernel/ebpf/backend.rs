//! Implements [`Backend`] with TC eBPF: loading, attaching, encoding of elements.
//!
//! `relay.bpf.c` contains the program. The layouts in this file must match its structures.

use std::net::IpAddr;
use std::os::fd::AsFd;
use std::sync::Arc;

use aya::include_bytes_aligned;
use aya::maps::{Map as AyaMap, MapData, ProgramArray};
use aya::programs::tc::{self, SchedClassifierLinkId};
use aya::programs::{ProgramError, SchedClassifier, TcAttachType};
use aya::util::KernelVersion;
use hashbrown::HashMap;
use nix::errno::Errno;

use super::super::backend::{Backend, CommitError, Device, Fault, Op};
use super::super::element::{Counters, Element, Key, QUAD4, QUAD6, Quad};
use super::audio::{self, AUDIO};
use super::intake::Intakes;
use super::load_error::{LoadError, errno_of, refused, rejected};
use super::map::Map;
use super::ring::Ring;
use crate::offload::{Copies, Intake};

pub(super) static OBJECT: &[u8] = include_bytes_aligned!(concat!(env!("OUT_DIR"), "/relay.bpf.o"));

/// Name of the program in the object file, and of its filter on kernels before 6.6.
pub(crate) const PROGRAM: &str = "sbc_relay";
/// Number of keys in one part of a listing.
const LISTED: usize = 512;

const VALUE4: usize = 16 + QUAD4 + 4 + 4 + 4 + AUDIO;
const VALUE6: usize = 16 + QUAD6 + 4 + 16 + 8 + AUDIO;

/// The loaded program with its maps and links.
struct Loaded {
    ebpf: aya::Ebpf,
    m4: Map<QUAD4, VALUE4>,
    m6: Map<QUAD6, VALUE6>,
    links: HashMap<String, SchedClassifierLinkId>,
}

/// The TC eBPF relay.
pub(crate) struct Ebpf {
    size: u32,
    loaded: Option<Loaded>,
    ring: Arc<Ring>,
    intakes: Option<Intakes>,
    walk: Walk,
    /// [`Backend::inexact`] of former maps.
    inexact: u64,
}

/// The position of a listing.
#[derive(Clone, Copy)]
enum Walk {
    V4(Option<[u8; QUAD4]>),
    V6(Option<[u8; QUAD6]>),
}

impl Ebpf {
    /// Loads the program. Each of its maps can hold `size` elements.
    pub(crate) fn open(size: u32) -> Result<Self, LoadError> {
        let ring = Arc::default();
        let loaded = Some(load(size, &ring)?);
        Ok(Ebpf { size, loaded, ring, intakes: None, walk: Walk::V4(None), inexact: 0 })
    }

    fn loaded(&self) -> Result<&Loaded, Fault> {
        self.loaded.as_ref().ok_or(Fault::TableGone)
    }

    /// Lets the program pass the packets that it does not relay to the intake, if there is one.
    fn join_intake(&mut self) -> Result<(), LoadError> {
        let (Some(loaded), Some(intakes)) = (&mut self.loaded, &self.intakes) else {
            return Ok(());
        };
        let slot = loaded.ebpf.map_mut("intake").ok_or(LoadError::Incomplete)?;
        let mut slot = ProgramArray::try_from(slot).map_err(|error| refused(&error))?;
        slot.set(0, &intakes.program, 0).map_err(|error| refused(&error))
    }
}

fn load(size: u32, ring: &Ring) -> Result<Loaded, LoadError> {
    let mut ebpf = aya::EbpfLoader::new()
        .map_max_entries("m4", size)
        .map_max_entries("m6", size)
        .load(OBJECT)
        .map_err(|error| refused(&error))?;
    let program: &mut SchedClassifier = ebpf
        .program_mut(PROGRAM)
        .ok_or(LoadError::Incomplete)?
        .try_into()
        .map_err(|error: ProgramError| refused(&error))?;
    program.load().map_err(|error| rejected(PROGRAM, &error))?;
    let m4 = Map::new(descriptor(&mut ebpf, "m4")?);
    let m6 = Map::new(descriptor(&mut ebpf, "m6")?);
    ring.replace(ebpf.take_map("copies").ok_or(LoadError::Incomplete)?);
    if !m4.takes_at_once {
        tracing::info!("last packets of a flow may not be counted (needs Linux 5.14)");
    }
    Ok(Loaded { ebpf, m4, m6, links: HashMap::new() })
}

fn descriptor(ebpf: &mut aya::Ebpf, name: &str) -> Result<std::os::fd::OwnedFd, LoadError> {
    let Some(AyaMap::HashMap(data)) = ebpf.take_map(name) else {
        return Err(LoadError::Incomplete);
    };
    let data: MapData = data;
    data.fd().as_fd().try_clone_to_owned().map_err(|error| refused(&error))
}

fn fault(errno: Errno) -> Fault {
    match errno {
        Errno::EPERM | Errno::EACCES => Fault::Permission,
        Errno::ENOMEM | Errno::EAGAIN | Errno::EBUSY => Fault::NoSpace,
        Errno::E2BIG => Fault::Full,
        Errno::EEXIST => Fault::Exists,
        Errno::ENOENT => Fault::Missing,
        Errno::ENODEV | Errno::ENXIO => Fault::NoDevice,
        Errno::EINVAL | Errno::EOPNOTSUPP => Fault::Unsupported(errno),
        other => Fault::Other(other),
    }
}

fn mtu(element: &Element) -> [u8; 2] {
    u16::try_from(element.action.mtu).unwrap_or(u16::MAX).to_ne_bytes()
}

fn via<const N: usize>(element: &Element) -> [u8; N] {
    let mut raw = [0; N];
    let copy = |raw: &mut [u8; N], octets: &[u8]| {
        if octets.len() == N {
            raw.copy_from_slice(octets);
        }
    };
    match element.action.via {
        IpAddr::V4(ip) => copy(&mut raw, &ip.octets()),
        IpAddr::V6(ip) => copy(&mut raw, &ip.octets()),
    }
    raw
}

/// Encodes `struct value4` with counters of 0.
fn value4(element: &Element) -> [u8; VALUE4] {
    let mut value = [0; VALUE4];
    value[16..28].copy_from_slice(element.action.leaves.bytes());
    value[28..32].copy_from_slice(&element.action.oif.to_ne_bytes());
    value[32..36].copy_from_slice(&via::<4>(element));
    value[36..38].copy_from_slice(&mtu(element));
    value[38] = element.action.dscp << 2;
    value[39] = element.action.is_audio.into();
    value[40..].copy_from_slice(&audio::encode(&element.action));
    value
}

/// Encodes `struct value6` with counters of 0.
fn value6(element: &Element) -> [u8; VALUE6] {
    let mut value = [0; VALUE6];
    value[16..52].copy_from_slice(element.action.leaves.bytes());
    value[52..56].copy_from_slice(&element.action.oif.to_ne_bytes());
    value[56..72].copy_from_slice(&via::<16>(element));
    value[72..74].copy_from_slice(&mtu(element));
    value[74] = element.action.dscp << 2;
    value[75] = element.action.is_audio.into();
    value[80..].copy_from_slice(&audio::encode(&element.action));
    value
}

/// The counters at the beginning of a value, and those of `struct audio` at its end.
fn counters(value: &[u8]) -> Counters {
    let word = |at: usize| {
        let raw = value.get(at..at + 8).and_then(|w| w.try_into().ok());
        raw.map_or(0, u64::from_ne_bytes)
    };
    let audio = value.last_chunk::<AUDIO>().unwrap_or(&[0; AUDIO]);
    Counters { packets: word(0), bytes: word(8), ..audio::counters(audio) }
}

/// A deleted element, kept until the rest of its commit has succeeded.
enum Taken {
    V4([u8; QUAD4], [u8; VALUE4]),
    V6([u8; QUAD6], [u8; VALUE6]),
}

impl Loaded {
    fn add(&self, element: &Element) -> Result<(), Errno> {
        match &element.key {
            Quad::V4(key) => self.m4.add(key, &value4(element)),
            Quad::V6(key) => self.m6.add(key, &value6(element)),
        }
    }

    fn take(&self, key: &Key) -> Result<Taken, Errno> {
        match key {
            Quad::V4(key) => self.m4.take(key).map(|value| Taken::V4(*key, value)),
            Quad::V6(key) => self.m6.take(key).map(|value| Taken::V6(*key, value)),
        }
    }

    fn put_back(&self, taken: &Taken) -> Result<(), Errno> {
        match taken {
            Taken::V4(key, value) => self.m4.add(key, value),
            Taken::V6(key, value) => self.m6.add(key, value),
        }
    }

    fn read(&self, key: &Key) -> Result<Counters, Errno> {
        match key {
            Quad::V4(key) => self.m4.get(key).map(|value| counters(&value)),
            Quad::V6(key) => self.m6.get(key).map(|value| counters(&value)),
        }
    }

    /// Reverses the operations of a failed commit.
    fn undo(&self, taken: &[(usize, Taken)], added: &[Key]) {
        let undone = added
            .iter()
            .map(|key| self.take(key).map(drop))
            .chain(taken.iter().map(|(_, element)| self.put_back(element)));
        for errno in undone.filter_map(Result::err) {
            // The audit repairs the state later.
            tracing::warn!(%errno, "a failed commit could not be taken back");
        }
    }
}

impl Backend for Ebpf {
    fn name(&self) -> &'static str {
        "ebpf"
    }

    fn checks_length(&self) -> bool {
        true
    }

    fn copies(&self) -> Option<Arc<dyn Copies>> {
        Some(self.ring.clone())
    }

    fn intakes(&mut self, threads: usize) -> Result<Vec<Box<dyn Intake>>, String> {
        let (intakes, of_threads) = Intakes::load(threads).map_err(|error| error.to_string())?;
        self.intakes = Some(intakes);
        self.join_intake().map_err(|error| error.to_string())?;
        Ok(of_threads)
    }

    fn intake_devices(&mut self) -> Vec<u32> {
        self.intakes.as_ref().map(Intakes::devices).unwrap_or_default()
    }

    fn reset(&mut self) -> Result<(), Fault> {
        self.walk = Walk::V4(None);
        self.inexact = self.inexact();
        self.loaded = None;
        self.loaded = Some(load(self.size, &self.ring).map_err(|error| {
            tracing::warn!(%error, "eBPF program can't be loaded");
            match error {
                LoadError::Permission | LoadError::NoPerfmon => Fault::Permission,
                LoadError::Incomplete | LoadError::Rejected { .. } | LoadError::Refused(_) => {
                    Fault::Unsupported(Errno::EINVAL)
                }
            }
        })?);
        if let Err(error) = self.join_intake() {
            tracing::warn!(%error, "userspace receives all its media through sockets");
        }
        Ok(())
    }

    fn prepare(&mut self, device: &Device) {
        // While the kernel adds the qdisc, the device drops all outgoing packets.
        if device.ethernet && before_tcx() {
            add_qdisc(device);
        }
    }

    fn attach(&mut self, device: &Device) -> Result<(), Fault> {
        if !device.ethernet {
            return Err(Fault::Unsupported(Errno::EAFNOSUPPORT));
        }
        self.detach(&device.name)?;
        let loaded = self.loaded.as_mut().ok_or(Fault::TableGone)?;
        let program: Result<&mut SchedClassifier, ProgramError> =
            loaded.ebpf.program_mut(PROGRAM).ok_or(Fault::TableGone)?.try_into();
        let program = program.map_err(|_| Fault::TableGone)?;
        if before_tcx() {
            // Before tcx, a filter outlives its process. Remove the filter of a dead one.
            prepare_filter(device);
        }
        let link = program.attach(device.index, TcAttachType::Ingress).map_err(|error| {
            tracing::debug!(device = device.name, %error, "eBPF program not attached");
            fault(errno_of(&error).unwrap_or(Errno::EIO))
        })?;
        loaded.links.insert(device.name.clone(), link);
        Ok(())
    }

    fn detach(&mut self, name: &str) -> Result<(), Fault> {
        let Some(loaded) = self.loaded.as_mut() else { return Ok(()) };
        let Some(link) = loaded.links.remove(name) else { return Ok(()) };
        let program: Result<&mut SchedClassifier, ProgramError> =
            loaded.ebpf.program_mut(PROGRAM).ok_or(Fault::TableGone)?.try_into();
        if let Ok(program) = program
            && let Err(error) = program.detach(link)
        {
            // The device may be gone, and its link with it.
            tracing::debug!(device = name, %error, "eBPF program not detached");
        }
        Ok(())
    }

    fn commit(&mut self, ops: &[Op], done: &mut Vec<Option<Counters>>) -> Result<(), CommitError> {
        let loaded = self.loaded()?;
        let mut taken = Vec::new();
        let mut added = Vec::new();
        let mut failed = None;
        for (at, op) in ops.iter().enumerate() {
            if let Op::Delete(key) = op {
                match loaded.take(key) {
                    Ok(element) => taken.push((at, element)),
                    Err(errno) => failed = failed.or(Some((at, errno))),
                }
            }
        }
        for (at, op) in ops.iter().enumerate().take_while(|_| failed.is_none()) {
            if let Op::Add(element) = op {
                match loaded.add(element) {
                    Ok(()) => added.push(element.key),
                    Err(errno) => {
                        failed = Some((at, errno));
                        break;
                    }
                }
            }
        }
        if let Some((at, errno)) = failed {
            loaded.undo(&taken, &added);
            return Err(CommitError { at: Some(at), fault: fault(errno) });
        }
        let from = done.len();
        done.resize(from + ops.len(), None);
        for (at, element) in &taken {
            done[from + at] = Some(match element {
                Taken::V4(_, value) => counters(value),
                Taken::V6(_, value) => counters(value),
            });
        }
        Ok(())
    }

    fn read(&mut self, keys: &[Key], out: &mut Vec<Option<Counters>>) -> Result<(), Fault> {
        let loaded = self.loaded()?;
        for key in keys {
            out.push(match loaded.read(key) {
                Ok(counters) => Some(counters),
                Err(Errno::ENOENT) => None,
                Err(errno) => return Err(fault(errno)),
            });
        }
        Ok(())
    }

    fn inexact(&self) -> u64 {
        let loaded = self.loaded.as_ref();
        self.inexact + loaded.map_or(0, |l| l.m4.taken_in_steps() + l.m6.taken_in_steps())
    }

    fn stands(&mut self) -> Result<bool, Fault> {
        // This process holds descriptors of the maps and the program, so no other process can
        // remove them.
        Ok(self.loaded.is_some())
    }

    fn list(&mut self, keys: &mut Vec<Key>) -> Result<bool, Fault> {
        let loaded = self.loaded.as_ref().ok_or(Fault::TableGone)?;
        for _ in 0..LISTED {
            self.walk = match self.walk {
                Walk::V4(at) => match loaded.m4.next(at.as_ref()).map_err(fault)? {
                    Some(key) => {
                        keys.push(Quad::V4(key));
                        Walk::V4(Some(key))
                    }
                    None => Walk::V6(None),
                },
                Walk::V6(at) => match loaded.m6.next(at.as_ref()).map_err(fault)? {
                    Some(key) => {
                        keys.push(Quad::V6(key));
                        Walk::V6(Some(key))
                    }
                    None => {
                        self.walk = Walk::V4(None);
                        return Ok(true);
                    }
                },
            };
        }
        Ok(false)
    }

    fn remove(&mut self) {
        let names: Vec<String> = self.loaded.iter().flat_map(|l| l.links.keys().cloned()).collect();
        for name in names {
            if let Err(fault) = self.detach(&name) {
                tracing::warn!(device = name, %fault, "eBPF program not detached");
            }
        }
        self.loaded = None;
    }
}

/// Whether the kernel is older than Linux 6.6, which introduced links for TC programs.
fn before_tcx() -> bool {
    KernelVersion::current().is_ok_and(|version| version < KernelVersion::new(6, 6, 0))
}

/// Adds the clsact qdisc if it is missing.
fn add_qdisc(device: &Device) {
    if let Err(error) = tc::qdisc_add_clsact(device.index) {
        tracing::debug!(device = device.name, %error, "clsact not added (it may be there)");
    }
}

/// Makes room for our filter, and detaches the filter of a former process.
fn prepare_filter(device: &Device) {
    add_qdisc(device);
    if let Err(error) =
        tc::qdisc_detach_program(device.index, TcAttachType::Ingress.into(), PROGRAM)
    {
        tracing::debug!(device = device.name, %error, "no filter of a former process");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::element::Action;
    use crate::offload::Tuple;

    fn quad(port: u16) -> Key {
        let at = |host| std::net::SocketAddr::from(([10, 0, 0, host], port));
        Quad::from_tuple(&Tuple { src: at(1), dst: at(2) }).unwrap()
    }

    fn element(port: u16) -> Element {
        let via = IpAddr::from([10, 0, 0, 9]);
        Element {
            key: quad(port),
            action: Action {
                leaves: quad(9),
                oif: 1,
                via,
                dscp: 0,
                mtu: 1500,
                is_audio: true,
                tap: 0,
                renumbering: None,
                leaves_rtcp: false,
            },
        }
    }

    #[test]
    fn elements_are_removed_without_lookup_and_delete() {
        let mut ebpf = match Ebpf::open(16) {
            Ok(ebpf) => ebpf,
            Err(error) => return sbc_skip::skip("removal of eBPF elements", &error.to_string()),
        };
        for takes_at_once in [true, false] {
            let before = ebpf.inexact();
            let loaded = ebpf.loaded.as_mut().unwrap();
            loaded.m4.takes_at_once &= takes_at_once;
            let mut value = value4(&element(1));
            (value[0], value[8]) = (3, 180);
            let Quad::V4(key) = quad(1) else { panic!("IPv4") };
            loaded.m4.add(&key, &value).unwrap();
            let mut done = Vec::new();
            // The second deletion fails, so the first one is taken back.
            let refused = ebpf.commit(&[Op::Delete(quad(1)), Op::Delete(quad(2))], &mut done);
            assert_eq!(refused, Err(CommitError { at: Some(1), fault: Fault::Missing }));
            ebpf.commit(&[Op::Delete(quad(1)), Op::Add(element(2))], &mut done).unwrap();
            assert_eq!(
                done,
                [Some(Counters { packets: 3, bytes: 180, ..Counters::default() }), None]
            );
            let mut left = Vec::new();
            ebpf.list(&mut left).unwrap();
            assert_eq!(left, [quad(2)]);
            ebpf.commit(&[Op::Delete(quad(2))], &mut Vec::new()).unwrap();
            if !takes_at_once {
                assert_eq!(ebpf.inexact() - before, 3);
            }
        }
        let before = ebpf.inexact();
        ebpf.reset().unwrap();
        assert_eq!(ebpf.inexact(), before, "a counter");
    }
}
