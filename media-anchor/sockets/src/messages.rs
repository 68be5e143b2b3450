//! Datagrams in batches: one system call receives or sends many.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::ptr;

use crate::address::{self, Address};
use crate::control::{self, Control, Source};

/// Reusable headers for batches of datagrams. The caller provides the data buffers.
///
/// A system call follows only pointers that were written immediately before it.
pub struct Messages {
    names: Box<[Address]>,
    /// Space for the control messages of the first datagrams. There may be fewer entries than
    /// headers.
    controls: Box<[Control]>,
    iovecs: Box<[libc::iovec]>,
    headers: Box<[libc::mmsghdr]>,
}

// SAFETY: the raw pointers in `headers` and `iovecs` are written right before each system call and
// never used outside of it; nothing is tied to a thread.
unsafe impl Send for Messages {}

/// A datagram to send.
#[derive(Clone, Copy, Debug)]
pub struct Datagram<'d> {
    pub to: SocketAddr,
    pub data: &'d [u8],
    /// Applied only if [`Messages`] has space for the control messages.
    pub source: Option<Source>,
}

/// An Ethernet frame to send.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'d> {
    /// The index of the device.
    pub device: u32,
    pub data: &'d [u8],
}

/// The metadata of a received datagram.
#[derive(Clone, Copy, Debug)]
pub struct Received<'m> {
    pub from: SocketAddr,
    /// The full length. It exceeds that of the buffer if the datagram was truncated.
    pub length: usize,
    control: &'m [u8],
}

impl Received<'_> {
    /// The address that it was sent to, if the socket reports it (`IP_RECVORIGDSTADDR`).
    pub fn to(&self) -> Option<SocketAddr> {
        let kinds = [
            (libc::IPPROTO_IP, libc::IP_ORIGDSTADDR),
            (libc::IPPROTO_IPV6, libc::IPV6_ORIGDSTADDR),
        ];
        address::read(control::find(self.control, &kinds)?)
    }

    /// The number of datagrams that the kernel has dropped on the socket so far, if the socket
    /// reports it (`SO_RXQ_OVFL`).
    pub fn dropped(&self) -> Option<u32> {
        let count = control::find(self.control, &[(libc::SOL_SOCKET, libc::SO_RXQ_OVFL)])?;
        Some(u32::from_ne_bytes(*count.first_chunk()?))
    }
}

/// An entry of the error queue: a sent datagram did not arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unreached {
    pub to: SocketAddr,
    pub errno: i32,
    /// Length of the beginning of the datagram, which is in the buffer.
    pub length: usize,
}

impl Messages {
    /// Headers for `capacity` datagrams, the first `controls` of them with control messages.
    pub fn new(capacity: usize, controls: usize) -> Messages {
        // SAFETY: all-zero is a value of this plain C structure.
        let header: libc::mmsghdr = unsafe { std::mem::zeroed() };
        let iovec = libc::iovec { iov_base: ptr::null_mut(), iov_len: 0 };
        Messages {
            names: vec![Address::EMPTY; capacity].into_boxed_slice(),
            controls: vec![Control::EMPTY; controls].into_boxed_slice(),
            iovecs: vec![iovec; capacity].into_boxed_slice(),
            headers: vec![header; capacity].into_boxed_slice(),
        }
    }

    /// Receives the datagrams that wait in a socket, one into each buffer. Returns their number, 0
    /// if none was waiting. [`Messages::received`] describes them.
    ///
    /// # Errors
    /// The system's error, unless it is that the call would block.
    pub fn receive<'b>(
        &mut self,
        socket: impl AsFd,
        buffers: impl Iterator<Item = &'b mut [u8]>,
    ) -> io::Result<usize> {
        self.receive_with(libc::MSG_TRUNC, socket, buffers)
    }

    /// Receives the beginnings of echoed frames ([`Source::is_echoed`]), and returns their number.
    pub fn receive_echoes<'b>(
        &mut self,
        socket: impl AsFd,
        buffers: impl Iterator<Item = &'b mut [u8]>,
    ) -> usize {
        self.receive_with(libc::MSG_ERRQUEUE, socket, buffers).unwrap_or(0)
    }

    /// The index of the device of the datagram or echo `nth` that was received last, if the socket
    /// reports it ([`crate::report_devices`]).
    pub fn device(&self, nth: usize) -> Option<u32> {
        let control = self.controls.get(nth)?.filled(self.headers.get(nth)?.msg_hdr.msg_controllen);
        // The index is the first field of an in_pktinfo, and the last of an in6_pktinfo.
        let index = match control::find(control, &[(libc::IPPROTO_IP, libc::IP_PKTINFO)]) {
            Some(info) => info.first_chunk(),
            None => {
                control::find(control, &[(libc::IPPROTO_IPV6, libc::IPV6_PKTINFO)])?.last_chunk()
            }
        };
        index.map(|index| u32::from_ne_bytes(*index))
    }

    fn receive_with<'b>(
        &mut self,
        flags: libc::c_int,
        socket: impl AsFd,
        buffers: impl Iterator<Item = &'b mut [u8]>,
    ) -> io::Result<usize> {
        let wanted = self.aim(buffers);
        let fd = socket.as_fd().as_raw_fd();
        let flags = flags | libc::MSG_DONTWAIT;
        let headers = self.headers.as_mut_ptr();
        // SAFETY: the first `wanted` headers point into boxes of `self` and at the buffers lent by
        // `buffers`, all of which live through the call.
        let count = unsafe { libc::recvmmsg(fd, headers, wanted, flags, ptr::null_mut()) };
        usize::try_from(count).or_else(|_| {
            let error = io::Error::last_os_error();
            match error.kind() {
                io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted => Ok(0),
                _ => Err(error),
            }
        })
    }

    /// The datagram in the buffer `nth` of the last call of [`Messages::receive`]; `None` if its
    /// source is neither IPv4 nor IPv6.
    pub fn received(&self, nth: usize) -> Option<Received<'_>> {
        let header = self.headers.get(nth)?;
        let control = self.controls.get(nth);
        Some(Received {
            from: self.names.get(nth)?.get()?,
            length: usize::try_from(header.msg_len).ok()?,
            control: control.map_or(&[], |c| c.filled(header.msg_hdr.msg_controllen)),
        })
    }

    /// Reads one entry of a socket's error queue (`IP_RECVERR`); `None` if it is empty.
    pub fn receive_error(&mut self, socket: impl AsFd, buffer: &mut [u8]) -> Option<Unreached> {
        self.aim(std::iter::once(buffer));
        let fd = socket.as_fd().as_raw_fd();
        let header = &raw mut self.headers.first_mut()?.msg_hdr;
        // SAFETY: the header points into boxes of `self` and at `buffer`, which live through the
        // call.
        let length = unsafe { libc::recvmsg(fd, header, libc::MSG_ERRQUEUE | libc::MSG_DONTWAIT) };
        let length = usize::try_from(length).ok()?;
        let received = self.received(0)?;
        let kinds =
            [(libc::IPPROTO_IP, libc::IP_RECVERR), (libc::IPPROTO_IPV6, libc::IPV6_RECVERR)];
        // A sock_extended_err begins with the number of the error.
        let errno = control::find(received.control, &kinds).and_then(|error| error.first_chunk());
        let errno = errno.map_or(libc::EHOSTUNREACH, |errno| i32::from_ne_bytes(*errno));
        Some(Unreached { to: received.from, errno, length })
    }

    /// Points one header at each buffer; returns their number. This is needed before each call,
    /// because the kernel overwrites the lengths.
    fn aim<'b>(&mut self, buffers: impl Iterator<Item = &'b mut [u8]>) -> u32 {
        let mut aimed = 0;
        let mut controls = self.controls.iter_mut();
        let slots = self.headers.iter_mut().zip(&mut self.iovecs).zip(&mut self.names);
        for (((header, iovec), name), buffer) in slots.zip(buffers) {
            *iovec = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
            *name = Address::EMPTY;
            let control = controls.next().map(|control| (control, size_of::<Control>()));
            fill(header, iovec, name, size_of::<Address>(), control);
            aimed += 1;
        }
        aimed
    }

    /// Sends datagrams in order, as many as there are headers. Returns the number sent. The kernel
    /// stops at the first one that it refuses.
    ///
    /// # Errors
    /// The system's error for the first datagram, if none could be sent.
    pub fn send<'d>(
        &mut self,
        socket: impl AsFd,
        datagrams: impl Iterator<Item = Datagram<'d>>,
    ) -> io::Result<usize> {
        self.send_to(socket, datagrams.map(|d| (Address::new(d.to), d.data, d.source)))
    }

    /// Sends frames through a packet socket, as [`Messages::send`] sends datagrams.
    ///
    /// # Errors
    /// The system's error for the first frame, if none could be sent.
    pub fn send_frames<'d>(
        &mut self,
        socket: impl AsFd,
        frames: impl Iterator<Item = Frame<'d>>,
    ) -> io::Result<usize> {
        self.send_to(socket, frames.map(|f| (Address::of_frame(f.device, f.data), f.data, None)))
    }

    fn send_to<'d>(
        &mut self,
        socket: impl AsFd,
        datagrams: impl Iterator<Item = (Address, &'d [u8], Option<Source>)>,
    ) -> io::Result<usize> {
        let mut filled = 0;
        let mut controls = self.controls.iter_mut();
        let slots = self.headers.iter_mut().zip(&mut self.iovecs).zip(&mut self.names);
        for (((header, iovec), name), (to, data, source)) in slots.zip(datagrams) {
            // The kernel only reads through this pointer.
            let start = data.as_ptr().cast_mut().cast();
            *iovec = libc::iovec { iov_base: start, iov_len: data.len() };
            *name = to;
            let control = source.zip(controls.next()).map(|(source, control)| {
                let length = control.write(source);
                (control, length)
            });
            let name_length = name.len();
            fill(header, iovec, name, name_length, control);
            filled += 1;
        }
        if filled == 0 {
            return Ok(0);
        }
        let fd = socket.as_fd().as_raw_fd();
        let headers = self.headers.as_mut_ptr();
        // SAFETY: the first `filled` headers point into boxes of `self` and at the data lent by
        // `datagrams`, all of which live through the call.
        let sent = unsafe { libc::sendmmsg(fd, headers, filled, libc::MSG_DONTWAIT) };
        usize::try_from(sent).map_err(|_| io::Error::last_os_error())
    }
}

fn fill(
    header: &mut libc::mmsghdr,
    iovec: &mut libc::iovec,
    name: &mut Address,
    name_length: usize,
    control: Option<(&mut Control, usize)>,
) {
    let message = &mut header.msg_hdr;
    message.msg_name = ptr::from_mut(name).cast();
    message.msg_namelen = libc::socklen_t::try_from(name_length).unwrap_or(0);
    message.msg_iov = ptr::from_mut(iovec);
    message.msg_iovlen = 1;
    (message.msg_control, message.msg_controllen) = match control {
        Some((control, length)) => (ptr::from_mut(control).cast(), length),
        None => (ptr::null_mut(), 0),
    };
    message.msg_flags = 0;
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use nix::sys::socket::{setsockopt, sockopt};

    use super::*;

    /// A socket that reports where datagrams were sent to and how many were dropped.
    fn socket(local: &str) -> (UdpSocket, SocketAddr) {
        let socket = UdpSocket::bind(local).expect("a port");
        setsockopt(&socket, sockopt::RxqOvfl, &1).expect("set");
        let address = socket.local_addr().expect("bound");
        match address.is_ipv4() {
            true => setsockopt(&socket, sockopt::Ipv4OrigDstAddr, &true).expect("set"),
            false => setsockopt(&socket, sockopt::Ipv6OrigDstAddr, &true).expect("set"),
        }
        (socket, address)
    }

    #[test]
    fn batches_arrive_with_their_addresses_and_lengths() {
        for local in ["127.0.0.1:0", "[::1]:0"] {
            let (ours, from) = socket(local);
            let (theirs, to) = socket(local);
            let texts: [&[u8]; 3] = [b"one", b"", b"longer than its buffer"];
            let source = Some(Source { ip: from.ip(), dscp: 46, is_echoed: false });
            let datagrams = texts.iter().map(|data| Datagram { to, data, source });
            let mut messages = Messages::new(4, 4);
            assert_eq!(messages.send(&ours, datagrams).expect("sent"), 3);

            let mut space = [[0; 8]; 4];
            let buffers = space.iter_mut().map(|buffer| &mut buffer[..]);
            assert_eq!(messages.receive(&theirs, buffers).expect("received"), 3);
            for (nth, text) in texts.iter().enumerate() {
                let received = messages.received(nth).expect("an address");
                assert_eq!((received.from, received.to()), (from, Some(to)));
                assert_eq!(received.length, text.len(), "also if it was truncated");
                let kept = text.len().min(8);
                assert_eq!(space[nth][..kept], text[..kept]);
            }
            let buffers = space.iter_mut().map(|buffer| &mut buffer[..]);
            assert_eq!(messages.receive(&theirs, buffers).expect("no error"), 0);
        }
    }

    #[test]
    fn the_kernel_counts_what_it_drops_and_says_what_was_refused() {
        let (ours, from) = socket("127.0.0.1:0");
        let (theirs, to) = socket(&sbc_kit::ports::free_local().to_string());
        setsockopt(&theirs, sockopt::RcvBuf, &0).expect("the least");
        let mut messages = Messages::new(64, 1);
        let flood = || std::iter::repeat_n(Datagram { to, data: &[7; 1_000], source: None }, 64);
        let mut space = vec![0; 64 * 1_000];
        for _ in 0..2 {
            assert_eq!(messages.send(&ours, flood()).expect("sent"), 64);
            assert!(messages.receive(&theirs, space.chunks_mut(1_000)).expect("some") < 64);
        }
        assert!(messages.received(0).expect("an address").dropped() > Some(0));
        assert_eq!(messages.received(1).and_then(|second| second.dropped()), None);

        setsockopt(&ours, sockopt::Ipv4RecvErr, &true).expect("set");
        drop(theirs);
        let data = b"nobody";
        let lost = [Datagram { to, data, source: None }];
        assert_eq!(messages.send(&ours, lost.into_iter()).expect("sent"), 1);
        let error = messages.receive_error(&ours, &mut space).expect("an error");
        assert_eq!(error, Unreached { to, errno: libc::ECONNREFUSED, length: data.len() });
        assert_eq!(space[..data.len()], *data);
        assert_eq!(messages.receive_error(&ours, &mut space), None);
        assert_ne!(from, to);
    }
}
