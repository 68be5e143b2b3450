//! The endpoints of the calls, and the clocks around them.

use std::io::IoSliceMut;
use std::net::{SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use media_crypto::Suite;
use media_crypto::srtp::{GROWTH_MAX, Receiver, Sender};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg, setsockopt, sockopt};
use nix::sys::time::TimeSpec;

use crate::frames::{Wire, frame};
use crate::netns::{Net, Ns};
use crate::relays::{Relay, RelayKind, key};
use crate::{Options, clock, machine};

/// The packets of all calls are spread over 20 ticks of one millisecond.
const SLOTS: usize = 20;
const WARM_UP_TICKS: usize = 1_000;
/// Length of a plain packet.
const LENGTH: usize = 172;
/// The end of each payload.
const FILL: u8 = 0x55;
/// The endpoint on side B of one call in each slot. It has a socket, which measures the delay.
const PROBE: &str = "10.2.0.2:4000";

/// The result of one run.
#[derive(Clone, Copy)]
pub(crate) struct LoadResult {
    /// For each packet: of the machine, and of the threads.
    pub(crate) cpu_ns: [f64; 2],
    /// The share of the packets that has reached the other side.
    pub(crate) arrived: f64,
    /// The median and the 99th percentile.
    pub(crate) delay_us: [f64; 2],
}

impl LoadResult {
    /// Subtracts the cost of the load, and charges the rest to the packets that have arrived.
    pub(crate) fn less(self, base: &LoadResult) -> LoadResult {
        let cpu_ns = [0, 1].map(|count| (self.cpu_ns[count] - base.cpu_ns[count]) / self.arrived);
        LoadResult { cpu_ns, ..self }
    }

    pub(crate) fn median(rounds: &[LoadResult]) -> Option<LoadResult> {
        let of =
            |field: &dyn Fn(&LoadResult) -> f64| clock::median(rounds.iter().map(field).collect());
        (!rounds.is_empty()).then(|| LoadResult {
            cpu_ns: [0, 1].map(|count| of(&|round| round.cpu_ns[count])),
            arrived: of(&|round| round.arrived),
            delay_us: [0, 1].map(|rank| of(&|round| round.delay_us[rank])),
        })
    }
}

struct Load {
    wires: [Wire; 2],
    /// The frames of each tick, from side A and from side B.
    ticks: Vec<[Vec<Vec<u8>>; 2]>,
    probe: UdpSocket,
    /// The time of day at which the probe of each tick has left.
    sent_at: Vec<Duration>,
    delays_us: Vec<f64>,
}

/// Measures one way in namespaces of its own. `None` if its relay is not installed.
pub(crate) fn run(backend: RelayKind, suite: Suite, options: &Options) -> Option<LoadResult> {
    let net = network();
    let mut relay = Relay::start(&net, backend, suite, options)?;
    let calls = net.sbc.run(|| {
        let call = |index| (endpoints(index), relay.call(index, endpoints(index)));
        (0..options.calls).map(call).collect::<Vec<_>>()
    });
    let end = WARM_UP_TICKS + usize::try_from(options.time.as_millis()).expect("short runs");
    let mut load = Load::new(&net, prepare(backend, suite, &calls, end));
    load.talk(0..WARM_UP_TICKS);
    load.delays_us.clear();

    let others = || relay.cpu() + clock::softirq();
    let (arrived_before, others_before) = (arrived(&net), others());
    let (machine_before, thread_before) = (machine::Snapshot::take(), clock::thread());
    load.talk(WARM_UP_TICKS..end);
    let threads = (clock::thread() - thread_before) + (others() - others_before);
    let whole = machine_before.cpu_since();

    let sent = load.ticks[WARM_UP_TICKS..].iter().flatten().map(Vec::len).sum::<usize>() as f64;
    assert!(
        backend == RelayKind::Discard || !load.delays_us.is_empty(),
        "no audio has come through"
    );
    if matches!(backend, RelayKind::Ours | RelayKind::OursWithFirewall) && !relay.has_bypassed() {
        println!("a row of the bypass has measured sockets: the bypass does not work here");
    }
    load.delays_us.sort_by(f64::total_cmp);
    let rank = |percent: usize| load.delays_us.get(load.delays_us.len() * percent / 100);
    Some(LoadResult {
        cpu_ns: [whole, threads].map(|time| time.as_nanos() as f64 / sent),
        arrived: (arrived(&net) - arrived_before) as f64 / sent,
        delay_us: [50, 99].map(|percent| rank(percent).copied().unwrap_or_default()),
    })
}

/// The hosts 10.n.0.3 have link addresses that no device has, so their packets end before IP.
fn network() -> Net {
    let net = Net::new();
    for (n, device) in [(1, "sa"), (2, "sb")] {
        net.sbc.ip(&format!("neigh add 10.{n}.0.3 lladdr 02:00:00:00:09:09 dev {device}\n"));
        // As a network card does, the device finishes the checksums of UDP sockets.
        net.sbc.cmd("ethtool", &["-K", device, "tx", "on"]);
    }
    net
}

fn endpoints(call: usize) -> [SocketAddr; 2] {
    let port = u16::try_from(10_000 + 2 * call).expect("at most 10,000 calls");
    let [a, b] = [1, 2].map(|n| SocketAddr::from(([10, n, 0, 3], port)));
    if call < SLOTS { [a, PROBE.parse().expect("an address")] } else { [a, b] }
}

/// The frames of all ticks. `calls` has the endpoints of each call, and the addresses that they send to.
fn prepare(
    backend: RelayKind,
    suite: Suite,
    calls: &[([SocketAddr; 2], [SocketAddr; 2])],
    ticks: usize,
) -> Vec<[Vec<Vec<u8>>; 2]> {
    let encrypts = !matches!(backend, RelayKind::Discard | RelayKind::Forward);
    let mut senders: Vec<Sender> = calls.iter().map(|_| Sender::new(&key(suite))).collect();
    let mut frames = |tick: usize, side: usize| {
        let device = if backend == RelayKind::Discard { 9 } else { [1, 2][side] };
        let due = calls.iter().zip(&mut senders).enumerate().skip(tick % SLOTS).step_by(SLOTS);
        let frames = due.map(|(call, ((from, to), sender))| {
            let mut packet = packet(2 * call + side, tick);
            let len = match encrypts && side == 0 {
                true => sender.protect_rtp(&mut packet, LENGTH).expect("encrypts"),
                false => LENGTH,
            };
            frame([2, 0, 0, 0, device, 1], from[side], to[side], &packet[..len])
        });
        frames.collect()
    };
    (0..ticks).map(|tick| [frames(tick, 0), frames(tick, 1)]).collect()
}

/// An RTP packet whose payload begins with its tick, and room for a tag.
fn packet(source: usize, tick: usize) -> [u8; LENGTH + GROWTH_MAX] {
    let [source, nth, tick] = [source, tick / SLOTS, tick].map(|n| u32::try_from(n).expect("few"));
    let words = [0x8008_0000 | nth & 0xffff, nth * 160, source + 1, tick].map(u32::to_be_bytes);
    let mut packet = [FILL; LENGTH + GROWTH_MAX];
    packet[..16].copy_from_slice(words.as_flattened());
    packet
}

impl Load {
    fn new(net: &Net, ticks: Vec<[Vec<Vec<u8>>; 2]>) -> Load {
        let probe = net.b.udp(PROBE);
        setsockopt(&probe, sockopt::ReceiveTimestampns, &true).expect("takes it");
        let wires = [&net.a, &net.b].map(|ns| Wire::open(ns, "eth0"));
        Load { wires, ticks, probe, sent_at: Vec::new(), delays_us: Vec::new() }
    }

    fn talk(&mut self, ticks: Range<usize>) {
        let mut due = Instant::now();
        for tick in ticks {
            let [from_a, from_b] = &self.ticks[tick];
            // The probe is the first frame from side A. Its place among the others varies.
            let (before, after) = from_b.split_at(from_b.len() * (tick % SLOTS) / SLOTS);
            self.wires[1].send(before);
            self.sent_at.push(SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970"));
            self.wires[0].send(from_a);
            self.wires[1].send(after);
            while self.receive().is_some() {}
            due += Duration::from_millis(1);
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
        }
        // Packets that are under way belong to these ticks.
        std::thread::sleep(Duration::from_millis(10));
        while self.receive().is_some() {}
    }

    /// Takes a waiting probe, checks that it was decrypted, and notes its delay.
    fn receive(&mut self) -> Option<()> {
        let (mut data, mut control) = ([0; 2_048], nix::cmsg_space!(TimeSpec));
        let mut buffers = [IoSliceMut::new(&mut data)];
        let (socket, flags) = (self.probe.as_raw_fd(), MsgFlags::MSG_DONTWAIT);
        let message = recvmsg::<()>(socket, &mut buffers, Some(&mut control), flags).ok()?;
        let Some(ControlMessageOwned::ScmTimestampns(at)) = message.cmsgs().ok()?.next() else {
            return None;
        };
        assert_eq!(message.bytes, LENGTH);
        assert_eq!(data[16..LENGTH], [FILL; LENGTH - 16]);
        let tick = u32::from_be_bytes(*data[12..].first_chunk()?) as usize;
        let delay = Duration::from(at).saturating_sub(self.sent_at[tick]);
        self.delays_us.push(delay.as_secs_f64() * 1e6);
        Some(())
    }
}

/// Number of packets that the devices of both sides have received.
fn arrived(net: &Net) -> u64 {
    let received = |ns: &Ns| -> Option<u64> {
        let table = ns.run(|| std::fs::read_to_string("/proc/thread-self/net/dev")).ok()?;
        let line = table.lines().find_map(|line| line.trim().strip_prefix("eth0:"))?;
        line.split_whitespace().nth(1)?.parse().ok()
    };
    [&net.a, &net.b].into_iter().map(|ns| received(ns).expect("eth0 has counters")).sum()
}

/// The mean CPU time of encrypting and of decrypting a packet, with the keys of `calls` in turn.
pub(crate) fn cipher_ns(suite: Suite, calls: usize) -> f64 {
    let key = key(suite);
    let mut ends: Vec<_> =
        (0..calls).map(|_| (Sender::new(&key), Receiver::new(&key, 0))).collect();
    let round = |nth: usize| {
        let began = clock::thread();
        for (sender, receiver) in &mut ends {
            let mut packet = packet(0, nth * SLOTS);
            let len = sender.protect_rtp(&mut packet, LENGTH).expect("encrypts");
            receiver.unprotect_rtp(&mut packet[..len]).expect("decrypts");
        }
        (clock::thread() - began).as_nanos() as f64 / (2 * calls) as f64
    };
    clock::median((0..50).map(round).collect())
}
