//! The clearances between one port and its peer. This file has their rules, and no I/O.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::super::batch::Transmit;
use super::frame::Model;
use crate::offload::Tuple;

/// The time for which one packet that has passed the stack clears those that follow it.
const CLEARED_FOR: Duration = Duration::from_secs(1);

/// The least time between two requests for an echo. It bounds their cost where the stack clears
/// nothing, or routes change all the time.
const ASK_EVERY: Duration = Duration::from_millis(200);

/// The number of damaged packets after which a port receives only through the stack. A device may vouch
/// for a checksum that looks wrong, and only the stack learns of that.
const DAMAGED_MAX: u8 = 3;

/// The path of a datagram that leaves.
pub(super) enum SendPath<'p> {
    Direct(&'p Exit),
    Stack,
    /// Through the stack, which echoes its frame.
    Echoed,
}

/// The clearance for packets to the peer.
pub(super) struct Exit {
    pub(super) model: Model,
    pub(super) device: u32,
    to: SocketAddr,
    dscp: u8,
    payload_max: usize,
    until: Instant,
    /// The number of changes of routes before it.
    epoch: u64,
}

/// The clearance for packets from the peer, which the kernel has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) flow: Tuple,
    pub(super) device: u32,
    pub(super) until: Instant,
}

pub(super) struct Peer {
    /// From the last request for an echo, if that has succeeded. It may have ended.
    exit: Option<Exit>,
    ask_at: Instant,
    pub(super) entry: Option<Entry>,
    /// The start of the round in which the kernel got `entry`.
    pub(super) cleared_at: Instant,
    damaged: u8,
}

impl Peer {
    pub(super) fn new(now: Instant) -> Peer {
        Peer { exit: None, ask_at: now, entry: None, cleared_at: now, damaged: 0 }
    }

    /// Once a datagram to the peer has taken the stack, all later ones do until the next echo. So a
    /// batch keeps their order if its direct datagrams leave first.
    pub(super) fn send_path(
        &mut self,
        now: Instant,
        epoch: u64,
        transmit: &Transmit,
    ) -> SendPath<'_> {
        if let Some(exit) = self.exit.as_ref().filter(|e| now < e.until && e.epoch == epoch) {
            // The answers to other ICE candidates must not displace the peer.
            if exit.to != transmit.to {
                return SendPath::Stack;
            }
            if exit.dscp == transmit.dscp && transmit.len <= exit.payload_max {
                return self.exit.as_ref().map_or(SendPath::Stack, SendPath::Direct);
            }
            self.ask_at = now;
        }
        if now < self.ask_at {
            return SendPath::Stack;
        }
        (self.exit, self.ask_at) = (None, now + ASK_EVERY);
        SendPath::Echoed
    }

    /// The stack has sent `transmit` whole and unchanged, with these headers.
    pub(super) fn echoed(
        &mut self,
        now: Instant,
        epoch: u64,
        transmit: &Transmit,
        model: Model,
        device: u32,
    ) {
        let Transmit { to, dscp, len, .. } = *transmit;
        let (payload_max, until) = (len.max(model.safe_payload()), now + CLEARED_FOR);
        self.exit = Some(Exit { model, device, to, dscp, payload_max, until, epoch });
    }

    /// The device has refused a frame.
    pub(super) fn refused(&mut self) {
        self.exit = None;
    }

    /// Ends both clearances. Returns the one that the kernel has.
    pub(super) fn end(&mut self) -> Option<Entry> {
        self.exit = None;
        self.entry.take()
    }

    /// Whether a flow had a clearance at the start of this round. For a flow that was cleared during the round, the
    /// datagrams in the socket are the earlier ones.
    pub(super) fn was_cleared_before(&self, now: Instant, flow: Tuple) -> bool {
        self.cleared_at < now && self.entry.is_some_and(|it| it.flow == flow && now < it.until)
    }

    /// Counts a damaged packet. Returns the clearance that this ends.
    pub(super) fn damaged(&mut self) -> Option<Entry> {
        self.damaged = self.damaged.saturating_add(1);
        self.entry.take_if(|_| self.damaged >= DAMAGED_MAX)
    }

    /// The clearance that a datagram from the stack earns on its device, if one is due. A recent exit to
    /// its sender through that device shows that this host neither translates nor encrypts the flow.
    pub(super) fn earned(&self, now: Instant, flow: Tuple, device: u32) -> Option<Entry> {
        if self.damaged >= DAMAGED_MAX {
            return None;
        }
        let exit = self
            .exit
            .as_ref()
            .filter(|e| e.to == flow.src && e.device == device && now < e.until + CLEARED_FOR)?;
        let earned = Entry { flow, device: exit.device, until: now + CLEARED_FOR };
        let has_it = self.entry.is_some_and(|entry| entry.has_key_of(&earned) && now < entry.until);
        (!has_it).then_some(earned)
    }
}

impl Entry {
    pub(super) fn has_key_of(&self, other: &Entry) -> bool {
        (self.flow, self.device) == (other.flow, other.device)
    }
}
