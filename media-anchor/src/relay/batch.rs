//! Buffers for batches of datagrams. One system call receives all that wait in a socket, and one
//! call sends a batch through a raw socket.
//!
//! This file contains no media logic.

use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;

use media_sockets::{Datagram, Messages, Source};

use crate::engine::Token;
use crate::steer::RawSockets;

/// Maximum number of datagrams in a batch.
pub(crate) const BATCH: usize = 64;

/// Longer datagrams are dropped. RTP over UDP fits into an Ethernet frame.
pub(crate) const MAX_DATAGRAM: usize = 2048;

/// Space before each payload for the headers that a raw socket or a packet socket needs.
pub(super) const HEADROOM: usize = 64;

/// Space for a payload. Encryption makes it longer.
const BUFFER_BYTES: usize = MAX_DATAGRAM + 128;
const _: () = assert!(BUFFER_BYTES >= MAX_DATAGRAM + crate::rtp::GROWTH_MAX);

/// An odd number of cache lines, so that the beginnings of all slots use all cache sets.
const SLOT_BYTES: usize = HEADROOM + BUFFER_BYTES;
const _: () = assert!(SLOT_BYTES % 128 == 64);

pub(super) const UDP_HEADER: usize = 8;

/// A received datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Received {
    /// Its slot in the batch.
    pub(crate) slot: usize,
    pub(crate) from: SocketAddr,
    /// The destination address, for datagrams of steered ports.
    pub(crate) to: Option<SocketAddr>,
    /// More than [`MAX_DATAGRAM`] if the datagram was truncated.
    pub(crate) len: usize,
}

/// A datagram to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transmit {
    /// Its slot in the batch.
    pub(crate) slot: usize,
    pub(crate) len: usize,
    /// The port that it is sent from.
    pub(crate) by: Token,
    pub(crate) from: SocketAddr,
    pub(crate) to: SocketAddr,
    /// Code point, 0 to 63.
    pub(crate) dscp: u8,
    /// See [`Source::is_echoed`].
    pub(crate) is_echoed: bool,
}

/// Buffers for datagrams.
pub(crate) struct Batch {
    data: Box<[u8]>,
    /// Number of slots in use.
    used: usize,
    messages: Messages,
    /// Slot of the first datagram that the last call received.
    first: usize,
    /// Number of datagrams that the last call received. The next call asks for about twice as many.
    found: usize,
}

impl Batch {
    /// Space for `capacity` datagrams, at most [`BATCH`].
    pub(crate) fn new(capacity: usize) -> Batch {
        let capacity = capacity.min(BATCH);
        Batch {
            data: vec![0; capacity * SLOT_BYTES].into_boxed_slice(),
            used: 0,
            messages: Messages::new(capacity, capacity),
            first: 0,
            found: 0,
        }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.used >= BATCH
    }

    /// Frees all slots.
    pub(crate) fn clear(&mut self) {
        self.used = 0;
    }

    /// Copies a datagram into the batch. Returns its slot and length; `None` if it does not fit.
    pub(crate) fn put(&mut self, data: &[u8]) -> Option<(usize, usize)> {
        let slot = self.used;
        self.buffer(slot)?.get_mut(..data.len())?.copy_from_slice(data);
        self.used += 1;
        Some((slot, data.len()))
    }

    /// The payload at a slot.
    pub(crate) fn payload(&self, slot: usize, len: usize) -> Option<&[u8]> {
        let from = slot * SLOT_BYTES + HEADROOM;
        self.data.get(from..from + len.min(BUFFER_BYTES))
    }

    /// A datagram with the `headers` bytes before its payload.
    pub(crate) fn with_headers(&self, transmit: &Transmit, headers: usize) -> Option<&[u8]> {
        self.data.get(range(transmit, headers))
    }

    pub(crate) fn with_headers_mut(
        &mut self,
        transmit: &Transmit,
        headers: usize,
    ) -> Option<&mut [u8]> {
        self.data.get_mut(range(transmit, headers))
    }

    /// The space at a slot, which begins with the payload.
    pub(crate) fn buffer(&mut self, slot: usize) -> Option<&mut [u8]> {
        let from = slot * SLOT_BYTES + HEADROOM;
        self.data.get_mut(from..from + BUFFER_BYTES)
    }

    /// Receives one datagram from a port's own socket; `None` if none is waiting. The call may
    /// consume an ICMP error that the peer caused, instead of a datagram.
    pub(crate) fn receive_one(&mut self, socket: &UdpSocket) -> Option<Received> {
        let slot = self.used;
        let start = slot * SLOT_BYTES + HEADROOM;
        // A datagram that fills one byte more is too long.
        let buffer = self.data.get_mut(start..start + MAX_DATAGRAM + 1)?;
        let (len, from) = socket.recv_from(buffer).ok()?;
        self.used += 1;
        Some(Received { slot, from, to: None, len })
    }

    /// Receives the datagrams that wait in the socket of all steered ports, as far as there is
    /// space. Returns their slots, and whether more may wait. [`Batch::received`] describes each
    /// datagram.
    pub(crate) fn receive(
        &mut self,
        socket: &OwnedFd,
    ) -> io::Result<(std::ops::Range<usize>, bool)> {
        self.first = self.used;
        let wanted = (BATCH - self.first).min(self.found * 2 + 4);
        let slots =
            self.data.as_chunks_mut::<SLOT_BYTES>().0.iter_mut().skip(self.first).take(wanted);
        let buffers = slots.filter_map(|slot| slot.get_mut(HEADROOM..HEADROOM + MAX_DATAGRAM));
        self.found = self.messages.receive(socket, buffers)?;
        self.used += self.found;
        Ok((self.first..self.used, self.found == wanted))
    }

    /// A datagram of the last call of [`Batch::receive`]; `None` if its addresses are neither IPv4
    /// nor IPv6.
    pub(crate) fn received(&self, slot: usize) -> Option<Received> {
        let received = self.messages.received(slot.checked_sub(self.first)?)?;
        let to = Some(received.to()?);
        Some(Received { slot, from: received.from, to, len: received.length })
    }

    /// The device on which a datagram of the last call of [`Batch::receive`] has arrived.
    pub(crate) fn device(&self, slot: usize) -> Option<u32> {
        self.messages.device(slot.checked_sub(self.first)?)
    }

    /// Sends datagrams of the batch. Their order is kept within runs of one address family. Calls
    /// `failed` with the index of each datagram that the kernel refused.
    pub(crate) fn send(
        &mut self,
        raw: &RawSockets,
        transmits: &[Transmit],
        mut failed: impl FnMut(usize),
    ) {
        let mut next = 0;
        while let Some(first) = transmits.get(next) {
            let ipv6 = first.to.is_ipv6();
            let run =
                transmits.iter().skip(next).take(BATCH).take_while(|t| t.to.is_ipv6() == ipv6);
            let mut count = 0;
            for transmit in run.clone() {
                if let Some(datagram) = self.with_headers_mut(transmit, UDP_HEADER) {
                    write_header(datagram, transmit.from, transmit.to);
                }
                count += 1;
            }
            let datagrams = run.map(|transmit| Datagram {
                // An IPv6 raw socket would interpret the port as a protocol number.
                to: SocketAddr::new(transmit.to.ip(), 0),
                data: self.data.get(range(transmit, UDP_HEADER)).unwrap_or_default(),
                source: Some(Source {
                    ip: transmit.from.ip(),
                    dscp: transmit.dscp,
                    is_echoed: transmit.is_echoed,
                }),
            });
            let socket = if ipv6 { raw.v6.as_ref() } else { Some(&raw.v4) };
            let sent =
                socket.map_or(0, |socket| self.messages.send(socket, datagrams).unwrap_or(0));
            if sent < count {
                // The kernel stops at the datagram that it refuses.
                failed(next + sent);
                next += 1;
            }
            next += sent;
        }
    }
}

/// The range of a datagram in the batch, with headers of at most [`HEADROOM`] bytes.
fn range(transmit: &Transmit, headers: usize) -> std::ops::Range<usize> {
    let payload = transmit.slot * SLOT_BYTES + HEADROOM;
    payload - headers..payload + transmit.len
}

/// Writes the UDP header before a payload: ports, length and checksum (RFC 768; RFC 8200 §8.1).
pub(super) fn write_header(datagram: &mut [u8], from: SocketAddr, to: SocketAddr) {
    let len = u16::try_from(datagram.len()).unwrap_or(0).to_be_bytes();
    let [from_port, to_port] = [from.port(), to.port()].map(u16::to_be_bytes);
    let header = [from_port, to_port, len, [0; 2]];
    if let Some(start) = datagram.get_mut(..UDP_HEADER) {
        start.copy_from_slice(header.as_flattened());
    }
    let checksum = match !folded(pseudo_sum(from, to, len) + sum(datagram)) {
        // A checksum of 0 would mean that there is none.
        0 => u16::MAX,
        checksum => checksum,
    };
    if let Some(field) = datagram.get_mut(6..8) {
        field.copy_from_slice(&checksum.to_ne_bytes());
    }
}

/// The sum of the pseudo header of a UDP datagram of `len` bytes.
pub(super) fn pseudo_sum(from: SocketAddr, to: SocketAddr, len: [u8; 2]) -> u64 {
    sum_of(from.ip()) + sum_of(to.ip()) + sum(&[0, 17]) + sum(&len)
}

fn sum_of(addr: IpAddr) -> u64 {
    match addr {
        IpAddr::V4(addr) => sum(&addr.octets()),
        IpAddr::V6(addr) => sum(&addr.octets()),
    }
}

/// The unfolded sum of RFC 1071. It works in host byte order, because the result does not depend on
/// the order.
pub(super) fn sum(data: &[u8]) -> u64 {
    let (words, rest) = data.as_chunks::<4>();
    let mut last = [0; 4];
    for (to, from) in last.iter_mut().zip(rest) {
        *to = *from;
    }
    let words: u64 = words.iter().map(|word| u64::from(u32::from_ne_bytes(*word))).sum();
    words + u64::from(u32::from_ne_bytes(last))
}

#[expect(clippy::cast_possible_truncation, reason = "the sum is folded until it fits")]
pub(super) fn folded(mut sum: u64) -> u16 {
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    sum as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addr(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    /// Whether a datagram and its pseudo header sum to all ones (RFC 1071 §1).
    fn verify(datagram: &[u8], from: SocketAddr, to: SocketAddr) -> bool {
        let len = u16::try_from(datagram.len()).unwrap().to_be_bytes();
        let pseudo = sum_of(from.ip()) + sum_of(to.ip()) + sum(&[0, 17]) + sum(&len);
        folded(pseudo + sum(datagram)) == 0xffff
    }

    #[test]
    fn rfc768_checksums_add_up_for_every_length() {
        for (from, to) in
            [("192.0.2.1:10000", "198.51.100.7:40000"), ("[2001:db8::1]:2", "[::1]:9")]
        {
            let (from, to) = (addr(from), addr(to));
            for len in 0..64u8 {
                let mut datagram = vec![0; UDP_HEADER];
                datagram.extend((0..len).map(|n| n.wrapping_mul(37)));
                write_header(&mut datagram, from, to);
                assert!(verify(&datagram, from, to), "{len} bytes to {to}");
                assert_eq!(datagram[4..6], u16::from(len + 8).to_be_bytes());
            }
        }
    }

    #[test]
    fn rfc768_a_checksum_of_zero_is_sent_as_all_ones() {
        let (from, to) = (addr("0.0.0.0:0"), addr("0.0.0.0:0"));
        // The sum of protocol, twice the length, and payload must be 0xffff.
        let mut datagram = vec![0; UDP_HEADER + 2];
        let rest = 0xffffu16 - 17 - 10 - 10;
        datagram[8..].copy_from_slice(&rest.to_be_bytes());
        write_header(&mut datagram, from, to);
        assert_eq!(datagram[6..8], [0xff, 0xff]);
    }
}
