//! Ends the connections that peers still have with a former holder of an address.
//!
//! A reset needs the right sequence number, which is lost with that holder. But a peer answers an ACK
//! outside its window with the right numbers, and our kernel resets the connection, which it does not
//! have (RFC 9293 §3.5.1). Such a *tickle* does not harm a connection that both ends have.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;

use socket2::{Domain, Protocol, Socket, Type};

use super::frames::checksum;
use crate::transport::open_connections::ConnectionEnds;
use crate::transport::sockopt;

const TCP: u8 = 6;
/// A segment keeps its room in the socket while the kernel looks for its neighbour.
const BUFFER_BYTES: usize = 8 << 20;
const HALF: u32 = 1 << 31;
/// The sequence and acknowledgment numbers of a tickle's segments. A router that tracks connections drops a
/// segment if either number is ahead of the connection's. Of two numbers half their range apart, one is behind.
const NUMBERS: [(u32, u32); 4] = [(0, 0), (0, HALF), (HALF, 0), (HALF, HALF)];

/// Sends one tickle for each of these connections at `address`.
///
/// # Errors
/// If this machine does not have the address, or the process lacks `CAP_NET_RAW`. A failed send does not
/// stop the others, and the last such error is returned.
pub fn tickle(address: IpAddr, connections: &[ConnectionEnds]) -> io::Result<()> {
    let local = SocketAddr::new(address, 0);
    let socket =
        Socket::new(Domain::for_address(local), Type::RAW.nonblocking(), Some(Protocol::TCP))?;
    sockopt::buffer(socket.as_raw_fd(), libc::SO_SNDBUFFORCE, libc::SO_SNDBUF, BUFFER_BYTES)?;
    socket.bind(&local.into())?;
    let mut result = Ok(());
    for ends in connections {
        let host = SocketAddr::new(ends.remote.ip(), 0);
        for numbers in NUMBERS {
            if let Err(error) = socket.send_to(&segment(ends, numbers), &host.into()) {
                result = Err(error);
            }
        }
    }
    result
}

/// An empty ACK.
fn segment(ends: &ConnectionEnds, (sequence, acknowledgment): (u32, u32)) -> [u8; 20] {
    let ConnectionEnds { local, remote } = ends;
    let mut segment = [0; 20];
    segment[..2].copy_from_slice(&local.port().to_be_bytes());
    segment[2..4].copy_from_slice(&remote.port().to_be_bytes());
    segment[4..8].copy_from_slice(&sequence.to_be_bytes());
    segment[8..12].copy_from_slice(&acknowledgment.to_be_bytes());
    // The header's length in words, the flag ACK, and an open window.
    segment[12..16].copy_from_slice(&[5 << 4, 0x10, 0xff, 0xff]);
    let sum = checksum(local.ip(), remote.ip(), TCP, &segment);
    segment[16..18].copy_from_slice(&sum.to_be_bytes());
    segment
}
