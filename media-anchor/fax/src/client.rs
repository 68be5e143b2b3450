//! The relay's side of the gateways: starts the child, talks to it, and starts it again.

use std::collections::HashMap;
use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use media_dsp::Header;
use media_types::AudioCodec;
use nix::sys::socket::{AddressFamily, MsgFlags, SockFlag, SockType, recv, send, socketpair};

use crate::message::{GATEWAYS_MAX, GatewayId, Input, MESSAGE_MAX, Output, Request, Settings};
use crate::udptl::{BadDatagram, is_udptl};

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A child that sends nothing for this long is considered hung: each gateway sends audio every 20
/// ms.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The least time between two starts of the child.
const START_INTERVAL: Duration = Duration::from_secs(1);
/// The most messages that one call reads and throws away.
const SKIPPED_MAX: usize = 4_096;

/// The counters of a client.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The gateways that are open.
    pub gateways: u64,
    /// The number of times that the child ended, hung, or could not be started.
    pub crashes: u64,
    /// Packets that were dropped because the child was too slow or absent.
    pub dropped: u64,
}

/// The gateways of one thread, which run in a child process. No call waits for that process.
///
/// Call [`Client::receive`] until it returns `None` whenever the descriptor is readable, and
/// [`Client::maintain`] at each [`Client::deadline`]. If the child dies, its gateways begin afresh
/// in a new one. The descriptor and the ids stay the same.
#[derive(Debug)]
pub struct Client {
    program: Vec<OsString>,
    socket: OwnedFd,
    /// The other end, which each child gets as its standard input.
    childs_socket: OwnedFd,
    child: Option<Child>,
    started_at: Option<Instant>,
    /// The time at which the child must have sent its next message.
    expected_by: Option<Instant>,
    check_at: Option<Instant>,
    gateways: HashMap<GatewayId, Settings>,
    opened: u64,
    crashes: u64,
    dropped: u64,
    buffer: Box<[u8; MESSAGE_MAX]>,
}

impl Client {
    /// `program` is the command line of a process that calls [`crate::serve`]. It is started with
    /// the first gateway.
    pub fn new(program: Vec<OsString>) -> io::Result<Client> {
        let (socket, childs_socket) =
            socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        Ok(Client {
            program,
            socket,
            childs_socket,
            child: None,
            started_at: None,
            expected_by: None,
            check_at: None,
            gateways: HashMap::new(),
            opened: 0,
            crashes: 0,
            dropped: 0,
            buffer: Box::new([0; MESSAGE_MAX]),
        })
    }

    /// Opens a gateway; `None` if 200 are open.
    pub fn open(&mut self, now: Instant, settings: Settings) -> Option<GatewayId> {
        if self.gateways.len() == GATEWAYS_MAX {
            return None;
        }
        if self.gateways.is_empty() {
            self.expected_by = Some(now + SILENCE_MAX);
        }
        self.opened += 1;
        let id = GatewayId(self.opened);
        self.gateways.insert(id, settings);
        self.send(Request::Input(id, settings, Input::Open));
        self.maintain(now);
        Some(id)
    }

    pub fn close(&mut self, id: GatewayId) {
        if self.gateways.remove(&id).is_some() {
            self.send(Request::Close(id));
        }
    }

    /// Gives a gateway a packet from its audio side. Codecs other than G.711 are ignored.
    pub fn audio(&mut self, id: GatewayId, codec: AudioCodec, header: Header, payload: &[u8]) {
        if matches!(codec, AudioCodec::Pcma | AudioCodec::Pcmu) {
            self.input(id, Input::Audio(codec, header, payload));
        }
    }

    /// Gives a gateway a datagram from its T.38 side.
    pub fn udptl(&mut self, id: GatewayId, datagram: &[u8]) -> Result<(), BadDatagram> {
        if !is_udptl(datagram) {
            return Err(BadDatagram);
        }
        self.input(id, Input::Udptl(datagram));
        Ok(())
    }

    /// The next packet of an open gateway.
    pub fn receive(&mut self, now: Instant) -> Option<(GatewayId, Output<'_>)> {
        for _ in 0..SKIPPED_MAX {
            let flags = MsgFlags::MSG_DONTWAIT;
            let len = recv(self.socket.as_raw_fd(), &mut *self.buffer, flags).ok()?;
            self.expected_by = Some(now + SILENCE_MAX);
            let Some((id, _)) = Output::read(&self.buffer[..len]) else { continue };
            if self.gateways.contains_key(&id) {
                return Output::read(&self.buffer[..len]);
            }
            // The gateway is closed, but the child may have missed the `Close` message.
            self.send(Request::Close(id));
        }
        None
    }

    pub fn deadline(&self) -> Option<Instant> {
        if self.gateways.is_empty() { None } else { self.check_at }
    }

    /// Replaces a child that has ended or hangs.
    pub fn maintain(&mut self, now: Instant) {
        self.check_at = Some(now + CHECK_INTERVAL);
        if self.gateways.is_empty() {
            return;
        }
        if let Some(child) = &mut self.child {
            let cause = match child.try_wait() {
                Ok(None) if self.expected_by.is_none_or(|by| now < by) => return,
                Ok(None) => "it hangs".to_owned(),
                Ok(Some(status)) => status.to_string(),
                Err(error) => error.to_string(),
            };
            let faxes = self.gateways.len();
            tracing::warn!(cause, faxes, "the process of the fax gateway failed and is replaced");
            self.crashes += 1;
            self.stop();
        }
        if self.started_at.is_none_or(|at| now >= at + START_INTERVAL) {
            self.start(now);
        }
    }

    pub fn totals(&self) -> Totals {
        Totals {
            gateways: self.gateways.len() as u64,
            crashes: self.crashes,
            dropped: self.dropped,
        }
    }

    /// The id of the child process, while there is one.
    pub fn child_id(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    fn input(&mut self, id: GatewayId, input: Input<'_>) {
        if let Some(&settings) = self.gateways.get(&id)
            && !self.send(Request::Input(id, settings, input))
        {
            self.dropped += 1;
        }
    }

    /// Returns `false` if the message was dropped.
    fn send(&self, request: Request<'_>) -> bool {
        let message = request.write();
        self.child.is_some()
            && message.len() <= MESSAGE_MAX
            && send(self.socket.as_raw_fd(), &message, MsgFlags::MSG_DONTWAIT).is_ok()
    }

    fn start(&mut self, now: Instant) {
        self.started_at = Some(now);
        self.expected_by = Some(now + SILENCE_MAX);
        // Messages that the last child left unread are stale, and may have crashed it.
        for _ in 0..SKIPPED_MAX {
            let flags = MsgFlags::MSG_DONTWAIT;
            if recv(self.childs_socket.as_raw_fd(), &mut *self.buffer, flags).is_err() {
                break;
            }
        }
        match self.spawn() {
            Ok(child) => self.child = Some(child),
            Err(error) => {
                tracing::warn!(%error, "the process of the fax gateway cannot be started");
                self.crashes += 1;
            }
        }
        for (id, settings) in &self.gateways {
            self.send(Request::Input(*id, *settings, Input::Open));
        }
    }

    fn spawn(&self) -> io::Result<Child> {
        let (program, arguments) = self.program.split_first().ok_or(io::ErrorKind::NotFound)?;
        let library_path = std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH");
        Command::new(program)
            .args(arguments)
            // The node's environment may hold secrets.
            .env_clear()
            .envs(library_path)
            // Ctrl-C lets the node finish its calls, and must not end their faxes.
            .process_group(0)
            .stdin(self.childs_socket.try_clone()?)
            .stdout(Stdio::null())
            .spawn()
    }

    fn stop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // Both fail only if the child is gone already.
            child.kill().ok();
            child.wait().ok();
        }
    }
}

impl AsFd for Client {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stop();
    }
}
