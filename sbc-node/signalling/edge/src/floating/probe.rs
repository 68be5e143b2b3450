//! Finds another machine that has an address: by ARP probes (RFC 5227 §2.1) for IPv4, and by duplicate
//! address detection (RFC 4862 §5.4) for IPv6.
//!
//! Some routers and clouds answer for every address, and would keep a node from ever taking one. So each
//! probe also asks for a decoy that nobody has, and a machine that claims it is not believed.
//!
//! The holder of an address does not probe for it, but listens for the [`Claims`] of other machines.

use std::fmt;
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use socket2::{SockFilter, Socket, Type};

use super::announce::hardware_address;
use super::packet_socket::{self, JUMP_IF_EQUAL, LOAD_BYTE, LOAD_WORD, READS_MAX, RETURN};
use super::{Placed, device_index, frames};

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
const ICMPV6: u32 = 58;
const ADVERTISEMENT: u32 = 136;
/// The most machines that are remembered as proxies.
const PROXIES_MAX: usize = 16;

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
    address: ProbeRequest,
    decoy: ProbeRequest,
    proxies: Vec<Mac>,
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
        let address = ProbeRequest::open(index, mac, placed.address)?;
        let decoy = ProbeRequest::open(index, mac, decoy_for(placed.address))?;
        Ok(Some(Probe { address, decoy, proxies: Vec::new(), own: own_macs()? }))
    }

    /// Sends a probe, and returns a machine that has claimed the address since the last call. It does
    /// not block.
    pub fn ask(&mut self) -> Option<Mac> {
        // The decoy is sent first and read last, so that a proxy is known by the time of its claim.
        let claimants = self.address.claimants();
        for proxy in self.decoy.claimants() {
            if !self.proxies.contains(&proxy) && self.proxies.len() < PROXIES_MAX {
                self.proxies.push(proxy);
            }
        }
        self.decoy.send();
        self.address.send();
        claimants.into_iter().find(|mac| !self.own.contains(mac) && !self.proxies.contains(mac))
    }
}

/// Receives the ARP packets and neighbour advertisements in which a machine claims an address
/// (RFC 5227 §2.4). Dropping it blocks for tens of milliseconds.
#[derive(Debug)]
pub struct Claims(ProbeRequest);

impl Claims {
    /// Returns `None` for a device without an Ethernet address.
    ///
    /// # Errors
    /// If the device is missing, or the process lacks `CAP_NET_RAW`.
    pub fn open(placed: &Placed) -> io::Result<Option<Claims>> {
        let index = device_index(&placed.device).map_err(io::Error::other)?;
        let Some(mac) = hardware_address(&placed.device)? else { return Ok(None) };
        Ok(Some(Claims(ProbeRequest::open(index, mac, placed.address)?)))
    }

    /// Another machine that has claimed the address since the last call. It does not block.
    pub fn read(&self) -> Option<Mac> {
        let claimants = self.0.claimants();
        if claimants.is_empty() {
            return None;
        }
        // A switch may reflect our own announcements, and a bond may have changed its address.
        let own = own_macs().ok()?;
        claimants.into_iter().find(|mac| !own.contains(mac))
    }
}

fn own_macs() -> io::Result<Vec<Mac>> {
    let links = nix::ifaddrs::getifaddrs()?;
    Ok(links.filter_map(|entry| entry.address?.as_link_addr()?.addr()).map(Mac).collect())
}

/// The frame that asks for an address, and a socket for its answers.
#[derive(Debug)]
pub(super) struct ProbeRequest {
    socket: Socket,
    frame: Vec<u8>,
}

impl ProbeRequest {
    fn open(index: u32, mac: [u8; 6], address: IpAddr) -> io::Result<ProbeRequest> {
        let frame = match address {
            IpAddr::V4(ip) => frames::arp_probe(mac, ip),
            IpAddr::V6(ip) => frames::solicitation(mac, ip),
        };
        ProbeRequest::with_frame(index, address, frame)
    }

    pub(super) fn with_frame(
        index: u32,
        address: IpAddr,
        frame: Vec<u8>,
    ) -> io::Result<ProbeRequest> {
        let protocol = if address.is_ipv4() { ARP } else { IPV6 };
        let socket = packet_socket::open(index, Type::RAW, protocol, &filter(address))?;
        Ok(ProbeRequest { socket, frame })
    }

    pub(super) fn send(&self) {
        // A device that is down sends nothing, and no machine is within its reach.
        let _ = self.socket.send(&self.frame);
    }

    pub(super) fn claimants(&self) -> Vec<Mac> {
        let next = || {
            let mut frame = [0; 128];
            let length = (&self.socket).read(&mut frame).ok()?;
            frames::claimant(frame.get(..length)?).map(Mac)
        };
        std::iter::from_fn(next).take(READS_MAX).collect()
    }
}

/// An address that no machine has: the dummy address of RFC 7600, or another one of the same /64.
fn decoy_for(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => Ipv4Addr::new(192, 0, 0, 8).into(),
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() ^ 0x5bc0_dec0_5bc0).into(),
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
