//! Decides whether a subscription or a publication has outlived the login that created it.
//!
//! Such state stores the [`PasswordId`] of its user, also in its replicated row. Every node can then
//! judge the state from its own configuration, even if it was not running when the user changed.

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use hashbrown::HashSet;

use super::{RegistrarPolicy, User, Users, contact_key};
use crate::sip::Method;

/// A short hash of an HA1, which identifies one password of one user. It is stored in replicated rows,
/// so it must be the same on all nodes and in all releases.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct PasswordId(NonZeroU32);

impl PasswordId {
    /// The id of a user's password; `None` for a locked user.
    pub fn of(user: &User) -> Option<PasswordId> {
        PasswordId::all_of(user).next()
    }

    /// One id for each algorithm, so that adding an HA1 does not count as a new password.
    fn all_of(user: &User) -> impl Iterator<Item = PasswordId> {
        ha1_values(user).into_iter().flatten().map(|ha1| {
            let bits = u32::try_from(contact_key(&ha1.to_ascii_lowercase()) >> 32).unwrap_or(0);
            PasswordId(NonZeroU32::new(bits).unwrap_or(NonZeroU32::MIN))
        })
    }

    /// Reads the field of a replicated row.
    pub fn from_stored(bits: Option<u32>) -> Option<PasswordId> {
        bits.and_then(NonZeroU32::new).map(PasswordId)
    }

    pub fn to_stored(self) -> u32 {
        self.0.get()
    }
}

impl fmt::Debug for PasswordId {
    /// Omits the value, against which passwords could be guessed offline.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PasswordId")
    }
}

fn ha1_values(user: &User) -> [Option<&str>; 3] {
    [&user.md5, &user.sha256, &user.sha512_256].map(Option::as_deref)
}

/// The rule that revokes a user's state after a new password, a lock or a removal.
#[derive(Clone)]
pub struct Revocation {
    policy: Arc<RegistrarPolicy>,
    users: Arc<Users>,
}

impl Revocation {
    pub fn new(policy: Arc<RegistrarPolicy>, users: Arc<Users>) -> Revocation {
        Revocation { policy, users }
    }

    /// Whether the SBC checks the password for an address. A core registrar authenticates its own users.
    fn authenticates(&self, aor: &str) -> bool {
        self.policy.auth.is_some() && self.policy.upstream_of(domain_of(aor)).is_none()
    }

    /// The current password of the user with this address, for state that does not record one.
    pub fn current_password(&self, aor: &str) -> Option<PasswordId> {
        if !self.authenticates(aor) {
            return None;
        }
        self.users.owners(aor).find_map(PasswordId::of)
    }

    /// Whether no user of an address has this password any more. Users that share an address have
    /// separate passwords, so a change to one of them does not affect the others.
    pub fn is_password_revoked(&self, aor: &str, password: PasswordId) -> bool {
        let mut current = self.users.owners(aor).flat_map(PasswordId::all_of);
        self.authenticates(aor) && !current.any(|id| id == password)
    }

    /// Whether a subscription of this user must end. Without a `password`, as for a user of a database,
    /// only a lock or a removal can be detected.
    pub fn is_subscriber_revoked(&self, aor: &str, password: Option<PasswordId>) -> bool {
        if let Some(password) = password {
            return self.is_password_revoked(aor, password);
        }
        let Some(auth) = self.policy.auth.as_ref().filter(|_| self.authenticates(aor)) else {
            return false;
        };
        if self.users.knows(aor) {
            return self.users.is_locked(aor) && self.current_password(aor).is_none();
        }
        let needs_no_entry = auth.remote.is_some()
            || auth.ephemeral.is_some()
            || auth.open.contains(&Method::Subscribe);
        !needs_no_entry
    }

    /// The addresses whose state may have been valid with the users of `before`, and revoked with the
    /// current ones. Checking only these keeps a reload fast with a million subscriptions.
    pub fn changed_addresses<'a>(&self, before: &'a Users) -> HashSet<&'a str> {
        if std::ptr::eq(before, &*self.users) {
            return HashSet::new();
        }
        let is_same =
            |old: &User, new: &User| ha1_values(old) == ha1_values(new) && old.aors == new.aors;
        let changed = before
            .iter()
            .filter(|(name, old)| !self.users.get(name).is_some_and(|new| is_same(old, new)));
        changed.flat_map(|(_, old)| &old.aors).map(|aor| &**aor).collect()
    }
}

fn domain_of(aor: &str) -> &str {
    aor.rsplit_once('@').map_or("", |(_, domain)| domain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_id_is_stable_and_hidden_from_debug_output() {
        let user = User { md5: Some("ABC".into()), ..User::default() };
        let id = PasswordId::of(&user).expect("a password");
        // The SHA-256 of "abc" begins with these bytes (FIPS 180-2).
        assert_eq!(id.to_stored(), 0xba78_16bf);
        assert_eq!(PasswordId::from_stored(Some(0xba78_16bf)), Some(id));
        assert_eq!(format!("{id:?}"), "PasswordId");
        assert_eq!(PasswordId::of(&User::default()), None);
    }
}
