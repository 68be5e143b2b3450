//! A configuration of the core that shares nothing changeable with the running node, and in which no
//! call depends on the calls before it.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Instant;

use hashbrown::{HashMap, HashSet};
use sbc_base::cidr::Cidr;
use sbc_config::{Config, Keys};
use sbc_contract::digest::Algorithm;
use sbc_contract::fleet::{Fleet, Role};
use sbc_contract::guard::{Guard, GuardConfig, PikeMode};
use sbc_contract::net::{Flow, InterfaceId, Transport};
use sbc_contract::registrar::{ChangedSettings, Flows, Replays, Users};
use sbc_contract::routing::{
    CallLimits, GroupConfig, Routing, RoutingConfig, Source, Strategy, Table, TrunkConfig,
};
use sbc_contract::script::Source as _;
use sbc_contract::stir::{Customer, Signer, Statement, Traced};
use sbc_contract::user_id::UserId;
use sbc_contract::{self as contract, RegistrarConfig};
use sbc_policy::script::{LuaSource, ScriptConfig, Shared};

use super::calls::{Call, trunks};
use crate::peers::PASSWORD;

/// The size of the tables of transactions and of the registrar.
const TABLE_SIZE: usize = 4_096;
/// The failures after which the quality of a trunk sinks no further.
const FAILURES_TO_THE_BOTTOM: usize = 1_000;
/// A script near its time limit would fail in one run and not in the other, so it gets more.
const SCRIPT_TIME_FACTOR: u32 = 10;
/// The most names of peers in a sentence.
const NAMES_MAX: usize = 5;

/// The running node.
pub(super) struct Node<'a> {
    pub(super) config: &'a Config,
    pub(super) table: &'a Table,
    pub(super) keys: &'a Keys,
    pub(super) scripts: &'a Shared,
}

pub(super) struct Sandbox {
    pub(super) core: contract::Config,
    pub(super) scripts: Arc<Shared>,
    /// The names and passwords of the users that call.
    pub(super) logins: HashMap<UserId, (String, String)>,
}

impl Sandbox {
    /// # Errors
    /// The routing or the script does not start.
    pub(super) fn new(
        config: &Config,
        node: &Node<'_>,
        calls: &[Call],
        now_ms: u64,
    ) -> Result<Sandbox, String> {
        let now = Instant::now();
        // Registered trunks and phones call URIs that only the node's keys can read.
        let keys = Keys { node: None, ..node.keys.clone() };
        let mut core = config.core(None, &keys, now).map_err(|errors| sentences(&errors))?;
        core.routing = Arc::new(table(config, node, calls, &core.routing)?);
        core.guard = Some(Arc::new(guard(config, now)));
        core.presence = None;
        core.transactions.max_clients = TABLE_SIZE;
        core.transactions.max_servers = TABLE_SIZE;
        if config.signer.is_some() || config.routing.trunks.iter().any(|it| it.signed_by.is_some())
        {
            core.signer = Some(Arc::new(Unsigned));
        }
        let state = || {
            let scripts = Arc::new(node.scripts.for_replay());
            scripts.set_time(now_ms);
            scripts
        };
        let scripts = state();
        if let Some(script) = &config.script {
            let script = ScriptConfig { time: script.time * SCRIPT_TIME_FACTOR, ..script.clone() };
            // The core would only log an error at the start, and go on without the script.
            LuaSource::new(script.clone(), state()).begin(now, 1)?;
            core.script = Some(Arc::new(LuaSource::new(script, Arc::clone(&scripts))));
        }
        let mut logins = HashMap::new();
        if let Some(registrar) = &mut core.registrar {
            detach(registrar, calls);
            if let Some(old) = &node.config.registrar {
                Arc::make_mut(&mut registrar.policy)
                    .of_other_cells
                    .clone_from(&old.policy.of_other_cells);
            }
            logins = log_in(registrar, node.config.registrar.as_ref(), calls, now_ms);
        }
        Ok(Sandbox { core, scripts, logins })
    }
}

pub(super) fn sentences(errors: &[impl ToString]) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Stands for the key of STIR/SHAKEN, whose signatures are random and slow.
#[derive(Debug)]
struct Unsigned;

impl Signer for Unsigned {
    fn sign(&self, _: Customer<'_>, _: u64, _: &Statement<'_>) -> Option<String> {
        Some("replay".to_owned())
    }

    fn traced(&self, _: &[&str]) -> Option<Traced> {
        None
    }
}

/// The access lists and the lists of bans. The rest of the guard counts what one node receives.
fn guard(config: &Config, now: Instant) -> Guard {
    let lists = GuardConfig {
        pike_mode: PikeMode::Off,
        limits: Vec::new(),
        fraud: Vec::new(),
        ban_for: None,
        ..config.guard.clone()
    };
    let guard = Guard::new(lists, now);
    for list in &config.ban_set.lists {
        sbc_lists::bans::apply(&guard, &list.bans, &list.name, None, false);
    }
    guard
}

/// The routing without the limits of trunks and groups, which `limits.rs` applies. `plain` is the table
/// of the unchanged configuration.
fn table(
    config: &Config,
    node: &Node<'_>,
    calls: &[Call],
    plain: &Arc<Table>,
) -> Result<Table, String> {
    let mut routing = config.routing.clone();
    routing.rows = Some(node.table.rows().clone());
    // Only the cell that a tenant leaves has its past calls, so it judges them as if the tenant stayed.
    if let (Some(new), Some(old)) = (&config.routing.fleet, &node.config.routing.fleet)
        && new.role != Role::Front
    {
        let fleet = Fleet::new(new.role.clone(), new.link, new.keys.clone(), old.cells.clone());
        routing.fleet = Some(Arc::new(fleet));
    }
    for trunk in &mut routing.trunks {
        trunk.limits = CallLimits::default();
        // No signing service answers in a replay, so `Unsigned` stands for it too.
        trunk.signed_by = None;
        // An operator's switch outlasts a change that leaves `enabled = false` as it is.
        let running = node.table.trunk_by_name(&trunk.name);
        trunk.enabled |= running.is_some_and(|now| now.is_enabled() && !now.config.enabled);
    }
    // The core's clock does not keep the times between calls, so only a rate of 0 can be played.
    let admission = &mut routing.admission;
    let of_callers = admission.callers.iter_mut().map(|limit| &mut limit.limits);
    for limits in of_callers.chain([&mut admission.node]) {
        limits.max_cps = limits.max_cps.filter(|cps| *cps <= 0.0);
    }
    routing.groups.iter_mut().for_each(make_stateless);
    add_resolved_sources(&mut routing, config, node, calls, &Routing::new(Arc::clone(plain), 0));
    let table = Table::build(routing, None, Instant::now()).map_err(|errors| sentences(&errors))?;
    // Quality decides between equal prices, and every attempt of a replay fails.
    for trunk in table.trunks().filter(|trunk| trunk.config.deck.is_some()) {
        (0..FAILURES_TO_THE_BOTTOM).for_each(|_| trunk.note_end(false));
    }
    Ok(table)
}

/// Lets a group draw its order from the call's seed. With a counter, one call that differs would shift
/// all later ones.
fn make_stateless(group: &mut GroupConfig) {
    group.limits = CallLimits::default();
    let members = &mut group.members;
    match group.strategy {
        Strategy::Ordered | Strategy::Price => return,
        Strategy::Caller | Strategy::CallId | Strategy::User | Strategy::Domain => return,
        Strategy::RoundRobin => members.iter_mut().for_each(|member| member.weight = 1),
        Strategy::LeastCalls => members.iter_mut().for_each(|one| one.weight = one.weight.max(1)),
        Strategy::Weighted | Strategy::Quality => {}
    }
    group.strategy = Strategy::Weighted;
    // The order in the file matters only among the members of weight 0.
    members.sort_by_key(|member| (member.weight > 0).then(|| member.trunk.clone()));
}

/// The names whose addresses are the sources of a trunk.
fn source_names(trunk: &TrunkConfig) -> impl Iterator<Item = &Arc<str>> {
    let learns = trunk.sources.is_empty() && !trunk.users;
    trunk.peers.iter().filter(move |peer| learns && peer.ip().is_none()).map(|peer| &peer.host)
}

/// Stands in for the DNS: the names of a trunk resolve to the addresses that its past calls came
/// from, and to a made-up one for its emergency calls.
fn add_resolved_sources(
    routing: &mut RoutingConfig,
    config: &Config,
    node: &Node<'_>,
    calls: &[Call],
    plain: &Routing,
) {
    let mut by_trunk: HashMap<Arc<str>, usize> = HashMap::new();
    let mut by_host: HashMap<Arc<str>, usize> = HashMap::new();
    let mut resolved: HashMap<usize, Vec<IpAddr>> = HashMap::new();
    let mut taken = HashSet::new();
    let owner = |interface: InterfaceId, transport, remote| {
        let flow = Flow { interface, transport, local: remote, remote, conn: None };
        plain.identify(&flow).map(|trunk| trunk.name().clone())
    };
    for (at, trunk) in routing.trunks.iter().enumerate() {
        if source_names(trunk).next().is_none() {
            continue;
        }
        by_trunk.insert(trunk.name.clone(), at);
        by_host.extend(source_names(trunk).map(|host| (host.clone(), at)));
        let is_own = |ip: &IpAddr| {
            owner(trunk.interface, Transport::Udp, (*ip, 0).into()) == Some(trunk.name.clone())
        };
        let literals = trunk.peers.iter().filter_map(|peer| peer.ip()).filter(is_own);
        taken.extend(made_up(at + 1).map(|ip| (trunk.interface, ip)));
        resolved.insert(at, literals.chain(made_up(at + 1)).collect());
    }
    // A call to a registered Contact is recognised by its `line`, from any address.
    for call in
        calls.iter().filter(|call| call.past().is_some() && !call.dialled.contains(";line="))
    {
        let Some(source) = &call.caller.source else { continue };
        let before = node.table.trunk_by_name(&call.caller.trunk);
        let renamed = || source_names(&before?.config).find_map(|host| by_host.get(host));
        if let Some(&at) = by_trunk.get(&call.caller.trunk).or_else(renamed)
            && let Some(interface) =
                config.interfaces.iter().find(|one| one.name == source.interface)
            && routing.trunks.get(at).is_some_and(|trunk| trunk.interface == interface.id)
            && owner(interface.id, source.transport, source.address).is_none()
            && taken.insert((interface.id, source.address.ip()))
        {
            resolved.entry(at).or_default().push(source.address.ip());
        }
    }
    for (at, trunk) in routing.trunks.iter_mut().enumerate() {
        let addresses = resolved.remove(&at).unwrap_or_default().into_iter();
        trunk.sources.extend(addresses.map(|ip| Source {
            net: Cidr::host(ip),
            transport: None,
            port: None,
        }));
    }
}

/// An address of each family from the benchmarking ranges (RFC 2544, RFC 5180).
pub(super) fn made_up(number: usize) -> [IpAddr; 2] {
    let number = u32::try_from(number % (1 << 17)).unwrap_or(0);
    let v4 = Ipv4Addr::from_bits(Ipv4Addr::new(198, 18, 0, 0).to_bits() | number);
    let v6 = Ipv6Addr::from_bits(0x2001_0002 << 96 | u128::from(number));
    [v4.into(), v6.into()]
}

pub(super) fn is_made_up(ip: IpAddr) -> bool {
    let [v4, v6] = made_up(0);
    Cidr::new(v4, 15).contains(ip) || Cidr::new(v6, 48).contains(ip)
}

/// A sentence about the names of peers that the change brings to existing trunks, if there are any.
pub(super) fn unresolved_names(old: &Config, new: &Config) -> Option<String> {
    let before = trunks(old);
    let mut names = BTreeSet::new();
    for trunk in &new.routing.trunks {
        let Some(old) = before.get(&*trunk.name) else { continue };
        let added =
            source_names(trunk).filter(|name| source_names(old).all(|known| known != *name));
        names.extend(added.map(|name| &**name));
    }
    let more = if names.len() > NAMES_MAX { " and others" } else { "" };
    let names = names.into_iter().take(NAMES_MAX).collect::<Vec<_>>().join(", ");
    (!names.is_empty())
        .then(|| format!("the DNS was not asked whether past calls came from {names}{more}"))
}

/// Replaces the tables that all configurations of the process share.
fn detach(registrar: &mut RegistrarConfig, calls: &[Call]) {
    let settings = ChangedSettings::new(1 << 20);
    for past in calls.iter().filter_map(Call::past) {
        let aor = registrar.users.main_address(&past.called_user);
        // The table has room for all calls.
        let _ = settings.set(aor, registrar.settings.get(aor).as_deref().cloned());
    }
    registrar.settings = Arc::new(settings);
    registrar.replays = Arc::new(Replays::new(TABLE_SIZE));
    registrar.flows = Arc::new(Flows::new(TABLE_SIZE));
    let policy = Arc::make_mut(&mut registrar.policy);
    policy.bindings_max = TABLE_SIZE;
    if let Some(auth) = &mut policy.auth {
        auth.algorithms = vec![Algorithm::Md5];
        if let Some(remote) = &mut auth.remote {
            remote.challenges = false;
        }
    }
}

/// The key of a user among the configured ones, and the realm of its digests.
fn account<'a>(registrar: &'a RegistrarConfig, user: &'a UserId) -> (&'a str, &'a str) {
    let realm = registrar.policy.auth.as_ref().map_or("", |auth| &auth.realm);
    let (key, realm) = match registrar.policy.tenants {
        true => (user.aor(), user.domain()),
        false => (user.name(), realm),
    };
    (registrar.users.owner_key(user.aor()).unwrap_or(key), realm)
}

/// Gives each caller that the configuration knows a password, because the real ones are not stored.
fn log_in(
    registrar: &mut RegistrarConfig,
    old: Option<&RegistrarConfig>,
    calls: &[Call],
    now_ms: u64,
) -> HashMap<UserId, (String, String)> {
    let callers: HashSet<&UserId> =
        calls.iter().filter_map(|call| call.caller.user.as_ref()).collect();
    let mut logins = HashMap::new();
    let (Some(auth), false) = (&registrar.policy.auth, callers.is_empty()) else { return logins };
    let mut users = Users::clone(&registrar.users);
    for user in callers {
        let (key, realm) = account(registrar, user);
        let name =
            if registrar.policy.tenants { key.split('@').next().unwrap_or(key) } else { key };
        let mut login = (name.to_owned(), PASSWORD.to_owned());
        let before = old.and_then(|old| {
            let (key, realm) = account(old, user);
            Some((old.users.get(key)?, realm))
        });
        if let Some(now) = registrar.users.get(key) {
            // A stored HA1 fits only the realm that it was made for.
            let is_outdated = before.is_some_and(|(before, old_realm)| {
                old_realm != realm && (&before.md5, &before.sha256) == (&now.md5, &now.sha256)
            });
            if !is_outdated {
                users.set_secrets(key, &Algorithm::Md5.ha1(name, realm, PASSWORD), "");
            }
        } else if let (Some(ephemeral), None) = (&auth.ephemeral, before) {
            login = ephemeral.issue(key, now_ms / 1_000 + 30 * 86_400).unwrap_or(login);
        }
        logins.insert(user.clone(), login);
    }
    registrar.users = Arc::new(users);
    logins
}
