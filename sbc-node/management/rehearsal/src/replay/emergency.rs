//! Makes up the emergency calls of a replay, because the history rarely has one.
//!
//! Each number is dialled from each trunk, from one phone of each domain, and by the callers that
//! routes treat apart from those.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use sbc_config::Config;
use sbc_contract::net::InterfaceId;
use sbc_contract::routing::{RouteConfig, RouteMatch, RouteTarget, Table, TrunkConfig, UserMatch};
use sbc_contract::sip::{UriRef, escape_user};
use sbc_contract::user_id::UserId;

use super::calls::{Call, Caller, Kind, becomes_emergency, trunks};
use super::hours;

/// The most emergency calls, so that a replay has a bound in memory too.
const CALLS_MAX: usize = 200_000;
/// The trunks of one class and interface that also call at other times of the week.
const ALIKE_MAX: usize = 16;
/// The trunks of one class and interface that all routes with a condition on the caller share.
const TRIED_MAX: usize = 1_000;
/// The most numbers that a trunk dials for one emergency number, besides that one.
const FORMS_MAX: usize = 3;
/// The most digits that are added to the beginning of a pattern to find a number that it matches.
const DIGITS_MAX: usize = 15;
/// The caller of an emergency call from a trunk that has no past call.
const UNKNOWN_CALLER: &str = "replay";
/// The host in the URIs of such a call.
const UNKNOWN_HOST: &str = "replay.invalid";

/// The emergency calls for one change.
pub(super) struct Emergencies<'a> {
    pub(super) old: &'a Config,
    pub(super) new: &'a Config,
    pub(super) running: &'a Table,
    /// See [`sbc_runtime::replay::Replay::edited`].
    pub(super) edited: Option<&'a BTreeSet<String>>,
}

/// A caller of the emergency numbers.
#[derive(Clone)]
struct Origin<'a> {
    trunk: &'a TrunkConfig,
    /// The number of trunks with the same class and interface before its own.
    rank: usize,
    caller: Arc<Caller>,
    /// The host that it calls, if that is not its own.
    host: Option<&'a str>,
    is_at_all_hours: bool,
}

impl<'a> Emergencies<'a> {
    /// The calls, those of the present first, and the number of those beyond the bound.
    pub(super) fn calls(&self, past: &[Call], now_ms: u64) -> (Vec<Call>, usize) {
        let mut origins = self.origins(past);
        origins.extend(self.singled_out(&origins));
        let listed = [self.old, self.new].map(|config| &config.routing.admission.emergency);
        let listed: BTreeSet<&str> = listed.into_iter().flatten().map(|number| &**number).collect();
        let mut dialled = Vec::new();
        for origin in &origins {
            dialled.extend(self.numbers(origin.trunk, &listed).into_iter().map(|n| (origin, n)));
        }
        let (mut calls, mut beyond) = (Vec::new(), 0);
        if dialled.is_empty() {
            return (calls, beyond);
        }
        for at_ms in hours::times([&self.old.routing, &self.new.routing], now_ms) {
            let room = CALLS_MAX - calls.len();
            calls.extend(dialled.iter().take(room).map(|(origin, n)| origin.call(n, at_ms)));
            beyond += dialled.len().saturating_sub(room);
            dialled.retain(|(origin, _)| origin.is_at_all_hours);
        }
        (calls, beyond)
    }

    fn routes(&self) -> impl Iterator<Item = &'a RouteConfig> + use<'a> {
        let routes = self.old.routing.routes.iter().chain(&self.new.routing.routes);
        routes.filter(|route| route.matches.takes_calls())
    }

    /// The listed numbers, and those that the trunk translates to them, such as `0112` with the digit
    /// for an outside line.
    fn numbers(&self, trunk: &TrunkConfig, listed: &BTreeSet<&str>) -> BTreeSet<String> {
        let mut numbers: BTreeSet<String> = listed.iter().map(|&number| number.into()).collect();
        if trunk.translate_in.is_empty() {
            return numbers;
        }
        for number in listed {
            let shorter = (1..number.len()).filter_map(|at| number.get(at..)).map(str::to_owned);
            let forms = shorter.chain((0..10).map(|digit| format!("{digit}{number}")));
            let forms = forms.filter(|form| becomes_emergency(self.running, trunk, form));
            numbers.extend(forms.take(FORMS_MAX));
        }
        numbers
    }

    /// A caller for each trunk that outlasts the change; for phones, several. The latest answered
    /// caller is preferred, because routes and access lists may look at its address and its number.
    fn origins(&self, past: &[Call]) -> Vec<Origin<'a>> {
        let latest = self.latest_callers(past);
        let timed = self.routes().filter(|route| may_have_hours(route));
        let timed: HashSet<&Arc<str>> = timed.flat_map(|route| &route.matches.trunks).collect();
        let mut alike: HashMap<_, usize> = HashMap::new();
        let mut origins = Vec::new();
        for (trunk, renamed) in self.sources() {
            let count = alike.entry((&trunk.class, trunk.interface, trunk.users)).or_default();
            let rank = *count;
            *count += 1;
            let is_at_all_hours = rank < ALIKE_MAX || timed.contains(&trunk.name);
            let mut callers = Vec::new();
            if trunk.users {
                let (of_domains, special) = self.users();
                for user in of_domains {
                    let caller = latest.get(&(&*trunk.name, user.domain())).copied().cloned();
                    callers.push(caller.unwrap_or_else(|| made_up(trunk, Some(user))));
                }
                callers.extend(special.into_iter().map(|user| made_up(trunk, Some(user))));
            } else {
                let caller = latest.get(&(&*trunk.name, "")).copied().cloned();
                callers.push(caller.unwrap_or_else(|| made_up(trunk, None)));
            }
            for caller in callers {
                let caller = Arc::new(Caller { renamed: renamed.clone(), ..caller });
                origins.push(Origin { trunk, rank, caller, host: None, is_at_all_hours });
            }
        }
        origins
    }

    /// By trunk, and for phones by domain.
    fn latest_callers<'c>(&self, past: &'c [Call]) -> HashMap<(&'c str, &'c str), &'c Caller> {
        let is_removed = |user| self.new.registrar.as_ref().is_some_and(|new| new.rules_out(user));
        let mut latest = HashMap::new();
        for call in past.iter().filter(|call| call.past().is_some_and(|past| past.is_answered)) {
            let caller = &*call.caller;
            if !caller.user.as_ref().is_some_and(is_removed) {
                let domain = caller.user.as_ref().map_or("", UserId::domain);
                latest.insert((&*caller.trunk, domain), caller);
            }
        }
        latest
    }

    /// The trunks that call, each with its new name if the change renames it.
    fn sources(&self) -> Vec<(&'a TrunkConfig, Option<Arc<str>>)> {
        let (before, after) = (trunks(self.old), trunks(self.new));
        let mut added = HashMap::new();
        for trunk in self.new.routing.trunks.iter().filter(|t| !before.contains_key(&*t.name)) {
            added.extend(addresses(trunk).map(|address| (address, trunk)));
        }
        let only = self.edited.filter(|edited| !self.leads_to(edited));
        let mut sources = Vec::new();
        for trunk in &self.old.routing.trunks {
            if only.is_some_and(|only| !only.contains(&*trunk.name)) {
                continue;
            }
            let successor = || addresses(trunk).find_map(|address| added.get(&address));
            let Some(next) = after.get(&*trunk.name).or_else(successor) else { continue };
            // A portal suspends a customer with `enabled = false`, as it may remove one.
            if self.edited.is_some() && trunk.enabled && !next.enabled {
                continue;
            }
            sources.push((trunk, (next.name != trunk.name).then(|| next.name.clone())));
        }
        sources
    }

    /// Whether a route or the script may send a call to one of these trunks and groups. The table of
    /// numbers takes no emergency call.
    fn leads_to(&self, edited: &BTreeSet<String>) -> bool {
        let mut names: HashSet<&str> = edited.iter().map(String::as_str).collect();
        for group in &self.old.routing.groups {
            if group.members.iter().any(|member| edited.contains(&*member.trunk)) {
                names.insert(&group.name);
            }
        }
        let is_routed = self.routes().any(|route| match &route.target {
            RouteTarget::To(name) => names.contains(&**name),
            RouteTarget::Table(table) => table.names().iter().any(|name| names.contains(&**name)),
            RouteTarget::Numbers | RouteTarget::Reject(_) | RouteTarget::OwnUri => false,
        });
        let script = self.old.script.as_ref().map_or("", |script| &script.text);
        is_routed || names.iter().any(|name| script.contains(name))
    }

    /// The first user of each domain; and the users that a route singles out, or whose number
    /// changes. Users that both configurations have are preferred.
    fn users(&self) -> (Vec<UserId>, Vec<UserId>) {
        let Some(old) = &self.old.registrar else { return Default::default() };
        let next = |aor: &str| self.new.registrar.as_ref()?.users.owner(aor);
        let mut first: BTreeMap<&str, (bool, &str)> = BTreeMap::new();
        let (mut staying, mut special) = (BTreeSet::new(), BTreeSet::new());
        for (_, user) in old.users.iter() {
            for aor in user.aors.iter().map(|aor| &**aor) {
                let Some((_, domain)) = aor.split_once('@') else { continue };
                let candidate = (next(aor).is_none(), aor);
                let known = first.entry(domain).or_insert(candidate);
                *known = candidate.min(*known);
                let Some(next) = next(aor) else { continue };
                staying.insert(aor);
                if next.caller_id != user.caller_id {
                    special.insert(aor);
                }
            }
        }
        for route in self.routes() {
            special.extend(users_of(&route.matches, &staying));
        }
        let user = |domain: &str| match first.get(domain) {
            Some((_, aor)) => UserId::new(*aor),
            None => UserId::new(format!("{UNKNOWN_CALLER}@{domain}")),
        };
        let of_domains = old.policy.domains.iter().map(|domain| user(domain)).collect();
        (of_domains, special.into_iter().map(UserId::new).collect())
    }

    /// Callers of trunks that meet the conditions of routes on From and on the called host.
    fn singled_out(&self, origins: &[Origin<'a>]) -> Vec<Origin<'a>> {
        let routes = self.routes().map(|route| (route, parties(&route.matches)));
        let routes: Vec<_> = routes.filter(|(_, parties)| !parties.is_empty()).collect();
        let share = (TRIED_MAX / routes.len().max(1)).max(1);
        let of_trunks = origins.iter().filter(|origin| !origin.trunk.users);
        let by_name: HashMap<_, _> = of_trunks.clone().map(|one| (&one.trunk.name, one)).collect();
        let typical: Vec<_> = of_trunks.filter(|origin| origin.rank < share).collect();
        let mut found: BTreeMap<_, Origin<'a>> = BTreeMap::new();
        for (route, parties) in &routes {
            let sources = &route.matches.trunks;
            let named = sources.iter().filter_map(|name| by_name.get(name));
            let others = typical.iter().filter(|origin| {
                sources.is_empty() || sources.iter().any(|s| Some(s) == origin.trunk.class.as_ref())
            });
            for origin in named.chain(others) {
                for (from, host) in parties {
                    let key = (&*origin.trunk.name, from, *host);
                    let special = found.entry(key).or_insert_with(|| Origin {
                        caller: Arc::new(Caller { from: from.clone(), ..(*origin.caller).clone() }),
                        host: *host,
                        is_at_all_hours: false,
                        ..**origin
                    });
                    special.is_at_all_hours |= may_have_hours(route);
                }
            }
        }
        found.into_values().collect()
    }
}

impl Origin<'_> {
    fn call(&self, number: &str, at_ms: u64) -> Call {
        let caller = Arc::clone(&self.caller);
        let from = UriRef::parse(&self.caller.from).ok().map(|uri| uri.host());
        let from = from.filter(|host| !host.is_empty() && !host.contains(':'));
        let host = self.host.or(self.caller.user.as_ref().map(UserId::domain)).or(from);
        let dialled = match number.starts_with("urn:") {
            true => number.to_owned(),
            false => format!("sip:{}@{}", escape_user(number), host.unwrap_or(UNKNOWN_HOST)),
        };
        Call { kind: Kind::Emergency, at_ms, caller, to: dialled.clone(), dialled }
    }
}

fn made_up(trunk: &TrunkConfig, user: Option<UserId>) -> Caller {
    let from = match &user {
        Some(user) => format!("sip:{}@{}", escape_user(user.name()), user.domain()),
        None => format!("sip:{UNKNOWN_CALLER}@{UNKNOWN_HOST}"),
    };
    Caller { trunk: trunk.name.clone(), from, user, ..Caller::default() }
}

fn may_have_hours(route: &RouteConfig) -> bool {
    route.matches.schedule.is_some() || matches!(route.target, RouteTarget::Table(_))
}

/// The marks by which a trunk is recognised under another name. That of phones has an empty one.
fn addresses(trunk: &TrunkConfig) -> impl Iterator<Item = (InterfaceId, String)> {
    let sources = trunk.sources.iter().map(|source| source.net.to_string());
    let peers = trunk.peers.iter().map(|peer| peer.host.to_string());
    sources.chain(peers).chain(trunk.users.then(String::new)).map(|mark| (trunk.interface, mark))
}

/// The users that a route names, and one for each of its conditions on From.
fn users_of<'u>(route: &RouteMatch, all: &BTreeSet<&'u str>) -> Vec<&'u str> {
    let mut users = Vec::new();
    for name in &route.users {
        let is_named = |aor: &&str| *aor == &**name || aor.split('@').next() == Some(name);
        users.extend(beginning_with(all, name).filter(is_named));
    }
    let Some(from) = &route.from else { return users };
    let fits = |aor: &&str| match from {
        UserMatch::Prefix(_) => true,
        UserMatch::Regex(regex) => regex.is_match(aor.split('@').next().unwrap_or_default()),
    };
    for beginning in from.beginnings() {
        users.extend(beginning_with(all, &beginning).find(fits));
    }
    users
}

fn beginning_with<'u>(all: &BTreeSet<&'u str>, text: &str) -> impl Iterator<Item = &'u str> {
    let from = (std::ops::Bound::Included(text), std::ops::Bound::Unbounded);
    all.range::<str, _>(from).copied().take_while(move |aor| aor.starts_with(text))
}

/// From and the called host of calls that meet a route's conditions on them; none if it has none.
/// Each listed value is in one of them.
fn parties(route: &RouteMatch) -> Vec<(String, Option<&str>)> {
    let callers = match &route.from {
        None => Vec::new(),
        Some(from @ UserMatch::Prefix(_)) => from.beginnings(),
        Some(from @ UserMatch::Regex(regex)) => {
            let beginning = from.beginnings().concat();
            let mut numbers = (0..=DIGITS_MAX).map(|n| format!("{beginning}{}", "5".repeat(n)));
            Vec::from_iter(numbers.find(|number| !number.is_empty() && regex.is_match(number)))
        }
    };
    let count = callers.len().max(route.from_domains.len()).max(route.domains.len());
    let party = |at| {
        let user = nth(&callers, at).unwrap_or(UNKNOWN_CALLER);
        let host = nth(&route.from_domains, at).unwrap_or(UNKNOWN_HOST);
        (format!("sip:{}@{host}", escape_user(user)), nth(&route.domains, at))
    };
    (0..count).map(party).collect()
}

/// The text at a place of a list, or its first.
fn nth(list: &[impl AsRef<str>], at: usize) -> Option<&str> {
    list.get(at).or(list.first()).map(AsRef::as_ref)
}
