//! The child process: runs the gateways of one client.

use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::socket::{MsgFlags, recv, send};

use crate::gateway::{Gateway, TICK};
use crate::message::{GATEWAYS_MAX, GatewayId, MESSAGE_MAX, Output, Request};
use crate::spandsp::is_installed;

/// If ticks are further behind than this, the schedule restarts instead of catching up in a burst.
const BEHIND_MAX: Duration = Duration::from_millis(400);
/// The most messages that are read between two ticks.
const BATCH_MAX: usize = 4 * GATEWAYS_MAX;

/// Serves the client whose socket is the standard input, until that client is gone. It first gives
/// up the privileges of the process, so the process must have no other thread and no other job.
pub fn serve() -> io::Result<()> {
    if !is_installed() {
        return Err(io::Error::other("the library libspandsp.so.2 cannot be loaded"));
    }
    confine()?;
    let stdin = io::stdin();
    let mut child = Child { socket: stdin.as_fd(), gateways: HashMap::new() };
    let mut next_tick = Instant::now();
    loop {
        let is_idle = child.gateways.is_empty();
        child.wait((!is_idle).then(|| next_tick.saturating_duration_since(Instant::now())));
        if !child.read()? {
            return Ok(());
        }
        let now = Instant::now();
        if is_idle || now > next_tick + BEHIND_MAX {
            next_tick = now;
        }
        if now >= next_tick {
            next_tick += TICK;
            for (id, gateway) in &mut child.gateways {
                gateway.tick(&mut |output| reply(child.socket, *id, output));
            }
        }
    }
}

/// Leaves the process unable to open files and sockets, without capabilities, and without core
/// dumps, which would hold pages of faxes.
fn confine() -> io::Result<()> {
    const CAPABILITY_VERSION_3: u32 = 0x2008_0522;
    setrlimit(Resource::RLIMIT_CORE, 0, 0)?;
    // The one descriptor is the socket.
    setrlimit(Resource::RLIMIT_NOFILE, 1, 1)?;
    nix::sys::prctl::set_no_new_privs()?;
    let mut header = [CAPABILITY_VERSION_3, 0];
    let none = [0_u32; 6];
    // SAFETY: the header is a version and a process id; the data is two words for each of three sets.
    Errno::result(unsafe { libc::syscall(libc::SYS_capset, header.as_mut_ptr(), none.as_ptr()) })?;
    Ok(())
}

struct Child<'a> {
    socket: BorrowedFd<'a>,
    gateways: HashMap<GatewayId, Gateway>,
}

impl Child<'_> {
    /// Waits for a message, at most for `limit`.
    fn wait(&self, limit: Option<Duration>) {
        let limit_ms =
            limit.map_or(-1, |limit| i32::try_from(limit.as_micros().div_ceil(1_000)).unwrap_or(0));
        let mut entry =
            libc::pollfd { fd: self.socket.as_raw_fd(), events: libc::POLLIN, revents: 0 };
        // SAFETY: the pointer is to one entry. An error only ends the wait early.
        unsafe { libc::poll(&raw mut entry, 1, limit_ms) };
    }

    /// Handles the messages that wait. Returns `false` if the client is gone.
    fn read(&mut self) -> io::Result<bool> {
        let mut buffer = [0; MESSAGE_MAX];
        for _ in 0..BATCH_MAX {
            match recv(self.socket.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(0) | Err(Errno::ECONNRESET) => return Ok(false),
                Ok(len) => self.handle(Request::read(&buffer[..len]).ok_or(Errno::EBADMSG)?),
                Err(Errno::EAGAIN | Errno::EINTR) => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }

    fn handle(&mut self, request: Request<'_>) {
        let (id, settings, input) = match request {
            Request::Input(id, settings, input) => (id, settings, input),
            Request::Close(id) => return drop(self.gateways.remove(&id)),
        };
        // At the limit no gateway is created. A later message creates it, once another gateway has
        // closed.
        if !self.gateways.contains_key(&id) && self.gateways.len() < GATEWAYS_MAX {
            self.gateways
                .extend(Gateway::new(Instant::now(), settings).map(|gateway| (id, gateway)));
        }
        if let Some(gateway) = self.gateways.get_mut(&id) {
            gateway.handle(input, &mut |output| reply(self.socket, id, output));
        }
    }
}

/// Waits if the client is slow. If it is gone, the next read says so.
fn reply(socket: BorrowedFd<'_>, id: GatewayId, output: Output<'_>) {
    send(socket.as_raw_fd(), &output.write(id), MsgFlags::MSG_NOSIGNAL).ok();
}
