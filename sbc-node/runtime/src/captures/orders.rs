//! Standing orders: capture the next calls of a number, a user or a trunk.
//!
//! An order is an expiring row, so it holds on all nodes and over restarts. A call cannot wait for the
//! cluster, so each node counts the calls that it selects in a row of its own. Calls that begin on several
//! nodes within the time of one write can therefore exceed an order's number.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use sbc_base::backoff::Backoff;
use sbc_contract::{CaptureCandidate, CaptureContent};
use sbc_files::time::unix_ms;
use sbc_history::{NotANumber, PersonalNumber};
use sbc_proto::admin::v1 as pb;
use sbc_store::item_kinds::{CAPTURE_ORDERS, CAPTURE_TALLIES};
use sbc_store::lasting_rows::LastingRows;
use sbc_store::table::{JsonRow, Kind, Table, Write};
use serde::{Deserialize, Serialize};
use tokio::sync::{Notify, mpsc, oneshot};

pub(super) const KINDS: &[&Kind] = &[&CAPTURE_ORDERS, &CAPTURE_TALLIES];

const CALLS_MAX: u32 = 100;
const LIFETIME_MAX_S: u32 = 7 * 24 * 3_600;
const PARTY_BYTES_MAX: usize = 200;
/// The pause between two reads of the rows, because every entry of the cluster's log wakes the reader. It grows
/// while writes fail.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(2));
/// The interval at which a quiet node looks for expired orders.
const EXPIRE_EVERY: Duration = Duration::from_secs(60);
const REQUESTS_MAX: usize = 64;

/// The reason why an order is not placed or withdrawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OrderError {
    #[error("the scope is \"number\", \"user\" or \"trunk\"")]
    Scope,
    #[error("the number, user or trunk must be 1 to {PARTY_BYTES_MAX} bytes long")]
    Party,
    #[error(transparent)]
    Number(#[from] NotANumber),
    #[error("an order captures from 1 to {CALLS_MAX} calls")]
    Calls,
    #[error("an order lasts from one second to seven days")]
    Lifetime,
    #[error("the limit of {0} standing orders is reached: stop one first")]
    Full(usize),
    #[error("the write is not confirmed, and may still take effect")]
    Unconfirmed,
}

#[derive(Clone, Serialize, Deserialize)]
struct OrderRow {
    scope: String,
    party: String,
    calls_max: u32,
    expires_ms: u64,
    has_audio: bool,
}

impl JsonRow for OrderRow {
    const KIND: &'static Kind = &CAPTURE_ORDERS;
}

/// The calls that one node has selected for one order. Its key is `ORDER/NODE`.
#[derive(Serialize, Deserialize)]
struct TallyRow {
    calls: u32,
}

impl JsonRow for TallyRow {
    const KIND: &'static Kind = &CAPTURE_TALLIES;
}

enum Selector {
    Number(PersonalNumber),
    /// An address of record, or a name in any domain.
    User(String),
    Trunk(String),
}

impl Selector {
    fn new(scope: &str, party: &str) -> Result<Selector, OrderError> {
        if party.is_empty() || party.len() > PARTY_BYTES_MAX {
            return Err(OrderError::Party);
        }
        match scope {
            "number" => Ok(Selector::Number(party.parse()?)),
            "user" => Ok(Selector::User(party.to_owned())),
            "trunk" => Ok(Selector::Trunk(party.to_owned())),
            _ => Err(OrderError::Scope),
        }
    }

    fn selects(&self, call: &CaptureCandidate<'_>) -> bool {
        match self {
            Selector::Number(number) => {
                let parties = [call.from, call.dialled, call.number];
                parties.iter().chain(&call.users).any(|party| number.is(party))
            }
            Selector::User(user) => call.users.iter().any(|aor| {
                let name = aor.rsplit_once('@').map_or(*aor, |(name, _)| name);
                user.eq_ignore_ascii_case(aor) || user.eq_ignore_ascii_case(name)
            }),
            Selector::Trunk(trunk) => call.trunks.contains(&trunk.as_str()),
        }
    }
}

/// An order as the shards read it.
struct StandingOrder {
    id: String,
    row: OrderRow,
    selector: Selector,
    /// The time at which this node learnt of the order, by its own clock.
    since_ms: u64,
    own_calls: AtomicU32,
    other_calls: AtomicU32,
}

impl StandingOrder {
    fn calls(&self) -> u32 {
        let own = self.own_calls.load(Ordering::Relaxed);
        own.saturating_add(self.other_calls.load(Ordering::Relaxed))
    }

    fn is_open(&self, now_ms: u64) -> bool {
        self.calls() < self.row.calls_max && now_ms < self.row.expires_ms
    }

    fn describe(&self) -> pb::CaptureOrder {
        describe(self.id.clone(), self.row.clone(), self.calls())
    }
}

fn describe(id: String, row: OrderRow, calls: u32) -> pb::CaptureOrder {
    let OrderRow { scope, party, calls_max, expires_ms, has_audio } = row;
    pb::CaptureOrder { id, scope, party, calls_max, calls, expires_ms, audio: has_audio }
}

/// An operator's write, and the receiver of whether it is applied.
type WriteRequest = (Write, oneshot::Sender<bool>);

/// The standing orders of the cluster, as this node knows them.
pub struct Orders {
    rows: LastingRows,
    standing: ArcSwap<Vec<Arc<StandingOrder>>>,
    since_ms: AtomicU64,
    /// Held from the check of an order's count to its increment. Only selected calls take it.
    claim: Mutex<()>,
    requests: mpsc::Sender<WriteRequest>,
    /// [`Orders::follow`] takes it.
    receiver: Mutex<Option<mpsc::Receiver<WriteRequest>>>,
    claimed: Notify,
}

impl Orders {
    pub(super) fn new(rows: LastingRows) -> Orders {
        let (requests, receiver) = mpsc::channel(REQUESTS_MAX);
        Orders {
            rows,
            standing: ArcSwap::default(),
            since_ms: AtomicU64::new(u64::MAX),
            claim: Mutex::default(),
            requests,
            receiver: Mutex::new(Some(receiver)),
            claimed: Notify::new(),
        }
    }

    /// The orders that may still select a call.
    pub fn list(&self) -> Vec<pb::CaptureOrder> {
        let now_ms = unix_ms();
        let standing = self.standing.load();
        standing.iter().filter(|order| order.is_open(now_ms)).map(|it| it.describe()).collect()
    }

    /// Returns when this node's shards have the order.
    ///
    /// # Errors
    /// The request is wrong, or the order is not known to be stored.
    pub async fn place(
        &self,
        request: pb::OrderCapturesRequest,
    ) -> Result<pb::CaptureOrder, OrderError> {
        let pb::OrderCapturesRequest { scope, party, calls_max, lifetime_s, audio } = request;
        Selector::new(&scope, &party)?;
        if !(1..=CALLS_MAX).contains(&calls_max) {
            return Err(OrderError::Calls);
        }
        if !(1..=LIFETIME_MAX_S).contains(&lifetime_s) {
            return Err(OrderError::Lifetime);
        }
        if self.list().len() >= CAPTURE_ORDERS.rows_max {
            return Err(OrderError::Full(CAPTURE_ORDERS.rows_max));
        }
        let id = format!("order-{:08x}", rand::random::<u32>());
        let expires_ms = unix_ms() + u64::from(lifetime_s) * 1_000;
        let row = OrderRow { scope, party, calls_max, expires_ms, has_audio: audio };
        self.write(Write::put(&id, &row, Some(Duration::from_secs(lifetime_s.into())))).await?;
        Ok(describe(id, row, 0))
    }

    /// Returns whether there was such an order. The captures that it has begun continue.
    ///
    /// # Errors
    /// The order is not known to be deleted.
    pub async fn withdraw(&self, id: &str) -> Result<bool, OrderError> {
        let is_known = self.standing.load().iter().any(|order| order.id == id);
        if is_known {
            self.write(Write::delete::<OrderRow>(id)).await?;
        }
        Ok(is_known)
    }

    /// Withdraws the orders for a person's number or user.
    ///
    /// # Errors
    /// An order is not known to be deleted.
    pub async fn erase(&self, number: &PersonalNumber) -> Result<(), OrderError> {
        for order in self.standing.load_full().iter() {
            if !matches!(order.selector, Selector::Trunk(_)) && number.is(&order.row.party) {
                self.withdraw(&order.id).await?;
            }
        }
        Ok(())
    }

    async fn write(&self, write: Write) -> Result<(), OrderError> {
        let (reply, result) = oneshot::channel();
        self.requests.try_send((write, reply)).map_err(|_| OrderError::Unconfirmed)?;
        if result.await == Ok(true) { Ok(()) } else { Err(OrderError::Unconfirmed) }
    }

    pub(super) fn since_ms(&self) -> u64 {
        self.since_ms.load(Ordering::Relaxed)
    }

    /// Runs `begin` if an order selects the call, and counts the call if that succeeds.
    pub(super) fn claim<T>(
        &self,
        call: &CaptureCandidate<'_>,
        begin: impl FnOnce(CaptureContent) -> Option<T>,
    ) -> Option<T> {
        let standing = self.standing.load();
        let order = standing.iter().find(|order| {
            order.since_ms <= call.started_ms
                && order.is_open(call.started_ms)
                && order.selector.selects(call)
        })?;
        let _claim = self.claim.lock();
        if !order.is_open(call.started_ms) {
            return None;
        }
        let has_audio = order.row.has_audio;
        let begun = begin(if has_audio { CaptureContent::Audio } else { CaptureContent::Headers })?;
        order.own_calls.fetch_add(1, Ordering::Relaxed);
        self.claimed.notify_one();
        Some(begun)
    }

    /// Follows the rows, and makes all writes to them. It ends only if the rows cannot be used.
    pub(super) async fn follow(&self) {
        let Some(mut requests) = self.receiver.lock().take() else { return };
        // A standalone node creates its file only for the first order.
        let mut request = if self.rows.may_exist() { None } else { requests.recv().await };
        let mut feed = match self.rows.feed("the standing orders for captures") {
            Ok(feed) => feed,
            Err(error) => return tracing::error!(%error, "orders for captures cannot be stored"),
        };
        let mut tables = Tables { node: feed.node(), ..Tables::default() };
        let mut open_writes: HashMap<String, Vec<oneshot::Sender<bool>>> = HashMap::new();
        let mut failures = 0;
        loop {
            let updates = feed.updates();
            tables.orders.take(&updates);
            tables.tallies.take(&updates);
            self.publish(&tables);
            for (name, is_applied) in updates.written {
                failures = if is_applied { 0 } else { failures + 1 };
                for reply in open_writes.remove(&name).unwrap_or_default() {
                    // The operator may have stopped waiting.
                    let _ = reply.send(is_applied);
                }
            }
            let requested = request.take().map(|(write, reply)| (write, Some(reply)));
            let due = self.due_writes(&tables).into_iter().map(|write| (write, None));
            for (write, reply) in requested.into_iter().chain(due) {
                let name = write.name.clone();
                if !open_writes.contains_key(&name) {
                    feed.write(write);
                }
                open_writes.entry(name).or_default().extend(reply);
            }
            tokio::time::sleep(PAUSE.nth(failures)).await;
            tokio::select! {
                next = requests.recv() => request = next,
                () = feed.changed() => {}
                () = self.claimed.notified() => {}
                () = tokio::time::sleep(EXPIRE_EVERY) => {}
            }
        }
    }

    /// Gives the shards the orders of the tables. An order in a scope of a later release is left out.
    fn publish(&self, tables: &Tables) {
        let known = self.standing.load();
        if known.is_empty() && tables.orders.is_empty() {
            return;
        }
        let now_ms = unix_ms();
        let order = |(id, row): (&str, OrderRow)| {
            if let Some(order) = known.iter().find(|order| order.id == id) {
                return Some(Arc::clone(order));
            }
            Some(Arc::new(StandingOrder {
                id: id.to_owned(),
                selector: Selector::new(&row.scope, &row.party).ok()?,
                row,
                since_ms: now_ms,
                own_calls: AtomicU32::default(),
                other_calls: AtomicU32::default(),
            }))
        };
        let standing: Vec<_> = tables.orders.rows().filter_map(order).collect();
        for order in &standing {
            let own = tables.own_calls(&order.id);
            order.own_calls.fetch_max(own, Ordering::Relaxed);
            order.other_calls.store(tables.calls(&order.id) - own, Ordering::Relaxed);
        }
        let open = standing.iter().filter(|order| order.is_open(now_ms));
        let since_ms = open.map(|order| order.since_ms).min().unwrap_or(u64::MAX);
        self.standing.store(Arc::new(standing));
        self.since_ms.store(since_ms, Ordering::Relaxed);
    }

    /// Deletes the orders that are complete or expired, and keeps this node's tallies up to date.
    fn due_writes(&self, tables: &Tables) -> Vec<Write> {
        let now_ms = unix_ms();
        let mut writes = Vec::new();
        for order in self.standing.load().iter() {
            let calls = order.own_calls.load(Ordering::Relaxed);
            if !order.is_open(now_ms) {
                writes.push(tables.orders.delete(&order.id));
            } else if calls > tables.own_calls(&order.id) {
                let lifetime = Duration::from_millis(order.row.expires_ms - now_ms);
                let key = tables.own_key(&order.id);
                writes.push(tables.tallies.put(&key, &TallyRow { calls }, Some(lifetime)));
            }
        }
        for key in tables.tallies.keys_from("") {
            let (order, _) = key.split_once('/').unwrap_or_default();
            if tables.orders.value(order).is_none() && key == tables.own_key(order) {
                writes.push(tables.tallies.delete(key));
            }
        }
        writes
    }
}

#[derive(Default)]
struct Tables {
    /// The id of this node.
    node: u64,
    orders: Table<OrderRow>,
    tallies: Table<TallyRow>,
}

impl Tables {
    fn own_key(&self, order: &str) -> String {
        format!("{order}/{}", self.node)
    }

    fn own_calls(&self, order: &str) -> u32 {
        self.tallies.get(&self.own_key(order)).map_or(0, |tally| tally.calls)
    }

    /// The calls that all nodes have selected for an order.
    fn calls(&self, order: &str) -> u32 {
        let is_of_order = |key: &str| key.split_once('/').is_some_and(|(id, _)| id == order);
        let tallies = self.tallies.rows().filter(|(key, _)| is_of_order(key));
        tallies.map(|(_, tally)| tally.calls).fold(0, u32::saturating_add)
    }
}
