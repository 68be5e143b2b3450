//! The path of a relay thread's packets past the kernel's IP and UDP stack.
//!
//! The stack still decides. Each second one packet of each direction takes it, and clears the way for
//! those that follow:
//!
//! ```text
//! out  raw socket ─▶ routing, firewall, neighbours ─▶ device   the stack echoes the frame
//!      packet socket ───────────────────────────────▶ device   with the headers of that frame
//! in   device ─▶ bans, firewall, routing ─▶ steered socket     the thread tells the eBPF program
//!      device ─▶ eBPF program ────────────▶ ring
//! ```
//!
//! By default there are no clearances while a firewall rule must see each packet (`kernel/firewall/`).
//! `peer.rs` has the rules of clearances, and `frame.rs` the headers. The engine judges each packet alike, whichever way
//! it took. `docs/internals/relay.md` gives the reasons.

mod frame;
mod peer;

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use media_crypto::cache::prefetch;
use media_sockets::{Frame, Messages};
use socket2::{Domain, Socket, Type};

use super::batch::{BATCH, Batch, HEADROOM, Received, Transmit, UDP_HEADER};
use crate::engine::Token;
use crate::kernel::{RouteWatch, Silenced, silenced};
use crate::offload::{Firewall, Intake, Tuple};
use crate::steer::{PRIORITY, RawSockets, SteeredSockets};
pub use frame::fuzz_frame;
use frame::{HEADERS_MAX, Headers, Model};
use peer::{Entry, Peer, SendPath};

const _: () = assert!(HEADERS_MAX <= HEADROOM);

/// A new port uses the stack until it has sent this many datagrams and [`FIRST_TIME`] has passed. A plain
/// stream is in the kernel by then, and so never takes the bypass.
const FIRST_DATAGRAMS: u8 = 32;
const FIRST_TIME: Duration = Duration::from_millis(600);

/// Maximum number of batches of echoes that are read after one send. Each of a stack of devices
/// echoes a frame.
const ECHO_ROUNDS: usize = 8;

/// The loopback device has this index in every namespace. It drops frames that have no route.
const LOOPBACK: u32 = 1;

/// The state of one port.
enum Slot {
    Unused,
    New { sent: u8, since: Instant },
    Busy(Box<Peer>),
}

/// A record of the ring.
pub(super) enum Taken {
    /// It is in the batch now.
    Datagram(Received),
    /// With its destination, if that can be read.
    Damaged(Option<SocketAddr>),
    /// The fence would have dropped it.
    Fenced,
}

/// A datagram with the headers of a frame.
struct Direct {
    nth: usize,
    device: u32,
    headers: usize,
    priority: u32,
}

/// A datagram whose echo is expected.
struct ExpectedEcho {
    nth: usize,
    /// The checksum in it tells the datagram from an earlier one, which a lower device may echo late.
    udp: [u8; UDP_HEADER],
}

/// The bypass of one relay thread.
pub(crate) struct Bypass {
    intake: Box<dyn Intake>,
    /// `None` if the bypass does not depend on it.
    firewall: Option<Arc<dyn Firewall>>,
    is_in_use: bool,
    /// A packet socket. Its frames pass the device's qdisc, and tcpdump sees them.
    socket: Socket,
    priority: u32,
    routes: RouteWatch,
    /// The number of changes of routes so far.
    epoch: u64,
    /// By token.
    slots: Vec<Slot>,
    /// Clearances that the kernel does not have yet.
    earned: Vec<(Token, Entry)>,
    messages: Messages,
    // The parts of the batch that is being sent.
    direct: Vec<Direct>,
    /// The index of each datagram for the stack, and whether it asks for an echo.
    stacked: Vec<(usize, bool)>,
    /// Parallel to `stacked`.
    for_stack: Vec<Transmit>,
    asked: Vec<ExpectedEcho>,
}

impl Bypass {
    /// Opens its sockets in the calling thread's network namespace.
    pub(crate) fn open(
        intake: Box<dyn Intake>,
        sockets: &SteeredSockets,
        firewall: Option<Arc<dyn Firewall>>,
    ) -> io::Result<Bypass> {
        for v4 in [&sockets.v4, &sockets.raw.v4] {
            media_sockets::report_devices(v4, false)?;
        }
        for v6 in sockets.v6.iter().chain(&sockets.raw.v6) {
            media_sockets::report_devices(v6, true)?;
        }
        Ok(Bypass {
            intake,
            firewall,
            is_in_use: false,
            // Without a protocol, it receives nothing.
            socket: Socket::new(Domain::PACKET, Type::RAW.nonblocking(), None)?,
            priority: 0,
            routes: RouteWatch::open()?,
            epoch: 0,
            slots: Vec::new(),
            earned: Vec::new(),
            messages: Messages::new(BATCH, BATCH),
            direct: Vec::new(),
            stacked: Vec::new(),
            for_stack: Vec::new(),
            asked: Vec::new(),
        })
    }

    /// It is readable while the ring has a packet.
    pub(super) fn ring(&self) -> BorrowedFd<'_> {
        self.intake.as_fd()
    }

    /// Ends all clearances if a firewall rule forbids them. Call it before the ring is read.
    pub(super) fn obey_firewall(&mut self, now: Instant) {
        if !self.is_in_use || self.firewall.as_ref().is_none_or(|firewall| firewall.allows(now)) {
            return;
        }
        self.is_in_use = false;
        self.earned.clear();
        for slot in &mut self.slots {
            if let Slot::Busy(peer) = slot
                && let Some(entry) = peer.end()
            {
                self.intake.forget(entry.flow, entry.device);
            }
        }
    }

    /// Whether a port may have a clearance.
    pub(super) fn is_in_use(&self) -> bool {
        self.is_in_use
    }

    /// Loads the state of a port that is about to send into the processor's caches.
    pub(super) fn prefetch(&self, token: Token) {
        self.slots.get(token as usize).into_iter().for_each(prefetch);
    }

    /// Takes the oldest packet from the ring. The batch must have room.
    pub(super) fn receive(&mut self, batch: &mut Batch, silenced: &Silenced) -> Option<Taken> {
        let mut taken = None;
        self.intake.take(&mut |packet| {
            taken = Some(match checked(packet, batch) {
                Some(Received { to: Some(to), .. }) if silenced.contains(&to.ip()) => Taken::Fenced,
                Some(received) => Taken::Datagram(received),
                None => Taken::Damaged(Headers::read(packet).map(|headers| headers.to)),
            });
        });
        taken
    }

    /// Notes that the stack has delivered a datagram to a steered port.
    pub(super) fn delivered(&mut self, now: Instant, token: Token, flow: Tuple, device: u32) {
        let earned = peer(&mut self.slots, token).and_then(|peer| peer.earned(now, flow, device));
        // Beyond the bound, a later datagram earns the clearance again.
        if let Some(entry) = earned.filter(|_| self.earned.len() < 16 * BATCH) {
            self.earned.push((token, entry));
        }
    }

    /// Whether the ring may contain earlier packets of a flow, which have arrived since it was read in this round.
    pub(super) fn may_be_in_ring(&mut self, now: Instant, token: Token, flow: Tuple) -> bool {
        peer(&mut self.slots, token).is_some_and(|peer| peer.was_cleared_before(now, flow))
    }

    /// Notes that the ring had a damaged packet for a port.
    pub(super) fn damaged(&mut self, token: Token) {
        if let Some(entry) = peer(&mut self.slots, token).and_then(Peer::damaged) {
            self.intake.forget(entry.flow, entry.device);
        }
    }

    /// Gives the kernel the clearances that were earned. Returns whether there was any.
    pub(super) fn clear_earned(&mut self, now: Instant) -> bool {
        let mut has_cleared = false;
        for (token, entry) in self.earned.drain(..) {
            let Some(peer) = peer(&mut self.slots, token) else { continue };
            match peer.entry.replace(entry) {
                // Each datagram of a burst has earned it.
                Some(former) if former == entry => continue,
                Some(former) if !former.has_key_of(&entry) => {
                    self.intake.forget(former.flow, former.device);
                }
                Some(_) | None => {}
            }
            peer.cleared_at = now;
            self.intake.clear(entry.flow, entry.device, entry.until);
            has_cleared = true;
        }
        has_cleared
    }

    /// Forgets a port that was closed.
    pub(super) fn close(&mut self, token: Token) {
        if let Some(entry) = peer(&mut self.slots, token).and_then(|peer| peer.entry) {
            self.intake.forget(entry.flow, entry.device);
        }
        if let Some(slot) = self.slots.get_mut(token as usize) {
            *slot = Slot::Unused;
        }
        self.earned.retain(|(earner, _)| *earner != token);
    }

    /// Sends datagrams of the batch, and keeps the order of those from one port to its peer. Calls
    /// `failed` with the index of each that the kernel refused. Returns the number that bypassed the
    /// stack.
    pub(super) fn send(
        &mut self,
        batch: &mut Batch,
        raw: &RawSockets,
        transmits: &[Transmit],
        failed: impl FnMut(usize),
    ) -> u64 {
        let now = Instant::now();
        if !self.count(now, transmits) || !self.firewall.as_ref().is_none_or(|f| f.ask(now)) {
            batch.send(raw, transmits, failed);
            return 0;
        }
        self.is_in_use = true;
        self.epoch += u64::from(self.routes.has_changed());
        self.choose_send_paths(now, batch, transmits);
        let mut bypassed = 0;
        while let Some(priority) = self.direct.first().map(|direct| direct.priority) {
            bypassed += self.send_direct(priority, batch, transmits);
        }
        self.send_stacked(batch, raw, transmits, failed);
        self.read_echoes(now, raw, transmits);
        bypassed
    }

    /// Counts the datagrams of new ports. Returns whether any other one may take the bypass.
    fn count(&mut self, now: Instant, transmits: &[Transmit]) -> bool {
        let mut is_any_busy = false;
        for transmit in transmits.iter().filter(|transmit| !transmit.to.ip().is_loopback()) {
            let token = transmit.by as usize;
            if self.slots.len() <= token {
                self.slots.resize_with(token + 1, || Slot::Unused);
            }
            match &mut self.slots[token] {
                slot @ Slot::Unused => *slot = Slot::New { sent: 1, since: now },
                Slot::New { sent: sent @ ..FIRST_DATAGRAMS, .. } => *sent += 1,
                Slot::New { since, .. } if now < *since + FIRST_TIME => {}
                slot @ Slot::New { .. } => *slot = Slot::Busy(Box::new(Peer::new(now))),
                Slot::Busy(peer) => {
                    if self.is_in_use {
                        prefetch(&**peer);
                    }
                    is_any_busy = true;
                }
            }
        }
        is_any_busy
    }

    /// Sends the datagrams of `stacked` in their order, and notes the echoes that they ask for.
    fn send_stacked(
        &mut self,
        batch: &mut Batch,
        raw: &RawSockets,
        transmits: &[Transmit],
        mut failed: impl FnMut(usize),
    ) {
        self.stacked.sort_unstable();
        let marked = |&(nth, is_echoed): &(usize, bool)| Transmit { is_echoed, ..transmits[nth] };
        self.for_stack.extend(self.stacked.iter().map(marked));
        batch.send(raw, &self.for_stack, |at| failed(self.stacked[at].0));
        for ((nth, is_echoed), transmit) in self.stacked.drain(..).zip(self.for_stack.drain(..)) {
            let udp = batch.with_headers(&transmit, UDP_HEADER).and_then(<[u8]>::first_chunk);
            if is_echoed && let Some(udp) = udp {
                self.asked.push(ExpectedEcho { nth, udp: *udp });
            }
        }
    }

    /// Divides the datagrams into `direct` and `stacked`, and writes the headers of the former.
    fn choose_send_paths(&mut self, now: Instant, batch: &mut Batch, transmits: &[Transmit]) {
        let silenced = silenced(now);
        for (nth, transmit) in transmits.iter().enumerate() {
            let may_bypass =
                !transmit.to.ip().is_loopback() && !silenced.contains(&transmit.from.ip());
            let send_path = match peer(&mut self.slots, transmit.by) {
                Some(peer) if may_bypass => peer.send_path(now, self.epoch, transmit),
                Some(_) | None => SendPath::Stack,
            };
            let exit = match send_path {
                SendPath::Direct(exit) => exit,
                SendPath::Stack | SendPath::Echoed => {
                    self.stacked.push((nth, matches!(send_path, SendPath::Echoed)));
                    continue;
                }
            };
            let (device, headers) = (exit.device, exit.model.len());
            let frame = batch.with_headers_mut(transmit, headers);
            match frame.and_then(|frame| exit.model.write(frame, transmit.from, transmit.to)) {
                Some(()) => {
                    self.direct.push(Direct { nth, device, headers, priority: priority(transmit) });
                }
                None => self.stacked.push((nth, false)),
            }
        }
    }

    /// Sends the frames of one priority, and returns their number. From the first one that a device
    /// refuses, they are left to the stack.
    fn send_direct(&mut self, priority: u32, batch: &Batch, transmits: &[Transmit]) -> u64 {
        if priority != self.priority && self.socket.set_priority(priority).is_ok() {
            self.priority = priority;
        }
        let due = self.direct.iter().filter(|direct| direct.priority == priority);
        let due = due.filter_map(|direct| Some((direct, transmits.get(direct.nth)?)));
        let frames = due.clone().map(|(direct, transmit)| Frame {
            device: direct.device,
            data: batch.with_headers(transmit, direct.headers).unwrap_or_default(),
        });
        let sent = self.messages.send_frames(&self.socket, frames).unwrap_or(0);
        let mut unsent = due.skip(sent).peekable();
        if let Some(peer) = unsent.peek().and_then(|(_, first)| peer(&mut self.slots, first.by)) {
            peer.refused();
        }
        self.stacked.extend(unsent.map(|(direct, _)| (direct.nth, false)));
        self.direct.retain(|direct| direct.priority != priority);
        sent as u64
    }

    /// Makes clearances of the echoes. The stack echoes a frame within the send, unless it has dropped
    /// it, or waits for the neighbour.
    fn read_echoes(&mut self, now: Instant, raw: &RawSockets, transmits: &[Transmit]) {
        for (socket, is_ipv6) in [(Some(&raw.v4), false), (raw.v6.as_ref(), true)] {
            let mut asked = self.asked.iter().filter_map(|asked| transmits.get(asked.nth));
            let is_asked = asked.any(|transmit| transmit.to.is_ipv6() == is_ipv6);
            let Some(socket) = socket.filter(|_| is_asked) else { continue };
            for _ in 0..ECHO_ROUNDS {
                let mut frames = [[0; HEADERS_MAX]; BATCH];
                let buffers = frames.iter_mut().map(|frame| &mut frame[..]);
                let count = self.messages.receive_echoes(socket, buffers);
                for (nth, frame) in frames.iter().enumerate().take(count) {
                    self.echoed(now, self.messages.device(nth), frame, transmits);
                }
                if count < BATCH {
                    break;
                }
            }
        }
        self.asked.clear();
    }

    /// Takes the first echo of a datagram, which is that of the device in the route. A frame that NAT,
    /// IPsec or fragmentation has changed is not recognised.
    fn echoed(&mut self, now: Instant, device: Option<u32>, frame: &[u8], transmits: &[Transmit]) {
        let Some(headers) = Headers::in_frame(frame) else { return };
        let found = self.asked.iter().enumerate().find_map(|(at, asked)| {
            let transmit = transmits.get(asked.nth).filter(|_| asked.udp == *headers.udp)?;
            ((transmit.from, transmit.to) == (headers.from, headers.to)).then_some((at, transmit))
        });
        let Some((at, transmit)) = found else { return };
        self.asked.swap_remove(at);
        if let Some(device) = device.filter(|device| *device != LOOPBACK)
            && let Some(model) = Model::of(frame)
            && let Some(peer) = peer(&mut self.slots, transmit.by)
        {
            peer.echoed(now, self.epoch, transmit, model, device);
        }
    }
}

/// Copies the payload of an intact packet into the batch.
fn checked(packet: &[u8], batch: &mut Batch) -> Option<Received> {
    let headers = Headers::read(packet)?;
    let (slot, len) = batch.put(headers.payload(packet)?)?;
    Some(Received { slot, from: headers.from, to: Some(headers.to), len })
}

fn peer(slots: &mut [Slot], token: Token) -> Option<&mut Peer> {
    match slots.get_mut(token as usize)? {
        Slot::Unused | Slot::New { .. } => None,
        Slot::Busy(peer) => Some(peer),
    }
}

/// The priority that the stack gives a datagram of the raw sockets. It chooses the band of a qdisc and
/// the priority bits of a VLAN. For IPv4 it follows from two bits of the former type of service.
fn priority(transmit: &Transmit) -> u32 {
    match transmit.to.is_ipv4() {
        true => [0, 2, 6, 4][usize::from(transmit.dscp >> 1 & 3)],
        false => PRIORITY,
    }
}
