//! The audio of all calls, in real time.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use data_encoding::BASE64;
use media_crypto::srtp::{GROWTH_MAX, Sender};
use media_crypto::{MasterKey, Suite};
use media_dsp::Header;
use media_types::AudioCodec;

use crate::Row;
use crate::peers::{Peers, Wave, audio};
use crate::voice::payloads;

/// The packets of all calls are spread over 20 slots of one millisecond.
const SLOTS: usize = 20;
const SUITE: Suite = Suite::AesCm128HmacSha1_80;

fn key() -> MasterKey {
    MasterKey::generate(SUITE, |bytes| bytes.fill(2))
}

fn payload_type(codec: AudioCodec) -> u8 {
    codec.static_payload_type().unwrap_or(111)
}

/// The callers' media description.
pub(crate) fn offer(row: &Row) -> String {
    let channels = if row.codec == AudioCodec::Opus { "/2" } else { "" };
    let map = format!("{}/{}{channels}", row.codec.name(), row.codec.clock_hz());
    let codecs = [(payload_type(row.codec), &*map)];
    if !row.is_encrypted {
        return audio("RTP/AVP", &codecs);
    }
    let key = BASE64.encode(key().expose());
    format!("{}a=crypto:1 {} inline:{key}\r\n", audio("RTP/SAVP", &codecs), SUITE.name())
}

pub(crate) struct Talk<'a> {
    sides: [Endpoints<'a>; 2],
    began: Instant,
    /// The next slot, counted from the beginning.
    slot: usize,
}

/// The callers or the callees, which share a socket.
struct Endpoints<'a> {
    socket: &'a UdpSocket,
    codec: AudioCodec,
    payloads: Vec<Vec<u8>>,
    /// The node's port for each call, and the call's encryption.
    calls: Vec<(SocketAddr, Option<Sender>)>,
}

impl<'a> Talk<'a> {
    pub(crate) fn new(row: &Row, peers: &'a Peers, wave: &Wave) -> Talk<'a> {
        let sides = [
            Endpoints::new(&peers.caller.rtp, row.codec, row.is_encrypted, &wave.ports[0]),
            Endpoints::new(&peers.callee.rtp, AudioCodec::Pcma, false, &wave.ports[1]),
        ];
        Talk { sides, began: Instant::now(), slot: 0 }
    }

    /// Sends and receives for a time. Returns the share of the packets that have not arrived.
    pub(crate) fn run(&mut self, time: Duration) -> f64 {
        let mut sent = 0;
        let mut received = 0;
        for _ in 0..time.as_millis() {
            let due = self.began + Duration::from_millis(self.slot as u64);
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            for side in &mut self.sides {
                sent += side.send(self.slot);
                received += side.receive();
            }
            self.slot += 1;
        }
        assert!(received > 0, "no audio has come through");
        (1.0 - received as f64 / sent as f64).max(0.0)
    }
}

impl<'a> Endpoints<'a> {
    fn new(
        socket: &'a UdpSocket,
        codec: AudioCodec,
        is_encrypted: bool,
        ports: &[SocketAddr],
    ) -> Endpoints<'a> {
        socket.set_nonblocking(true).expect("takes it");
        let calls = ports.iter().map(|port| (*port, is_encrypted.then(|| Sender::new(&key()))));
        Endpoints { socket, codec, payloads: payloads(codec), calls: calls.collect() }
    }

    /// Sends the packets of a slot, and returns their number.
    fn send(&mut self, slot: usize) -> usize {
        let nth = u16::try_from(slot / SLOTS).expect("a run of less than 20 minutes");
        let mut sent = 0;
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
            self.socket.send_to(&packet, *port).expect("sent");
            sent += 1;
        }
        sent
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
