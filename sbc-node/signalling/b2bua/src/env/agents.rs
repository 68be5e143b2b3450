//! The agents of queues as the configuration has them: the settings that take one out, and the names in its codes.

use crate::contract::RegistrarConfig;
use crate::queues::{Absence, Address, QueuePlan};
use crate::registrar::{AgentSwitch, UserSettings};

/// The setting that takes a user out of its groups and queues.
pub(crate) fn absence(
    config: &RegistrarConfig,
    aor: &str,
    settings: &UserSettings,
) -> Option<Absence> {
    if settings.do_not_disturb {
        return Some(Absence::DoNotDisturb);
    }
    let to = settings.always.as_deref()?;
    let (_, domain) = aor.rsplit_once('@')?;
    let to = if to.contains('@') { to.to_owned() } else { format!("{to}@{domain}") };
    // An agent forwards its number to its queue so that all callers wait in one line.
    let own = config.queues.queues_of(config.users.main_address(aor));
    let to = config.users.resolve(&to);
    own.iter().all(|queue| **queue != *to).then_some(Absence::Forwarded)
}

/// The queue with this name among those of an agent.
pub(crate) fn queue_named(plan: &QueuePlan, agent: &str, name: &str) -> Option<Address> {
    let is_named = |queue: &&Address| queue.rsplit_once('@').is_some_and(|(own, _)| own == name);
    plan.queues_of(agent).iter().find(is_named).cloned()
}

/// The agent that a key of this domain names, and its queue if the key is the login for one.
pub(crate) fn read_key(
    plan: &QueuePlan,
    switch: AgentSwitch,
    name: &str,
    domain: &str,
) -> Option<(Address, Option<Address>)> {
    if let Some(agent) = plan.agent(&format!("{name}@{domain}")) {
        return Some((agent.clone(), None));
    }
    let (agent, queue) = name.rsplit_once('*').filter(|_| switch == AgentSwitch::Login)?;
    let agent = plan.agent(&format!("{agent}@{domain}"))?;
    Some((agent.clone(), Some(queue_named(plan, agent, queue)?)))
}
