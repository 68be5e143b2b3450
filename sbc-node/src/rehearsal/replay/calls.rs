//! The calls of a replay as they arrive: those of the history, and one to each emergency number from
//! each trunk.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;

use hashbrown::{HashMap, HashSet};
use sbc_core::cidr::Cidr;
use sbc_core::net::Transport;
use sbc_core::registrar::aor_of;
use sbc_core::routing::{
    MediaSecurity, RouteTarget, Routing, RoutingConfig, Schedule, Table, TrunkConfig,
};
use sbc_core::sip::{UriRef, escape_user};
use sbc_core::user_id::UserId;
use sbc_proto::admin::v1 as pb;

use crate::config::Config;
use crate::rehearsal::peers::flow_at;

/// The most emergency calls, so that a replay has a bound in memory too.
const EMERGENCY_CALLS_MAX: usize = 200_000;
/// The most emergency calls before the past ones. With thousands of trunks, they could use all the time.
const EMERGENCY_FIRST_MAX: usize = 10_000;
/// The most times of the week at which emergency calls are played.
const TIMES_MAX: usize = 12;
const WEEK_MINUTES: u64 = 7 * 24 * 60;
/// The caller of an emergency call from a trunk that has no past call.
const UNKNOWN_CALLER: &str = "replay";
/// The host in the URIs of such a call.
const UNKNOWN_HOST: &str = "replay.invalid";

/// One INVITE to play.
pub(super) struct Call {
    pub(super) kind: Kind,
    pub(super) at_ms: u64,
    pub(super) caller: Arc<Caller>,
    pub(super) dialled: String,
    pub(super) to: String,
}

pub(super) enum Kind {
    Past(Box<Past>),
    Emergency,
}

/// The facts of a CDR that are not in the INVITE.
pub(super) struct Past {
    pub(super) id: String,
    pub(super) ended_ms: u64,
    pub(super) is_answered: bool,
    /// The call belongs to the even sample, and so counts for shares of all calls.
    pub(super) is_even: bool,
    pub(super) called_user: String,
    pub(super) target: String,
}

/// The sender of an INVITE.
#[derive(Clone, Default)]
pub(super) struct Caller {
    /// Empty for an unknown source.
    pub(super) trunk: Arc<str>,
    /// `None` if only the trunk is known.
    pub(super) source: Option<Source>,
    pub(super) from: String,
    pub(super) name: String,
    /// The registered user that has authenticated.
    pub(super) user: Option<UserId>,
    pub(super) codec: String,
    /// `None` for the protection that its trunk has in each configuration.
    pub(super) security: Option<MediaSecurity>,
}

#[derive(Clone)]
pub(super) struct Source {
    /// By name, because the two configurations may number their interfaces differently.
    pub(super) interface: Arc<str>,
    pub(super) transport: Transport,
    pub(super) address: SocketAddr,
}

impl Call {
    pub(super) fn past(&self) -> Option<&Past> {
        match &self.kind {
            Kind::Past(past) => Some(past),
            Kind::Emergency => None,
        }
    }
}

/// The most important calls come first, in case the time runs out: emergency calls now, past calls
/// in the order of time, the other emergency calls.
pub(super) fn all(
    old: &Config,
    new: &Config,
    running: &Arc<Table>,
    sample: &pb::SampleCallsReply,
    now_ms: u64,
) -> Vec<Call> {
    let routing = Routing::new(Arc::clone(running), 0);
    let reader = Reader { old, new_sources: new_sources(new, &routing), routing };
    let even = sample.even.iter().map(|call| (call, true));
    let sampled = even.chain(sample.covering.iter().map(|call| (call, false)));
    let mut past: Vec<Call> =
        sampled.filter_map(|(call, is_even)| reader.call(call, is_even)).collect();
    past.sort_by_key(|call| call.at_ms);
    let callers = emergency_callers(old, new, &past);
    let numbers = [old, new].map(|config| &config.routing.admission.emergency);
    let numbers: BTreeSet<&str> = numbers.into_iter().flatten().map(|number| &**number).collect();
    let mut calls = Vec::new();
    let mut room = EMERGENCY_CALLS_MAX;
    for at_ms in times(old, new, now_ms) {
        let pairs = callers.iter().flat_map(|caller| numbers.iter().map(move |n| (caller, *n)));
        calls.extend(pairs.take(room).map(|(caller, number)| emergency(caller, number, at_ms)));
        room = room.saturating_sub(callers.len() * numbers.len());
        let mut later = calls.split_off(calls.len().min(EMERGENCY_FIRST_MAX));
        calls.append(&mut past);
        calls.append(&mut later);
    }
    calls
}

pub(super) fn trunks(config: &Config) -> HashMap<&str, &TrunkConfig> {
    config.routing.trunks.iter().map(|trunk| (&*trunk.name, trunk)).collect()
}

/// The networks that the change gives to trunks, each with the name of its interface.
fn new_sources<'a>(new: &'a Config, running: &Routing) -> Vec<(Cidr, &'a str)> {
    let mut sources = Vec::new();
    for trunk in &new.routing.trunks {
        let before = running.table().trunk_by_name(&trunk.name).map(|trunk| &trunk.config);
        if before.is_none_or(|old| old.sources != trunk.sources || old.peers != trunk.peers)
            && let Some(interface) = new.interfaces.iter().find(|one| one.id == trunk.interface)
        {
            let peers = trunk.peers.iter().filter_map(|peer| peer.ip()).map(Cidr::host);
            let nets = trunk.sources.iter().map(|source| source.net).chain(peers);
            sources.extend(nets.map(|net| (net, &*interface.name)));
        }
    }
    sources
}

/// Makes calls from CDRs.
struct Reader<'a> {
    old: &'a Config,
    new_sources: Vec<(Cidr, &'a str)>,
    /// A view of the table in force.
    routing: Routing,
}

impl Reader<'_> {
    fn call(&self, call: &pb::SampledCall, is_even: bool) -> Option<Call> {
        let texts = [&call.dialled, &call.from, &call.from_name, &call.to];
        if texts.iter().any(|text| text.contains(['\r', '\n'])) {
            return None;
        }
        let trunk = self.routing.table().trunk_by_name(&call.trunk).map(|trunk| &trunk.config);
        let caller = Caller {
            trunk: call.trunk.as_str().into(),
            source: self.source(call, trunk),
            from: call.from.clone(),
            name: call.from_name.clone(),
            user: self.user(call).filter(|_| trunk.is_some_and(|trunk| trunk.users)),
            codec: call.codec.clone(),
            security: security(&call.encryption).or(trunk.map(usual_security)),
        };
        let past = Past {
            id: call.id.clone(),
            ended_ms: call.ended_ms,
            is_answered: call.answered,
            is_even,
            called_user: call.called_user.clone(),
            target: call.target.clone(),
        };
        Some(Call {
            kind: Kind::Past(Box::new(past)),
            at_ms: call.started_ms,
            caller: Arc::new(caller),
            dialled: call.dialled.clone(),
            to: call.to.clone(),
        })
    }

    fn source(&self, call: &pb::SampledCall, trunk: Option<&TrunkConfig>) -> Option<Source> {
        let address: SocketAddr = call.source.parse().ok()?;
        let recorded = Transport::ALL.into_iter().find(|one| one.as_str() == call.transport);
        let Some(trunk) = trunk else {
            return self.stranger(recorded.unwrap_or(Transport::Udp), address);
        };
        let interface = self.old.interfaces.iter().find(|one| one.id == trunk.interface)?;
        let source = |transport| Source { interface: interface.name.clone(), transport, address };
        if let Some(transport) = recorded {
            return Some(source(transport));
        }
        // The address may be that of the caller's Contact. It counts only if it fits the trunk.
        let usual = trunk.peers.iter().filter_map(|peer| peer.transport);
        let transports = usual.chain(interface.listeners.iter().map(|listener| listener.transport));
        let mut flows = transports.filter_map(|one| flow_at(interface, Some(one), address));
        let flow = flows.find(|flow| {
            self.routing.identify(flow).is_some_and(|found| found.config.name == trunk.name)
        });
        flow.map(|flow| source(flow.transport))
    }

    /// A CDR does not name the interface of an unknown source. The one that matters is that on which
    /// the address has a trunk, now or after the change.
    fn stranger(&self, transport: Transport, address: SocketAddr) -> Option<Source> {
        if let Some((_, name)) = self.new_sources.iter().find(|(net, _)| net.contains(address.ip()))
        {
            return Some(Source { interface: (*name).into(), transport, address });
        }
        let mut reachable = self.old.interfaces.iter().filter_map(|interface| {
            Some((interface, flow_at(interface, Some(transport), address)?))
        });
        let known = reachable.clone().find(|(_, flow)| self.routing.identify(flow).is_some());
        let (interface, _) = known.or_else(|| reachable.next())?;
        Some(Source { interface: interface.name.clone(), transport, address })
    }

    /// The CDR of a forwarded call names the user that has forwarded it, so From comes first.
    fn user(&self, call: &pb::SampledCall) -> Option<UserId> {
        if call.user.is_empty() {
            return None;
        }
        let users = &self.old.registrar.as_ref()?.users;
        let from = UriRef::parse(&call.from).ok().and_then(|uri| aor_of(&uri));
        let is_pbx = users.owner(&call.user).is_some_and(|user| user.foreign_callers);
        let from = from.as_deref().map(|aor| users.resolve(aor));
        Some(UserId::new(from.filter(|aor| users.has(aor) && !is_pbx).unwrap_or(&call.user)))
    }
}

fn security(encryption: &str) -> Option<MediaSecurity> {
    match encryption.split(' ').next()? {
        "none" => Some(MediaSecurity::Plain),
        "sdes" | "end-to-end" => Some(MediaSecurity::Sdes),
        "dtls" => Some(MediaSecurity::Dtls),
        _ => None,
    }
}

fn usual_security(trunk: &TrunkConfig) -> MediaSecurity {
    trunk.media_security.unwrap_or(MediaSecurity::Plain)
}

/// A caller for each trunk that both configurations have; for phones, one for each domain. The
/// latest answered caller is preferred, because routes and access lists may look at its address and
/// its number.
fn emergency_callers(old: &Config, new: &Config, past: &[Call]) -> Vec<Arc<Caller>> {
    let answered = past.iter().filter(|call| call.past().is_some_and(|past| past.is_answered));
    let mut latest: HashMap<(&str, &str), &Caller> = HashMap::new();
    for Call { caller, .. } in answered {
        let is_removed = |user: &UserId| new.registrar.as_ref().is_some_and(|r| r.rules_out(user));
        if !caller.user.as_ref().is_some_and(is_removed) {
            latest.insert((&caller.trunk, caller.user.as_ref().map_or("", UserId::domain)), caller);
        }
    }
    let users = user_of_each_domain(old, new);
    let stays = trunks(new);
    let mut callers = Vec::new();
    for trunk in old.routing.trunks.iter().filter(|trunk| stays.contains_key(&*trunk.name)) {
        let mut add = |user: Option<&UserId>| {
            let domain = user.map_or("", UserId::domain);
            let made_up = || Caller {
                trunk: trunk.name.clone(),
                from: match user {
                    Some(user) => format!("sip:{}@{domain}", escape_user(user.name())),
                    None => format!("sip:{UNKNOWN_CALLER}@{UNKNOWN_HOST}"),
                },
                user: user.cloned(),
                ..Caller::default()
            };
            let known = latest.get(&(&*trunk.name, domain));
            callers.push(Arc::new(known.map_or_else(made_up, |caller| Caller::clone(caller))));
        };
        match trunk.users {
            true => users.iter().for_each(|user| add(Some(user))),
            false => add(None),
        }
    }
    callers
}

/// For each domain, the first user that both configurations have.
fn user_of_each_domain(old: &Config, new: &Config) -> Vec<UserId> {
    let Some(registrar) = &old.registrar else { return Vec::new() };
    let stays = |aor: &str| new.registrar.as_ref().is_some_and(|new| new.users.has(aor));
    let mut first: BTreeMap<&str, &str> = BTreeMap::new();
    for aor in registrar.users.iter().flat_map(|(_, user)| &user.aors) {
        if let Some((_, domain)) = aor.split_once('@')
            && first.get(domain).is_none_or(|known| (!stays(aor), &**aor) < (!stays(known), *known))
        {
            first.insert(domain, aor);
        }
    }
    let user = |domain: &str| match first.get(domain) {
        Some(aor) => UserId::new(*aor),
        None => UserId::new(format!("{UNKNOWN_CALLER}@{domain}")),
    };
    registrar.policy.domains.iter().map(|domain| user(domain)).collect()
}

fn emergency(caller: &Arc<Caller>, number: &str, at_ms: u64) -> Call {
    let from = UriRef::parse(&caller.from).ok().map(|uri| uri.host());
    let host = caller
        .user
        .as_ref()
        .map(UserId::domain)
        .or(from.filter(|host| !host.is_empty() && !host.contains(':')));
    let dialled = match number.starts_with("urn:") {
        true => number.to_owned(),
        false => format!("sip:{}@{}", escape_user(number), host.unwrap_or(UNKNOWN_HOST)),
    };
    Call { kind: Kind::Emergency, at_ms, caller: Arc::clone(caller), to: dialled.clone(), dialled }
}

/// Now, and a time of the next week for each other combination of routes and rows with hours. The
/// routes come first, because a prefix file may have many hours that no emergency number meets.
fn times(old: &Config, new: &Config, now_ms: u64) -> Vec<u64> {
    let routings = [&old.routing, &new.routing];
    let mut times = combinations(routings, now_ms, hours_of_routes);
    times.extend(combinations(routings, now_ms, hours_of_routes_and_rows));
    let mut seen = HashSet::new();
    times.retain(|at_ms| seen.insert(*at_ms));
    times.truncate(TIMES_MAX);
    times
}

fn hours_of_routes(routing: &RoutingConfig) -> HashSet<Schedule> {
    routing.routes.iter().filter_map(|route| route.matches.schedule).collect()
}

fn hours_of_routes_and_rows(routing: &RoutingConfig) -> HashSet<Schedule> {
    let mut hours = hours_of_routes(routing);
    let mut seen = HashSet::new();
    for route in &routing.routes {
        if let RouteTarget::Table(table) = &route.target
            && seen.insert(Arc::as_ptr(table))
        {
            hours.extend(table.entries().iter().filter_map(|row| row.terms.as_ref()?.schedule));
        }
    }
    hours
}

/// The first time of the next week for each combination of the schedules that hold.
fn combinations(
    routings: [&RoutingConfig; 2],
    now_ms: u64,
    hours: fn(&RoutingConfig) -> HashSet<Schedule>,
) -> Vec<u64> {
    let mut schedules = Vec::new();
    for routing in routings {
        schedules.extend(hours(routing).into_iter().map(|schedule| (schedule, &routing.zone)));
    }
    let mut seen = HashSet::new();
    let is_new = |at_ms: &u64| {
        let holding = schedules.iter().map(|(schedule, zone)| schedule.holds(zone, at_ms / 1_000));
        seen.insert(holding.collect::<Vec<bool>>())
    };
    (0..WEEK_MINUTES)
        .map(|minute| now_ms + minute * 60_000)
        .filter(is_new)
        .take(TIMES_MAX)
        .collect()
}
