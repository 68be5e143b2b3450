//! The endpoints: they send encoded audio in real time and count what arrives.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use media_types::AudioCodec;

use crate::netns::Net;
use crate::relays::{Start, format};
use crate::voice::payloads;
use crate::{Service, clock};

/// The packets of all calls are spread over 20 slots of one millisecond.
const SLOTS: u32 = 20;

/// The time for endpoints to be latched and for flows to enter the kernel.
const WARM_UP: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(crate) struct LoadResult {
    /// CPU time for each packet that has arrived.
    pub(crate) us_per_packet: f64,
    pub(crate) lost_percent: f64,
}

/// The endpoints of one side, which share a socket.
struct Endpoints {
    socket: UdpSocket,
    codec: AudioCodec,
    payloads: Vec<Vec<u8>>,
    /// The relay's port for each call.
    ports: Vec<SocketAddr>,
}

#[derive(Default)]
struct Counts {
    sent: u32,
    received: u32,
    sending: Duration,
}

/// Measures one relay. `None` if it does not have the service, or no audio came through.
pub(crate) fn run(
    net: &Net,
    start: Start,
    service: Service,
    calls: usize,
    time: Duration,
) -> Option<LoadResult> {
    let mut relay = start(net, service)?;
    let [a, b] = service.codecs();
    let mut sides =
        [(net.a.udp("10.1.0.2:0"), a), (net.b.udp("10.2.0.2:0"), b)].map(Endpoints::new);
    let addresses = sides.each_ref().map(|side| side.socket.local_addr().expect("is bound"));
    for ports in net.sbc.run(|| (0..calls).map(|n| relay.call(n, addresses)).collect::<Vec<_>>()) {
        sides.iter_mut().zip(ports?).for_each(|(side, port)| side.ports.push(port));
    }
    let began = Instant::now();
    let mut slot = 0;
    talk(&sides, began, &mut slot, WARM_UP);
    let before = relay.cpu();
    let counts = talk(&sides, began, &mut slot, WARM_UP + time);
    let mut cpu = relay.cpu() - before;
    if service == Service::RecordInKernel {
        cpu += counts.sending;
    }
    (counts.received > 0).then(|| LoadResult {
        us_per_packet: cpu.as_secs_f64() * 1e6 / f64::from(counts.received),
        lost_percent: (100.0 - 100.0 * f64::from(counts.received) / f64::from(counts.sent))
            .max(0.0),
    })
}

/// Sends and receives until `end` after the beginning.
fn talk(sides: &[Endpoints; 2], began: Instant, slot: &mut u32, end: Duration) -> Counts {
    let mut counts = Counts::default();
    while Duration::from_millis((*slot).into()) < end {
        let due = began + Duration::from_millis((*slot).into());
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let before = clock::thread();
        counts.sent += sides.iter().map(|side| side.send(*slot)).sum::<u32>();
        counts.sending += clock::thread() - before;
        counts.received += sides.iter().map(Endpoints::receive).sum::<u32>();
        *slot += 1;
    }
    counts
}

impl Endpoints {
    fn new((socket, codec): (UdpSocket, AudioCodec)) -> Endpoints {
        socket.set_nonblocking(true).expect("takes it");
        socket2::SockRef::from(&socket).set_recv_buffer_size(4 << 20).expect("takes it");
        Endpoints { socket, codec, payloads: payloads(codec), ports: Vec::new() }
    }

    /// Sends the packets of a slot, and returns their number.
    fn send(&self, slot: u32) -> u32 {
        let nth = slot / SLOTS;
        let mut sent = 0;
        for (call, port) in (0u32..).zip(&self.ports).filter(|(n, _)| n % SLOTS == slot % SLOTS) {
            let mut packet = vec![0x80, format(self.codec).payload_type];
            packet.extend(&nth.to_be_bytes()[2..]);
            packet.extend((nth * (self.codec.clock_hz() / 50)).to_be_bytes());
            packet.extend((call << 16 | u32::from(port.port())).to_be_bytes());
            packet.extend(&self.payloads[(nth + call) as usize % self.payloads.len()]);
            sent += u32::from(self.socket.send_to(&packet, port).is_ok());
        }
        sent
    }

    /// Returns the number of waiting packets that have the codec of this side.
    fn receive(&self) -> u32 {
        let (mut buffer, mut received) = ([0; 2_048], 0);
        while self.socket.recv(&mut buffer).is_ok() {
            received += u32::from(buffer[1] & 0x7f == format(self.codec).payload_type);
        }
        received
    }
}
