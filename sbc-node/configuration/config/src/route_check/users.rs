//! Finds users, aliases, ring groups, queues and park slots that calls do not reach.
//!
//! Some caller must reach each name. An extension must also be reached by every inside trunk that reaches
//! the extensions of other users.

use std::cell::Cell;

use sbc_contract::RegistrarConfig;
use sbc_contract::net::Mode;
use sbc_contract::registrar::{Users, is_public_number};
use sbc_contract::routing::{Field, RouteConfig, RouteDecision, RouteTarget, Trunk};

use super::callers::{CARRIERS_MAX, Caller, Identity};
use super::findings::{Cause, Findings};
use super::prober::{Call, Prober, Trace, as_sent, target_names, targets_with};
use super::shapes::{Shape, numbers_in};

const STEPS_MAX: usize = 24_000_000;
/// The most inside trunks that must reach every extension.
const INSIDE_MAX: usize = 16;
/// The number of users that show whether a trunk dials extensions.
const SAMPLE_MAX: usize = 32;

/// A name at which a user, a group, a queue or a slot is called.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Name<'u> {
    /// The domain of the owner's first address.
    home: &'u str,
    /// The key of the user.
    owner: &'u str,
    name: &'u str,
    /// Sorts a name that has several domains so that the home comes first.
    is_away: bool,
    domain: &'u str,
    is_alias: bool,
}

impl<'u> Name<'u> {
    fn new(users: &'u Users, owner: &'u str, address: &'u str, is_alias: bool) -> Option<Name<'u>> {
        let (name, domain) = address.rsplit_once('@')?;
        let (_, home) = users.get(owner)?.aors.first()?.rsplit_once('@')?;
        Some(Name { home, owner, name, is_away: domain != home, domain, is_alias })
    }

    fn is_extension(&self) -> bool {
        self.name.bytes().all(|byte| byte.is_ascii_digit()) && !is_public_number(self.name)
    }

    fn address(&self) -> String {
        format!("{}@{}", self.name, self.domain)
    }
}

fn names_of(users: &Users) -> impl Iterator<Item = Name<'_>> {
    let own = users.iter().flat_map(move |(owner, user)| {
        user.aors.iter().filter_map(move |aor| Name::new(users, owner, aor, false))
    });
    let aliases = users.aliases();
    own.chain(
        aliases.filter_map(move |(it, aor)| Name::new(users, users.owner_key(aor)?, it, true)),
    )
}

pub(super) fn check(prober: &Prober<'_>, users: &Users, findings: &mut Findings) {
    check_names(prober, users, |_| true, findings);
}

/// Checks the names of `users` that the configuration does not have yet.
pub(super) fn check_new(prober: &Prober<'_>, users: &Users, findings: &mut Findings) {
    let Some(registrar) = &prober.config.registrar else { return };
    let is_new = |name: &Name<'_>| {
        let address = name.address();
        !registrar.users.has(&address)
            && (registrar.users.resolve(&address) == address
                || registrar.users.block(&address).is_some())
    };
    check_names(prober, users, is_new, findings);
}

fn check_names(
    prober: &Prober<'_>,
    users: &Users,
    is_reported: impl Fn(&Name<'_>) -> bool,
    findings: &mut Findings,
) {
    // The script may choose the phones for any number.
    let Some(registrar) = prober.config.registrar.as_ref().filter(|_| !prober.is_scripted) else {
        return;
    };
    prober.allow(STEPS_MAX);
    let mut names: Vec<Name<'_>> = names_of(users).collect();
    names.sort_unstable();
    names.dedup_by_key(|name| (name.owner, name.name));
    let probe = NameProbe::new(prober, registrar, users);
    for of_owner in names.chunk_by(|one, other| one.owner == other.owner) {
        if prober.must_stop() {
            return;
        }
        if !probe.is_served_here(&of_owner[0]) {
            continue;
        }
        let misses: Vec<_> = of_owner.iter().map(|name| probe.miss_by_all(name)).collect();
        let is_owner_reached = misses.iter().any(Option::is_none);
        for (name, miss) in of_owner.iter().zip(misses) {
            // A login name need not be dialable if the user is called by an alias.
            let must_be_reached = name.is_alias || name.name.starts_with('+') || !is_owner_reached;
            let miss = miss.filter(|_| must_be_reached).or_else(|| probe.miss_from_inside(name));
            let miss = miss.or_else(|| probe.miss_from_carriers(name));
            if !is_reported(name) {
                continue;
            }
            if let Some(carrier) = probe.carrier_that_needs_plus(name) {
                probe.report_missing_plus(name, carrier, findings);
            } else if let Some(miss) = miss {
                probe.report(name, &miss, findings);
            }
        }
    }
}

/// A call that does not reach a name.
struct Miss<'a> {
    caller: Caller<'a>,
    trace: Trace<'a>,
}

struct NameProbe<'p, 'a> {
    prober: &'p Prober<'a>,
    registrar: &'a RegistrarConfig,
    users: &'p Users,
    /// All that may call a user.
    callers: Vec<Caller<'a>>,
    /// The index of the caller that has reached the last name. It is tried first for the next.
    last_caller: Cell<usize>,
    /// The inside trunks that reach extensions.
    inside: Vec<Caller<'a>>,
    /// For each route to the phones that changes the number: a beginning that it strips, and the text that it prepends.
    rewrites: Vec<(String, &'a str)>,
    /// A name that begins with one of these texts may be the result of a rewrite that cannot be reversed.
    opaque_prefixes: Vec<&'a str>,
}

impl<'p, 'a> NameProbe<'p, 'a> {
    fn new(prober: &'p Prober<'a>, registrar: &'a RegistrarConfig, users: &'p Users) -> Self {
        let phones = targets_with(prober, |trunk| trunk.config.users);
        let may_ring_phones = |(_, route): &(usize, &RouteConfig)| {
            route.control.is_some()
                || matches!(route.target, RouteTarget::Numbers)
                || target_names(route).iter().any(|name| phones.contains(&**name))
        };
        let routes: Vec<_> = prober.routes().filter(may_ring_phones).collect();
        let mut probe = NameProbe {
            prober,
            registrar,
            users,
            callers: callers(prober, registrar, &routes),
            last_caller: Cell::new(0),
            inside: Vec::new(),
            rewrites: rewrites(&routes),
            opaque_prefixes: opaque_prefixes(prober, &routes),
        };
        probe.inside = probe.inside_callers();
        probe
    }

    fn inside_callers(&self) -> Vec<Caller<'a>> {
        let users = &self.registrar.users;
        let is_of_user = |name: &Name<'_>| name.is_extension() && !users.is_service(name.owner);
        let mut sample: Vec<Name<'_>> = names_of(users).filter(is_of_user).collect();
        if sample.len() > SAMPLE_MAX {
            sample.select_nth_unstable(SAMPLE_MAX);
            sample.truncate(SAMPLE_MAX);
        }
        let inside = self.callers.iter().filter(|caller| {
            caller.identity == Identity::default()
                && !caller.trunk.config.is_bot()
                && !self.prober.callers.is_external(caller.trunk)
        });
        let dials_extensions = |caller: &&Caller<'a>| {
            sample.iter().any(|name| self.miss(caller, name, users).is_none())
        };
        inside.take(INSIDE_MAX).filter(dials_extensions).cloned().collect()
    }

    /// A core registrar routes to its own users, and so does another cell of a fleet.
    fn is_served_here(&self, name: &Name<'_>) -> bool {
        let policy = &self.registrar.policy;
        !policy.of_other_cells.contains(name.home) && policy.upstream_of(name.home).is_none()
    }

    fn is_slot(&self, name: &Name<'_>) -> bool {
        self.registrar.queues.has_slots() && self.registrar.queues.is_slot(&name.address())
    }

    /// The most telling call that misses a name; `None` if any caller reaches it.
    fn miss_by_all(&self, name: &Name<'_>) -> Option<Miss<'a>> {
        let is_network = |trunk: &Trunk| trunk.config.leads_to_network();
        let is_did =
            is_public_number(name.name) && self.callers.iter().any(|it| is_network(it.trunk));
        // Only phones fetch parked calls, and a DID must be reached from another network.
        let is_slot = self.is_slot(name);
        let counts =
            |trunk: &Trunk| if is_slot { trunk.config.users } else { !is_did || is_network(trunk) };
        let mut misses = Vec::new();
        let first = self.last_caller.get();
        for index in (first..self.callers.len()).chain(0..first) {
            let caller = &self.callers[index];
            if !counts(caller.trunk) {
                continue;
            }
            match self.miss(caller, name, self.users) {
                Some(miss) if !self.prober.must_stop() => misses.push((index, miss)),
                Some(_) => return None,
                None => {
                    self.last_caller.set(index);
                    return None;
                }
            }
        }
        if self.opaque_prefixes.iter().any(|prefix| name.name.starts_with(prefix)) {
            return None;
        }
        // A DID is called from outside and an extension from inside. A call that leaves by a carrier is the worst.
        let callers = &self.prober.callers;
        let rank = |(index, miss): &(usize, Miss<'a>)| {
            let leaves = first_trunk(&miss.trace).is_some_and(|trunk| callers.is_external(trunk));
            (
                callers.is_external(miss.caller.trunk) != is_did,
                !leaves,
                miss.trace.winner().is_none(),
                *index,
            )
        };
        misses.into_iter().min_by_key(rank).map(|(_, miss)| miss)
    }

    /// A call that misses an extension, from a trunk that reaches other extensions.
    fn miss_from_inside(&self, name: &Name<'_>) -> Option<Miss<'a>> {
        if !name.is_extension() {
            return None;
        }
        let is_slot = self.is_slot(name);
        let callers = self.inside.iter().filter(|caller| !is_slot || caller.trunk.config.users);
        let mut misses = callers.filter_map(|caller| self.miss(caller, name, self.users));
        misses.find(|miss| !self.is_intended(name, miss))
    }

    /// A call from a carrier that misses a DID, because the route to the phones comes too late.
    fn miss_from_carriers(&self, name: &Name<'_>) -> Option<Miss<'a>> {
        if !is_public_number(name.name) {
            return None;
        }
        let carriers = self.callers.iter().filter(|it| self.prober.callers.is_external(it.trunk));
        let mut misses = Vec::new();
        let mut is_reached = false;
        for carrier in carriers.take(CARRIERS_MAX) {
            match self.miss(carrier, name, self.users) {
                Some(miss) => misses.push(miss),
                None => is_reached = true,
            }
        }
        // One of several public trunks may be blocked, or be a customer whose calls all leave again.
        misses.retain(|miss| !is_reached || self.prober.goes_inside(&miss.trace));
        let number = numbers_in(name.name).into_iter().next()?;
        let rings_phones = |decision: &RouteDecision<'_>| matches!(decision, RouteDecision::Forwarded { trunks, .. } if trunks.iter().any(|it| it.config.users));
        misses.into_iter().find(|miss| {
            let call = Call::new(&miss.caller, &number, self.prober.times[0]);
            let call = Call { domain: Some(name.domain), users: Some(self.users), ..call };
            let trace = self.prober.trace_until(call, |_, decision| rings_phones(decision));
            matches!(&trace.matches[..], [_, .., (_, last)] if rings_phones(last))
        })
    }

    /// A carrier that misses an alias such as `4930555106`, because its route to the users takes only E.164.
    fn carrier_that_needs_plus(&self, name: &Name<'_>) -> Option<&Caller<'a>> {
        if !name.is_alias || name.name.starts_with(['+', '0']) || !is_public_number(name.name) {
            return None;
        }
        let with_plus = format!("+{}", name.name);
        let needs_plus = |carrier: &Caller<'_>| {
            self.prober.routes().any(|(_, RouteConfig { matches, .. })| {
                let ruri = matches.ruri.as_ref();
                matches.for_users
                    && matches.trunks.contains(carrier.trunk.name())
                    && ruri.is_some_and(|it| it.holds(&with_plus) && !it.holds(name.name))
            })
        };
        let carriers = self.callers.iter().filter(|it| self.prober.callers.is_external(it.trunk));
        let mut carriers = carriers.take(CARRIERS_MAX);
        carriers.find(|it| self.miss(it, name, self.users).is_some() && needs_plus(it))
    }

    fn report_missing_plus(&self, name: &Name<'_>, carrier: &Caller<'_>, findings: &mut Findings) {
        let cause = Cause {
            before_subjects: format!("calls from {carrier} do not reach "),
            after_subjects: ". Write DIDs in E.164, with + and the country code".to_owned(),
            route: None,
        };
        findings.add(format!("name {}", name.address()), self.subject(name), cause);
    }

    /// Whether a route bars the call on purpose, or sends it to a PBX that sends it back to the phones.
    fn is_intended(&self, name: &Name<'_>, miss: &Miss<'a>) -> bool {
        let Some((index, decision)) = miss.trace.winner() else { return false };
        let matches = &self.prober.route(*index).matches;
        if let RouteDecision::Refused(status) = decision {
            return *status != 404 && matches.ruri.is_some();
        }
        let Some(trunk) = first_trunk(&miss.trace) else { return true };
        let callers = &self.prober.callers;
        // If all trunks have private addresses, any of them may be the carrier.
        let is_pbx = !callers.is_external(trunk)
            && (callers.has_external() || (!matches.tenants.is_empty() && matches.ruri.is_none()));
        let pbx = Caller::of_trunk(trunk);
        is_pbx && self.miss(&pbx, name, self.users).is_none()
    }

    /// `None` if the caller reaches the name by any number at any time.
    fn miss(&self, caller: &Caller<'a>, name: &Name<'_>, users: &Users) -> Option<Miss<'a>> {
        let numbers = numbers_in(name.name);
        let rewritten = self.rewrites.iter().flat_map(|(stripped, prepended)| {
            let rests = numbers.iter().filter_map(move |number| number.strip_prefix(prepended));
            rests.map(move |rest| format!("{stripped}{rest}"))
        });
        let mut first = None;
        for number in numbers.iter().cloned().chain(rewritten) {
            for unix_s in &self.prober.times {
                let call = Call::new(caller, &number, *unix_s);
                let call = Call { domain: Some(name.domain), users: Some(users), ..call };
                let trace = self.prober.trace(call);
                if self.arrives(&trace, name, &numbers, users) {
                    return None;
                }
                first.get_or_insert(trace);
            }
        }
        Some(Miss { caller: caller.clone(), trace: first? })
    }

    fn arrives(
        &self,
        trace: &Trace<'_>,
        name: &Name<'_>,
        numbers: &[String],
        users: &Users,
    ) -> bool {
        // Outside a node, any public number may have a row that leads to the phones.
        let is_unlisted = matches!(trace.matches.first(), Some((_, RouteDecision::UnlistedNumber)));
        if is_unlisted && !self.prober.knows_numbers && is_public_number(&trace.routed) {
            return true;
        }
        let Some((index, decision)) = trace.winner() else { return false };
        // An application may choose the phones.
        if self.prober.route(*index).control.is_some() {
            return true;
        }
        let RouteDecision::Forwarded { trunks, called, .. } = decision else { return false };
        trunks.iter().filter(|trunk| trunk.config.users).any(|phones| {
            let number = as_sent(phones, called);
            numbers.contains(&number)
                || users.owner_key(users.resolve(&format!("{number}@{}", name.domain)))
                    == Some(name.owner)
        })
    }

    fn subject(&self, name: &Name<'_>) -> String {
        let address = name.address();
        let kind = self.registrar.queues.kind(self.users.resolve(&address)).unwrap_or("user");
        let shown = if self.registrar.policy.tenants { &address } else { name.name };
        if name.is_alias {
            format!("alias {shown} of {kind} {}", name.owner)
        } else {
            format!("{kind} {shown}")
        }
    }

    fn report(&self, name: &Name<'_>, miss: &Miss<'_>, findings: &mut Findings) {
        let winner = miss.trace.winner();
        let route = winner.map(|(index, _)| *index);
        let phones = self.registrar.trunks.first().map_or("", |trunk| trunk);
        let is_renumbered = first_trunk(&miss.trace).is_some_and(|trunk| trunk.config.users)
            || !numbers_in(name.name).contains(&miss.trace.routed);
        let advice = match is_renumbered {
            true => " after their number is rewritten. Add the rewritten number as an alias, or change the rewrite".to_owned(),
            false => format!(
                ". Add a route with for-users = true and target = \"{phones}\"{}",
                self.prober.above(route)
            ),
        };
        let before_subjects = format!("calls from {} to ", miss.caller);
        let after_subjects = format!(" {}{advice}", self.prober.describe(winner));
        let cause = Cause { before_subjects, after_subjects, route };
        findings.add(format!("name {}", name.address()), self.subject(name), cause);
    }
}

/// The first trunk that gets a call.
fn first_trunk<'a>(trace: &Trace<'a>) -> Option<&'a Trunk> {
    match trace.winner()? {
        (_, RouteDecision::Forwarded { trunks, .. }) => Some(trunks.first()?),
        (_, _) => None,
    }
}

/// The callers of the routes to the phones, and some of every other kind.
fn callers<'a>(
    prober: &Prober<'a>,
    registrar: &RegistrarConfig,
    routes: &[(usize, &'a RouteConfig)],
) -> Vec<Caller<'a>> {
    let of_routes =
        routes.iter().flat_map(|(index, it)| prober.callers.of_route(*index, &it.matches));
    // A call is made in the tenant of the called name, so one caller stands for all tenants.
    let of_routes = of_routes.map(|mut caller| {
        let identity = &mut caller.identity;
        if registrar.policy.tenants {
            identity.domain.take_if(|_| caller.trunk.config.users && identity.user.is_none());
            identity.host.take_if(|host| registrar.policy.serves(host));
        }
        caller
    });
    let mut callers = prober.gather(of_routes.chain(prober.callers.representatives()));
    callers.retain(|caller| caller.trunk.config.mode == Mode::B2bua);
    callers
}

fn rewrites<'a>(routes: &[(usize, &'a RouteConfig)]) -> Vec<(String, &'a str)> {
    let mut rewrites = Vec::new();
    for (_, route) in routes.iter().filter(|(_, it)| it.strip > 0 || !it.prefix.is_empty()) {
        let shapes = route.matches.ruri.as_ref().map_or(vec![Shape::of_prefix("")], Shape::all_of);
        for shape in shapes {
            rewrites.push((shape.number(0).chars().take(route.strip).collect(), &*route.prefix));
        }
    }
    rewrites.sort_unstable();
    rewrites.dedup();
    rewrites
}

/// The fixed beginnings of the numbers that `translate-out` of the phones and the rows of prefix files make.
fn opaque_prefixes<'a>(prober: &Prober<'a>, routes: &[(usize, &'a RouteConfig)]) -> Vec<&'a str> {
    let phones = prober.config.routing.trunks.iter().filter(|trunk| trunk.users);
    let rules = phones.flat_map(|trunk| &trunk.translate_out);
    let rules = rules.filter(|it| it.fields.is_empty() || it.fields.contains(&Field::RequestUri));
    let mut prefixes: Vec<&str> = rules.filter_map(|it| it.replace.split('$').next()).collect();
    for (_, route) in routes {
        let RouteTarget::Table(table) = &route.target else { continue };
        let rows = table.entries().iter().filter(|row| row.strip > 0 || !row.prefix.is_empty());
        prefixes.extend(rows.map(|row| &*row.prefix));
    }
    prefixes.sort_unstable();
    prefixes.dedup();
    prefixes
}
