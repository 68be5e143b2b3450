//! The audio of one party in one call, as RTP or SRTP.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use media_crypto::sdes::Crypto;
use media_crypto::srtp::{GROWTH_MAX, Receiver, Sender};
use sbc_kit::message::media_of;
use sbc_tests::net::socket_in;
use sbc_tests::three::LONG;

const SUITE: &str = "AES_CM_128_HMAC_SHA1_80";
const PACKET_BYTES: usize = 12 + 160;
const PTIME: Duration = Duration::from_millis(20);
/// The packets that each party must hear.
const HEARD_MIN: u32 = 5;

pub(crate) struct Audio {
    socket: UdpSocket,
    to: Option<SocketAddr>,
    ssrc: u32,
    seq: u16,
    heard: u32,
    /// Our key, if the audio is encrypted.
    key: Option<(Crypto, Sender)>,
    receiver: Option<Receiver>,
}

impl Audio {
    pub(crate) fn new(ns: &str, host: &str, is_encrypted: bool) -> Audio {
        let socket = socket_in(ns, &format!("{host}:0"));
        socket.set_read_timeout(Some(PTIME)).expect("a timeout");
        let key = is_encrypted.then(|| {
            let key = data_encoding::BASE64.encode(&rand::random::<[u8; 30]>());
            let crypto = Crypto::parse(&format!("1 {SUITE} inline:{key}")).expect("a key");
            let sender = Sender::new(&crypto.key);
            (crypto, sender)
        });
        Audio { socket, to: None, ssrc: rand::random(), seq: 0, heard: 0, key, receiver: None }
    }

    /// Our offer, or our answer after [`Audio::follow`].
    pub(crate) fn sdp(&self) -> String {
        let local = self.socket.local_addr().expect("a bound socket");
        let (ip, port) = (local.ip(), local.port());
        let media = match &self.key {
            Some((crypto, _)) => format!("RTP/SAVP 8\r\na=crypto:{}", *crypto.expose()),
            None => "RTP/AVP 8".to_owned(),
        };
        format!(
            "v=0\r\no=- 1 1 IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\nm=audio {port} {media}\r\n"
        )
    }

    /// Takes the address and the key from the SBC's SDP.
    pub(crate) fn follow(&mut self, message: &str) {
        self.to = Some(media_of(message));
        let Some((ours, _)) = &mut self.key else { return };
        let mut values = message.lines().filter_map(|line| line.strip_prefix("a=crypto:"));
        let value = values.find(|value| value.contains(SUITE)).expect(message);
        let theirs = Crypto::parse(value).expect(message);
        ours.tag = theirs.tag;
        self.receiver = Some(Receiver::new(&theirs.key, theirs.mki_len));
    }

    /// Exchanges packets until both parties have heard each other.
    pub(crate) fn talk_with(&mut self, other: &mut Audio) {
        let began = Instant::now();
        while self.heard.min(other.heard) < HEARD_MIN {
            assert!(began.elapsed() < LONG, "{} and {} packets heard", self.heard, other.heard);
            self.send();
            other.send();
            self.receive();
            other.receive();
        }
    }

    fn send(&mut self) {
        self.seq += 1;
        let mut packet = vec![0x80, 8];
        packet.extend(self.seq.to_be_bytes());
        packet.extend((u32::from(self.seq) * 160).to_be_bytes());
        packet.extend(self.ssrc.to_be_bytes());
        packet.resize(PACKET_BYTES + GROWTH_MAX, 0xd5);
        let length = match &mut self.key {
            Some((_, sender)) => sender.protect_rtp(&mut packet, PACKET_BYTES).expect("SRTP"),
            None => PACKET_BYTES,
        };
        self.socket.send_to(&packet[..length], self.to.expect("the SBC's SDP")).expect("send");
    }

    fn receive(&mut self) {
        let mut packet = [0; 2_048];
        let Ok(mut length) = self.socket.recv(&mut packet) else { return };
        if let Some(receiver) = &mut self.receiver {
            length = receiver.unprotect_rtp(&mut packet[..length]).unwrap_or(0);
        }
        self.heard += u32::from(length == PACKET_BYTES);
    }
}
