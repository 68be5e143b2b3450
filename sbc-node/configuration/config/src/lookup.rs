//! `[registrar.sql]` and `[registrar.radius]`: external systems for users that the files do not
//! have.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use sbc_core::registrar::RemotePolicy;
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
/// [Users in PostgreSQL, MySQL or MariaDB](users.md#users-in-a-database), looked up if neither the
/// configuration nor `users-file` has them. A change of `database`, `ca`, `query`, `connections` or
/// `wait` needs a restart. Phones are challenged as usual. If the database does not answer in time,
/// its users get `unavailable`; nobody else is affected.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct SqlText {
    /// The [address](databases.md#addresses): a `mysql://`, `mariadb://` or `postgresql://` URL, or
    /// a connection string of PostgreSQL; `${file:…}` keeps it out of this file. `sslmode=require`
    /// uses TLS and verifies the server's certificate, its name included. Without it there is no
    /// TLS.
    database: Spanned<SecretText>,
    /// PEM file of authorities for `sslmode=require`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Has `$1` for the name and, if wanted, `$2` for the realm. It returns a row with the columns
    /// `ha1_md5` and `ha1_sha256`, or with those of `subscriber`, and, if wanted, `addresses`
    /// (`user@domain`, separated by commas; by default the name at every domain) and `caller_id` (as
    /// `caller-id` of `[[user]]`). Aliases are not looked up. Default: the user's row in the table
    /// `subscriber` of Kamailio or OpenSIPS.
    query: Option<String>,
    /// Maximum number, 1 to 64. Default: `4`.
    connections: Option<Spanned<usize>>,
    /// Longest time for connecting and the answer together. Default: `"1s"`.
    wait: Option<Spanned<Span>>,
    /// The time for which a user is cached. A new password takes effect after this time at the
    /// latest. Default: `"60s"`.
    keep: Option<Spanned<Span>>,
    /// The time for which an unknown user is cached. Default: `"10s"`.
    keep_unknown: Option<Spanned<Span>>,
    /// Users that the node caches; the oldest goes first. Default: `100000`.
    max_users: Option<Spanned<usize>>,
    /// Requests that may wait; further ones get `unavailable` at once. Default: `1000`.
    max_waiting: Option<Spanned<usize>>,
    /// Answer while the database does not respond: 503 with Retry-After, or 480. Default: `503`.
    unavailable: Option<Spanned<u16>>,
}

/// `[registrar.radius]`
///
/// RADIUS servers check the credentials (RFC 5090) of users that neither the configuration nor
/// `users-file` has. This cannot be combined with `[registrar.sql]`. Other servers or secrets
/// need a restart. Nothing is cached, so a changed password takes effect at once.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct RadiusText {
    /// `{ address = "ADDR:PORT", secret = "…" }`, 1 to 8, tried in this order; `${file:…}`
    /// keeps secrets out of this file.
    servers: Vec<Spanned<ServerText>>,
    /// `"rfc5090"`: one attribute for each value (103 to 122); `"sterman"`: Digest-Response and
    /// Digest-Attributes (206, 207), as FreeRADIUS 3, OpenSIPS and Kamailio use them. Default:
    /// `"rfc5090"`.
    #[serde(default)]
    dialect: Dialect,
    /// The source of the nonces in challenges. With `"sbc"` the server must accept nonces that it
    /// has not made. With `"server"` it is queried for each challenge, too (RFC 5090 §2.1), and its
    /// realm must be that of the registrar. Default: `"sbc"`.
    #[serde(default)]
    nonces: NoncesText,
    /// Sent as NAS-Identifier. Default: node's name.
    nas_identifier: Option<Spanned<String>>,
    /// Sent as Service-Type; 15 is a SIP session. Default: `15`.
    service_type: Option<u32>,
    /// Answers without it are dropped (CVE-2024-3596). FreeRADIUS before 3.2.5 sends it only with
    /// `update reply { Message-Authenticator := 0x00 }` in `post-auth`, and in rejects only with
    /// the same lines in `Post-Auth-Type REJECT { … }` there. Without the latter, a wrong password
    /// gets `unavailable` and guessers are never banned. Default: `true`.
    #[serde(default = "yes")]
    require_message_authenticator: bool,
    /// After this time without an answer, the same packet is sent again. `timeout` × `attempts`
    /// must be longer than the server delays its rejects: FreeRADIUS does so by 1 s
    /// (`reject_delay`). Default: `"1s"`.
    timeout: Option<Spanned<Span>>,
    /// Packets to one server, 1 to 10, before the next one is tried. Default: `2`.
    attempts: Option<Spanned<u32>>,
    /// Longest time for the whole answer. If it ends while one server is silent, the next question
    /// goes to another one. Default: `"5s"`.
    wait: Option<Spanned<Span>>,
    /// The time for which a silent server is tried only after the others. Default: `"30s"`.
    dead_time: Option<Spanned<Span>>,
    /// Questions at the same time, 1 to 4096, each with its own socket. Default: `256`.
    requests: Option<Spanned<usize>>,
    /// Requests of phones that may wait; further ones get `unavailable` at once. Default: `1000`.
    max_waiting: Option<Spanned<usize>>,
    /// Answer while no server responds: 503 with Retry-After, or 480. Default: `503`.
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
