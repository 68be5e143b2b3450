//! Passes SIP messages between nodes: received ones to the node that has the dialog or transaction,
//! outgoing ones to the node that has the connection or address.
//!
//! ```text
//! peer ─▶ node 1 (holds the connection) ─ received ─▶ node 2 (owns the dialog)
//! peer ◀─ node 1                        ◀─ transmit ─ node 2
//! ```
//!
//! A message is passed on at most once, and may be lost like a datagram. The exception is a new INVITE
//! over UDP, which is passed on with each move of its address.
//!
//! Looking up a dialog of another node needs no message: every node has the records of all dialogs.

mod early;
mod pickup;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use prost::Message as _;
use sbc_cluster::{Handle, Next, NodeId, RelayError, Tables};
use sbc_contract::ids::{HintKey, is_made_by};
use sbc_contract::net::{ConnId, Flow};
use sbc_contract::sip::{self, Limits, Message};
use sbc_contract::{DialogName, Input, PickupMessage, Replaced, ShardAddress};
use sbc_edge::cluster::keys::lookup;
use sbc_edge::shard::delivery::Delivery;
use sbc_edge::transport::remote_flow::{node_number, remote, split};
use sbc_proto::record::v1 as wire;
use sbc_proto::record::v1::link::Body;
use tokio::sync::mpsc;

use self::early::EarlyMessages;
use crate::binding::Names;
use crate::cdr_search::{CdrSearch, encode};
use crate::moved_call::{self, CallOwner};
use crate::replicated_call::{self, RecordError, Stored, VERSION, address_in};
use crate::shares::{kept_in, recall_in};
use crate::takeover::TakeoverHandle;

/// The pause between two looks at the addresses for which messages wait.
const ADDRESS_PAUSE: Duration = Duration::from_millis(5);

/// The live node with this number.
pub fn node(tables: &Tables, wanted: u16) -> Option<NodeId> {
    live_nodes(tables).find(|id| node_number(*id) == wanted)
}

/// The live node other than `own` that a tag names as its maker.
pub(crate) fn maker(tables: &Tables, own: NodeId, tag: &str) -> Option<NodeId> {
    live_nodes(tables).find(|id| *id != own && is_made_by(tag, node_number(*id)))
}

fn live_nodes(tables: &Tables) -> impl Iterator<Item = NodeId> {
    tables.nodes().filter(|(_, node)| node.state.is_live()).map(|(id, _)| id)
}

/// The answered call that a dialog belongs to, whichever node holds it.
pub fn find_dialog(handle: &Handle, name: &DialogName) -> Option<Replaced> {
    // Several calls may share a Call-ID; a tag belongs to one call, but not every tag is stored.
    let keys = [&name.to_tag, &name.from_tag, &name.call_id];
    keys.into_iter().find_map(|key| {
        let row = handle.read(|tables| {
            let (_, row) = tables.find_dialog(lookup(key))?;
            Some(row.clone())
        })?;
        let mut record = replicated_call::read(handle, row.value()).ok()?;
        record.convert_times(handle.clock().now().offset_ms);
        Replaced::in_record(&record, name)
    })
}

/// Counters for metrics.
#[derive(Debug, Default)]
pub struct LinkStats {
    pub sent: AtomicU64,
    pub received: AtomicU64,
    pub failed: AtomicU64,
}

impl LinkStats {
    /// Counts an attempt to pass a message on; true if it was sent.
    pub fn note(&self, result: Result<(), RelayError>) -> bool {
        let counter = if result.is_ok() { &self.sent } else { &self.failed };
        counter.fetch_add(1, Ordering::Relaxed);
        result.is_ok()
    }
}

fn flow_out(flow: &Flow, names: &Names) -> Option<wire::LinkFlow> {
    Some(wire::LinkFlow {
        interface: names.name(flow.interface),
        transport: flow.transport.to_wire(),
        local: flow.local.to_wire(),
        remote: flow.remote.to_wire(),
        conn: flow.conn.map(|conn| conn.0),
    })
}

fn flow_in(mut flow: wire::LinkFlow, names: &Names) -> Result<Flow, RecordError> {
    Ok(Flow {
        interface: names.id(&flow.interface).ok_or(RecordError::Bad("interface"))?,
        transport: Stored::take_from(&mut flow.transport, "transport")?,
        local: Stored::take_from(&mut flow.local, "local address")?,
        remote: Stored::take_from(&mut flow.remote, "remote address")?,
        conn: flow.conn.map(ConnId),
    })
}

/// Encodes a message that this node received on `flow`, for the node that has its dialog or
/// transaction.
pub fn received(flow: &Flow, data: &Bytes, names: &Names) -> Bytes {
    let (flow, data) = (flow_out(flow, names), data.clone());
    encode(Body::Received(wire::LinkMessage { flow, data }))
}

/// Encodes a datagram that has waited for the move of its address, for the next holder.
pub fn postponed(flow: &Flow, data: &Bytes, names: &Names) -> Bytes {
    let (flow, data) = (flow_out(flow, names), data.clone());
    encode(Body::Postponed(wire::LinkMessage { flow, data }))
}

/// Encodes a message to be sent on `flow`, for the node that has the flow.
pub fn transmit(flow: &Flow, data: &Bytes, names: &Names) -> Bytes {
    let (flow, data) = (flow_out(flow, names), data.clone());
    encode(Body::Transmit(wire::LinkMessage { flow, data }))
}

/// Encodes a message of a pickup for the node of `to`, or for each other live node.
pub fn pickups(
    handle: &Handle,
    to: Option<ShardAddress>,
    message: &PickupMessage,
    names: &Names,
) -> Vec<(NodeId, Bytes)> {
    let data = encode(Body::Pickup(pickup::encode(to.map(|to| to.shard), message, names)));
    let own = handle.id();
    let is_meant = |id: NodeId| id != own && to.is_none_or(|to| to.node == Some(id.0));
    handle.read(|tables| {
        live_nodes(tables).filter(|id| is_meant(*id)).map(|id| (id, data.clone())).collect()
    })
}

/// Handles the messages that other nodes pass on.
pub struct Link {
    pub handle: Handle,
    pub delivery: Arc<Delivery>,
    pub names: Arc<Names>,
    pub hints: HintKey,
    pub stats: Arc<LinkStats>,
    pub cdrs: Arc<CdrSearch>,
    pub shares: mpsc::Sender<sbc_contract::shares::Input>,
    pub takeover: Arc<TakeoverHandle>,
}

fn body_of(data: Bytes) -> Result<Body, RecordError> {
    let link = wire::Link::decode(data).map_err(|e| RecordError::Malformed(e.to_string()))?;
    if link.version > VERSION || link.version == 0 {
        return Err(RecordError::Version(link.version));
    }
    link.body.ok_or(RecordError::Missing("a body"))
}

impl Link {
    /// Runs until the cluster node stops.
    pub async fn run(self) {
        let mut relayed = self.handle.relayed();
        let mut early = EarlyMessages::new();
        loop {
            tokio::select! {
                biased;
                next = relayed.next() => {
                    let Some((from, data)) = next else { return };
                    self.receive(from, data, &mut early);
                }
                () = tokio::time::sleep(ADDRESS_PAUSE), if !early.is_empty() => {}
            }
            for (from, body) in early.take_due(Instant::now(), |address| self.is_coming(address)) {
                self.count(from, self.take(from, body));
            }
        }
    }

    fn receive(&self, from: NodeId, data: Bytes, early: &mut EarlyMessages<(NodeId, Body)>) {
        let body = match body_of(data) {
            Ok(body) => body,
            Err(error) => return self.count(from, Err(error)),
        };
        match self.addressed_at(&body) {
            Some(address) => early.push(Instant::now(), address, (from, body)),
            None => self.count(from, self.take(from, body)),
        }
    }

    fn count(&self, from: NodeId, taken: Result<bool, RecordError>) {
        let counter = match taken {
            Ok(true) => &self.stats.received,
            Ok(false) => &self.stats.failed,
            Err(error) => {
                tracing::warn!(from = from.0, %error, "a message that another node passed on cannot be used");
                &self.stats.failed
            }
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// Our address at which the passed-on SIP message arrived; `None` for other kinds of body.
    fn addressed_at(&self, body: &Body) -> Option<IpAddr> {
        let (Body::Received(message) | Body::Postponed(message)) = body else { return None };
        Some(address_in(&message.flow.as_ref()?.local, "local address").ok()??.ip())
    }

    /// Whether a floating address is on its way to this node's device. A planned move counts, because the
    /// sender may have applied the entry that completes it before this node has.
    fn is_coming(&self, address: IpAddr) -> bool {
        let own = self.handle.id();
        let is_ours = self.handle.read(|tables| {
            let row = tables.address(&address.to_string());
            row.is_some_and(|row| row.holder == Some(own) || row.next == Next::Move(own))
        });
        is_ours && self.handle.lease_valid() && !self.takeover.is_placed(address)
    }

    fn floats(&self, ip: IpAddr) -> bool {
        self.handle.read(|tables| tables.address(&ip.to_string()).is_some())
    }

    /// A datagram that refuses an INVITE, and the hint of the shard to which that INVITE would have come.
    fn refusal(&self, flow: &Flow, data: &Bytes) -> Option<(u32, Message)> {
        let class = data.strip_prefix(b"SIP/2.0 ")?.first()?;
        if *class < b'3' || flow.transport.is_reliable() {
            return None;
        }
        let response = sip::parse(data.clone(), &Limits::default()).ok()?;
        response.cseq().ok().filter(|cseq| cseq.method == "INVITE")?;
        Some((self.hints.of_call_id(response.call_id().ok()?.as_bytes()).0, response))
    }

    /// Handles one message; false if it was dropped.
    fn take(&self, from: NodeId, body: Body) -> Result<bool, RecordError> {
        match body {
            Body::Received(message) => {
                let flow = message.flow.ok_or(RecordError::Missing("a flow"))?;
                let mut flow = flow_in(flow, &self.names)?;
                // The sender's tables are out of date, or this node's: another node may have the call.
                // A node that has just started may own the call without knowing it yet.
                if !self.handle.lease_valid()
                    && (self.floats(flow.local.ip()) || !self.handle.has_had_lease())
                {
                    return Ok(false);
                }
                // If the connection has ended, this node opens a new one for the response.
                if flow.conn.is_some() || !flow.transport.is_reliable() {
                    flow.conn = Some(remote(from, flow.conn));
                }
                let shard = self.delivery.shard_of(self.hints.of_message(&message.data).0);
                let is_ready = match moved_call::owner(&self.handle, &self.delivery, &message.data)
                {
                    Some(CallOwner::Here(record, mode)) => {
                        let adopt = self.takeover.adopt_out_of_turn(&self.handle, record, mode);
                        adopt.is_some_and(|adopt| self.delivery.offer_now(shard, adopt))
                    }
                    // The two nodes' tables differ for a moment, and the peer repeats its message.
                    Some(CallOwner::Other(_)) => false,
                    None => true,
                };
                let here = Input::Here { flow, data: message.data };
                Ok(is_ready && self.delivery.offer_now(shard, here))
            }
            Body::Postponed(message) => {
                let flow = message.flow.ok_or(RecordError::Missing("a flow"))?;
                let flow = flow_in(flow, &self.names)?;
                if flow.conn.is_some() || flow.transport.is_reliable() {
                    return Err(RecordError::Bad("connection"));
                }
                let shard = self.delivery.shard_of(self.hints.of_message(&message.data).0);
                Ok(self.delivery.offer_now(shard, Input::Message { flow, data: message.data }))
            }
            Body::Transmit(message) => {
                let flow = message.flow.ok_or(RecordError::Missing("a flow"))?;
                let flow = flow_in(flow, &self.names)?;
                // This node cannot send on a flow of a third node.
                if flow.conn.and_then(split).is_some() {
                    return Err(RecordError::Bad("connection"));
                }
                let Some((hint, response)) = self.refusal(&flow, &message.data) else {
                    return Ok(self.delivery.transmit(flow, message.data));
                };
                let input = Input::Refusal { flow, response: Box::new(response) };
                Ok(self.delivery.offer_now(self.delivery.shard_of(hint), input))
            }
            Body::Pickup(message) => {
                let to_shard = message.to_shard.and_then(|shard| usize::try_from(shard).ok());
                let message = Box::new(pickup::decode(from, message, &self.names)?);
                let shards = to_shard.map_or(0..self.delivery.shards(), |shard| shard..shard + 1);
                let offer =
                    |shard: &usize| self.delivery.offer_now(*shard, Input::Pickup(message.clone()));
                Ok(shards.clone().filter(offer).count() == shards.len())
            }
            Body::CdrQuestion(query) => Ok(self.cdrs.query(from, query)),
            Body::CdrAnswer(answer) => Ok(self.cdrs.answer(from, answer)),
            Body::ShareRecall(recall) => Ok(self.shares.try_send(recall_in(from, recall)).is_ok()),
            Body::ShareKept(kept) => Ok(self.shares.try_send(kept_in(from, kept)).is_ok()),
        }
    }
}
