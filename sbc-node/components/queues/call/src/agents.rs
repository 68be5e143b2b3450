//! The agents of queues as users: their phones and settings, their feature codes, and their BLF keys.
//!
//! A key is the feature code for login or pause, followed by the agent's name, and for the login to one queue by
//! `*` and that queue's name. A phone watches the key by BLF, and dials it to toggle the state.

use sbc_b2bua::service::{Rejection, ServiceContext, ShardCommand};
use sbc_contract::registrar::{AgentCode, AgentSwitch, Device, KnownUsers};
use sbc_contract::routing::{FromNames, RouteQuery};
use sbc_contract::sip::{Message, Method};
use sbc_contract::user_id::UserId;
use sbc_contract::{Event, RegistrarConfig, WatchReport};
use sbc_queue_types::{Absence, Address, AgentChange, AgentReport, QueuePlan};

use crate::state::{Queues, plan_of};

impl Queues {
    /// Carries out the feature code of an agent, by passing the change to the dispatcher.
    pub(crate) fn change_agent(
        &self,
        cx: &mut dyn ServiceContext,
        user: Option<&UserId>,
        switch: AgentSwitch,
        code: &AgentCode,
    ) -> Result<(), Rejection> {
        let not_an_agent = Rejection(403, "Not An Agent");
        let (config, user) = cx.config().registrar.as_ref().zip(user).ok_or(not_an_agent)?;
        let agent = config.queues.agent(config.main_address(user)).ok_or(not_an_agent)?.clone();
        // The change could not be written, and the phone must not show it as done.
        if cx.lacks_majority() {
            return Err(Rejection(503, ""));
        }
        let (is_on, queue) = self.read_code(&config.queues, &agent, switch, code)?;
        let change = match switch {
            AgentSwitch::Login => AgentChange { logged_in: Some(is_on), queue, paused: None },
            AgentSwitch::Pause => AgentChange { paused: Some(is_on), ..AgentChange::default() },
        };
        cx.raise(Event::Agent { agent, change });
        Ok(())
    }

    /// The new state of the switch that a code asks for, and the queue if it is only for one.
    fn read_code(
        &self,
        plan: &QueuePlan,
        agent: &Address,
        switch: AgentSwitch,
        code: &AgentCode,
    ) -> Result<(bool, Option<Address>), Rejection> {
        // A pause is always for all queues.
        let own_queue = |name: &str| match switch {
            AgentSwitch::Login => queue_named(plan, agent, name),
            AgentSwitch::Pause => None,
        };
        match code {
            AgentCode::Set(is_on) => Ok((*is_on, None)),
            AgentCode::Leave(name) => {
                let queue = own_queue(name).ok_or(Rejection(403, "Not A Queue Of This Agent"))?;
                Ok((false, Some(queue)))
            }
            // The digits after the code name the agent's key, which toggles, or else a queue to log in to.
            AgentCode::Key(name) => {
                let domain = agent.rsplit_once('@').map_or("", |(_, domain)| domain);
                match (read_key(plan, switch, name, domain), own_queue(name)) {
                    (Some((owner, queue)), _) if owner == *agent => {
                        Ok((!self.is_on(agent, switch, queue.as_ref()), queue))
                    }
                    (None, Some(queue)) => Ok((true, Some(queue))),
                    (Some(_), _) | (None, None) => Err(Rejection(403, "Key Of Another Agent")),
                }
            }
        }
    }

    /// Whether the BLF key of an agent is lit; `None` if the address is not such a key.
    pub(crate) fn state_of_key(&self, cx: &dyn ServiceContext, aor: &str) -> Option<bool> {
        let config = cx.config().registrar.as_ref()?;
        let (key, domain) = aor.rsplit_once('@')?;
        let (switch, AgentCode::Key(name)) = config.policy.codes.read_agent(key)? else {
            return None;
        };
        let (agent, queue) = read_key(&config.queues, switch, &name, domain)?;
        Some(self.is_on(&agent, switch, queue.as_ref()))
    }

    /// Whether an agent is logged in, to `queue` if one is given, or is paused.
    fn is_on(&self, agent: &str, switch: AgentSwitch, queue: Option<&Address>) -> bool {
        // An agent without an entry is logged in and not paused.
        let sign = self.agents.get(agent).cloned().unwrap_or_default();
        match switch {
            AgentSwitch::Login => {
                !sign.is_logged_out && queue.is_none_or(|it| !sign.left.contains(it))
            }
            AgentSwitch::Pause => sign.is_paused,
        }
    }
}

/// The command that updates all BLF keys of an agent.
pub(crate) fn refresh_keys(cx: &dyn ServiceContext, agent: &str) -> Option<ShardCommand> {
    let config = cx.config().registrar.as_ref()?;
    let (name, domain) = agent.rsplit_once('@')?;
    let mut keys: Vec<String> = config.policy.codes.agent_keys(name).collect();
    for (queue, _) in config.queues.queues_of(agent).iter().filter_map(|it| it.rsplit_once('@')) {
        keys.extend(config.policy.codes.agent_keys(&format!("{name}*{queue}")));
    }
    Some(ShardCommand::RefreshKeys(keys.iter().map(|key| format!("{key}@{domain}")).collect()))
}

/// Reports whether this node could call an agent for a callback.
pub(crate) fn report_readiness(cx: &mut dyn ServiceContext) {
    cx.report(WatchReport::Agents(AgentReport::MakesCalls(cx.can_dial())));
}

/// Reports that the phone of an agent has shown by a REGISTER that it is awake.
pub(crate) fn report_registration(cx: &mut dyn ServiceContext, register: &Message) {
    let (Some(plan), Some(registrar)) = (plan_of(cx), cx.registrar()) else { return };
    // Most REGISTERs are not parsed for this.
    if plan.agents().next().is_none() {
        return;
    }
    let uri = register.to().ok().and_then(|to| to.uri().ok());
    let aor = uri.and_then(|uri| registrar.policy().domain_aliases.aor_of(&uri));
    if let Some(agent) = aor.and_then(|aor| plan.agent(&aor)).cloned() {
        cx.report(WatchReport::Agents(AgentReport::Registered(agent)));
    }
}

/// Reports why a call to each of these agents would not ring, for those whose bindings this shard has.
pub(crate) fn report_absences(cx: &mut dyn ServiceContext, agents: &[Address]) {
    let Some(config) = &cx.config().registrar else { return };
    let mut found = Vec::new();
    for agent in agents {
        if cx.owns_user(config.users.resolve(agent)) {
            found.push((agent.clone(), absence(cx, config, agent)));
        }
    }
    if !found.is_empty() {
        cx.report(WatchReport::Agents(AgentReport::Absences(found)));
    }
}

/// The reason why a call to an agent would not ring. Its settings come before the lack of a phone.
fn absence(cx: &dyn ServiceContext, config: &RegistrarConfig, agent: &str) -> Option<Absence> {
    let aor = config.users.resolve(agent);
    match config.settings_of(aor) {
        Some(settings) if settings.do_not_disturb => Some(Absence::DoNotDisturb),
        Some(settings) if config.is_forwarded_away(aor, &settings) => Some(Absence::Forwarded),
        Some(_) | None => lacks_phone(cx, config, agent).then_some(Absence::NoPhone),
    }
}

/// Whether all calls to an agent would go to its phones, and it has none. Only a call can tell that for
/// an outside number, or if a script chooses the targets.
fn lacks_phone(cx: &dyn ServiceContext, config: &RegistrarConfig, agent: &str) -> bool {
    let aor = config.users.resolve(agent);
    let Some(registrar) = cx.registrar() else { return false };
    if cx.is_routed_by_script()
        || !registrar.locate_aor(cx.now(), aor, &Method::Invite, &Device::Any).is_empty()
    {
        return false;
    }
    // The routes may differ for each queue, and may send its calls to a trunk instead.
    config.queues.queues_of(agent).iter().all(|queue| {
        called_user(cx, config, queue, agent).is_some_and(|user| config.users.resolve(&user) == aor)
    })
}

/// The user whose phones the routes choose for the call of a queue to an agent.
fn called_user(
    cx: &dyn ServiceContext,
    config: &RegistrarConfig,
    queue: &str,
    agent: &str,
) -> Option<String> {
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
    let user = cx.config().routing.called_user(cx.users_trunk()?, &query)?;
    // A public number may lead to a user of another domain.
    if config.users.domain_of(&user).is_some_and(|own| own != domain) {
        return None;
    }
    Some(format!("{user}@{domain}"))
}

/// The queue with this name, without its domain, among those of an agent.
fn queue_named(plan: &QueuePlan, agent: &str, name: &str) -> Option<Address> {
    let mut queues = plan.queues_of(agent).iter();
    queues.find(|queue| queue.rsplit_once('@').is_some_and(|(own, _)| own == name)).cloned()
}

/// The agent that a key of this domain names, and its queue if the key is the login for one. `name` is the key
/// without its feature code: `AGENT` or `AGENT*QUEUE`.
fn read_key(
    plan: &QueuePlan,
    switch: AgentSwitch,
    name: &str,
    domain: &str,
) -> Option<(Address, Option<Address>)> {
    if let Some(agent) = plan.agent(&format!("{name}@{domain}")) {
        return Some((agent.clone(), None));
    }
    if switch != AgentSwitch::Login {
        return None;
    }
    let (agent, queue) = name.rsplit_once('*')?;
    let agent = plan.agent(&format!("{agent}@{domain}"))?;
    Some((agent.clone(), Some(queue_named(plan, agent, queue)?)))
}
