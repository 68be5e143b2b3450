//! The ports of a relay thread that lead to a peer inside the process.
//!
//! The port decides the way, and never an address in a packet or in SDP: an internal port sends and
//! receives only by the queues of [`media_sockets::InternalNetwork`], and no other port does. Its
//! table is not that of the steered ports, so no datagram from a network can name one.

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use media_sockets::RelayQueue;

use super::batch::{Batch, Received};
use super::{Relay, Relayed};
use crate::stats::DropReason;

/// The epoll token of the queue.
pub(super) const INTERNAL: u64 = u64::MAX - 16;

impl Relay {
    /// Connects the thread with the peers inside the process.
    pub(crate) fn with_internal(self, queue: RelayQueue) -> io::Result<Relay> {
        self.poller.add_waker(queue.waker(), INTERNAL)?;
        Ok(Relay { internal: Some(queue), ..self })
    }

    /// Passes the waiting datagrams of those peers to the engine.
    pub(super) fn receive_internal(&mut self, now: Instant, batch: &mut Batch) {
        let Some(queue) = &self.internal else { return };
        self.counts.dropped[DropReason::Send.index()] += queue.take_refused();
        for datagram in queue.take() {
            // Not counted as a drop: each call closes its port a moment before the peer gets the BYE.
            let Some(token) = self.internal_ports.get(datagram.to) else { continue };
            if batch.is_full() {
                self.send(batch);
            }
            let Some((slot, len)) = batch.put(&datagram.data) else {
                self.count_drop(DropReason::Oversize);
                continue;
            };
            self.judge(now, token, Received { slot, from: datagram.from, to: None, len }, batch);
        }
    }

    /// Sends a datagram from an internal port, and counts it.
    pub(super) fn send_internal(
        &mut self,
        from: SocketAddr,
        to: SocketAddr,
        data: &[u8],
        relayed: Relayed,
    ) {
        let queue = self.internal.as_ref();
        if queue.is_none_or(|queue| queue.send(from.port(), to, data).is_err()) {
            if let Some((at, component)) = relayed {
                self.engine.unsent(at, component, data.len());
            }
            self.count_drop(DropReason::Send);
        } else if relayed.is_some() {
            self.counts.relayed += 1;
            self.counts.bytes += data.len() as u64;
        }
    }
}
