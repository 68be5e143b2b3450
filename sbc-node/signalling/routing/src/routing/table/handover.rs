//! The limits that a cell keeps for a while after a trunk's `cell` has changed.
//!
//! A cell has no share in the limits of another cell's trunk. But the front changes last, and sends the trunk's calls
//! to the former cell until then. So the former cell keeps its share, and the node rebuilds its table once the
//! handover is over.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;

use super::{RoutingConfig, Table};
use crate::fleet::Role;
use crate::routing::admission::CallLimits;

/// Longer than the default deadline of a change, so that it also covers a change that goes back.
const HANDOVER_TIME: Duration = Duration::from_secs(600);

/// The trunks that are being handed over to other cells, each with the end of its handover.
#[derive(Debug, Default)]
pub(super) struct Handovers(HashMap<Arc<str>, Instant>);

impl Handovers {
    /// Finds the handovers that begin or go on when `config` replaces `previous`. Raises the limits of their trunks
    /// and groups in `config` to those of `previous`.
    pub(super) fn apply(config: &mut RoutingConfig, previous: &Table, now: Instant) -> Handovers {
        let mut ends = HashMap::new();
        let Some(Role::Cell(own_cell)) = config.fleet.as_ref().map(|fleet| &fleet.role) else {
            return Handovers(ends);
        };
        for trunk in config.trunks.iter_mut().filter(|it| it.cell.as_ref() != Some(own_cell)) {
            let Some(old) = previous.trunk_by_name(&trunk.name) else { continue };
            let end = if old.config.cell == trunk.cell {
                previous.handovers.0.get(&trunk.name).copied()
            } else {
                Some(now + HANDOVER_TIME)
            };
            let Some(end) = end.filter(|end| now < *end) else { continue };
            trunk.limits = wider(trunk.limits, old.config.limits);
            trunk.max_kbps = higher(trunk.max_kbps, old.config.max_kbps, u32::max);
            ends.insert(trunk.name.clone(), end);
        }
        for group in &mut config.groups {
            if group.members.iter().any(|member| ends.contains_key(&member.trunk))
                && let Some(id) = previous.group_names.get(&group.name)
                && let Some(old) = previous.groups.get(id.0)
            {
                group.limits = wider(group.limits, old.limits);
            }
        }
        Handovers(ends)
    }
}

impl Table {
    /// The time from which a table that is built from the same configuration drops the share of a trunk that has
    /// left this cell.
    pub fn handover_end(&self) -> Option<Instant> {
        self.handovers.0.values().min().copied()
    }
}

fn wider(one: CallLimits, other: CallLimits) -> CallLimits {
    CallLimits {
        max_calls: higher(one.max_calls, other.max_calls, u32::max),
        max_cps: higher(one.max_cps, other.max_cps, f64::max),
    }
}

/// The higher of two limits. `None` means no limit.
fn higher<T>(one: Option<T>, other: Option<T>, max: fn(T, T) -> T) -> Option<T> {
    Some(max(one?, other?))
}
