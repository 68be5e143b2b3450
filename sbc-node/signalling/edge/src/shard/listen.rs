//! The listeners of a shard: opened at the start, opened and closed when interfaces change.
//!
//! [`open`] needs no shard: a reload opens the new sockets for all shards before it gives them to
//! any, so that a failure changes nothing.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use media_sockets::{Interest, Poller};
use sbc_contract::net::{Interface, InterfaceId, Listener, Transport};
use socket2::Socket;

use super::Machine;
use super::run::{Shard, TCP_TOKEN, UDP_TOKEN};
use crate::transport::udp::UdpListener;
use crate::transport::{self, sockopt};

/// A bound socket that is to be given to its shard.
pub struct Opened {
    interface: InterfaceId,
    socket: OpenedSocket,
}

enum OpenedSocket {
    Udp(Box<UdpListener>),
    Stream(Transport, Socket),
}

/// Opens one listener.
///
/// # Errors
/// If the address cannot be bound.
pub fn open(
    interface: InterfaceId,
    listener: &Listener,
    settings: &transport::Settings,
) -> io::Result<Opened> {
    let local = listener.local;
    let socket = match listener.transport {
        Transport::Udp => {
            OpenedSocket::Udp(Box::new(UdpListener::bind(interface, local, settings)?))
        }
        Transport::Sctp => OpenedSocket::Stream(
            Transport::Sctp,
            transport::sctp::listener(interface, local, settings)?,
        ),
        transport => OpenedSocket::Stream(transport, sockopt::tcp_listener(local, settings)?),
    };
    Ok(Opened { interface, socket })
}

/// A listener for connections; `Tcp` holds its socket.
pub(super) struct StreamListener {
    pub(super) interface: InterfaceId,
    pub(super) transport: Transport,
    pub(super) local: SocketAddr,
    number: usize,
    watched: bool,
}

impl<M: Machine> Shard<M> {
    /// The bound address of each listener; for a configured port 0, with the
    /// port that the system chose.
    pub fn locals(&self) -> Vec<(InterfaceId, Transport, SocketAddr)> {
        let udp = self.udp.iter().flatten();
        let udp = udp.map(|u| (u.interface(), Transport::Udp, u.local()));
        let tcp = self.tcp_listeners.iter().map(|t| (t.interface, t.transport, t.local));
        udp.chain(tcp).collect()
    }

    /// Opens the listeners that the shard starts with.
    pub(super) fn listen(&mut self, interfaces: Arc<[Interface]>) -> io::Result<()> {
        let mut opened = Vec::new();
        for interface in interfaces.iter() {
            for listener in interface.sockets() {
                opened.push(open(interface.id, listener, &self.transport)?);
            }
        }
        self.take_listeners(interfaces, opened);
        self.watch_listeners()
    }

    /// Applies changed interfaces. Sockets in `opened` can send at once, but receive only from
    /// [`Shard::watch_listeners`] on. Listeners that no interface has any more close; those that
    /// now belong to another interface move to it. Connections stay open.
    pub(super) fn take_listeners(&mut self, interfaces: Arc<[Interface]>, opened: Vec<Opened>) {
        for Opened { interface, socket } in opened {
            match socket {
                OpenedSocket::Udp(socket) => match self.udp.iter().position(Option::is_none) {
                    Some(free) => self.udp[free] = Some(*socket),
                    None => self.udp.push(Some(*socket)),
                },
                OpenedSocket::Stream(transport, socket) => {
                    match self.tcp.add_listener(interface, transport, socket) {
                        Ok((local, number)) => {
                            let watched = false;
                            let listener =
                                StreamListener { interface, transport, local, number, watched };
                            self.tcp_listeners.push(listener);
                        }
                        Err(error) => tracing::error!(%error, "a listener has no address"),
                    }
                }
            }
        }
        for slot in &mut self.udp {
            let Some(socket) = slot else { continue };
            match owner(&interfaces, Transport::Udp, socket.local(), socket.interface()) {
                Some(id) => socket.set_interface(id),
                None => *slot = None,
            }
        }
        let tcp = &mut self.tcp;
        self.tcp_listeners.retain_mut(|listener| {
            match owner(&interfaces, listener.transport, listener.local, listener.interface) {
                Some(id) => {
                    listener.interface = id;
                    tcp.set_listener_interface(listener.number, id);
                    true
                }
                None => {
                    tcp.unlisten(listener.number);
                    false
                }
            }
        });
        self.interfaces = interfaces;
    }

    /// Starts to receive on the listeners added by [`Shard::take_listeners`].
    pub(super) fn watch_listeners(&mut self) -> io::Result<()> {
        for (index, slot) in self.udp.iter_mut().enumerate() {
            if let Some(socket) = slot.as_mut().filter(|s| !s.watched) {
                self.poller.add(&*socket, udp_token(index), Interest::READ)?;
                socket.watched = true;
            }
        }
        for listener in self.tcp_listeners.iter_mut().filter(|d| !d.watched) {
            let token = TCP_TOKEN | u64::try_from(listener.number).unwrap_or(0);
            self.tcp.watch(listener.number, &self.poller, token)?;
            listener.watched = true;
        }
        Ok(())
    }
}

/// The interface that a bound socket belongs to: its current one if that still lists the address,
/// otherwise another that lists it. Retired listeners come last, so that a renamed interface takes
/// over the sockets of the old name.
fn owner(
    interfaces: &[Interface],
    transport: Transport,
    local: SocketAddr,
    now: InterfaceId,
) -> Option<InterfaceId> {
    let lists = |i: &&Interface| {
        i.listeners.iter().any(|l| l.transport == transport && same(l.local, local) && !l.retired)
    };
    let retires = |i: &&Interface| {
        i.listeners.iter().any(|l| l.transport == transport && same(l.local, local))
    };
    let all = || interfaces.iter();
    let kept = all().find(|i| i.id == now && lists(i));
    kept.or_else(|| all().find(lists))
        .or_else(|| all().find(|i| i.id == now && retires(i)))
        .or_else(|| all().find(retires))
        .map(|i| i.id)
}

/// Whether a configured address matches a bound one; port 0 matches any port.
pub(super) fn same(configured: SocketAddr, bound: SocketAddr) -> bool {
    configured == bound || (configured.port() == 0 && configured.ip() == bound.ip())
}

fn udp_token(index: usize) -> u64 {
    UDP_TOKEN | u64::try_from(index).unwrap_or(0)
}

pub(super) fn watch_udp(poller: &Poller, socket: &UdpListener, index: usize) {
    let interest = Interest { read: true, write: socket.blocked };
    if let Err(error) = poller.modify(socket, udp_token(index), interest) {
        tracing::error!(%error, "cannot watch a socket");
    }
}
