//! The audio of a phone in one call, and its SDP. Each packet carries the number of its call.

use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use media_crypto::sdes::Crypto;
use media_crypto::srtp::{Receiver, Sender};
use rand::RngExt as _;
use rand::rngs::StdRng;
use sbc_kit::message::media_of;
use sbc_tests::net::socket_in;

use crate::message::sdp_line;

const PTIME: Duration = Duration::from_millis(20);
const SUITE: &str = "AES_CM_128_HMAC_SHA1_80";
const HEADER: usize = 12;
const PACKET: usize = HEADER + 160;

pub(crate) struct Audio {
    socket: UdpSocket,
    number: String,
    ssrc: u32,
    seq: u16,
    next_packet: Instant,
    srtp: Option<Srtp>,
    version: u64,
    /// The last SDP of the SBC, and its `o=` version.
    theirs: Option<(u64, String)>,
    /// Whether this phone has put the call on hold.
    pub(crate) holds: bool,
    /// Whether the other side is the echo bot.
    pub(crate) hears_echo: bool,
    pub(crate) heard_at: Option<Instant>,
}

struct Srtp {
    ours: Crypto,
    sender: Sender,
    /// The SBC's `a=crypto`, and the receiver for it.
    theirs: Option<(String, Receiver)>,
}

impl Audio {
    pub(crate) fn new(
        ns: &str,
        host: &str,
        number: &str,
        encrypts: bool,
        dice: &mut StdRng,
    ) -> Audio {
        let socket = socket_in(ns, &format!("{host}:0"));
        socket.set_nonblocking(true).expect("non-blocking");
        let srtp = encrypts.then(|| {
            // 40 hexadecimal digits are 30 bytes in base64.
            let key = format!("{:032x}{:08x}", dice.random::<u128>(), dice.random::<u32>());
            let ours = Crypto::parse(&format!("1 {SUITE} inline:{key}")).expect("a key");
            Srtp { sender: Sender::new(&ours.key), ours, theirs: None }
        });
        Audio {
            socket,
            number: number.to_owned(),
            ssrc: dice.random(),
            seq: 0,
            next_packet: Instant::now(),
            srtp,
            version: 0,
            theirs: None,
            holds: false,
            hears_echo: false,
            heard_at: None,
        }
    }

    /// Whether the SBC's last SDP puts this phone on hold.
    pub(crate) fn is_held(&self) -> bool {
        self.theirs
            .as_ref()
            .is_some_and(|(_, sdp)| sdp.contains("a=sendonly") || sdp.contains("a=inactive"))
    }

    /// The next offer, or with `is_answer` the answer to the SDP that was taken last.
    pub(crate) fn sdp(&mut self, is_answer: bool) -> String {
        self.version += 1;
        let local = self.socket.local_addr().expect("bound");
        let (ip, port, version) = (local.ip(), local.port(), self.version);
        let direction = match (self.holds, is_answer && self.is_held()) {
            (false, false) => "sendrecv",
            (false, true) => "recvonly",
            (true, false) => "sendonly",
            (true, true) => "inactive",
        };
        let (profile, crypto) = match &self.srtp {
            Some(srtp) => ("SAVP", format!("a=crypto:{}\r\n", *srtp.ours.expose())),
            None => ("AVP", String::new()),
        };
        format!(
            "v=0\r\no=- 1 {version} IN IP4 {ip}\r\ns=-\r\nc=IN IP4 {ip}\r\nt=0 0\r\n\
             m=audio {port} RTP/{profile} 8\r\n{crypto}a={direction}\r\n"
        )
    }

    /// Prepares for another dialog, whose SDP has versions of its own.
    pub(crate) fn forget_sdp(&mut self) {
        self.theirs = None;
    }

    /// Takes an SDP of the SBC. The error is a broken promise.
    pub(crate) fn take_sdp(&mut self, sdp: &str) -> Result<(), String> {
        let origin = sdp_line(sdp, "o=").and_then(|origin| origin.split(' ').nth(2)?.parse().ok());
        let version: u64 = origin.ok_or("sdp: no version")?;
        let before = self.theirs.replace((version, sdp.to_owned()));
        if let Some(srtp) = &mut self.srtp {
            let mut values = sdp.lines().filter_map(|line| line.strip_prefix("a=crypto:"));
            let value = values.find(|value| value.contains(SUITE)).ok_or("sdp: no SRTP key")?;
            if srtp.theirs.as_ref().is_none_or(|(known, _)| known != value) {
                let crypto = Crypto::parse(value).map_err(|error| format!("sdp: {error}"))?;
                srtp.ours.tag = crypto.tag;
                srtp.theirs = Some((value.to_owned(), Receiver::new(&crypto.key, crypto.mki_len)));
            }
        }
        // RFC 3264 §8: a version never goes back, and stands for one SDP.
        match before {
            Some((known, text)) if version < known || (version == known && text != sdp) => {
                Err(format!("sdp: another SDP with version {version} after {known}"))
            }
            _ => Ok(()),
        }
    }

    /// Sends the packet that is due, and reads those that have come. The error is a broken promise.
    pub(crate) fn poll(&mut self, now: Instant) -> Result<(), String> {
        if let Some((_, sdp)) = &self.theirs
            && now >= self.next_packet
        {
            self.next_packet = (self.next_packet + PTIME).max(now);
            self.send(media_of(sdp));
        }
        let mut packet = [0; 2_048];
        while let Ok(mut length) = self.socket.recv(&mut packet) {
            if let Some(Srtp { theirs: Some((_, receiver)), .. }) = &mut self.srtp {
                // A packet that fails here is not heard, which shows as silence.
                length = receiver.unprotect_rtp(&mut packet[..length]).unwrap_or(0);
            }
            // The gateway to bots adds silence, and its transcoder fades the audio in after a loss.
            let has_number = packet[HEADER..][..self.number.len()].iter().all(u8::is_ascii_digit);
            if length != PACKET || (self.hears_echo && !has_number) {
                continue;
            }
            if !packet[HEADER..].starts_with(self.number.as_bytes()) {
                return Err("crosstalk: audio of another call".to_owned());
            }
            self.heard_at = Some(now);
        }
        Ok(())
    }

    fn send(&mut self, to: SocketAddr) {
        self.seq += 1;
        let timestamp = u32::from(self.seq) * 160;
        let (seq, ssrc) = (self.seq.to_be_bytes(), self.ssrc.to_be_bytes());
        let mut packet =
            [&[0x80, 8][..], &seq, &timestamp.to_be_bytes(), &ssrc, self.number.as_bytes()]
                .concat();
        packet.resize(PACKET + media_crypto::srtp::GROWTH_MAX, 0xd5);
        let length = match &mut self.srtp {
            Some(srtp) => srtp.sender.protect_rtp(&mut packet, PACKET).expect("SRTP"),
            None => PACKET,
        };
        // No node may have the address at the moment.
        drop(self.socket.send_to(&packet[..length], to));
    }
}
