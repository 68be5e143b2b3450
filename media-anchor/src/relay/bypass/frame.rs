//! The IP and UDP headers of packets that bypass the network stack: reads and checks those that
//! arrive, and writes those that leave after the model of a frame that the stack has sent.

use std::net::{IpAddr, SocketAddr};

use super::super::batch::{UDP_HEADER, folded, pseudo_sum, sum, write_header};

const ETHERNET_HEADER: usize = 14;
const IPV4_HEADER: usize = 20;
const IPV6_HEADER: usize = 40;
const UDP: u8 = 17;
const DONT_FRAGMENT: u8 = 0x40;

/// The length of the longest headers of a frame.
pub(super) const HEADERS_MAX: usize = ETHERNET_HEADER + IPV6_HEADER + UDP_HEADER;

/// The headers of an IP packet with a whole UDP datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Headers<'p> {
    pub(super) from: SocketAddr,
    pub(super) to: SocketAddr,
    ip: &'p [u8],
    pub(super) udp: &'p [u8; UDP_HEADER],
}

impl<'p> Headers<'p> {
    /// `None` for other protocols, fragments, options, and lengths that do not fit each other.
    pub(super) fn read(packet: &'p [u8]) -> Option<Headers<'p>> {
        let (ip, source, destination, room) = match packet.first()? {
            0x45 => {
                let ip = packet.first_chunk::<IPV4_HEADER>()?;
                if ip[9] != UDP || [ip[6] & 0x3f, ip[7]] != [0, 0] {
                    return None;
                }
                let address = |at: usize| ip[at..].first_chunk::<4>().copied().map(IpAddr::from);
                let room = number(ip[2], ip[3]).checked_sub(IPV4_HEADER)?;
                (&ip[..], address(12)?, address(16)?, room)
            }
            0x60..=0x6f => {
                let ip = packet.first_chunk::<IPV6_HEADER>().filter(|ip| ip[6] == UDP)?;
                let address = |at: usize| ip[at..].first_chunk::<16>().copied().map(IpAddr::from);
                (&ip[..], address(8)?, address(24)?, number(ip[4], ip[5]))
            }
            _ => return None,
        };
        let udp = packet.get(ip.len()..)?.first_chunk::<UDP_HEADER>()?;
        let from = SocketAddr::new(source, u16::from_be_bytes([udp[0], udp[1]]));
        let to = SocketAddr::new(destination, u16::from_be_bytes([udp[2], udp[3]]));
        let headers = Headers { from, to, ip, udp };
        (UDP_HEADER..=room).contains(&headers.udp_len()).then_some(headers)
    }

    /// The headers of the packet in an Ethernet frame.
    pub(super) fn in_frame(frame: &'p [u8]) -> Option<Headers<'p>> {
        let (ethernet, packet) = frame.split_first_chunk::<ETHERNET_HEADER>()?;
        let headers = Headers::read(packet)?;
        let kind = if headers.to.is_ipv4() { [0x08, 0x00] } else { [0x86, 0xdd] };
        ethernet.ends_with(&kind).then_some(headers)
    }

    fn udp_len(&self) -> usize {
        number(self.udp[4], self.udp[5])
    }

    /// The payload of the packet that these headers were read from; `None` if it is damaged.
    pub(super) fn payload(&self, packet: &'p [u8]) -> Option<&'p [u8]> {
        if self.to.is_ipv4() && folded(sum(self.ip)) != u16::MAX {
            return None;
        }
        let datagram = packet.get(self.ip.len()..)?.get(..self.udp_len())?;
        let pseudo = pseudo_sum(self.from, self.to, [self.udp[4], self.udp[5]]);
        let is_intact = match u16::from_ne_bytes([self.udp[6], self.udp[7]]) {
            // The checksum is optional only in IPv4 (RFC 768; RFC 8200 §8.1).
            0 => self.to.is_ipv4(),
            // A sender on this host or hypervisor leaves the sum of the pseudo header, for a network
            // card that the packet never meets.
            field => field == folded(pseudo) || folded(pseudo + sum(datagram)) == u16::MAX,
        };
        datagram.get(UDP_HEADER..).filter(|_| is_intact)
    }
}

fn number(high: u8, low: u8) -> usize {
    u16::from_be_bytes([high, low]).into()
}

/// The Ethernet and IP headers that the stack has given a packet.
#[derive(Clone, Copy)]
pub(super) enum Model {
    V4([u8; ETHERNET_HEADER + IPV4_HEADER]),
    V6([u8; ETHERNET_HEADER + IPV6_HEADER]),
}

impl Model {
    /// `None` if routers may fragment the packet: each would need an identification of its own
    /// (RFC 6864 §4.1).
    pub(super) fn of(frame: &[u8]) -> Option<Model> {
        let headers = Headers::in_frame(frame)?;
        if headers.to.is_ipv6() {
            return frame.first_chunk().copied().map(Model::V6);
        }
        let is_atomic = headers.ip.get(6)? & DONT_FRAGMENT != 0;
        frame.first_chunk().copied().filter(|_| is_atomic).map(Model::V4)
    }

    /// The length of all headers of a frame.
    pub(super) fn len(&self) -> usize {
        match self {
            Model::V4(headers) => headers.len() + UDP_HEADER,
            Model::V6(headers) => headers.len() + UDP_HEADER,
        }
    }

    /// The longest payload that fits every path: by Linux's least path MTU, or RFC 8200 §5.
    pub(super) fn safe_payload(&self) -> usize {
        match self {
            Model::V4(_) => 552 - IPV4_HEADER - UDP_HEADER,
            Model::V6(_) => 1_280 - IPV6_HEADER - UDP_HEADER,
        }
    }

    /// Writes the headers into the first [`Model::len`] bytes of a frame. The payload follows them.
    pub(super) fn write(&self, frame: &mut [u8], from: SocketAddr, to: SocketAddr) -> Option<()> {
        let (head, datagram) = frame.split_at_mut_checked(self.len() - UDP_HEADER)?;
        let length = |more| u16::try_from(datagram.len() + more).ok().map(u16::to_be_bytes);
        match *self {
            Model::V4(mut headers) => {
                let ip = &mut headers[ETHERNET_HEADER..];
                ip[2..4].copy_from_slice(&length(IPV4_HEADER)?);
                ip[10..12].fill(0);
                let checksum = !folded(sum(ip));
                ip[10..12].copy_from_slice(&checksum.to_ne_bytes());
                head.copy_from_slice(&headers);
            }
            Model::V6(mut headers) => {
                headers[ETHERNET_HEADER..][4..6].copy_from_slice(&length(0)?);
                head.copy_from_slice(&headers);
            }
        }
        write_header(datagram, from, to);
        Some(())
    }
}

/// Entry point for fuzzing: a payload lies within its IP packet, and is read again after it was written
/// with its own frame as the model.
///
/// # Panics
/// If a property does not hold.
pub fn fuzz_frame(frame: &[u8]) {
    let Some(headers) = Headers::in_frame(frame) else { return };
    let packet = &frame[ETHERNET_HEADER..];
    let Some(payload) = headers.payload(packet) else { return };
    let ip_len = match headers.to.is_ipv4() {
        true => number(packet[2], packet[3]),
        false => number(packet[4], packet[5]) + IPV6_HEADER,
    };
    assert!(headers.ip.len() + UDP_HEADER + payload.len() <= ip_len);
    let Some(model) = Model::of(frame) else { return };
    let mut written = [&vec![0; model.len()], payload].concat();
    assert!(model.write(&mut written, headers.from, headers.to).is_some());
    let packet = &written[ETHERNET_HEADER..];
    assert_eq!(Headers::read(packet).and_then(|read| read.payload(packet)), Some(payload));
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A frame from port 1 to port 2, after a model with an empty datagram.
    fn frame(is_ipv6: bool, payload: &[u8]) -> Vec<u8> {
        let mut model = vec![2; 12];
        match is_ipv6 {
            true => model.extend([0x86, 0xdd, 0x60, 0, 0, 0, 0, 8, UDP, 64].iter().chain(&[9; 32])),
            false => {
                model.extend([8, 0, 0x45, 0xb8, 0, 28, 0, 0, DONT_FRAGMENT, 0, 64, UDP, 0, 0]);
                model.extend([192, 0, 2, 1, 192, 0, 2, 2]);
            }
        }
        model.extend([0, 1, 0, 2, 0, 8, 0, 0]);
        let Headers { from, to, .. } = Headers::in_frame(&model).unwrap();
        let mut frame = [&vec![0; model.len()], payload].concat();
        Model::of(&model).unwrap().write(&mut frame, from, to).unwrap();
        frame
    }

    fn payload_of(packet: &[u8]) -> Option<&[u8]> {
        Headers::read(packet)?.payload(packet)
    }

    #[test]
    fn rfc8200_only_ipv4_may_lack_a_checksum_and_both_may_have_an_unfinished_one() {
        for is_ipv6 in [false, true] {
            let mut packet = frame(is_ipv6, b"audio").split_off(ETHERNET_HEADER);
            let Headers { from, to, .. } = Headers::read(&packet).unwrap();
            let field = packet.len() - 7..packet.len() - 5;
            packet[field.clone()].fill(0);
            assert_eq!(payload_of(&packet).is_some(), !is_ipv6);
            packet[field].copy_from_slice(&folded(pseudo_sum(from, to, [0, 13])).to_ne_bytes());
            assert_eq!(payload_of(&packet), Some(&b"audio"[..]));
        }
    }

    #[test]
    fn rfc6864_a_fragment_or_a_packet_that_may_become_one_is_not_a_model() {
        for flags in [0, 0x20, 0x60] {
            let mut frame = frame(false, b"audio");
            frame[ETHERNET_HEADER + 6] = flags;
            assert!(Model::of(&frame).is_none(), "{flags:#x}");
        }
    }

    proptest! {
        #[test]
        fn a_written_packet_is_read_unless_it_is_cut_or_its_payload_is_damaged(
            is_ipv6: bool,
            payload in prop::collection::vec(any::<u8>(), 1..300),
            at: prop::sample::Index,
        ) {
            let mut packet = frame(is_ipv6, &payload).split_off(ETHERNET_HEADER);
            prop_assert_eq!(payload_of(&packet), Some(&payload[..]));
            prop_assert_eq!(payload_of(&packet[..at.index(packet.len())]), None);
            let Headers { from, to, udp, .. } = Headers::read(&packet).unwrap();
            let unfinished = folded(pseudo_sum(from, to, [udp[4], udp[5]])).to_ne_bytes();
            prop_assume!(!udp.ends_with(&unfinished));
            let damaged = packet.len() - 1 - at.index(payload.len());
            packet[damaged] ^= 1;
            prop_assert_eq!(payload_of(&packet), None);
        }

        #[test]
        fn frames_with_damaged_headers_keep_the_properties(
            is_ipv6: bool,
            damage in prop::collection::vec((0..HEADERS_MAX, any::<u8>()), 0..3),
        ) {
            let mut frame = frame(is_ipv6, &[7; 40]);
            for (at, byte) in damage {
                frame[at] = byte;
            }
            // A frame may be longer than its packet.
            frame.extend([0xee; 400]);
            fuzz_frame(&frame);
        }
    }
}
