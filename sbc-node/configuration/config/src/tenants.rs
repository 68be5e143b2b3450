//! Checks the users and tenants that routes and bots name, and that no name or number belongs to two parties.

use sbc_contract::RegistrarConfig;
use sbc_contract::names::{Claim, Names, Role};
use sbc_contract::registrar::{RegistrarPolicy, is_public_number};
use toml::Spanned;

use super::bot::Bot;
use super::convert::Context;
use super::raw;

pub(super) fn check(cx: &mut Context<'_>, file: &raw::File, registrar: Option<&RegistrarConfig>) {
    for route in &file.route {
        senders(cx, route.get_ref(), registrar);
        if route.get_ref().for_users && file.registrar.is_none() {
            cx.dependent(route.span(), "for-users of a route needs a [registrar]");
        }
    }
    for bot in file.trunk.iter().filter_map(|trunk| trunk.get_ref().bot.as_ref()) {
        bot_owner(cx, bot, registrar);
    }
    let (Some(registrar), Some(raw)) = (registrar, &file.registrar) else { return };
    for_users(cx, file, registrar);
    for (one, other) in Names::of(&registrar.users, registrar.policy.tenants).conflicts() {
        // Earlier releases and other servers accept the other kinds. A reload refuses new ones.
        if one.is_contested_by(other) {
            cx.mistake(raw.span(), conflict(one, other));
        } else {
            cx.warning(raw.span(), conflict(one, other));
        }
    }
}

/// Checks `tenant` and `numbers` of a bot, and warns of a bot that lacks a limit which it needs.
fn bot_owner(cx: &mut Context<'_>, bot: &Spanned<Bot>, registrar: Option<&RegistrarConfig>) {
    let raw = bot.get_ref();
    let registrar = registrar.filter(|registrar| registrar.policy.tenants);
    let Some(tenant) = &raw.tenant else {
        let makes_calls = raw.numbers.as_ref().is_none_or(|numbers| !numbers.is_empty());
        if registrar.is_some() && makes_calls {
            let message = "this bot belongs to no tenant, so it can call the extensions of all \
                tenants: set tenant and numbers, or numbers = [] if it makes no calls";
            cx.warning(bot.span(), message);
        } else if raw.numbers.is_none() && raw.has_calls_resource() {
            cx.warning(bot.span(), "this bot can present any caller ID: list its own in numbers");
        }
        return;
    };
    let domain = tenant.get_ref();
    let Some(RegistrarConfig { policy, users, .. }) = registrar else {
        return cx.dependent(tenant.span(), "tenant of a bot needs a [registrar] with tenants");
    };
    if !policy.serves(domain) {
        return cx.problem(tenant.span(), format!("the domain \"{domain}\" is not served"));
    }
    let names = Names::of(users, true);
    for number in raw.numbers.iter().flatten().filter(|it| is_public_number(it.get_ref())) {
        let claims = names.overlapping(number.get_ref());
        let is_foreign = |claim: &&Claim<'_>| {
            claim.role != Role::CallerId && !claim.domain.eq_ignore_ascii_case(domain)
        };
        if let Some(Claim { domain, name, .. }) = claims.into_iter().find(is_foreign) {
            cx.warning(number.span(), format!("the bot could present {name}, which {domain} has"));
        }
    }
}

fn conflict(one: &Claim<'_>, other: &Claim<'_>) -> String {
    let Claim { holder, name, domain, .. } = one;
    if one.role == Role::CallerId {
        format!("{holder:?} shows the number {name}, which {} has", other.domain)
    } else if *domain == other.domain {
        format!(
            "{name:?} of {holder:?} and {:?} of {:?} are the same name",
            other.name, other.holder
        )
    } else if one.is_contested_by(other) {
        format!(
            "{domain} and {} have the number {name}: calls to it reach none of them",
            other.domain
        )
    } else {
        format!("{domain} has the number {name}, which {} has as {}", other.domain, other.name)
    }
}

/// `for-users` does not ask the user directory. The calls for its users would go on to the next route,
/// which usually leads to a carrier.
fn for_users(cx: &mut Context<'_>, file: &raw::File, registrar: &RegistrarConfig) {
    const MESSAGE: &str = "for-users does not know the users of a database or RADIUS, so their \
        calls take the next route: match their names by ruri-regex";
    if registrar.policy.auth.as_ref().is_none_or(|auth| auth.remote.is_none()) {
        return;
    }
    for route in file.route.iter().filter(|route| route.get_ref().for_users) {
        // The route may be meant for the users of the configuration or of a file.
        let has_file = file.registrar.as_ref().is_some_and(|r| r.get_ref().users_file.is_some());
        if has_file || !registrar.users.is_empty() {
            cx.warning(route.span(), MESSAGE);
        } else {
            cx.mistake(route.span(), MESSAGE);
        }
    }
}

/// Checks `user` and `tenant` of a route. A wrong name there would silently lift a barring.
fn senders(cx: &mut Context<'_>, route: &raw::Route, registrar: Option<&RegistrarConfig>) {
    let Some(RegistrarConfig { policy, users, .. }) = registrar else {
        if let Some(name) = route.user.first().or(route.tenant.first()) {
            cx.dependent(name.span(), "user and tenant of a route need a [registrar]");
        }
        return;
    };
    for domain in route.tenant.iter().filter(|domain| !policy.serves(domain.get_ref())) {
        cx.problem(domain.span(), format!("the domain \"{}\" is not served", domain.get_ref()));
    }
    for user in &route.user {
        if user.get_ref().rsplit_once('@').is_some_and(|(_, domain)| !policy.serves(domain)) {
            cx.problem(user.span(), format!("\"{}\" is not of a domain served", user.get_ref()));
        }
        if let Some(message) = ambiguity(user, policy) {
            cx.problem(user.span(), message);
        }
        let first = users.main_address(users.resolve(user.get_ref()));
        if first != user.get_ref() {
            cx.mistake(user.span(), format!("routes know this user by its first address, {first}"));
        }
    }
}

/// The complaint about a name without a domain, if there are several tenants.
pub(super) fn ambiguity(name: &Spanned<String>, policy: &RegistrarPolicy) -> Option<String> {
    let name = name.get_ref();
    if !policy.tenants || policy.domains.len() < 2 || name.contains('@') {
        return None;
    }
    let choices: Vec<String> = policy.domains.iter().map(|d| format!("{name}@{d}")).collect();
    Some(format!("\"{name}\" does not tell its tenant: name one of {}", choices.join(", ")))
}
