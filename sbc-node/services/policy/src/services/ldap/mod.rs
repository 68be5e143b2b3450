//! Searches in LDAP and Active Directory: the settings, which every build has. `client.rs` asks the
//! servers.

#[cfg(feature = "full")]
mod bind;
#[cfg(feature = "full")]
mod client;
#[cfg(feature = "full")]
mod connection;
#[cfg(feature = "full")]
mod entry;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use sbc_base::secret::Secret;
use serde::Deserialize;

use super::address::host_and_port;

#[cfg(not(feature = "full"))]
pub(super) use super::missing::Missing as Ldap;
#[cfg(feature = "full")]
pub(super) use client::Ldap;
#[cfg(feature = "full")]
pub use client::fuzz_ldap;

/// The servers of a directory and the search; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LdapConfig {
    /// Replicas, the preferred one first.
    pub servers: Vec<LdapServer>,
    /// Servers with `ldap://` must switch to TLS (RFC 4511 §4.14).
    pub starttls: bool,
    /// CA certificates; `None` for the system's.
    pub ca: Option<PathBuf>,
    /// The name and password of a simple bind; `None` for anonymous searches.
    pub bind: Option<(Box<str>, Secret)>,
    /// `{1}`, `{2}` … in the base and the filter stand for the arguments.
    pub base: String,
    pub scope: Scope,
    pub filter: String,
    /// `None` for the DN of the entry.
    pub attribute: Option<String>,
    /// Joins all values; `None` for the first one alone.
    pub separator: Option<String>,
    /// Longest time for an answer.
    pub deadline: Duration,
    /// Queries to each server at the same time.
    pub connections: usize,
}

/// The entries that a search covers (RFC 4511 §4.5.1.2), by the words of RFC 4516.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scope {
    Base,
    One,
    #[default]
    Sub,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LdapServer {
    /// TLS from the first byte.
    pub is_ldaps: bool,
    /// An IPv6 address has its brackets.
    pub host: Box<str>,
    pub port: u16,
}

impl LdapServer {
    /// Reads `ldap://HOST[:PORT]` or `ldaps://HOST[:PORT]`.
    pub fn parse(url: &str) -> Option<LdapServer> {
        let (scheme, rest) = url.split_once("://")?;
        let (is_ldaps, default_port) = match &*scheme.to_ascii_lowercase() {
            "ldap" => (false, 389),
            "ldaps" => (true, 636),
            _ => return None,
        };
        let (host, port) = host_and_port(rest.strip_suffix('/').unwrap_or(rest), default_port)?;
        Some(LdapServer { is_ldaps, host: host.into(), port })
    }

    /// Whether its traffic stays on this machine.
    pub fn is_local(&self) -> bool {
        let ip = self.host.trim_matches(['[', ']']).parse::<IpAddr>();
        ip.is_ok_and(|ip| ip.is_loopback()) || self.host.eq_ignore_ascii_case("localhost")
    }

    pub fn url(&self) -> String {
        let scheme = if self.is_ldaps { "ldaps" } else { "ldap" };
        format!("{scheme}://{}:{}", self.host, self.port)
    }
}

/// Whether a text is a filter (RFC 4515) with arguments only in the place of values.
#[cfg(feature = "full")]
pub fn is_filter(filter: &str) -> bool {
    // An escape is legal only in a value.
    ldap3::parse_filter(super::template::fill(filter, &[], |_| r"\2a".to_owned())).is_ok()
}

/// A build without the client cannot tell.
#[cfg(not(feature = "full"))]
pub fn is_filter(_: &str) -> bool {
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_of_a_server_has_only_a_host_and_a_port() {
        let read = |url| LdapServer::parse(url).map(|server| (server.url(), server.is_local()));
        assert_eq!(
            read("LDAPS://dc1.example/"),
            Some(("ldaps://dc1.example:636".to_owned(), false))
        );
        assert_eq!(read("ldap://[::1]:3268"), Some(("ldap://[::1]:3268".to_owned(), true)));
        for url in ["dc1", "ldap://", "ldapi://x", "ldap://u:p@h", "ldap://h/dc=x", "ldap://h:0"] {
            assert_eq!(read(url), None, "{url}");
        }
    }
}
