//! The gate between tenants: decides which users a request of a tenant can address.
//!
//! Every request for a user is resolved here, whatever its method and the form of its URI. A
//! `tenant` of `None` means a sender outside all tenants: a trunk, or any sender if domains are not
//! tenants.

use std::time::{Duration, Instant};

use super::auth::is_number;
use super::{ANONYMOUS, Access, Device, Invalid, Registrar, RegistrarPolicy, Users, aor, register};
use crate::net::Flow;
use crate::sip::value::parse_ip;
use crate::sip::{Method, Scheme, UriRef, bare_user, percent_decode};
use crate::user_id::UserId;

/// A number without `+` that has fewer digits than this is an extension or a short alias.
pub(crate) const PUBLIC_DIGITS_MIN: usize = 7;

/// Whether an alias is a number, or a block of numbers, of the public network.
pub fn is_public_number(alias: &str) -> bool {
    let number = alias.strip_suffix('*').unwrap_or(alias);
    is_number(number) && (number.starts_with('+') || number.len() >= PUBLIC_DIGITS_MIN)
}

/// The name or number in a URI, in the form in which routes see it: without escapes, without the
/// parameters of a number, and without the visual separators of a telephone number (RFC 3966 §5.1.1).
pub fn dialled_name(uri: &UriRef<'_>) -> String {
    percent_decode(&bare_user(uri.user().unwrap_or(""), uri.is_phone())).into_owned()
}

/// A request names a user of another tenant, or a GRUU that the SBC did not make. The sender gets 404,
/// whether or not such a user exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotReachable;

/// An operator has given a user without its domain, and the name does not determine the tenant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("name one of {}", .0.join(", "))]
pub struct AmbiguousUser(Vec<String>);

/// The configured users, for routes that take only the requests for them.
#[derive(Clone, Copy)]
pub struct KnownUsers<'a> {
    pub policy: &'a RegistrarPolicy,
    pub users: &'a Users,
}

impl std::fmt::Debug for KnownUsers<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KnownUsers").finish_non_exhaustive()
    }
}

impl<'a> KnownUsers<'a> {
    /// Whether [`Registrar::callee`] finds a configured user for a call to `user` at `host`.
    pub(crate) fn has(self, tenant: Option<&str>, user: &str, host: &'a str) -> bool {
        let domain = match tenant {
            Some(tenant) if !self.policy.is_own_host(host) => tenant,
            Some(_) | None => self.served(user, host),
        };
        let is_public = || is_public_number(user) && self.users.domain_of(user).is_some();
        self.users.knows(&aor::join(user, domain))
            || ((tenant.is_some() || self.policy.is_shared_address(host)) && is_public())
            || self.policy.gruu_key.open(user).is_some()
    }

    /// The served domain that a request to `user` at `host` reaches, if any. A public number belongs to its
    /// holder, unless the host is a tenant's domain with a user of that name.
    pub(crate) fn domain_called(
        self,
        tenant: Option<&'a str>,
        user: &str,
        host: &'a str,
    ) -> Option<&'a str> {
        let named = match tenant {
            Some(tenant) if !self.policy.is_own_host(host) => tenant,
            Some(_) | None => self.served(user, host),
        };
        let may_leave = tenant.is_some() || self.policy.is_shared_address(host);
        let is_public =
            may_leave && is_public_number(user) && !self.users.has(&aor::join(user, named));
        let holder = self.users.domain_of(user).filter(|_| is_public);
        holder.or(self.policy.serves(named).then_some(named))
    }

    /// The served domain that a host stands for.
    pub(super) fn served(self, user: &str, host: &'a str) -> &'a str {
        let host = self.policy.domain_aliases.domain(host);
        match self.policy.serves(host) {
            true => host,
            false if self.policy.tenants => self.users.domain_of(user).unwrap_or(host),
            false => self.policy.domains.first().map_or(host, |d| d),
        }
    }
}

impl RegistrarPolicy {
    /// Whether a host is an address, by which carriers call all tenants even if it is the domain of one.
    fn is_shared_address(&self, host: &str) -> bool {
        self.tenants && parse_ip(host).is_some()
    }

    /// The tenant that confines the requests of a phone. `user` is `None` if the phone is anonymous and
    /// was not challenged.
    pub fn tenant_of<'a>(&self, user: Option<&'a UserId>) -> Option<&'a str> {
        if !self.tenants {
            return None;
        }
        match user.map(UserId::domain).filter(|domain| self.serves(domain)) {
            Some(domain) => Some(domain),
            // Without any authentication, a phone can claim every domain anyway.
            None if self.auth.is_none() && self.upstream.is_empty() => None,
            // Confine the phone to a tenant that has no users.
            None => Some(ANONYMOUS),
        }
    }

    /// Completes the name of a user that an operator gives without its domain: with the only tenant that
    /// has such a user. Names with a domain stay as they are, and so do all names without tenants.
    ///
    /// # Errors
    /// Several tenants have the user, or none is known to have it.
    pub fn qualify(&self, users: &Users, name: &str) -> Result<String, AmbiguousUser> {
        if !self.tenants || name.contains('@') {
            return Ok(name.to_owned());
        }
        let mut choices: Vec<String> = self.domains.iter().map(|d| format!("{name}@{d}")).collect();
        let is_known = |aor: &String| users.knows(aor) || users.get(aor).is_some();
        if choices.iter().any(is_known) {
            choices.retain(is_known);
        }
        match &*choices {
            [only] => Ok(only.clone()),
            _ => Err(AmbiguousUser(choices)),
        }
    }
}

impl Registrar {
    /// The address of record that an authenticated phone of a tenant means by a name at a host that is
    /// no domain, such as its own address or the SBC's.
    pub fn in_own_tenant(&self, access: &Access, user: &str, host: &str) -> Option<String> {
        if !self.policy.tenants || self.policy.is_own_host(host) {
            return None;
        }
        Some(register::called(&self.users, user, access.domain(&self.users)?))
    }

    /// Notes that a user is registered on a flow: its tenant for the realm of later challenges, and its host
    /// for an emergency call while the user directory does not answer.
    pub fn note_flow(&self, now: Instant, aor: &str, flow: &Flow) {
        let Some(flows) = &self.flows else { return };
        let until = now + Duration::from_secs(self.policy.expires_max.into());
        if self.policy.tenants().len() > 1 {
            flows.insert_tenant(flow, aor.rsplit('@').next().unwrap_or_default(), until, now);
        }
        if self.remote.is_some() {
            flows.insert_at_host(flow, aor, until, now);
        }
    }

    /// Whether a URI means a name at this registrar even if no route leads it to the phones. With tenants,
    /// every host does for a phone, because its requests never leave its tenant by their host.
    pub fn is_local(&self, tenant: Option<&str>, uri: &UriRef<'_>) -> bool {
        match uri.scheme() {
            Scheme::Tel => true,
            Scheme::Sip | Scheme::Sips => {
                tenant.is_some() || uri.ip().is_some() || self.policy.is_own_host(uri.host())
            }
            Scheme::Other => false,
        }
    }

    /// The address of record that a `sip:`, `sips:` or `tel:` URI names inside the sender's tenant; `None`
    /// if it names somebody outside.
    pub fn user_at(&self, tenant: Option<&str>, uri: &UriRef<'_>) -> Option<String> {
        self.in_tenant(tenant, &dialled_name(uri), uri).ok().map(|(aor, _)| aor)
    }

    /// The address of record and device that a request names inside the sender's tenant. `user` is the
    /// [`dialled_name`] after number translation, `uri` the Request-URI.
    ///
    /// # Errors
    /// The request names somebody outside.
    pub fn in_tenant(
        &self,
        tenant: Option<&str>,
        user: &str,
        uri: &UriRef<'_>,
    ) -> Result<(String, Device), NotReachable> {
        // A `tel:` URI, an address of the SBC and any unknown host mean the sender's own domain.
        let host = match tenant {
            Some(tenant) if !self.policy.is_own_host(uri.host()) => tenant,
            Some(_) | None => self.served(user, uri.host()),
        };
        let (aor, device) = self.named_at(user, host, uri).map_err(|Invalid| NotReachable)?;
        // Check the resolved domain: a GRUU or the parameter `rd` may have another one than the
        // host.
        let domain = aor.rsplit('@').next().unwrap_or_default();
        if tenant.is_some_and(|tenant| !tenant.eq_ignore_ascii_case(domain)) {
            return Err(NotReachable);
        }
        Ok((aor, device))
    }

    /// Like [`Registrar::in_tenant`], for a request that a route leads to the phones. Calls and messages
    /// also reach other tenants by their public numbers, as they do from a carrier.
    ///
    /// # Errors
    /// The request names somebody outside in another way.
    pub fn callee(
        &self,
        tenant: Option<&str>,
        method: &Method,
        user: &str,
        uri: &UriRef<'_>,
    ) -> Result<(String, Device), NotReachable> {
        let (aor, device) = self.in_tenant(tenant, user, uri)?;
        let asked = match tenant {
            None if self.policy.is_shared_address(uri.host()) => {
                // A GRUU or the parameter `rd` names its domain itself.
                let of_host = self.policy.domain_aliases.domain(uri.host());
                aor.rsplit('@').next().filter(|domain| domain.eq_ignore_ascii_case(of_host))
            }
            Some(_) | None => tenant,
        };
        if let Some(asked) = asked
            && matches!(method, Method::Invite | Method::Message)
            && is_public_number(user)
            // A user of that tenant takes precedence over an equal public number.
            && !self.users.has(&aor::join(user, asked))
            && let Some(domain) = self.users.domain_of(user)
        {
            return Ok((register::called(&self.users, user, domain), device));
        }
        Ok((aor, device))
    }
}
