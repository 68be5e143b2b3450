//! Socket addresses in the kernel's form.

use std::net::{Ipv6Addr, SocketAddr, SocketAddrV6};

#[expect(clippy::cast_possible_truncation, reason = "AF_INET is 2")]
const AF_INET: u16 = libc::AF_INET as u16;
#[expect(clippy::cast_possible_truncation, reason = "AF_INET6 is 10")]
const AF_INET6: u16 = libc::AF_INET6 as u16;
#[expect(clippy::cast_possible_truncation, reason = "AF_PACKET is 17")]
const AF_PACKET: u16 = libc::AF_PACKET as u16;

/// The bytes of a `sockaddr_in`, `sockaddr_in6` or `sockaddr_ll`.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(4))]
pub(crate) struct Address([u8; size_of::<libc::sockaddr_in6>()]);

impl Address {
    /// Space for any address.
    pub(crate) const EMPTY: Address = Address([0; size_of::<libc::sockaddr_in6>()]);

    pub(crate) fn new(address: SocketAddr) -> Address {
        let mut raw = Address::EMPTY;
        let family = if address.is_ipv4() { AF_INET } else { AF_INET6 };
        raw.0[..2].copy_from_slice(&family.to_ne_bytes());
        raw.0[2..4].copy_from_slice(&address.port().to_be_bytes());
        match address {
            SocketAddr::V4(v4) => raw.0[4..8].copy_from_slice(&v4.ip().octets()),
            SocketAddr::V6(v6) => {
                raw.0[8..24].copy_from_slice(&v6.ip().octets());
                raw.0[24..].copy_from_slice(&v6.scope_id().to_ne_bytes());
            }
        }
        raw
    }

    /// The device by which an Ethernet frame leaves, and the frame's protocol.
    pub(crate) fn of_frame(device: u32, frame: &[u8]) -> Address {
        let mut raw = Address::EMPTY;
        raw.0[..2].copy_from_slice(&AF_PACKET.to_ne_bytes());
        raw.0[2..4].copy_from_slice(frame.get(12..14).unwrap_or(&[0; 2]));
        raw.0[4..8].copy_from_slice(&device.to_ne_bytes());
        raw
    }

    /// The address; `None` if it is neither IPv4 nor IPv6.
    pub(crate) fn get(&self) -> Option<SocketAddr> {
        read(&self.0)
    }

    /// The length of an address that this program made.
    pub(crate) fn len(&self) -> usize {
        match u16::from_ne_bytes([self.0[0], self.0[1]]) {
            AF_INET => size_of::<libc::sockaddr_in>(),
            AF_PACKET => size_of::<libc::sockaddr_ll>(),
            _ => size_of::<libc::sockaddr_in6>(),
        }
    }
}

/// Reads an address that the kernel wrote; `None` if it is neither IPv4 nor IPv6.
pub(crate) fn read(raw: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(*raw.get(2..)?.first_chunk()?);
    match u16::from_ne_bytes(*raw.first_chunk()?) {
        AF_INET => {
            let ip: [u8; 4] = *raw.get(4..)?.first_chunk()?;
            Some(SocketAddr::from((ip, port)))
        }
        AF_INET6 => {
            let ip = Ipv6Addr::from(*raw.get(8..)?.first_chunk::<16>()?);
            let scope = u32::from_ne_bytes(*raw.get(24..)?.first_chunk()?);
            // Ignore a scope on other than link-local addresses, and any flow label: neither
            // identifies a peer, and both would make equal addresses differ.
            let scope = if ip.is_unicast_link_local() { scope } else { 0 };
            Some(SocketAddr::V6(SocketAddrV6::new(ip, port, 0, scope)))
        }
        _ => None,
    }
}
