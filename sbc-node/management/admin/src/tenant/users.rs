//! The names, numbers and forwardings that a tenant's login may use.
//!
//! Only the operator gives a tenant a number. A refusal is the same for a free number and for that of
//! another tenant, and the same for every foreign domain, whether or not it is served.

use std::collections::BTreeMap;

use hashbrown::HashSet;
use sbc_core::digest::Algorithm;
use sbc_core::registrar::names::{Names, Role};
use sbc_files::names;
use tonic::Status;

use super::Tenant;

/// A name that begins with fewer digits is an extension.
const PUBLIC_DIGITS_MIN: usize = 7;
/// All tenants share the table of users, and the time that each change of it takes.
const USERS_MAX: usize = 10_000;

/// Whether a carrier or a route could take a name for a public number, or a block of them.
fn is_number(name: &str) -> bool {
    let name = names::readable(name);
    let head = name.split(char::is_alphabetic).next().unwrap_or_default();
    let digits = head.chars().filter(|c| c.is_numeric()).count();
    digits >= PUBLIC_DIGITS_MIN || head.contains('+') || name.ends_with('*')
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
        if new > 0 && new + users.iter().filter(|(name, _)| self.has(name)).count() > USERS_MAX {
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
        // The operator may have given a part of the block to another tenant.
        self.numbers.keys().any(is_around)
            && self
                .registry
                .overlapping(number)
                .iter()
                .all(|it| it.role == Role::CallerId || it.domain == self.tenant.domain())
    }

    /// Checks the name, an address or an alias of a user.
    fn check_name(&self, name: &str) -> Result<(), Status> {
        match self.tenant.local_part(name) {
            Some(local) if !is_number(local) || self.has(local) => Ok(()),
            Some(_) | None => Err(self.refusal(name)),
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

    /// Checks the name, the addresses, the aliases and the caller ID of a user.
    pub(crate) fn check_user(
        &self,
        name: &str,
        names: [&[String]; 2],
        caller_id: Option<&str>,
    ) -> Result<(), Status> {
        // The operator may have named a user that has other addresses like a number.
        if self.tenant.registrar.users.get(&self.tenant.address(name)?).is_none() {
            self.check_name(name)?;
        }
        names.into_iter().flatten().try_for_each(|name| self.check_name(name))?;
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
            ["+49", "0401234", "040-123.4", "%2B49", "%34940222100", "4940222100x", "1*", "*"]
        {
            assert!(is_number(name), "{name}");
        }
        for name in ["100", "123456", "alice", "phone0011223344", "*8"] {
            assert!(!is_number(name), "{name}");
        }
    }
}
