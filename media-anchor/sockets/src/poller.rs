//! epoll: reports which descriptors are ready, each by its token. Sockets are watched
//! level-triggered, wakers edge-triggered.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::Duration;

use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::eventfd::{EfdFlags, EventFd};

/// Longest wait in milliseconds.
const WAIT_MAX_MS: u16 = 60_000;

/// The events for which a descriptor is watched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Interest {
    pub read: bool,
    pub write: bool,
}

impl Interest {
    pub const READ: Interest = Interest { read: true, write: false };

    fn flags(self) -> EpollFlags {
        let mut flags = EpollFlags::empty();
        flags.set(EpollFlags::EPOLLIN | EpollFlags::EPOLLRDHUP, self.read);
        flags.set(EpollFlags::EPOLLOUT, self.write);
        flags
    }
}

/// A descriptor that has become ready.
#[derive(Clone, Copy, Debug)]
pub struct Ready {
    pub token: u64,
    pub read: bool,
    pub write: bool,
    /// `EPOLLERR` or `EPOLLHUP`; the socket has the error.
    pub error: bool,
}

/// The events that the last wait has found.
#[derive(Debug)]
pub struct Events {
    space: Box<[EpollEvent]>,
    found: usize,
}

impl Events {
    /// Space for the events of one wait. Further ones are found by the next.
    pub fn new(capacity: usize) -> Events {
        Events { space: vec![EpollEvent::empty(); capacity].into_boxed_slice(), found: 0 }
    }

    pub fn len(&self) -> usize {
        self.found
    }

    pub fn is_empty(&self) -> bool {
        self.found == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = Ready> {
        self.space.iter().take(self.found).map(|event| {
            let flags = event.events();
            Ready {
                token: event.data(),
                read: flags.intersects(EpollFlags::EPOLLIN | EpollFlags::EPOLLRDHUP),
                write: flags.contains(EpollFlags::EPOLLOUT),
                error: flags.intersects(EpollFlags::EPOLLERR | EpollFlags::EPOLLHUP),
            }
        })
    }
}

/// Watches a set of descriptors.
#[derive(Debug)]
pub struct Poller(Epoll);

impl Poller {
    /// # Errors
    /// When the process is out of descriptors.
    pub fn new() -> io::Result<Poller> {
        Ok(Poller(Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC)?))
    }

    /// Watches `fd` under `token`.
    pub fn add(&self, fd: impl AsFd, token: u64, interest: Interest) -> io::Result<()> {
        Ok(self.0.add(fd, EpollEvent::new(interest.flags(), token))?)
    }

    /// Watches a waker. Every wake is reported once, and the waker need not be read.
    pub fn add_waker(&self, waker: impl AsFd, token: u64) -> io::Result<()> {
        let flags = EpollFlags::EPOLLIN | EpollFlags::EPOLLET;
        Ok(self.0.add(waker, EpollEvent::new(flags, token))?)
    }

    /// Changes the events for which `fd` is watched.
    pub fn modify(&self, fd: impl AsFd, token: u64, interest: Interest) -> io::Result<()> {
        let mut event = EpollEvent::new(interest.flags(), token);
        Ok(self.0.modify(fd, &mut event)?)
    }

    /// Stops watching `fd`; closing it does the same.
    pub fn remove(&self, fd: BorrowedFd<'_>) -> io::Result<()> {
        Ok(self.0.delete(fd)?)
    }

    /// Waits until something is ready, at most for `timeout`, which is rounded up to a millisecond.
    ///
    /// # Errors
    /// When the call fails; `events` is empty then.
    pub fn wait(&self, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
        events.found = 0;
        let timeout = timeout.map_or(EpollTimeout::NONE, |timeout| {
            let ms = u16::try_from(timeout.as_nanos().div_ceil(1_000_000)).unwrap_or(WAIT_MAX_MS);
            EpollTimeout::from(ms.min(WAIT_MAX_MS))
        });
        match self.0.wait(&mut events.space, timeout) {
            Ok(found) => events.found = found,
            Err(nix::errno::Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }
}

/// Wakes a poller from another thread.
#[derive(Debug)]
pub struct Waker(EventFd);

impl Waker {
    /// # Errors
    /// When the process is out of descriptors.
    pub fn new() -> io::Result<Waker> {
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        Ok(Waker(EventFd::from_value_and_flags(0, flags)?))
    }

    /// Wakes the poller that watches this. The counter is never read; it would be full after 2^64
    /// wakes.
    pub fn wake(&self) {
        if let Err(error) = self.0.write(1) {
            tracing::error!(%error, fd = self.0.as_raw_fd(), "cannot wake a thread");
        }
    }
}

impl AsFd for Waker {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
