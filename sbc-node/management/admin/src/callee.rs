//! The end of `route explain` at the phones' trunk: the user, group, queue or slot that has the number.

use std::sync::Arc;
use std::time::Instant;

use sbc_contract::RegistrarConfig;
use sbc_contract::registrar::{Registrar, is_public_number};
use sbc_contract::routing::{RouteQuery, Table};
use sbc_contract::sip::{Method, UriRef};
use sbc_queue_types::{Address, Queue};

/// Sentences about the callee. `number` is the called number as the trunk gets it.
pub(crate) fn notes(
    config: &RegistrarConfig,
    table: &Table,
    query: &RouteQuery<'_>,
    number: &str,
) -> Vec<String> {
    let method = query.method.unwrap_or(&Method::Invite);
    let tenant = if query.leaves_tenant { Some(query.ruri_host) } else { query.scope };
    let Some(aor) = address(config, tenant, method, number, query.ruri_host) else {
        return vec!["the caller's tenant does not reach that user".to_owned()];
    };
    let aor = config.users.main_address(config.users.resolve(&aor));
    let domain = aor.rsplit('@').next().unwrap_or_default();
    if !config.users.knows(aor) {
        if config.policy.tenants && !config.policy.serves(domain) && !is_public_number(number) {
            return vec!["the callee depends on the tenant: name a caller or a tenant".to_owned()];
        }
        let is_certain = config.knows_all_users() && config.policy.upstream_of(domain).is_none();
        return Vec::from_iter(is_certain.then(|| "no user has that number".to_owned()));
    }
    let plan = &config.queues;
    let mut callee = format!("that is {} {aor}", plan.kind(aor).unwrap_or("user"));
    if config.policy.tenants {
        callee.push_str(&format!(" of tenant {domain}"));
    }
    if *method != Method::Invite {
        return vec![callee];
    }
    let settings = config.settings_of(aor).unwrap_or_default();
    let handling = if let Some(to) = &settings.always {
        Some(format!("it forwards all calls to {to}"))
    } else if settings.do_not_disturb {
        Some("it is set to do not disturb".to_owned())
    } else if let Some(queue) = plan.queue(aor) {
        Some(at_queue(queue, queue.is_open(table.zone(), query.unix_s)))
    } else {
        plan.group(aor).map(|group| format!("it rings {}", some_of(&group.members)))
    };
    [callee].into_iter().chain(handling).collect()
}

/// The address that the registrar finds for a number. `host` is empty if the caller names no domain.
fn address(
    config: &RegistrarConfig,
    tenant: Option<&str>,
    method: &Method,
    number: &str,
    host: &str,
) -> Option<String> {
    let (policy, users) = (Arc::clone(&config.policy), Arc::clone(&config.users));
    let registrar = Registrar::new(policy, users, Arc::clone(&config.replays), Instant::now(), 0);
    let uri = format!("sip:{}", if config.policy.is_own_host(host) { host } else { "sbc.invalid" });
    let uri = UriRef::parse(&uri).ok()?;
    registrar.callee(tenant, method, number, &uri).ok().map(|(aor, _)| aor)
}

fn at_queue(queue: &Queue, is_open: bool) -> String {
    match &queue.fallback {
        _ if queue.is_slot => {
            "a transfer parks a call there, and a user's call fetches it".to_owned()
        }
        _ if is_open => format!("it is open, and the caller waits for {}", some_of(&queue.agents)),
        Some(fallback) => format!("it is closed at that time, so the call goes to {fallback}"),
        None => "it is closed at that time, so the caller gets 480".to_owned(),
    }
}

fn some_of(parties: &[Address]) -> String {
    const SHOWN_MAX: usize = 5;
    match parties.split_at_checked(SHOWN_MAX) {
        Some((shown, rest @ [_, ..])) => format!("{} and {} more", shown.join(", "), rest.len()),
        Some(_) | None => parties.join(", "),
    }
}
