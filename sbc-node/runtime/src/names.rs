//! Asks the registry of names before the users, the numbers or the configuration change.

use std::cell::LazyCell;

use hashbrown::HashSet;
use sbc_config::Config;
use sbc_config::route_check::{Findings, check_new_users};
use sbc_contract::names::{NameTaken, Names, Role, is_held};
use sbc_lists::users::Row;
use sbc_store::journal::{Origin, Step, Subject};
use sbc_store::rows::bucket;
use tonic::Status;

use crate::in_force::Running;

fn names_in(config: &Config) -> Names<'_> {
    let registrar = config.registrar.as_ref();
    registrar.map(|it| Names::of(&it.users, it.policy.tenants)).unwrap_or_default()
}

/// Checks users that are added, or take the place of those with their names. Returns the findings of
/// the routing check for their new names. Blocks.
pub(crate) fn check_users(running: &Running, rows: &[Row]) -> Result<Findings, NameTaken> {
    let Some(source) = running.config.users.as_ref().filter(|_| !rows.is_empty()) else {
        return Ok(Findings::default());
    };
    let new = source.users_of(rows);
    names_in(&running.config).check_new(
        &new,
        |key| new.get(key).is_none(),
        &running.core.routing,
    )?;
    Ok(check_new_users(&running.config, &running.core.routing, &new))
}

/// Checks the users, groups, queues and slots of a new configuration against each other, the users of the
/// cluster and the table of numbers. Blocks.
///
/// # Errors
/// The first new name that is taken.
pub fn check_config(running: &Running, new: &Config) -> Result<(), NameTaken> {
    let (Some(source), Some(new)) = (&running.config.users, &new.registrar) else { return Ok(()) };
    let shared = source.shared.iter().map(|user| source.key(&user.name, &user.realm));
    let shared: HashSet<String> = shared.collect();
    let stays = |key: &str| shared.contains(key);
    names_in(&running.config).check_new(&new.users, stays, &running.core.routing)
}

/// Checks the name of time-limited credentials, with the domain of its tenant. Blocks.
///
/// # Errors
/// It is another spelling of a party's name, or the number of another tenant or of a trunk.
pub fn check_credentials(
    running: &Running,
    name: &str,
    tenant: Option<&str>,
) -> Result<(), NameTaken> {
    let Some(registrar) = &running.config.registrar else { return Ok(()) };
    let served = registrar.policy.domains.iter().map(|domain| &**domain);
    let mut domains = served.filter(|domain| tenant.is_none_or(|tenant| tenant == *domain));
    let is_known = |domain: &str| {
        let aor = format!("{name}@{domain}");
        registrar.users.knows(&aor) || registrar.users.get(tenant.map_or(name, |_| &aor)).is_some()
    };
    if domains.clone().any(is_known) {
        return Ok(());
    }
    let names = names_in(&running.config);
    domains.try_for_each(|domain| names.check_guest(name, domain, &running.core.routing))
}

/// Refuses steps that give a trunk the number of a user, a group or a queue, and those of a portal that are
/// beyond its bounds. The steps lead from the configuration in force to `after`. Blocks.
///
/// # Errors
/// The first such step.
pub fn check_numbers(
    origin: Origin,
    steps: &[Step],
    running: &Running,
    after: &Config,
) -> Result<(), Status> {
    let is_bounded = origin == Origin::Portal && after.portal.is_bounded();
    let names = LazyCell::new(|| names_in(&running.config));
    let is_of_peer = |to: &str| !running.core.routing.leads_to_phones(to);
    for step in steps.iter().filter(|step| step.subject == Subject::Number) {
        let number = &step.key;
        let former = step.old_text().map(|old| bucket::fields(old).0);
        if let Some(to) = former.filter(|_| is_bounded) {
            running
                .config
                .portal
                .check_former_target(number, to)
                .map_err(Status::permission_denied)?;
        }
        let Some((to, fallback)) = step.new_text().map(bucket::fields) else { continue };
        if is_bounded {
            after.portal.check_number(number, to, fallback).map_err(Status::permission_denied)?;
        }
        // An undo brings back a row that was there.
        if origin == Origin::Undo || former.is_some_and(is_of_peer) {
            continue;
        }
        let refusal = || format!("{number} would take calls of a user, a group or a queue");
        if is_bounded && names.overlapping(number).iter().any(|it| it.role != Role::CallerId) {
            return Err(Status::permission_denied(refusal()));
        }
        // An operator may give a trunk a block around such numbers, or a number out of a user's block.
        let registrar = running.config.registrar.as_ref();
        if registrar.is_some_and(|it| is_held(&it.users, number)) && is_of_peer(to) {
            return Err(Status::invalid_argument(refusal()));
        }
    }
    Ok(())
}
