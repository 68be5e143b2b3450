//! One UDP listener of one shard. Datagrams leave in batches at the end of a wake-up; those
//! that a full socket refuses wait in a bounded queue. ICMP errors are matched to the
//! message that caused them.

use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};

use bytes::Bytes;
use hashbrown::DefaultHashBuilder;
use media_sockets::Messages;
use sbc_contract::net::{Flow, InterfaceId, Transport};
use sbc_contract::{SendError, SendToken};
use socket2::Socket;

use super::mmsg::{Datagram, RecvBatch};
use super::{Settings, send_error, sockopt};

/// Sent messages that an ICMP error can still be matched to.
const RECENT_MAX: usize = 512;
/// The number of bytes of a datagram that are hashed to identify it. An ICMP error that quotes less
/// is matched by its destination only.
const FINGERPRINT_BYTES: usize = 256;

struct Outgoing {
    to: SocketAddr,
    data: Bytes,
    token: Option<SendToken>,
}

/// Identifies a sent message. Only a hash is kept: hundreds of whole messages would displace newer
/// ones from the processor's cache.
struct Sent {
    to: SocketAddr,
    fingerprint: u64,
    token: SendToken,
}

/// ICMP errors of one wake-up that are passed to the other shards.
const UNMATCHED_MAX: usize = 64;

/// An ICMP error about a datagram that did not arrive.
#[derive(Clone, Debug)]
pub struct Unreached {
    pub local: SocketAddr,
    pub to: SocketAddr,
    pub errno: i32,
    /// The beginning of the datagram.
    pub quote: Bytes,
}

/// The token of a message that could not be sent, and the reason.
pub type Failure = (SendToken, SendError);

/// A UDP socket and its send queue.
pub struct UdpListener {
    socket: Socket,
    interface: InterfaceId,
    local: SocketAddr,
    queue: VecDeque<Outgoing>,
    queue_max: usize,
    recent: VecDeque<Sent>,
    fingerprints: DefaultHashBuilder,
    /// The kernel's count of dropped datagrams, which wraps around.
    dropped: u32,
    is_floating: bool,
    is_fenced: bool,
    /// True while the socket is full and we wait until it is writable.
    pub blocked: bool,
    /// Whether its shard already receives from it.
    pub watched: bool,
}

/// The result of a flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flushed {
    pub datagrams: u64,
    pub bytes: u64,
    pub errors: u64,
}

impl UdpListener {
    /// Binds `local`.
    ///
    /// # Errors
    /// If the address cannot be bound.
    pub fn bind(
        interface: InterfaceId,
        local: SocketAddr,
        settings: &Settings,
    ) -> io::Result<UdpListener> {
        let socket = sockopt::udp_listener(local, settings)?;
        // For port 0 (tests), the port that the system chose.
        let local = socket.local_addr()?.as_socket().unwrap_or(local);
        Ok(UdpListener {
            socket,
            interface,
            local,
            queue: VecDeque::new(),
            queue_max: settings.udp_queue_max,
            recent: VecDeque::new(),
            fingerprints: DefaultHashBuilder::default(),
            dropped: 0,
            is_floating: settings.floating.contains(&local.ip()),
            is_fenced: settings.is_fenced,
            blocked: false,
            watched: false,
        })
    }

    pub fn local(&self) -> SocketAddr {
        self.local
    }

    pub fn is_floating(&self) -> bool {
        self.is_floating
    }

    pub fn interface(&self) -> InterfaceId {
        self.interface
    }

    /// Moves the socket to another interface.
    pub fn set_interface(&mut self, interface: InterfaceId) {
        self.interface = interface;
    }

    /// The number of datagrams in the send queue.
    pub fn queued(&self) -> usize {
        self.queue.len()
    }

    /// The flow of a datagram from `remote`.
    pub fn flow(&self, remote: SocketAddr) -> Flow {
        Flow {
            interface: self.interface,
            transport: Transport::Udp,
            local: self.local,
            remote,
            conn: None,
        }
    }

    /// Receives one batch and gives each datagram to `each`. Returns the number of datagrams, and
    /// how many the kernel has dropped since the last batch.
    pub fn receive(
        &mut self,
        batch: &mut RecvBatch,
        mut each: impl FnMut(Flow, &[u8]),
    ) -> io::Result<(usize, u32)> {
        let mut dropped = self.dropped;
        let count = batch.receive(&self.socket, |Datagram { from, data, dropped: so_far }| {
            dropped = so_far.unwrap_or(dropped);
            each(self.flow(from), data);
        })?;
        let more = dropped.wrapping_sub(self.dropped);
        self.dropped = dropped;
        Ok((count, more))
    }

    /// Queues one datagram for the next flush; false when the queue is full.
    pub fn send(&mut self, to: SocketAddr, data: Bytes, token: Option<SendToken>) -> bool {
        if self.queue.len() >= self.queue_max {
            return false;
        }
        self.queue.push_back(Outgoing { to, data, token });
        true
    }

    /// Sends the queued datagrams until the socket is full. Failures are added to `failed`. With
    /// `awaits_address`, a datagram that a lapse of the lease holds back only counts as lost.
    pub fn flush(
        &mut self,
        batch: &mut Messages,
        failed: &mut Vec<Failure>,
        awaits_address: bool,
    ) -> Flushed {
        let mut done = Flushed::default();
        // Each pending ICMP error, even from another destination, fails one send without trying the
        // datagram. So retry, several times if many errors arrive.
        let mut refusals = 0;
        self.blocked = false;
        while !self.queue.is_empty() {
            let datagrams = self.queue.iter().map(|out| media_sockets::Datagram {
                to: out.to,
                data: &out.data,
                source: None,
            });
            match batch.send(&self.socket, datagrams) {
                Ok(count) => {
                    refusals = 0;
                    for out in self.queue.drain(..count.min(self.queue.len())) {
                        done.datagrams += 1;
                        done.bytes += u64::try_from(out.data.len()).unwrap_or(0);
                        if let Some(token) = out.token {
                            if self.recent.len() >= RECENT_MAX {
                                self.recent.pop_front();
                            }
                            let fingerprint = fingerprint(&self.fingerprints, &out.data);
                            self.recent.push_back(Sent { to: out.to, fingerprint, token });
                        }
                    }
                }
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    self.blocked = true;
                    break;
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) if refusals < refusals_max(&e) => refusals += 1,
                Err(e) => {
                    refusals = 0;
                    done.errors += 1;
                    if let Some(Outgoing { token: Some(token), .. }) = self.queue.pop_front()
                        && !(awaits_address && self.is_lapse(&e))
                    {
                        failed.push((token, send_error(e.raw_os_error().unwrap_or(0))));
                    }
                }
            }
        }
        done
    }

    /// Whether a datagram was refused because the lease of its source address has lapsed: the fence
    /// has dropped it, or the address is off its device.
    fn is_lapse(&self, error: &io::Error) -> bool {
        if !self.is_floating {
            return false;
        }
        let is_gone = |error: io::Error| error.kind() == io::ErrorKind::AddrNotAvailable;
        (self.is_fenced && error.raw_os_error() == Some(libc::EPERM))
            || std::net::UdpSocket::bind((self.local.ip(), 0)).is_err_and(is_gone)
    }

    /// Empties the error queue and returns the number of errors. Errors about messages of this
    /// socket are added to `failed`, the others to `unmatched`: when sockets share an address, the
    /// kernel may report an error to a socket other than the sender.
    pub fn drain_errors(
        &mut self,
        batch: &mut RecvBatch,
        failed: &mut Vec<Failure>,
        unmatched: &mut Vec<Unreached>,
    ) -> u64 {
        let mut count = 0;
        while let Some((to, errno, quote)) = batch.receive_error(&self.socket) {
            count += 1;
            let error =
                Unreached { local: self.local, to, errno, quote: Bytes::copy_from_slice(quote) };
            match self.sent(&error) {
                Some(failure) => failed.push(failure),
                None if unmatched.len() < UNMATCHED_MAX => unmatched.push(error),
                None => {}
            }
        }
        // Clear the socket's own pending error, which would fail the next call.
        let _ = self.socket.take_error();
        count
    }
}

impl UdpListener {
    /// Finds the message that an ICMP error is about.
    pub fn sent(&mut self, error: &Unreached) -> Option<Failure> {
        let Unreached { to, errno, quote, .. } = error;
        let quoted = fingerprint(&self.fingerprints, quote);
        let hit = self.recent.iter().rposition(|sent| sent.to == *to && sent.fingerprint == quoted);
        let short = quote.len() < FINGERPRINT_BYTES;
        let hit = hit.or_else(|| self.recent.iter().rposition(|sent| short && sent.to == *to));
        let sent = hit.and_then(|i| self.recent.remove(i))?;
        Some((sent.token, send_error(*errno)))
    }
}

fn fingerprint(fingerprints: &DefaultHashBuilder, message: &[u8]) -> u64 {
    fingerprints.hash_one(message.get(..FINGERPRINT_BYTES).unwrap_or(message))
}

/// The number of retries of a datagram. "Connection refused" is always about an earlier datagram;
/// other errors may be about this one.
fn refusals_max(error: &io::Error) -> u32 {
    if error.kind() == io::ErrorKind::ConnectionRefused { 64 } else { 1 }
}

impl AsFd for UdpListener {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}
