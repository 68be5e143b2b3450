//! Transactions that move between nodes. This node carries on a request without a final response
//! that another node received or sent, and silently drops one that another node has taken over.

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::invite_server::Timer;
use super::server::{Key, RequestKey, Server, ServerTimer};
use super::timers::Due;
use super::{AdoptedServer, ClientId, ClientRequest, ServerId, TableFull, TransactionLayer};
use crate::ids::Branch;
use crate::net::Flow;
use crate::sip::{Message, Method};

impl<O: Copy> TransactionLayer<O> {
    /// Carries on the server transaction of another node: repeated requests are absorbed and
    /// a CANCEL finds it. `None` if the table is full or the transaction already exists here.
    pub fn adopt_server(&mut self, now: Instant, from: AdoptedServer) -> Option<ServerId> {
        // The sender has not seen this node's refusal of its own copy of the request.
        if self.server_of(&from.request).is_some_and(|server| server.is_muted) {
            self.forget_request(&from.request);
        }
        if self.servers.is_full() || self.is_retransmission(&from.request) {
            return None;
        }
        self.insert_adopted_server(now, from)
    }

    /// Retransmits after this time each failure of an INVITE over UDP that lacks its ACK.
    pub fn repeat_failures(&mut self, now: Instant, after: Duration) {
        let timer = ServerTimer::Invite(Timer::G);
        for index in self.servers.indexes_where(Server::repeats_failure) {
            let Some((_, server)) = self.servers.get(index) else { continue };
            server.timers.start(&mut self.wheel, now, (timer.slot(), timer), after);
            server.timers.settle(&mut self.wheel, Due::Server(index));
        }
    }

    /// Leaves out the first transmission of the failure that this INVITE gets next, if it came over UDP.
    pub fn mute_failure(&mut self, id: ServerId) {
        if self.awaits_final(id)
            && let Some((_, server)) = self.servers.get(id.index)
        {
            server.is_muted = true;
        }
    }

    /// Stops repeating the failure of an INVITE that another node has accepted with this 2xx.
    pub fn forget_failure(&mut self, ok: &Message) {
        if self.server_of(ok).is_some_and(Server::repeats_failure) {
            self.forget_request(ok);
        }
    }

    /// The owner of the server transaction that a request repeats, cancels or acknowledges.
    pub fn owner_of_request(&self, request: &Message) -> Option<O> {
        self.server_of(request)?.owner
    }

    /// Whether a request repeats one that has its final response.
    pub fn is_answered(&self, request: &Message) -> bool {
        self.server_of(request).is_some_and(|server| !server.awaits_final())
    }

    fn server_of(&self, message: &Message) -> Option<&Server<O>> {
        let key = self.matcher.server(message).ok()?;
        self.servers.peek(*self.by_fingerprint.get(&key)?)
    }

    /// Carries on the INVITE client transaction of another node. If it had a provisional response
    /// it waits for the next one, otherwise it sends the INVITE again.
    ///
    /// # Errors
    ///
    /// [`TableFull`]: nothing was sent.
    pub fn adopt_client(
        &mut self,
        now: Instant,
        request: ClientRequest<O>,
        proceeding: bool,
    ) -> Result<ClientId, TableFull> {
        if !proceeding {
            return self.send_request(now, request);
        }
        if self.clients.is_full() {
            self.stats.refused_clients += 1;
            return Err(TableFull);
        }
        let ClientRequest { owner, branch, method, dest, data, .. } = request;
        let (index, generation) = self.insert_proceeding(owner, branch, method, dest, data);
        Ok(ClientId { index, generation })
    }

    /// The last response of a server transaction without a final one; empty if none was sent.
    pub fn last_response(&mut self, id: ServerId) -> Bytes {
        let found = self.servers.check(id.index, id.generation);
        let server = found.and_then(|index| self.servers.get(index));
        server.map(|(_, server)| server.last_response()).unwrap_or_default()
    }

    /// The request of a client transaction without a final response, as it was sent.
    pub fn request_of(&mut self, id: ClientId) -> Option<Bytes> {
        let index = self.clients.check(id.index, id.generation)?;
        let (_, client) = self.clients.get(index)?;
        client.request()
    }

    /// Drops a client transaction: another node handles its responses.
    pub fn leave(&mut self, id: ClientId) {
        if let Some(index) = self.clients.check(id.index, id.generation) {
            self.remove_client(index);
        }
    }

    /// The final response that a server transaction keeps for retransmission. The dialog keeps a 2xx to an
    /// INVITE.
    pub fn kept_final(&self, id: ServerId) -> Option<Bytes> {
        let server = self.servers.peek(self.servers.check(id.index, id.generation)?)?;
        server.keeps_final().then(|| server.last_response())
    }

    /// Repeats the final response to a request that another node has passed on, by the flow of this copy.
    /// After a lapse of the lease, the edge may bar the transaction's own flow. Returns false if there
    /// is no such response, and for the requests of an INVITE transaction.
    pub fn answer_copy(&mut self, flow: &Flow, request: &Message, key: RequestKey) -> bool {
        let Key::Made(fingerprint) = key.0 else { return false };
        if matches!(request.method(), Some(Method::Invite | Method::Ack | Method::Cancel)) {
            return false;
        }
        let server =
            self.by_fingerprint.get(&fingerprint).and_then(|index| self.servers.peek(*index));
        let Some(server) = server.filter(|server| server.keeps_final()) else { return false };
        let response = server.last_response();
        self.stats.request_retransmissions += 1;
        self.answer_apart(flow, request, response);
        true
    }

    /// Whether a response with this branch has a client transaction here.
    pub fn knows_branch(&self, branch: Branch) -> bool {
        [false, true].iter().any(|cancel| self.by_branch.contains_key(&(branch, *cancel)))
    }
}
