//! The agents of queues as users: their phones and settings for the dispatcher, and its signs on their keys.

use crate::contract::{RegistrarConfig, WatchReport};
use crate::env::{Cx, absence, queue_plan, read_key};
use crate::inbound::permission::first_trunk;
use crate::queues::{Absence, Address, AgentReport, QueueSign};
use crate::registrar::{AgentCode, Device, KnownUsers};
use crate::routing::{FromNames, RouteQuery};
use crate::script::Hook;
use crate::setup::{callback, users};
use crate::sip::Method;
use crate::user_id::UserId;

pub(crate) fn take_sign(cx: &mut Cx<'_>, sign: &QueueSign) {
    cx.users.queues.take_sign(sign);
    if let QueueSign::Agent(agent, _) = sign {
        show_keys(cx, agent);
    } else if let QueueSign::Survey(agents) = sign {
        survey(cx, agents);
        super::queues::free_agents(cx);
        let report = AgentReport::MakesCalls(callback::way_to_agents(cx).is_some());
        cx.env.report_watched(WatchReport::Agents(report));
    }
}

/// The bindings of a user have changed.
pub fn bindings_changed(cx: &mut Cx<'_>, aor: &str) {
    if let Some(agent) = queue_plan(cx).and_then(|plan| plan.agent(aor)).cloned() {
        survey(cx, &[agent]);
    }
}

/// Whether a REGISTER may be that of an agent.
pub fn are_configured(cx: &Cx<'_>) -> bool {
    queue_plan(cx).is_some_and(|plan| plan.agents().next().is_some())
}

/// A phone has shown by a REGISTER that it is awake.
pub fn phone_registered(cx: &mut Cx<'_>, aor: &str) {
    if let Some(agent) = queue_plan(cx).and_then(|plan| plan.agent(aor)).cloned() {
        cx.env.report_watched(WatchReport::Agents(AgentReport::Registered(agent)));
    }
}

/// Reports the absence of those agents whose bindings this shard has.
fn survey(cx: &mut Cx<'_>, agents: &[Address]) {
    let config = cx.env.config.clone();
    let Some(config) = &config.registrar else { return };
    let mut found = Vec::new();
    for agent in agents {
        let aor = config.users.resolve(agent);
        if users::owner(cx, aor) != cx.env.node.shard() {
            continue;
        }
        let by_settings = config.settings_of(aor).and_then(|it| absence(config, aor, &it));
        let absence =
            by_settings.or_else(|| lacks_phone(cx, config, agent).then_some(Absence::NoPhone));
        found.push((agent.clone(), absence));
    }
    if !found.is_empty() {
        cx.env.report_watched(WatchReport::Agents(AgentReport::Absences(found)));
    }
}

/// Whether all calls to an agent would go to its phones, and it has none. Only a call can tell that for
/// an outside number, or if a script chooses the targets.
fn lacks_phone(cx: &Cx<'_>, config: &RegistrarConfig, agent: &str) -> bool {
    let aor = config.users.resolve(agent);
    let Some(registrar) = &cx.users.registrar else { return false };
    let is_scripted = cx.env.script.as_ref().is_some_and(|script| script.has(Hook::Request));
    if is_scripted || !registrar.locate_aor(cx.now, aor, &Method::Invite, &Device::Any).is_empty() {
        return false;
    }
    let mut queues = config.queues.queues_of(agent).iter();
    queues.all(|queue| {
        called_user(cx, config, queue, agent).is_some_and(|user| config.users.resolve(&user) == aor)
    })
}

/// The user whose phones the routes choose for the call of a queue to an agent.
fn called_user(cx: &Cx<'_>, config: &RegistrarConfig, queue: &str, agent: &str) -> Option<String> {
    let (name, domain) = agent.rsplit_once('@')?;
    let queue = UserId::new(queue);
    let query = RouteQuery {
        method: Some(&Method::Invite),
        ruri_user: name,
        ruri_host: domain,
        to_user: name,
        unix_s: cx.unix_ms() / 1_000,
        user: Some(&queue),
        from_names: FromNames::Other,
        tenant: config.policy.tenant_of(Some(&queue)),
        known_users: Some(KnownUsers { policy: &config.policy, users: &config.users }),
        ..RouteQuery::default()
    };
    let user = cx.env.routing.table().called_user(first_trunk(cx)?, &query)?;
    // A public number may lead to a user of another domain.
    let is_elsewhere = config.users.domain_of(&user).is_some_and(|own| own != domain);
    (!is_elsewhere).then(|| format!("{user}@{domain}"))
}

fn show_keys(cx: &mut Cx<'_>, agent: &str) {
    let Some(config) = &cx.env.config.registrar else { return };
    let Some((name, domain)) = agent.rsplit_once('@') else { return };
    let mut keys: Vec<String> = config.policy.codes.agent_keys(name).collect();
    for (queue, _) in config.queues.queues_of(agent).iter().filter_map(|it| it.rsplit_once('@')) {
        keys.extend(config.policy.codes.agent_keys(&format!("{name}*{queue}")));
    }
    for key in keys {
        super::note_settings(cx, &format!("{key}@{domain}"));
    }
}

/// Whether the BLF key of an agent is lit; `None` if the address is not such a key.
pub(super) fn is_key_lit(cx: &Cx<'_>, aor: &str) -> Option<bool> {
    let config = cx.env.config.registrar.as_ref()?;
    let (key, domain) = aor.rsplit_once('@')?;
    let (switch, AgentCode::Key(name)) = config.policy.codes.read_agent(key)? else { return None };
    let (agent, queue) = read_key(&config.queues, switch, &name, domain)?;
    Some(cx.users.queues.is_on(&agent, switch, queue.as_ref()))
}
