//! The calls that a change gives to another cell of a fleet. The shares of this cell say nothing about them.

use hashbrown::HashMap;
use sbc_config::Config;
use sbc_contract::fleet::{Fleet, Role};
use sbc_contract::routing::{CallLimits, TrunkConfig};

use super::calls::{Call, trunks};
use super::outcome::{CallOutcome, End};

pub(super) const GAP: &str = "some calls may move to another cell, so its limits were not played";

/// The fleet of a cell, before and after a change.
pub(super) struct Moves<'a> {
    fleets: [&'a Fleet; 2],
    trunks: [HashMap<&'a str, &'a TrunkConfig>; 2],
    has_other_weights: bool,
}

impl<'a> Moves<'a> {
    /// `None` unless this is a cell, and the change gives something another place.
    pub(super) fn of(old: &'a Config, new: &'a Config) -> Option<Moves<'a>> {
        let fleets = [old.routing.fleet.as_deref()?, new.routing.fleet.as_deref()?];
        let [before, after] =
            fleets.map(|fleet| fleet.cells.iter().map(|cell| (&cell.name, cell.weight)));
        let moves = Moves {
            fleets,
            trunks: [trunks(old), trunks(new)],
            has_other_weights: before.ne(after),
        };
        let has_moved = |trunk: &TrunkConfig| moves.moves_trunk(&trunk.name) == Some(true);
        let is_other =
            fleets[0].cells != fleets[1].cells || new.routing.trunks.iter().any(has_moved);
        (is_other && fleets[1].role != Role::Front).then_some(moves)
    }

    /// `None` for a trunk that has no cell in either configuration.
    fn moves_trunk(&self, name: &str) -> Option<bool> {
        let [before, after] = self.trunks.each_ref().map(|all| all.get(name)?.cell.as_ref());
        before.or(after).map(|_| before != after)
    }

    /// Follows the order in which the front chooses a cell.
    pub(super) fn may_move(&self, call: &Call, outcome: &CallOutcome) -> bool {
        if let Some(tenant) = tenant_of(call) {
            return self.fleets[0].cell_of_tenant(tenant) != self.fleets[1].cell_of_tenant(tenant);
        }
        let End::Sent(legs) = &outcome.end else { return false };
        let mut names = [&outcome.source].into_iter().chain(legs.iter().map(|leg| &leg.trunk));
        names.find_map(|name| self.moves_trunk(name)).unwrap_or(self.has_other_weights)
    }
}

/// The domain of the user who calls, or else of the one who is called.
fn tenant_of(call: &Call) -> Option<&str> {
    match &call.caller.user {
        Some(user) => Some(user.domain()),
        None => call.past()?.called_user.rsplit_once('@').map(|(_, domain)| domain),
    }
}

/// Refuses a call whose source, or each of whose targets, has all of its limits in another cell than the call's.
pub(super) fn judge_shares(config: &Config, call: &Call, outcome: &mut CallOutcome) {
    let (Some(fleet), End::Sent(legs)) = (&config.routing.fleet, &outcome.end) else { return };
    let trunk = |name: &str| config.routing.trunks.iter().find(|trunk| *trunk.name == *name);
    let of_tenant = tenant_of(call).and_then(|tenant| fleet.cell_of_tenant(tenant));
    let Some(home) = of_tenant.or_else(|| trunk(&outcome.source)?.cell.as_ref()) else { return };
    let has_no_share = |name: &str| {
        trunk(name).is_some_and(|it| {
            it.limits != CallLimits::default() && it.cell.as_ref().is_some_and(|cell| cell != home)
        })
    };
    let is_refused =
        has_no_share(&outcome.source) || legs.iter().all(|leg| has_no_share(&leg.trunk));
    if is_refused && !outcome.is_emergency {
        outcome.end =
            End::refused(503, format!("cell {home} has no share in the limits of its trunks"));
    }
}
