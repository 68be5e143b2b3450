//! The load generator: each endpoint sends 50 packets per second and counts those that arrive.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use media_crypto::MasterKey;
use media_crypto::srtp::{GROWTH_MAX, Sender};

use crate::Relay;

/// The relay's addresses for the endpoints of a call.
pub(crate) struct Call {
    pub(crate) to_a: SocketAddr,
    pub(crate) to_b: SocketAddr,
    /// Encrypts the packets of endpoint A.
    pub(crate) key: Option<MasterKey>,
}

/// Number of sockets on each side. Calls share them; the relay's ports identify the call.
const SOCKETS: usize = 32;

/// The packets of all calls are spread over 20 slots of one millisecond.
const SLOTS: usize = 20;
const SLOT: Duration = Duration::from_millis(1);
const HEADER: usize = 12;
const LENGTH: usize = 172;
/// Length of a packet with its authentication tag.
const SEALED: usize = LENGTH + 10;
const WARM_UP: Duration = Duration::from_millis(1200);

/// The result of one run.
pub(crate) struct LoadResult {
    pub(crate) sent: u64,
    pub(crate) received: u64,
    cpu: Duration,
    latencies_us: Vec<u32>,
}

impl LoadResult {
    #[expect(clippy::cast_precision_loss, reason = "a figure to print")]
    pub(crate) fn cpu_per_million(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / self.received.max(1) as f64
    }

    #[expect(clippy::cast_precision_loss, reason = "a figure to print")]
    pub(crate) fn lost_percent(&self) -> f64 {
        100.0 * self.sent.saturating_sub(self.received) as f64 / self.sent.max(1) as f64
    }

    pub(crate) fn latency_us(&self, percent: usize) -> u32 {
        let at = self.latencies_us.len() * percent / 100;
        self.latencies_us.get(at).copied().unwrap_or(0)
    }
}

/// The state of a running load.
pub(crate) struct Load {
    start: Instant,
    sides: [Vec<UdpSocket>; 2],
    calls: Vec<(Call, Option<Sender>)>,
    sequence: u16,
    sent: u64,
    received: u64,
    latencies_us: Vec<u32>,
}

impl Load {
    /// Sets up `count` calls and sends their media for `time`.
    pub(crate) fn run(relay: &mut dyn Relay, count: usize, time: Duration) -> LoadResult {
        let sockets = |host| -> Vec<UdpSocket> {
            (0..SOCKETS)
                .map(|_| {
                    let socket = UdpSocket::bind(SocketAddr::from(([127, 0, 0, host], 0)));
                    let socket = socket.expect("binds");
                    socket.set_nonblocking(true).expect("takes it");
                    socket2::SockRef::from(&socket)
                        .set_recv_buffer_size(4 << 20)
                        .expect("takes it");
                    socket
                })
                .collect()
        };
        let sides = [sockets(21), sockets(22)];
        let addr =
            |sockets: &[UdpSocket], n: usize| sockets[n % SOCKETS].local_addr().expect("is bound");
        let calls = (0..count).map(|n| {
            let call = relay.call(n, addr(&sides[0], n), addr(&sides[1], n));
            let sender = call.key.as_ref().map(Sender::new);
            (call, sender)
        });
        let calls = calls.collect();
        let mut load = Load {
            start: Instant::now(),
            sides,
            calls,
            sequence: 0,
            sent: 0,
            received: 0,
            latencies_us: Vec::new(),
        };
        load.talk(WARM_UP);
        (load.sent, load.received) = (0, 0);
        load.latencies_us.clear();
        let before = relay.cpu();
        load.talk(time);
        let cpu = relay.cpu() - before;
        load.latencies_us.sort_unstable();
        LoadResult {
            sent: load.sent,
            received: load.received,
            cpu,
            latencies_us: load.latencies_us,
        }
    }

    fn talk(&mut self, time: Duration) {
        let begin = Instant::now();
        let mut slot = 0u32;
        while begin.elapsed() < time {
            let due = begin + SLOT * slot;
            if let Some(wait) = due.checked_duration_since(Instant::now()) {
                std::thread::sleep(wait);
            }
            self.send_slot(slot as usize % SLOTS);
            self.receive_all();
            slot += 1;
        }
        let end = Instant::now() + Duration::from_millis(100);
        while Instant::now() < end {
            std::thread::sleep(SLOT);
            self.receive_all();
        }
    }

    fn send_slot(&mut self, slot: usize) {
        if slot == 0 {
            self.sequence = self.sequence.wrapping_add(1);
        }
        let calls = self.calls.iter_mut().enumerate();
        for (index, (call, sender)) in calls.skip(slot).step_by(SLOTS) {
            for (side, to) in [(0, call.to_a), (1, call.to_b)] {
                let mut data = [0; LENGTH + GROWTH_MAX];
                let plain = packet(index, side, self.sequence, self.start.elapsed());
                data[..LENGTH].copy_from_slice(&plain);
                let len = match sender.as_mut().filter(|_| side == 0) {
                    Some(sender) => sender.protect_rtp(&mut data, LENGTH).expect("encrypts"),
                    None => LENGTH,
                };
                if self.sides[side][index % SOCKETS].send_to(&data[..len], to).is_ok() {
                    self.sent += 1;
                }
            }
        }
    }

    fn receive_all(&mut self) {
        let mut buffer = [0u8; 2048];
        for socket in self.sides.iter().flatten() {
            while let Ok(len) = socket.recv(&mut buffer) {
                self.received += u64::from(len == LENGTH || len == SEALED);
                if len != LENGTH {
                    continue;
                }
                let stamp = buffer.get(HEADER..HEADER + 8).and_then(|b| b.try_into().ok());
                let sent_at = Duration::from_nanos(u64::from_be_bytes(stamp.unwrap_or_default()));
                let late = self.start.elapsed().saturating_sub(sent_at);
                self.latencies_us.push(u32::try_from(late.as_micros()).unwrap_or(u32::MAX));
            }
        }
    }
}

/// An RTP packet that contains the time when it was sent.
pub(crate) fn packet(call: usize, side: usize, sequence: u16, at: Duration) -> [u8; LENGTH] {
    let mut data = [0x55; LENGTH];
    let ssrc = u32::try_from(call * 2 + side).expect("few calls");
    data[..2].copy_from_slice(&[0x80, 8]);
    data[2..4].copy_from_slice(&sequence.to_be_bytes());
    data[4..8].copy_from_slice(&(u32::from(sequence) * 160).to_be_bytes());
    data[8..12].copy_from_slice(&ssrc.to_be_bytes());
    let stamp = u64::try_from(at.as_nanos()).expect("short runs");
    data[HEADER..HEADER + 8].copy_from_slice(&stamp.to_be_bytes());
    data
}
