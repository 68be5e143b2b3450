//! Look-ups in LDAP and memcached: converts and checks their keys.

use std::time::Duration;

use sbc_policy::services::ldap::{self, LdapConfig, LdapServer};
use sbc_policy::services::memcached::{self, MemcachedConfig};
use toml::Spanned;

use super::Lookup;
use crate::convert::Context;
use crate::lookup;

const SERVERS_MAX: usize = 8;

pub(super) fn ldap(
    cx: &mut Context<'_>,
    raw: &Lookup,
    filter: &Spanned<String>,
    deadline: Duration,
) -> LdapConfig {
    cx.needs_full_build(filter.span(), "client for LDAP");
    if !ldap::is_filter(filter.get_ref()) {
        cx.problem(filter.span(), "this is not a filter such as \"(telephoneNumber={1})\"");
    }
    if raw.base.is_none() {
        cx.problem(filter.span(), "ldap needs base");
    }
    if let Some(attribute) = &raw.attribute {
        let is_in_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | ';' | '_');
        if attribute.get_ref().is_empty() || !attribute.get_ref().chars().all(is_in_name) {
            cx.problem(attribute.span(), "this is not the name of one attribute");
        }
    }
    count_servers(cx, raw, filter, "ldap");
    let mut servers = Vec::new();
    for text in &raw.server {
        match ldap_server(raw, text.get_ref().expose()) {
            Ok(server) => servers.push(server),
            Err(problem) => cx.problem(text.span(), problem),
        }
    }
    let bind = match (&raw.bind_dn, &raw.password) {
        (None, None) => None,
        (Some(name), Some(password)) => {
            // RFC 4513 §5.1.2: servers take a bind without a password for an anonymous one.
            if name.get_ref().is_empty() || password.get_ref().expose().is_empty() {
                cx.problem(password.span(), "neither bind-dn nor password may be empty");
            }
            Some((name.get_ref().as_str().into(), password.get_ref().secret()))
        }
        (Some(_), None) | (None, Some(_)) => {
            cx.problem(raw.name.span(), "bind-dn and password go together");
            None
        }
    };
    let text = |value: &Option<Spanned<String>>| value.as_ref().map(|text| text.get_ref().clone());
    LdapConfig {
        servers,
        starttls: raw.starttls,
        ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
        bind,
        base: text(&raw.base).unwrap_or_default(),
        scope: raw.scope.unwrap_or_default(),
        filter: filter.get_ref().clone(),
        attribute: text(&raw.attribute),
        separator: raw.separator.clone(),
        deadline,
        connections: cx.bounded(raw.connections.as_ref(), 16, 1..=256),
    }
}

fn ldap_server(raw: &Lookup, url: &str) -> Result<LdapServer, &'static str> {
    let server =
        LdapServer::parse(url).ok_or("the server is ldaps://HOST[:PORT] or ldap://HOST[:PORT]")?;
    let is_secure = server.is_ldaps || raw.starttls;
    if is_secure && server.host.starts_with('[') {
        return Err("for TLS, the server needs a name or an IPv4 address");
    }
    if !is_secure && raw.ca.is_some() {
        return Err("ca has no effect on ldap:// without starttls = true");
    }
    if !is_secure && raw.password.is_some() && !server.is_local() && !raw.plain_password {
        return Err(
            "the password would cross the network unencrypted: use ldaps://, or set starttls = true or plain-password = true",
        );
    }
    Ok(server)
}

pub(super) fn memcached(
    cx: &mut Context<'_>,
    raw: &Lookup,
    key: &Spanned<String>,
    deadline: Duration,
) -> MemcachedConfig {
    cx.needs_full_build(key.span(), "client for memcached");
    if !memcached::is_key(key.get_ref()) {
        cx.problem(key.span(), "a key has 1 to 250 bytes and no blanks, such as \"blocked:{1}\"");
    }
    if let Some(ca) = &raw.ca {
        cx.problem(ca.span(), "memcached is asked without TLS");
    }
    count_servers(cx, raw, key, "memcached");
    let mut servers = Vec::new();
    for text in &raw.server {
        match memcached::server(text.get_ref().expose()) {
            Some(server) => servers.push(server),
            None => cx.problem(text.span(), "the server is HOST[:PORT] or the path of a socket"),
        }
    }
    let connections = cx.bounded(raw.connections.as_ref(), 16, 1..=256);
    MemcachedConfig { servers, key: key.get_ref().clone(), deadline, connections }
}

fn count_servers(cx: &mut Context<'_>, raw: &Lookup, key: &Spanned<String>, kind: &str) {
    if !(1..=SERVERS_MAX).contains(&raw.server.len()) {
        cx.problem(key.span(), format!("{kind} needs server, with 1 to {SERVERS_MAX} addresses"));
    }
}

/// Refuses the keys of a directory in another kind of look-up.
pub(super) fn check_unused(cx: &mut Context<'_>, raw: &Lookup) {
    let given = [
        ("base", raw.base.is_some()),
        ("scope", raw.scope.is_some()),
        ("attribute", raw.attribute.is_some()),
        ("separator", raw.separator.is_some()),
        ("bind-dn", raw.bind_dn.is_some()),
        ("password", raw.password.is_some()),
        ("starttls", raw.starttls),
        ("plain-password", raw.plain_password),
    ];
    if raw.ldap.is_none()
        && let Some((key, _)) = given.into_iter().find(|(_, is_given)| *is_given)
    {
        cx.problem(raw.name.span(), format!("{key} needs ldap"));
    }
    if (raw.ldap.is_some() || raw.memcached.is_some()) && !raw.answer.is_empty() {
        cx.problem(raw.name.span(), "answer needs url; a directory has attribute");
    }
}
