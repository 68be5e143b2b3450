//! The sockets that serve all steered ports of a relay thread, and the ports that other programs
//! may get.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::OwnedFd;

use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

/// Receive buffer of a thread's socket in bytes, as the kernel counts them: enough for some ten
/// thousand audio datagrams.
const QUEUE_BYTES: usize = 16 << 20;

/// `TC_PRIO_INTERACTIVE`, the priority that the kernel gives to datagrams marked EF.
pub(crate) const PRIORITY: u32 = 6;

/// `BPF_RET`; with the value 0 it drops every datagram.
const DROP: u16 = 6;

/// The sockets with which a relay thread serves all steered ports.
pub(crate) struct SteeredSockets {
    pub(crate) v4: OwnedFd,
    /// `None` if the host has no IPv6.
    pub(crate) v6: Option<OwnedFd>,
    /// To send from any steered port.
    pub(crate) raw: RawSockets,
}

/// Raw sockets that can send from any local port.
pub(crate) struct RawSockets {
    pub(crate) v4: OwnedFd,
    pub(crate) v6: Option<OwnedFd>,
}

impl SteeredSockets {
    /// # Errors
    /// `PermissionDenied` without CAP_NET_RAW.
    pub(super) fn open() -> io::Result<SteeredSockets> {
        let v6 = no_family(receiver(Domain::IPV6))?;
        let raw = RawSockets { v4: raw(Domain::IPV4)?, v6: no_family(raw(Domain::IPV6))? };
        Ok(SteeredSockets { v4: receiver(Domain::IPV4)?, v6, raw })
    }
}

/// Returns `None` if the host does not support the address family.
fn no_family(socket: io::Result<OwnedFd>) -> io::Result<Option<OwnedFd>> {
    match socket {
        Ok(socket) => Ok(Some(socket)),
        Err(error)
            if matches!(
                error.raw_os_error(),
                Some(libc::EAFNOSUPPORT | libc::EADDRNOTAVAIL | libc::EPROTONOSUPPORT)
            ) =>
        {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

fn loopback(domain: Domain) -> SocketAddr {
    match domain {
        Domain::IPV4 => (Ipv4Addr::LOCALHOST, 0).into(),
        _ => (Ipv6Addr::LOCALHOST, 0).into(),
    }
}

/// A UDP socket that reports the destination of each datagram. Its own port is not used.
fn receiver(domain: Domain) -> io::Result<OwnedFd> {
    let socket = Socket::new(domain, Type::DGRAM.nonblocking(), Some(Protocol::UDP))?;
    match domain {
        Domain::IPV4 => setsockopt(&socket, sockopt::Ipv4OrigDstAddr, &true)?,
        _ => {
            socket.set_only_v6(true)?;
            setsockopt(&socket, sockopt::Ipv6OrigDstAddr, &true)?;
        }
    }
    socket.bind(&loopback(domain).into())?;
    // Try to exceed the system's limit, which needs a capability.
    if setsockopt(&socket, sockopt::RcvBufForce, &QUEUE_BYTES).is_err() {
        socket.set_recv_buffer_size(QUEUE_BYTES)?;
    }
    Ok(socket.into())
}

/// A raw socket that sends UDP datagrams with headers written by us. Without its filter and its
/// unused address, it would receive a copy of every UDP datagram of the host.
fn raw(domain: Domain) -> io::Result<OwnedFd> {
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
    socket.attach_filter(&[SockFilter::new(DROP, 0, 0, 0)])?;
    let nowhere = match domain {
        Domain::IPV4 => (Ipv4Addr::new(127, 255, 255, 254), 0).into(),
        _ => loopback(domain),
    };
    socket.bind(&nowhere.into())?;
    socket.set_priority(PRIORITY)?;
    Ok(socket.into())
}

/// A set of ports.
pub(super) struct Ports(Box<[u64; 1024]>);

impl Ports {
    /// The ports that the kernel gives to programs that ask for any port, in the calling thread's
    /// network namespace: its ephemeral range without the reserved ports.
    pub(super) fn ephemeral() -> io::Result<Ports> {
        let range = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")?;
        let reserved = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_reserved_ports")?;
        Ok(Ports::parse_ephemeral(&range, &reserved))
    }

    /// The ports that UDP sockets of the namespace are bound to, at any address.
    pub(super) fn bound() -> Ports {
        let mut ports = Ports::none();
        for family in ["udp", "udp6"] {
            // The file is missing on a host without IPv6.
            let table = std::fs::read_to_string(format!("/proc/thread-self/net/{family}"));
            ports.add_bound(&table.unwrap_or_default());
        }
        ports
    }

    fn none() -> Ports {
        Ports(Box::new([0; 1024]))
    }

    /// `range` has two numbers; `reserved` is a comma-separated list of numbers and ranges.
    fn parse_ephemeral(range: &str, reserved: &str) -> Ports {
        let mut ports = Ports::none();
        let mut ends = range.split_whitespace().filter_map(|end| end.parse::<u16>().ok());
        if let (Some(first), Some(last)) = (ends.next(), ends.next()) {
            (first..=last).for_each(|port| ports.set(port, true));
        }
        for part in reserved.trim().split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            if let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse::<u16>()) {
                (first..=last).for_each(|port| ports.set(port, false));
            }
        }
        ports
    }

    /// `table` has the format of /proc/net/udp. The second word of a line is the local address,
    /// such as `0100007F:13C4`.
    fn add_bound(&mut self, table: &str) {
        for line in table.lines() {
            let local = line.split_whitespace().nth(1).and_then(|local| local.split_once(':'));
            if let Some(port) = local.and_then(|(_, port)| u16::from_str_radix(port, 16).ok()) {
                self.set(port, true);
            }
        }
    }

    pub(super) fn holds(&self, port: u16) -> bool {
        self.0.get(usize::from(port / 64)).is_some_and(|word| word >> (port % 64) & 1 == 1)
    }

    fn set(&mut self, port: u16, holds: bool) {
        if let Some(word) = self.0.get_mut(usize::from(port / 64)) {
            let bit = 1 << (port % 64);
            *word = if holds { *word | bit } else { *word & !bit };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_ports_are_not_given_out_by_the_kernel() {
        let ports = Ports::parse_ephemeral("32768\t60999\n", "8080,40000-49999\n");
        let held = [32767, 32768, 39999, 40000, 49999, 50000, 60999, 61000, 8080]
            .map(|port| ports.holds(port));
        assert_eq!(held, [false, true, true, false, false, true, true, false, false]);
        assert!(!Ports::parse_ephemeral("", "\n").holds(40000));
    }

    #[test]
    fn bound_ports_are_read_from_the_kernels_table() {
        let mut ports = Ports::none();
        ports.add_bound(
            "  sl  local_address rem_address   st tx_queue rx_queue\n\
             \x20 51: 0100007F:13C4 00000000:0000 07 00000000:00000000\n\
             \x20 52: 00000000000000000000000001000000:4E20 0000:0000 07\n",
        );
        assert_eq!(
            [5060, 20_000, 0, 5061].map(|port| ports.holds(port)),
            [true, true, false, false]
        );
        let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
        assert!(Ports::bound().holds(socket.local_addr().unwrap().port()));
    }
}
