//! NAT pings: OPTIONS that keep the UDP flows of registered phones open.
//!
//! Many NATs renew a mapping only for outbound packets, so a ping must make the phone respond. The response itself
//! is not needed, and so a ping has no transaction.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::HashMap;
use rand::Rng;

use super::cx::Cx;
use super::token::{VIA_PARAM, concerns};
use crate::net::{Destination, Flow, Target};
use crate::sip::Message;

/// The most flows of one shard. Further ones get no pings.
const FLOWS_MAX: usize = 1 << 18;
/// Stands in the Via of a ping in the place of a token.
const PING_MARK: &str = "ping";

/// Our address and the phone's.
type FlowKey = (SocketAddr, SocketAddr);

struct PingedFlow {
    flow: Flow,
    interval: Duration,
    /// The end of the last registration on this flow.
    until: Instant,
    /// The print of the only registration on this flow; `None` if it has had several.
    registration: Option<u64>,
}

#[derive(Default)]
pub(super) struct Pings {
    flows: HashMap<FlowKey, PingedFlow>,
    /// Has each key of `flows` once.
    due: BTreeSet<(Instant, FlowKey)>,
}

impl Pings {
    /// A registrar has confirmed a registration on a flow. For a removal, `until` is now.
    pub(super) fn registered(
        &mut self,
        now: Instant,
        flow: &Flow,
        registration: u64,
        until: Instant,
        interval: Duration,
    ) {
        let key = (flow.local, flow.remote);
        if let Some(known) = self.flows.get_mut(&key) {
            known.interval = interval;
            // One line of a phone must not end the pings of its other lines.
            if known.registration == Some(registration) {
                known.until = until;
            } else {
                known.registration = None;
                known.until = known.until.max(until);
            }
        } else if until > now && self.flows.len() < FLOWS_MAX {
            let registration = Some(registration);
            self.flows.insert(key, PingedFlow { flow: *flow, interval, until, registration });
            self.due.insert((now + interval, key));
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.due.first().map(|(at, _)| *at)
    }

    /// The next flow whose ping is due.
    fn pop(&mut self, now: Instant) -> Option<Flow> {
        while self.deadline()? <= now {
            let (_, key) = self.due.pop_first()?;
            if let Some(pinged) = self.flows.get(&key).filter(|it| it.until > now) {
                self.due.insert((now + pinged.interval, key));
                return Some(pinged.flow);
            }
            self.flows.remove(&key);
        }
        None
    }
}

/// Sends the pings that are due.
pub(super) fn send_due(cx: &mut Cx<'_>) {
    while let Some(flow) = cx.pings.pop(cx.now) {
        let directory = cx.directory;
        let Some(socket) = directory.socket_of(&flow).filter(|it| directory.is_here(it)) else {
            continue;
        };
        let id = cx.txn.ids().rng().next_u64();
        let phone = flow.remote;
        let ping = format!(
            "OPTIONS sip:{phone} SIP/2.0\r\n\
             Via: {}z9hG4bK{id:016x};rport;{VIA_PARAM}={PING_MARK}\r\n\
             Max-Forwards: 70\r\n\
             From: <sip:ping@{}>;tag={id:016x}\r\n\
             To: <sip:{phone}>\r\n\
             Call-ID: {id:016x}\r\n\
             CSeq: 1 OPTIONS\r\n\
             Content-Length: 0\r\n\r\n",
            socket.via, socket.address,
        );
        let dest =
            Destination::Target { interface: flow.interface, target: Target::of_flow(&flow) };
        cx.txn.transmit(dest, Bytes::from(ping));
    }
}

pub(super) fn is_pong(response: &Message) -> bool {
    concerns(response, "OPTIONS")
        && response.via().is_ok_and(|via| via.params.get(VIA_PARAM) == Some(PING_MARK))
}
