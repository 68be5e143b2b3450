//! CPU per relayed packet of each kernel relay, relative to plain forwarding.
//!
//! Each backend has its own chain of namespaces. All exist at the same time, and short slices of
//! each take turns, so that disturbances of the machine affect all of them. The first decile of a
//! backend's slices counts, because disturbances only make slices more expensive. The position of
//! elements and skbs in memory changes the cost of a backend by up to 5 % of `ip_forward`. Each
//! backend therefore has several chains of namespaces, and their mean counts. Packets arrive and
//! leave marked as EF. For nftables there are also rows in which packets are marked on the way, or
//! are unmarked. `user.rs` measures the userspace backends.

use media_anchor::kernel::{KernelConfig, KernelMode, open};
use media_anchor::offload::Offload;

use crate::clock;
use crate::netns::{Net, Ns};
use crate::traffic::{self, Frame, Sender};
use crate::user;

/// Number of namespace chains of each backend.
const PLACES: usize = 3;
/// Number of slices in each chain.
const SLICES: usize = 100;
/// Number of packets in a slice. With more flows, a slice has one packet of each flow.
const PACKETS: usize = 1_000;

/// CPU time per packet in nanoseconds, for sending `count` frames with warm caches.
pub(crate) fn cost(sender: &Sender, frames: &[Frame], count: usize) -> f64 {
    sender.send(frames, 0, frames.len().min(count));
    let (thread, softirq) = (clock::thread(), clock::softirq());
    sender.send(frames, 0, count);
    let used = (clock::thread() - thread) + (clock::softirq() - softirq);
    used.as_nanos() as f64 / count as f64
}

/// One backend with its chain of namespaces.
struct Bed {
    name: &'static str,
    net: Net,
    sender: Sender,
    frames: Vec<Frame>,
    offload: Option<Box<dyn Offload>>,
    nanos: Vec<f64>,
}

impl Bed {
    /// Prepares the frames, and the kernel relay if there is one.
    fn new(
        name: &'static str,
        frames: Vec<Frame>,
        backend: Option<KernelMode>,
        mark: Option<u8>,
    ) -> Bed {
        let net = traffic::net(true);
        let sender = Sender::open(&net.a, "eth0");
        let offload = backend.map(|backend| {
            // The senders finish their checksums, as if the packets came from a wire.
            let wires = if name == "nft by wire" { vec!["sa".to_owned()] } else { Vec::new() };
            let mut offload = opened_by(&net.sbc, backend, wires);
            net.sbc.run(|| traffic::install_marked(offload.as_mut(), 0..frames.len(), mark));
            offload
        });
        Bed { name, net, sender, frames, offload, nanos: Vec::new() }
    }

    /// Sends the packets twice, and records the cost of the second time unless ksoftirqd did a part
    /// of the work.
    fn slice(&mut self, packets: usize, softirq: &clock::Ksoftirqd) {
        let elsewhere = softirq.nanos();
        self.sender.send(&self.frames, 0, packets);
        let begun = clock::thread();
        self.sender.send(&self.frames, 0, packets);
        let used = clock::thread() - begun;
        if softirq.nanos() == elsewhere {
            self.nanos.push(used.as_nanos() as f64 / packets as f64);
        }
    }

    /// Checks that the kernel relayed every packet of every slice.
    fn check(&mut self, sent: usize) {
        let Some(offload) = &mut self.offload else { return };
        let ids: Vec<_> = (0..self.frames.len()).map(|n| traffic::flow(n).id).collect();
        let mut counters = Vec::new();
        offload.counters(&ids, &mut counters);
        let relayed: u64 = counters.iter().map(|(_, c)| c.packets).sum();
        assert_eq!(relayed, sent as u64, "every packet by {}", self.name);
    }
}

impl Drop for Bed {
    fn drop(&mut self) {
        // Drop the relay inside the namespace that its sockets and links belong to.
        let offload = self.offload.take();
        self.net.sbc.run(|| drop(offload));
    }
}

/// Prints the table of ratios.
pub(crate) fn run(flows: &[usize]) {
    println!(
        "CPU per relayed packet, first decile of {SLICES} slices in {PLACES} places: ns, ratio to ip_forward"
    );
    for &flows in flows {
        kernel_ways(flows);
        user::ways(flows);
    }
}

/// One chain for each backend: dropping, forwarding, then the kernel relays.
fn beds(flows: usize) -> [Bed; 7] {
    let (unmarked, forwarded) = (traffic::to_relay(flows), traffic::to_sink(flows));
    let (relayed, forwarded) = (traffic::marked(&unmarked), traffic::marked(&forwarded));
    let nft = Some(KernelMode::Nftables);
    let beds = [
        Bed::new("drop", relayed.clone(), None, None),
        Bed::new("ip_forward", forwarded, None, None),
        Bed::new("eBPF", relayed.clone(), Some(KernelMode::Ebpf), Some(46)),
        Bed::new("nftables", relayed.clone(), nft, Some(46)),
        Bed::new("nft by wire", relayed, nft, Some(46)),
        Bed::new("nft marking", unmarked.clone(), nft, Some(46)),
        Bed::new("nft unmarked", unmarked, nft, None),
    ];
    traffic::drop_at_ingress(&beds[0].net.sbc, "sa");
    beds[1].net.sbc.sysctl("ipv4/ip_forward", "1");
    beds
}

fn kernel_ways(flows: usize) {
    let mut places: [[Bed; 7]; PLACES] = std::array::from_fn(|_| beds(flows));
    let packets = PACKETS.max(flows);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            clock::pin(0);
            let softirq = clock::Ksoftirqd::of(0);
            for _ in 0..SLICES {
                for bed in places.as_flattened_mut() {
                    bed.slice(packets, &softirq);
                }
            }
        });
    });
    for bed in places.as_flattened_mut() {
        bed.check(SLICES * 2 * packets);
    }
    let mean = |backend: usize| {
        let deciles = places.iter().map(|beds| clock::decile(beds[backend].nanos.clone()));
        deciles.sum::<f64>() / PLACES as f64
    };
    let (drop, plain) = (mean(0), mean(1));
    for (backend, bed) in places[0].iter().enumerate().skip(1) {
        let (name, nanos) = (bed.name, mean(backend) - drop);
        println!("{flows:>6} flows  {name:<12} {nanos:>7.0} ns  {:.2}", nanos / (plain - drop));
    }
}

/// Runs `body` while the relay's namespace drops packets at ingress.
pub(crate) fn with_drop(net: &Net, body: impl FnOnce() -> f64) -> f64 {
    traffic::drop_at_ingress(&net.sbc, "sa");
    let result = body();
    net.sbc.cmd("nft", &["delete", "table", "netdev", "sink"]);
    result
}

pub(crate) fn opened(sbc: &Ns, backend: KernelMode) -> Box<dyn Offload> {
    opened_by(sbc, backend, Vec::new())
}

fn opened_by(sbc: &Ns, backend: KernelMode, wires: Vec<String>) -> Box<dyn Offload> {
    sbc.run(|| {
        let opened = open(&KernelConfig { backend, wires, ..KernelConfig::default() });
        opened.offload.unwrap_or_else(|| panic!("{}", opened.report.status().reason))
    })
}
