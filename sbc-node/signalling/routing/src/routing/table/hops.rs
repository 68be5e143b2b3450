//! Selects and orders the hops of a group for a call.

use std::sync::Arc;
use std::time::Instant;

use rand::Rng;
use smallvec::SmallVec;

use super::{CHOSEN, Group, MAX_HOPS, Route, Table, Target};
use crate::affinity::Affinity;
use crate::grounds::{Grounds, Unusable};
use crate::net::Mode;
use crate::routing::destination::Destination;
use crate::routing::group::{Choice, Seeker, Strategy, order};
use crate::routing::{Hop, Numbers, Plan, RedirectWith, Reject, RejectCause, RouteQuery, Trunk};
use crate::servers::{Availability, Precedence};

/// The hops for one request.
#[derive(Default)]
pub(super) struct Hops {
    /// Those that any request may try, best first.
    usable: SmallVec<Hop, 1>,
    /// Those that are paused or down, and that only the [`Precedence`] of this request allows.
    last_resorts: Vec<(Availability, Hop)>,
}

impl Hops {
    /// All hops in the order in which they are tried.
    pub(super) fn into_order(self) -> SmallVec<Hop, 1> {
        let Hops { mut usable, mut last_resorts } = self;
        if last_resorts.is_empty() {
            return usable;
        }
        last_resorts.sort_by_key(|(availability, _)| *availability);
        let free = MAX_HOPS.saturating_sub(usable.len());
        usable.extend(last_resorts.into_iter().take(free).map(|(_, hop)| hop));
        usable
    }
}

impl Table {
    /// See [`Routing::route_via`](crate::routing::Routing::route_via).
    pub(in crate::routing) fn route_via(
        &self,
        now: Instant,
        source: &Trunk,
        query: &RouteQuery<'_>,
        destinations: &[Destination],
        rng: &mut impl Rng,
    ) -> Result<Plan, Reject> {
        let mut numbers = Numbers::of(query, &source.config);
        // Even with a chosen trunk, another tenant is reachable only if a route for its domain
        // allows it.
        let holds =
            |route: &&Route| route.config.obstacle(source, query, &numbers, &self.zone).is_none();
        let is_open = |route: &Route| !matches!(route.target, Target::Reject(_));
        if query.leaves_tenant
            && !self.candidates(source, query, &numbers).find(holds).is_some_and(is_open)
        {
            return Err(Reject::new(404, "Not Found", RejectCause::NoRoute));
        }
        let emergency = query.emergency || self.is_emergency(&numbers.ruri);
        numbers.apply_privacy(query, emergency);
        let mut plan = Plan { emergency, tenant: query.target_tenant(), ..Plan::default() };
        let redirect = query.redirecting.on_route(None);
        let mut unknown = String::new();
        // The position for the next target that rings together with those before it.
        let mut beside = 0;
        // They follow the usable hops of all destinations.
        let mut last_resorts = Vec::new();
        let precedence = Precedence::of(query.is_call(), emergency);
        for destination in destinations {
            let mut numbers = numbers.clone();
            numbers.choose(destination);
            let Some(group) = self.group_named(&destination.to) else {
                unknown = format!("there is no group or trunk {}", destination.to);
                continue;
            };
            if plan.targets.is_empty() {
                plan.gate = group.gate.clone();
                plan.group_limits = group.limits;
            }
            plan.is_capped |= self.is_capped(&group);
            let chosen = Some(Arc::new(destination.clone()));
            let free = MAX_HOPS.saturating_sub(plan.targets.len());
            let is_signed = redirect.is_some_and(RedirectWith::signs);
            let mode = source.config.mode;
            let seeker = Seeker { query, mode, passes_limits: emergency, precedence, is_signed };
            let found = self.hops(now, &group, seeker, numbers, rng);
            plan.skipped.extend(self.skipped_trunks(now, &group, seeker, &found.usable));
            plan.skipped.truncate(MAX_HOPS);
            for (availability, hop) in found.last_resorts {
                last_resorts.push((availability, Hop { chosen: chosen.clone(), ..hop }));
            }
            let hops = found.usable.into_iter().take(free);
            let mut hops = hops.map(|hop| Hop { chosen: chosen.clone(), ..hop });
            let Some(first) = hops.next() else { continue };
            let together = destination.together && !plan.targets.is_empty();
            if !together {
                beside = plan.targets.len();
            }
            // Only the best hop rings with others. The rest is tried once all of them have failed.
            plan.targets.insert(beside, Hop { together, ..first });
            beside += 1;
            plan.targets.extend(hops);
        }
        plan.targets =
            Hops { usable: std::mem::take(&mut plan.targets), last_resorts }.into_order();
        if plan.targets.is_empty() {
            let about = Grounds::of_note(unknown);
            let reject = Reject::new(500, "Server Internal Error", RejectCause::NoTrunk);
            return Err(Reject { about, ..reject });
        }
        plan.route = CHOSEN.into();
        plan.redirect_to_targets(redirect);
        Ok(plan)
    }

    /// See [`Routing::route_on`](crate::routing::Routing::route_on).
    pub(in crate::routing) fn route_on(
        &self,
        now: Instant,
        source: &Trunk,
        query: &RouteQuery<'_>,
        current: &Arc<Trunk>,
        tried: &[&str],
        rng: &mut impl Rng,
    ) -> Plan {
        let mut plan = self.route(now, source, query, rng).unwrap_or_else(|_| Plan {
            emergency: query.emergency,
            tenant: query.tenant.map(Into::into),
            ..Plan::default()
        });
        let same = |hop: &Hop| hop.trunk.config.name == current.config.name;
        let first = plan.targets.iter().position(same).map(|at| plan.targets.remove(at));
        plan.targets.retain(|hop| !same(hop) && !tried.contains(&&*hop.trunk.config.name));
        // If no route leads to the trunk any more, it gets the numbers untranslated.
        let first = first.unwrap_or_else(|| {
            let mut numbers = Numbers::of(query, &source.config);
            numbers.apply_privacy(query, plan.emergency);
            let trunk = current.clone();
            Hop {
                trunk,
                peer: 0,
                numbers,
                plain: None,
                chosen: None,
                together: false,
                affinity: None,
                ims: None,
                callee: None,
            }
        });
        plan.targets.insert(0, first);
        plan
    }

    /// The answer if a group has no usable hop: 503 if a limit is reached, otherwise 500. A group
    /// whose trunks are down affects only some destinations, but a 503 would stop the caller from
    /// sending calls to all others as well (RFC 3261 §21.5.4).
    pub(super) fn no_trunk(
        &self,
        now: Instant,
        route: &Route,
        group: &Group,
        seeker: Seeker<'_>,
    ) -> Reject {
        let full = seeker.query.full;
        let now_ns = self.ns(now);
        let mut about = Grounds::of_route(&route.config.name);
        let group_denial = group.gate.obstacle(&group.limits, full, now_ns);
        let is_group_full = group_denial.is_some();
        if let Some(denial) = group_denial {
            about.notes.push("the limit of its group is reached".to_owned());
            about.limit = group.limits.describe(denial, format!("group {}", group.name));
        }
        for trunk in group.members.iter().filter_map(|member| self.trunk(member.1)) {
            let owner = format!("trunk {}", trunk.config.name);
            if trunk.config.mode != seeker.mode {
                about.notes.push(format!("{owner} is on an interface of another mode"));
                continue;
            }
            let Some(state) = self.unusable_state(now, trunk, seeker) else {
                // The note about the group stands for its trunks.
                if is_group_full {
                    about.unusable_trunks.push((Arc::clone(trunk.name()), Unusable::Full));
                }
                continue;
            };
            if state == Unusable::Full && about.limit.is_none() {
                let limits = &trunk.config.limits;
                let denial = trunk.state.gate.obstacle(limits, full, now_ns);
                about.limit = denial.and_then(|denial| limits.describe(denial, owner.clone()));
            }
            about.notes.push(format!("{owner} is {}", state.as_str()));
            about.unusable_trunks.push((Arc::clone(trunk.name()), state));
        }
        let (status, reason) = match about.limit {
            Some(_) => (503, "Service Unavailable"),
            None => (500, "Server Internal Error"),
        };
        Reject { about, ..Reject::new(status, reason, RejectCause::NoTrunk) }
    }

    /// The members of a group that have no hop in `hops` because they are disabled, full or down. The CDR
    /// names them, so that an operator can see why a call has left by another trunk.
    pub(super) fn skipped_trunks(
        &self,
        now: Instant,
        group: &Group,
        seeker: Seeker<'_>,
        hops: &[Hop],
    ) -> Vec<(Arc<str>, Unusable)> {
        let missing =
            group.members.iter().filter(|(_, id)| hops.iter().all(|it| it.trunk.id != *id));
        missing
            .filter_map(|(_, id)| self.trunk(*id))
            .filter(|trunk| trunk.config.mode == seeker.mode)
            .filter_map(|trunk| {
                Some((trunk.name().clone(), self.unusable_state(now, trunk, seeker)?))
            })
            .take(MAX_HOPS)
            .collect()
    }

    /// The reason why a trunk cannot take a request now, if there is one.
    fn unusable_state(&self, now: Instant, trunk: &Trunk, seeker: Seeker<'_>) -> Option<Unusable> {
        if !trunk.is_enabled() {
            return Some(Unusable::Disabled);
        }
        let denial =
            trunk.state.gate.obstacle(&trunk.config.limits, seeker.query.full, self.ns(now));
        if denial.is_some() && !seeker.passes_limits {
            return Some(Unusable::Full);
        }
        self.peers(now, trunk, seeker.precedence).is_empty().then_some(Unusable::Down)
    }

    /// The hops of a group that can take the request.
    pub(super) fn hops(
        &self,
        now: Instant,
        group: &Group,
        seeker: Seeker<'_>,
        mut numbers: Numbers,
        rng: &mut impl Rng,
    ) -> Hops {
        let now_ns = self.ns(now);
        let Seeker { query, passes_limits, precedence, is_signed, .. } = seeker;
        if !passes_limits && group.gate.obstacle(&group.limits, query.full, now_ns).is_some() {
            return Hops::default();
        }
        let ordered = if group.lists.is_empty() {
            let choice = Choice { seeker, numbers: &numbers, turn: &group.turn };
            self.usable(now, group, &choice, &[], rng)
        } else {
            self.draw(now, &group.lists, seeker, &numbers, rng)
        };
        let mut hops: SmallVec<Hop, 1> = SmallVec::new();
        // Peers that did not answer lately are tried once all others have failed.
        let mut silent: SmallVec<Hop, 1> = SmallVec::new();
        let mut last_resorts = Vec::new();
        let mut left = ordered.len();
        for trunk in ordered {
            left -= 1;
            let mut usable = self.peers(now, trunk, precedence);
            if precedence != Precedence::OrdinaryCall {
                // A last resort must not take the place of a usable peer.
                usable.sort_by_key(|(availability, _)| *availability >= Availability::Closed);
            }
            usable.truncate(MAX_HOPS.saturating_sub(hops.len() + silent.len()));
            if usable.is_empty() {
                continue;
            }
            let key = match (self.strategy_for(group, trunk), seeker.mode) {
                // A PBX may present one number for all its calls, which must still share the servers.
                (Strategy::Caller, Mode::B2bua) => None,
                (strategy, _) => strategy.key(query, &numbers),
            };
            let affinity = key.map(|key| Affinity::of(&key));
            // The last trunk and the last peer take the numbers without a copy: usually there is
            // just one.
            let mut own = match left {
                0 => std::mem::take(&mut numbers),
                _ => numbers.clone(),
            };
            if !trunk.config.users {
                own.show_caller_id();
            }
            let keeps_plain = is_signed || trunk.config.keeps_plain_numbers();
            let mut plain = keeps_plain.then(|| Box::new(own.clone()));
            own.translate(&trunk.config.translate_out);
            if let Some(account) = trunk.account(&own.from) {
                let leads_there = |peer| self.addresses.has((trunk.id, peer), &account.server);
                usable.sort_by_key(|(_, peer)| !leads_there(*peer));
            }
            let mut peers = usable.into_iter().peekable();
            while let Some((availability, peer)) = peers.next() {
                let (numbers, plain) = match peers.peek() {
                    Some(_) => (own.clone(), plain.clone()),
                    None => (std::mem::take(&mut own), plain.take()),
                };
                let chosen = None;
                let together = false;
                let trunk = trunk.clone();
                let hop = Hop {
                    trunk,
                    peer,
                    numbers,
                    plain,
                    chosen,
                    together,
                    affinity,
                    ims: None,
                    callee: None,
                };
                match availability {
                    Availability::Open => hops.push(hop),
                    Availability::Silent => silent.push(hop),
                    Availability::Closed | Availability::Down => {
                        last_resorts.push((availability, hop))
                    }
                }
            }
        }
        hops.extend(silent);
        Hops { usable: hops, last_resorts }
    }

    /// [`Table::hops`], followed by the peers that it passes over: those that are disabled, down or beyond
    /// `max-trunks`.
    pub(super) fn all_hops(
        &self,
        now: Instant,
        group: &Group,
        seeker: Seeker<'_>,
        numbers: &Numbers,
        rng: &mut impl Rng,
    ) -> SmallVec<Hop, 1> {
        let mut hops = self.hops(now, group, seeker, numbers.clone(), rng).into_order();
        let trunks = group.members.iter().filter_map(|(_, id)| self.trunk(*id));
        for trunk in trunks.filter(|trunk| trunk.config.mode == seeker.mode) {
            for peer in 0..trunk.config.peers.len() {
                if hops.len() >= MAX_HOPS {
                    return hops;
                }
                if hops.iter().any(|hop| hop.trunk.id == trunk.id && hop.peer == peer) {
                    continue;
                }
                let mut numbers = numbers.clone();
                numbers.translate(&trunk.config.translate_out);
                hops.push(Hop {
                    trunk: trunk.clone(),
                    peer,
                    numbers,
                    plain: None,
                    chosen: None,
                    together: false,
                    affinity: None,
                    ims: None,
                    callee: None,
                });
            }
        }
        hops
    }

    /// The trunks of a group that can take the call and are not `taken`, in their order for it.
    pub(super) fn usable(
        &self,
        now: Instant,
        group: &Group,
        choice: &Choice<'_>,
        taken: &[&Arc<Trunk>],
        rng: &mut impl Rng,
    ) -> SmallVec<&Arc<Trunk>, 4> {
        let now_ns = self.ns(now);
        let Seeker { query, mode, passes_limits, precedence, .. } = choice.seeker;
        let usable: SmallVec<(u32, &Arc<Trunk>), 4> = group
            .members
            .iter()
            .filter(|(_, id)| taken.iter().all(|trunk| trunk.id != *id))
            .filter_map(|&(weight, id)| Some((weight, self.trunk(id)?)))
            .filter(|(_, t)| t.config.mode == mode)
            .filter(|(_, t)| t.is_enabled() || t.is_last_resort(precedence))
            .filter(|(_, t)| {
                passes_limits
                    || t.state.gate.obstacle(&t.config.limits, query.full, now_ns).is_none()
            })
            .collect();
        // An emergency call goes out whatever it costs.
        let strategy = match group.strategy {
            Strategy::Price if passes_limits => Strategy::Ordered,
            strategy => strategy,
        };
        let mut ordered = order(strategy, usable, choice, rng);
        if let Some(max) = group.max_trunks {
            // A trunk that is down or silent must not take the place of one that answers.
            let best = |trunk: &Trunk| {
                self.peers(now, trunk, precedence)
                    .iter()
                    .map(|(availability, _)| *availability)
                    .min()
            };
            ordered.retain(|trunk| best(trunk).is_some());
            ordered.sort_by_key(|trunk| best(trunk));
            ordered.truncate(max.get());
        }
        ordered
    }

    /// The peers of a trunk that a request may try, by their indexes. For an ordinary call they are not down,
    /// and have a server that has not asked for a pause (503 with Retry-After).
    pub(in crate::routing) fn peers(
        &self,
        now: Instant,
        trunk: &Trunk,
        precedence: Precedence,
    ) -> SmallVec<(Availability, usize), 2> {
        let peers = trunk.health.iter().enumerate().map(|(peer, health)| {
            if !health.is_usable() || trunk.is_last_resort(precedence) {
                return (Availability::Down, peer);
            }
            (self.addresses.availability(now, &self.servers, (trunk.id, peer)), peer)
        });
        peers.filter(|(availability, _)| precedence.may_try(*availability)).collect()
    }
}
