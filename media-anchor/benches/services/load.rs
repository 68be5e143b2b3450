//! The endpoints: they send encoded audio in real time and count what arrives.

use std::f64::consts::TAU;
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use media_dsp::{Encoder, Rate};
use media_types::AudioCodec;

use crate::netns::Net;
use crate::relays::{Relay, format};
use crate::{Service, clock};

/// The packets of all calls are spread over 20 slots of one millisecond.
const SLOTS: u32 = 20;

/// The time for endpoints to be latched and for flows to enter the kernel.
const WARM_UP: Duration = Duration::from_secs(1);

/// The signal repeats after this many packets.
const PACKETS: usize = 100;

#[derive(Clone, Copy)]
pub(crate) struct LoadResult {
    /// CPU time for one second of one call.
    pub(crate) us_per_call_second: f64,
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
    start: fn(&Net, Service) -> Option<Box<dyn Relay>>,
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
        us_per_call_second: cpu.as_secs_f64() * 1e6 * 100.0 / f64::from(counts.received),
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
        let mut encoder = Encoder::new(codec, Rate::Narrow);
        let mut encode = |samples: &[i16]| {
            let mut payload = Vec::new();
            encoder.encode(samples, &mut payload);
            payload
        };
        let payloads = voice().as_chunks::<160>().0.iter().map(|frame| encode(frame)).collect();
        Endpoints { socket, codec, payloads, ports: Vec::new() }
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
            packet.extend(&self.payloads[(nth + call) as usize % PACKETS]);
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

/// A voice without pauses: harmonics of a gliding pitch, in syllables, with a little noise.
#[expect(clippy::cast_possible_truncation, reason = "the amplitude fits")]
fn voice() -> Vec<i16> {
    let (mut phase, mut noise) = (0.0, 1u32);
    let sample = |n: u32| {
        let second = f64::from(n) / 8_000.0;
        phase += TAU * (140.0 + 40.0 * (TAU * second).sin()) / 8_000.0;
        noise = noise.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        let harmonics: f64 = (1..18).map(f64::from).map(|nth| (nth * phase).sin() / nth).sum();
        let syllable = 0.6 + 0.4 * (TAU * 4.0 * second).sin();
        (5_000.0 * syllable * harmonics + f64::from(noise >> 23) - 256.0) as i16
    };
    (0..).take(PACKETS * 160).map(sample).collect()
}
