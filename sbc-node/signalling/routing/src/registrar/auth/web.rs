//! Authenticates a user's HTTP request by its SIP credentials (RFC 7616), with the registrar's realms,
//! nonces, locks and protection against replays.

use std::sync::Arc;
use std::time::Instant;

use super::{Access, Guard, Moment, Replays, Users};
use crate::digest::{Denied, HeaderFault, Presented};
use crate::registrar::policy::RegistrarPolicy;
use crate::registrar::remote::{AskUser, DirectoryReply, Remote};

/// The check of one request that acts for an address of record.
pub struct WebLogin<'a> {
    pub policy: &'a RegistrarPolicy,
    pub users: &'a Arc<Users>,
    pub replays: &'a Arc<Replays>,
    pub aor: &'a str,
    /// Its `authorization` is empty if the request has none.
    pub presented: Presented<'a>,
    pub now: Instant,
    /// Unix time.
    pub now_s: u64,
    /// A fresh random number.
    pub salt: u64,
}

/// The reason why a request may not act for the address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebRefusal {
    /// The values of WWW-Authenticate.
    Challenge {
        values: Vec<String>,
        wrong_password: bool,
    },
    Malformed,
    /// The sender is another user, or the registrar checks no passwords of this domain.
    Forbidden,
}

impl WebLogin<'_> {
    fn domain(&self) -> &str {
        self.aor.rsplit('@').next().unwrap_or_default()
    }

    /// A guard that knows only the realm of the address, and the registrar's own.
    fn guard(&self) -> Option<Guard> {
        let (policy, domain) = (self.policy, self.domain());
        let is_elsewhere =
            policy.upstream_of(domain).is_some() || policy.of_other_cells.contains(domain);
        if is_elsewhere || !policy.serves(domain) {
            return None;
        }
        let tenant = Vec::from_iter(policy.tenants.then(|| Box::from(domain)));
        Some(Guard::new(
            policy.auth.as_ref()?,
            self.users.clone(),
            self.replays.clone(),
            Vec::new(),
            &tenant,
            policy.domain_aliases.clone(),
        ))
    }

    fn moment(&self) -> Moment {
        Moment { now: self.now, now_s: self.now_s, salt: self.salt }
    }

    /// The cache of a user directory, for this one request. A directory that makes its own challenges is
    /// not asked.
    fn remote(&self) -> Option<Remote> {
        let policy = self.policy.auth.as_ref()?.remote.filter(|policy| !policy.challenges)?;
        let mut remote = Remote::new(policy);
        remote.tenants = self.policy.tenants;
        Some(remote)
    }

    /// The user to look up in the user directory before [`WebLogin::check`].
    pub fn missing_user(&self) -> Option<AskUser> {
        let (remote, guard) = (self.remote()?, self.guard()?);
        let realm = guard.tenant(Some(self.domain()));
        let credentials = Guard::for_directory(&realm, &self.presented, &remote, self.moment())?;
        if guard.needs_no_lookup(&realm, credentials.username) {
            return None;
        }
        let ask = AskUser::of(&credentials, self.aor, self.presented.method);
        Some(AskUser { is_tenant: remote.tenants, ..ask })
    }

    /// Returns the main address of the user.
    ///
    /// # Errors
    /// The sender has not proved that it owns the address.
    pub fn check(&self, found: Option<(&AskUser, &DirectoryReply)>) -> Result<&str, WebRefusal> {
        let guard = self.guard().ok_or(WebRefusal::Forbidden)?;
        let realm = guard.tenant(Some(self.domain()));
        let mut remote = self.remote();
        if let (Some(remote), Some((ask, reply))) = (&mut remote, found) {
            remote.learn(self.policy, self.users, self.now, ask, reply);
        }
        let proven = match self.presented.authorization {
            "" => Err(Denied::WrongRealm),
            _ => guard.verify(&realm, &self.presented, remote.as_ref(), self.moment(), &|| false),
        };
        let admitted: Result<Option<Access>, Denied> =
            proven.map(|access| self.users.admit(access));
        let aor = self.users.resolve(self.aor);
        let (stale, wrong_password) = match admitted {
            Ok(Some(access)) if access.owns(self.users, aor) => {
                return Ok(self.users.main_address(aor));
            }
            Ok(Some(_)) => return Err(WebRefusal::Forbidden),
            // The right password of a locked user is no guess.
            Ok(None) => (false, false),
            Err(Denied::WrongRealm | Denied::Malformed(HeaderFault::NotDigest)) => (false, false),
            Err(Denied::Malformed(_) | Denied::WrongUri) => return Err(WebRefusal::Malformed),
            Err(Denied::Stale | Denied::ForeignNonce) => (true, false),
            Err(Denied::WrongAlgorithm | Denied::WrongPassword) => (false, true),
        };
        let values = realm.server.challenge(self.now_s, self.salt, self.presented.source, stale);
        Err(WebRefusal::Challenge { values, wrong_password })
    }
}
