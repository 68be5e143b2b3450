//! The names, numbers and forwardings that a tenant's login may use.
//!
//! Only the operator gives a tenant a number. A refusal is the same for a free number and for that of
//! another tenant, and the same for every foreign domain, whether or not it is served.

use std::collections::BTreeMap;

use hashbrown::HashSet;
use sbc_contract::digest::Algorithm;
use sbc_contract::names::{Claim, Names, Role, has_many_digits, may_be_public, overlapping_rows};
use sbc_files::names;
use tonic::Status;

use super::Tenant;

/// All tenants share the table of users, and the time that each change of it takes.
const USERS_MAX: usize = 10_000;
/// The most addresses and aliases of one user.
const NAMES_MAX: usize = 100;

/// Whether a carrier or a route could take a name for a public number, or a block of them.
fn is_number(name: &str) -> bool {
    let name = names::readable(name);
    may_be_public(&name) || has_many_digits(&name) || name.ends_with('*')
}

impl Tenant {
    /// The name before the domain, if there is no domain or the tenant's own.
    fn local_part<'a>(&self, name: &'a str) -> Option<&'a str> {
        match name.split_once('@') {
            Some((local, domain)) => domain.eq_ignore_ascii_case(&self.domain).then_some(local),
            None => Some(name),
        }
    }

    /// The address of record of a user, queue or agent that is named with or without its domain.
    pub(crate) fn address(&self, name: &str) -> Result<String, Status> {
        let bare = name.strip_prefix("sips:").or(name.strip_prefix("sip:")).unwrap_or(name);
        let local = self.local_part(bare);
        let local = local.ok_or_else(|| Status::not_found(format!("there is no {name:?}")))?;
        Ok(format!("{local}@{}", self.domain))
    }

    /// As [`Tenant::address`], for a user that exists, or that an external directory may have.
    pub(crate) fn user(&self, name: &str) -> Result<String, Status> {
        let (aor, users) = (self.address(name)?, &self.registrar.users);
        if users.knows(&aor) || users.get(&aor).is_some() {
            return Ok(aor);
        }
        let has_directory =
            self.registrar.policy.auth.as_ref().is_some_and(|auth| auth.remote.is_some());
        match has_directory && self.local_part(&aor).is_some_and(|local| !is_number(local)) {
            true => Ok(aor),
            false => Err(Status::not_found(format!("there is no {name:?}"))),
        }
    }

    /// Refuses a target of a call that the tenant's own routes would not judge: a URI, or a name at another host.
    pub(crate) fn check_target(&self, target: &str) -> Result<(), Status> {
        match self.local_part(target.trim()) {
            Some(local) if !local.contains([':', ';', '?', '%']) => Ok(()),
            Some(_) | None => Err(Status::permission_denied(format!(
                "{target:?} is neither a number nor a user of {}",
                self.domain
            ))),
        }
    }

    /// Whether challenges offer an algorithm. An HA1 of a further one would change those of all tenants.
    pub(crate) fn may_use(&self, algorithm: Algorithm) -> bool {
        self.registrar.policy.auth.as_ref().is_none_or(|auth| auth.algorithms.contains(&algorithm))
    }

    /// The tenant's public numbers and blocks, each with the user, group or queue that has it.
    pub(crate) fn numbers(&self) -> BTreeMap<&str, &str> {
        let users = &self.registrar.users;
        let aors = users.iter().flat_map(|(_, user)| &user.aors).map(|aor| (&**aor, &**aor));
        // Only an address with `+` gets the calls of carriers.
        let aors = aors.filter(|(aor, _)| aor.starts_with('+'));
        let own = users.aliases().chain(aors).filter(|(address, _)| self.has(address));
        let named = own.filter_map(|(address, aor)| {
            Some((address.rsplit_once('@')?.0, users.owner_key(aor).unwrap_or(aor)))
        });
        named.filter(|(name, _)| is_number(name)).collect()
    }

    /// Refuses these users if the new ones among them would give the tenant too many.
    pub(crate) fn check_room<'a>(
        &self,
        names: impl Iterator<Item = &'a str>,
    ) -> Result<(), Status> {
        let users = &self.registrar.users;
        let new =
            names.filter(|name| users.get(&format!("{name}@{}", self.domain)).is_none()).count();
        // In a cluster, a removed user leaves a mark.
        let running = self.context.running.load();
        let shared = running.config.users.iter().flat_map(|source| source.shared.iter());
        let marks = shared.filter(|user| user.row.is_none() && user.realm == self.domain()).count();
        let present = users.iter().filter(|(name, _)| self.has(name)).count();
        if new > 0 && new + present + marks > USERS_MAX {
            let why = format!("only the operator can give a tenant more than {USERS_MAX} users");
            return Err(Status::resource_exhausted(why));
        }
        Ok(())
    }

    /// Reads all users once, for any number of checks.
    pub(crate) fn number_rule(&self) -> NumberRule<'_> {
        let users = &self.registrar.users;
        let own = users.iter().filter(|(name, _)| self.has(name));
        NumberRule {
            tenant: self,
            numbers: self.numbers(),
            caller_ids: own.filter_map(|(_, user)| user.caller_id.as_deref()).collect(),
            registry: Names::of(users, true),
        }
    }
}

/// Decides which names and caller IDs a tenant may give its users.
pub(crate) struct NumberRule<'a> {
    tenant: &'a Tenant,
    numbers: BTreeMap<&'a str, &'a str>,
    caller_ids: HashSet<&'a str>,
    registry: Names<'a>,
}

impl NumberRule<'_> {
    /// Whether the tenant has this number or block, or a block around it.
    pub(crate) fn has(&self, number: &str) -> bool {
        if self.numbers.contains_key(number) {
            return true;
        }
        let is_around = |own: &&str| {
            let rest = own.strip_suffix('*').and_then(|block| number.strip_prefix(block));
            let digits = rest.map(|rest| rest.strip_suffix('*').unwrap_or(rest));
            digits.is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()))
        };
        let Some(block) =
            self.numbers.keys().copied().filter(is_around).max_by_key(|own| own.len())
        else {
            return false;
        };
        // The operator may have given a part of the block to another tenant, or to a trunk.
        let is_wider = |name: &str| {
            name != block && name.strip_suffix('*').is_some_and(|it| block.starts_with(it))
        };
        let is_harmless = |it: &&Claim<'_>| {
            it.role == Role::CallerId || it.domain == self.tenant.domain() || is_wider(it.name)
        };
        let table = &self.tenant.routing;
        let around =
            table.rows().numbers.lookup(block.trim_end_matches('*')).map(|(_, row)| row.to);
        let mut rows = overlapping_rows(number, table).into_iter();
        self.registry.overlapping(number).iter().all(is_harmless)
            && rows.all(|row| table.leads_to_phones(&row.to) || around.as_ref() == Some(&row.to))
    }

    /// Checks the name or an address of a user.
    fn check_name(&self, name: &str) -> Result<(), Status> {
        let local = self.tenant.local_part(name).ok_or_else(|| self.refusal(name))?;
        let is_present = self.tenant.registrar.users.has(&self.tenant.address(local)?);
        match !is_number(local) || is_present || self.has(local) {
            true => Ok(()),
            false => Err(self.refusal(name)),
        }
    }

    /// An alias of digits decides which tenant gets a carrier's call, however short it is.
    fn check_alias(&self, alias: &str) -> Result<(), Status> {
        let local = self.tenant.local_part(alias).ok_or_else(|| self.refusal(alias))?;
        let address = self.tenant.address(local)?;
        let is_present = || self.tenant.registrar.users.aliases().any(|(own, _)| own == address);
        let is_word = !is_number(local) && local.contains(char::is_alphabetic);
        match is_word || self.has(local) || is_present() {
            true => Ok(()),
            false => Err(self.refusal(alias)),
        }
    }

    /// A caller ID is a number of the tenant, or one that the operator lets one of its users show.
    fn check_caller_id(&self, id: &str) -> Result<(), Status> {
        let is_own = !id.ends_with('*') && self.has(id);
        match id.is_empty() || is_own || self.caller_ids.contains(id) {
            true => Ok(()),
            false => Err(self.refusal(id)),
        }
    }

    /// Checks the name, the addresses, the aliases and the caller ID of a user. Without `addresses`, it keeps
    /// those that it has.
    pub(crate) fn check_user(
        &self,
        name: &str,
        addresses: Option<&[String]>,
        aliases: &[String],
        caller_id: Option<&str>,
    ) -> Result<(), Status> {
        // The name of a user without addresses is its address.
        let is_new = self.tenant.registrar.users.get(&self.tenant.address(name)?).is_none();
        if is_new || addresses.is_some_and(<[String]>::is_empty) {
            self.check_name(name)?;
        }
        let addresses = addresses.unwrap_or_default();
        if addresses.len() + aliases.len() > NAMES_MAX {
            let why = format!("only the operator can give a user more than {NAMES_MAX} names");
            return Err(Status::resource_exhausted(why));
        }
        addresses.iter().try_for_each(|address| self.check_name(address))?;
        aliases.iter().try_for_each(|alias| self.check_alias(alias))?;
        self.check_caller_id(caller_id.unwrap_or_default())
    }

    fn refusal(&self, name: &str) -> Status {
        let domain = self.tenant.domain();
        Status::permission_denied(format!(
            "\"{name}\" is not of {domain}: the operator assigns numbers"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_is_known_in_any_spelling_and_an_extension_is_not_one() {
        for name in
            ["+49", "0401234", "040-123.4", "%2B49", "%34940222100", "x4940222100", "1*", "*"]
        {
            assert!(is_number(name), "{name}");
        }
        for name in ["100", "123456", "alice", "phone12", "*8"] {
            assert!(!is_number(name), "{name}");
        }
    }
}
