//! Socket creation and options: reuse, buffers, DSCP, error and drop reporting.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};

use sbc_contract::net::Transport;
use socket2::{Domain, Protocol, SockAddr, Socket, TcpKeepalive, Type};

use super::Settings;

/// A bound, non-blocking UDP socket that shares its address with the other shards. It reports ICMP
/// errors in its error queue and counts the datagrams that the kernel drops.
///
/// # Errors
/// If the address cannot be bound.
pub fn udp_listener(local: SocketAddr, settings: &Settings) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(local), Type::DGRAM, Some(Protocol::UDP))?;
    common(&socket, local, settings)?;
    let fd = socket.as_raw_fd();
    buffer(fd, libc::SO_RCVBUFFORCE, libc::SO_RCVBUF, settings.udp_buffer_bytes)?;
    buffer(fd, libc::SO_SNDBUFFORCE, libc::SO_SNDBUF, settings.udp_buffer_bytes)?;
    set(fd, libc::SOL_SOCKET, libc::SO_RXQ_OVFL, 1)?;
    if local.is_ipv4() {
        set(fd, libc::IPPROTO_IP, libc::IP_RECVERR, 1)?;
        // Let routers fragment: messages above the size limit have already gone to TCP.
        set(fd, libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_DONT)?;
    } else {
        set(fd, libc::IPPROTO_IPV6, libc::IPV6_RECVERR, 1)?;
    }
    free_bind(&socket, local, settings)?;
    socket.bind(&SockAddr::from(local))?;
    Ok(socket)
}

/// A bound, non-blocking UDP socket with an address of its own. It does not report ICMP errors,
/// which would stay in its buffer as nothing reads them.
///
/// # Errors
/// If the address cannot be bound.
pub fn udp_alone(local: SocketAddr, settings: &Settings) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(local), Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_nonblocking(true)?;
    if local.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    dscp(&socket, local, settings.dscp)?;
    free_bind(&socket, local, settings)?;
    socket.bind(&SockAddr::from(local))?;
    Ok(socket)
}

/// A listening, non-blocking TCP socket that shares its address with the other shards.
///
/// # Errors
/// If the address cannot be bound.
pub fn tcp_listener(local: SocketAddr, settings: &Settings) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(local), Type::STREAM, Some(Protocol::TCP))?;
    common(&socket, local, settings)?;
    socket.set_reuse_address(true)?;
    free_bind(&socket, local, settings)?;
    socket.bind(&SockAddr::from(local))?;
    socket.listen(1_024)?;
    Ok(socket)
}

/// Lets a node listen on a floating address before it has the address.
pub(super) fn free_bind(socket: &Socket, local: SocketAddr, settings: &Settings) -> io::Result<()> {
    match (settings.free_bind, local) {
        (false, _) => Ok(()),
        (true, SocketAddr::V4(_)) => socket.set_freebind_v4(true),
        (true, SocketAddr::V6(_)) => socket.set_freebind_v6(true),
    }
}

/// Checks that no other process listens on `local`. With `SO_REUSEPORT` a second node of the same
/// user could otherwise share our addresses and silently take half of the traffic.
///
/// # Errors
/// If the address cannot be bound exclusively.
pub fn probe(local: SocketAddr, transport: Transport, settings: &Settings) -> io::Result<()> {
    let domain = Domain::for_address(local);
    let socket = match transport {
        Transport::Udp => Socket::new(domain, Type::DGRAM, Some(Protocol::UDP)),
        Transport::Sctp => {
            Socket::new(domain, Type::STREAM, Some(Protocol::SCTP)).map_err(without_sctp)
        }
        _ => Socket::new(domain, Type::STREAM, Some(Protocol::TCP)),
    }?;
    if local.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    // Ignore connections of an earlier run in TIME_WAIT.
    socket.set_reuse_address(transport.is_reliable())?;
    free_bind(&socket, local, settings)?;
    socket.bind(&SockAddr::from(local))
}

/// A non-blocking TCP socket that is connecting to `remote` from the address of the interface.
///
/// # Errors
/// If the connection fails at once. A connection in progress is not an error.
pub fn tcp_connect(
    local: SocketAddr,
    remote: SocketAddr,
    settings: &Settings,
) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(local), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    dscp(&socket, local, settings.dscp)?;
    socket.set_tcp_nodelay(true)?;
    keepalive(&socket, settings)?;
    set(socket.as_raw_fd(), libc::IPPROTO_IP, libc::IP_BIND_ADDRESS_NO_PORT, 1)?;
    let mut from = local;
    from.set_port(0);
    free_bind(&socket, local, settings)?;
    socket.bind(&SockAddr::from(from))?;
    begin_connecting(socket, remote)
}

/// Names the cause if a socket for SCTP cannot be made.
pub(super) fn without_sctp(error: io::Error) -> io::Error {
    match error.raw_os_error() {
        Some(libc::EPROTONOSUPPORT | libc::ESOCKTNOSUPPORT) => {
            io::Error::other("this kernel has no SCTP: load it with `modprobe sctp`")
        }
        Some(_) | None => error,
    }
}

pub(super) fn begin_connecting(socket: Socket, remote: SocketAddr) -> io::Result<Socket> {
    match socket.connect(&SockAddr::from(remote)) {
        Ok(()) => Ok(socket),
        Err(e) if e.raw_os_error() == Some(libc::EINPROGRESS) => Ok(socket),
        Err(e) => Err(e),
    }
}

/// Sets the options of an accepted connection, which inherits the DSCP from its listener.
pub fn accepted(socket: &Socket, transport: Transport, settings: &Settings) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    // An association has the options of its listener.
    if transport == Transport::Sctp {
        return Ok(());
    }
    socket.set_tcp_nodelay(true)?;
    keepalive(socket, settings)
}

/// Lets the kernel detect peers that have disappeared.
fn keepalive(socket: &Socket, settings: &Settings) -> io::Result<()> {
    let Some(silence) = settings.tcp_keepalive else { return Ok(()) };
    let probe = (silence / 4).max(std::time::Duration::from_secs(1));
    let keepalive = TcpKeepalive::new().with_time(silence).with_interval(probe).with_retries(4);
    socket.set_tcp_keepalive(&keepalive)
}

pub(super) fn common(socket: &Socket, local: SocketAddr, settings: &Settings) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    socket.set_reuse_port(true)?;
    if local.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    dscp(socket, local, settings.dscp)
}

pub(super) fn dscp(socket: &Socket, local: SocketAddr, dscp: u8) -> io::Result<()> {
    let tos = i32::from(dscp & 0x3f) << 2;
    let fd = socket.as_raw_fd();
    if local.is_ipv4() {
        set(fd, libc::IPPROTO_IP, libc::IP_TOS, tos)
    } else {
        set(fd, libc::IPPROTO_IPV6, libc::IPV6_TCLASS, tos)
    }
}

/// Sets a buffer size, beyond the system's limit if the process has CAP_NET_ADMIN.
pub(crate) fn buffer(fd: RawFd, force: i32, plain: i32, bytes: usize) -> io::Result<()> {
    let bytes = i32::try_from(bytes).unwrap_or(i32::MAX);
    match set(fd, libc::SOL_SOCKET, force, bytes) {
        Err(e) if e.raw_os_error() == Some(libc::EPERM) => set(fd, libc::SOL_SOCKET, plain, bytes),
        other => other,
    }
}

fn set(fd: RawFd, level: i32, name: i32, value: i32) -> io::Result<()> {
    set_bytes(fd, level, name, &value.to_ne_bytes())
}

pub(super) fn set_bytes(fd: RawFd, level: i32, name: i32, value: &[u8]) -> io::Result<()> {
    let length = libc::socklen_t::try_from(value.len()).map_err(io::Error::other)?;
    // SAFETY: `value` outlives the call and `length` is its size; the kernel only reads it.
    let done = unsafe { libc::setsockopt(fd, level, name, value.as_ptr().cast(), length) };
    if done == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
