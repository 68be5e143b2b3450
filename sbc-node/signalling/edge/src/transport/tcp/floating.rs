//! Ends the connections at floating addresses that leave this node.
//!
//! A peer whose request was acknowledged by TCP sends nothing more, so it never meets the reset of the
//! address's next holder. This node has to tell it, even after the address is gone. In case it cannot,
//! it lists the connections for that holder.

use std::io;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use sbc_contract::SendError;
use sbc_contract::net::{ConnId, Transport};

use super::{Conn, Tcp};
use crate::telemetry::shard_stats::ShardStats;
use crate::transport::Settings;
use crate::transport::open_connections::ConnectionEnds;

/// A connection that has received something within this time may have an unanswered request. It covers
/// a lease, and the wait before [`AddressLoss::Suspected`].
const RECENT: Duration = Duration::from_secs(3);

/// The way in which floating addresses leave a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressLoss {
    /// They are about to move, and still on their devices. Their connections are closed.
    Planned,
    /// They have just gone with the lease, and may be back at once. Only new connections whose peers still await
    /// a first answer are reset. If this process died, the next holder might not know them.
    Fresh,
    /// They are gone with the lease, and may come back. Only connections in use are reset, so that
    /// idle phones stay reachable if the cluster has merely lacked a majority.
    Suspected,
    /// Another node has them. Their connections are reset.
    Certain,
}

impl AddressLoss {
    fn ends(self, conn: &Conn, now: Instant) -> bool {
        let is_recent = |at| now.saturating_duration_since(at) < RECENT;
        match self {
            AddressLoss::Fresh => is_recent(conn.opened) && conn.sent_message && !conn.is_answered,
            AddressLoss::Suspected => is_recent(conn.last_received),
            AddressLoss::Planned | AddressLoss::Certain => true,
        }
    }
}

impl Tcp {
    /// Ends connections at these addresses. Their last messages are read first, because a peer
    /// repeats nothing that it has sent by a connection.
    pub fn close_at(
        &mut self,
        addresses: &[IpAddr],
        loss: AddressLoss,
        now: Instant,
        stats: &ShardStats,
    ) {
        let ends = |conn: &Conn| loss.ends(conn, now) && addresses.contains(&conn.local_ip());
        let leaving = self.conns.iter().filter(|(_, conn)| ends(conn));
        let mut leaving: Vec<ConnId> = leaving.map(|(id, _)| *id).collect();
        // Oldest first: a peer's last messages may be spread over several connections.
        leaving.sort_unstable_by_key(|id| id.0);
        for id in leaving {
            self.read(id, now, stats);
            match loss {
                AddressLoss::Planned => self.close_in_order(id, stats),
                AddressLoss::Fresh | AddressLoss::Suspected | AddressLoss::Certain => {
                    self.reset(id, stats)
                }
            }
        }
    }

    fn close_in_order(&mut self, id: ConnId, stats: &ShardStats) {
        if let Some(conn) = self.conns.get_mut(&id) {
            conn.farewell(None, stats);
        }
        self.close(id, SendError::Closed, stats);
    }

    /// Unsent messages are dropped: their calls may belong to another node by now.
    fn reset(&mut self, id: ConnId, stats: &ShardStats) {
        let Some(conn) = self.remove(id, SendError::Closed, stats) else { return };
        if let Err(error) = reset_on_drop(&conn) {
            tracing::debug!(remote = %conn.flow.remote, %error, "cannot reset a connection");
        }
    }
}

/// Lists a connection if it uses TCP at a floating address, and returns its entry.
pub(super) fn list(conn: &Conn, settings: &Settings) -> Option<ConnectionEnds> {
    if conn.flow.transport == Transport::Sctp || !settings.floating.contains(&conn.local_ip()) {
        return None;
    }
    let local = conn.socket.local_addr().ok()?.as_socket()?;
    let remote = conn.socket.peer_addr().ok()?.as_socket()?;
    let ends = ConnectionEnds { local, remote };
    settings.open.insert(ends);
    Some(ends)
}

/// Only a transparent socket may send from an address that the machine does not have. That needs
/// CAP_NET_ADMIN, as floating addresses do.
fn reset_on_drop(conn: &Conn) -> io::Result<()> {
    conn.socket.set_linger(Some(Duration::ZERO))?;
    match conn.flow.local.ip() {
        IpAddr::V4(_) => conn.socket.set_ip_transparent_v4(true),
        IpAddr::V6(_) => conn.socket.set_ip_transparent_v6(true),
    }
}
