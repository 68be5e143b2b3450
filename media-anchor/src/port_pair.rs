//! Opens port pairs: takes them from the pool of a bind address, and binds their sockets if the kernel
//! does not steer their datagrams.

use std::io;
use std::net::SocketAddr;
use std::time::Instant;

use media_types::{MediaError, StreamKind};

use crate::address::BindAddress;
use crate::ids::rtcp_of;
use crate::port_socket;
use crate::relay::Sockets;
use crate::shared::Shared;

/// Number of port pairs held by other processes that [`open_free`] skips before it gives up.
const ATTEMPTS: usize = 64;

/// A port pair by its even port, and how its datagrams arrive.
pub(crate) struct PortPair {
    pub(crate) port: u16,
    pub(crate) sockets: Sockets,
}

/// Opens a free port pair. Pairs held by other processes are skipped and counted.
pub(crate) fn open_free(
    shared: &Shared,
    address: &BindAddress,
    kind: StreamKind,
    shard: usize,
) -> Result<PortPair, MediaError> {
    let now = Instant::now();
    for _ in 0..ATTEMPTS {
        let port = address
            .ports
            .take(shard, now)
            .or_else(|| address.ports.take_early(shard, now, shared.early))
            .ok_or(MediaError::NoPorts)?;
        match open_sockets(shared, address, kind, port, now) {
            Ok(sockets) => return Ok(PortPair { port, sockets }),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                address.ports.occupied(port, now);
            }
            Err(error) => {
                address.ports.release(port, now);
                tracing::debug!(%error, "cannot open the socket of a media port");
                return Err(MediaError::NoPorts);
            }
        }
    }
    Err(MediaError::NoPorts)
}

/// Opens a given port pair, for a call that another node had.
pub(crate) fn open_at(
    shared: &Shared,
    address: &BindAddress,
    kind: StreamKind,
    port: u16,
) -> Result<PortPair, MediaError> {
    if !address.ports.take_port(port) {
        return Err(MediaError::NoPorts);
    }
    let now = Instant::now();
    match open_sockets(shared, address, kind, port, now) {
        Ok(sockets) => Ok(PortPair { port, sockets }),
        Err(error) => {
            address.ports.release(port, now);
            tracing::debug!(%error, "cannot open the socket of a call's former media port");
            Err(MediaError::NoPorts)
        }
    }
}

/// Opens the sockets of a pair, or none if it is internal or the kernel steers its datagrams. A steered
/// port that another process holds counts as occupied too, or we would receive its datagrams.
fn open_sockets(
    shared: &Shared,
    address: &BindAddress,
    kind: StreamKind,
    port: u16,
    now: Instant,
) -> io::Result<Sockets> {
    if address.is_in_process {
        return Ok(Sockets::Internal);
    }
    let steering = shared.addresses.steering().filter(|_| address.row.is_some());
    let Some(steering) = steering.filter(|steering| steering.covers(port)) else {
        return own_sockets(address, kind, port);
    };
    if steering.is_bound(port, now) {
        // The other process may be bound to another address. If binding works, the sockets are not
        // needed.
        drop(own_sockets(address, kind, port)?);
    }
    Ok(Sockets::Steered)
}

fn own_sockets(address: &BindAddress, kind: StreamKind, port: u16) -> io::Result<Sockets> {
    let dscp = address.dscp.of(kind);
    let addr = SocketAddr::new(address.addr.local, port);
    let rtp = port_socket::open(addr, dscp, address.free_bind)?;
    let rtcp = port_socket::open(rtcp_of(addr), dscp, address.free_bind)?;
    Ok(Sockets::Own { rtp, rtcp })
}
