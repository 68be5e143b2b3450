//! Divides the limits of a fleet among its cells, so that their sum is the configured one.

use std::ops::Range;

use sbc_contract::fleet::{Cell, Fleet, Role};
use sbc_contract::routing::{CallLimits, CallsBy, RoutingConfig};

use crate::convert::Context;
use crate::raw;

/// With a smaller share, chance would fill one cell while the others have room.
const SHARE_MIN: u32 = 10;

/// The weights of the cells that share a limit.
#[derive(Clone, Copy)]
struct Weights {
    /// The sum of those before this node's cell.
    before: u32,
    own: u32,
    least: u32,
    total: u32,
}

impl Weights {
    fn of(fleet: &Fleet, shares: impl Fn(&Cell) -> bool) -> Weights {
        let cells = || fleet.cells.iter().filter(|cell| shares(cell));
        Weights {
            before: cells().take_while(|it| !fleet.is_in(&it.name)).map(|it| it.weight).sum(),
            own: cells().find(|it| fleet.is_in(&it.name)).map_or(0, |it| it.weight),
            least: cells().map(|it| it.weight).min().unwrap_or(1),
            total: cells().map(|it| it.weight).sum::<u32>().max(1),
        }
    }

    /// Rounded so that the shares of all cells add up to `whole`.
    fn share(self, whole: u32) -> u32 {
        let up_to = |weight: u32| u64::from(whole) * u64::from(weight) / u64::from(self.total);
        u32::try_from(up_to(self.before + self.own) - up_to(self.before)).unwrap_or(whole)
    }

    fn divide(self, limits: &mut CallLimits) {
        limits.max_calls = limits.max_calls.map(|calls| self.share(calls));
        limits.max_cps =
            limits.max_cps.map(|cps| cps * f64::from(self.own) / f64::from(self.total));
    }

    fn check(self, cx: &mut Context<'_>, span: Range<usize>, limits: CallLimits, cure: &str) {
        let needed = (SHARE_MIN * self.total).div_ceil(self.least);
        for (key, limit) in
            [("max-calls", limits.max_calls.map(f64::from)), ("max-cps", limits.max_cps)]
        {
            if self.least < self.total && limit.is_some_and(|it| it > 0.0 && it < f64::from(needed))
            {
                let message = format!(
                    "{key} leaves a cell less than {SHARE_MIN}: raise it to {needed}, or {cure}"
                );
                cx.mistake(span.clone(), message);
            }
        }
    }
}

pub(super) fn divide(
    cx: &mut Context<'_>,
    file: &raw::File,
    fleet: &Fleet,
    routing: &mut RoutingConfig,
) {
    let all = Weights::of(fleet, |_| true);
    let of_cell = |name: &str| Weights::of(fleet, |cell| *cell.name == *name);
    for (trunk, raw) in routing.trunks.iter_mut().zip(&file.trunk) {
        let (weights, cure) = match &trunk.cell {
            Some(cell) => (of_cell(cell), ""),
            None if trunk.users => {
                (Weights::of(fleet, |it| !it.tenants.is_empty()), "limit each tenant instead")
            }
            None => (all, "give the trunk a cell"),
        };
        weights.check(cx, raw.get_ref().name.span(), trunk.limits, cure);
        weights.divide(&mut trunk.limits);
        trunk.max_kbps = trunk.max_kbps.map(|kbps| weights.share(kbps));
    }
    for (group, raw) in routing.groups.iter_mut().zip(&file.group) {
        let cell_of =
            |name: &str| routing.trunks.iter().find(|it| *it.name == *name)?.cell.as_ref();
        let mut cells = group.members.iter().map(|member| cell_of(&member.trunk));
        let first = cells.next().flatten();
        let weights =
            first.filter(|_| cells.all(|cell| cell == first)).map_or(all, |it| of_cell(it));
        weights.check(cx, raw.span(), group.limits, "give all its trunks one cell");
        weights.divide(&mut group.limits);
    }
    // A user and a tenant have all their calls in one cell.
    for limit in
        routing.admission.callers.iter_mut().filter(|it| matches!(it.by, CallsBy::Prefix(_)))
    {
        let span = file.fleet.as_ref().map_or(0..0, toml::Spanned::span);
        all.check(
            cx,
            span,
            limit.limits,
            &format!("make the limit \"{}\" one for users or tenants", limit.name),
        );
        all.divide(&mut limit.limits);
    }
    if fleet.role == Role::Front {
        // The cells count, and record what they refuse.
        routing.trunks.iter_mut().for_each(|trunk| trunk.limits = CallLimits::default());
        routing.admission.node = CallLimits::default();
        routing.admission.callers.clear();
    }
}
