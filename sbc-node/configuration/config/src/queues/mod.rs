//! Converts ring groups, pickup groups, queues and park slots.
//!
//! The registrar gets each name and alias as those of a user without a password. So routes, tenants,
//! DID numbers and BLF treat them like users, and no user can take their names.

mod agent_call;
mod exits;
pub(super) mod raw;
mod reach;
mod targets;

use std::collections::BTreeMap;
use std::time::Duration;

use sbc_contract::RegistrarConfig;
use sbc_contract::registrar::{RegistrarPolicy, UserSettings, Users};
use sbc_contract::routing::{NumberPattern, RoutingConfig};
use sbc_queue_types::{Address, PriorityRule, Queue, QueuePlan, RingGroup, Tier};
use toml::Spanned;

use self::raw::{ParkText, QueueText, RingGroupText};
pub use self::reach::RouteFault;
pub(super) use self::reach::UnroutedAgents;
use self::targets::Targets;
use super::audio::sound_name;
use super::convert::Context;
use super::raw::File;
use super::value::Span;
use super::{Config, Problem, schedule, users};

const MEMBERS_MAX: usize = 50;
const AGENTS_MAX: usize = 5_000;
const SIZE_MAX: usize = 20_000;
const RANGE_MAX: u64 = 100;
const RING_TIME: Duration = Duration::from_secs(20);

/// The members, agents and fallbacks that only the cluster's users can have, each with its warning.
pub(super) type UnlistedUsers = Vec<(Address, Problem)>;

impl Config {
    /// The agents of a queue to which no route leads.
    pub fn unrouted_agents(&self, queue: &str) -> &[(Address, RouteFault)] {
        self.unrouted_agents.get(queue).map_or(&[], Vec::as_slice)
    }

    /// Warns of the members, agents and fallbacks that are not users. A configuration has the cluster's
    /// users only inside a node.
    pub fn missing_members(&self) -> Vec<Problem> {
        let Some(registrar) = &self.registrar else { return Vec::new() };
        // Only a directory, or the phones themselves, know the users.
        if !registrar.knows_all_users() && registrar.users.is_empty() {
            return Vec::new();
        }
        let missing = self.unlisted_users.iter().filter(|(user, _)| !registrar.users.knows(user));
        missing.map(|(_, warning)| warning.clone()).collect()
    }
}

/// Gives the registrar the names of all groups, queues and slots.
pub(super) fn add_users(
    cx: &mut Context<'_>,
    file: &File,
    policy: &RegistrarPolicy,
    all: &mut Users,
) {
    let groups = file.ring_group.iter().map(Spanned::get_ref);
    let groups = groups.map(|it| (&it.name, &it.domain, &it.aliases, &it.caller_id));
    let queues = file.queue.iter().map(Spanned::get_ref);
    let queues = queues.map(|it| (&it.name, &it.domain, &it.aliases, &it.caller_id));
    for (name, domain, aliases, caller_id) in groups.chain(queues) {
        let caller_id = users::target(cx, caller_id.as_ref());
        let (aor, domain) = add_user(cx, all, policy, name, domain.as_ref(), caller_id);
        for alias in aliases {
            let name = name_in(alias);
            if !is_name(&name) {
                cx.problem(alias.span(), format!("{name:?} is not a number or a name"));
            }
            let address = format!("{name}@{domain}");
            if all.has(&address) || !all.alias(&address, &aor) {
                cx.problem(alias.span(), format!("the alias {address:?} is taken"));
            }
        }
    }
    for park in file.park.iter().map(Spanned::get_ref) {
        for slot in slots(cx, park) {
            add_user(cx, all, policy, &slot, park.domain.as_ref(), None);
        }
    }
}

/// Returns its address and its domain.
fn add_user(
    cx: &mut Context<'_>,
    all: &mut Users,
    policy: &RegistrarPolicy,
    name: &Spanned<String>,
    named_domain: Option<&Spanned<String>>,
    caller_id: Option<Box<str>>,
) -> (String, String) {
    let domain = domain_of(cx, named_domain, name, policy);
    let text = name.get_ref();
    if !is_name(text) {
        cx.problem(name.span(), format!("{text:?} is not a number or a name"));
    }
    let aor = format!("{text}@{domain}");
    let mut is_new = all.insert_service(if policy.tenants { &aor } else { text }, &aor, caller_id);
    // Like a user, it is then reached in every domain.
    if named_domain.is_none() && !policy.tenants {
        for other in policy.domains.iter().skip(1).map(|domain| format!("{text}@{domain}")) {
            is_new &= !all.has(&other) && all.alias(&other, &aor);
        }
    }
    if !is_new {
        cx.problem(
            name.span(),
            format!("a user, group, queue or slot is called \"{text}\" already"),
        );
    }
    (aor, domain)
}

fn is_name(text: &str) -> bool {
    UserSettings::is_target(text) && !text.contains('@')
}

/// A name as it is written, or a number without the blanks and brackets that `numbers set` takes too.
fn name_in(text: &Spanned<String>) -> String {
    let text = text.get_ref();
    let is_spaced =
        !is_name(text) && !text.contains(['@', ';']) && !text.contains(char::is_control);
    let number = text.parse::<NumberPattern>().ok().filter(|_| is_spaced);
    number.map_or_else(|| text.clone(), |number| number.to_string())
}

/// The domain of an entry. `name` is the location for a problem of an entry without one.
fn domain_of(
    cx: &mut Context<'_>,
    domain: Option<&Spanned<String>>,
    name: &Spanned<String>,
    policy: &RegistrarPolicy,
) -> String {
    let Some(domain) = domain else {
        if policy.tenants && policy.domains.len() > 1 {
            cx.problem(name.span(), "with several tenants, the entry needs the setting domain");
        }
        return policy.domains.first().map(ToString::to_string).unwrap_or_default();
    };
    if !policy.serves(domain.get_ref()) {
        cx.problem(domain.span(), format!("the domain \"{}\" is not served", domain.get_ref()));
    }
    domain.get_ref().to_ascii_lowercase()
}

/// The names of the slots, with each range written out.
fn slots(cx: &mut Context<'_>, park: &ParkText) -> Vec<Spanned<String>> {
    let mut all = Vec::new();
    for text in &park.slots {
        let ends = text.get_ref().split_once('-').map(|(first, last)| (first.trim(), last.trim()));
        let range = ends.and_then(|(first, last)| {
            Some((first.len(), first.parse::<u64>().ok()?, last.parse::<u64>().ok()?))
        });
        match range {
            None => all.push(text.clone()),
            Some((width, first, last)) if first <= last && last - first < RANGE_MAX => {
                let name = |number| Spanned::new(text.span(), format!("{number:0width$}"));
                all.extend((first..=last).map(name));
            }
            Some(_) => {
                cx.problem(text.span(), format!("a range rises, and has {RANGE_MAX} slots at most"))
            }
        }
    }
    all
}

/// All groups, queues and slots. The registrar has their names already.
pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &File,
    routing: &RoutingConfig,
    registrar: Option<&RegistrarConfig>,
) -> (QueuePlan, UnlistedUsers, UnroutedAgents) {
    let waiting = file.queue.iter().map(Spanned::span).chain(file.park.iter().map(Spanned::span));
    if let Some(span) = waiting.clone().next().filter(|_| file.calls.anchor_media == Some(false)) {
        cx.problem(
            span,
            "callers hear music only if the media passes the SBC: anchor-media is off",
        );
    }
    let Some(registrar) = registrar else {
        let groups = file.ring_group.iter().map(Spanned::span);
        let mut all = waiting.chain(groups).chain(file.pickup_group.iter().map(Spanned::span));
        if let Some(span) = all.next() {
            cx.dependent(
                span,
                "groups, queues and park slots need a [registrar], which has their numbers",
            );
        }
        return Default::default();
    };
    let policy = &*registrar.policy;
    let mut targets = Targets::new(file, routing, registrar);
    let mut groups = BTreeMap::new();
    for text in file.ring_group.iter().map(Spanned::get_ref) {
        let domain = domain_of(cx, text.domain.as_ref(), &text.name, policy);
        let name = targets.own_name(cx, &text.name, &domain);
        groups.insert(name.clone(), ring_group(cx, &mut targets, text, &name));
    }
    let mut queues = BTreeMap::new();
    for text in file.queue.iter().map(Spanned::get_ref) {
        let domain = domain_of(cx, text.domain.as_ref(), &text.name, policy);
        let name = targets.own_name(cx, &text.name, &domain);
        queues.insert(name.clone(), queue(cx, file, &mut targets, text, &name));
    }
    for text in file.park.iter().map(Spanned::get_ref) {
        for name in slots(cx, text) {
            let domain = domain_of(cx, text.domain.as_ref(), &name, policy);
            let name = targets.own_name(cx, &name, &domain);
            queues.insert(name.clone(), slot(cx, file, &mut targets, text, &name));
        }
    }
    let mut pickup_groups = Vec::new();
    for text in file.pickup_group.iter().map(Spanned::get_ref) {
        let Some(first) = text.members.first() else { continue };
        let domain = domain_of(cx, text.domain.as_ref(), first, policy);
        pickup_groups.push(text.members.iter().map(|it| targets.user(cx, it, &domain)).collect());
    }
    let plan = QueuePlan::new(groups, queues, &pickup_groups);
    targets.check_against(cx, &plan);
    let unrouted = targets.unrouted_agents(&plan);
    (plan, targets.unlisted, unrouted)
}

fn ring_time(cx: &mut Context<'_>, text: Option<&Spanned<Span>>) -> Duration {
    let ring = cx.span(text, RING_TIME);
    if let Some(text) = text.filter(|_| !(1..=600).contains(&ring.as_secs())) {
        cx.problem(text.span(), "ring-time is 1s to 10m");
    }
    ring
}

fn ring_group(
    cx: &mut Context<'_>,
    targets: &mut Targets<'_>,
    text: &RingGroupText,
    name: &Address,
) -> RingGroup {
    if !(1..=MEMBERS_MAX).contains(&text.members.len()) {
        cx.problem(text.name.span(), format!("a ring group has 1 to {MEMBERS_MAX} members"));
    }
    RingGroup {
        members: targets.members(cx, &text.members, name),
        order: text.order,
        ring: ring_time(cx, text.ring_time.as_ref()),
        fallback: targets.fallback(cx, text.fallback.as_ref(), name),
    }
}

/// The agents of all tiers of a queue, and the tiers after the first.
fn tiers(cx: &mut Context<'_>, text: &QueueText) -> (Vec<Spanned<String>>, Vec<Tier>) {
    let mut agents = text.agents.clone();
    let mut tiers: Vec<Tier> = Vec::new();
    for tier in &text.tiers {
        let earliest = tiers.last().map_or(Duration::ZERO, |before| before.after);
        let after = tier.after.map_or(earliest, |span| span.0);
        match tier.agents.first() {
            None => cx.problem(text.name.span(), "a tier has at least one agent"),
            Some(first) if after < earliest => {
                cx.problem(first.span(), "this tier has a shorter after than the tier before it");
            }
            Some(_) => {}
        }
        tiers.push(Tier { first: agents.len(), after });
        agents.extend_from_slice(&tier.agents);
    }
    if text.agents.is_empty() || agents.len() > AGENTS_MAX {
        cx.problem(text.name.span(), format!("a queue has 1 to {AGENTS_MAX} agents"));
    }
    (agents, tiers)
}

fn queue(
    cx: &mut Context<'_>,
    file: &File,
    targets: &mut Targets<'_>,
    text: &QueueText,
    name: &Address,
) -> Queue {
    let (agents, tiers) = tiers(cx, text);
    let plain = Queue::new(sound_name(cx, file, &text.music), targets.members(cx, &agents, name));
    let open =
        text.open.iter().map(|open| schedule::of(cx, &open.days, open.hours.as_ref())).collect();
    let rule = |rule: &raw::PriorityText| PriorityRule {
        callers: rule.callers.clone(),
        dialled: rule.dialled.clone(),
        priority: rule.priority,
    };
    let mut queue = Queue {
        tiers,
        order: text.order,
        greeting: text.greeting.as_ref().map(|sound| sound_name(cx, file, sound)),
        positions: text.positions.iter().map(|sound| sound_name(cx, file, sound)).collect(),
        position_every: cx.span(text.position_every.as_ref(), plain.position_every),
        ring: ring_time(cx, text.ring_time.as_ref()),
        wrap_up: text.wrap_up.map_or(plain.wrap_up, |span| span.0),
        misses_max: text.max_misses.unwrap_or(plain.misses_max),
        size: cx.bounded(text.size.as_ref(), plain.size, 1..=SIZE_MAX),
        open,
        fallback: targets.fallback(cx, text.fallback.as_ref(), name),
        priority: text.priority,
        priorities: text.priorities.iter().map(rule).collect(),
        label: agent_call::label(cx, text),
        acceptance: agent_call::acceptance(cx, file, text),
        ..plain
    };
    exits::add(cx, file, targets, (text, name), &mut queue);
    queue
}

fn slot(
    cx: &mut Context<'_>,
    file: &File,
    targets: &mut Targets<'_>,
    text: &ParkText,
    name: &Address,
) -> Queue {
    let plain = Queue::slot(sound_name(cx, file, &text.music));
    Queue {
        wait_max: cx.span(text.ring_back_after.as_ref(), plain.wait_max),
        ring: ring_time(cx, text.ring_time.as_ref()),
        fallback: targets.fallback(cx, text.fallback.as_ref(), name),
        ..plain
    }
}
