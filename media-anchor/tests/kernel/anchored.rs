//! Tests of calls through the whole anchor: media moves from userspace to the kernel, and back when
//! signalling requires it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use media_anchor::config::{Config, Dscp, MediaAddr, MediaInterface};
use media_anchor::kernel::KernelMode;
use media_anchor::offload::Path;
use media_anchor::{
    DropReason, Event, EventSink, Handle, InterfaceId, Latch, MediaAnchor, Remote, SessionId, Side,
    SideSpec, StreamKind,
};
use sbc_kit::{again, scaled};

use crate::call::{opened, waits};
use crate::netns::{Net, available};

pub(crate) const ID: SessionId = SessionId(1);
pub(crate) const PATIENCE: Duration = Duration::from_secs(10);

pub(crate) struct Bench {
    net: Net,
    pub(crate) anchor: MediaAnchor,
    pub(crate) handle: Handle,
    pub(crate) events: Receiver<Event>,
    /// The anchor's addresses for a and b.
    pub(crate) to: [SocketAddr; 2],
    pub(crate) a: UdpSocket,
    pub(crate) b: UdpSocket,
    pub(crate) sequence: u16,
}

pub(crate) fn interface(id: u16, ip: &str) -> MediaInterface {
    let ip: IpAddr = ip.parse().expect("an address");
    let addr = Some(MediaAddr { local: ip, advertise: ip });
    let (v4, v6) = if ip.is_ipv4() { (addr, None) } else { (None, addr) };
    MediaInterface {
        id: InterfaceId(id),
        group: 0,
        v4,
        v6,
        ports: 30_000..=30_099,
        dscp: Dscp::default(),
    }
}

pub(crate) fn remote(rtp: SocketAddr) -> Remote {
    Remote {
        rtp: Some(rtp),
        rtcp: None,
        rtcp_mux: false,
        sends: true,
        receives: true,
        latch: Latch::Auto,
    }
}

impl Bench {
    /// A call between a and b, both signalled.
    fn new(backend: KernelMode, test: &str, ips: [&str; 2], peers: [&str; 2]) -> Option<Bench> {
        Bench::of(StreamKind::Audio, backend, test, ips, peers)
    }

    fn of(
        kind: StreamKind,
        backend: KernelMode,
        test: &str,
        ips: [&str; 2],
        peers: [&str; 2],
    ) -> Option<Bench> {
        Bench::with(kind, backend, test, ips, peers, None)
    }

    pub(crate) fn with(
        kind: StreamKind,
        backend: KernelMode,
        test: &str,
        ips: [&str; 2],
        peers: [&str; 2],
        recordings: Option<&std::path::Path>,
    ) -> Option<Bench> {
        if !available(test) {
            return None;
        }
        let net = Net::new();
        let (a, b) = (net.a.udp(peers[0]), net.b.udp(peers[1]));
        let started = net.sbc.run(|| {
            let (offload, _) = opened(backend, test)?;
            let mut config = Config::new(vec![interface(0, ips[0]), interface(1, ips[1])]);
            config.recordings = recordings.map(Into::into);
            config.offload.settle = Duration::from_millis(50);
            config.offload.counters_every = Duration::from_millis(200);
            Some(MediaAnchor::start(config, Some(offload)).expect("starts"))
        });
        let anchor = started?;
        let (sink, events) = EventSink::new(64, Arc::new(|| {}));
        let mut handle = anchor.handle(0, &sink);
        let to = net.sbc.run(|| {
            handle.open(ID, Some(Duration::from_secs(60))).expect("opens");
            [(Side::A, 0, &a), (Side::B, 1, &b)].map(|(side, interface, socket)| {
                let ipv6 = socket.local_addr().expect("bound").is_ipv6();
                let spec = SideSpec { interface: InterfaceId(interface), ipv6, group: 0 };
                let local = handle.bind(ID, 0, kind, side, spec).expect("binds");
                let remote = remote(socket.local_addr().expect("bound"));
                handle.remote(ID, 0, side, &remote, true).expect("takes it");
                local.rtp
            })
        });
        Some(Bench { net, anchor, handle, events, to, a, b, sequence: 0 })
    }

    pub(crate) fn v4(backend: KernelMode, test: &str) -> Option<Bench> {
        Bench::v4_of(StreamKind::Audio, backend, test)
    }

    fn v4_of(kind: StreamKind, backend: KernelMode, test: &str) -> Option<Bench> {
        let (ips, peers) = (["10.1.0.1", "10.2.0.1"], ["10.1.0.2:5000", "10.2.0.2:6000"]);
        Bench::of(kind, backend, test, ips, peers)
    }

    fn packet(&mut self) -> (u16, Vec<u8>) {
        self.sequence += 1;
        let mut data = vec![0x80, 8];
        data.extend(self.sequence.to_be_bytes());
        data.extend((u32::from(self.sequence) * 160).to_be_bytes());
        data.extend([0, 0, 0, 7]);
        data.resize(172, 0x55);
        (self.sequence, data)
    }

    /// Sends one packet in each direction, one after the other.
    pub(crate) fn exchange(&mut self) {
        let data = [self.packet().1, self.packet().1];
        self.exchange_of(&data);
    }

    pub(crate) fn exchange_of(&mut self, data: &[Vec<u8>; 2]) {
        for (from, to, into) in [(0, self.to[0], 1), (1, self.to[1], 0)] {
            let data = &data[from];
            let sockets = [&self.a, &self.b];
            sockets[from].send_to(data, to).expect("sends");
            let mut got = [0; 2048];
            let (len, src) = again(|| sockets[into].recv_from(&mut got)).expect("relayed");
            assert_eq!((&got[..len], src), (&data[..], self.to[into]));
        }
    }

    pub(crate) fn paths(&self) -> [Path; 2] {
        let stream = self.handle.streams(ID).remove(0);
        [stream.a, stream.b].map(|side| side.expect("is bound").rtp)
    }

    /// Sends packets until both directions are in the kernel.
    pub(crate) fn until_in_kernel(&mut self) {
        let deadline = Instant::now() + scaled(PATIENCE);
        while self.paths() != [Path::Kernel; 2] {
            assert!(Instant::now() < deadline, "stays: {:?}", self.paths());
            self.exchange();
        }
    }

    /// Number of packets from a and from b that userspace relayed.
    fn in_userspace(&self) -> [u64; 2] {
        let stats = self.handle.stats(ID)[0];
        [stats.a, stats.b].map(|side| side.packets - side.kernel_packets)
    }

    fn packets(&self) -> [u64; 2] {
        let stats = self.handle.stats(ID)[0];
        [stats.a.packets, stats.b.packets]
    }
}

fn both(test: impl Fn(KernelMode)) {
    test(KernelMode::Nftables);
    test(KernelMode::Ebpf);
}

#[test]
fn a_call_moves_into_the_kernel_and_its_counters_come_along() {
    both(|backend| {
        let Some(mut bench) = Bench::v4(backend, "a call moves into the kernel") else { return };
        bench.exchange();
        assert_eq!(bench.in_userspace(), [1, 1], "the first packets");
        bench.until_in_kernel();
        let before = bench.in_userspace();
        for _ in 0..100 {
            bench.exchange();
        }
        assert_eq!(bench.in_userspace(), before, "userspace stands still");
        let sent = u64::from(bench.sequence / 2);
        let deadline = Instant::now() + scaled(PATIENCE);
        while bench.packets() != [sent, sent] {
            assert!(Instant::now() < deadline, "{:?} of {sent}", bench.packets());
            std::thread::yield_now();
        }
        let stats = bench.handle.stats(ID)[0];
        assert!(stats.kernel && stats.a.kernel_packets >= 100, "{stats:?}");
        assert_eq!(stats.a.bytes, sent * 172);
    });
}

#[test]
fn the_last_word_of_a_closed_call_is_exact() {
    both(|backend| {
        let Some(mut bench) = Bench::v4(backend, "the last word of a closed call") else { return };
        bench.until_in_kernel();
        for _ in 0..30 {
            bench.exchange();
        }
        bench.handle.close(ID);
        let last = loop {
            match bench.events.recv_timeout(scaled(PATIENCE)).expect("the last word") {
                Event::Final { streams, .. } => break streams[0],
                Event::Latched { .. } | Event::Renumbered { .. } | Event::Quality { .. } => {}
                other => panic!("{other:?}"),
            }
        };
        let sent = u64::from(bench.sequence / 2);
        assert_eq!((last.a.packets, last.b.packets), (sent, sent));
        // The flows end with the call: packets no longer arrive.
        let (_, data) = bench.packet();
        bench.a.send_to(&data, bench.to[0]).expect("sends");
        bench.b.set_read_timeout(Some(Duration::from_millis(60))).expect("takes it");
        assert!(bench.b.recv(&mut [0; 2048]).is_err());
    });
}

#[test]
fn no_packet_is_lost_or_doubled_on_the_way_into_the_kernel_and_back() {
    both(|backend| {
        let Some(mut bench) = Bench::v4(backend, "no packet lost or doubled") else { return };
        bench.exchange();
        bench.b.set_nonblocking(true).expect("takes it");
        let mut seen: BTreeMap<u16, u32> = BTreeMap::new();
        let first = bench.sequence + 1;
        let mut was_in_kernel = 0;
        for n in 0..600 {
            let (_, data) = bench.packet();
            bench.a.send_to(&data, bench.to[0]).expect("sends");
            was_in_kernel += u32::from(bench.paths()[0] == Path::Kernel);
            if n % 200 == 150 {
                // A re-INVITE without new addresses. Side A is learnt again, so its flow leaves the
                // kernel for a while.
                let mut moved = remote(bench.b.local_addr().expect("bound"));
                moved.latch = Latch::Off;
                bench.handle.remote(ID, 0, Side::B, &moved, false).expect("takes it");
                let a = remote(bench.a.local_addr().expect("bound"));
                bench.handle.remote(ID, 0, Side::A, &a, true).expect("takes it");
            }
            collect(&bench.b, &mut seen, Instant::now() + Duration::from_millis(2));
        }
        collect(&bench.b, &mut seen, Instant::now() + Duration::from_millis(100));
        let all: BTreeMap<u16, u32> = (first..=bench.sequence).map(|n| (n, 1)).collect();
        assert_eq!(seen, all);
        assert!(was_in_kernel > 20, "in the kernel for {was_in_kernel} of 600 packets");
    });
}

/// Counts the received packets by sequence number until `end`.
fn collect(socket: &UdpSocket, seen: &mut BTreeMap<u16, u32>, end: Instant) {
    let mut data = [0; 2048];
    while Instant::now() < end {
        while let Ok(len) = socket.recv(&mut data) {
            assert_eq!(len, 172);
            *seen.entry(u16::from_be_bytes([data[2], data[3]])).or_default() += 1;
        }
    }
}

#[test]
fn a_stranger_reaches_nobody_while_the_kernel_relays() {
    both(|backend| {
        let Some(mut bench) = Bench::v4(backend, "a stranger reaches nobody") else { return };
        bench.until_in_kernel();
        let stranger = bench.net.a.udp("10.1.0.2:5555");
        stranger.set_read_timeout(Some(Duration::from_millis(60))).expect("takes it");
        for _ in 0..20 {
            let (_, data) = bench.packet();
            stranger.send_to(&data, bench.to[0]).expect("sends");
        }
        let deadline = Instant::now() + scaled(PATIENCE);
        while bench.anchor.totals().dropped_for(DropReason::Source) < 20 {
            assert!(Instant::now() < deadline, "judged in userspace");
        }
        assert!(stranger.recv(&mut [0; 2048]).is_err());
        bench.exchange();
    });
}

#[test]
fn a_moved_endpoint_is_found_and_goes_back_into_the_kernel() {
    both(|backend| {
        let Some(mut bench) = Bench::v4(backend, "a moved endpoint") else { return };
        bench.until_in_kernel();
        let moved = bench.net.a.udp("10.1.0.2:5002");
        let old = std::mem::replace(&mut bench.a, moved);
        let said = remote(bench.a.local_addr().expect("bound"));
        bench.handle.remote(ID, 0, Side::A, &said, true).expect("takes it");
        // Packets from b go to the new address as soon as the old flow has left the kernel.
        bench.a.set_read_timeout(Some(Duration::from_millis(20))).expect("takes it");
        let deadline = Instant::now() + scaled(PATIENCE);
        let mut buffer = [0; 2048];
        let (last_sent, mut length) = loop {
            assert!(Instant::now() < deadline, "the new place hears nothing");
            let (_, data) = bench.packet();
            bench.b.send_to(&data, bench.to[1]).expect("sends");
            if let Ok(length) = bench.a.recv(&mut buffer) {
                break (data, length);
            }
        };
        bench.a.set_read_timeout(Some(Duration::from_secs(2))).expect("takes it");
        // If the relay was slow, that was an earlier packet, and the later ones are still to come.
        while buffer[..length] != last_sent[..] {
            length = bench.a.recv(&mut buffer).expect("the later packets follow");
        }
        while waits(&old) {
            old.recv(&mut [0; 2048]).expect("it waits");
        }
        bench.until_in_kernel();
        old.set_read_timeout(Some(Duration::from_millis(60))).expect("takes it");
        assert!(old.recv(&mut [0; 2048]).is_err());
    });
}

#[test]
fn ipv6_calls_move_into_the_kernel_too() {
    both(|backend| {
        let ips = ["fd01::1", "fd02::1"];
        let peers = ["[fd01::2]:5000", "[fd02::2]:6000"];
        let Some(mut bench) = Bench::new(backend, "ipv6 calls", ips, peers) else { return };
        bench.until_in_kernel();
        for _ in 0..10 {
            bench.exchange();
        }
    });
}

#[test]
fn t38_and_video_go_into_the_kernel_too() {
    both(|backend| {
        let Some(mut fax) = Bench::v4_of(StreamKind::Image, backend, "T.38") else { return };
        // UDPTL has no RTP header: a 16-bit sequence number, then the fax data.
        let packets = |n: u8| [vec![0, n, 1, 0, 0, 0], vec![0, n, 3, 0xe0, 1, 2, 3]];
        let deadline = Instant::now() + scaled(PATIENCE);
        for n in (0..=255).cycle() {
            fax.exchange_of(&packets(n));
            if fax.paths() == [Path::Kernel; 2] {
                break;
            }
            assert!(Instant::now() < deadline, "stays: {:?}", fax.paths());
        }
        let before = fax.in_userspace();
        for n in 0..20 {
            fax.exchange_of(&packets(n));
        }
        assert_eq!(fax.in_userspace(), before);
        drop(fax);
        let Some(mut video) = Bench::v4_of(StreamKind::Video, backend, "video") else { return };
        video.until_in_kernel();
        let before = video.in_userspace();
        for _ in 0..20 {
            video.exchange();
        }
        assert_eq!(video.in_userspace(), before);
    });
}

#[test]
fn hold_takes_its_direction_out_and_resume_puts_it_back() {
    both(|backend| {
        let Some(mut bench) = Bench::v4(backend, "hold and resume") else { return };
        bench.until_in_kernel();
        let b = remote(bench.b.local_addr().expect("bound"));
        let held = Remote { receives: false, ..b };
        bench.handle.remote(ID, 0, Side::B, &held, false).expect("takes it");
        let deadline = Instant::now() + scaled(PATIENCE);
        while bench.anchor.totals().dropped_for(DropReason::Direction) == 0 {
            assert!(Instant::now() < deadline, "the kernel let go of it");
            let (_, data) = bench.packet();
            bench.a.send_to(&data, bench.to[0]).expect("sends");
        }
        assert_eq!(bench.paths()[1], Path::Kernel, "music on hold stays");
        bench.handle.remote(ID, 0, Side::B, &b, false).expect("takes it");
        bench.b.set_read_timeout(Some(Duration::from_millis(60))).expect("takes it");
        while bench.b.recv(&mut [0; 2048]).is_ok() {}
        bench.b.set_read_timeout(Some(Duration::from_secs(2))).expect("takes it");
        bench.until_in_kernel();
    });
}
