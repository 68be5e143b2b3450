//! A netlink socket with non-blocking receive, and with large buffers if allowed.
//!
//! The kernel handles a request inside `sendto`. Its replies are in the receive queue when the call
//! returns, so this file never has to wait.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, NetlinkAddr, bind, recv, sendto, setsockopt, sockopt};
use socket2::{Socket, Type};

use super::{Messages, MsgBuf, NLM_F_DUMP, NLM_F_REQUEST, NlMsgView, ne32};

/// The netlink protocols in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bus {
    Route,
    Netfilter,
    Ipsec,
}

/// The reason why no message was received.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RecvError {
    /// The receive queue is empty.
    Empty,
    /// The kernel dropped messages because the buffer was full (ENOBUFS). Their content is unknown.
    Overrun,
    Errno(Errno),
}

/// A socket with its receive buffer.
pub(crate) struct NetlinkSocket {
    fd: OwnedFd,
    buf: Vec<u8>,
    seq: u32,
}

/// Size of the receive buffer. The kernel fills dumps up to 32 KiB.
const RECV_LEN: usize = 64 * 1024;
/// Requested size of the socket buffers. Without CAP_NET_ADMIN on the host, `net.core.[rw]mem_max`
/// limits it.
const SOCKET_BUFFER: usize = 8 * 1024 * 1024;
/// Maximum number of datagrams with notices that are read in one call. More count as a change.
const NOTICES_MAX: usize = 256;

const NETLINK_CAP_ACK: libc::c_int = 10;
const NETLINK_EXT_ACK: libc::c_int = 11;

/// Enables a netlink option. Older kernels lack some options, which only makes errors less
/// detailed.
fn set_netlink_option(fd: &OwnedFd, option: libc::c_int) {
    let on: libc::c_int = 1;
    let len = libc::socklen_t::try_from(size_of_val(&on)).expect("4");
    // SAFETY: the value is a c_int that lives across the call, and `len` is its size.
    let result = unsafe {
        libc::setsockopt(fd.as_raw_fd(), libc::SOL_NETLINK, option, (&raw const on).cast(), len)
    };
    if result != 0 {
        tracing::debug!(option, "netlink option not supported");
    }
}

impl NetlinkSocket {
    /// Opens a socket in the calling thread's network namespace that receives the notices of
    /// `groups` (bit n-1 for group n).
    pub(crate) fn open(bus: Bus, groups: u32) -> io::Result<Self> {
        let protocol = match bus {
            Bus::Route => libc::NETLINK_ROUTE,
            Bus::Netfilter => libc::NETLINK_NETFILTER,
            Bus::Ipsec => libc::NETLINK_XFRM,
        };
        let (domain, kind) = (libc::AF_NETLINK.into(), Type::RAW.nonblocking());
        let fd = OwnedFd::from(Socket::new(domain, kind, Some(protocol.into()))?);
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        // Forced sizes need CAP_NET_ADMIN in the initial user namespace. Pods and tests get what
        // the sysctls allow, and batches are split if that is too small.
        if setsockopt(&fd, sockopt::SndBufForce, &SOCKET_BUFFER).is_err() {
            setsockopt(&fd, sockopt::SndBuf, &SOCKET_BUFFER)?;
        }
        if setsockopt(&fd, sockopt::RcvBufForce, &SOCKET_BUFFER).is_err() {
            setsockopt(&fd, sockopt::RcvBuf, &SOCKET_BUFFER)?;
        }
        // Errors name the refused attribute, and do not repeat the request.
        for option in [NETLINK_EXT_ACK, NETLINK_CAP_ACK] {
            set_netlink_option(&fd, option);
        }
        Ok(NetlinkSocket { fd, buf: vec![0; RECV_LEN], seq: 0 })
    }

    /// The next sequence number; never 0.
    pub(crate) fn next_seq(&mut self) -> u32 {
        self.seq = self.seq.wrapping_add(1).max(1);
        self.seq
    }

    /// Sends everything in `msgs` as one datagram: one transaction for nf_tables.
    pub(crate) fn send(&self, msgs: &MsgBuf) -> Result<(), Errno> {
        self.send_bytes(msgs.bytes())
    }

    pub(crate) fn send_bytes(&self, bytes: &[u8]) -> Result<(), Errno> {
        let kernel = NetlinkAddr::new(0, 0);
        let sent = sendto(self.fd.as_raw_fd(), bytes, &kernel, MsgFlags::empty())?;
        if sent == bytes.len() { Ok(()) } else { Err(Errno::EMSGSIZE) }
    }

    /// Receives one datagram.
    pub(crate) fn recv(&mut self) -> Result<Messages<'_>, RecvError> {
        let got = loop {
            match recv(self.fd.as_raw_fd(), &mut self.buf, MsgFlags::MSG_DONTWAIT) {
                Err(Errno::EINTR) => {}
                other => break other,
            }
        };
        match got {
            Ok(len) => Ok(Messages::new(self.buf.get(..len).unwrap_or(&[]))),
            Err(Errno::EAGAIN) => Err(RecvError::Empty),
            Err(Errno::ENOBUFS) => Err(RecvError::Overrun),
            Err(errno) => Err(RecvError::Errno(errno)),
        }
    }

    /// Sends a request with the number `seq` that has one reply, and returns what `read` makes of it.
    pub(crate) fn ask<T>(
        &mut self,
        request: &MsgBuf,
        seq: u32,
        read: impl FnOnce(&NlMsgView<'_>) -> T,
    ) -> Option<T> {
        self.send(request).ok()?;
        loop {
            if let Some(reply) = self.recv().ok()?.find(|message| message.seq == seq) {
                return Some(read(&reply));
            }
        }
    }

    /// Asks for a listing, and passes each of its messages to `each`.
    pub(crate) fn dump(
        &mut self,
        kind: u16,
        header: &[u8],
        attrs: &[(u16, &[u8])],
        mut each: impl FnMut(&NlMsgView<'_>),
    ) -> io::Result<()> {
        let (mut request, seq) = (MsgBuf::new(), self.next_seq());
        request.message(kind, NLM_F_REQUEST | NLM_F_DUMP, seq, header);
        attrs.iter().for_each(|(kind, value)| request.attr(*kind, value));
        request.finish();
        self.send(&request)?;
        loop {
            let messages = self.recv().map_err(|error| match error {
                RecvError::Empty => io::Error::from(io::ErrorKind::UnexpectedEof),
                RecvError::Overrun => Errno::ENOBUFS.into(),
                RecvError::Errno(errno) => errno.into(),
            })?;
            for message in messages.filter(|message| message.seq == seq) {
                if !message.is_done() && message.errno().is_none() {
                    each(&message);
                    continue;
                }
                // The end of a listing and an error both begin with 0 or a negative errno.
                return match ne32(message.payload).map_or(0, u32::cast_signed) {
                    0.. => Ok(()),
                    errno => Err(io::Error::from_raw_os_error(errno.saturating_neg())),
                };
            }
        }
    }

    /// Reads the waiting notices. Returns whether one of them matters, or may have been lost.
    pub(crate) fn has_notice(&mut self, matters: impl Fn(&NlMsgView<'_>) -> bool) -> bool {
        let mut is_found = false;
        for _ in 0..NOTICES_MAX {
            match self.recv() {
                Ok(mut messages) => is_found |= messages.any(|message| matters(&message)),
                Err(RecvError::Empty) => return is_found,
                Err(RecvError::Overrun | RecvError::Errno(_)) => return true,
            }
        }
        true
    }

    /// Discards all queued messages, after a failed exchange.
    pub(crate) fn drain(&mut self) {
        while !matches!(self.recv(), Err(RecvError::Empty | RecvError::Errno(_))) {}
    }
}

impl AsFd for NetlinkSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }
}
