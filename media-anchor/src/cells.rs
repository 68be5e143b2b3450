//! Counters of one stream, written by its relay thread and read by its signalling shard.
//!
//! Each counter has one writer, so plain loads and stores are enough. A reader may see some
//! counters of a packet updated and others not yet.

use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64};

use media_types::{FaxReport, Interval, Quality, Side, SourceCheckpoint, Tally};
use parking_lot::{Mutex, MutexGuard};

use crate::ids::Component;
use crate::offload::{FlowCounters, Path, UserspaceReason};
use crate::quality::{Meter, Reading};
use crate::stats::{DropReason, SideStats, StreamStats};

/// Shared counters of one stream.
#[derive(Debug, Default)]
pub(crate) struct StreamCell {
    sides: [SideCell; 2],
}

/// Shared counters of one side of one stream.
#[derive(Debug, Default)]
pub(crate) struct SideCell {
    packets: AtomicU64,
    bytes: AtomicU64,
    rtcp_packets: AtomicU64,
    kernel_packets: AtomicU64,
    kernel_bytes: AtomicU64,
    kernel_rtcp_packets: AtomicU64,
    lost: AtomicU64,
    dropped: [AtomicU32; DropReason::COUNT],
    jitter_us: AtomicU32,
    ssrc: AtomicU32,
    /// The [`Path`]s of RTP and RTCP from this side, encoded by `path_code`.
    paths: [AtomicU8; 2],
    /// Written when an endpoint is latched, not for each packet.
    latched: Mutex<Option<SocketAddr>>,
    /// The source that the side's endpoint hears, if it is ours.
    source: Mutex<Option<SourceCheckpoint>>,
    /// The counters of other nodes, and the report of a fax. Few calls have either.
    carried: Mutex<Option<Box<Tally>>>,
    pub(crate) meter: Meter,
}

/// The drops of audio that the other side should have heard. They lower the MOS like loss.
const DISCARDING: [DropReason; 4] =
    [DropReason::Send, DropReason::Payload, DropReason::Overload, DropReason::Late];

fn add64(cell: &AtomicU64, n: u64) {
    cell.store(cell.load(Relaxed).wrapping_add(n), Relaxed);
}

impl StreamCell {
    pub(crate) fn side(&self, side: Side) -> &SideCell {
        let [a, b] = &self.sides;
        match side {
            Side::A => a,
            Side::B => b,
        }
    }

    /// Whether an endpoint is latched. The kernel has no flows of the stream before that.
    pub(crate) fn is_latched(&self) -> bool {
        self.sides.iter().any(|side| side.lock_latched().is_some())
    }

    /// The current counters of both sides.
    pub(crate) fn stats(&self) -> StreamStats {
        let in_kernel = |side| self.side(side).path(Component::Rtp) == Path::Kernel;
        StreamStats {
            a: self.side(Side::A).stats(),
            b: self.side(Side::B).stats(),
            kernel: in_kernel(Side::A) || in_kernel(Side::B),
        }
    }
}

impl SideCell {
    /// One media datagram relayed.
    pub(crate) fn media(&self, bytes: usize) {
        add64(&self.packets, 1);
        add64(&self.bytes, bytes as u64);
    }

    /// One RTCP datagram relayed.
    pub(crate) fn rtcp(&self) {
        add64(&self.rtcp_packets, 1);
    }

    pub(crate) fn drop(&self, reason: DropReason) {
        if let Some(cell) = self.dropped.get(reason.index()) {
            cell.store(cell.load(Relaxed).saturating_add(1), Relaxed);
        }
    }

    /// Takes back the count of a relayed datagram that could not be sent.
    pub(crate) fn unsent(&self, component: Component, bytes: usize) {
        match component {
            Component::Rtp => {
                add64(&self.packets, 1u64.wrapping_neg());
                add64(&self.bytes, (bytes as u64).wrapping_neg());
            }
            Component::Rtcp => add64(&self.rtcp_packets, 1u64.wrapping_neg()),
        }
        self.drop(DropReason::Send);
    }

    pub(crate) fn reception(&self, lost: u64, jitter_us: u32, ssrc: u32) {
        self.lost.store(lost, Relaxed);
        self.jitter_us.store(jitter_us, Relaxed);
        self.ssrc.store(ssrc, Relaxed);
    }

    pub(crate) fn ssrc(&self) -> u32 {
        self.ssrc.load(Relaxed)
    }

    /// Ends the MOS interval of the side's audio, unless it has too few packets.
    pub(crate) fn finish_interval(&self, unix_ms: u64) -> Option<Interval> {
        self.meter.finish(self.reading(), unix_ms)
    }

    fn reading(&self) -> Reading {
        let discarded = DISCARDING.iter().filter_map(|reason| self.dropped.get(reason.index()));
        Reading {
            lost: self.lost.load(Relaxed),
            discarded: discarded.map(|count| u64::from(count.load(Relaxed))).sum(),
            jitter_us: self.jitter_us.load(Relaxed),
        }
    }

    /// Sets the counters that the call had on other nodes.
    pub(crate) fn inherit(&self, tally: Tally) {
        *self.carried.lock() = Some(Box::new(tally));
    }

    /// Notes the progress of a fax. A gateway that begins again after a crash or a takeover does not
    /// undo confirmed pages.
    pub(crate) fn report_fax(&self, report: FaxReport) {
        let mut carried = self.carried.lock();
        let known = &mut carried.get_or_insert_default().fax;
        if known.is_none_or(|known| known.pages <= report.pages) {
            *known = Some(report);
        }
    }

    /// Sets the total that the kernel relayed, over all installations of the flow.
    pub(crate) fn kernel(&self, component: Component, total: FlowCounters) {
        match component {
            Component::Rtp => {
                self.kernel_packets.store(total.packets, Relaxed);
                self.kernel_bytes.store(total.bytes, Relaxed);
            }
            Component::Rtcp => self.kernel_rtcp_packets.store(total.packets, Relaxed),
        }
    }

    pub(crate) fn latched(&self, addr: Option<SocketAddr>) {
        *self.lock_latched() = addr;
    }

    fn lock_latched(&self) -> MutexGuard<'_, Option<SocketAddr>> {
        self.latched.lock()
    }

    pub(crate) fn set_source(&self, checkpoint: Option<SourceCheckpoint>) {
        *self.source.lock() = checkpoint;
    }

    /// Returns false instead of waiting for a reader, so that it may be called for each packet.
    pub(crate) fn try_set_source(&self, checkpoint: Option<SourceCheckpoint>) -> bool {
        self.source.try_lock().map(|mut source| *source = checkpoint).is_some()
    }

    /// The media packets that userspace and the kernel have relayed, and their bytes.
    pub(crate) fn relayed(&self) -> (u64, u64) {
        let packets = self.packets.load(Relaxed).wrapping_add(self.kernel_packets.load(Relaxed));
        (packets, self.bytes.load(Relaxed).wrapping_add(self.kernel_bytes.load(Relaxed)))
    }

    pub(crate) fn set_path(&self, component: Component, path: Path) {
        if let Some(cell) = self.paths.get(component.index()) {
            cell.store(path_code(path), Relaxed);
        }
    }

    pub(crate) fn path(&self, component: Component) -> Path {
        self.paths.get(component.index()).map_or(Path::Kernel, |cell| path_of(cell.load(Relaxed)))
    }

    fn stats(&self) -> SideStats {
        let kernel_packets = self.kernel_packets.load(Relaxed);
        let (packets, bytes) = self.relayed();
        let earlier = self.carried.lock().as_deref().copied().unwrap_or_default();
        let qualities = earlier.quality.into_iter().chain(self.meter.quality(self.reading()));
        SideStats {
            path: self.path(Component::Rtp),
            packets: packets.saturating_add(earlier.packets),
            bytes: bytes.saturating_add(earlier.bytes),
            rtcp_packets: self
                .rtcp_packets
                .load(Relaxed)
                .wrapping_add(self.kernel_rtcp_packets.load(Relaxed)),
            dropped: std::array::from_fn(|n| self.dropped.get(n).map_or(0, |c| c.load(Relaxed))),
            dropped_earlier: earlier.dropped,
            lost: self.lost.load(Relaxed).saturating_add(earlier.lost),
            jitter_us: self.jitter_us.load(Relaxed),
            ssrc: self.ssrc.load(Relaxed),
            latched: *self.lock_latched(),
            source: *self.source.lock(),
            kernel_packets,
            quality: qualities.reduce(Quality::followed_by),
            fax: earlier.fax,
        }
    }
}

/// The position of a reason is its code; new streams have code 0.
const REASONS: [UserspaceReason; 25] = [
    UserspaceReason::Off,
    UserspaceReason::NotLatched,
    UserspaceReason::NoPeer,
    UserspaceReason::Direction,
    UserspaceReason::Family,
    UserspaceReason::Rtcp,
    UserspaceReason::Transform,
    UserspaceReason::Pending,
    UserspaceReason::NoRoute,
    UserspaceReason::Full,
    UserspaceReason::Refused,
    UserspaceReason::Internal,
    UserspaceReason::Transcode,
    UserspaceReason::Fax,
    UserspaceReason::Play,
    UserspaceReason::Dtmf,
    UserspaceReason::Tap,
    UserspaceReason::Mix,
    UserspaceReason::Renumber,
    UserspaceReason::Keepalive,
    UserspaceReason::InProcess,
    UserspaceReason::Mtu,
    UserspaceReason::Firewall,
    UserspaceReason::Nat,
    UserspaceReason::Capture,
];
const KERNEL: u8 = 255;

fn path_code(path: Path) -> u8 {
    match path {
        Path::Kernel => KERNEL,
        Path::Userspace(reason) => REASONS
            .iter()
            .position(|known| *known == reason)
            .and_then(|at| u8::try_from(at).ok())
            .unwrap_or(0),
    }
}

fn path_of(code: u8) -> Path {
    match code {
        KERNEL => Path::Kernel,
        code => {
            Path::Userspace(REASONS.get(usize::from(code)).copied().unwrap_or(UserspaceReason::Off))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_survive_their_code() {
        for path in REASONS.into_iter().map(Path::Userspace).chain([Path::Kernel]) {
            assert_eq!(path_of(path_code(path)), path);
        }
    }

    #[test]
    fn userspace_and_kernel_counters_are_joined() {
        let cell = StreamCell::default();
        let side = cell.side(Side::B);
        side.media(172);
        side.media(172);
        side.unsent(Component::Rtp, 172);
        side.rtcp();
        side.kernel(
            Component::Rtp,
            FlowCounters { packets: 10, bytes: 1720, ..FlowCounters::default() },
        );
        side.set_path(Component::Rtp, Path::Kernel);
        let stats = cell.stats();
        assert_eq!((stats.b.packets, stats.b.bytes, stats.b.kernel_packets), (11, 1892, 10));
        assert_eq!((stats.b.rtcp_packets, stats.b.dropped_total()), (1, 1));
        assert!(stats.kernel);
        assert_eq!(stats.a, SideStats::default());
    }
}
