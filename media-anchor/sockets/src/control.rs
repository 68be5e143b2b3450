//! Control messages, which the kernel and a program attach to datagrams (cmsg(3)).

use std::io;
use std::net::IpAddr;
use std::os::fd::AsFd;

use libc::c_int;
use nix::sys::socket::{TimestampingFlag, setsockopt, sockopt};

/// Room for all control messages of one datagram. The size is not a multiple of the cache line, so
/// that the messages of a batch use all cache sets.
const BYTES: usize = 96;
const HEADER: usize = size_of::<libc::cmsghdr>();
// The length takes eight bytes, level and type four each.
const _: () = assert!(HEADER == 16 && size_of::<usize>() == 8);

/// Source address and DSCP of a datagram, in place of the socket's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Source {
    pub ip: IpAddr,
    /// Code point, 0 to 63.
    pub dscp: u8,
    /// The stack puts a copy of the frame into the socket's error queue, as it hands it to a device
    /// (`SOF_TIMESTAMPING_TX_SCHED`). [`crate::Messages::receive_echoes`] reads it.
    pub is_echoed: bool,
}

/// Aligned space for the control messages of one datagram.
#[derive(Clone, Copy, Debug)]
#[repr(C, align(8))]
pub(crate) struct Control([u8; BYTES]);

impl Control {
    pub(crate) const EMPTY: Control = Control([0; BYTES]);

    /// Writes the control messages that a [`Source`] asks for. Returns their length.
    pub(crate) fn write(&mut self, source: Source) -> usize {
        let class = (c_int::from(source.dscp) << 2).to_ne_bytes();
        let end = match source.ip {
            IpAddr::V4(ip) => {
                // in_pktinfo: interface, source, and a destination that is used only on receiving.
                let mut info = [0; 12];
                info[4..8].copy_from_slice(&ip.octets());
                let at = self.put(0, libc::IPPROTO_IP, libc::IP_PKTINFO, &info);
                self.put(at, libc::IPPROTO_IP, libc::IP_TOS, &class)
            }
            IpAddr::V6(ip) => {
                // in6_pktinfo: source and interface.
                let mut info = [0; 20];
                info[..16].copy_from_slice(&ip.octets());
                let at = self.put(0, libc::IPPROTO_IPV6, libc::IPV6_PKTINFO, &info);
                self.put(at, libc::IPPROTO_IPV6, libc::IPV6_TCLASS, &class)
            }
        };
        if !source.is_echoed {
            return end;
        }
        let when = libc::SOF_TIMESTAMPING_TX_SCHED.to_ne_bytes();
        self.put(end, libc::SOL_SOCKET, libc::SO_TIMESTAMPING, &when)
    }

    /// Writes one message at offset `at`. Returns the offset of the next one.
    fn put(&mut self, at: usize, level: c_int, kind: c_int, value: &[u8]) -> usize {
        let size = HEADER + value.len();
        let message = &mut self.0[at..at + size];
        message[..8].copy_from_slice(&size.to_ne_bytes());
        message[8..12].copy_from_slice(&level.to_ne_bytes());
        message[12..HEADER].copy_from_slice(&kind.to_ne_bytes());
        message[HEADER..].copy_from_slice(value);
        at + size.next_multiple_of(8)
    }

    /// The messages that the kernel wrote.
    pub(crate) fn filled(&self, length: usize) -> &[u8] {
        self.0.get(..length).unwrap_or_default()
    }
}

/// Makes a socket report the device of each datagram and echo ([`Source::is_echoed`]).
///
/// # Errors
/// The system's error.
pub fn report_devices(socket: impl AsFd, is_ipv6: bool) -> io::Result<()> {
    let with_messages = TimestampingFlag::from_bits_retain(libc::SOF_TIMESTAMPING_OPT_CMSG);
    setsockopt(&socket, sockopt::Timestamping, &with_messages)?;
    match is_ipv6 {
        true => Ok(setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?),
        false => Ok(setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?),
    }
}

/// The value of the first message whose level and type are among those wanted.
pub(crate) fn find<'m>(mut messages: &'m [u8], wanted: &[(c_int, c_int)]) -> Option<&'m [u8]> {
    loop {
        let size = usize::from_ne_bytes(*messages.first_chunk()?);
        let level = c_int::from_ne_bytes(*messages.get(8..)?.first_chunk()?);
        let kind = c_int::from_ne_bytes(*messages.get(12..)?.first_chunk()?);
        let value = messages.get(HEADER..size)?;
        if wanted.contains(&(level, kind)) {
            return Some(value);
        }
        messages = messages.get(size.next_multiple_of(8)..)?;
    }
}
