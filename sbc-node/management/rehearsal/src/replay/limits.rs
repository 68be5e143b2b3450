//! Applies `max-calls` and `max-cps` of trunks and groups to past calls, with their real times.
//!
//! The core cannot do this, because its calls take no time and try all their targets. A sample has
//! fewer calls than there were, so a limit that it reaches would have been reached.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::HashMap;
use sbc_contract::net::InterfaceId;
use sbc_contract::routing::{CallLimits, Permit, Routing, RoutingConfig, Table, TrunkConfig};

use super::calls::Call;
use super::outcome::{CallOutcome, End};
use super::sandbox::sentences;

pub(super) struct Limits {
    /// It has a trunk for each trunk or group with a limit, and nothing else.
    gates: Routing,
    /// The first group with a limit that a trunk is in.
    groups: HashMap<Arc<str>, Arc<str>>,
    /// The permits of the calls in progress, by their end.
    held: BTreeMap<u64, Vec<Permit>>,
    epoch: Instant,
    first_ms: Option<u64>,
}

impl Limits {
    pub(super) fn new(routing: &RoutingConfig) -> Result<Limits, String> {
        let trunks = routing.trunks.iter().map(|trunk| (&trunk.name, trunk.limits));
        let all = trunks.chain(routing.groups.iter().map(|group| (&group.name, group.limits)));
        let limited = all.filter(|(_, limits)| *limits != CallLimits::default());
        let trunks = limited
            .map(|(name, limits)| TrunkConfig { limits, ..TrunkConfig::new(name, InterfaceId(0)) });
        let config = RoutingConfig { trunks: trunks.collect(), ..RoutingConfig::default() };
        let epoch = Instant::now();
        let table = Table::build(config, None, epoch).map_err(|errors| sentences(&errors))?;
        let mut groups = HashMap::new();
        for group in
            routing.groups.iter().rev().filter(|group| group.limits != CallLimits::default())
        {
            groups.extend(
                group.members.iter().map(|member| (member.trunk.clone(), group.name.clone())),
            );
        }
        Ok(Limits {
            gates: Routing::new(Arc::new(table), 0),
            groups,
            held: BTreeMap::new(),
            epoch,
            first_ms: None,
        })
    }

    /// Refuses a call, or takes its first targets away, if they are full. Calls must come in the order
    /// of time.
    pub(super) fn apply(&mut self, call: &Call, outcome: &mut CallOutcome) {
        let (Some(past), End::Sent(legs)) = (call.past(), &mut outcome.end) else { return };
        while self.held.first_key_value().is_some_and(|(end_ms, _)| *end_ms <= call.at_ms) {
            self.held.pop_first();
        }
        let first_ms = *self.first_ms.get_or_insert(call.at_ms);
        let now = self.epoch + Duration::from_millis(call.at_ms.saturating_sub(first_ms));
        let admit = |name: &str| self.admit(now, name, outcome.is_emergency);
        let admitted = admit(&outcome.source).and_then(|source| {
            let mut first_refusal = None;
            for (at, leg) in legs.iter().enumerate() {
                let group = self.groups.get(&leg.trunk).map_or("", |group| group);
                match admit(&leg.trunk).and_then(|trunk| Ok([trunk, admit(group)?])) {
                    Ok([trunk, group]) => return Ok((at, [source, trunk, group])),
                    Err(why) => first_refusal.get_or_insert(why),
                };
            }
            Err(first_refusal.unwrap_or_default())
        });
        match admitted {
            Ok((at, permits)) => {
                legs.drain(..at);
                self.held.entry(past.ended_ms).or_default().extend(permits.into_iter().flatten());
            }
            Err(why) => outcome.end = End::refused(503, why),
        }
    }

    /// `None` for a trunk or group without limits.
    fn admit(
        &self,
        now: Instant,
        name: &str,
        is_emergency: bool,
    ) -> Result<Option<Permit>, String> {
        let Some(gate) = self.gates.table().trunk_by_name(name) else { return Ok(None) };
        self.gates.admit(now, gate, is_emergency).map(Some).map_err(|reject| {
            match &reject.about.limit {
                Some(limit) => format!("{} = {} of {name} is reached", limit.setting, limit.value),
                None => format!("a limit of {name} is reached"),
            }
        })
    }
}
