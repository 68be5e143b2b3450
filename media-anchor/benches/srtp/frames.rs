//! Ethernet frames with UDP datagrams, and the packet socket that sends them.

use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, bind, socket};

use crate::netns::Ns;

/// A frame to the link address `mac`, marked EF, with correct checksums.
pub(crate) fn frame(mac: [u8; 6], from: SocketAddr, to: SocketAddr, payload: &[u8]) -> Vec<u8> {
    let [source, destination] = [from, to].map(|end| match end.ip() {
        IpAddr::V4(ip) => ip.octets(),
        IpAddr::V6(_) => panic!("the benchmark has only IPv4"),
    });
    let len = u16::try_from(8 + payload.len()).expect("short");
    let mut frame = Vec::with_capacity(42 + payload.len());
    frame.extend(mac.into_iter().chain([2, 0, 0, 0, 9, 9]));
    frame.extend([0x0800, 0x45b8, 20 + len, 0, 0x4000, 0x4011, 0].map(u16::to_be_bytes).concat());
    frame.extend(source.into_iter().chain(destination));
    frame.extend([from.port(), to.port(), len, 0].map(u16::to_be_bytes).concat());
    frame.extend(payload);
    let (ip, udp) = (checksum(0, &frame[14..34]), checksum(17 + len, &frame[26..]));
    frame[24..26].copy_from_slice(&ip);
    frame[40..42].copy_from_slice(&udp);
    frame
}

/// The checksum of RFC 1071 over an even number of bytes.
fn checksum(start: u16, data: &[u8]) -> [u8; 2] {
    let words = data.as_chunks::<2>().0.iter().map(|word| u32::from(u16::from_be_bytes(*word)));
    let sum = u32::from(start) + words.sum::<u32>();
    u16::try_from(0xffff - sum % 0xffff).expect("a remainder").to_be_bytes()
}

/// A packet socket on one device.
pub(crate) struct Wire(OwnedFd);

impl Wire {
    pub(crate) fn open(ns: &Ns, device: &str) -> Wire {
        ns.run(|| {
            // With protocol 0, the socket receives nothing.
            let (flags, protocol) = (SockFlag::SOCK_CLOEXEC, None::<SockProtocol>);
            let fd = socket(AddressFamily::Packet, SockType::Raw, flags, protocol).expect("root");
            let named = getifaddrs().expect("devices").filter(|a| a.interface_name == device);
            let link = named.filter_map(|a| a.address?.as_link_addr().copied()).next();
            bind(fd.as_raw_fd(), &link.expect("the device exists")).expect("binds");
            Wire(fd)
        })
    }

    /// Sends up to 1,024 frames by one system call.
    pub(crate) fn send(&self, frames: &[Vec<u8>]) {
        let vector = |frame: &Vec<u8>| libc::iovec {
            iov_base: frame.as_ptr().cast_mut().cast(),
            iov_len: frame.len(),
        };
        let mut vectors: Vec<libc::iovec> = frames.iter().map(vector).collect();
        let len = u32::try_from(frames.len()).expect("few");
        // SAFETY: all-zero is a value of `mmsghdr`. Each header points at one vector, and each vector at
        // a living frame, which sendmmsg only reads.
        let sent = unsafe {
            let mut headers: Vec<libc::mmsghdr> = vec![std::mem::zeroed(); frames.len()];
            for (header, vector) in headers.iter_mut().zip(&mut vectors) {
                header.msg_hdr.msg_iov = vector;
                header.msg_hdr.msg_iovlen = 1;
            }
            libc::sendmmsg(self.0.as_raw_fd(), headers.as_mut_ptr(), len, 0)
        };
        assert_eq!(u32::try_from(sent), Ok(len), "the device takes all frames");
    }
}
