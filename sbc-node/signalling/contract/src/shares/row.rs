//! The arithmetic of one row: the room that a limit has, and the share that this node should hold.

use super::contract::{Holdings, Log, Reservation};
use crate::routing::{CallLimits, Capacity, LimitKey};

/// The keys of the rows of calls and of the rate. All releases must give them the same names.
pub(super) fn keys(log: &dyn Log, owner: &LimitKey) -> [u64; 2] {
    let names = match owner {
        LimitKey::Trunk(name) => [format!("calls {name}"), format!("rate {name}")],
        LimitKey::Group(name) => [format!("group calls {name}"), format!("group rate {name}")],
        LimitKey::Prefix(name) => [format!("prefix calls {name}"), format!("prefix rate {name}")],
        LimitKey::User(key) => {
            ["calls", "starts"].map(|what| format!("user {what} {} {}", key.limit, key.user))
        }
    };
    names.map(|name| log.key(&name))
}

/// One row at one moment. Its amounts are in the units of the log.
#[derive(Clone, Debug)]
pub(super) struct Row {
    key: u64,
    max: u32,
    /// The amount that one call takes; 0 if there is no limit.
    unit: u32,
    pub(super) own: u32,
    /// The shares that cannot be recalled: their nodes are down, or run an earlier release.
    pub(super) fixed: u32,
    /// The other shares, by node.
    pub(super) holders: Vec<(u64, u32)>,
}

/// The rows of calls and of the rate, and the time for which a call counts towards the rate.
pub(super) fn read(
    log: &dyn Log,
    keys: [u64; 2],
    limits: &CallLimits,
    is_user: bool,
    recallable: &[u64],
) -> ([Row; 2], u64) {
    let row = |key, max, unit| Row::new(key, max, unit, log.row(key), recallable);
    let calls = row(keys[0], limits.max_calls.unwrap_or(0), limits.max_calls.map_or(0, |_| 1));
    let Some(cps) = limits.max_cps else { return ([calls, row(keys[1], 0, 0)], 0) };
    let starts = Capacity::of(limits).starts;
    if starts == 0 {
        return ([calls, row(keys[1], 0, 1)], 0);
    }
    // The rate of a user is held in calls, all others in thousandths of calls per second.
    let max = if is_user { starts } else { thousandths(cps).max(1) };
    let unit = (max / starts).max(1);
    let mut rate = row(keys[1], max, unit);
    // Idle nodes of an earlier release hold fractions of a call, which would block a rate of one call
    // for good. A call then takes what they leave, for a longer time.
    rate.unit = unit.min(max.saturating_sub(rate.fixed)).max(1);
    let window = f64::from(starts) / cps * f64::from(unit) / f64::from(rate.unit);
    ([calls, rate], ns(window))
}

#[expect(clippy::cast_possible_truncation, reason = "saturates; thousandths of calls per second")]
#[expect(clippy::cast_sign_loss, reason = "saturates at zero")]
fn thousandths(cps: f64) -> u32 {
    (cps * 1_000.0) as u32
}

#[expect(clippy::cast_possible_truncation, reason = "saturates; a positive number of nanoseconds")]
#[expect(clippy::cast_sign_loss, reason = "saturates at zero")]
fn ns(seconds: f64) -> u64 {
    (seconds * 1e9) as u64
}

impl Row {
    fn new(key: u64, max: u32, unit: u32, holdings: Holdings, recallable: &[u64]) -> Row {
        let Holdings { total, own, others: mut holders } = holdings;
        holders.retain(|(node, _)| recallable.contains(node));
        let known =
            holders.iter().map(|(_, share)| u64::from(*share)).sum::<u64>() + u64::from(own);
        let fixed = u32::try_from(total.saturating_sub(known)).unwrap_or(u32::MAX);
        Row { key, max, unit, own, fixed, holders }
    }

    /// The amount for a number of calls.
    pub(super) fn amount(&self, calls: u32) -> u32 {
        calls.saturating_mul(self.unit)
    }

    /// The calls in an amount; any number if there is no limit.
    fn calls(&self, amount: u32) -> u32 {
        amount.checked_div(self.unit).unwrap_or(u32::MAX)
    }

    pub(super) fn is_limited(&self) -> bool {
        self.unit > 0
    }

    /// The calls that this node's share covers.
    pub(super) fn held(&self) -> u32 {
        self.calls(self.own)
    }

    /// The calls that the other nodes leave to this one.
    pub(super) fn available(&self) -> u32 {
        let others = self.holders.iter().fold(self.fixed, |sum, held| sum.saturating_add(held.1));
        self.calls(self.max.saturating_sub(others))
    }

    /// The calls that each node may have if the nodes cannot agree: an even part, and at least one.
    pub(super) fn even_part(&self, nodes: u32) -> u32 {
        let all = self.calls(self.max);
        (all / nodes.max(1)).max(1).min(all)
    }

    /// The calls that a busy node reserves beyond its `need`. They shrink as the limit comes near, and
    /// a small limit has none, so that it is not blocked by a node that dies.
    pub(super) fn spare(&self, need: u32, nodes: u32) -> u32 {
        let left = self.available().saturating_sub(need);
        if nodes <= 1 {
            return left;
        }
        let most = self.calls(self.max) / nodes.saturating_mul(2);
        (left / nodes).min(most)
    }

    /// The calls that this node should hold, if its share is too far from them. A share that is too
    /// large counts only with `may_shrink`.
    pub(super) fn correction(&self, need: u32, spare: u32, may_shrink: bool) -> Option<u32> {
        let least = need.saturating_add(spare.div_ceil(2));
        // Forced calls of other nodes, or a lowered limit, may have left less than the node holds.
        let most = need.saturating_add(spare.saturating_mul(2)).min(self.available().max(need));
        let is_small = self.own < self.amount(least);
        let is_large = may_shrink && self.own > self.amount(most);
        (is_small || is_large).then_some(need.saturating_add(spare))
    }

    /// The reservation of `calls`, of which `used` are in progress.
    pub(super) fn reservation(&self, calls: u32, used: u32) -> Reservation {
        let want = self.amount(calls.max(used));
        Reservation { row: self.key, max: self.max, want, least: self.amount(used) }
    }
}
