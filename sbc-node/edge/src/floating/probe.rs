//! Finds another machine that has an address: by ARP probes (RFC 5227 §2.1) for IPv4, and by duplicate
//! address detection (RFC 4862 §5.4) for IPv6.

use std::fmt;
use std::io::{self, Read as _};
use std::net::IpAddr;

use socket2::{SockFilter, Socket, Type};

use super::announce::hardware_address;
use super::packet_socket::{self, JUMP_IF_EQUAL, LOAD_BYTE, LOAD_WORD, READS_MAX, RETURN};
use super::{Placed, device_index, frames};

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const ICMPV6: u32 = 58;
const ADVERTISEMENT: u32 = 136;

/// An Ethernet address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mac(pub [u8; 6]);

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.map(|byte| format!("{byte:02x}")).join(":"))
    }
}

/// Asks for one address on one device. Dropping it blocks for tens of milliseconds.
#[derive(Debug)]
pub struct Probe {
    socket: Socket,
    question: Vec<u8>,
    /// A former process may have left the address here, and Linux answers for it on every device.
    own: Vec<Mac>,
}

impl Probe {
    /// Returns `None` for a device without an Ethernet address, which has no neighbours to ask.
    ///
    /// # Errors
    /// If the device is missing, or the process lacks `CAP_NET_RAW`.
    pub fn open(placed: &Placed) -> io::Result<Option<Probe>> {
        let index = device_index(&placed.device).map_err(io::Error::other)?;
        let Some(mac) = hardware_address(&placed.device)? else { return Ok(None) };
        let (protocol, question) = match placed.address {
            IpAddr::V4(ip) => (ARP, frames::arp_probe(mac, ip)),
            IpAddr::V6(ip) => (IPV6, frames::solicitation(mac, ip)),
        };
        let socket = packet_socket::open(index, Type::RAW, protocol, &filter(placed.address))?;
        let links = nix::ifaddrs::getifaddrs()?;
        let own = links.filter_map(|entry| entry.address?.as_link_addr()?.addr()).map(Mac);
        Ok(Some(Probe { socket, question, own: own.collect() }))
    }

    /// Sends a probe, and returns a machine that has claimed the address since the last call. It does
    /// not block.
    pub fn ask(&self) -> Option<Mac> {
        let senders = std::iter::from_fn(|| self.next_sender()).take(READS_MAX);
        let other = senders.filter(|sender| !self.own.contains(sender)).last();
        // A device that is down sends nothing, and no machine is within its reach.
        let _ = self.socket.send(&self.question);
        other
    }

    fn next_sender(&self) -> Option<Mac> {
        let mut head = [0; 12];
        let length = (&self.socket).read(&mut head).ok()?;
        head.get(6..length)?.try_into().ok().map(Mac)
    }
}

/// The socket's program. It accepts ARP packets from the address and advertisements of it.
fn filter(address: IpAddr) -> Vec<SockFilter> {
    // Offsets count from the Ethernet header.
    let (mut conditions, address_at, octets) = match address {
        IpAddr::V4(ip) => (Vec::new(), 28_u32, ip.octets().to_vec()),
        IpAddr::V6(ip) => {
            let kind = vec![(LOAD_BYTE, 20, ICMPV6), (LOAD_BYTE, 54, ADVERTISEMENT)];
            (kind, 62, ip.octets().to_vec())
        }
    };
    for (at, word) in (address_at..).step_by(4).zip(octets.as_chunks::<4>().0) {
        conditions.push((LOAD_WORD, at, u32::from_be_bytes(*word)));
    }
    let mut program = Vec::new();
    for (load, at, value) in conditions {
        program.extend([
            SockFilter::new(load, 0, 0, at),
            SockFilter::new(JUMP_IF_EQUAL, 1, 0, value),
            SockFilter::new(RETURN, 0, 0, 0),
        ]);
    }
    program.push(SockFilter::new(RETURN, 0, 0, u32::MAX));
    program
}
