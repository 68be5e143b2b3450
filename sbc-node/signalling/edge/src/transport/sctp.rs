//! The sockets for SIP over SCTP (RFC 4168). They are of the one-to-one style (RFC 6458 §4), so an
//! association is read, written and bounded like a connection of TCP.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;

use sbc_contract::net::InterfaceId;
use socket2::{Domain, Protocol, Socket, Type};

use super::Settings;
use super::sockopt::{begin_connecting, common, dscp, free_bind, set_bytes, without_sctp};

/// Options of `<linux/sctp.h>`.
const RTOINFO: i32 = 0;
const NODELAY: i32 = 3;
const BINDX_ADD: i32 = 100;
/// The first, longest and shortest retransmission timeout. With the kernel's 3 s, 60 s and 1 s, a call would
/// fail over to the next trunk before its association has found the other path.
const RTO_MS: [u32; 3] = [500, 2_000, 200];

/// # Errors
/// The kernel has no SCTP.
pub fn check() -> io::Result<()> {
    socket(Domain::IPV4).map(drop)
}

fn socket(domain: Domain) -> io::Result<Socket> {
    let socket = Socket::new(domain, Type::STREAM, Some(Protocol::SCTP)).map_err(without_sctp)?;
    let fd = socket.as_raw_fd();
    let all_associations = [0];
    let timeouts = all_associations.into_iter().chain(RTO_MS).flat_map(u32::to_ne_bytes);
    set_bytes(fd, libc::IPPROTO_SCTP, RTOINFO, &timeouts.collect::<Vec<u8>>())?;
    set_bytes(fd, libc::IPPROTO_SCTP, NODELAY, &1_i32.to_ne_bytes())?;
    Ok(socket)
}

/// A listening socket that shares its addresses with the other shards.
pub(crate) fn listener(
    interface: InterfaceId,
    local: SocketAddr,
    settings: &Settings,
) -> io::Result<Socket> {
    let socket = socket(Domain::for_address(local))?;
    common(&socket, local, settings)?;
    socket.set_reuse_address(true)?;
    bind(&socket, interface, local, settings)?;
    socket.listen(1_024)?;
    Ok(socket)
}

/// Begins an association from the addresses of the listener at `local`.
pub(super) fn connect(
    interface: InterfaceId,
    local: SocketAddr,
    remote: SocketAddr,
    settings: &Settings,
) -> io::Result<Socket> {
    let socket = socket(Domain::for_address(local))?;
    socket.set_nonblocking(true)?;
    dscp(&socket, local, settings.dscp)?;
    bind(&socket, interface, (local.ip(), 0).into(), settings)?;
    begin_connecting(socket, remote)
}

/// Binds `local`, and the further addresses of its interface and family (RFC 6458 §9.1).
fn bind(
    socket: &Socket,
    interface: InterfaceId,
    local: SocketAddr,
    settings: &Settings,
) -> io::Result<()> {
    free_bind(socket, local, settings)?;
    let policy = settings.policies.of(interface).filter(|_| !local.ip().is_unspecified());
    let further = policy.iter().flat_map(|policy| policy.sctp_addresses.iter().copied());
    let further = further.filter(|ip| ip.is_ipv6() == local.is_ipv6() && *ip != local.ip());
    // Linux reports the address that was bound last as that of the socket.
    for (index, ip) in further.chain([local.ip()]).enumerate() {
        let bound = match index {
            0 => socket.bind(&SocketAddr::new(ip, local.port()).into()),
            _ => set_bytes(socket.as_raw_fd(), libc::IPPROTO_SCTP, BINDX_ADD, &sockaddr(ip)),
        };
        bound.map_err(|error| io::Error::new(error.kind(), format!("{ip}: {error}")))?;
    }
    Ok(())
}

/// A `sockaddr_in` or `sockaddr_in6` with the port 0, which stands for that of the socket.
fn sockaddr(ip: IpAddr) -> Vec<u8> {
    let family = |family: i32| u16::try_from(family).unwrap_or(0).to_ne_bytes();
    match ip {
        IpAddr::V4(ip) => [&family(libc::AF_INET)[..], &[0; 2], &ip.octets(), &[0; 8]].concat(),
        IpAddr::V6(ip) => [&family(libc::AF_INET6)[..], &[0; 6], &ip.octets(), &[0; 4]].concat(),
    }
}
