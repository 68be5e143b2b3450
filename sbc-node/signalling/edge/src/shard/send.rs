//! Sends a shard's messages: chooses the socket or connection and reports failures. Messages are
//! queued here and leave in batches at the end of a wake-up.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use bytes::Bytes;
use sbc_contract::net::{ConnId, Flow, INTERNAL, InterfaceId, Target, Transport};
use sbc_contract::{Destination, Input, SendError, SendToken};

use super::Machine;
use super::command::Command;
use super::listen::{StreamListener, same, watch_udp};
use super::queue::Parcel;
use super::run::Shard;
use crate::transport::remote_flow;
use crate::transport::tcp::{self, AddressLoss, Opening};
use crate::transport::udp::{UdpListener, Unreached};

impl<M: Machine> Shard<M> {
    pub(super) fn transmit(
        &mut self,
        dest: Destination,
        data: Bytes,
        token: Option<SendToken>,
        now: Instant,
    ) {
        let result = match dest {
            Destination::Flow(flow) => match flow.conn {
                // The connection has ended with the move of its address.
                None if flow.transport.is_reliable() => Err(SendError::Closed),
                None => self.send_datagram(flow, data, token),
                Some(conn) if remote_flow::split(conn).is_some() => {
                    match self.node.send_on_remote_flow(&flow, &data) {
                        true => Ok(()),
                        false => Err(SendError::Closed),
                    }
                }
                Some(conn) => self.send_conn(conn, flow, data, token),
            },
            Destination::Target { interface, target } => {
                self.send_target(interface, target, data, token, now)
            }
        };
        if let Err(error) = result {
            self.stats.unroutable.add(1);
            if let Some(token) = token {
                // Reported after the current input, like an error from the network.
                self.failures.push((token, error));
            }
        }
    }

    /// Sends a datagram from the node that holds its source address, as the receiver expects.
    fn send_datagram(
        &mut self,
        flow: Flow,
        data: Bytes,
        token: Option<SendToken>,
    ) -> Result<(), SendError> {
        if flow.local == INTERNAL {
            return self
                .node
                .send_internal(&flow, data)
                .then_some(())
                .ok_or(SendError::Unreachable);
        }
        match self.node.send_by_holder(&flow, &data) {
            Some(true) => Ok(()),
            Some(false) => Err(SendError::Unreachable),
            None => self.send_udp(flow.local, flow.remote, data, token),
        }
    }

    pub(super) fn send_udp(
        &mut self,
        local: SocketAddr,
        remote: SocketAddr,
        data: Bytes,
        token: Option<SendToken>,
    ) -> Result<(), SendError> {
        // Only the address counts: a retiring interface sends on the socket
        // that its successor now has.
        let listeners = self.udp.iter_mut().flatten();
        let mut ours = listeners.filter(|u| u.local() == local);
        let socket = ours.next().ok_or(SendError::Unreachable)?;
        if socket.send(remote, data, token) {
            Ok(())
        } else {
            self.stats.udp_queue_full.add(1);
            Err(SendError::Full)
        }
    }

    pub(super) fn send_conn(
        &mut self,
        conn: ConnId,
        flow: Flow,
        data: Bytes,
        token: Option<SendToken>,
    ) -> Result<(), SendError> {
        let owner = tcp::owner(conn);
        if owner == self.index {
            return self.tcp.send(conn, data, token, owner);
        }
        let handle = self.shards.get(owner).ok_or(SendError::Closed)?;
        let from = u8::try_from(self.index).unwrap_or(u8::MAX);
        match handle.parcel(Parcel::Transmit { flow, data, token, from }) {
            Ok(()) => {
                self.to_wake |= 1 << owner;
                Ok(())
            }
            Err(_) => {
                self.stats.handover_full.add(1);
                Err(SendError::Full)
            }
        }
    }

    pub(super) fn send_target(
        &mut self,
        interface: InterfaceId,
        target: Target,
        data: Bytes,
        token: Option<SendToken>,
        now: Instant,
    ) -> Result<(), SendError> {
        let remote = target.addr;
        match target.transport {
            Transport::Udp => {
                let bound = || self.udp.iter().flatten().map(UdpListener::local).chain([INTERNAL]);
                let local = self.local_for(interface, &target, bound);
                let local = local.ok_or(SendError::Unreachable)?;
                let flow = Flow { interface, transport: Transport::Udp, local, remote, conn: None };
                self.send_datagram(flow, data, token)
            }
            Transport::Tcp | Transport::Tls | Transport::Sctp => {
                let domain = self.front.domain(target.domain);
                let from = self.interfaces.iter().find(|i| i.id == interface);
                let from = from.ok_or(SendError::Unreachable)?;
                let target = from.from_here(target);
                let known = self.tcp.find(from, &target, domain.as_deref());
                if let Some(flow @ Flow { conn: Some(conn), .. }) = known {
                    return self.send_conn(conn, flow, data, token);
                }
                let conn = self.open_conn(interface, target, domain.as_deref(), now)?;
                self.tcp.send(conn, data, token, self.index)
            }
            // WebSocket clients do not listen, and the core addresses a front itself.
            _ => Err(SendError::Unreachable),
        }
    }

    /// Keeps the connection to a server open that has accepted a registration.
    pub(super) fn keep(&mut self, interface: InterfaceId, target: Target, until: Instant) {
        let domain = self.front.domain(target.domain);
        if let Some(interface) = self.interfaces.iter().find(|i| i.id == interface) {
            self.tcp.keep(interface, interface.from_here(target), domain.as_deref(), until);
        }
    }

    /// Sends all that is queued, and closes the connections at these local addresses.
    pub(super) fn disconnect(&mut self, addresses: &[IpAddr], loss: AddressLoss, now: Instant) {
        self.flush(now);
        self.tcp.close_at(addresses, loss, now, &self.stats);
    }

    /// The address from which an interface sends to `target`: that of the listener which the
    /// core writes into the message.
    fn local_for<I: Iterator<Item = SocketAddr>>(
        &self,
        interface: InterfaceId,
        target: &Target,
        bound: impl Fn() -> I,
    ) -> Option<SocketAddr> {
        let interface = self.interfaces.iter().find(|i| i.id == interface)?;
        let listener = interface.listener_for(target)?;
        bound().find(|local| same(listener.local, *local))
    }

    fn open_conn(
        &mut self,
        interface: InterfaceId,
        target: Target,
        domain: Option<&str>,
        now: Instant,
    ) -> Result<ConnId, SendError> {
        let of = |listener: &&StreamListener| listener.transport == target.transport;
        let bound = || self.tcp_listeners.iter().filter(of).map(|t| t.local);
        let local = self.local_for(interface, &target, bound).ok_or(SendError::Unreachable)?;
        let to = Opening { interface, local, target, domain };
        let conn = self.tcp.open(to, now, &self.poller, &self.stats)?;
        self.stats.opened.add(1);
        Ok(conn)
    }

    /// Passes ICMP errors that match no message of this shard to the other shards, one
    /// of which sent the message.
    pub(super) fn hand_over_errors(&mut self) {
        for error in self.unmatched.drain(..) {
            for (index, handle) in self.shards.iter().enumerate() {
                // If a queue is full the error is lost; the transaction then fails by its timer.
                if index != self.index && handle.parcel(Parcel::Unreached(error.clone())).is_ok() {
                    self.to_wake |= 1 << index;
                }
            }
        }
    }

    /// Handles an ICMP error that another shard received.
    pub(super) fn unreached(&mut self, error: &Unreached) {
        let ours = self.udp.iter_mut().flatten().filter(|u| u.local() == error.local);
        self.failures.extend(ours.filter_map(|u| u.sent(error)));
    }

    /// Sends a message for another shard or node, on a connection or from an address of this shard.
    pub(super) fn transmit_for(
        &mut self,
        flow: Flow,
        data: Bytes,
        token: Option<SendToken>,
        from: usize,
    ) {
        let sent = match flow.conn {
            Some(conn) => self.tcp.send(conn, data, token, from),
            // A datagram that another node sends from an address of this node.
            None => self.send_udp(flow.local, flow.remote, data, token),
        };
        if let Err(error) = sent {
            self.stats.unroutable.add(1);
            if let (Some(token), Some(handle)) = (token, self.shards.get(from)) {
                // If the control queue is full, the transaction times out instead.
                let _ = handle.command(Command::Input(Input::SendFailed { token, error }));
            }
        }
    }

    /// Keeps a connection on which a phone is registered.
    pub(super) fn keep_open(&mut self, flow: &Flow, until: Instant) {
        // The node that received the REGISTER has the connection.
        let Some(conn) = flow.conn.filter(|conn| remote_flow::split(*conn).is_none()) else {
            return;
        };
        let owner = tcp::owner(conn);
        if owner == self.index {
            return self.tcp.keep_open(conn, until);
        }
        let Some(handle) = self.shards.get(owner) else { return };
        match handle.parcel(Parcel::KeepOpen { conn, until }) {
            Ok(()) => self.to_wake |= 1 << owner,
            // The phone's next refresh repeats the request.
            Err(_) => self.stats.handover_full.add(1),
        }
    }

    pub(super) fn send_failed(&mut self, token: SendToken, error: SendError, now: Instant) {
        self.feed(Input::SendFailed { token, error }, now);
    }

    pub(super) fn conn_closed(&mut self, flow: Flow, users: u64, now: Instant) {
        for (index, handle) in self.shards.iter().enumerate() {
            if index != self.index && users & (1 << (index & 63)) != 0 {
                match handle.parcel(Parcel::Closed(flow)) {
                    Ok(()) => handle.wake(),
                    // Try the other queue; if that is full too, the transactions time out.
                    Err(_) => drop(handle.command(Command::Input(Input::ConnClosed { flow }))),
                }
            }
        }
        self.feed(Input::ConnClosed { flow }, now);
    }

    pub(super) fn flush(&mut self, now: Instant) {
        for (index, slot) in self.udp.iter_mut().enumerate() {
            let Some(socket) = slot else { continue };
            if socket.queued() == 0 {
                continue;
            }
            let was_blocked = socket.blocked;
            let awaits_address = self.lease.awaits_address(now);
            let done = socket.flush(&mut self.send, &mut self.failures, awaits_address);
            self.stats.udp_out.add(done.datagrams);
            self.stats.udp_out_bytes.add(done.bytes);
            self.stats.udp_errors.add(done.errors);
            if was_blocked != socket.blocked {
                watch_udp(&self.poller, socket, index);
            }
        }
        self.tcp.flush(now, &self.poller, &self.stats);
    }
}
