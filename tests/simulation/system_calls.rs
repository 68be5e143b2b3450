//! The C library's functions for sockets, defined again so that a run gets those of `sockets`.
//!
//! The linker binds `std` and all crates to these, as it does with those of `clock`. So the shards run
//! their own loops and transports without a seam. Other descriptors go to the kernel.
//!
//! Each function has the contract of the C library's, which its caller meets. Only IPv4 is simulated.

use std::ffi::{c_int, c_long, c_uint, c_void};
use std::net::{Ipv4Addr, SocketAddr};

use libc::{epoll_event, mmsghdr, msghdr, sockaddr_in, socklen_t};

use crate::sockets::{SystemResult, are_simulated, is_simulated, with};

/// Defines a function. Unless its condition holds, it makes the system call with the same arguments.
macro_rules! define {
    ($(fn $name:ident($($arg:ident: $kind:ty),*) -> $result:ty,
        if $is_ours:expr, else $number:ident $(with $($more:expr),+)?; $body:block)+) => {$(
        /// # Safety
        /// As for the C library's function.
        #[unsafe(no_mangle)]
        unsafe extern "C" fn $name($($arg: $kind),*) -> $result {
            let result = if $is_ours {
                let body = || $body;
                report(body())
            } else {
                // SAFETY: the arguments are the caller's, who meets the contract of the system call.
                unsafe { libc::syscall(libc::$number, $($arg),* $($(, $more)+)?) }
            };
            <$result>::try_from(result).unwrap_or(-1)
        }
    )+};
}

fn report(outcome: SystemResult<usize>) -> c_long {
    match outcome {
        Ok(result) => c_long::try_from(result).expect("a small result"),
        Err(errno) => {
            // SAFETY: the location is this thread's `errno`.
            unsafe { libc::__errno_location().write(errno) };
            -1
        }
    }
}

fn descriptor(fd: c_int) -> SystemResult<usize> {
    usize::try_from(fd).map_err(|_| libc::EMFILE)
}

/// # Safety
/// `address` must point to an IPv4 address.
unsafe fn read_address(address: *const sockaddr_in) -> SocketAddr {
    // SAFETY: as the caller promises.
    let address = unsafe { address.read() };
    let ip = Ipv4Addr::from(u32::from_be(address.sin_addr.s_addr));
    SocketAddr::from((ip, u16::from_be(address.sin_port)))
}

/// # Safety
/// Both pointers must be writable.
unsafe fn write_address(address: SocketAddr, to: *mut sockaddr_in, length: *mut socklen_t) {
    let SocketAddr::V4(address) = address else { panic!("{address} is not IPv4") };
    let written = sockaddr_in {
        sin_family: libc::AF_INET.try_into().expect("a small number"),
        sin_port: address.port().to_be(),
        sin_addr: libc::in_addr { s_addr: u32::from(*address.ip()).to_be() },
        sin_zero: [0; 8],
    };
    // SAFETY: as the caller promises.
    unsafe { to.write(written) };
    // SAFETY: as the caller promises.
    unsafe { length.write(size_of::<sockaddr_in>().try_into().expect("a small size")) };
}

/// # Safety
/// The buffers of the message must be readable.
unsafe fn gather(message: &msghdr) -> Vec<u8> {
    let mut data = Vec::new();
    // SAFETY: as the caller promises.
    for part in unsafe { std::slice::from_raw_parts(message.msg_iov, message.msg_iovlen) } {
        // SAFETY: as the caller promises.
        data.extend_from_slice(unsafe {
            std::slice::from_raw_parts(part.iov_base.cast(), part.iov_len)
        });
    }
    data
}

/// Receives one datagram, if there is one.
///
/// # Safety
/// The header must have room for an address, and a buffer for the largest datagram.
unsafe fn receive_into(fd: c_int, header: &mut mmsghdr) -> bool {
    let Some((from, data)) = with(|sockets| sockets.receive_from(fd)) else { return false };
    let message = &mut header.msg_hdr;
    // SAFETY: as the caller promises.
    let buffer = unsafe { message.msg_iov.read() };
    assert!(data.len() <= buffer.iov_len, "the datagram fits");
    // SAFETY: the buffer is large enough.
    unsafe { buffer.iov_base.cast::<u8>().copy_from(data.as_ptr(), data.len()) };
    // SAFETY: as the caller promises.
    unsafe { write_address(from, message.msg_name.cast(), &raw mut message.msg_namelen) };
    message.msg_controllen = 0;
    header.msg_len = data.len().try_into().expect("a datagram");
    true
}

define! {
    fn socket(domain: c_int, kind: c_int, protocol: c_int) -> c_int,
    if are_simulated(), else SYS_socket; {
        descriptor(with(|sockets| sockets.open_socket(kind & 0xf == libc::SOCK_STREAM)))
    }

    fn epoll_create1(flags: c_int) -> c_int, if are_simulated(), else SYS_epoll_create1; {
        descriptor(with(|sockets| sockets.open_poller()))
    }

    fn eventfd(value: c_uint, flags: c_int) -> c_int, if are_simulated(), else SYS_eventfd2; {
        descriptor(with(|sockets| sockets.open_waker()))
    }

    fn close(fd: c_int) -> c_int, if is_simulated(fd), else SYS_close; {
        with(|sockets| sockets.close(fd));
        Ok(0)
    }

    // The third argument is optional in C, which needs no other calling convention on Linux.
    fn fcntl(fd: c_int, command: c_int, value: usize) -> c_int, if is_simulated(fd), else SYS_fcntl; {
        Ok(0)
    }

    // The close that follows tells the peer.
    fn shutdown(fd: c_int, how: c_int) -> c_int, if is_simulated(fd), else SYS_shutdown; {
        Ok(0)
    }

    fn setsockopt(fd: c_int, level: c_int, name: c_int, value: *const c_void, length: socklen_t) -> c_int,
    if is_simulated(fd), else SYS_setsockopt; {
        with(|sockets| match (level, name) {
            (libc::IPPROTO_IP, libc::IP_FREEBIND) => sockets.socket(fd).is_free = true,
            (libc::IPPROTO_IP, libc::IP_TRANSPARENT) => sockets.socket(fd).is_transparent = true,
            _ => {}
        });
        Ok(0)
    }

    fn getsockopt(fd: c_int, level: c_int, name: c_int, value: *mut c_int, length: *mut socklen_t) -> c_int,
    if is_simulated(fd), else SYS_getsockopt; {
        assert_eq!((level, name), (libc::SOL_SOCKET, libc::SO_ERROR));
        // SAFETY: this option is an `int`.
        unsafe { value.write(0) };
        Ok(0)
    }

    fn bind(fd: c_int, address: *const sockaddr_in, length: socklen_t) -> c_int,
    if is_simulated(fd), else SYS_bind; {
        // SAFETY: the caller passes an address.
        let local = unsafe { read_address(address) };
        with(|sockets| sockets.bind(fd, local)).map(|()| 0)
    }

    fn getsockname(fd: c_int, address: *mut sockaddr_in, length: *mut socklen_t) -> c_int,
    if is_simulated(fd), else SYS_getsockname; {
        let local = with(|sockets| sockets.socket(fd).local).ok_or(libc::EINVAL)?;
        // SAFETY: the caller passes room for an address.
        unsafe { write_address(local, address, length) };
        Ok(0)
    }

    fn listen(fd: c_int, backlog: c_int) -> c_int, if is_simulated(fd), else SYS_listen; {
        with(|sockets| sockets.listen(fd));
        Ok(0)
    }

    fn accept4(fd: c_int, address: *mut sockaddr_in, length: *mut socklen_t, flags: c_int) -> c_int,
    if is_simulated(fd), else SYS_accept4; {
        let (accepted, remote) = with(|sockets| sockets.accept(fd))?;
        // SAFETY: the caller passes room for an address.
        unsafe { write_address(remote, address, length) };
        descriptor(accepted)
    }

    fn connect(fd: c_int, address: *const sockaddr_in, length: socklen_t) -> c_int,
    if is_simulated(fd), else SYS_connect; {
        // SAFETY: the caller passes an address.
        let remote = unsafe { read_address(address) };
        Err(with(|sockets| sockets.connect(fd, remote)))
    }

    // Only wakers are written like this.
    fn write(fd: c_int, buffer: *const c_void, length: usize) -> isize,
    if is_simulated(fd), else SYS_write; {
        with(|sockets| sockets.wake(fd));
        Ok(length)
    }

    fn recv(fd: c_int, buffer: *mut u8, length: usize, flags: c_int) -> isize,
    if is_simulated(fd), else SYS_recvfrom with 0_usize, 0_usize; {
        let data = with(|sockets| sockets.read(fd, length))?;
        // SAFETY: the data is no longer than the caller's buffer.
        unsafe { buffer.copy_from(data.as_ptr(), data.len()) };
        Ok(data.len())
    }

    fn sendmsg(fd: c_int, message: *const msghdr, flags: c_int) -> isize,
    if is_simulated(fd), else SYS_sendmsg; {
        // SAFETY: the caller passes a message.
        let message = unsafe { message.read() };
        // SAFETY: its buffers are the caller's.
        let data = unsafe { gather(&message) };
        let length = data.len();
        with(|sockets| sockets.write(fd, data)).map(|()| length)
    }

    fn recvmmsg(fd: c_int, headers: *mut mmsghdr, count: c_uint, flags: c_int, timeout: *mut c_void) -> c_int,
    if is_simulated(fd), else SYS_recvmmsg; {
        // SAFETY: the caller passes this many headers.
        let headers = unsafe { std::slice::from_raw_parts_mut(headers, count as usize) };
        // SAFETY: each of them has its buffers.
        let is_filled = |header: &mut mmsghdr| unsafe { receive_into(fd, header) };
        match headers.iter_mut().map(is_filled).take_while(|is_filled| *is_filled).count() {
            0 => Err(libc::EAGAIN),
            received => Ok(received),
        }
    }

    // The fate of a datagram depends only on its socket, so the first one fails or none.
    fn sendmmsg(fd: c_int, headers: *mut mmsghdr, count: c_uint, flags: c_int) -> c_int,
    if is_simulated(fd), else SYS_sendmmsg; {
        // SAFETY: the caller passes this many headers.
        for header in unsafe { std::slice::from_raw_parts(headers, count as usize) } {
            // SAFETY: each of them has an address.
            let to = unsafe { read_address(header.msg_hdr.msg_name.cast()) };
            // SAFETY: each of them has its buffers.
            let data = unsafe { gather(&header.msg_hdr) };
            with(|sockets| sockets.send_to(fd, to, &data))?;
        }
        Ok(count as usize)
    }

    fn epoll_ctl(poller: c_int, operation: c_int, fd: c_int, event: *mut epoll_event) -> c_int,
    if is_simulated(poller), else SYS_epoll_ctl; {
        // SAFETY: the caller passes an event, or null for a deletion.
        let interest = unsafe { event.as_ref() }.map(|event| (event.events, event.u64));
        with(|sockets| sockets.watch(poller, fd, interest));
        Ok(0)
    }

    fn epoll_wait(poller: c_int, events: *mut epoll_event, count: c_int, timeout: c_int) -> c_int,
    if is_simulated(poller), else SYS_epoll_pwait with 0_usize, 0_usize; {
        let ready = with(|sockets| sockets.poll(poller, count.unsigned_abs() as usize));
        // SAFETY: the caller passes room for `count` events, and no more are ready.
        let room = unsafe { std::slice::from_raw_parts_mut(events, ready.len()) };
        for (place, (events, u64)) in room.iter_mut().zip(&ready) {
            *place = epoll_event { events: *events, u64: *u64 };
        }
        Ok(ready.len())
    }
}
