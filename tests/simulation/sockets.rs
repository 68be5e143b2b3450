//! The stand-in for the sockets, pollers and wakers of all machines of a run. `system_calls` makes them
//! the only ones that the shards' own loops can open.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;

use bytes::Bytes;

use crate::kernel::Kernel;
use crate::network::{Frame, Payload};

/// No descriptor of the real kernel is this high.
const FIRST_FD: i32 = 1 << 28;
/// The datagrams that wait in the socket of a process that does not read.
const WAITING_MAX: usize = 4_096;
const FIRST_PORT: u16 = 40_000;

thread_local! {
    static SOCKETS: RefCell<Option<Sockets>> = const { RefCell::new(None) };
}

/// A result of a system call, or its `errno`.
pub(crate) type SystemResult<T> = Result<T, i32>;

/// Makes this thread that of a run with these machines.
pub(crate) fn start(kernels: Vec<Kernel>) {
    let sockets = Sockets { kernels, next_port: FIRST_PORT, ..Sockets::default() };
    SOCKETS.set(Some(sockets));
}

pub(crate) fn with<R>(act: impl FnOnce(&mut Sockets) -> R) -> R {
    SOCKETS.with_borrow_mut(|sockets| act(sockets.as_mut().expect("the thread of a run")))
}

/// Whether new descriptors of this thread are simulated.
pub(crate) fn are_simulated() -> bool {
    SOCKETS.try_with(|sockets| sockets.borrow().is_some()).unwrap_or(false)
}

pub(crate) fn is_simulated(fd: i32) -> bool {
    fd >= FIRST_FD
}

#[derive(Default)]
pub(crate) struct Sockets {
    kernels: Vec<Kernel>,
    /// The machine whose code runs.
    pub(crate) machine: usize,
    descriptors: Vec<Option<Descriptor>>,
    /// The poller that was opened last.
    pub(crate) newest_poller: i32,
    next_port: u16,
    /// The connections that have something to send.
    sending: Vec<i32>,
    /// The packets that have left.
    sent: Vec<Frame>,
}

enum Descriptor {
    /// The events and the token of each descriptor that it watches.
    Poller(BTreeMap<i32, (u32, u64)>),
    /// Edge-triggered: a poller reports each wake-up once.
    Waker {
        is_woken: bool,
    },
    Socket(Socket),
}

pub(crate) struct Socket {
    machine: usize,
    pub(crate) local: Option<SocketAddr>,
    /// `IP_FREEBIND` and `IP_TRANSPARENT`.
    pub(crate) is_free: bool,
    pub(crate) is_transparent: bool,
    role: Role,
}

enum Role {
    Udp(VecDeque<(SocketAddr, Bytes)>),
    /// A TCP socket that neither listens nor connects yet.
    Unused,
    Listener(VecDeque<i32>),
    Stream(Stream),
}

struct Stream {
    remote: SocketAddr,
    is_open: bool,
    has_ended: bool,
    input: Vec<u8>,
    /// TCP repeats these until the address is back.
    unsent: VecDeque<Payload>,
}

impl Stream {
    fn new(remote: SocketAddr, is_open: bool) -> Stream {
        Stream { remote, is_open, has_ended: false, input: Vec::new(), unsent: VecDeque::new() }
    }
}

fn index(fd: i32) -> usize {
    usize::try_from(fd - FIRST_FD).expect("a simulated descriptor")
}

/// The calls of a process.
impl Sockets {
    fn open(&mut self, descriptor: Descriptor) -> i32 {
        self.descriptors.push(Some(descriptor));
        FIRST_FD + i32::try_from(self.descriptors.len() - 1).expect("a few descriptors")
    }

    fn open_on(&mut self, machine: usize, local: Option<SocketAddr>, role: Role) -> i32 {
        let socket = Socket { machine, local, is_free: false, is_transparent: false, role };
        self.open(Descriptor::Socket(socket))
    }

    pub(crate) fn open_socket(&mut self, is_tcp: bool) -> i32 {
        let role = if is_tcp { Role::Unused } else { Role::Udp(VecDeque::new()) };
        self.open_on(self.machine, None, role)
    }

    pub(crate) fn open_poller(&mut self) -> i32 {
        self.newest_poller = self.open(Descriptor::Poller(BTreeMap::new()));
        self.newest_poller
    }

    pub(crate) fn open_waker(&mut self) -> i32 {
        self.open(Descriptor::Waker { is_woken: false })
    }

    pub(crate) fn socket(&mut self, fd: i32) -> &mut Socket {
        match &mut self.descriptors[index(fd)] {
            Some(Descriptor::Socket(socket)) => socket,
            _ => panic!("{fd} is not a socket"),
        }
    }

    fn stream(&mut self, fd: i32) -> &mut Stream {
        match &mut self.socket(fd).role {
            Role::Stream(stream) => stream,
            _ => panic!("{fd} is not a connection"),
        }
    }

    /// The kernel of a socket's machine, and the address of the socket.
    fn place(&mut self, fd: i32) -> (&Kernel, SocketAddr) {
        let Socket { machine, local, .. } = *self.socket(fd);
        (&self.kernels[machine], local.expect("a bound socket"))
    }

    pub(crate) fn bind(&mut self, fd: i32, mut local: SocketAddr) -> SystemResult<()> {
        let Socket { machine, is_free, .. } = *self.socket(fd);
        if !is_free && !self.kernels[machine].has(local.ip()) {
            return Err(libc::EADDRNOTAVAIL);
        }
        if local.port() == 0 {
            self.next_port = self.next_port.checked_add(1).unwrap_or(FIRST_PORT);
            local.set_port(self.next_port);
        }
        self.socket(fd).local = Some(local);
        Ok(())
    }

    pub(crate) fn listen(&mut self, fd: i32) {
        self.socket(fd).role = Role::Listener(VecDeque::new());
    }

    pub(crate) fn accept(&mut self, fd: i32) -> SystemResult<(i32, SocketAddr)> {
        let Role::Listener(waiting) = &mut self.socket(fd).role else { return Err(libc::EINVAL) };
        let accepted = waiting.pop_front().ok_or(libc::EAGAIN)?;
        Ok((accepted, self.stream(accepted).remote))
    }

    /// Returns the `errno`, because no socket blocks.
    pub(crate) fn connect(&mut self, fd: i32, remote: SocketAddr) -> i32 {
        let (kernel, local) = self.place(fd);
        if !kernel.has(local.ip()) {
            return libc::ENETUNREACH;
        }
        self.socket(fd).role = Role::Stream(Stream::new(remote, false));
        self.queue(fd, Payload::Open);
        libc::EINPROGRESS
    }

    pub(crate) fn send_to(&mut self, fd: i32, to: SocketAddr, data: &[u8]) -> SystemResult<()> {
        let (kernel, from) = self.place(fd);
        if !kernel.answers(from.ip()) {
            return Err(if kernel.has(from.ip()) { libc::EPERM } else { libc::ENETUNREACH });
        }
        let payload = Payload::Datagram(Bytes::copy_from_slice(data));
        self.sent.push(Frame { from, to, payload });
        Ok(())
    }

    pub(crate) fn receive_from(&mut self, fd: i32) -> Option<(SocketAddr, Bytes)> {
        let Role::Udp(waiting) = &mut self.socket(fd).role else { return None };
        waiting.pop_front()
    }

    pub(crate) fn write(&mut self, fd: i32, data: Vec<u8>) -> SystemResult<()> {
        if self.stream(fd).has_ended {
            return Err(libc::EPIPE);
        }
        self.queue(fd, Payload::Data(data.into()));
        Ok(())
    }

    pub(crate) fn read(&mut self, fd: i32, length_max: usize) -> SystemResult<Vec<u8>> {
        let Stream { input, has_ended, .. } = self.stream(fd);
        if input.is_empty() && !*has_ended {
            return Err(libc::EAGAIN);
        }
        Ok(input.drain(..input.len().min(length_max)).collect())
    }

    fn queue(&mut self, fd: i32, payload: Payload) {
        self.stream(fd).unsent.push_back(payload);
        if !self.sending.contains(&fd) {
            self.sending.push(fd);
        }
        self.flush();
    }

    pub(crate) fn close(&mut self, fd: i32) {
        self.sending.retain(|other| *other != fd);
        let Some(Descriptor::Socket(socket)) = self.descriptors[index(fd)].take() else { return };
        match (socket.role, socket.local) {
            (Role::Listener(waiting), _) => waiting.into_iter().for_each(|fd| self.close(fd)),
            (Role::Stream(stream), Some(from)) => {
                let kernel = &self.kernels[socket.machine];
                let is_transparent = socket.is_transparent && !kernel.has(from.ip());
                if kernel.answers(from.ip()) || is_transparent {
                    self.sent.push(Frame { from, to: stream.remote, payload: Payload::End });
                }
            }
            (Role::Udp(_) | Role::Unused | Role::Stream(_), _) => {}
        }
    }

    pub(crate) fn wake(&mut self, fd: i32) {
        self.descriptors[index(fd)] = Some(Descriptor::Waker { is_woken: true });
    }

    /// `None` ends the watch.
    pub(crate) fn watch(&mut self, poller: i32, fd: i32, interest: Option<(u32, u64)>) {
        let Some(Descriptor::Poller(watched)) = &mut self.descriptors[index(poller)] else {
            panic!("{poller} is not a poller");
        };
        match interest {
            Some(interest) => watched.insert(fd, interest),
            None => watched.remove(&fd),
        };
    }

    /// The descriptors of a poller that are ready, each with its events and its token.
    fn ready(&self, poller: i32) -> impl Iterator<Item = (i32, u32, u64)> {
        let Some(Descriptor::Poller(watched)) = &self.descriptors[index(poller)] else {
            panic!("{poller} is not a poller");
        };
        watched.iter().filter_map(|(&fd, &(wanted, token))| {
            let (can_read, can_write) = match self.descriptors[index(fd)].as_ref()? {
                Descriptor::Poller(_) => (false, false),
                Descriptor::Waker { is_woken } => (*is_woken, false),
                Descriptor::Socket(socket) => match &socket.role {
                    Role::Udp(waiting) => (!waiting.is_empty(), true),
                    Role::Unused => (false, false),
                    Role::Listener(waiting) => (!waiting.is_empty(), false),
                    Role::Stream(it) => (!it.input.is_empty() || it.has_ended, it.is_open),
                },
            };
            let read = if can_read { libc::EPOLLIN } else { 0 };
            let write = if can_write { libc::EPOLLOUT } else { 0 };
            let events = (read | write).cast_unsigned() & wanted;
            (events != 0).then_some((fd, events, token))
        })
    }

    pub(crate) fn is_ready(&self, poller: i32) -> bool {
        self.ready(poller).next().is_some()
    }

    /// The events and tokens of a poller. It never waits.
    pub(crate) fn poll(&mut self, poller: i32, count_max: usize) -> Vec<(u32, u64)> {
        let ready: Vec<_> = self.ready(poller).take(count_max).collect();
        for (fd, ..) in &ready {
            if let Some(Descriptor::Waker { is_woken }) = &mut self.descriptors[index(*fd)] {
                *is_woken = false;
            }
        }
        ready.into_iter().map(|(_, events, token)| (events, token)).collect()
    }
}

/// The side of the network.
impl Sockets {
    /// The packets that have left since the last call.
    pub(crate) fn take_sent(&mut self) -> Vec<Frame> {
        self.flush();
        // A process that ends closes its connections in the order of a hash table.
        let is_end = |frame: &Frame| matches!(frame.payload, Payload::End);
        for ends in self.sent.chunk_by_mut(|one, next| is_end(one) && is_end(next)) {
            ends.sort_by_key(|frame| (frame.from, frame.to));
        }
        std::mem::take(&mut self.sent)
    }

    fn flush(&mut self) {
        for fd in std::mem::take(&mut self.sending) {
            let (kernel, from) = self.place(fd);
            if !kernel.answers(from.ip()) {
                self.sending.push(fd);
                continue;
            }
            let stream = self.stream(fd);
            let (to, unsent) = (stream.remote, std::mem::take(&mut stream.unsent));
            self.sent.extend(unsent.into_iter().map(|payload| Frame { from, to, payload }));
        }
    }

    /// Chooses among the sockets at the destination of a packet by its source, as `SO_REUSEPORT` does.
    fn find(&self, machine: usize, frame: &Frame, fits: impl Fn(&Role) -> bool) -> Option<i32> {
        let is_there = |descriptor: &Option<Descriptor>| {
            matches!(descriptor, Some(Descriptor::Socket(socket))
                if socket.machine == machine && socket.local == Some(frame.to) && fits(&socket.role))
        };
        let all = (FIRST_FD..).zip(&self.descriptors);
        let found: Vec<i32> = all.filter(|(_, it)| is_there(it)).map(|(fd, _)| fd).collect();
        let SocketAddr::V4(from) = frame.from else { return None };
        let hash = usize::from(from.ip().octets()[3]) + usize::from(from.port());
        found.get(hash % found.len().max(1)).copied()
    }

    /// A packet reaches a machine that answers for its destination.
    pub(crate) fn deliver(&mut self, machine: usize, frame: Frame) {
        let found = self.find(machine, &frame, |role| match (&frame.payload, role) {
            (Payload::Datagram(_), Role::Udp(_)) | (Payload::Open, Role::Listener(_)) => true,
            (Payload::Accept | Payload::Data(_) | Payload::End, Role::Stream(stream)) => {
                stream.remote == frame.from
            }
            _ => false,
        });
        let Frame { from, to, payload } = frame;
        match (payload, found) {
            (Payload::Datagram(_) | Payload::End, None) => {}
            (Payload::Open | Payload::Accept | Payload::Data(_), None) => {
                self.sent.push(Frame { from: to, to: from, payload: Payload::End });
            }
            (Payload::Datagram(data), Some(fd)) => {
                if let Role::Udp(waiting) = &mut self.socket(fd).role
                    && waiting.len() < WAITING_MAX
                {
                    waiting.push_back((from, data));
                }
            }
            (Payload::Open, Some(fd)) => {
                let opened = self.open_on(machine, Some(to), Role::Stream(Stream::new(from, true)));
                if let Role::Listener(waiting) = &mut self.socket(fd).role {
                    waiting.push_back(opened);
                }
            }
            (Payload::Accept, Some(fd)) => self.stream(fd).is_open = true,
            (Payload::Data(data), Some(fd)) => self.stream(fd).input.extend(data),
            (Payload::End, Some(fd)) => self.stream(fd).has_ended = true,
        }
    }
}
