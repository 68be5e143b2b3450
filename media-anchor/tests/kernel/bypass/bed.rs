//! One call through an anchor with the eBPF relay, whose stream stays in userspace.

use std::net::{SocketAddr, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use media_anchor::config::{BypassMode, Config, Sound};
use media_anchor::kernel::KernelMode;
use media_anchor::offload::{
    Copies, Firewall, FlowChange, FlowCounters, FlowId, FlowOutcome, Intake, MediaPorts, Offload,
    Tuple,
};
use media_anchor::{
    DropReason, EventSink, Handle, InterfaceId, MediaAnchor, Protection, SessionId, Side, SideSpec,
    SrtpKeys, StreamKind, Totals,
};
use media_crypto::srtp::{GROWTH_MAX, Sender};
use media_crypto::{MasterKey, Suite};
use media_types::Keys;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use sbc_kit::scaled;

use crate::anchored::{ID, interface, remote};
use crate::call::{opened, receive, waits};
use crate::netns::{Net, available};

/// Our addresses on sides A and B, and those of the peers.
pub(crate) const V4: [&str; 4] = ["10.1.0.1", "10.2.0.1", "10.1.0.2:5000", "10.2.0.2:6000"];
pub(super) const V6: [&str; 4] = ["fd01::1", "fd02::1", "[fd01::2]:5000", "[fd02::2]:6000"];

/// The length of an audio packet.
pub(super) const AUDIO: usize = 172;

const PATIENCE: Duration = Duration::from_secs(30);

/// The anchor encrypts with key 1, and the peer with key 2.
pub(super) fn key(suite: Suite, number: u8) -> MasterKey {
    MasterKey::generate(suite, |bytes| bytes.fill(number))
}

pub(super) fn protection(suite: Suite) -> Protection {
    let keys = Keys::Sdes(SrtpKeys {
        ours: key(suite, 1),
        theirs: key(suite, 2),
        mki_len: 0,
        has_plain_rtcp: false,
    });
    Protection { keys, ..Protection::default() }
}

pub(super) fn sealed(sender: &mut Sender, plain: &[u8]) -> Vec<u8> {
    let mut sealed = [plain, &[0; GROWTH_MAX]].concat();
    let len = sender.protect_rtp(&mut sealed, plain.len()).expect("encrypts");
    sealed.truncate(len);
    sealed
}

pub(crate) struct Bed {
    pub(super) anchor: MediaAnchor,
    pub(super) handle: Handle,
    pub(crate) net: Net,
    pub(super) peers: [UdpSocket; 2],
    /// The anchor's address for each peer.
    pub(super) to: [SocketAddr; 2],
    sequences: [u16; 2],
    gate: Arc<Gate>,
    held: Arc<Mutex<Held>>,
}

/// The relay thread passes it whenever it wakes its shard.
#[derive(Default)]
struct Gate {
    lock: Mutex<()>,
    waiting: AtomicUsize,
    /// If set, the thread passes the gate once, when it next finds its ring empty.
    follows_ring: AtomicBool,
}

impl Gate {
    fn pass(&self) {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        drop(self.lock.lock());
        self.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

/// An intake that leads its thread through the gate.
struct Gated(Box<dyn Intake>, Arc<Gate>);

impl AsFd for Gated {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl Intake for Gated {
    fn clear(&mut self, flow: Tuple, device: u32, until: Instant) {
        self.0.clear(flow, device, until);
    }

    fn forget(&mut self, flow: Tuple, device: u32) {
        self.0.forget(flow, device);
    }

    fn take(&mut self, read: &mut dyn FnMut(&[u8])) {
        let mut is_empty = true;
        self.0.take(&mut |packet| {
            is_empty = false;
            read(packet);
        });
        if is_empty && self.1.follows_ring.swap(false, Ordering::SeqCst) {
            self.1.pass();
        }
    }
}

/// The changes of flows that have not reached the kernel.
#[derive(Default)]
struct Held {
    changes: Vec<FlowChange>,
    is_released: bool,
}

/// A kernel relay that installs no flow before it is released.
struct Slow(Box<dyn Offload>, Arc<Mutex<Held>>, Arc<Gate>);

impl Offload for Slow {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn copies(&self) -> Option<Arc<dyn Copies>> {
        self.0.copies()
    }

    fn intakes(&mut self, threads: usize) -> Result<Vec<Box<dyn Intake>>, String> {
        let intakes =
            self.0.intakes(threads).expect("the intake works wherever the eBPF relay does");
        Ok(intakes.into_iter().map(|intake| Box::new(Gated(intake, self.2.clone())) as _).collect())
    }

    fn firewall(&self) -> Option<Arc<dyn Firewall>> {
        self.0.firewall()
    }

    fn prepare(&mut self, ports: &[MediaPorts]) {
        self.0.prepare(ports);
    }

    fn apply(&mut self, changes: &[FlowChange], _: &mut Vec<FlowOutcome>) {
        self.1.lock().changes.extend(changes);
    }

    fn counters(&mut self, flows: &[FlowId], out: &mut Vec<(FlowId, FlowCounters)>) {
        self.0.counters(flows, out);
    }

    fn poll(&mut self, outcomes: &mut Vec<FlowOutcome>) {
        let mut held = self.1.lock();
        if held.is_released {
            self.0.apply(&std::mem::take(&mut held.changes), outcomes);
        }
        self.0.poll(outcomes);
    }
}

impl Bed {
    pub(super) fn new(test: &str, ips: [&str; 4]) -> Option<Bed> {
        Bed::with(test, ips, |_| {})
    }

    /// The bypass goes on whatever rules the test adds.
    pub(crate) fn with(test: &str, ips: [&str; 4], prepare: impl FnOnce(&Net)) -> Option<Bed> {
        Bed::of(test, ips, BypassMode::Always, prepare)
    }

    pub(super) fn of(
        test: &str,
        ips: [&str; 4],
        mode: BypassMode,
        prepare: impl FnOnce(&Net),
    ) -> Option<Bed> {
        if !available(test) {
            return None;
        }
        let net = Net::new();
        prepare(&net);
        let peers = [net.a.udp(ips[2]), net.b.udp(ips[3])];
        let (gate, held) = (Arc::<Gate>::default(), Arc::<Mutex<Held>>::default());
        let anchor = net.sbc.run(|| {
            let offload = Slow(opened(KernelMode::Ebpf, test)?.0, held.clone(), gate.clone());
            let mut config = Config::new(vec![interface(0, ips[0]), interface(1, ips[1])]);
            config.bypass = mode;
            config.free_bind = true;
            config.sounds.insert("tone".into(), Sound::from_tones("1000/100").expect("a pattern"));
            Some(MediaAnchor::start(config, Some(Box::new(offload))).expect("starts"))
        })?;
        let passed = gate.clone();
        let wake = move || passed.pass();
        let mut handle = anchor.handle(0, &EventSink::new(64, Arc::new(wake)).0);
        let to = net.sbc.run(|| {
            handle.open(ID, None).expect("opens");
            [(Side::A, 0, &peers[0]), (Side::B, 1, &peers[1])].map(|(side, interface, socket)| {
                setsockopt(socket, sockopt::RcvBufForce, &(8 << 20)).expect("room for a burst");
                let peer = socket.local_addr().expect("bound");
                let spec =
                    SideSpec { interface: InterfaceId(interface), ipv6: peer.is_ipv6(), group: 0 };
                let local = handle.bind(ID, 0, StreamKind::Audio, side, spec).expect("binds");
                handle.remote(ID, 0, side, &remote(peer), true).expect("takes it");
                local.rtp
            })
        });
        Some(Bed { anchor, handle, net, peers, to, sequences: [0; 2], gate, held })
    }

    pub(super) fn allow_kernel(&self) {
        self.held.lock().is_released = true;
    }

    /// The next RTP packet of a peer.
    pub(super) fn packet(&mut self, from: usize, len: usize) -> Vec<u8> {
        self.sequences[from] += 1;
        let sequence = u32::from(self.sequences[from]);
        let mut packet = [0x8008_0000 | sequence, sequence * 160, 7].map(u32::to_be_bytes).concat();
        packet.resize(len, sequence.to_be_bytes()[3]);
        packet
    }

    pub(super) fn send(&mut self, from: usize, len: usize) -> Vec<u8> {
        let packet = self.packet(from, len);
        self.peers[from].send_to(&packet, self.to[from]).expect("sends");
        packet
    }

    /// Sends a packet, which must be the next one that the other peer gets.
    pub(super) fn pass(&mut self, from: usize, len: usize) {
        let sent = self.send(from, len);
        assert_eq!(receive(&self.peers[1 - from]), (sent, self.to[1 - from]));
    }

    pub(super) fn exchange(&mut self) {
        self.pass(0, AUDIO);
        self.pass(1, AUDIO);
    }

    pub(super) fn until(&mut self, what: &str, mut is_done: impl FnMut(&mut Bed) -> bool) {
        let deadline = Instant::now() + scaled(PATIENCE);
        while !is_done(self) {
            assert!(Instant::now() < deadline, "not yet: {what}; {:?}", self.anchor.totals());
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Exchanges packets until those of both peers bypass the stack, in and out.
    pub(crate) fn until_bypassed(&mut self) {
        self.until("both directions bypass the stack", |bed| {
            let before = bed.anchor.totals();
            for _ in 0..10 {
                bed.exchange();
            }
            bed.has_bypassed_since(&before)
        });
    }

    /// Whether nearly all packets of ten exchanges have bypassed the stack.
    pub(super) fn has_bypassed_since(&self, before: &Totals) -> bool {
        let after = self.anchor.totals();
        after.bypassed_in - before.bypassed_in > 16 && after.bypassed_out - before.bypassed_out > 16
    }

    /// The totals, once they include all packets that the call has relayed.
    pub(super) fn settled_totals(&mut self) -> Totals {
        let stats = self.handle.stats(ID)[0];
        let relayed = stats.a.packets + stats.b.packets;
        self.until("the totals are published", |bed| bed.anchor.totals().relayed >= relayed);
        self.anchor.totals()
    }

    pub(super) fn until_dropped(&mut self, reason: DropReason, count: u64) {
        self.until(reason.label(), |bed| bed.anchor.totals().dropped_for(reason) == count);
    }

    /// Checks that the packets of a peer no longer come through, while those of the other one do.
    pub(super) fn assert_silent(&mut self, from: usize) {
        let other = 1 - from;
        // Each of these packets shows that the thread has handled all earlier ones.
        self.pass(other, AUDIO);
        self.pass(other, AUDIO);
        while waits(&self.peers[other]) {
            receive(&self.peers[other]);
        }
        for _ in 0..50 {
            self.send(from, AUDIO);
            self.pass(other, AUDIO);
        }
        self.pass(other, AUDIO);
        self.pass(other, AUDIO);
        assert!(!waits(&self.peers[other]));
    }

    /// Runs `body` while the relay thread stands still.
    pub(super) fn while_hanging<T>(&mut self, body: impl FnOnce(&mut Bed) -> T) -> T {
        let gate = self.gate.clone();
        let _closed = gate.lock.lock();
        // The first packet of another call wakes the shard.
        let id = SessionId(1_000 + u64::from(self.sequences[0]));
        let caller = self.net.a.udp("10.1.0.2:0");
        let spec = SideSpec { interface: InterfaceId(0), ipv6: false, group: 0 };
        self.handle.open(id, None).expect("opens");
        let local = self.net.sbc.run(|| self.handle.bind(id, 0, StreamKind::Audio, Side::A, spec));
        let remote = remote(caller.local_addr().expect("bound"));
        self.handle.remote(id, 0, Side::A, &remote, true).expect("takes it");
        let packet = [0x80, 8, 0, 1, 0, 0, 0, 0, 0, 0, 0, 9, 0];
        caller.send_to(&packet, local.expect("binds").rtp).expect("sends");
        self.until("the thread hangs", |_| gate.waiting.load(Ordering::SeqCst) > 0);
        body(self)
    }

    /// Runs `body` while the relay thread stands still between the reads of its ring and of its socket.
    pub(super) fn while_preempted<T>(&mut self, body: impl FnOnce(&mut Bed) -> T) -> T {
        let gate = self.gate.clone();
        let _closed = gate.lock.lock();
        gate.follows_ring.store(true, Ordering::SeqCst);
        // A stranger has no clearance, so its datagram makes the socket readable.
        self.net.a.udp("10.1.0.2:0").send_to(b"stray", self.to[0]).expect("sends");
        self.until("the thread hangs", |_| gate.waiting.load(Ordering::SeqCst) > 0);
        body(self)
    }

    /// Runs commands of nftables in the SBC's namespace.
    pub(super) fn nft(&self, commands: &str) {
        self.net.sbc.cmd("nft", &[commands]);
    }

    /// The packets of the first counter in the table `t`.
    pub(super) fn counted(&self) -> u64 {
        let tables = self.net.sbc.cmd("nft", &["list", "tables"]);
        let table = tables.lines().find(|line| line.ends_with(" t")).expect("the table exists");
        let rules = self.net.sbc.cmd("nft", &[&format!("list {table}")]);
        let count = rules.split("counter packets ").nth(1).and_then(|rest| rest.split(' ').next());
        count.and_then(|count| count.parse().ok()).expect("a counter")
    }
}
