//! HEP version 3 (EEP) over UDP or TCP: sends each SIP message of a sampled call to a collector
//! such as Homer.
//!
//! ```text
//! "HEP3" length:u16  then chunks: vendor:u16 type:u16 length:u16 (these six bytes included) payload
//! ```
//!
//! The correlation id (chunk 0x0011) is the Call-ID of the other leg, by which Homer shows both
//! legs as one call. DTMF and takeovers go as lines of the call's log.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use sbc_base::supervisor::supervised;
use sbc_contract::call_id::CallId;
use sbc_contract::net::Transport;
use sbc_contract::sip::Message;
use sbc_contract::{Direction, Trace, TraceSide};
use serde::Deserialize;
use tokio::sync::mpsc;

use super::hep_legs::Legs;
use super::tap::{Share, TapStats, unspecified};
use super::trace::Note;
use super::{hep_datagram, hep_stream};

/// The transport of HEP packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HepTransport {
    #[default]
    Udp,
    Tcp,
}

/// `[hep]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HepConfig {
    /// `HOST:PORT`.
    pub collector: String,
    pub transport: HepTransport,
    pub share: Share,
    pub capture_id: u32,
    pub key_file: Option<PathBuf>,
}

/// Longest packet: neither a datagram nor the packet's length field allows much more.
const PACKET_BYTES_MAX: usize = 65_000;
const SIP: u8 = 1;
/// The protocol type of a line of a log.
const LOG: u8 = 100;

/// The sender to a collector.
pub struct Hep {
    sink: Sink,
    share: Share,
    capture_id: u32,
    key: Option<String>,
    node: String,
    legs: Legs,
    stats: Arc<TapStats>,
}

enum Sink {
    Datagrams(Arc<hep_datagram::SharedSocket>),
    /// The queue of the task that holds the connection.
    Stream(mpsc::Sender<Vec<u8>>),
}

impl Hep {
    /// Must be called inside a tokio runtime. The collector need not be there yet.
    ///
    /// # Errors
    /// If the key file cannot be read.
    pub fn open(node: &str, config: &HepConfig, stats: Arc<TapStats>) -> anyhow::Result<Hep> {
        let sink = match config.transport {
            HepTransport::Udp => Sink::Datagrams(hep_datagram::open(&config.collector)),
            HepTransport::Tcp => {
                let (sender, packets) = mpsc::channel(hep_stream::QUEUE);
                let collector = config.collector.clone();
                tokio::spawn(supervised(
                    "HEP",
                    hep_stream::run(collector, packets, Arc::clone(&stats)),
                ));
                Sink::Stream(sender)
            }
        };
        let key = config.key_file.as_deref().map(super::tap::secret).transpose();
        Ok(Hep {
            sink,
            share: config.share,
            capture_id: config.capture_id,
            key: key.context("hep.key-file")?,
            node: node.to_owned(),
            legs: Legs::default(),
            stats,
        })
    }

    /// Sends one message without waiting; `message` is `None` if it cannot be parsed. A packet that
    /// the socket or queue refuses is counted and lost.
    pub fn send(&mut self, at: SystemTime, trace: &Trace, message: Option<&Message>) {
        if !self.share.holds(trace.call) {
            return;
        }
        let own = message.and_then(|message| message.call_id().ok()).unwrap_or_default();
        let other = self.legs.other(trace.call, trace.side, own);
        let packet = encode(at, trace, other, self.capture_id, self.key.as_deref(), &self.node);
        self.offer(packet);
        if let Some((at, note)) = self.legs.take_deferred(trace.call) {
            self.send_note(at, trace.call, note);
        }
    }

    /// Sends a note as a line of the call's log. It needs the Call-ID of a leg, so a takeover is sent
    /// after the first message that this node sees.
    pub fn send_note(&mut self, at: SystemTime, call: CallId, note: Note) {
        if !self.share.holds(call) {
            return;
        }
        let Some(correlation) = self.legs.any(call) else {
            return self.legs.defer(call, at, note);
        };
        let text = match note.side() {
            Some(side) => format!("{} from leg {}", note.text(), TraceSide::from(side).letter()),
            None => format!("{}: {}", note.text(), self.node),
        };
        let nowhere = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0));
        let content = Content {
            source: nowhere,
            destination: nowhere,
            transport: Transport::Udp,
            protocol: LOG,
            payload: text.as_bytes(),
        };
        let key = self.key.as_deref();
        self.offer(encode_content(at, &content, correlation, self.capture_id, key, &self.node));
    }

    fn offer(&self, packet: Option<Vec<u8>>) {
        let taken = packet.is_some_and(|packet| match &self.sink {
            Sink::Datagrams(socket) => {
                socket.load().as_ref().is_some_and(|socket| socket.send(&packet).is_ok())
            }
            Sink::Stream(packets) => packets.try_send(packet).is_ok(),
        });
        match &self.sink {
            _ if !taken => self.stats.hep_errors.fetch_add(1, Ordering::Relaxed),
            Sink::Datagrams(_) => self.stats.hep_sent.fetch_add(1, Ordering::Relaxed),
            // Counted once it is written.
            Sink::Stream(_) => return,
        };
    }
}

/// One packet; `None` when the message does not fit into a datagram.
pub fn encode(
    at: SystemTime,
    trace: &Trace,
    correlation: &str,
    capture_id: u32,
    key: Option<&str>,
    node: &str,
) -> Option<Vec<u8>> {
    let ours = trace.local.unwrap_or_else(|| unspecified(trace.remote));
    let (source, destination) = match trace.direction {
        Direction::Received => (trace.remote, ours),
        Direction::Sent => (ours, trace.remote),
    };
    let transport = trace.transport;
    let payload = &trace.data.redacted();
    let content = Content { source, destination, transport, protocol: SIP, payload };
    encode_content(at, &content, correlation, capture_id, key, node)
}

/// A captured message, or a line of a log.
struct Content<'a> {
    source: SocketAddr,
    destination: SocketAddr,
    transport: Transport,
    protocol: u8,
    payload: &'a [u8],
}

fn encode_content(
    at: SystemTime,
    content: &Content<'_>,
    correlation: &str,
    capture_id: u32,
    key: Option<&str>,
    node: &str,
) -> Option<Vec<u8>> {
    let Content { source, destination, transport, protocol, payload } = *content;
    let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
    let mut out = Chunks(b"HEP3\0\0".to_vec());
    out.chunk(0x0001, &[if source.is_ipv4() { 2 } else { 10 }]);
    out.chunk(0x0002, &[if transport.plain() == Transport::Udp { 17 } else { 6 }]);
    out.address(source, 0x0003, 0x0005, 0x0007);
    out.address(destination, 0x0004, 0x0006, 0x0008);
    let seconds = u32::try_from(since.as_secs()).unwrap_or(u32::MAX);
    out.chunk(0x0009, &seconds.to_be_bytes());
    out.chunk(0x000a, &since.subsec_micros().to_be_bytes());
    out.chunk(0x000b, &[protocol]);
    out.chunk(0x000c, &capture_id.to_be_bytes());
    // Some collectors read only two bytes of chunk 0x000c, so the capture id is sent twice.
    out.chunk(0x003e, &capture_id.to_be_bytes());
    if let Some(key) = key {
        out.chunk(0x000e, key.as_bytes());
    }
    if !correlation.is_empty() {
        out.chunk(0x0011, correlation.as_bytes());
    }
    out.chunk(0x0013, node.as_bytes());
    if out.0.len() + 6 + payload.len() > PACKET_BYTES_MAX {
        return None;
    }
    out.chunk(0x000f, payload);
    out.finish()
}

struct Chunks(Vec<u8>);

impl Chunks {
    fn chunk(&mut self, kind: u16, payload: &[u8]) {
        // `encode` has refused longer payloads before.
        let length = u16::try_from(payload.len() + 6).unwrap_or(u16::MAX);
        self.0.extend([0, 0]);
        self.0.extend(kind.to_be_bytes());
        self.0.extend(length.to_be_bytes());
        self.0.extend(payload);
    }

    fn address(&mut self, address: SocketAddr, v4: u16, v6: u16, port: u16) {
        match address.ip() {
            IpAddr::V4(ip) => self.chunk(v4, &ip.octets()),
            IpAddr::V6(ip) => self.chunk(v6, &ip.octets()),
        }
        self.chunk(port, &address.port().to_be_bytes());
    }

    fn finish(mut self) -> Option<Vec<u8>> {
        let length = u16::try_from(self.0.len()).ok()?;
        self.0.get_mut(4..6)?.copy_from_slice(&length.to_be_bytes());
        Some(self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;

    fn message(direction: Direction) -> Trace {
        Trace {
            call: CallId(0xabc),
            side: TraceSide::A,
            was_held: false,
            direction,
            local: "192.0.2.1:5060".parse().ok(),
            remote: "198.51.100.2:5062".parse().expect("address"),
            transport: Transport::Udp,
            at_ms: 0,
            data: Bytes::from_static(b"BYE").into(),
            rules: Default::default(),
        }
    }

    #[test]
    fn a_packet_is_these_bytes() {
        let at = UNIX_EPOCH + Duration::new(0x0102_0304, 5_000);
        let packet =
            encode(at, &message(Direction::Received), "b@n", 7, Some("k"), "n").expect("fits");
        let mut wanted: Vec<u8> = b"HEP3\0\0".to_vec();
        for (kind, payload) in [
            (1_u8, &[2_u8][..]),
            (2, &[17]),
            (3, &[198, 51, 100, 2]),
            (7, &[0x13, 0xc6]),
            (4, &[192, 0, 2, 1]),
            (8, &[0x13, 0xc4]),
            (9, &[1, 2, 3, 4]),
            (0x0a, &[0, 0, 0, 5]),
            (0x0b, &[1]),
            (0x0c, &[0, 0, 0, 7]),
            (0x3e, &[0, 0, 0, 7]),
            (0x0e, b"k"),
            (0x11, b"b@n"),
            (0x13, b"n"),
            (0x0f, b"BYE"),
        ] {
            wanted.extend([0, 0, 0, kind, 0, u8::try_from(payload.len() + 6).expect("short")]);
            wanted.extend(payload);
        }
        wanted[5] = u8::try_from(wanted.len()).expect("short");
        assert_eq!(packet, wanted);
        let sent = encode(at, &message(Direction::Sent), "", 7, None, "n").expect("fits");
        assert_eq!(&sent[20..30], [0, 0, 0, 3, 0, 10, 192, 0, 2, 1], "ours is the source then");
    }

    /// A packet as Homer's collector (heplify-server 1.60) reads it.
    #[derive(Debug, Default, PartialEq, Eq)]
    struct Collected {
        family: u8,
        protocol: u8,
        source: String,
        destination: String,
        seconds: u32,
        microseconds: u32,
        kind: u8,
        node: u32,
        node_name: String,
        key: String,
        correlation: String,
        payload: String,
    }

    /// Refuses what the collector refuses: a total length or a chunk length that is wrong, and
    /// chunks of a known type with another size. It ignores the vendor and unknown types.
    fn collect(packet: &[u8]) -> Result<Collected, String> {
        let short = |bytes: &[u8]| u16::from_be_bytes([bytes[0], bytes[1]]);
        let long = |bytes: &[u8]| u32::from_be_bytes(bytes.try_into().expect("four bytes"));
        if !packet.starts_with(b"HEP3") || usize::from(short(&packet[4..])) != packet.len() {
            return Err("length of the packet".to_owned());
        }
        let mut all = Collected::default();
        let (mut ips, mut ports) = ([String::new(), String::new()], [0, 0]);
        let mut rest = &packet[6..];
        while !rest.is_empty() {
            let length = rest.get(4..6).map_or(0, |bytes| usize::from(short(bytes)));
            if length < 6 || length > rest.len() {
                return Err("length of a chunk".to_owned());
            }
            let (chunk, behind) = rest.split_at(length);
            rest = behind;
            let (kind, body) = (short(&chunk[2..]), &chunk[6..]);
            let size = match kind {
                1 | 2 | 11 => 1,
                7 | 8 | 18 => 2,
                3 | 4 | 9 | 10 | 12 => 4,
                5 | 6 => 16,
                _ => body.len(),
            };
            if size != body.len() {
                return Err(format!("size of chunk {kind}"));
            }
            let text = || String::from_utf8_lossy(body).into_owned();
            match kind {
                1 => all.family = body[0],
                2 => all.protocol = body[0],
                3 | 4 => {
                    let ip: [u8; 4] = body.try_into().expect("its size");
                    ips[usize::from(kind - 3)] = IpAddr::from(ip).to_string();
                }
                5 | 6 => {
                    let ip: [u8; 16] = body.try_into().expect("its size");
                    ips[usize::from(kind - 5)] = IpAddr::from(ip).to_string();
                }
                7 | 8 => ports[usize::from(kind - 7)] = short(body),
                9 => all.seconds = long(body),
                10 => all.microseconds = long(body),
                11 => all.kind = body[0],
                12 => all.node = long(body),
                14 => all.key = text(),
                15 => all.payload = text(),
                17 => all.correlation = text(),
                19 => all.node_name = text(),
                _ => {}
            }
        }
        [all.source, all.destination] = [0, 1].map(|n| format!("{} {}", ips[n], ports[n]));
        Ok(all)
    }

    #[test]
    fn homer_reads_the_sent_packets() {
        let at = UNIX_EPOCH + Duration::new(1_700_000_000, 120_000_000);
        let mut sent = message(Direction::Sent);
        sent.transport = Transport::Tls;
        (sent.local, sent.remote) =
            ("[2001:db8::1]:5061".parse().ok(), "[2001:db8::2]:5062".parse().expect("address"));
        let packet = encode(at, &sent, "a@b", 70_000, Some("secret"), "sbc1").expect("fits");
        let collected = Collected {
            family: 10,
            protocol: 6,
            source: "2001:db8::1 5061".to_owned(),
            destination: "2001:db8::2 5062".to_owned(),
            seconds: 1_700_000_000,
            microseconds: 120_000,
            kind: 1,
            node: 70_000,
            node_name: "sbc1".to_owned(),
            key: "secret".to_owned(),
            correlation: "a@b".to_owned(),
            payload: "BYE".to_owned(),
        };
        assert_eq!(collect(&packet), Ok(collected));
        // Without a correlation id, the collector uses the Call-ID of the message.
        let received = encode(at, &message(Direction::Received), "", 1, None, "n").expect("fits");
        let received = collect(&received).expect("readable");
        assert_eq!((received.family, received.protocol, &*received.correlation), (2, 17, ""));
        assert_eq!(received.source, "198.51.100.2 5062");
        assert!(collect(&packet[..packet.len() - 1]).is_err());
    }

    #[test]
    fn a_message_too_large_for_a_packet_is_not_cut() {
        let mut big = message(Direction::Sent);
        big.data = Bytes::from(vec![0; 65_000]).into();
        assert!(encode(UNIX_EPOCH, &big, "", 1, None, "n").is_none());
    }
}
