//! The kernel's representation of a flow: the key that a packet must match, and the action for it.
//!
//! Both kernel relays use these types and their encoding of addresses.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use media_types::Renumbering;

use crate::offload::{LastPacket, Tuple};

/// Length of an address and port quadruple of IPv4 or IPv6, in bytes.
pub(crate) const QUAD4: usize = 12;
pub(crate) const QUAD6: usize = 36;

/// Source address, destination address, source port and destination port, as in the packet (network
/// byte order).
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Quad {
    V4([u8; QUAD4]),
    V6([u8; QUAD6]),
}

/// The quadruple of a received packet.
pub(crate) type Key = Quad;

impl Quad {
    /// `None` for mixed families, port 0, and addresses that no unicast datagram has. An
    /// IPv4-mapped IPv6 address becomes IPv4, as on the wire.
    pub(crate) fn from_tuple(tuple: &Tuple) -> Option<Quad> {
        let usable = |ip: IpAddr| !ip.is_unspecified() && !ip.is_multicast();
        let (src, dst) = (tuple.src.ip().to_canonical(), tuple.dst.ip().to_canonical());
        let (sport, dport) = (tuple.src.port(), tuple.dst.port());
        if !usable(src) || !usable(dst) || sport == 0 || dport == 0 {
            return None;
        }
        match (src, dst) {
            (IpAddr::V4(s), IpAddr::V4(d)) => Some(Quad::v4(s, d, sport, dport)),
            (IpAddr::V6(s), IpAddr::V6(d)) => Some(Quad::v6(s, d, sport, dport)),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => None,
        }
    }

    fn v4(src: Ipv4Addr, dst: Ipv4Addr, sport: u16, dport: u16) -> Quad {
        let mut raw = [0; QUAD4];
        raw[..4].copy_from_slice(&src.octets());
        raw[4..8].copy_from_slice(&dst.octets());
        raw[8..10].copy_from_slice(&sport.to_be_bytes());
        raw[10..].copy_from_slice(&dport.to_be_bytes());
        Quad::V4(raw)
    }

    fn v6(src: Ipv6Addr, dst: Ipv6Addr, sport: u16, dport: u16) -> Quad {
        let mut raw = [0; QUAD6];
        raw[..16].copy_from_slice(&src.octets());
        raw[16..32].copy_from_slice(&dst.octets());
        raw[32..34].copy_from_slice(&sport.to_be_bytes());
        raw[34..].copy_from_slice(&dport.to_be_bytes());
        Quad::V6(raw)
    }

    /// Reads the output of [`Quad::bytes`]. The length determines the family.
    pub(crate) fn from_bytes(raw: &[u8]) -> Option<Quad> {
        match raw.len() {
            QUAD4 => raw.try_into().ok().map(Quad::V4),
            QUAD6 => raw.try_into().ok().map(Quad::V6),
            _ => None,
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        match self {
            Quad::V4(raw) => raw,
            Quad::V6(raw) => raw,
        }
    }

    pub(crate) fn is_v6(&self) -> bool {
        matches!(self, Quad::V6(_))
    }

    fn ends(&self) -> (SocketAddr, SocketAddr) {
        let port = |hi: u8, lo: u8| u16::from_be_bytes([hi, lo]);
        match self {
            Quad::V4(r) => {
                let src = Ipv4Addr::new(r[0], r[1], r[2], r[3]);
                let dst = Ipv4Addr::new(r[4], r[5], r[6], r[7]);
                ((src, port(r[8], r[9])).into(), (dst, port(r[10], r[11])).into())
            }
            Quad::V6(r) => {
                let ip = |at: usize| {
                    let mut octets = [0; 16];
                    octets.copy_from_slice(&r[at..at + 16]);
                    Ipv6Addr::from(octets)
                };
                ((ip(0), port(r[32], r[33])).into(), (ip(16), port(r[34], r[35])).into())
            }
        }
    }
}

impl fmt::Debug for Quad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (src, dst) = self.ends();
        write!(f, "{src} → {dst}")
    }
}

/// The action for a matching packet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Action {
    /// The new addresses and ports, of the same family as the key.
    pub(crate) leaves: Quad,
    /// Index of the egress device; never 0.
    pub(crate) oif: u32,
    /// The next hop: the gateway, or the destination itself.
    pub(crate) via: IpAddr,
    /// The new DSCP (0..=63). ECN is cleared, as in datagrams of our own sockets.
    pub(crate) dscp: u8,
    /// Maximum length of a relayed IP packet. Longer ones go to userspace, which may fragment them.
    pub(crate) mtu: u32,
    /// The packets are RTP with audio. Only eBPF uses this and the next fields.
    pub(crate) is_audio: bool,
    /// See [`crate::offload::Flow::tap`]; 0 for none.
    pub(crate) tap: u32,
    pub(crate) renumbering: Option<Renumbering>,
    /// See [`crate::offload::Flow::leaves_rtcp`].
    pub(crate) leaves_rtcp: bool,
}

/// One flow in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Element {
    pub(crate) key: Key,
    pub(crate) action: Action,
}

/// TTL or hop limit of relayed packets, the same as that of new datagrams.
pub(crate) const TTL: u8 = 64;

/// The kernel's counters of an element. `bytes` includes IP and UDP headers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) packets: u64,
    pub(crate) bytes: u64,
    /// Lost packets. Only eBPF measures loss, DTMF and jitter, and only for audio; otherwise they are 0.
    pub(crate) lost: u64,
    pub(crate) digits: u64,
    pub(crate) jitter_us: u32,
    pub(crate) last: Option<LastPacket>,
}

impl Counters {
    /// The sum with the counters of a later element.
    pub(crate) fn plus(self, other: Counters) -> Counters {
        Counters {
            packets: self.packets.saturating_add(other.packets),
            bytes: self.bytes.saturating_add(other.bytes),
            lost: self.lost.saturating_add(other.lost),
            digits: self.digits.saturating_add(other.digits),
            jitter_us: if other.packets > 0 { other.jitter_us } else { self.jitter_us },
            last: other.last.or(self.last),
        }
    }

    /// UDP payload bytes of an element, which is IPv6 if `v6`.
    pub(crate) fn payload_bytes(self, v6: bool) -> u64 {
        let headers: u64 = if v6 { 48 } else { 28 };
        self.bytes.saturating_sub(self.packets.saturating_mul(headers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tuple(src: &str, dst: &str) -> Tuple {
        Tuple { src: src.parse().expect("address"), dst: dst.parse().expect("address") }
    }

    #[test]
    fn quads_stand_as_on_the_wire() {
        let quad = Quad::from_tuple(&tuple("10.1.2.3:5004", "192.0.2.9:40000")).expect("quad");
        assert_eq!(quad.bytes(), &[10, 1, 2, 3, 192, 0, 2, 9, 0x13, 0x8c, 0x9c, 0x40]);
        assert_eq!(format!("{quad:?}"), "10.1.2.3:5004 → 192.0.2.9:40000");
        assert_eq!(Quad::from_bytes(quad.bytes()), Some(quad));
        let six = Quad::from_tuple(&tuple("[2001:db8::1]:1", "[2001:db8::2]:2")).expect("quad");
        assert_eq!(six.bytes().len(), 36);
        assert_eq!(six.bytes()[32..], [0, 1, 0, 2]);
        assert_eq!(Quad::from_bytes(six.bytes()), Some(six));
    }

    #[test]
    fn unusable_addresses_make_no_quad() {
        for (src, dst) in [
            ("0.0.0.0:1", "192.0.2.1:2"),
            ("192.0.2.1:1", "224.0.0.1:2"),
            ("192.0.2.1:0", "192.0.2.2:2"),
            ("192.0.2.1:1", "[2001:db8::1]:2"),
        ] {
            assert_eq!(Quad::from_tuple(&tuple(src, dst)), None, "{src} {dst}");
        }
        let mapped = Quad::from_tuple(&tuple("[::ffff:192.0.2.1]:1", "192.0.2.2:2"));
        assert!(mapped.is_some_and(|q| !q.is_v6()));
    }

    #[test]
    fn payload_bytes_take_the_headers_off() {
        let counters = Counters { packets: 3, bytes: 3 * 200, ..Counters::default() };
        assert_eq!(counters.payload_bytes(false), 3 * 172);
        assert_eq!(counters.payload_bytes(true), 3 * 152);
    }
}
