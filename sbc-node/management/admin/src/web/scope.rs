//! The three parts of the HTTP API. Each has a token that opens no other part. The token of a tenant
//! opens its share of the first two.

use std::time::Duration;

use axum::http::{HeaderMap, Method, header};
use sbc_base::secret::Secret;
use sbc_runtime::Context;
use sha2::{Digest as _, Sha256};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Applications,
    Provisioning,
    Configuration,
}

impl Scope {
    pub(super) const ALL: [Scope; 3] =
        [Scope::Applications, Scope::Provisioning, Scope::Configuration];

    /// The router matches the same text, without decoding or normalising it.
    pub(super) fn of_path(path: &str) -> Scope {
        match path.split('/').nth(2) {
            Some(
                "trunks" | "groups" | "numbers" | "blocked-callers" | "provisioned-users"
                | "changes",
            ) => Scope::Provisioning,
            Some("config") => Scope::Configuration,
            Some(_) | None => Scope::Applications,
        }
    }

    /// The key of its token in `[control]`.
    pub(super) fn key(self) -> &'static str {
        match self {
            Scope::Applications => "token",
            Scope::Provisioning => "provision-token",
            Scope::Configuration => "config-token",
        }
    }
}

/// The holder of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Holder {
    Operator(Scope),
    Tenant(String),
    /// The bot of this trunk, whose credentials are no token and open only `twilio.rs`.
    Bot(String),
}

impl Holder {
    /// The holder of a request's token. It compares digests, so that the time reveals nothing about a
    /// token.
    pub(super) fn of(context: &Context, headers: &HeaderMap) -> Option<Holder> {
        let running = context.running.load();
        let control = running.config.control.as_ref()?;
        let given = Sha256::digest(bearer_token(headers.get(header::AUTHORIZATION)?.as_bytes())?);
        let fits = |token: &Secret| Sha256::digest(token.expose()) == given;
        let scope = Scope::ALL.into_iter().find(|scope| {
            let token = match scope {
                Scope::Applications => &control.token,
                Scope::Provisioning => &control.provision_token,
                Scope::Configuration => &control.config_token,
            };
            token.as_ref().is_some_and(fits)
        });
        scope.map(Holder::Operator).or_else(|| {
            let (domain, _) = control.tenant_tokens.iter().find(|(_, token)| fits(token))?;
            Some(Holder::Tenant(domain.clone()))
        })
    }

    /// Its name in the audit log and in the list of versions.
    pub(super) fn account(&self) -> String {
        match self {
            Holder::Operator(Scope::Applications) => "application".to_owned(),
            Holder::Operator(scope) => scope.key().to_owned(),
            Holder::Tenant(domain) => format!("token of {domain}"),
            Holder::Bot(trunk) => format!("bot of {trunk}"),
        }
    }
}

/// The limits of a request's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BodyLimit {
    pub(super) bytes_max: usize,
    pub(super) within: Duration,
}

impl BodyLimit {
    const COMMAND: BodyLimit = BodyLimit { bytes_max: 16 << 10, within: Duration::from_secs(15) };
    /// A form with TwiML, which must fit into a row of the cluster.
    const FORM: BodyLimit = BodyLimit { bytes_max: 48 << 10, ..BodyLimit::COMMAND };
    pub(super) const EDITS: BodyLimit =
        BodyLimit { bytes_max: 1 << 20, within: Duration::from_secs(15) };
    /// An import, or a configuration with its files.
    pub(super) const BULK: BodyLimit =
        BodyLimit { bytes_max: 64 << 20, within: Duration::from_secs(120) };

    pub(super) fn of(holder: &Holder, method: &Method, path: &str) -> BodyLimit {
        match (method.as_str(), path) {
            ("POST", "/v1/numbers" | "/v1/blocked-callers") | ("PUT", "/v1/config")
                if matches!(holder, Holder::Operator(_)) =>
            {
                BodyLimit::BULK
            }
            _ if matches!(holder, Holder::Bot(_)) => BodyLimit::FORM,
            ("PUT", _) if path.ends_with("/cpl") => BodyLimit::EDITS,
            _ if Scope::of_path(path) == Scope::Provisioning => BodyLimit::EDITS,
            _ => BodyLimit::COMMAND,
        }
    }
}

/// RFC 9110 §11.1, §11.4: the scheme has no letter case, and one or more spaces follow it.
fn bearer_token(credentials: &[u8]) -> Option<&[u8]> {
    let (scheme, token) = credentials.split_at_checked("Bearer ".len())?;
    scheme.eq_ignore_ascii_case(b"Bearer ").then(|| token.trim_ascii_start())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc9110_11_1_the_scheme_has_no_letter_case_and_the_token_has() {
        for credentials in ["Bearer aB", "bearer aB", "BEARER   aB"] {
            assert_eq!(bearer_token(credentials.as_bytes()), Some(&b"aB"[..]));
        }
        for other in ["", "aB", "BeareraB", "Basic aB"] {
            assert_eq!(bearer_token(other.as_bytes()), None);
        }
    }
}
