//! The Ethernet frames of ARP and neighbour discovery that announce an address or ask for it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

const ICMPV6: u8 = 58;
pub(super) const ETHERNET_BROADCAST: [u8; 6] = [0xff; 6];
/// The group of all nodes on the link, ff02::1, as an Ethernet address (RFC 2464 §7).
pub(super) const ETHERNET_ALL_NODES: [u8; 6] = [0x33, 0x33, 0, 0, 0, 1];

/// An ARP packet that announces our own address; `operation` is 1 for a
/// request, 2 for a reply (RFC 826).
pub(super) fn arp(mac: [u8; 6], ip: Ipv4Addr, operation: u8) -> Vec<u8> {
    arp_from(mac, ip, ip, operation)
}

/// An ARP request without a sender's address, which changes no neighbour's cache (RFC 5227 §2.1.1).
pub(super) fn arp_probe(mac: [u8; 6], ip: Ipv4Addr) -> Vec<u8> {
    arp_from(mac, Ipv4Addr::UNSPECIFIED, ip, 1)
}

pub(super) fn arp_from(mac: [u8; 6], sender: Ipv4Addr, target: Ipv4Addr, operation: u8) -> Vec<u8> {
    let mut frame = Vec::with_capacity(42);
    frame.extend(ETHERNET_BROADCAST);
    frame.extend(mac);
    frame.extend([0x08, 0x06]);
    frame.extend([0, 1, 0x08, 0, 6, 4, 0, operation]);
    frame.extend(mac);
    frame.extend(sender.octets());
    frame.extend(if operation == 1 { [0; 6] } else { ETHERNET_BROADCAST });
    frame.extend(target.octets());
    frame
}

/// A neighbour advertisement with the override flag and our link-layer address.
pub(super) fn advertisement(mac: [u8; 6], ip: Ipv6Addr) -> Vec<u8> {
    const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
    let mut icmp = vec![136, 0, 0, 0, 0x20, 0, 0, 0];
    icmp.extend(ip.octets());
    icmp.extend([2, 1]);
    icmp.extend(mac);
    multicast(mac, ip, ALL_NODES, icmp)
}

/// A neighbour solicitation without a source address, to the solicited-node group (RFC 4862 §5.4.2).
pub(super) fn solicitation(mac: [u8; 6], ip: Ipv6Addr) -> Vec<u8> {
    solicitation_from(mac, Ipv6Addr::UNSPECIFIED, ip)
}

/// A neighbour solicitation to the solicited-node group (RFC 4861 §4.3).
pub(super) fn solicitation_from(mac: [u8; 6], source: Ipv6Addr, ip: Ipv6Addr) -> Vec<u8> {
    const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);
    let group = Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | (ip.to_bits() & 0xff_ffff));
    let mut icmp = vec![135, 0, 0, 0, 0, 0, 0, 0];
    icmp.extend(ip.octets());
    // The option with our link-layer address is forbidden without a source, and required with one.
    if !source.is_unspecified() {
        icmp.extend([1, 1]);
        icmp.extend(mac);
    }
    multicast(mac, source, group, icmp)
}

/// The machine that an ARP packet or a neighbour advertisement names. A switch that answers from its
/// cache may send the frame from an address of its own.
pub(super) fn claimant(frame: &[u8]) -> Option<[u8; 6]> {
    let at = match (frame.get(12..14)?, frame.get(78..80)) {
        ([0x08, 0x06], _) => 22,
        // The option with the target's link-layer address (RFC 4861 §4.4).
        (_, Some([2, 1])) => 80,
        (_, _) => 6,
    };
    frame.get(at..at + 6)?.try_into().ok()
}

/// The frame of an ICMPv6 message to a group. Fills in the checksum.
fn multicast(mac: [u8; 6], source: Ipv6Addr, group: Ipv6Addr, mut icmp: Vec<u8>) -> Vec<u8> {
    let sum = checksum(source.into(), group.into(), ICMPV6, &icmp);
    icmp[2..4].copy_from_slice(&sum.to_be_bytes());

    let mut frame = Vec::with_capacity(14 + 40 + icmp.len());
    frame.extend([0x33, 0x33]);
    frame.extend(&group.octets()[12..]);
    frame.extend(mac);
    frame.extend([0x86, 0xdd]);
    frame.extend([0x60, 0, 0, 0, 0, u8::try_from(icmp.len()).unwrap_or(u8::MAX), ICMPV6, 255]);
    frame.extend(source.octets());
    frame.extend(group.octets());
    frame.extend(icmp);
    frame
}

/// The checksum of a message and its pseudo-header (RFC 9293 §3.1, RFC 8200 §8.1).
pub(super) fn checksum(source: IpAddr, destination: IpAddr, protocol: u8, message: &[u8]) -> u16 {
    // Leading zeros do not change the sum.
    let octets = |address| match address {
        IpAddr::V4(address) => address.to_ipv6_compatible().octets(),
        IpAddr::V6(address) => address.octets(),
    };
    let length = u16::try_from(message.len()).unwrap_or(u16::MAX);
    let mut sum = u32::from(protocol) + u32::from(length);
    for bytes in [&octets(source)[..], &octets(destination)[..], message] {
        for pair in bytes.chunks(2) {
            let low = pair.get(1).copied().unwrap_or(0);
            sum += u32::from(u16::from_be_bytes([pair[0], low]));
        }
    }
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !u16::try_from(sum).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: [u8; 6] = [2, 0, 0, 0, 0, 7];

    #[test]
    fn gratuitous_arp_as_in_rfc_5227() {
        let request = arp(MAC, Ipv4Addr::new(192, 0, 2, 9), 1);
        assert_eq!(
            request,
            [
                0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2, 0, 0, 0, 0, 7, 8, 6, 0, 1, 8, 0, 6, 4, 0, 1,
                2, 0, 0, 0, 0, 7, 192, 0, 2, 9, 0, 0, 0, 0, 0, 0, 192, 0, 2, 9
            ]
        );
        let reply = arp(MAC, Ipv4Addr::new(192, 0, 2, 9), 2);
        assert_eq!(reply[20..22], [0, 2]);
        assert_eq!(reply[32..38], ETHERNET_BROADCAST);
    }

    #[test]
    fn an_answer_of_a_switch_counts_for_the_machine_that_it_names() {
        const SWITCH: [u8; 6] = [2, 0, 0, 0, 0, 1];
        let mut frames =
            [arp(MAC, Ipv4Addr::LOCALHOST, 2), advertisement(MAC, Ipv6Addr::LOCALHOST)];
        for frame in &mut frames {
            frame[6..12].copy_from_slice(&SWITCH);
            assert_eq!(claimant(frame), Some(MAC));
            for length in 0..frame.len() {
                assert!([None, Some(MAC), Some(SWITCH)].contains(&claimant(&frame[..length])));
            }
        }
        assert_eq!(claimant(&frames[1][..78]), Some(SWITCH), "the option may be left out");
    }

    #[test]
    fn neighbour_advertisement_as_in_rfc_4861_with_a_right_checksum() {
        let ip: Ipv6Addr = "2001:db8::9".parse().expect("address");
        let frame = advertisement(MAC, ip);
        assert_eq!(frame.len(), 14 + 40 + 32);
        assert_eq!(frame[54], 136);
        assert_eq!(frame[58], 0x20, "override, not solicited");
        assert_eq!(frame[frame.len() - 8..], [2, 1, 2, 0, 0, 0, 0, 7]);
        // The checksum over data that includes its own checksum is zero.
        let all: Ipv6Addr = "ff02::1".parse().expect("address");
        assert_eq!(checksum(ip.into(), all.into(), ICMPV6, &frame[54..]), 0);
    }
}
