//! Resolves and checks the members, agents and fallbacks of groups, queues and slots.

use std::ops::Range;

use hashbrown::HashSet;
use sbc_contract::RegistrarConfig;
use sbc_contract::registrar::is_public_number;
use sbc_contract::routing::{RouteConfig, RouteTarget, RoutingConfig};
use sbc_queue_types::{Address, QueuePlan};
use toml::Spanned;

use super::reach::{Reach, RouteFault, UnroutedAgents};
use super::{UnlistedUsers, is_name, name_in};
use crate::convert::Context;
use crate::raw::File;

/// The name of an agent's row in the cluster has 128 bytes at most.
const ADDRESS_BYTES_MAX: usize = 110;

pub(super) struct Targets<'a> {
    routing: &'a RoutingConfig,
    registrar: &'a RegistrarConfig,
    /// The cluster may have users that the file does not show.
    has_cluster: bool,
    reach: Option<Reach<'a>>,
    has_script: bool,
    members: Vec<(Address, Range<usize>)>,
    /// The owner of each fallback, and its location.
    fallbacks: Vec<(Address, Range<usize>)>,
    /// The parties that a caller's key leads to.
    chosen: Vec<(Address, Range<usize>)>,
    pub(super) unlisted: UnlistedUsers,
}

fn domain_in(address: &str) -> &str {
    address.rsplit_once('@').map_or("", |(_, domain)| domain)
}

impl<'a> Targets<'a> {
    pub(super) fn new(
        file: &File,
        routing: &'a RoutingConfig,
        registrar: &'a RegistrarConfig,
    ) -> Self {
        let has_cluster = file.cluster.is_some();
        Targets {
            routing,
            registrar,
            has_cluster,
            reach: Reach::new(routing, registrar),
            has_script: file.script.is_some(),
            members: Vec::new(),
            fallbacks: Vec::new(),
            chosen: Vec::new(),
            unlisted: Vec::new(),
        }
    }

    /// The address of a group, a queue or a slot.
    pub(super) fn own_name(
        &self,
        cx: &mut Context<'_>,
        name: &Spanned<String>,
        domain: &str,
    ) -> Address {
        if self.registrar.policy.upstream_of(domain).is_some() {
            cx.problem(
                name.span(),
                format!("\"{domain}\" has an upstream registrar, which serves its numbers"),
            );
        }
        self.refuse_emergency(cx, name);
        format!("{}@{domain}", name.get_ref()).into()
    }

    /// `None` if a script may choose other targets.
    fn deciding_routes(&self) -> Option<&Reach<'a>> {
        self.reach.as_ref().filter(|_| !self.has_script)
    }

    pub(super) fn unrouted_agents(&self, plan: &QueuePlan) -> UnroutedAgents {
        self.reach.as_ref().map(|reach| reach.unrouted_agents(plan)).unwrap_or_default()
    }

    pub(super) fn members(
        &mut self,
        cx: &mut Context<'_>,
        texts: &[Spanned<String>],
        of: &str,
    ) -> Vec<Address> {
        let mut seen = HashSet::new();
        let mut all = Vec::new();
        for text in texts {
            let member = self.party(cx, text, of);
            if !seen.insert(member.clone()) {
                cx.problem(text.span(), format!("\"{}\" is there twice", text.get_ref()));
            }
            self.members.push((member.clone(), text.span()));
            all.push(member);
        }
        all
    }

    pub(super) fn fallback(
        &mut self,
        cx: &mut Context<'_>,
        text: Option<&Spanned<String>>,
        of: &Address,
    ) -> Option<Address> {
        let text = text?;
        self.fallbacks.push((of.clone(), text.span()));
        Some(self.party(cx, text, of))
    }

    /// The party of a key. It makes no loop, because the caller has to press the key each time.
    pub(super) fn chosen(
        &mut self,
        cx: &mut Context<'_>,
        text: &Spanned<String>,
        of: &Address,
    ) -> Address {
        let to = self.party(cx, text, of);
        if to == *of {
            cx.problem(text.span(), "the DTMF digit leads back into the same queue");
        }
        self.chosen.push((to.clone(), text.span()));
        to
    }

    /// A member of a pickup group.
    pub(super) fn user(
        &mut self,
        cx: &mut Context<'_>,
        text: &Spanned<String>,
        domain: &str,
    ) -> Address {
        let user = self.address(cx, text, domain);
        if !self.registrar.users.knows(&user) {
            self.unknown(cx, text, &user, format!("there is no user \"{user}\""));
        }
        self.members.push((user.clone(), text.span()));
        user
    }

    /// A user, or a number that leaves by a trunk, which the group, queue or slot `by` calls.
    fn party(&mut self, cx: &mut Context<'_>, text: &Spanned<String>, by: &str) -> Address {
        let address = self.address(cx, text, domain_in(by));
        let name = &name_in(text);
        self.refuse_emergency(cx, text);
        if !self.registrar.users.knows(&address) && !is_public_number(name) && !self.has_route(name)
        {
            let message = format!("there is no user \"{address}\", and no route names that number");
            self.unknown(cx, text, &address, message);
        }
        if let Some(RouteFault { why, .. }) =
            self.deciding_routes().and_then(|reach| reach.obstacle(by, &address))
        {
            cx.warning(text.span(), format!("no route leads from {by} to \"{name}\": {why}"));
        }
        address
    }

    fn address(&self, cx: &mut Context<'_>, text: &Spanned<String>, domain: &str) -> Address {
        let name = &name_in(text);
        let address = format!("{name}@{domain}");
        if !is_name(name) || address.len() > ADDRESS_BYTES_MAX {
            let message =
                format!("{name:?} is neither a number nor the name of a user without its domain");
            cx.problem(text.span(), message);
        }
        let users = &self.registrar.users;
        // Each number in the block of a PBX is a party of its own.
        if users.block(&address).is_some() {
            return address.into();
        }
        users.main_address(users.resolve(&address)).into()
    }

    fn refuse_emergency(&self, cx: &mut Context<'_>, text: &Spanned<String>) {
        if self.routing.admission.emergency.iter().any(|number| **number == *name_in(text)) {
            cx.problem(text.span(), format!("{} is an emergency number", text.get_ref()));
        }
    }

    /// Whether a route names a number, and leads it elsewhere than to the phones.
    fn has_route(&self, number: &str) -> bool {
        let leaves = |route: &&RouteConfig| match &route.target {
            RouteTarget::To(target) => !self.registrar.trunks.contains(target),
            RouteTarget::Table(_) | RouteTarget::Numbers => true,
            RouteTarget::Reject(_) | RouteTarget::OwnUri => false,
        };
        let mut patterns =
            self.routing.routes.iter().filter(leaves).flat_map(|route| &route.matches.ruri);
        patterns.any(|pattern| pattern.holds(number))
    }

    fn unknown(
        &mut self,
        cx: &mut Context<'_>,
        text: &Spanned<String>,
        user: &Address,
        message: String,
    ) {
        if self.has_cluster {
            self.unlisted.push((user.clone(), cx.at(&text.span(), message)));
        } else if self.registrar.knows_all_users() {
            cx.mistake(text.span(), message);
        } else if !self.registrar.users.is_empty() {
            cx.warning(text.span(), format!("{message}, as far as the files show"));
        }
    }

    /// The checks that need all groups, queues and slots.
    pub(super) fn check_against(&self, cx: &mut Context<'_>, plan: &QueuePlan) {
        for (member, span) in self.members.iter().filter(|(member, _)| plan.serves(member)) {
            let message =
                format!("{member} is a group, a queue or a slot, so it cannot be a member");
            cx.problem(span.clone(), message);
        }
        for (_, span) in self.chosen.iter().filter(|(to, _)| plan.is_slot(to)) {
            cx.problem(span.clone(), "a DTMF digit cannot lead to a park slot");
        }
        for (owner, span) in &self.fallbacks {
            let path = self.path_from(plan, owner);
            if path.get(1).is_some_and(|fallback| plan.is_slot(fallback)) {
                cx.problem(span.clone(), "a park slot cannot be a fallback");
            } else if path.len() > 1 && path.last() == Some(owner) {
                cx.problem(span.clone(), format!("the fallbacks form a loop: {}", path.join(", ")));
            }
        }
    }

    /// The addresses that a call passes if nobody answers, up to the first that it comes to again.
    fn path_from(&self, plan: &QueuePlan, first: &Address) -> Vec<Address> {
        let mut path = vec![first.clone()];
        while let Some(next) = path.last().and_then(|last| self.next_after(plan, last)) {
            let is_again = path.contains(&next);
            path.push(next);
            if is_again {
                break;
            }
        }
        path
    }

    fn next_after(&self, plan: &QueuePlan, address: &str) -> Option<Address> {
        if let Some(group) = plan.group(address) {
            return group.fallback.clone();
        }
        if let Some(queue) = plan.queue(address) {
            return queue.fallback.clone();
        }
        let users = &self.registrar.users;
        let to = users.owner(address)?.settings.as_ref()?.always.as_ref()?;
        let to =
            if to.contains('@') { to.to_string() } else { format!("{to}@{}", domain_in(address)) };
        Some(users.main_address(users.resolve(&to)).into())
    }
}
