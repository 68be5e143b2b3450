//! The transaction layer of one shard: tables, timers, and the dispatch of messages and failures.
//! Client transactions are in `client.rs`, server transactions in `server.rs`.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use hashbrown::{HashMap, HashSet};
use rand::Rng;

use super::client::Client;
use super::matching::{Fingerprint, Matcher};
use super::relayed_refusals::RelayedRefusals;
use super::send_token::{Side, open_token};
use super::server::{OpenCancel, RequestKey, Server};
use super::table::{self, Table};
use super::timers::Due;
use super::{Config, Event, Stats};
use crate::ids::{Branch, Ids};
use crate::net::{Destination, Flow, SendError, SendToken, Transmit};
use crate::servers::Servers as KnownServers;
use crate::sip::{Message, Method};
use crate::timer::TimerWheel;

/// Finds the client transaction of a response: its branch, and whether it is a CANCEL, which shares
/// the branch of its INVITE (RFC 3261 §9.1).
pub(super) type BranchKey = (Branch, bool);

/// All transactions of one shard.
#[derive(Debug)]
pub struct TransactionLayer<O> {
    pub(super) config: Config,
    pub(super) ids: Ids,
    pub(super) matcher: Matcher,
    pub(super) wheel: TimerWheel<Due>,
    pub(super) clients: Table<Client<O>>,
    pub(super) by_branch: HashMap<BranchKey, u32>,
    /// Client transactions on stream transports, by the address of the far end.
    pub(super) by_stream: BTreeSet<(SocketAddr, u32)>,
    /// The state of the servers that requests go to, shared by all shards.
    pub(super) known: Arc<KnownServers>,
    pub(super) servers: Table<Server<O>>,
    pub(super) by_fingerprint: HashMap<Fingerprint, u32>,
    pub(super) relayed_refusals: RelayedRefusals,
    /// Number of server transactions that are REGISTERs.
    pub(super) registers: usize,
    /// Fingerprints of requests outside dialogs, to recognise merged requests.
    pub(super) originals: HashSet<Fingerprint>,
    /// The CANCEL that the TU is handling; see [`TransactionLayer::poll_event`].
    pub(super) open_cancel: Option<OpenCancel>,
    pub(super) stats: Stats,
    /// Set in each of its tokens: [`PROXY_TOKEN`](super::PROXY_TOKEN) or nothing.
    pub(super) token_mark: u64,
    /// Start of the current second, and the late 2xx reported in it.
    stray_ok: (Instant, u32),
    pub(super) events: VecDeque<Event<O>>,
    outputs: VecDeque<Transmit>,
}

impl<O: Copy> TransactionLayer<O> {
    /// An empty layer whose time starts at `now`.
    pub fn new(config: Config, mut ids: Ids, now: Instant) -> Self {
        let config = Config { timers: config.timers.sane(), ..config };
        let key = (ids.rng().next_u64(), ids.rng().next_u64());
        TransactionLayer {
            config,
            ids,
            matcher: Matcher::new(key),
            wheel: TimerWheel::with_capacity(now, table::room(config.max_servers)),
            clients: Table::new(config.max_clients),
            by_branch: HashMap::new(),
            by_stream: BTreeSet::new(),
            known: Arc::default(),
            servers: Table::new(config.max_servers),
            by_fingerprint: HashMap::new(),
            relayed_refusals: RelayedRefusals::default(),
            registers: 0,
            originals: HashSet::new(),
            open_cancel: None,
            stats: Stats::default(),
            token_mark: 0,
            stray_ok: (now, 0),
            events: VecDeque::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Applies new timer values and limits; running timers keep their values.
    pub fn set_config(&mut self, config: Config) {
        self.config = Config { timers: config.timers.sane(), ..config };
        self.clients.set_max(config.max_clients);
        self.servers.set_max(config.max_servers);
    }

    /// Shares with other shards what is known of the servers that requests go to.
    pub fn share_servers(&mut self, known: Arc<KnownServers>) {
        self.known = known;
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    /// The shard's source of Call-IDs, tags and branches.
    pub fn ids(&mut self) -> &mut Ids {
        &mut self.ids
    }

    pub fn ids_ref(&self) -> &Ids {
        &self.ids
    }

    /// Handles a parsed and validated message. Messages without a usable Via or CSeq are only
    /// counted.
    pub fn handle_message(&mut self, now: Instant, flow: Flow, message: Message) {
        let key = self.key(&message);
        self.handle_keyed(now, flow, message, key);
    }

    /// [`handle_message`](Self::handle_message) for a request whose key is already known.
    pub fn handle_keyed(&mut self, now: Instant, flow: Flow, message: Message, key: RequestKey) {
        match (message.method(), self.fingerprint(key, &message)) {
            (None, _) => self.receive_response(now, flow, message),
            (Some(_), None) => self.stats.unusable += 1,
            (Some(Method::Ack), Some(key)) => self.receive_ack(now, flow, message, key),
            (Some(Method::Cancel), Some(key)) => self.receive_cancel(flow, message, key),
            (Some(_), Some(key)) => {
                let quota = table::Quota::of(&message);
                self.receive_request(now, flow, message, key, quota);
            }
        }
    }

    /// Whether new requests are refused because only the reserve of the server transactions is left.
    pub fn is_short_of_servers(&self) -> bool {
        !self.servers.has_room(table::Quota::NewRequest)
    }

    /// [`handle_keyed`](Self::handle_keyed) for an INVITE that may use the reserve for emergency calls.
    pub fn handle_emergency_invite(
        &mut self,
        now: Instant,
        flow: Flow,
        invite: Message,
        key: RequestKey,
    ) {
        match self.fingerprint(key, &invite) {
            Some(key) if invite.to_tag().is_none() => {
                self.receive_request(now, flow, invite, key, table::Quota::EmergencyCall);
            }
            Some(_) | None => self.handle_keyed(now, flow, invite, key),
        }
    }

    /// Handles a failed transmission; `false` if the token does not belong to the layer.
    pub fn handle_send_failed(&mut self, now: Instant, token: SendToken, error: SendError) -> bool {
        let Some((side, index, generation)) = open_token(token) else { return false };
        match side {
            Side::Client => self.client_send_failed(now, index, generation, error),
            Side::Server => self.server_send_failed(now, index, generation, error),
        }
        true
    }

    /// Fires every timer that is due.
    pub fn handle_tick(&mut self, now: Instant) {
        self.handle_tick_unless(now, |_| false);
    }

    /// Like [`handle_tick`](Self::handle_tick), but the transactions of a paused owner neither retransmit nor
    /// time out. Their timers wait for [`release_timers`](Self::release_timers).
    pub fn handle_tick_unless(&mut self, now: Instant, is_paused: impl Fn(O) -> bool) {
        loop {
            let owner = |due| match due {
                Due::Client(index) => self.clients.peek(index).map(|client| client.owner),
                Due::Server(index) => self.servers.peek(index).and_then(|server| server.owner),
            };
            let is_held = |due| owner(due).is_some_and(&is_paused);
            let Some((at, due)) = self.wheel.pop_unless(now, is_held) else { return };
            match due {
                Due::Client(index) => self.client_timer(now, index, at),
                Due::Server(index) => self.server_timer(now, index),
            }
        }
    }

    /// Must be called when an owner is no longer paused.
    pub fn release_timers(&mut self) {
        self.wheel.release_held();
    }

    /// The time at which to call [`handle_tick`](Self::handle_tick) next; may be a little early.
    pub fn deadline(&self) -> Option<Instant> {
        self.wheel.deadline()
    }

    /// Sends a message outside of transactions: the ACK of a 2xx, a stateless response.
    pub fn transmit(&mut self, dest: Destination, data: Bytes) {
        self.outputs.push_back(Transmit { dest, data, token: None });
    }

    /// Sends the keepalive of RFC 5626 §3.5.1.
    pub fn ping(&mut self, dest: Destination) {
        self.transmit(dest, Bytes::from_static(b"\r\n\r\n"));
    }

    /// The next event for the TU, in order.
    ///
    /// A CANCEL gets the To tag of the INVITE's final response (RFC 3261 §9.2). It is answered when
    /// the TU sends that response, or at the next poll if the TU has not.
    pub fn poll_event(&mut self) -> Option<Event<O>> {
        if self.open_cancel.is_some() {
            self.answer_cancel(None);
        }
        if let Event::Cancelled { id, flow, message } = self.events.front()? {
            self.open_cancel = Some(OpenCancel { id: *id, flow: *flow, message: message.clone() });
        }
        self.events.pop_front()
    }

    /// The next message to send.
    pub fn poll_output(&mut self) -> Option<Transmit> {
        self.outputs.pop_front()
    }

    /// Whether [`poll_output`](Self::poll_output) returns something.
    pub fn has_output(&self) -> bool {
        !self.outputs.is_empty()
    }

    pub fn stats(&self) -> Stats {
        Stats { clients: self.clients.len(), servers: self.servers.len(), ..self.stats }
    }

    /// Whether no transaction, timer, event or output is left.
    pub fn is_idle(&self) -> bool {
        self.clients.len() == 0
            && self.servers.len() == 0
            && self.by_branch.is_empty()
            && self.by_stream.is_empty()
            && self.by_fingerprint.is_empty()
            && self.originals.is_empty()
            && self.open_cancel.is_none()
            && self.wheel.is_empty()
            && self.events.is_empty()
            && self.outputs.is_empty()
    }

    /// Whether one more late 2xx may be reported within this second.
    pub(super) fn admit_stray_ok(&mut self, now: Instant) -> bool {
        let (since, reported) = &mut self.stray_ok;
        if now.saturating_duration_since(*since) >= Duration::from_secs(1) {
            *since = now;
            *reported = 0;
        }
        *reported += 1;
        *reported <= self.config.stray_ok_per_sec
    }

    pub(super) fn emit(&mut self, event: Event<O>) {
        self.events.push_back(event);
    }

    pub(super) fn send(&mut self, dest: Destination, data: Bytes, token: SendToken) {
        let token = Some(SendToken(token.0 | self.token_mark));
        self.outputs.push_back(Transmit { dest, data, token });
    }
}
