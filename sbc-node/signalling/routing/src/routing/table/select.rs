//! Finds the route of a request, and the group that it leads to.

use std::sync::Arc;
use std::time::Instant;

use rand::Rng;

use super::{Group, Named, Route, Table, Target};
use crate::affinity::Affinity;
use crate::grounds::Grounds;
use crate::net::Mode;
use crate::registrar::is_public_number;
use crate::routing::group::Seeker;
use crate::routing::{
    Fallback, Field, Number, NumberPattern, Numbers, Plan, RedirectWith, Redirecting, Reject,
    RejectCause, RouteQuery, RouteTarget, Strategy, Trunk, TrunkId, translate_number,
};
use crate::servers::Precedence;
use crate::sip::{bare_user, reason_phrase};

/// The place to which a route sends a request.
struct Lead<'a> {
    route: &'a Route,
    /// `None` for the request's own URI.
    group: Option<Named<'a>>,
    /// The row of the table of numbers that has chosen the group, and its fallback.
    row: Option<(NumberPattern, Option<Number>)>,
}

/// The decision of one route about a request, if no route before it had taken the request.
#[derive(Clone, Debug)]
pub enum RouteDecision<'a> {
    /// The route does not take the request.
    NoMatch,
    /// The route's conditions hold, but the table of numbers lacks the called number.
    UnlistedNumber,
    Refused(u16),
    /// The request is redirected or relayed to its own URI.
    OwnUri,
    Forwarded {
        /// The group or trunk.
        target: Arc<str>,
        trunks: Vec<&'a Arc<Trunk>>,
        /// The called number before `translate-out`.
        called: String,
    },
}

/// Whether a route without a target may redirect or relay a request to its own URI.
fn takes_own_uri(route: &Route, source: &Trunk, query: &RouteQuery<'_>) -> bool {
    if route.config.proxy.relay.is_none() {
        return query.redirecting != Redirecting::Never;
    }
    // A relay for the senders of an open trunk would be a relay for anybody.
    source.config.mode == Mode::Proxy && !source.is_open() && !query.is_local
}

impl Table {
    pub(in crate::routing) fn route(
        &self,
        now: Instant,
        source: &Trunk,
        query: &RouteQuery<'_>,
        rng: &mut impl Rng,
    ) -> Result<Plan, Reject> {
        if let Some(front) = &self.front {
            return self.route_to_cells(now, front, source, query);
        }
        let mut numbers = Numbers::of(query, &source.config);
        let emergency = query.emergency || self.dials_emergency(query, &numbers);
        numbers.apply_privacy(query, emergency);
        let Lead { route, group, row } = self
            .candidates(source, query, &numbers)
            .find_map(|route| self.try_route(route, source, query, &mut numbers))
            .unwrap_or_else(|| Err(Reject::new(404, "Not Found", RejectCause::NoRoute)))?;
        let redirect = query.redirecting.on_route(route.config.redirect);
        let Some(group) = group else {
            let mut plan = Plan::to_own_uri(numbers, redirect.unwrap_or_default(), emergency);
            plan.route = route.config.name.clone();
            plan.control = route.config.control.clone();
            plan.proxy = route.config.proxy;
            return Ok(plan);
        };
        let is_call = query.is_call();
        let mode = source.config.mode;
        let mut fallback = match row {
            // A fallback is a new call, which a proxy cannot make.
            Some((_, Some(number))) if is_call && mode == Mode::B2bua => {
                self.fallback(&group, number, &numbers)
            }
            Some(_) | None => None,
        };
        let is_signed = redirect.is_some_and(RedirectWith::signs);
        // Each copy of a stateless request must find the same target, so a limit refuses it and never diverts it.
        let passes_limits = emergency || route.config.proxy.stateless;
        let precedence = Precedence::of(is_call, emergency);
        let seeker = Seeker { query, mode, passes_limits, precedence, is_signed };
        let mut targets = if query.follows_invite && !route.config.proxy.stateless {
            self.all_hops(now, &group, seeker, &numbers, rng)
        } else {
            self.hops(now, &group, seeker, numbers, rng).into_order()
        };
        if matches!(mode, Mode::Proxy) {
            // The answer to a challenge must reach the server that has the nonce. On a stateless route, so must
            // a retransmission, the CANCEL and the ACK (RFC 3261 §16.11).
            for hop in &mut targets {
                hop.affinity.get_or_insert_with(|| Affinity::of(query.call_id));
            }
        }
        if targets.is_empty() {
            let reject = self.no_trunk(now, route, &group, seeker);
            // A fallback is a call of the number's trunk, so the caller cannot be sent there.
            let Some(fallback) = fallback.as_mut().filter(|_| redirect.is_none()) else {
                return Err(reject);
            };
            fallback.unusable = Some(reject);
        }
        let mut plan = Plan {
            redirect: None,
            proxy: route.config.proxy,
            route: route.config.name.clone(),
            skipped: self.skipped_trunks(now, &group, seeker, &targets),
            targets,
            fallback,
            emergency,
            names_event: !route.config.matches.events.is_empty(),
            control: route.config.control.clone(),
            has_former_cell: false,
            tenant: query.target_tenant(),
            gate: group.gate.clone(),
            group_limits: group.limits,
            joined_groups: Vec::new(),
            is_capped: self.is_capped(&group),
        };
        plan.redirect_to_targets(redirect);
        Ok(plan)
    }

    /// The refusal of a request, if the route that decides about it bars it. No target takes its turn. A route
    /// that refuses everybody all other calls bars only public numbers: it means that there is no such extension.
    pub fn barring(&self, source: &Trunk, query: &RouteQuery<'_>) -> Option<Reject> {
        let mut numbers = Numbers::of(query, &source.config);
        let mut routes = self.candidates(source, query, &numbers);
        let (route, decided) = routes
            .find_map(|route| Some((route, self.try_route(route, source, query, &mut numbers)?)))?;
        let reject = decided.err().filter(|reject| reject.cause == RejectCause::Blocked)?;
        let matches = &route.config.matches;
        let is_last_resort = matches!(route.target, Target::Reject(_))
            && reject.about.barred.is_none()
            && matches.ruri.is_none()
            && matches.to.is_none();
        (!is_last_resort || is_public_number(&numbers.ruri)).then_some(reject)
    }

    /// The user whose phones a call goes to first, if the routes alone decide so. No target takes its turn.
    pub fn called_user(&self, source: &Trunk, query: &RouteQuery<'_>) -> Option<String> {
        let mut numbers = Numbers::of(query, &source.config);
        let mut routes = self.candidates(source, query, &numbers);
        let lead = routes.find_map(|route| self.try_route(route, source, query, &mut numbers));
        let Lead { route, group, row } = lead?.ok()?;
        let group = group?;
        let mut trunks = group.members.iter().map(|(_, id)| self.trunk(*id));
        let is_phones = |trunk: Option<&Arc<Trunk>>| trunk.is_some_and(|it| it.config.users);
        let leads_there = match group.strategy {
            Strategy::Ordered => is_phones(trunks.next()?),
            _ => trunks.all(is_phones),
        };
        let has_other_target = route.config.control.is_some() || matches!(row, Some((_, Some(_))));
        (leads_there && !has_other_target).then_some(numbers.ruri)
    }

    /// The trunks to which the routes lead a request, and its called number there. No target takes its turn.
    pub(super) fn led_to(
        &self,
        source: &Trunk,
        query: &RouteQuery<'_>,
    ) -> Option<(Vec<TrunkId>, String)> {
        let mut numbers = Numbers::of(query, &source.config);
        let mut routes = self.candidates(source, query, &numbers);
        let lead = routes.find_map(|route| self.try_route(route, source, query, &mut numbers));
        let group = lead?.ok()?.group?;
        Some((group.members.iter().map(|(_, id)| *id).collect(), numbers.ruri))
    }

    /// The index and the decision of each route that a request tries, also of those after the one that takes it.
    /// `numbers` are [`Numbers::of`] the request. Neither the state of trunks counts, nor does a target take its turn.
    pub fn decisions<'a, 'q>(
        &'a self,
        source: &'q Trunk,
        query: &'q RouteQuery<'q>,
        numbers: &'q Numbers,
    ) -> impl Iterator<Item = (usize, RouteDecision<'a>)> + use<'a, 'q> {
        self.index.candidates(source, query, numbers).filter_map(move |at| {
            Some((at, self.decision(self.routes.get(at)?, source, query, numbers)))
        })
    }

    fn decision<'a>(
        &'a self,
        route: &'a Route,
        source: &Trunk,
        query: &RouteQuery<'_>,
        numbers: &Numbers,
    ) -> RouteDecision<'a> {
        if route.config.obstacle(source, query, numbers, &self.zone).is_some() {
            return RouteDecision::NoMatch;
        }
        let mut numbers = numbers.clone();
        match self.try_route(route, source, query, &mut numbers) {
            None if matches!(route.target, Target::Numbers) => RouteDecision::UnlistedNumber,
            None => RouteDecision::NoMatch,
            Some(Err(reject)) => RouteDecision::Refused(reject.status),
            Some(Ok(Lead { group: None, .. })) => RouteDecision::OwnUri,
            Some(Ok(Lead { group: Some(group), .. })) => RouteDecision::Forwarded {
                target: group.name.clone(),
                trunks: group.members.iter().filter_map(|(_, id)| self.trunk(*id)).collect(),
                called: numbers.ruri,
            },
        }
    }

    /// Whether a request is for the emergency services.
    pub fn is_emergency_call(&self, source: &Trunk, query: &RouteQuery<'_>) -> bool {
        query.emergency || self.dials_emergency(query, &Numbers::of(query, &source.config))
    }

    /// Whether a route with `redirect` takes calls of this trunk.
    pub fn may_redirect(&self, source: &Trunk) -> bool {
        self.redirecting.iter().filter_map(|at| self.routes.get(*at)).any(|route| {
            route.config.matches.takes_trunk(source) && route.config.matches.takes_realm(source)
        })
    }

    /// Whether any route of the proxy relays by the Request-URI.
    pub fn has_relay(&self) -> bool {
        self.routes.iter().any(|route| route.config.proxy.relay.is_some())
    }

    /// Whether any route answers with 302.
    pub fn has_redirects(&self) -> bool {
        !self.redirecting.is_empty()
    }

    /// Whether the called number is an emergency number, as dialled or after `translate-in`.
    pub(super) fn dials_emergency(&self, query: &RouteQuery<'_>, numbers: &Numbers) -> bool {
        self.is_emergency(query.ruri_user) || self.is_emergency(&numbers.ruri)
    }

    /// The routes that a request may match, in their order.
    pub(super) fn candidates<'a>(
        &'a self,
        source: &Trunk,
        query: &RouteQuery<'_>,
        numbers: &Numbers,
    ) -> impl Iterator<Item = &'a Route> + use<'a> {
        self.index.candidates(source, query, numbers).filter_map(|at| self.routes.get(at))
    }

    fn fallback(&self, group: &Group, number: Number, numbers: &Numbers) -> Option<Box<Fallback>> {
        let by = self.trunk(group.members.first()?.1)?.clone();
        Some(Box::new(Fallback { number, by, called: numbers.ruri.clone(), unusable: None }))
    }

    /// `None` if the route does not match. Otherwise its decision; its strip and prefix are applied
    /// to `numbers`.
    fn try_route<'a>(
        &'a self,
        route: &'a Route,
        source: &Trunk,
        query: &RouteQuery<'_>,
        numbers: &mut Numbers,
    ) -> Option<Result<Lead<'a>, Reject>> {
        if route.config.obstacle(source, query, numbers, &self.zone).is_some() {
            return None;
        }
        if route.config.matches.for_users && self.is_for_other_cell(query, &numbers.ruri) {
            return None;
        }
        let refusal = |status: u16, cause: RejectCause, note: Option<String>| {
            let mut about = Grounds::of_route(&route.config.name);
            about.notes.extend(note);
            if cause == RejectCause::Blocked {
                about.barred = route.config.barred();
            }
            Some(Err(Reject { about, ..Reject::new(status, reason_phrase(status), cause) }))
        };
        let mut row = None;
        let group = match (&route.target, &route.config.target) {
            (Target::Group(id), _) => Named::Group(self.groups.get(id.0)?),
            (Target::Reject(status), _) => return refusal(*status, RejectCause::Blocked, None),
            (Target::OwnUri, _) if !takes_own_uri(route, source, query) => return None,
            (Target::OwnUri, _) => {
                numbers.strip_and_prefix(route.config.strip, &route.config.prefix);
                return Some(Ok(Lead { route, group: None, row }));
            }
            // Rows change without a replay, so no row may divert an emergency call.
            (Target::Numbers, _) if self.dials_emergency(query, numbers) => return None,
            (Target::Numbers, _) => {
                let (pattern, assignment) = self.rows.numbers.lookup(&numbers.ruri)?;
                // The number is ours, so the next route must not send it back to a carrier.
                let Some(group) = self.group_named(&assignment.to) else {
                    let note =
                        format!("{pattern} belongs to {}, which cannot be called", assignment.to);
                    return refusal(500, RejectCause::NoTrunk, Some(note));
                };
                row = Some((pattern, assignment.fallback));
                group
            }
            (Target::Table(ids), RouteTarget::Table(table)) => {
                let at = table.lookup(&numbers.ruri)?;
                let entry = table.entries().get(at)?;
                let Some(id) = ids.get(at).copied().flatten() else {
                    let note = table.prefix_of(&numbers.ruri).map(|at| format!("prefix {at}"));
                    return refusal(403, RejectCause::Blocked, note);
                };
                numbers.strip_and_prefix(usize::from(entry.strip), &entry.prefix);
                Named::Group(self.groups.get(id.0)?)
            }
            (Target::Table(_), _) => return None,
            (Target::Rows(table), _) => {
                let (entry, group) = self.by_rows(table, query, numbers)?;
                let Some(group) = group else {
                    let note = format!("a row for {}", numbers.ruri);
                    return refusal(403, RejectCause::Blocked, Some(note));
                };
                numbers.strip_and_prefix(usize::from(entry.strip), &entry.prefix);
                group
            }
        };
        numbers.strip_and_prefix(route.config.strip, &route.config.prefix);
        Some(Ok(Lead { route, group: Some(group), row }))
    }

    /// Evaluates the routes as for a call. Adds to `steps` why each route before the matching one
    /// does not apply, and returns the trunks to which the matching one leads.
    pub(in crate::routing) fn retrace<'a>(
        &'a self,
        source: &Trunk,
        query: &RouteQuery<'_>,
        numbers: &mut Numbers,
        steps: &mut Vec<String>,
    ) -> Vec<(Strategy, u32, &'a Arc<Trunk>)> {
        for route in &self.routes {
            let name = &route.config.name;
            if let Some(key) = route.config.obstacle(source, query, numbers, &self.zone) {
                steps.push(format!("route {name}: {key} does not fit"));
                continue;
            }
            match self.try_route(route, source, query, numbers) {
                None if route.config.proxy.relay.is_some() => {
                    steps.push(format!("route {name}: this request cannot be relayed"));
                }
                None if matches!(route.target, Target::OwnUri) => {
                    steps.push(format!("route {name}: this call cannot be redirected"));
                }
                None if matches!(route.target, Target::Numbers) => {
                    steps.push(format!("route {name}: {} is not among the numbers", numbers.ruri));
                }
                None => {
                    steps.push(format!("route {name}: no prefix of {} is listed", numbers.ruri))
                }
                Some(Err(reject)) => {
                    steps.push(format!("route {name} refuses it with {}", reject.status));
                    return Vec::new();
                }
                Some(Ok(Lead { group: None, .. })) => {
                    steps.push(format!(
                        "route {name} leads to the call's own URI, with {}",
                        numbers.ruri
                    ));
                    return Vec::new();
                }
                Some(Ok(Lead { group: Some(group), row, .. })) => {
                    if let Some((pattern, _)) = row {
                        steps.push(format!("the number {pattern} belongs to {}", group.name));
                    }
                    steps.push(format!(
                        "route {name} leads to {}, with {}",
                        group.name, numbers.ruri
                    ));
                    let members = group.members.iter();
                    let trunks =
                        members.filter_map(|(w, id)| Some((group.strategy, *w, self.trunk(*id)?)));
                    return trunks.collect();
                }
            }
        }
        Vec::new()
    }

    /// Refuses a caller whose user part spells a blocked number: as it is, or as the rules of its
    /// trunk translate it.
    pub fn screen_caller(&self, source: &Trunk, user: &str) -> Result<(), Reject> {
        let blocked = &self.rows.blocked;
        let translated = |field: Field| {
            let mut number = bare_user(user, true).into_owned();
            translate_number(&source.config.translate_in, field, &mut number);
            blocked.find(&number)
        };
        let found = blocked.find(user).or_else(|| translated(Field::From));
        let Some(number) = found.or_else(|| translated(Field::Pai)) else { return Ok(()) };
        let about = Grounds::of_note(format!("number {number}"));
        Err(Reject { about, ..Reject::new(403, "Forbidden", RejectCause::BlockedCaller) })
    }
}
