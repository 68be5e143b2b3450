//! Nodes with routing and shares on a virtual clock, with a log and messages that take random times.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::grounds::LimitReached;
use crate::guard::OverLimit;
use crate::net::InterfaceId;
use crate::routing::{
    CallLimits, Caller, CallerLimit, CallsBy, Capacity, Claimed, Claims, GroupConfig, Member, Peer,
    Permit, Plan, Reject, RouteMatch, RouteQuery, RouteTarget, Routing, RoutingConfig, Strategy,
    Table, TrunkConfig,
};
use crate::shares::{
    ANSWERS_RECALLS, Holdings, Input, Log, Output, Requester, Reservation, ShareMembership, Shares,
    TICK, WriteId,
};
use crate::{ResolveId, fixtures};

/// Times are in microseconds.
const MS: u64 = 1_000;

/// The owners of limits. Every call counts for all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Source,
    Target,
    Group,
    Prefix,
    User,
}

impl Kind {
    pub(super) const ALL: [Kind; 5] =
        [Kind::Source, Kind::Target, Kind::Group, Kind::Prefix, Kind::User];

    /// As a refusal names it.
    fn owner(self) -> &'static str {
        match self {
            Kind::Source => "trunk pbx",
            Kind::Target => "trunk one",
            Kind::Group => "group carriers",
            Kind::Prefix => "limit all",
            Kind::User => "limit users",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limited {
    pub(super) kind: Kind,
    pub(super) limits: CallLimits,
}

pub(super) fn config(limited: &[Limited]) -> RoutingConfig {
    let of = |kind| limited.iter().find(|l| l.kind == kind).map(|l| l.limits).unwrap_or_default();
    let trunk = |name, host: &str, kind| TrunkConfig {
        peers: vec![Peer { host: host.into(), port: None, transport: None }],
        limits: of(kind),
        ..TrunkConfig::new(name, InterfaceId(0))
    };
    let limit = |name: &str, by, kind| CallerLimit {
        name: name.into(),
        by,
        limits: of(kind),
        over: OverLimit::Unavailable,
        retry_after_s: 1,
    };
    let mut config = RoutingConfig {
        trunks: vec![
            trunk("pbx", "10.0.0.1", Kind::Source),
            trunk("one", "10.0.0.2", Kind::Target),
        ],
        groups: vec![GroupConfig {
            name: "carriers".into(),
            strategy: Strategy::Ordered,
            members: vec![Member { trunk: "one".into(), weight: 1 }],
            max_trunks: None,
            limits: of(Kind::Group),
        }],
        routes: vec![fixtures::route(
            "out",
            RouteMatch::default(),
            RouteTarget::To("carriers".into()),
        )],
        ..RoutingConfig::default()
    };
    config.admission.callers = vec![
        limit("all", CallsBy::Prefix(vec!["".into()]), Kind::Prefix),
        limit("users", CallsBy::User(Vec::new()), Kind::User),
    ];
    config
}

/// The shares in the log, by row and node.
type Rows = BTreeMap<(u64, u64), u32>;

fn key(name: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    name.hash(&mut hasher);
    hasher.finish()
}

/// The log as one node has applied it.
pub(super) struct View<'a> {
    rows: &'a Rows,
    node: u64,
}

impl Log for View<'_> {
    fn key(&self, name: &str) -> u64 {
        key(name)
    }

    fn row(&self, key: u64) -> Holdings {
        let mut holdings = Holdings::default();
        for (&(_, node), &share) in self.rows.range((key, 0)..=(key, u64::MAX)) {
            holdings.total += u64::from(share);
            if node == self.node {
                holdings.own = share;
            } else if share > 0 {
                holdings.others.push((node, share));
            }
        }
        holdings
    }
}

struct Node {
    routing: Routing,
    shares: Shares,
    rows: Rows,
    membership: ShareMembership,
    /// The times at which its last reservation is committed, and at which it applies the last entry.
    committed_at: u64,
    applied_at: u64,
    wake_at: Option<u64>,
}

#[derive(Debug)]
pub(super) enum Fate {
    Waiting,
    Admitted { at: u64, ended: Option<u64> },
    Refused { at: u64, limit: LimitReached },
}

struct Call {
    node: usize,
    arrived: u64,
    hold_ms: u64,
    claims: Claims,
    plan: Option<Plan>,
    permits: Vec<Permit>,
    fate: Fate,
}

enum Event {
    Tick(usize),
    Wake(usize),
    Input(usize, Input),
    Commit(usize, WriteId, Reservation),
    /// A node applies an entry, and learns the result if it is its own.
    Apply(usize, (u64, u64), u32, Option<WriteId>),
    Answer(usize),
    HangUp(usize),
    Lease(usize),
    Lapse(usize),
}

pub(super) struct Cluster {
    seed: u64,
    rng: StdRng,
    epoch: Instant,
    now: u64,
    limited: Vec<Limited>,
    nodes: Vec<Node>,
    /// The log as the leader has it.
    rows: Rows,
    calls: Vec<Call>,
    /// By time and serial number.
    events: BTreeMap<(u64, u64), Event>,
    serial: u64,
    /// Messages and results get lost, commits are slow, and leases lapse.
    pub(super) has_faults: bool,
    /// Nothing is committed before this time.
    leader_at: u64,
    /// The reservations for limits.
    pub(super) writes: usize,
    pub(super) messages: usize,
}

fn id(index: usize) -> u64 {
    u64::try_from(index).unwrap()
}

impl Cluster {
    pub(super) fn new(seed: u64, nodes: usize, limited: Vec<Limited>) -> Cluster {
        let mut cluster = Cluster {
            seed,
            rng: StdRng::seed_from_u64(seed),
            epoch: Instant::now(),
            now: 0,
            limited,
            nodes: Vec::new(),
            rows: Rows::new(),
            calls: Vec::new(),
            events: BTreeMap::new(),
            serial: 0,
            has_faults: false,
            leader_at: 0,
            writes: 0,
            messages: 0,
        };
        (0..nodes).for_each(|_| cluster.join());
        cluster
    }

    /// Adds a node, which takes calls before it has a lease.
    pub(super) fn join(&mut self) {
        let table = Table::build(config(&self.limited), None, self.instant()).unwrap();
        table.share_limits();
        self.nodes.push(Node {
            routing: Routing::new(Arc::new(table), 0),
            shares: Shares::new(Duration::from_millis(1_050), Duration::from_millis(400)),
            rows: self.rows.clone(),
            membership: ShareMembership::default(),
            committed_at: 0,
            applied_at: 0,
            wake_at: None,
        });
        let count = u32::try_from(self.nodes.len()).unwrap();
        self.nodes.iter_mut().for_each(|node| node.membership.nodes = count);
        let node = self.nodes.len() - 1;
        self.within(50 * MS, Event::Tick(node));
        self.within(50 * MS, Event::Lease(node));
    }

    pub(super) fn configure(&mut self, limited: Vec<Limited>) {
        self.limited = limited;
        for node in &mut self.nodes {
            let table = Table::build(config(&self.limited), Some(node.routing.table()), self.epoch);
            node.routing.reload(Arc::new(table.unwrap()));
        }
    }

    /// Puts a share into the log that no [`Shares`] knows of.
    pub(super) fn plant(&mut self, node: u64, row: &str, share: u32) {
        for rows in self.nodes.iter_mut().map(|node| &mut node.rows).chain([&mut self.rows]) {
            rows.insert((key(row), node), share);
        }
    }

    /// Starts all nodes again with these times.
    pub(super) fn set_timing(&mut self, lease_ms: u64, election_ms: u64) {
        let [lease, election] = [lease_ms, election_ms].map(Duration::from_millis);
        self.nodes.iter_mut().for_each(|node| node.shares = Shares::new(lease, election));
    }

    /// The cluster has no leader for `ms`. The leases end after `lease_ms`.
    pub(super) fn lose_leader(&mut self, ms: u64, lease_ms: u64) {
        self.leader_at = self.now + ms * MS;
        if lease_ms >= ms {
            return;
        }
        for node in 0..self.nodes.len() {
            self.at(self.now + lease_ms * MS, Event::Lapse(node));
            self.at(self.leader_at, Event::Lease(node));
        }
    }

    pub(super) fn nodes(&self) -> usize {
        self.nodes.len()
    }

    pub(super) fn membership(&mut self, node: usize) -> &mut ShareMembership {
        &mut self.nodes[node].membership
    }

    pub(super) fn log(&self, node: usize) -> View<'_> {
        View { rows: &self.nodes[node].rows, node: id(node) }
    }

    /// The sum of all shares of limits.
    pub(super) fn held(&self) -> u64 {
        let shares = self.rows.iter().filter(|((row, _), _)| *row != key(ANSWERS_RECALLS));
        shares.map(|(_, share)| u64::from(*share)).sum()
    }

    /// The number of limits of which nodes keep a state.
    pub(super) fn watched(&self) -> usize {
        self.nodes.iter().map(|node| node.shares.limits.len()).sum()
    }

    pub(super) fn fate(&self, call: usize) -> &Fate {
        &self.calls[call].fate
    }

    pub(super) fn is_admitted(&self, call: usize) -> bool {
        matches!(self.fate(call), Fate::Admitted { .. })
    }

    pub(super) fn wait_ms(&self, call: usize) -> u64 {
        let decided = match self.fate(call) {
            Fate::Waiting => self.now,
            Fate::Admitted { at, .. } | Fate::Refused { at, .. } => *at,
        };
        (decided - self.calls[call].arrived) / MS
    }

    /// A call arrives, and lasts for `hold_ms` if it is admitted.
    pub(super) fn call(&mut self, node: usize, hold_ms: u64) -> usize {
        self.calls.push(Call {
            node,
            arrived: self.now,
            hold_ms,
            claims: Claims::default(),
            plan: None,
            permits: Vec::new(),
            fate: Fate::Waiting,
        });
        self.admit(self.calls.len() - 1);
        self.calls.len() - 1
    }

    /// An emergency call of the source.
    pub(super) fn force(&self, node: usize) -> Permit {
        let routing = &self.nodes[node].routing;
        routing.admit(self.instant(), routing.table().trunk_by_name("pbx").unwrap(), true).unwrap()
    }

    pub(super) fn hang_up(&mut self, call: usize) {
        self.calls[call].permits.clear();
        if let Fate::Admitted { ended, .. } = &mut self.calls[call].fate {
            ended.get_or_insert(self.now);
        }
    }

    pub(super) fn run(&mut self, ms: u64) {
        let until = self.now + ms * MS;
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= until) {
            self.now = entry.key().0;
            let event = entry.remove();
            self.happen(event);
        }
        self.now = until;
    }

    fn instant(&self) -> Instant {
        self.epoch + Duration::from_micros(self.now)
    }

    fn at(&mut self, time: u64, event: Event) {
        self.serial += 1;
        self.events.insert((time, self.serial), event);
    }

    fn within(&mut self, most: u64, event: Event) {
        let time = self.now + self.rng.random_range(1..=most);
        self.at(time, event);
    }

    fn fails(&mut self, chance: f64) -> bool {
        self.has_faults && self.rng.random_bool(chance)
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Tick(node) => {
                self.at(self.now + u64::try_from(TICK.as_micros()).unwrap(), Event::Tick(node));
                if self.nodes[node].membership.has_lease && self.fails(0.02) {
                    self.nodes[node].membership.has_lease = false;
                    self.within(1_000 * MS, Event::Lease(node));
                }
                self.work(node, Some(Input::Tick));
            }
            Event::Lease(node) => {
                self.nodes[node].membership.has_lease = true;
                self.work(node, None);
            }
            Event::Lapse(node) => self.nodes[node].membership.has_lease = false,
            Event::Wake(node) => self.work(node, None),
            Event::Input(node, input) => self.work(node, Some(input)),
            Event::Commit(node, write, reservation) => self.commit(node, write, reservation),
            Event::Apply(node, key, share, write) => {
                self.nodes[node].rows.insert(key, share);
                if let Some(id) = write {
                    self.within(MS, Event::Input(node, Input::Written { id, is_committed: true }));
                }
            }
            Event::Answer(call) => self.admit(call),
            Event::HangUp(call) => self.hang_up(call),
        }
    }

    fn work(&mut self, index: usize, input: Option<Input>) {
        let now = self.instant();
        let node = &mut self.nodes[index];
        let log = View { rows: &node.rows, node: id(index) };
        let table = node.routing.table();
        if let Some(input) = input {
            node.shares.handle(now, input, table, &log);
        }
        node.shares.work(now, node.membership, table, &log);
        let outputs: Vec<Output> = std::iter::from_fn(|| node.shares.poll()).collect();
        let deadline = node.shares.deadline(now, table);
        let wake_at = deadline.map(|at| u64::try_from((at - self.epoch).as_micros()).unwrap());
        if std::mem::replace(&mut node.wake_at, wake_at) != wake_at
            && let Some(at) = wake_at
        {
            self.at(at, Event::Wake(index));
        }
        outputs.into_iter().for_each(|output| self.carry_out(index, output));
    }

    fn carry_out(&mut self, node: usize, output: Output) {
        match output {
            Output::Answer(requester) => self.within(MS, Event::Answer(requester.shard)),
            Output::Send { to, message } => {
                self.messages += 1;
                if !self.fails(0.1) {
                    let input = Input::Message { from: id(node), message };
                    self.within(MS, Event::Input(usize::try_from(to).unwrap(), input));
                }
            }
            Output::Reserve { mut id, reservation } => {
                self.writes += usize::from(reservation.row != key(ANSWERS_RECALLS));
                let most = if self.fails(0.1) { 500 * MS } else { 3 * MS };
                let time = self.now + self.rng.random_range(1..=most);
                let time = time.max(self.nodes[node].committed_at).max(self.leader_at);
                self.nodes[node].committed_at = time;
                // The reservation is applied although its node has given up on it.
                if self.fails(0.1) {
                    self.within(MS, Event::Input(node, Input::Written { id, is_committed: false }));
                    id = WriteId(crate::shares::Writer::Nobody);
                }
                self.at(time, Event::Commit(node, id, reservation));
            }
        }
    }

    fn commit(&mut self, writer: usize, write: WriteId, reservation: Reservation) {
        let Reservation { row, max, want, least } = reservation;
        let held = View { rows: &self.rows, node: id(writer) }.row(row);
        let others = u32::try_from(held.total).unwrap() - held.own;
        let share = want.min(max.saturating_sub(others)).max(least);
        self.rows.insert((row, id(writer)), share);
        for node in 0..self.nodes.len() {
            // A node that proposes nothing gets entries later.
            let most = if node == writer { MS } else { 30 * MS };
            let time =
                (self.now + self.rng.random_range(1..=most)).max(self.nodes[node].applied_at);
            self.nodes[node].applied_at = time;
            let result = (node == writer).then_some(write);
            self.at(time, Event::Apply(node, (row, id(writer)), share, result));
        }
    }

    /// Takes a call through its limits, as a shard does.
    fn admit(&mut self, index: usize) {
        let now = self.instant();
        let call = &mut self.calls[index];
        let node = call.node;
        let routing = &mut self.nodes[node].routing;
        let source = routing.table().trunk_by_name("pbx").unwrap().clone();
        let caller = Caller {
            trunk: Some(&source),
            user: Some("bob@example.com"),
            number: "1",
            ..Caller::default()
        };
        let result: Result<Vec<Permit>, Reject> = loop {
            let query =
                RouteQuery { ruri_user: "1", full: call.claims.full(), ..Default::default() };
            let plan =
                match call.plan.take().map_or_else(|| routing.route(now, &source, &query), Ok) {
                    Ok(plan) => plan,
                    Err(reject) => break Err(reject),
                };
            match routing.claim_call(now, &caller, &plan, &mut call.claims) {
                Claimed::Detour => {}
                Claimed::Waits(request) => {
                    call.plan = Some(plan);
                    let requester = Requester { shard: index, id: ResolveId(0) };
                    return self.within(MS, Event::Input(node, Input::Request(request, requester)));
                }
                Claimed::Decided => {
                    break routing.admit_call(now, &caller, false, &mut call.claims).and_then(
                        |a| {
                            Ok(vec![
                                a,
                                routing.admit_hop(
                                    now,
                                    &plan,
                                    &plan.targets[0],
                                    &mut call.claims,
                                )?,
                            ])
                        },
                    );
                }
            }
        };
        call.claims = Claims::default();
        match result {
            Ok(permits) => {
                call.permits = permits;
                call.fate = Fate::Admitted { at: self.now, ended: None };
                let end = self.now + call.hold_ms * MS;
                self.at(end, Event::HangUp(index));
            }
            Err(reject) => {
                call.fate = Fate::Refused { at: self.now, limit: reject.about.limit.unwrap() };
            }
        }
    }

    /// Each limit by its owner and key, with its calls and, for a rate, its window.
    fn limits(&self) -> Vec<(&'static str, &'static str, usize, Option<u64>)> {
        let mut all = Vec::new();
        for Limited { kind, limits } in &self.limited {
            let Capacity { calls, starts } = Capacity::of(limits);
            if limits.max_calls.is_some() {
                all.push((kind.owner(), "max-calls", usize::try_from(calls).unwrap(), None));
            }
            if let Some(cps) = limits.max_cps {
                let window = Duration::from_secs_f64(f64::from(starts) / cps).as_micros();
                let window = Some(u64::try_from(window).unwrap());
                all.push((kind.owner(), "max-cps", usize::try_from(starts).unwrap(), window));
            }
        }
        all
    }

    pub(super) fn assert_never_above(&self) {
        let span = |call: &Call| match call.fate {
            Fate::Waiting => panic!("seed {}: a call waits for ever", self.seed),
            Fate::Admitted { at, ended } => Some(at..ended.unwrap()),
            Fate::Refused { .. } => None,
        };
        let mut spans: Vec<_> = self.calls.iter().filter_map(span).collect();
        spans.sort_by_key(|span| span.start);
        for (owner, setting, max, window) in self.limits() {
            // The time at which the token bucket of a single node would be full again.
            let mut full_at = 0;
            for begun in spans.iter().map(|span| span.start) {
                let holds = if let Some(window) = window {
                    full_at = full_at.max(begun) + window / id(max);
                    full_at - begun <= window
                } else {
                    spans.iter().filter(|span| span.contains(&begun)).count() <= max
                };
                assert!(holds, "seed {}: {setting} of {owner} is exceeded at {begun}", self.seed);
            }
        }
    }

    /// A refusal is right if other calls fill its limit while it waits. A call counts from its
    /// arrival, and one that another limit refuses until then. A merge may carry it into the next
    /// window of a rate that has several slots.
    pub(super) fn assert_no_refusal_with_room(&self) {
        for (owner, setting, max, window) in self.limits() {
            let window = window.map(|window| if max > 1 { 2 * window } else { window });
            let is_by_limit = |limit: &LimitReached| limit.of == owner && limit.setting == setting;
            let last = |call: &Call| match &call.fate {
                Fate::Admitted { at, ended } => window.map(|window| at + window).or(*ended),
                Fate::Refused { at, limit } if limit.of != owner => Some(at + window.unwrap_or(0)),
                Fate::Refused { .. } | Fate::Waiting => None,
            };
            for (index, refused) in self.calls.iter().enumerate() {
                let Fate::Refused { at, limit } = &refused.fate else { continue };
                if !is_by_limit(limit) {
                    continue;
                }
                let overlaps = |call: &&Call| {
                    call.arrived <= *at && last(call).is_some_and(|last| last >= refused.arrived)
                };
                let count = self.calls.iter().filter(overlaps).count();
                let what = format!("seed {}: call {index}, {limit:?}", self.seed);
                assert!(count >= max, "{what} is refused beside {count} calls");
                assert_eq!(limit.share, None, "{what} after {} ms", self.wait_ms(index));
            }
        }
    }
}
