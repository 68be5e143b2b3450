//! `[registrar.sql]` and `[registrar.radius]`: external systems for users that the files do not
//! have.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use sbc_contract::registrar::RemotePolicy;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;
use super::registrar::Registrar;
use super::secret::SecretText;
use super::value::{Span, yes};
use sbc_policy::users::lookup::LookupConfig;
use sbc_policy::users::radius::RadiusConfig;
use sbc_policy::users::radius::packet::{Dialect, Form};
use sbc_policy::users::sql::SqlConfig;
use sbc_sql::DatabaseConfig;

/// `[registrar.sql]`
///
/// Looks up [users in PostgreSQL, MySQL or MariaDB](users.md#users-in-a-database) if they are not
/// in the configuration or `users-file`. Changing `database`, `ca`, `query`, `connections` or
/// `wait` needs a restart.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct SqlText {
    /// The [address](lookups.md#addresses): a `mysql://`, `mariadb://` or `postgresql://` URL, or
    /// a PostgreSQL connection string. `sslmode=require` enables TLS and verifies the server's
    /// certificate and name. Otherwise the connection is unencrypted.
    database: Spanned<SecretText>,
    /// CA bundle (PEM) for `sslmode=require`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// SQL query; `$1` is the user name, and the optional `$2` the realm. It must return `ha1_md5`
    /// and `ha1_sha256`, or the columns of `subscriber`. Optional columns are `addresses`
    /// (comma-separated `user@domain`; otherwise the user name in every domain) and `caller_id`, as
    /// in `[[user]]`. Aliases are not looked up. Default: reads the `subscriber` table of Kamailio
    /// or OpenSIPS.
    query: Option<String>,
    /// Maximum connections, 1 to 64. Default: `4`.
    connections: Option<Spanned<usize>>,
    /// Timeout for connecting and querying together. Default: `"1s"`.
    wait: Option<Spanned<Span>>,
    /// Cache time for a user. A password change can take this long to apply. Default: `"60s"`.
    keep: Option<Spanned<Span>>,
    /// Cache time for an unknown user. Default: `"10s"`.
    keep_unknown: Option<Spanned<Span>>,
    /// Maximum cached users; the oldest is evicted. Default: `100000`.
    max_users: Option<Spanned<usize>>,
    /// Maximum queued requests; the excess is rejected with the `unavailable` status. Default:
    /// `1000`.
    max_waiting: Option<Spanned<usize>>,
    /// SIP status for the database's users while it does not answer in time: 503 with Retry-After,
    /// or 480. Default: `503`.
    unavailable: Option<Spanned<u16>>,
}

/// `[registrar.radius]`
///
/// Authenticates users over RADIUS (RFC 5090) if they are not in the configuration or `users-file`.
/// Nothing is cached. Cannot be combined with `[registrar.sql]`. Changing servers or secrets needs
/// a restart.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RadiusText {
    /// `{ address = "ADDR:PORT", secret = "…" }`, 1 to 8, tried in order.
    servers: Vec<Spanned<ServerText>>,
    /// `"rfc5090"`: one attribute for each value (103 to 122); `"sterman"`: Digest-Response and
    /// Digest-Attributes (206, 207), as FreeRADIUS 3, OpenSIPS and Kamailio use them. Default:
    /// `"rfc5090"`.
    #[serde(default)]
    dialect: Dialect,
    /// `"sbc"`: the SBC generates nonces, and the server must accept them. `"server"`: the server
    /// generates each nonce (RFC 5090 §2.1), and must use the registrar's realm. Default: `"sbc"`.
    #[serde(default)]
    nonces: NoncesText,
    /// Sent as NAS-Identifier. Default: node's name.
    nas_identifier: Option<Spanned<String>>,
    /// Sent as Service-Type; 15 is a SIP session. Default: `15`.
    service_type: Option<u32>,
    /// Drops replies without Message-Authenticator (CVE-2024-3596). FreeRADIUS before 3.2.5 needs
    /// `update reply { Message-Authenticator := 0x00 }` both in `post-auth` and in its
    /// `Post-Auth-Type REJECT { … }`. Otherwise a wrong password looks like an outage, and password
    /// guessers are never banned. Default: `true`.
    #[serde(default = "yes")]
    require_message_authenticator: bool,
    /// Retransmission interval. `timeout` × `attempts` must exceed the server's reject delay
    /// (`reject_delay` in FreeRADIUS: 1 s). Default: `"1s"`.
    timeout: Option<Spanned<Span>>,
    /// Transmissions to one server before trying the next, 1 to 10. Default: `2`.
    attempts: Option<Spanned<u32>>,
    /// Overall timeout for one authentication. Default: `"5s"`.
    wait: Option<Spanned<Span>>,
    /// Time for which an unresponsive server is tried last. Default: `"30s"`.
    dead_time: Option<Spanned<Span>>,
    /// Maximum concurrent RADIUS requests, 1 to 4096. Each uses a socket. Default: `256`.
    requests: Option<Spanned<usize>>,
    /// Maximum queued requests; the excess is rejected with the `unavailable` status. Default:
    /// `1000`.
    max_waiting: Option<Spanned<usize>>,
    /// SIP status while no server responds: 503 with Retry-After, or 480. Default: `503`.
    unavailable: Option<Spanned<u16>>,
}

/// One server as written.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct ServerText {
    address: SocketAddr,
    secret: Spanned<SecretText>,
}

/// The source of the nonces in challenges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum NoncesText {
    #[default]
    Sbc,
    Server,
}

/// The external system that users are looked up in, if there is one.
pub(super) fn lookup(cx: &mut Context<'_>, file: &raw::File) -> Option<LookupConfig> {
    let registrar = file.registrar.as_ref()?.get_ref();
    if let (Some(_), Some(radius)) = (&registrar.sql, &registrar.radius) {
        cx.problem(radius.span(), "users are looked up by sql or by radius, not by both");
    }
    match (&registrar.sql, &registrar.radius) {
        (Some(text), _) => Some(LookupConfig::Sql(sql(cx, text.get_ref()))),
        (None, Some(text)) => {
            let name = file.node.name.as_deref().unwrap_or(cx.surroundings.hostname).to_owned();
            Some(LookupConfig::Radius(radius(cx, text, &name)))
        }
        (None, None) => None,
    }
}

fn sql(cx: &mut Context<'_>, raw: &SqlText) -> SqlConfig {
    let wait = cx.span(raw.wait.as_ref(), Duration::from_secs(1));
    let connections = cx.bounded(raw.connections.as_ref(), 4, 1..=64);
    let database = database(cx, &raw.database, raw.ca.as_ref(), connections, wait);
    SqlConfig { database, query: raw.query.clone(), wait }
}

/// The access to a database: its connection string, and the authorities for its certificate.
pub(super) fn database(
    cx: &mut Context<'_>,
    address: &Spanned<SecretText>,
    ca: Option<&Spanned<PathBuf>>,
    connections: usize,
    wait: Duration,
) -> DatabaseConfig {
    let secure = sbc_sql::check(address.get_ref().expose());
    if let Err(why) = &secure {
        cx.problem(address.span(), format!("database: {why}"));
    }
    if let Some(ca) = ca
        && secure == Ok(false)
    {
        cx.problem(ca.span(), "ca is for a database with sslmode=require");
    }
    let ca = ca.and_then(|path| authorities(cx, path));
    DatabaseConfig { address: address.get_ref().secret(), ca, connections, wait }
}

/// A file of authorities, if it can be read.
pub(super) fn authorities(cx: &mut Context<'_>, path: &Spanned<PathBuf>) -> Option<PathBuf> {
    let full = cx.path(path.get_ref());
    match sbc_edge::transport::tls::roots(Some(&full)) {
        Ok(_) => Some(full),
        Err(problem) => {
            cx.problem(path.span(), problem.to_string());
            None
        }
    }
}

/// The full paths of a TLS client's certificate and key, which are checked.
pub(super) fn client_identity(
    cx: &mut Context<'_>,
    certificate: Option<&Spanned<PathBuf>>,
    key: Option<&Spanned<PathBuf>>,
) -> Option<(PathBuf, PathBuf)> {
    match (certificate, key) {
        (Some(certificate), Some(key)) => {
            let files = (cx.path(certificate.get_ref()), cx.path(key.get_ref()));
            if let Err(error) = sbc_files::tls::certificates(&files.0) {
                cx.problem(certificate.span(), error.to_string());
            }
            if let Err(error) = sbc_files::tls::key(&files.1) {
                cx.problem(key.span(), error.to_string());
            }
            Some(files)
        }
        (Some(alone), None) | (None, Some(alone)) => {
            cx.problem(alone.span(), "certificate and key need each other");
            None
        }
        (None, None) => None,
    }
}

fn radius(cx: &mut Context<'_>, text: &Spanned<RadiusText>, node: &str) -> RadiusConfig {
    let raw = text.get_ref();
    if raw.servers.is_empty() || raw.servers.len() > 8 {
        cx.problem(text.span(), "radius has 1 to 8 servers");
    }
    for server in raw.servers.iter().map(Spanned::get_ref) {
        if server.secret.get_ref().expose().is_empty() {
            cx.problem(server.secret.span(), "the secret is empty: anybody could answer");
        }
    }
    let server = |s: &Spanned<ServerText>| {
        let server = s.get_ref();
        (server.address, server.secret.get_ref().secret())
    };
    let name = raw.nas_identifier.as_ref();
    if let Some(name) = name.filter(|n| !(1..=253).contains(&n.get_ref().len())) {
        cx.problem(name.span(), "nas-identifier has 1 to 253 bytes");
    }
    RadiusConfig {
        servers: raw.servers.iter().map(server).collect(),
        form: Form {
            dialect: raw.dialect,
            nas_identifier: name.map_or_else(|| node.to_owned(), |n| n.get_ref().clone()),
            service_type: raw.service_type.unwrap_or(15),
            proved_answers: raw.require_message_authenticator,
        },
        challenges: raw.nonces == NoncesText::Server,
        attempts: cx.bounded(raw.attempts.as_ref(), 2, 1..=10),
        // FreeRADIUS answers a wrong password after 1 s. Two servers fit into the whole time.
        timeout: cx.span(raw.timeout.as_ref(), Duration::from_secs(1)),
        wait: cx.span(raw.wait.as_ref(), Duration::from_secs(5)),
        dead_time: cx.span(raw.dead_time.as_ref(), Duration::from_secs(30)),
        requests_max: cx.bounded(raw.requests.as_ref(), 256, 1..=4_096),
    }
}

/// The settings of each shard's cache of external users, and its response while the external system
/// is unavailable.
pub(super) fn remote(cx: &mut Context<'_>, raw: &Registrar, shards: usize) -> Option<RemotePolicy> {
    let each = |all: usize| all.div_ceil(shards.max(1));
    let sql = raw.sql.as_ref().map(Spanned::get_ref);
    let radius = raw.radius.as_ref().map(Spanned::get_ref);
    let (unavailable, waiting) = match (sql, radius) {
        (Some(sql), _) => (sql.unavailable.as_ref(), sql.max_waiting.as_ref()),
        (None, Some(radius)) => (radius.unavailable.as_ref(), radius.max_waiting.as_ref()),
        (None, None) => return None,
    };
    if let Some(text) = unavailable.filter(|u| ![480, 503].contains(u.get_ref())) {
        cx.problem(text.span(), "unavailable is 503 or 480");
    }
    let keep = sql.and_then(|s| s.keep.as_ref());
    let keep_unknown = sql.and_then(|s| s.keep_unknown.as_ref());
    let users = sql.and_then(|s| s.max_users.as_ref());
    Some(RemotePolicy {
        keep: cx.span(keep, Duration::from_secs(60)),
        keep_unknown: cx.span(keep_unknown, Duration::from_secs(10)),
        users_max: each(cx.bounded(users, 100_000, 1..=10_000_000)),
        waiting_max: each(cx.bounded(waiting, 1_000, 1..=100_000)),
        unavailable: unavailable.map_or(503, |u| *u.get_ref()),
        challenges: radius.is_some_and(|radius| radius.nonces == NoncesText::Server),
        describes: sql.is_some(),
    })
}
