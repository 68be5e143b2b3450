//! The transaction layer of a proxy (RFC 3261 §16.2).
//!
//! It differs from that of a user agent in four rules. Responses have further Vias, merged requests are no
//! error, a response never follows `maddr`, and the TU may send a CANCEL of its own. The proxy passes
//! only those messages to the layer that have a transaction, and opens server transactions by
//! [`TransactionLayer::begin`].

use std::time::Instant;

use bytes::Bytes;

use super::reply_route::{ReplyRoute, reply_route, reply_route_to_source};
use super::server::{Key, RequestKey, ServerTimer};
use super::timers::Due;
use super::{Config, Quota, ServerId, TransactionLayer, invite_server as ist};
use crate::ids::{Branch, Ids};
use crate::net::Flow;
use crate::sip::{Message, Via};

/// Set in every [`SendToken`](crate::net::SendToken) of the proxy and its layer, and in no other.
pub const PROXY_TOKEN: u64 = 1 << 61;

impl<O: Copy> TransactionLayer<O> {
    pub fn for_proxy(config: Config, ids: Ids, now: Instant) -> Self {
        let mut layer = TransactionLayer::new(config, ids, now);
        layer.token_mark = PROXY_TOKEN;
        layer
    }

    pub(super) fn is_proxy(&self) -> bool {
        self.token_mark != 0
    }

    pub(super) fn reply_route(&self, flow: &Flow, via: &Via<'_>) -> ReplyRoute {
        if self.is_proxy() { reply_route_to_source(flow, via) } else { reply_route(flow, via) }
    }

    /// [`TransactionLayer::key`], which is not computed while a proxy works statelessly.
    pub fn key_if_stateful(&self, request: &Message) -> RequestKey {
        if self.servers.len() == 0 { RequestKey(Key::Unmade) } else { self.key(request) }
    }

    /// Whether a request with this branch has a client transaction. A CANCEL has its own.
    pub fn has_client(&self, branch: Branch, is_cancel: bool) -> bool {
        self.by_branch.contains_key(&(branch, is_cancel))
    }

    /// The server transaction of the INVITE that this response answers.
    pub fn server_for(&mut self, response: &Message) -> Option<ServerId> {
        let index = *self.by_fingerprint.get(&self.matcher.server(response).ok()?)?;
        let (generation, _) = self.servers.get(index)?;
        Some(ServerId { index, generation })
    }

    /// Sends a failure response without timer G, unless a provisional one has stopped the sender's
    /// retransmissions.
    pub fn refuse_once(&mut self, now: Instant, id: ServerId, status: u16, data: Bytes) {
        let is_first = self.servers.get(id.index).is_some_and(|(_, it)| it.response.is_empty());
        if self.respond(now, id, status, data).is_ok()
            && is_first
            && let Some((_, server)) = self.servers.get(id.index)
        {
            server.timers.stop(ServerTimer::Invite(ist::Timer::G).slot());
            server.timers.settle(&mut self.wheel, Due::Server(id.index));
        }
    }

    /// Whether a request with this quota may take a client transaction.
    pub fn has_room_for_client(&self, quota: Quota) -> bool {
        self.clients.has_room(quota)
    }
}
