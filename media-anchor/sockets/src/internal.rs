//! Datagrams between the relay's internal ports and a peer inside the process, without the kernel.
//!
//! ```text
//! relay thread ── a queue for each socket, which the peer reads at its own pace ──▶ InternalSocket
//! RelayQueue ◀── a queue for each thread, with one wake-up for all that waits ───── InternalSocket
//! ```
//!
//! The addresses are only names for SDP. No socket of the kernel has them, so nothing from a network
//! gets in. Neither end waits for the other: a full queue refuses the datagram.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;

use crate::Waker;

/// The ports of the sockets. They are used in turn, so a closed one rests as long as possible.
const PORTS: RangeInclusive<u16> = 32_768..=65_535;
/// The datagrams that wait in a socket: 2.5 s of audio.
const SOCKET_DATAGRAMS_MAX: usize = 128;
/// The datagrams that wait for a relay thread.
const RELAY_DATAGRAMS_MAX: usize = 8_192;

/// The queues between the relay threads and all [`InternalSocket`]s.
pub struct InternalNetwork {
    relays: Box<[RelayInlet]>,
    /// For each port pair of the relay, the thread that has had it last; from the first pair on.
    threads: OnceLock<Box<[AtomicUsize]>>,
    /// For each of [`PORTS`], from the first socket on.
    sockets: OnceLock<Box<[ArcSwapOption<SocketInlet>]>>,
    /// The number of ports that were tried for sockets.
    tried: AtomicUsize,
}

struct RelayInlet {
    /// Boxes keep the queue small on a node that never uses it.
    queue: SyncSender<Box<InternalDatagram>>,
    waker: Waker,
    /// The thread has been woken, and has not begun to empty the queue.
    is_woken: AtomicBool,
    refused: AtomicU64,
}

struct SocketInlet {
    address: SocketAddr,
    /// The only port of the relay whose datagrams it takes; 0 for none.
    relay_port: AtomicU16,
    queue: SyncSender<Vec<u8>>,
}

/// A datagram for a port of the relay.
#[derive(Debug, PartialEq, Eq)]
pub struct InternalDatagram {
    pub from: SocketAddr,
    pub to: SocketAddr,
    pub data: Vec<u8>,
}

/// The socket's owner has left too many datagrams unread.
#[derive(Debug, PartialEq, Eq)]
pub struct SocketFull;

impl InternalNetwork {
    /// The network, and the end of each relay thread.
    ///
    /// # Errors
    /// When the process is out of descriptors.
    pub fn new(threads: usize) -> io::Result<(Arc<InternalNetwork>, Vec<RelayQueue>)> {
        let mut relays = Vec::new();
        let mut receivers = Vec::new();
        for _ in 0..threads {
            let (queue, receiver) = sync_channel(RELAY_DATAGRAMS_MAX);
            let (is_woken, refused) = Default::default();
            relays.push(RelayInlet { queue, waker: Waker::new()?, is_woken, refused });
            receivers.push(receiver);
        }
        let network = Arc::new(InternalNetwork {
            relays: relays.into(),
            threads: OnceLock::new(),
            sockets: OnceLock::new(),
            tried: AtomicUsize::new(0),
        });
        let end = |(thread, queue)| RelayQueue { network: Arc::clone(&network), thread, queue };
        let ends = receivers.into_iter().enumerate().map(end).collect();
        Ok((network, ends))
    }

    /// Leads the datagrams for a port pair of the relay to a thread.
    pub fn assign(&self, port: u16, thread: usize) {
        let table = || (0..=pair_of(u16::MAX)).map(|_| AtomicUsize::new(0)).collect();
        self.threads.get_or_init(table)[pair_of(port)].store(thread, Ordering::Release);
    }

    /// Opens a socket at a free port of `ip`; `None` if there is none.
    pub fn bind(self: &Arc<Self>, ip: IpAddr) -> Option<InternalSocket> {
        let slots = self.sockets.get_or_init(|| PORTS.map(|_| ArcSwapOption::empty()).collect());
        let (queue, received) = sync_channel(SOCKET_DATAGRAMS_MAX);
        for _ in PORTS {
            let index = self.tried.fetch_add(1, Ordering::Relaxed) % slots.len();
            let address = SocketAddr::new(ip, PORTS.start() + u16::try_from(index).ok()?);
            let relay_port = AtomicU16::new(0);
            let inlet = Arc::new(SocketInlet { address, relay_port, queue: queue.clone() });
            let free = None::<Arc<SocketInlet>>;
            if slots[index].compare_and_swap(&free, Some(Arc::clone(&inlet))).is_none() {
                let network = Arc::clone(self);
                return Some(InternalSocket { network, inlet, received, relay: None });
            }
        }
        None
    }

    fn relay_of(&self, port: u16) -> Option<&RelayInlet> {
        self.relays.get(self.threads.get()?[pair_of(port)].load(Ordering::Acquire))
    }

    fn slot_of(&self, port: u16) -> Option<&ArcSwapOption<SocketInlet>> {
        self.sockets.get()?.get(usize::from(port.checked_sub(*PORTS.start())?))
    }
}

fn pair_of(port: u16) -> usize {
    usize::from(port / 2)
}

/// The end of a peer. Like a connected UDP socket, it exchanges datagrams with one port of the relay.
pub struct InternalSocket {
    network: Arc<InternalNetwork>,
    inlet: Arc<SocketInlet>,
    received: Receiver<Vec<u8>>,
    relay: Option<SocketAddr>,
}

impl InternalSocket {
    pub fn address(&self) -> SocketAddr {
        self.inlet.address
    }

    /// Chooses the port of the relay. Until then, nothing is sent or received.
    pub fn connect(&mut self, relay: SocketAddr) {
        self.relay = Some(relay);
        self.inlet.relay_port.store(relay.port(), Ordering::Release);
    }

    /// The oldest datagram that waits. Its arrival wakes no thread.
    pub fn receive(&self) -> Option<Vec<u8>> {
        self.received.try_recv().ok()
    }

    /// A datagram that finds the queue full is counted for [`RelayQueue::take_refused`].
    pub fn send(&self, data: Vec<u8>) {
        let Some(to) = self.relay else { return };
        let Some(relay) = self.network.relay_of(to.port()) else { return };
        let datagram = InternalDatagram { from: self.address(), to, data };
        if relay.queue.try_send(Box::new(datagram)).is_err() {
            relay.refused.fetch_add(1, Ordering::Relaxed);
        }
        if !relay.is_woken.swap(true, Ordering::AcqRel) {
            relay.waker.wake();
        }
    }
}

impl Drop for InternalSocket {
    fn drop(&mut self) {
        if let Some(slot) = self.network.slot_of(self.address().port()) {
            slot.store(None);
        }
    }
}

/// The end of a relay thread. Watch its [waker](RelayQueue::waker), and [take](RelayQueue::take) the
/// datagrams after each wake-up.
pub struct RelayQueue {
    network: Arc<InternalNetwork>,
    thread: usize,
    queue: Receiver<Box<InternalDatagram>>,
}

impl RelayQueue {
    fn inlet(&self) -> &RelayInlet {
        &self.network.relays[self.thread]
    }

    pub fn waker(&self) -> &Waker {
        &self.inlet().waker
    }

    /// The datagrams that wait. The next one that is sent wakes the thread again.
    pub fn take(&self) -> Vec<InternalDatagram> {
        // Unlike a store, the swap sees the datagrams of all senders that have found the flag set.
        self.inlet().is_woken.swap(false, Ordering::AcqRel);
        self.queue.try_iter().take(RELAY_DATAGRAMS_MAX).map(|datagram| *datagram).collect()
    }

    /// The number of datagrams that have found the queue full since the last call.
    pub fn take_refused(&self) -> u64 {
        self.inlet().refused.swap(0, Ordering::Relaxed)
    }

    /// Sends from a port of the relay. As with UDP, it is not an error if no socket at `to` is
    /// connected to that port.
    ///
    /// # Errors
    /// See [`SocketFull`].
    pub fn send(&self, from_port: u16, to: SocketAddr, data: &[u8]) -> Result<(), SocketFull> {
        let Some(slot) = self.network.slot_of(to.port()) else { return Ok(()) };
        let socket = slot.load();
        let Some(socket) = socket.as_deref() else { return Ok(()) };
        if socket.address != to || socket.relay_port.load(Ordering::Acquire) != from_port {
            return Ok(());
        }
        match socket.queue.try_send(data.to_vec()) {
            Err(TrySendError::Full(_)) => Err(SocketFull),
            Ok(()) | Err(TrySendError::Disconnected(_)) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::time::Duration;

    use super::*;
    use crate::{Events, Poller};

    const PEER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 200, 0, 1));
    const RELAY: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(127, 200, 0, 0)), 10_000);

    /// A socket that is connected to [`RELAY`], and the ends of two threads, of which the last has that port.
    fn connected() -> (InternalSocket, Vec<RelayQueue>) {
        let (network, relays) = InternalNetwork::new(2).unwrap();
        network.assign(RELAY.port(), 1);
        let mut socket = network.bind(PEER).unwrap();
        socket.connect(RELAY);
        (socket, relays)
    }

    #[test]
    fn a_socket_takes_only_the_datagrams_of_its_relay_port_for_its_address() {
        let (socket, relays) = connected();
        let former_node = SocketAddr::from(([127, 201, 0, 1], socket.address().port()));
        relays[1].send(RELAY.port() + 1, socket.address(), b"RTCP").unwrap();
        relays[1].send(RELAY.port(), former_node, b"stale").unwrap();
        relays[1].send(RELAY.port(), (PEER, 9).into(), b"no socket").unwrap();
        relays[1].send(RELAY.port(), socket.address(), b"audio").unwrap();
        assert_eq!([socket.receive(), socket.receive()], [Some(b"audio".to_vec()), None]);
    }

    #[test]
    fn the_thread_of_a_port_is_woken_once_for_all_that_waits() {
        let (socket, relays) = connected();
        let poller = Poller::new().unwrap();
        poller.add_waker(relays[1].waker(), 7).unwrap();
        let mut events = Events::new(2);
        let mut wakes_after = |byte| {
            socket.send(vec![byte]);
            poller.wait(&mut events, Some(Duration::ZERO)).unwrap();
            events.len()
        };
        assert_eq!([1, 2].map(&mut wakes_after), [1, 0]);
        let sent = |byte| InternalDatagram { from: socket.address(), to: RELAY, data: vec![byte] };
        assert_eq!(relays[0].take(), []);
        assert_eq!(relays[1].take(), [sent(1), sent(2)]);
        assert_eq!(wakes_after(3), 1);
    }

    #[test]
    fn a_full_queue_refuses_datagrams_until_it_is_read() {
        let (socket, relays) = connected();
        let send = || relays[1].send(RELAY.port(), socket.address(), b"audio");
        (0..SOCKET_DATAGRAMS_MAX).for_each(|_| send().unwrap());
        assert_eq!(send(), Err(SocketFull));
        socket.receive().unwrap();
        assert_eq!(send(), Ok(()));

        (0..RELAY_DATAGRAMS_MAX + 3).for_each(|_| socket.send(Vec::new()));
        assert_eq!(relays[1].take().len(), RELAY_DATAGRAMS_MAX);
        assert_eq!([relays[1].take_refused(), relays[1].take_refused()], [3, 0]);
    }

    #[test]
    fn ports_are_used_in_turn_and_never_twice_at_a_time() {
        let (network, _) = InternalNetwork::new(1).unwrap();
        let kept = network.bind(PEER).unwrap();
        let ports = PORTS.map(|_| network.bind(PEER).unwrap().address().port());
        assert!(ports.eq(PORTS.skip(1).chain([PORTS.start() + 1])));
        assert_eq!(kept.address().port(), *PORTS.start());
    }
}
