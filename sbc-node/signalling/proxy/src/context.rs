//! The response context of a request: its forks, in turn or at once, and its final response (RFC 3261 §16.6
//! to §16.10). A stateless request takes the same steps, and its context ends when it is sent.
//!
//! ```text
//! admit ─▶ claim ─▶ advance ─▶ send ─▶ 2xx ─▶ answered
//!            ▲         ▲        │
//!            │         └─ fail ◀┘ the next address
//!            └─ end ◀──────┘      the next target, or else conclude
//! ```
//!
//! A context ends with its final response. Its open branches are cancelled then, and the transaction layer
//! sees them to their end. A later 2xx passes by its Via.

mod outcome;

use std::time::Instant;

use bytes::Bytes;
use smallvec::SmallVec;

use super::cx::{Cx, Refusal, Ticket};
use super::directory::Socket;
use super::failure::{Failure, Failures, reason_for_cancel};
use super::fork::{Fork, OpenBranch, Progress, Stage};
use super::forward::{self, Departure};
use super::front;
use super::next_hop::{self, HopCandidate, Needs, Pick, is_bound_to_flow};
use super::request::{Request, Targets, follows_invite};
use super::response::without_own_via;
use super::token::{Party, Reach, Siblings, TrunkMark, short_fingerprint};
use crate::contract::{Cdr, Output};
use crate::fleet::ADDRESSES_TRIED_MAX;
use crate::ids::Branch;
use crate::net::{Destination, Flow, InterfaceId, SendError, Target, Transmit};
use crate::routing::{Caller, Claimed, Claims, Plan, ProxyOptions};
use crate::servers::Precedence;
use crate::sip::{HeaderName, Lines, Message, Method, has_cookie};
use crate::transaction::{ClientId, ClientRequest, Large, Quota, ServerId};

/// A CANCEL for all targets is repeated for this many T1.
const BROADCAST_T1: u32 = 8;
/// The largest request by UDP. A datagram then has room for the seal of a fleet.
const DATAGRAM_BYTES_MAX: usize = 65_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Manner {
    Stateful(ServerId),
    Stateless,
    /// A CANCEL or an ACK whose INVITE another node has forwarded. It goes to every target that may have the
    /// INVITE, each with the branch that the INVITE had there.
    Broadcast,
    /// It goes to all targets at once, whose responses another node gets.
    Scattered,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Search {
    /// The call waits for a share of its caller's limits.
    Admitting,
    Open,
    /// A 6xx has come: no branch begins.
    Closed,
    Cancelled,
    Over,
}

#[derive(Debug)]
pub(super) struct Context {
    id: u64,
    request: Request,
    targets: Targets,
    manner: Manner,
    search: Search,
    claims: Claims,
    forks: SmallVec<Fork, 1>,
    failures: Failures,
    received: Instant,
    is_cancelled: bool,
    /// The CDR of a call, until it has its final response.
    cdr: Option<Box<Cdr>>,
    /// See [`Context::cancel_fingerprint`].
    cancel_fingerprint: Option<u64>,
}

impl Context {
    /// Call [`Context::begin`] next.
    pub(super) fn new(id: u64, received: Instant, request: Request, targets: Targets) -> Context {
        Context {
            id,
            request,
            targets,
            manner: Manner::Stateless,
            search: Search::Admitting,
            claims: Claims::default(),
            forks: SmallVec::new(),
            failures: Failures::default(),
            received,
            is_cancelled: false,
            cdr: None,
            cancel_fingerprint: None,
        }
    }

    /// Set for an INVITE whose Via does not name its source. Some phones behind NAT learn their public address
    /// from our first response, and write it into the Via of their CANCEL, which then matches no transaction.
    pub(super) fn cancel_fingerprint(&self) -> Option<u64> {
        self.cancel_fingerprint
    }

    pub(super) fn is_over(&self) -> bool {
        self.search == Search::Over
    }

    /// Starts to process the request: chooses between stateful and stateless forwarding, begins the CDR of a
    /// call, and goes on to `admit`.
    pub(super) fn begin(&mut self, cx: &mut Cx<'_>) {
        let Request { message, flow, options, .. } = &self.request;
        if !follows_invite(message) {
            // Nobody upstream repeats a request that came by a connection (RFC 3261 §16.1).
            let is_stateful = !options.stateless || flow.transport.is_reliable();
            if is_stateful && !self.keep_state(cx) {
                return;
            }
        } else if self.request.breadth.is_some() {
            // A routed ACK or CANCEL that matches no transaction goes to all targets of its INVITE. The proxy
            // answers the sender's CANCEL itself.
            self.manner = Manner::Broadcast;
            if self.request.is(Method::Cancel) && self.request.branches.is_none() {
                cx.recent.note_settled(short_fingerprint(
                    cx.directory.signer.request_fingerprint(message),
                ));
                let response = cx.own_response(flow, message, 200, "").finish();
                cx.answer_statelessly(flow, message, response);
            }
        }
        if self.request.is(Method::Invite) {
            let Request { message, flow, .. } = &self.request;
            if is_behind_nat(flow, message) && matches!(self.manner, Manner::Stateful(_)) {
                self.cancel_fingerprint =
                    Some(cx.directory.signer.cancel_fingerprint(message, flow));
            }
            self.begin_cdr(cx);
        }
        self.admit(cx);
    }

    /// Opens the server transaction. Without one, the context is over.
    fn keep_state(&mut self, cx: &mut Cx<'_>) -> bool {
        let Request { message, flow, .. } = &self.request;
        let key = cx.txn.key_if_stateful(message);
        // Two copies of a stateless request have waited for a name, and the first has got a transaction.
        if cx.txn.knows(key) {
            self.close(cx, None);
            return false;
        }
        let quota = self.request.quota();
        let has_room = quota == Quota::InDialog || cx.txn.has_room_for_client(quota);
        let server = if has_room { cx.txn.begin(cx.now, flow, message, key, quota) } else { None };
        let Some(server) = server else {
            let refusal = cx.overload();
            self.refuse(cx, refusal);
            return false;
        };
        cx.txn.set_owner(server, Ticket::new(self.id, 0));
        self.manner = Manner::Stateful(server);
        true
    }

    /// Counts a call in the rates of its source, and begins the search.
    fn admit(&mut self, cx: &mut Cx<'_>) {
        // A disabled trunk is refused by the routes. Its registered phones can still be called.
        if self.request.is_call()
            && let Some(source) = self.request.source.as_deref().filter(|trunk| trunk.is_enabled())
        {
            let plan = self.targets.plan();
            let number = plan.map_or("", Plan::called);
            let caller = Caller { trunk: Some(source), number, ..Caller::default() };
            let wait = match plan {
                Some(plan) => {
                    match cx.routing.claim_call(cx.now, &caller, plan, &mut self.claims) {
                        Claimed::Waits(request) => Some(request),
                        Claimed::Decided | Claimed::Detour => None,
                    }
                }
                None => cx.routing.claim_source(cx.now, source, &mut self.claims),
            };
            if let Some(request) = wait {
                let id = Ticket::new(self.id, 0).query();
                return cx.outbox.outputs.push_back(Output::RequestCapacity { id, request });
            }
            // The proxy knows no dialogs, so the permit counts only in the rates.
            let emergency = self.request.is_emergency;
            if let Err(reject) = cx.routing.admit_call(cx.now, &caller, emergency, &mut self.claims)
            {
                return self.refuse(cx, Refusal::of(reject));
            }
        }
        self.search = Search::Open;
        match (&self.targets, self.request.breadth) {
            (Targets::Party(party), _) => self.reach_party(cx, *party),
            (Targets::Plan(Plan { proxy: ProxyOptions { relay: Some(interface), .. }, .. }), _) => {
                self.relay(cx, *interface)
            }
            (Targets::Plan(_), Some(breadth)) => self.fork_at_once(cx, breadth),
            (Targets::Plan(_), None) => {
                self.add_fork(cx, None);
                self.claim(cx, 0);
            }
        }
        self.conclude(cx);
    }

    /// Sends the request to the one party that its Route token, or a cell, has named. No route is involved.
    fn reach_party(&mut self, cx: &mut Cx<'_>, party: Party) {
        let Request { message, routes, .. } = &self.request;
        let trunk = cx.directory.trunk(party.trunk).cloned();
        let mut fork = Fork::new(trunk, party.trunk, party.reach);
        if let Some(flow) = cx.directory.flow(&party.flow) {
            let flow = front::current_flow(cx, flow, fork.trunk.as_deref(), message);
            let uri = if self.request.is_addressed { None } else { routes.next_uri(message) };
            let name = self.request.peer_name.as_deref();
            fork.candidates =
                next_hop::of_party(cx, &flow, &party, fork.trunk.as_deref(), uri, name);
        }
        if let Some(candidate) = next_hop::of_moved_party(cx, message, &party) {
            fork.candidates.insert(0, candidate);
        }
        self.forks.push(fork);
        self.advance(cx, 0, None);
    }

    /// Sends the request to the host of its next URI.
    fn relay(&mut self, cx: &mut Cx<'_>, interface: InterfaceId) {
        let Request { message, routes, .. } = &self.request;
        let mut fork = Fork::new(None, TrunkMark::default(), Reach::Source);
        if let Some(uri) = routes.next_uri(message) {
            fork.candidates = next_hop::of_relay(cx, interface, self.needs(cx), message, &uri);
        }
        self.forks.push(fork);
        self.advance(cx, 0, None);
    }

    fn is_relayed(&self) -> bool {
        self.request.options.relay.is_some()
    }

    /// Gives the fork of a relayed request the trunk that its next address belongs to, if any. That trunk's
    /// header rules apply, and its other sources may continue the dialog.
    ///
    /// # Errors
    /// The trunk is disabled.
    fn identify_relay_target(&mut self, cx: &Cx<'_>, at: usize, flow: &Flow) -> Result<(), u16> {
        let fork = self.forks.get_mut(at).ok_or(500_u16)?;
        fork.trunk = cx.routing.identify(flow).cloned();
        let Some(trunk) = &fork.trunk else {
            fork.mark = TrunkMark::default();
            return Ok(());
        };
        fork.mark = cx.directory.signer.trunk(trunk.name());
        let is_exempt = self.request.is_emergency || follows_invite(&self.request.message);
        if trunk.is_enabled() || is_exempt { Ok(()) } else { Err(503) }
    }

    /// Forks to all targets in parallel. They divide Max-Breadth among them, so that all proxies together never
    /// have more branches than that (RFC 5393 §5.3.3).
    fn fork_at_once(&mut self, cx: &mut Cx<'_>, breadth: u32) {
        let count = self.targets.plan().map_or(0, |plan| plan.targets.len());
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        for position in 0..count {
            self.add_fork(cx, Some(breadth / count + u32::from(position < breadth % count)));
        }
        for at in 0..self.forks.len() {
            self.claim(cx, at);
        }
    }

    /// Adds the fork for the next target of the plan.
    fn add_fork(&mut self, cx: &Cx<'_>, breadth: Option<u32>) {
        let position = self.forks.len();
        let Some(hop) = self.targets.hop(Some(position)) else { return };
        let mark = cx.directory.signer.trunk(hop.trunk.name());
        let mut fork = Fork::new(Some(hop.trunk.clone()), mark, Reach::peer(hop.peer));
        fork.hop = Some(position);
        fork.breadth = breadth;
        self.forks.push(fork);
    }

    fn has_next_target(&self, cx: &Cx<'_>) -> bool {
        self.search == Search::Open
            && self.forks.len() < cx.directory.config.calls.max_attempts
            && self.targets.hop(Some(self.forks.len())).is_some()
    }

    fn needs(&self, cx: &Cx<'_>) -> Needs {
        let group = cx.directory.socket_of(&self.request.flow).map_or(0, |it| it.listener.group);
        let is_broadcast = self.manner == Manner::Broadcast;
        let is_emergency = self.targets.plan().is_some_and(|plan| plan.emergency);
        let precedence = Precedence::of(self.request.is(Method::Invite), is_emergency);
        Needs { group, tls: self.request.needs_tls(cx), precedence, is_broadcast }
    }

    /// Counts a call in the rates of a route's target, and sends the request there.
    fn claim(&mut self, cx: &mut Cx<'_>, at: usize) {
        let needs = self.needs(cx);
        let has_next_cell =
            cx.directory.is_front() && !needs.is_broadcast && self.has_next_target(cx);
        let (Some(plan), Some(fork)) = (self.targets.plan(), self.forks.get_mut(at)) else {
            return;
        };
        let (Stage::Claiming, Some(hop)) = (fork.stage(), plan.targets.get(at)) else { return };
        if self.request.is_call() {
            if let Some(request) = cx.routing.claim_hop(cx.now, plan, (at, hop), &mut self.claims) {
                let id = Ticket::new(self.id, at).query();
                return cx.outbox.outputs.push_back(Output::RequestCapacity { id, request });
            }
            if cx.routing.admit_hop(cx.now, plan, hop, &mut self.claims).is_err() {
                return self.end(cx, at, Failure::Own(503), false);
            }
        }
        let Some(candidates) = next_hop::of_hop(cx, hop, needs) else {
            return self.end(cx, at, Failure::Own(480), false);
        };
        fork.candidates = candidates;
        if has_next_cell {
            fork.candidates.truncate(ADDRESSES_TRIED_MAX);
        }
        self.advance(cx, at, None);
    }

    /// The cluster has answered a request for capacity. Repeats the step that waited for it.
    pub(super) fn capacity_answered(&mut self, cx: &mut Cx<'_>, at: usize) {
        if self.search == Search::Admitting {
            return self.admit(cx);
        }
        self.claim(cx, at);
        self.conclude(cx);
    }

    /// Tries the fork's remaining next hops in order, until the request is sent or a name must be resolved.
    /// Ends the fork if none is left. `failure` is the result of the previous next hop.
    fn advance(&mut self, cx: &mut Cx<'_>, at: usize, mut failure: Option<Failure>) {
        while let Some(fork) = self.forks.get_mut(at)
            && !fork.candidates.is_empty()
        {
            match fork.candidates.remove(0) {
                HopCandidate::Name(lookup) => {
                    let (query, pick) = *lookup;
                    fork.enter(cx, Stage::Resolving(pick));
                    let id = Ticket::new(self.id, at).query();
                    return cx.outbox.outputs.push_back(Output::Resolve { id, query });
                }
                HopCandidate::To(dest) => match self.send(cx, at, dest) {
                    Ok(()) if self.manner == Manner::Broadcast => {}
                    Ok(()) => return,
                    Err(status) => failure = failure.or(Some(Failure::Own(status))),
                },
            }
        }
        self.end(cx, at, failure.unwrap_or(Failure::Own(500)), false);
    }

    /// Puts the addresses from a DNS answer ahead of the fork's other next hops, and tries the first.
    pub(super) fn resolved(&mut self, cx: &mut Cx<'_>, at: usize, targets: &[Target]) {
        let needs = self.needs(cx);
        let Some(fork) = self.forks.get_mut(at) else { return };
        let Stage::Resolving(pick) = *fork.stage() else { return };
        let mut candidates = match (pick, self.targets.hop(fork.hop)) {
            (Pick::All, Some(hop)) => next_hop::of_servers(cx, hop, needs, targets.to_vec()),
            (pick, _) => next_hop::picked(cx, pick, fork.trunk.as_deref(), targets),
        };
        if self.manner == Manner::Broadcast
            && let Some(breadth) = &mut fork.breadth
        {
            candidates.truncate(*breadth as usize);
            *breadth /= u32::try_from(candidates.len()).unwrap_or(u32::MAX).max(1);
        }
        candidates.append(&mut fork.candidates);
        fork.candidates = candidates;
        self.advance(cx, at, None);
        self.conclude(cx);
    }

    /// Sends the request to one next hop.
    ///
    /// # Errors
    /// The next hop is unusable: the status for the sender if no other one does better.
    fn send(&mut self, cx: &mut Cx<'_>, at: usize, dest: Destination) -> Result<(), u16> {
        let directory = cx.directory;
        let socket = directory.socket_to(&dest).ok_or(500_u16)?;
        if self.is_relayed() {
            self.identify_relay_target(cx, at, &socket.flow_to(&dest))?;
        }
        let fork = self.forks.get(at).ok_or(500_u16)?;
        let target = Target::of_flow(&socket.flow_to(&dest));
        if self.request.needs_tls(cx) && !target.transport.is_secure() {
            return Err(480);
        }
        let message = &self.request.message;
        let call_id = message.header(HeaderName::CallId).unwrap_or("");
        let hint = cx.txn.ids_ref().hints().of_call_id(call_id.as_bytes());
        let hash = directory.signer.request_fingerprint(message);
        // The branch is computed from the request and the target, so a retransmission, a CANCEL or the ACK of a
        // failure gets the same one on any node (RFC 3261 §16.11).
        let branch = Branch::derived(hint, directory.signer.branch(hash, fork.mark, &target));
        if !self.request.goes_by(branch) {
            return Ok(());
        }
        let Fork { mark: trunk, reach, breadth, .. } = *fork;
        let hop = self.targets.hop(fork.hop);
        let siblings = self.siblings(cx, fork, socket, hash);
        let number = match hop {
            Some(hop) => Some(hop.numbers.ruri.as_str()),
            None => self.targets.plan().map(Plan::called),
        };
        let departure =
            Departure { socket, dest, branch, trunk, reach, hop, number, breadth, siblings };
        let data = forward::write(directory, &self.request, &departure).ok_or(500_u16)?;
        let data = directory.apply_outbound_rules(fork.trunk.as_deref(), data);
        let large = fork.large(cx, &dest, &data);
        let leaves_by_udp = large == Large::Udp && !target.transport.is_reliable();
        if leaves_by_udp && data.len() > DATAGRAM_BYTES_MAX {
            return Err(513);
        }
        let is_datagram = leaves_by_udp && !self.request.flow.transport.is_reliable();
        match self.manner {
            // The responses go to the node that holds the address, which has no transaction.
            Manner::Stateful(server)
                if is_datagram && !directory.is_here(socket) && self.is_first_branch(at) =>
            {
                cx.txn.forget(server);
                self.manner =
                    if self.forks.len() > 1 { Manner::Scattered } else { Manner::Stateless };
            }
            // A stateless request needs a transaction after all if either side uses a connection.
            Manner::Stateless if !is_datagram && !follows_invite(message) => {
                if !self.keep_state(cx) {
                    return Ok(());
                }
            }
            Manner::Stateful(_) | Manner::Stateless | Manner::Broadcast | Manner::Scattered => {}
        }
        let request = ClientRequest {
            owner: Ticket::new(self.id, at),
            branch,
            method: self.request.message.method().cloned().ok_or(500_u16)?,
            dest,
            data,
            timeout: None,
            large,
        };
        match self.manner {
            Manner::Stateful(_) => return self.open_branch(cx, at, request),
            Manner::Stateless => self.send_statelessly(cx, at, dest, request.data),
            Manner::Broadcast => broadcast(cx, request),
            Manner::Scattered => {
                cx.txn.transmit(dest, request.data);
                self.forks.get_mut(at).ok_or(500_u16)?.enter(cx, Stage::Ended);
            }
        }
        cx.outbox.stats.stateless_requests += 1;
        Ok(())
    }

    /// Our Via's record of the other branches of a routed INVITE, for a node that inherits the call.
    /// `None` for a single branch. Also `None` if that node could not serve the caller: it would neither reach
    /// a caller on a connection, nor match the CANCEL of an RFC 2543 peer.
    fn siblings(&self, cx: &Cx<'_>, fork: &Fork, socket: &Socket, hash: u64) -> Option<Siblings> {
        let Request { message, flow, options, breadth, .. } = &self.request;
        if fork.hop.is_none() || options.stateless || !self.request.is(Method::Invite) {
            return None;
        }
        let has_more = self.has_next_target(cx) || !fork.candidates.is_empty();
        let has_successor = has_more && cx.directory.is_here(socket);
        // The branch to the address before is still the open one.
        let is_alone = self.forks.len() == 1 && !has_successor && fork.open_branch().is_none();
        let is_reached = !flow.transport.is_reliable() && has_cookie(message.branch());
        if is_alone || !is_reached || message.to_tag().is_some() {
            return None;
        }
        let at_once = if breadth.is_some() { u8::try_from(self.forks.len()).ok()? } else { 1 };
        Some(Siblings { at_once, has_successor, fingerprint: short_fingerprint(hash) })
    }

    fn is_first_branch(&self, at: usize) -> bool {
        match self.request.breadth {
            Some(_) => self.forks.iter().all(|fork| fork.open_branch().is_none()),
            None => at == 0,
        }
    }

    fn open_branch(
        &mut self,
        cx: &mut Cx<'_>,
        at: usize,
        request: ClientRequest<Ticket>,
    ) -> Result<(), u16> {
        // Two peers of a trunk have led to one address.
        if cx.txn.has_client(request.branch, false) {
            return Err(500);
        }
        let dest = request.dest;
        let Ok(client) = cx.txn.send_request(cx.now, request) else {
            cx.outbox.stats.overloaded += 1;
            return Err(503);
        };
        cx.outbox.stats.stateful_requests += 1;
        self.wait_for(
            cx,
            at,
            OpenBranch { client, dest, sent_at: cx.now, progress: Progress::None },
        );
        Ok(())
    }

    fn wait_for(&mut self, cx: &mut Cx<'_>, at: usize, branch: OpenBranch) {
        let has_next_target = self.has_next_target(cx);
        let Some(fork) = self.forks.get_mut(at) else { return };
        fork.enter(cx, Stage::Sent(branch));
        if let Some(due) =
            fork.deadline(cx, &branch, self.request.is(Method::Invite), has_next_target)
        {
            fork.arm(cx, Ticket::new(self.id, at), due);
        }
    }

    fn send_statelessly(&mut self, cx: &mut Cx<'_>, at: usize, dest: Destination, data: Bytes) {
        let ticket = Ticket::new(self.id, at);
        // Only the edge knows whether a token's connection is still there, and nobody would repeat this request
        // through another next hop.
        if let (Destination::Flow(_), Some(fork)) = (dest, self.forks.get_mut(at))
            && !fork.candidates.is_empty()
        {
            let transmit = Transmit { dest, data, token: Some(ticket.send_token()) };
            cx.outbox.outputs.push_back(Output::Transmit(transmit));
            let due = cx.now + cx.txn.config().timers.t1;
            fork.enter(cx, Stage::Unconfirmed);
            return fork.arm(cx, ticket, due);
        }
        if self.request.is_call() {
            let Request { message, flow, .. } = &self.request;
            let fingerprint = cx.directory.signer.repeat_fingerprint(message, flow.remote.ip());
            cx.recent.note_call(cx.now, fingerprint);
        }
        cx.txn.transmit(dest, data);
        self.close(cx, None);
    }

    /// A request without a transaction could not be sent.
    pub(super) fn unsent(&mut self, cx: &mut Cx<'_>, at: usize) {
        if self.forks.get(at).is_some_and(|fork| matches!(fork.stage(), Stage::Unconfirmed)) {
            self.advance(cx, at, None);
            self.conclude(cx);
        }
    }

    pub(super) fn response(
        &mut self,
        cx: &mut Cx<'_>,
        at: usize,
        client: ClientId,
        response: Message,
    ) {
        let status = response.status().unwrap_or(500);
        // RFC 3261 §16.7, step 3. Some callees take the Via of their 487 from the CANCEL.
        let may_pass = response.has_further_via();
        if status / 100 == 2 && may_pass {
            return self.answered(cx, at, client, &response);
        }
        // The proxy has given up any other branch of this fork.
        let Some(branch) = self.branch_of(at, client) else { return };
        match status {
            ..200 => self.provisional(cx, at, branch, may_pass.then_some(&response)),
            300.. if may_pass => self.fail(cx, at, &branch, Failure::Response(response)),
            300.. => self.fail(cx, at, &branch, Failure::Own(status)),
            200.. => self.fail(cx, at, &branch, Failure::Own(502)),
        }
    }

    fn branch_of(&self, at: usize, client: ClientId) -> Option<OpenBranch> {
        self.forks.get(at)?.open_branch().filter(|branch| branch.client == client)
    }

    /// Records the progress of a branch, restarts its timer, and forwards a provisional response above 100 to
    /// an INVITE.
    fn provisional(
        &mut self,
        cx: &mut Cx<'_>,
        at: usize,
        mut branch: OpenBranch,
        response: Option<&Message>,
    ) {
        // A 100 is hop by hop, and RFC 4320 §4.1 allows other requests nothing else.
        let status = response.and_then(Message::status).unwrap_or(100);
        let passes = status > 100 && self.request.is(Method::Invite);
        branch.progress = match branch.progress {
            Progress::Ringing(_) if !passes => return,
            Progress::Ringing(since) => Progress::Ringing(since),
            Progress::None | Progress::Trying if !passes => Progress::Trying,
            Progress::None | Progress::Trying => {
                if let Some(trunk) = self.forks.get(at).and_then(Fork::routed_trunk) {
                    trunk.note_delay(cx.now.saturating_duration_since(branch.sent_at));
                }
                if let Some(cdr) = &mut self.cdr {
                    cdr.ringing_ms.get_or_insert(cx.clock.unix_ms(cx.now));
                }
                Progress::Ringing(cx.now)
            }
        };
        self.wait_for(cx, at, branch);
        if let Some(response) = response
            && passes
        {
            self.respond(cx, status, without_own_via(response).finish());
        }
    }

    /// The transaction of a branch has ended without a final response.
    pub(super) fn lost(&mut self, cx: &mut Cx<'_>, at: usize, client: ClientId, failure: Failure) {
        if let Some(branch) = self.branch_of(at, client) {
            self.give_up(cx, at, &branch, failure);
        }
    }

    pub(super) fn timer(&mut self, cx: &mut Cx<'_>, at: usize) {
        match self.forks.get(at).map(|fork| *fork.stage()) {
            Some(Stage::Sent(branch)) => self.give_up(cx, at, &branch, Failure::Timeout),
            Some(Stage::Unconfirmed) => self.close(cx, None),
            Some(Stage::Claiming | Stage::Resolving(_) | Stage::Ended) | None => {}
        }
    }

    /// Abandons a branch without a final response (RFC 3261 §16.8). It is cancelled once it has sent a
    /// provisional response, and a late 2xx is still forwarded.
    fn give_up(&mut self, cx: &mut Cx<'_>, at: usize, branch: &OpenBranch, failure: Failure) {
        let ends = [Destination::Flow(self.request.flow), branch.dest];
        let mut sockets = ends.iter().filter_map(|end| cx.directory.socket_to(end));
        if sockets.any(|socket| !cx.directory.is_here(socket)) {
            return self.leave(cx);
        }
        // The cell may be stalled rather than dead. It will then read this INVITE from its socket buffer when
        // it resumes, so the CANCEL is sent without waiting for a provisional response.
        if cx.directory.is_front() {
            cx.txn.withdraw(cx.now, branch.client);
        } else {
            cx.txn.cancel(cx.now, branch.client, Lines::default());
        }
        let failure = match (failure, branch.progress) {
            (Failure::Timeout, Progress::None) => Failure::Silent,
            (failure, _) => failure,
        };
        self.fail(cx, at, branch, failure);
    }

    /// Another node holds an address of the request now, and may have passed its final response long ago. So
    /// no branch is cancelled, and none begins.
    fn leave(&mut self, cx: &mut Cx<'_>) {
        for fork in &mut self.forks {
            if let Some(branch) = fork.open_branch() {
                cx.txn.leave(branch.client);
            }
            fork.enter(cx, Stage::Ended);
        }
        if let Manner::Stateful(server) = self.manner {
            cx.txn.forget(server);
        }
        self.search = Search::Over;
    }

    /// Handles the failure of a branch: tries the target's next address if only this address is at fault (RFC
    /// 3263 §4.3), and otherwise ends the fork.
    fn fail(&mut self, cx: &mut Cx<'_>, at: usize, branch: &OpenBranch, failure: Failure) {
        self.note_attempt(at, branch, Some(&failure));
        let Some(fork) = self.forks.get(at) else { return };
        // A proxy behind this one is silent on other requests while their recipient is (RFC 4320 §4.1).
        let expects_response = self.request.is(Method::Invite) || self.request.is(Method::Register);
        if expects_response || !matches!(failure, Failure::Silent) {
            fork.note_trouble(cx, branch, &failure);
        }
        let has_rung = matches!(branch.progress, Progress::Ringing(_));
        // The party of a token has the request, unless it could not be sent.
        let is_of_address = match self.targets {
            Targets::Plan(_) => failure.is_of_address(),
            Targets::Party(_) => {
                matches!(failure, Failure::Unsent(_)) && branch.progress == Progress::None
            }
        };
        if self.search == Search::Open && is_of_address && !has_rung && !fork.candidates.is_empty()
        {
            cx.outbox.stats.failovers += 1;
            self.advance(cx, at, Some(failure));
        } else {
            if self.search == Search::Open
                && self.request.is_call()
                && let Some(trunk) = fork.routed_trunk()
            {
                trunk.note_end(false);
            }
            self.end(cx, at, failure, has_rung);
        }
        self.conclude(cx);
    }

    /// Ends a fork without success, and begins the next one if the search goes on.
    fn end(&mut self, cx: &mut Cx<'_>, at: usize, failure: Failure, has_rung: bool) {
        let has_next_target = self.has_next_target(cx);
        let Some(fork) = self.forks.get_mut(at) else { return };
        fork.enter(cx, Stage::Ended);
        let policy = fork.routed_trunk().map(|trunk| &trunk.config.failover);
        let goes_on = has_next_target && policy.is_some_and(|it| failure.leads_on(it, has_rung));
        // The 408 of a cell is the outcome of its call, but its silence is not.
        let is_silent_cell = matches!(failure, Failure::Silent) && cx.directory.is_front();
        let Request { source, message, .. } = &self.request;
        let seeks_dialog = fork.hop.is_some()
            && source.as_ref().is_some_and(|it| front::seeks_dialog(cx, it, message));
        let is_wrong_cell = seeks_dialog && failure.status() == 481;
        // The phones of a tenant that has moved may still be registered in its former cell.
        let seeks_phones = self.targets.plan().is_some_and(|plan| plan.has_former_cell)
            && failure.status() == 480
            && !has_rung
            && !self.failures.has_best(480);
        let goes_on =
            goes_on || (has_next_target && (is_silent_cell || is_wrong_cell || seeks_phones));
        // The request was for a party that can be reached only by the flow that it opened.
        let is_flow = self.targets.plan().is_none()
            && !self.request.is_addressed
            && is_bound_to_flow(fork.reach, fork.trunk.as_deref());
        let failure = match failure {
            Failure::Response(_) => failure,
            _ if self.search == Search::Cancelled => Failure::Own(487),
            // A 408 would end the dialog (RFC 3261 §12.2.1.2), which another cell may have.
            Failure::Silent if seeks_dialog => Failure::Own(504),
            Failure::Unsent(SendError::Full) => failure,
            // The registrar may then try another flow of the phone (RFC 5626 §5.3.1).
            Failure::Unsent(_) | Failure::Own(500) if is_flow => {
                cx.outbox.stats.failed_flows += 1;
                Failure::Own(430)
            }
            Failure::Silent | Failure::Timeout | Failure::Unsent(_) | Failure::Own(_) => failure,
        };
        let status = failure.status();
        // A 481 would end the dialog, so it passes only if the search has found nothing else.
        if !is_wrong_cell || (!goes_on && self.failures.is_empty()) {
            self.failures.add(failure, fork.trunk.as_ref().map(|trunk| trunk.name().clone()));
        }
        if goes_on {
            cx.outbox.stats.failovers += 1;
            self.add_fork(cx, None);
            self.claim(cx, self.forks.len() - 1);
        } else if status >= 600 && self.search == Search::Open {
            // RFC 3261 §16.7, step 5: a 6xx cancels the other branches, and no new one may begin.
            self.search = Search::Closed;
            self.cancel_forks(cx, &reason_for_cancel(status));
        }
    }
}

fn is_behind_nat(flow: &Flow, request: &Message) -> bool {
    request.via().is_ok_and(|via| {
        via.port.unwrap_or(flow.transport.default_port()) != flow.remote.port()
            || via.host.trim_matches(['[', ']']).parse() != Ok(flow.remote.ip())
    })
}

/// The sender has its 200 and repeats nothing, so a CANCEL gets a short transaction if there is room for one.
fn broadcast(cx: &mut Cx<'_>, request: ClientRequest<Ticket>) {
    if request.method == Method::Ack
        || !cx.txn.has_room_for_client(Quota::NewRequest)
        || cx.txn.has_client(request.branch, true)
    {
        return cx.txn.transmit(request.dest, request.data);
    }
    let timeout = Some(cx.txn.config().timers.t1 * BROADCAST_T1);
    // The table has room.
    let _ = cx.txn.send_request(cx.now, ClientRequest { timeout, large: Large::Udp, ..request });
}
