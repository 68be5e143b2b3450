//! NAT pings: OPTIONS that keep the UDP flows of registered phones open.
//!
//! Many NATs renew a mapping only for outbound packets, so a ping must make the phone respond. A ping has no
//! transaction. The source of a REGISTER over UDP may be forged, so a flow gets only a few pings until it has
//! responded to one.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;
use rand::Rng;

use super::directory::Directory;
use super::token::{VIA_PARAM, concerns};
use crate::ids::{Branch, ShardHint};
use crate::net::{Destination, Flow, Target};
use crate::sip::Message;
use crate::transaction::TransactionLayer;

/// The most flows of one shard. Further ones get no pings.
const FLOWS_MAX: usize = 1 << 18;
/// The most pings that one REGISTER causes on a flow that has never responded.
const UNCONFIRMED_PINGS_MAX: u8 = 3;
/// Stands in the Via of a ping in the place of a token.
const PING_MARK: &str = "ping";

/// Our address and the phone's.
type FlowKey = (SocketAddr, SocketAddr);

/// The part of a flow's state from which its pings are written.
#[derive(Clone, Copy)]
pub(super) struct PingTarget {
    pub(super) flow: Flow,
    /// Leads the responses to this shard.
    pub(super) hint: ShardHint,
    /// The From tag of the pings. It is random, so only their receiver can respond.
    pub(super) tag: u64,
}

struct PingedFlow {
    target: PingTarget,
    /// `None` once the flow has responded.
    pings_left: Option<u8>,
    interval: Duration,
    /// The end of the last registration on this flow.
    until: Instant,
    /// The fingerprint of the only registration on this flow; `None` if it has had several.
    registration: Option<u64>,
}

#[derive(Default)]
pub(super) struct Pings {
    flows: HashMap<FlowKey, PingedFlow>,
    /// Has each key of `flows` once.
    due: BTreeSet<(Instant, FlowKey)>,
    /// The flows that have not responded yet, by their tag. Some phones respond from another port.
    unconfirmed: HashMap<u64, FlowKey>,
}

impl Pings {
    /// A registrar has confirmed a registration on a flow. For a removal, `until` is now.
    pub(super) fn registered(
        &mut self,
        now: Instant,
        target: PingTarget,
        registration: u64,
        until: Instant,
        interval: Duration,
    ) {
        let key = (target.flow.local, target.flow.remote);
        if let Some(known) = self.flows.get_mut(&key) {
            known.interval = interval;
            known.pings_left = known.pings_left.and(Some(UNCONFIRMED_PINGS_MAX));
            // One line of a phone must not end the pings of its other lines.
            if known.registration == Some(registration) {
                known.until = until;
            } else {
                known.registration = None;
                known.until = known.until.max(until);
            }
        } else if until > now && self.flows.len() < FLOWS_MAX {
            let registration = Some(registration);
            let pings_left = Some(UNCONFIRMED_PINGS_MAX);
            self.flows
                .insert(key, PingedFlow { target, pings_left, interval, until, registration });
            self.unconfirmed.insert(target.tag, key);
            self.due.insert((now + interval, key));
        }
    }

    /// Confirms the flow whose ping a response answers.
    pub(super) fn answered(&mut self, pong: &Message) {
        if let Ok(tag) = u64::from_str_radix(pong.from_tag(), 16)
            && let Some(key) = self.unconfirmed.remove(&tag)
            && let Some(pinged) = self.flows.get_mut(&key)
        {
            pinged.pings_left = None;
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The next flow whose ping is due.
    fn pop(&mut self, now: Instant) -> Option<PingTarget> {
        while self.deadline()? <= now {
            let (_, key) = self.due.pop_first()?;
            let pinged = self.flows.get_mut(&key)?;
            if pinged.until > now && pinged.pings_left != Some(0) {
                pinged.pings_left = pinged.pings_left.map(|left| left - 1);
                self.due.insert((now + pinged.interval, key));
                return Some(pinged.target);
            }
            self.unconfirmed.remove(&pinged.target.tag);
            self.flows.remove(&key);
        }
        None
    }

    /// Sends the pings that are due.
    pub(super) fn send_due<O: Copy>(
        &mut self,
        now: Instant,
        directory: &Directory,
        txn: &mut TransactionLayer<O>,
    ) {
        while let Some(PingTarget { flow, hint, tag }) = self.pop(now) {
            let Some(socket) = directory.socket_of(&flow).filter(|it| directory.is_here(it)) else {
                continue;
            };
            let id = txn.ids().rng().next_u64();
            let branch = Branch::derived(hint, id).token();
            let phone = flow.remote;
            let ping = format!(
                "OPTIONS sip:{phone} SIP/2.0\r\n\
                 Via: {}{};rport;{VIA_PARAM}={PING_MARK}\r\n\
                 Max-Forwards: 70\r\n\
                 From: <sip:ping@{}>;tag={tag:016x}\r\n\
                 To: <sip:{phone}>\r\n\
                 Call-ID: {id:016x}\r\n\
                 CSeq: 1 OPTIONS\r\n\
                 Content-Length: 0\r\n\r\n",
                socket.via,
                branch.as_str(),
                socket.address,
            );
            let dest =
                Destination::Target { interface: flow.interface, target: Target::of_flow(&flow) };
            txn.transmit(dest, Bytes::from(ping));
        }
    }
}

pub(super) fn is_pong(response: &Message) -> bool {
    concerns(response, "OPTIONS")
        && response.via().is_ok_and(|via| via.params.get(VIA_PARAM) == Some(PING_MARK))
}
