//! This node's shares of the limits of trunks, groups and called prefixes. The nodes agree on the
//! shares in the log. Together the shares never exceed a limit, so each node admits calls by its
//! own count.
//!
//! A share follows the use: it covers the current calls and a reserve for new ones, which shrinks
//! as the limit comes near. A node stops using a part before it gives it back. Without a quorum,
//! shares do not change.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use sbc_cluster::{Command, Committed, Handle, ProposeError, Tables};
use sbc_core::guard::Guard;
use sbc_core::routing::{CallLimits, NamedLimit, Share, Table, Trunk, Use};

use super::beat::Beat;
use super::cluster::lookup;

/// The interval at which use and shares are compared.
const TICK: Duration = Duration::from_millis(50);
/// The number of idle trunks that are looked at in one tick. Thousands of them would otherwise
/// propose shares at once whenever a node comes or goes, and calls would wait behind them.
const IDLE_PER_TICK: usize = 64;
/// The time that a share may take to be committed.
const WITHIN: Duration = Duration::from_secs(2);
/// The number of ticks over which the rate of new calls is averaged.
const RATE_TICKS: f64 = 20.0;

/// Counters for metrics.
#[derive(Debug, Default)]
pub struct ShareStats {
    /// Shares changed in the log.
    pub written: AtomicU64,
    pub failed: AtomicU64,
}

impl ShareStats {
    /// Counts an answered reservation; true if it was committed.
    pub(super) fn count(&self, result: Result<Committed, ProposeError>) -> bool {
        let committed = result.is_ok_and(|committed| committed.outcome.is_applied());
        let counter = if committed { &self.written } else { &self.failed };
        counter.fetch_add(1, Ordering::Relaxed);
        committed
    }
}

/// The number of nodes that share a limit: the live ones, at least 1.
pub(super) fn sharers(tables: &Tables) -> u32 {
    let live = tables.nodes().filter(|(_, node)| node.state.is_live()).count();
    u32::try_from(live).unwrap_or(1).max(1)
}

/// The task that adjusts the shares.
pub struct Shares {
    pub handle: Handle,
    /// The routing in force.
    pub routing: Arc<ArcSwapOption<Table>>,
    pub stats: Arc<ShareStats>,
    /// Gets the number of nodes that share the cluster's rates.
    pub guard: Option<Arc<Guard>>,
}

/// One limit of one trunk, group or set of prefixes.
struct Limit {
    /// The limit's key in the log, made by [`lookup`].
    key: u64,
    proposal: Arc<AtomicU8>,
    /// An upper bound on use until a proposal is committed, because a proposal that seemed lost may
    /// still be applied.
    cap: Option<u32>,
}

/// States of a proposal; `UNKNOWN` means not committed, as far as is known.
const UNDER_WAY: u8 = 1;
const COMMITTED: u8 = 2;
const UNKNOWN: u8 = 3;

/// The shares of a limit in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Row {
    own: u32,
    others: u32,
    nodes: u32,
}

/// The share that a node should have: its use and a part of what is free.
fn target(max: u32, used: u32, row: Row) -> u32 {
    if row.nodes <= 1 {
        return max.max(used);
    }
    let left = max.saturating_sub(row.others).saturating_sub(used);
    let most = (max / (2 * row.nodes)).max(1);
    let reserve = (left / row.nodes).max(1).min(most).min(left);
    used.saturating_add(reserve)
}

/// Whether to write a changed share: always if it is too small; if it is too large, only when it is
/// much too large, or when calls taken over from a dead node have pushed the sum past the limit.
fn differs(max: u32, target: u32, row: Row) -> bool {
    let past = row.own.saturating_add(row.others) > max;
    if past && target < row.own {
        return true;
    }
    let slack = (max / (8 * row.nodes.max(1))).max(1);
    target > row.own || target.saturating_add(slack) < row.own
}

impl Limit {
    fn new(name: &str, what: &str) -> Limit {
        Limit { key: lookup(&format!("{what} {name}")), proposal: Arc::default(), cap: None }
    }

    /// Adjusts the share if necessary; returns the share to use now.
    fn tick(&mut self, shares: &Shares, max: u32, used: u32) -> u32 {
        let handle = &shares.handle;
        let row = handle.read(|tables| {
            let own = tables.count_of(self.key, handle.id());
            let all = u32::try_from(tables.count(self.key)).unwrap_or(u32::MAX);
            Row { own, others: all.saturating_sub(own), nodes: sharers(tables) }
        });
        if row.own == 0 && self.cap.is_none() && !handle.lease_valid() {
            // No share yet, and no majority to agree on one: use an even part.
            return max / row.nodes;
        }
        match self.proposal.load(Ordering::Acquire) {
            UNDER_WAY => return row.own.min(self.cap.unwrap_or(u32::MAX)),
            COMMITTED => self.cap = None,
            _ => {}
        }
        let target = target(max, used, row);
        if differs(max, target, row) {
            let cap = self.cap.map_or(target, |cap| cap.min(target));
            self.cap = Some(cap);
            self.propose(shares, max, target, used);
        }
        row.own.min(self.cap.unwrap_or(u32::MAX))
    }

    fn propose(&self, shares: &Shares, max: u32, want: u32, least: u32) {
        let (proposal, stats) = (Arc::clone(&self.proposal), Arc::clone(&shares.stats));
        proposal.store(UNDER_WAY, Ordering::Release);
        let command = Command::reserve(self.key, max, want, least);
        shares.handle.submit(command, WITHIN, move |result| {
            let committed = stats.count(result);
            proposal.store(if committed { COMMITTED } else { UNKNOWN }, Ordering::Release);
        });
    }
}

/// The limits of one trunk, group or set of prefixes.
struct Limits {
    calls: Limit,
    rate: Limit,
    attempts: u64,
    /// The average rate in thousandths of calls per second.
    mcps: f64,
}

impl Limits {
    /// `of` is the prefix of the limits' names in the log.
    fn new(of: &str, name: &str, used: Use) -> Limits {
        Limits {
            calls: Limit::new(name, &format!("{of}calls")),
            rate: Limit::new(name, &format!("{of}rate")),
            attempts: used.attempts,
            mcps: 0.0,
        }
    }

    /// Whether no call has come lately and no proposal is open, so that the shares can wait.
    fn is_idle(&self, used: Use) -> bool {
        let is_settled = self.calls.cap.is_none() && self.rate.cap.is_none();
        is_settled && used.calls == 0 && used.attempts == self.attempts && self.mcps < 1.0
    }

    /// Adjusts the shares of both limits; returns the shares to use now.
    fn tick(&mut self, shares: &Shares, limits: CallLimits, used: Use) -> Share {
        let attempts = used.attempts.saturating_sub(self.attempts);
        self.attempts = used.attempts;
        self.mcps += (mcps(attempts) - self.mcps) / RATE_TICKS;
        let calls = limits.max_calls.map(|max| self.calls.tick(shares, max, used.calls));
        let rate = limits.max_cps.map(|max| {
            let max = whole(max * 1_000.0);
            self.rate.tick(shares, max, whole(self.mcps).min(max))
        });
        Share { calls: calls.unwrap_or(u32::MAX), mcps: rate.unwrap_or(u32::MAX) }
    }
}

impl Shares {
    /// Runs until it is aborted with the runtime.
    pub async fn run(self, beat: Beat) {
        let mut tick = beat.every(TICK);
        // `trunks` is rebuilt only for a new table: look-ups by name in each tick are too slow.
        let (mut trunks, mut listed) = (Vec::new(), None);
        let mut groups: HashMap<Arc<str>, Limits> = HashMap::new();
        let mut prefixes: HashMap<Arc<str>, Limits> = HashMap::new();
        // The place among the limited trunks from which idle ones are looked at.
        let mut turn = 0;
        loop {
            tick.tick().await;
            self.divide_rates();
            let Some(table) = self.routing.load_full() else { continue };
            if listed.as_ref().is_none_or(|listed| !Arc::ptr_eq(listed, &table)) {
                trunks = limited_trunks(&table, trunks);
                listed = Some(Arc::clone(&table));
            }
            let due = turn..turn + IDLE_PER_TICK;
            turn = if due.end < trunks.len() { due.end } else { 0 };
            for (place, (trunk, held)) in trunks.iter_mut().enumerate() {
                let used = trunk.used();
                if due.contains(&place) || !held.is_idle(used) {
                    trunk.set_share(held.tick(&self, trunk.config.limits, used));
                }
            }
            let of_groups: Vec<NamedLimit> = table.group_limits().collect();
            self.look(&mut groups, "group ", of_groups.iter());
            self.look(&mut prefixes, "prefix ", table.prefix_limits().map(AsRef::as_ref));
        }
    }

    /// Adjusts the shares of all limits of one kind, and forgets removed limits.
    fn look<'a>(
        &self,
        held: &mut HashMap<Arc<str>, Limits>,
        of: &str,
        limits: impl Iterator<Item = &'a NamedLimit> + Clone,
    ) {
        let names: HashSet<&Arc<str>> = limits.clone().map(|limit| &limit.name).collect();
        held.retain(|name, _| names.contains(name));
        for limit in limits {
            let (name, used) = (&limit.name, limit.used());
            let held = held.entry(Arc::clone(name));
            let held = held.or_insert_with(|| Limits::new(of, name, used));
            limit.set_share(held.tick(self, limit.limits, used));
        }
    }

    /// Gives the guard the number of nodes. Without a quorum the last known number stays, so the
    /// rates stay divided.
    fn divide_rates(&self) {
        if let Some(guard) = &self.guard {
            guard.set_nodes(self.handle.read(sharers));
        }
    }
}

/// The trunks of a table that have limits. Each keeps the state that its name has in `before`.
fn limited_trunks(table: &Table, before: Vec<(Arc<Trunk>, Limits)>) -> Vec<(Arc<Trunk>, Limits)> {
    let named = before.into_iter().map(|(trunk, held)| (Arc::clone(trunk.name()), held));
    let mut before: HashMap<Arc<str>, Limits> = named.collect();
    let limited = table.trunks().filter(|trunk| trunk.config.limits != CallLimits::default());
    limited
        .map(|trunk| {
            let held = before.remove(trunk.name());
            (Arc::clone(trunk), held.unwrap_or_else(|| Limits::new("", trunk.name(), trunk.used())))
        })
        .collect()
}

/// Converts the calls of one tick to thousandths of calls per second.
fn mcps(attempts: u64) -> f64 {
    let attempts = f64::from(u32::try_from(attempts).unwrap_or(u32::MAX));
    attempts * 1_000.0 / TICK.as_secs_f64()
}

#[expect(clippy::cast_possible_truncation, reason = "saturates; thousandths of calls per second")]
#[expect(clippy::cast_sign_loss, reason = "saturates at zero")]
fn whole(value: f64) -> u32 {
    value.min(f64::from(u32::MAX - 1)) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Three nodes settle their shares one after the other, as the log would.
    fn settle(max: u32, used: [u32; 3]) -> [u32; 3] {
        let mut own = [0u32; 3];
        for _ in 0..20 {
            for n in 0..3 {
                let others = own.iter().sum::<u32>() - own[n];
                let row = Row { own: own[n], others, nodes: 3 };
                let target = target(max, used[n], row);
                if differs(max, target, row) {
                    own[n] = target.min(max.saturating_sub(others)).max(used[n]);
                }
            }
        }
        assert!(own.iter().sum::<u32>() <= max.max(used.iter().sum()), "{own:?}");
        own
    }

    #[test]
    fn shares_settle_where_the_calls_are() {
        assert_eq!(settle(100, [0, 0, 0]), [16, 16, 16]);
        let busy = settle(100, [90, 0, 0]);
        assert!(busy[0] >= 92 && busy[1] >= 1 && busy[2] >= 1, "{busy:?}");
        // The busy node gets the whole limit, except one call for each idle node.
        let full = settle(100, [98, 0, 0]);
        assert!(full[0] >= 98, "{full:?}");
        assert_eq!(settle(100, [40, 40, 20]), [40, 40, 20]);
        // After a takeover the calls exceed the limit: all are counted, and no node gets a reserve.
        assert_eq!(settle(10, [9, 4, 0]), [9, 4, 0]);
        assert_eq!(settle(0, [0, 0, 0]), [0, 0, 0]);
    }

    #[test]
    fn a_node_alone_has_the_whole_limit() {
        assert_eq!(target(7, 0, Row { own: 0, others: 0, nodes: 1 }), 7);
    }
}
