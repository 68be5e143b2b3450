//! The messages of a call as a capture in the pcap format (draft-ietf-opsawg-pcap).
//!
//! Each message is one UDP datagram between its real addresses and ports, whatever transport carried
//! it. Wireshark and sngrep both decode that form, and need neither keys nor the start of a
//! connection. The Via header names the real transport.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use sbc_proto::admin::v1 as pb;

const MAGIC_MICROSECONDS: u32 = 0xa1b2_c3d4;
pub(crate) const SNAP_BYTES: u32 = 262_144;
pub(crate) const LINKTYPE_ETHERNET: u32 = 1;
const ETHERTYPE_IPV4: u16 = 0x0800;
const ETHERTYPE_IPV6: u16 = 0x86dd;
const PROTOCOL_UDP: u8 = 17;
const HOP_LIMIT: u8 = 64;
const IPV4_HEADER_BYTES: usize = 20;
const UDP_HEADER_BYTES: usize = 8;
/// A longer message fits in no datagram of IPv4, and is cut.
const PAYLOAD_BYTES_MAX: usize = 65_535 - IPV4_HEADER_BYTES - UDP_HEADER_BYTES;
const SIP_PORT: u16 = 5060;

/// The capture of a ladder, with one packet for each message. `None` if the ladder has no message.
pub fn capture(ladder: &[pb::TraceEvent]) -> Option<Vec<u8>> {
    let mut messages = ladder.iter().filter(|event| !event.message.is_empty()).peekable();
    messages.peek()?;
    // Version 2.4 as two 16-bit numbers, and two fields that are no longer used.
    let header = [MAGIC_MICROSECONDS, 4 << 16 | 2, 0, 0, SNAP_BYTES, LINKTYPE_ETHERNET];
    let mut file = header.map(u32::to_le_bytes).concat();
    for event in messages {
        let (frame, _) = frame(ends(event), &event.message, event.message.len());
        let bytes = frame.len() as u64;
        for field in [event.at_ms / 1_000, event.at_ms % 1_000 * 1_000, bytes, bytes] {
            file.extend(u32::try_from(field).unwrap_or(u32::MAX).to_le_bytes());
        }
        file.extend(frame);
    }
    Some(file)
}

/// The source and the destination of a message. An address that is not known is the unspecified one.
pub(crate) fn ends(event: &pb::TraceEvent) -> (SocketAddr, SocketAddr) {
    let parse = |text: &str| {
        let address: SocketAddr = text.parse().ok()?;
        Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
    };
    let remote = parse(&event.remote).unwrap_or((Ipv4Addr::UNSPECIFIED, SIP_PORT).into());
    let unknown: IpAddr = match remote {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    let local = parse(&event.local).unwrap_or((unknown, SIP_PORT).into());
    if event.inbound { (remote, local) } else { (local, remote) }
}

/// The frame of a datagram of `len` bytes that begins with `payload`, and the length of the whole frame.
pub(crate) fn frame(
    (from, to): (SocketAddr, SocketAddr),
    payload: &[u8],
    len: usize,
) -> (Vec<u8>, usize) {
    let len = len.min(PAYLOAD_BYTES_MAX);
    let payload = payload.get(..len).unwrap_or(payload);
    let missing_bytes = len - payload.len();
    let udp_bytes = UDP_HEADER_BYTES + len;
    let (ethertype, mut ip, addresses) = match (from.ip(), to.ip()) {
        (IpAddr::V4(source), IpAddr::V4(destination)) => {
            let addresses = [source.octets(), destination.octets()].concat();
            (ETHERTYPE_IPV4, ipv4_header(&addresses, udp_bytes), addresses)
        }
        (source, destination) => {
            let addresses = [as_ipv6(source).octets(), as_ipv6(destination).octets()].concat();
            (ETHERTYPE_IPV6, ipv6_header(&addresses, udp_bytes), addresses)
        }
    };
    let ports = [from.port().to_be_bytes(), to.port().to_be_bytes()].concat();
    let udp = |sum: u16| [&ports[..], &length(udp_bytes), &sum.to_be_bytes(), payload].concat();
    // RFC 768, RFC 8200 §8.1: the pseudo-headers of both versions have the same sum. 0 would mean
    // that the datagram has no checksum.
    let summed = [&addresses[..], &[0, PROTOCOL_UDP], &length(udp_bytes), &udp(0)].concat();
    ip.extend(match checksum(&summed) {
        0 => udp(u16::MAX),
        sum => udp(sum),
    });
    // No MAC address is known.
    let frame = [&[0; 12][..], &ethertype.to_be_bytes(), &ip].concat();
    let whole_bytes = frame.len() + missing_bytes;
    (frame, whole_bytes)
}

/// RFC 791 §3.1.
fn ipv4_header(addresses: &[u8], payload_bytes: usize) -> Vec<u8> {
    let total = length(IPV4_HEADER_BYTES + payload_bytes);
    let start = [&[0x45, 0][..], &total, &[0; 4], &[HOP_LIMIT, PROTOCOL_UDP]].concat();
    let sum = checksum(&[&start[..], addresses].concat());
    [&start[..], &sum.to_be_bytes(), addresses].concat()
}

/// RFC 8200 §3.
fn ipv6_header(addresses: &[u8], payload_bytes: usize) -> Vec<u8> {
    [&[0x60, 0, 0, 0][..], &length(payload_bytes), &[PROTOCOL_UDP, HOP_LIMIT], addresses].concat()
}

fn as_ipv6(address: IpAddr) -> Ipv6Addr {
    match address {
        IpAddr::V4(address) => address.to_ipv6_mapped(),
        IpAddr::V6(address) => address,
    }
}

fn length(bytes: usize) -> [u8; 2] {
    u16::try_from(bytes).unwrap_or(u16::MAX).to_be_bytes()
}

/// The Internet checksum (RFC 1071).
fn checksum(bytes: &[u8]) -> u16 {
    let mut sum = 0_u16;
    for pair in bytes.chunks(2) {
        let word = u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]);
        let (low, carry) = sum.overflowing_add(word);
        sum = low + u16::from(carry);
    }
    !sum
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    fn event(at_ms: u64, transport: &str, ends: [&str; 2], body_bytes: usize) -> pb::TraceEvent {
        let body = "x".repeat(body_bytes);
        let message = format!(
            "MESSAGE sip:bob@example.net SIP/2.0\r\nVia: SIP/2.0/{transport} a;branch=z9hG4bK1\r\n\
             From: <sip:alice@example.net>;tag=1\r\nTo: <sip:bob@example.net>\r\nCall-ID: {at_ms}\r\n\
             CSeq: 1 MESSAGE\r\nContent-Type: text/plain\r\nContent-Length: {body_bytes}\r\n\r\n{body}"
        );
        let [local, remote] = ends.map(str::to_owned);
        pb::TraceEvent { at_ms, local, remote, message: message.into(), ..Default::default() }
    }

    #[test]
    fn a_ladder_of_notes_has_no_capture() {
        let note = pb::TraceEvent { note: "DTMF".to_owned(), ..Default::default() };
        assert_eq!(capture(&[note]), None);
    }

    #[test]
    fn tshark_decodes_every_transport_family_and_size_as_sip_with_right_checksums() {
        let (v4, v6) = ("192.0.2.1:5060", "[2001:db8::1]:5061");
        let ladder = [
            event(1_001, "UDP", [v4, "192.0.2.2:5070"], 1),
            pb::TraceEvent { inbound: true, ..event(2_000, "TLS", [v6, "[2001:db8::2]:40001"], 2) },
            event(3_000, "WSS", ["192.0.2.1:443", "[::ffff:192.0.2.3]:40002"], 16_000),
            event(4_000, "WS", ["192.0.2.1:80", "192.0.2.3:40003"], 0),
            event(5_000, "TCP", ["", "[2001:db8::2]:5080"], 70_000),
        ];
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), capture(&ladder).unwrap()).unwrap();
        let mut tshark = Command::new("tshark");
        tshark.args("-n -T fields -E separator=| -o udp.check_checksum:TRUE".split(' '));
        tshark.args(["-o", "ip.check_checksum:TRUE", "-Y", "sip && !_ws.malformed", "-r"]);
        tshark.arg(file.path());
        let fields = "frame.time_epoch ip.src ipv6.src udp.srcport udp.dstport sip.Via.transport \
                      sip.Content-Length ip.checksum.status udp.checksum.status";
        tshark.args(fields.split(' ').flat_map(|field| ["-e", field]));
        let Ok(output) = tshark.output() else {
            return sbc_skip::skip("tshark_decodes_every_transport", "tshark is not installed");
        };
        let expected = [
            "1.001000000|192.0.2.1||5060|5070|UDP|1|1|1",
            "2.000000000||2001:db8::2|40001|5061|TLS|2||1",
            "3.000000000|192.0.2.1||443|40002|WSS|16000|1|1",
            "4.000000000|192.0.2.1||80|40003|WS|0|1|1",
            "5.000000000||::|5060|5080|TCP|70000||1",
        ];
        let rows = String::from_utf8_lossy(&output.stdout);
        assert_eq!(rows.lines().collect::<Vec<_>>(), expected, "{output:?}");
    }
}
