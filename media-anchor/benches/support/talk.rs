//! The audio of many calls, sent and counted in real time.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use media_crypto::MasterKey;
use media_crypto::srtp::{GROWTH_MAX, Sender};
use media_dsp::Header;
use media_types::AudioCodec;

use crate::clock;
use crate::voice::payloads;

/// The packets of all calls are spread over 20 slots of one millisecond.
const SLOTS: usize = 20;

pub(crate) fn payload_type(codec: AudioCodec) -> u8 {
    codec.static_payload_type().unwrap_or(111)
}

#[derive(Default)]
pub(crate) struct Counts {
    pub(crate) sent: usize,
    pub(crate) received: usize,
    /// The CPU time of the system calls that send. Over veth, it includes the work of the relay's kernel.
    pub(crate) sending: Duration,
}

impl Counts {
    pub(crate) fn lost_percent(&self) -> f64 {
        (100.0 - 100.0 * self.received as f64 / self.sent as f64).max(0.0)
    }
}

/// Both sides of all calls.
pub(crate) struct Talk<'a> {
    sides: [Endpoints<'a>; 2],
    began: Instant,
    /// The next slot, counted from the beginning.
    slot: usize,
}

impl<'a> Talk<'a> {
    pub(crate) fn new(sides: [Endpoints<'a>; 2]) -> Talk<'a> {
        Talk { sides, began: Instant::now(), slot: 0 }
    }

    /// Waits for the next slot, sends its packets, and reads the packets that have arrived.
    pub(crate) fn step(&mut self, counts: &mut Counts) {
        let due = self.began + Duration::from_millis(self.slot as u64);
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        for side in &mut self.sides {
            let packets = side.packets(self.slot);
            let before = clock::thread();
            for (packet, port) in &packets {
                side.socket.send_to(packet, port).expect("sent");
            }
            counts.sending += clock::thread() - before;
            counts.sent += packets.len();
        }
        counts.received += self.sides.iter().map(Endpoints::receive).sum::<usize>();
        self.slot += 1;
    }
}

/// The endpoints of one side, which share a socket.
pub(crate) struct Endpoints<'a> {
    socket: &'a UdpSocket,
    codec: AudioCodec,
    payloads: Vec<Vec<u8>>,
    /// The relay's port for each call, and the call's encryption.
    calls: Vec<(SocketAddr, Option<Sender>)>,
}

impl<'a> Endpoints<'a> {
    /// With a `key`, the endpoints send SRTP.
    pub(crate) fn new(
        socket: &'a UdpSocket,
        codec: AudioCodec,
        key: Option<&MasterKey>,
        ports: &[SocketAddr],
    ) -> Endpoints<'a> {
        socket.set_nonblocking(true).expect("takes it");
        let calls = ports.iter().map(|port| (*port, key.map(Sender::new)));
        Endpoints { socket, codec, payloads: payloads(codec), calls: calls.collect() }
    }

    /// The packets of a slot, with their destinations.
    fn packets(&mut self, slot: usize) -> Vec<(Vec<u8>, SocketAddr)> {
        let nth = u16::try_from(slot / SLOTS).expect("a run of less than 20 minutes");
        let mut packets = Vec::new();
        let calls = self.calls.iter_mut().enumerate();
        for (call, (port, sender)) in calls.skip(slot % SLOTS).step_by(SLOTS) {
            let header = Header {
                marker: false,
                payload_type: payload_type(self.codec),
                sequence: nth,
                timestamp: u32::from(nth) * (self.codec.clock_hz() / 50),
                ssrc: port.port().into(),
            };
            let payload = &self.payloads[(usize::from(nth) + call) % self.payloads.len()];
            let mut packet = header.packet(payload, GROWTH_MAX);
            if let Some(sender) = sender {
                let plain_len = packet.len();
                packet.resize(plain_len + GROWTH_MAX, 0);
                let len = sender.protect_rtp(&mut packet, plain_len).expect("encrypts");
                packet.truncate(len);
            }
            packets.push((packet, *port));
        }
        packets
    }

    /// Returns the number of waiting packets that have the codec of this side.
    fn receive(&self) -> usize {
        let mut buffer = [0; 2_048];
        let mut received = 0;
        while self.socket.recv(&mut buffer).is_ok() {
            received += usize::from(buffer[1] & 0x7f == payload_type(self.codec));
        }
        received
    }
}
