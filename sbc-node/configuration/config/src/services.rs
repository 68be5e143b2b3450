//! `[[lookup]]`, `[[application]]` and `[script]`: the services for new calls.

mod servers;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashSet;
use sbc_contract::routing::RoutingConfig;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::{SecretText, UrlText};
use super::value::Span;
use super::{lookup, raw, stir};
use sbc_http::Endpoint;
use sbc_policy::script::{LuaSource, ScriptConfig, shown_name};
use sbc_policy::services::control::ApplicationConfig;
use sbc_policy::services::ldap::Scope;
use sbc_policy::services::lookup::LookupConfig;
use sbc_policy::services::{
    BackendConfig, DnsKind, RedisConfig, ServicesConfig, Use, UseConfig, is_redis_server,
};

/// The minimum timeout for connecting to a database. A connection that is too late for one query
/// serves later ones.
const CONNECT_TIME: Duration = Duration::from_secs(2);

/// `[[lookup]]`
///
/// Queries an external service, for every call (`use`) or from the script (`sbc.lookup`). Set
/// exactly one of `url`, `sql`, `ldap`, `redis`, `memcached`, `txt` and `enum`. `{1}`, `{2}` …
/// stand for the arguments; with `use`, `{1}` is the number. A failing service raises an alarm, and
/// delays a call by `deadline` at most. Emergency calls skip lookups.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Lookup {
    /// Name for the script, logs and metrics.
    pub(super) name: Spanned<String>,
    /// `"caller-name"`: sets the caller's display name (CNAM). `"portability"`: adds the routing
    /// number (LNP) as `;rn=…;npdi`, and rates the call by it; an answer that is not a number is
    /// ignored and raises an alarm. `"enum"`: replaces the called number with a URI, if a route
    /// matches its domain. Default: only for the script.
    #[serde(rename = "use")]
    what: Option<Use>,
    /// Trunks to whose calls `use` applies. Default: all.
    #[serde(default)]
    trunk: Vec<Spanned<String>>,
    /// `"https://HOST/PATH?number={1}"`, requested by GET. 404 and 204 mean that there is no
    /// result.
    url: Option<Spanned<UrlText>>,
    /// Member of a JSON answer, such as `"result.name"` or `"names.0"`. Default: the whole answer.
    #[serde(default)]
    answer: String,
    /// CA bundle (PEM) that verifies `url`, `database` or `server`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Signs requests to `url` ([applications.md](applications.md#signatures)).
    secret: Option<Spanned<SecretText>>,
    /// Sent to `url` as `Authorization: Bearer`.
    token: Option<Spanned<SecretText>>,
    /// A query whose first column is the answer; `$1`, `$2` … are the arguments. Columns may be texts,
    /// numbers or times. Needs `database`.
    sql: Option<Spanned<String>>,
    /// PostgreSQL or MySQL, as in `[registrar.sql]`.
    database: Option<Spanned<SecretText>>,
    /// Maximum connections to `database`, or to each LDAP or memcached `server`; 1 to 256. Default:
    /// `16`.
    connections: Option<Spanned<usize>>,
    /// A filter for [LDAP or Active Directory](lookups.md#ldap-and-active-directory), such as `"(telephoneNumber={1})"`. Needs
    /// `server` and `base`.
    ldap: Option<Spanned<String>>,
    /// The DN at which the search of `ldap` begins, such as `"dc=example,dc=com"`. It may contain arguments.
    base: Option<Spanned<String>>,
    /// `"sub"`: `base` and all entries below it; `"one"`: its children; `"base"`: itself. Default: `"sub"`.
    scope: Option<Scope>,
    /// The attribute whose first value is the answer of `ldap`. Default: the DN of the entry.
    attribute: Option<Spanned<String>>,
    /// Returns all values of up to 16 entries, joined by this separator. Default: none.
    separator: Option<String>,
    /// The account for `ldap`: a DN or, in Active Directory, `"name@domain"`. Default: anonymous.
    bind_dn: Option<Spanned<String>>,
    /// Password for `bind-dn`; must not be empty.
    password: Option<Spanned<SecretText>>,
    /// Requires STARTTLS on `ldap://` servers. Default: `false`.
    #[serde(default)]
    starttls: bool,
    /// Allows `password` to go to another machine without TLS. Default: `false`.
    #[serde(default)]
    plain_password: bool,
    /// A key in [memcached](lookups.md#memcached), such as `"blocked:{1}"`. Needs `server`.
    memcached: Option<Spanned<String>>,
    /// A command, such as `"GET blocked:{1}"`. Needs `server`.
    redis: Option<Spanned<String>>,
    /// For `ldap`, up to 8 replicas in the order of preference: `"ldaps://HOST[:PORT]"` or
    /// `ldap://…`. For `memcached`, up to 8 servers: `"HOST[:PORT]"` or the path of a socket. For
    /// `redis`, `"redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]"`, or `rediss://…` for TLS. For Redis
    /// Cluster, list one or more members.
    #[serde(default)]
    server: Vec<Spanned<SecretText>>,
    /// Redis Sentinel master name. `server` then lists the sentinels (port 26379), with the user,
    /// password and `DB` of Redis. The sentinels may share that password.
    sentinel: Option<String>,
    /// A name whose TXT record is the answer, such as `"{1}.reputation.example"`.
    txt: Option<Spanned<String>>,
    /// ENUM domain (RFC 6116), such as `"e164.arpa"`. `"portability"` uses the answer's `rn`
    /// parameter (RFC 4769).
    #[serde(rename = "enum")]
    zone: Option<Spanned<String>>,
    /// Lookup timeout. Default: `"500ms"`.
    deadline: Option<Spanned<Span>>,
    /// Cache time for answers; `"0s"` disables caching. Default: `"60s"`.
    cache: Option<Span>,
    /// Maximum cached answers. Default: `100000`.
    max_entries: Option<Spanned<usize>>,
    /// Maximum queries per second; excess calls continue without an answer. Default: `1000`.
    per_second: Option<Spanned<u32>>,
    /// The answer while the service fails. Default: none.
    fallback: Option<Box<str>>,
}

/// `[[application]]`
///
/// An HTTP service that routes the calls of routes with `control`, and can control live calls
/// ([applications.md](applications.md)).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Application {
    /// Name for routes, logs and metrics.
    name: Spanned<String>,
    /// `"https://HOST/PATH"`, which receives a JSON POST for each call.
    url: Spanned<UrlText>,
    /// CA bundle (PEM) that verifies `url`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Signs the requests.
    secret: Option<Spanned<SecretText>>,
    /// Sent as `Authorization: Bearer`.
    token: Option<Spanned<SecretText>>,
    /// Timeout for a decision; the call then follows its route. Default: `"500ms"`.
    deadline: Option<Spanned<Span>>,
}

/// `[script]`
///
/// A Lua 5.4 script with hooks for the steps of a call ([script.md](script.md)).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Script {
    /// The script.
    file: Spanned<PathBuf>,
    /// Action when a hook fails: `"continue"`, or reject with a status such as `"500"`. Default:
    /// `"continue"`.
    on_error: Option<Spanned<String>>,
    /// CPU time limit for a hook. It restarts after each lookup. Default: `"5ms"`.
    time_limit: Option<Spanned<Span>>,
    /// Memory of the script on each shard, 1 MiB to 1 GiB. Default: `16777216`.
    memory_bytes: Option<Spanned<usize>>,
    /// Time between two calls of `on_timer`. Default: `"60s"`.
    timer: Option<Spanned<Span>>,
}

/// Converts the services.
pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    routing: &RoutingConfig,
) -> ServicesConfig {
    let called = routing.trunks.iter().filter(|trunk| !trunk.peers.is_empty());
    let groups = routing.groups.iter().map(|group| &group.name);
    let targets = called.map(|trunk| &trunk.name).chain(groups).cloned().collect();
    let mut services = ServicesConfig { targets, ..ServicesConfig::default() };
    for raw in file.lookup.iter().map(Spanned::get_ref) {
        cx.name(&raw.name);
        if services.lookups.iter().any(|known| *known.name == **raw.name.get_ref()) {
            cx.problem(
                raw.name.span(),
                format!("there are two lookups \"{}\"", raw.name.get_ref()),
            );
        }
        let name: Arc<str> = raw.name.get_ref().as_str().into();
        if let Some(what) = raw.what {
            let trunks = trunks(cx, file, &raw.trunk);
            services.uses.push(UseConfig { lookup: Arc::clone(&name), what, trunks });
        }
        let deadline = cx.span(raw.deadline.as_ref(), Duration::from_millis(500));
        let Some(backend) = backend(cx, raw, deadline) else { continue };
        services.lookups.push(LookupConfig {
            name,
            backend,
            deadline,
            keep: raw.cache.map_or(Duration::from_secs(60), |span| span.0),
            entries_max: cx.bounded(raw.max_entries.as_ref(), 100_000, 1..=10_000_000),
            per_second: cx.bounded(raw.per_second.as_ref(), 1_000, 1..=1_000_000),
            fallback: raw.fallback.clone(),
        });
    }
    for raw in file.application.iter().map(Spanned::get_ref) {
        cx.name(&raw.name);
        if services.applications.iter().any(|known| *known.name == **raw.name.get_ref()) {
            let message = format!("there are two applications \"{}\"", raw.name.get_ref());
            cx.problem(raw.name.span(), message);
        }
        let endpoint =
            endpoint(cx, &raw.url, raw.ca.as_ref(), raw.secret.as_ref(), raw.token.as_ref());
        let deadline = cx.span(raw.deadline.as_ref(), Duration::from_millis(500));
        let name = raw.name.get_ref().as_str().into();
        services.applications.push(ApplicationConfig { name, endpoint, deadline });
    }
    services.verifier = stir::verifier(cx, file);
    let registrar = file.registrar.as_ref().map(Spanned::get_ref);
    let push = registrar.and_then(|registrar| registrar.push.as_ref());
    services.push = push.map(|push| super::push::service(cx, push.get_ref()));
    for control in file.route.iter().filter_map(|route| route.get_ref().control.as_ref()) {
        if !file.application.iter().any(|a| a.get_ref().name.get_ref() == control.get_ref()) {
            let message = format!("there is no application \"{}\"", control.get_ref());
            cx.dependent(control.span(), message);
        }
    }
    services
}

/// The trunks that a list names; all of them if it is empty.
pub(super) fn trunks(
    cx: &mut Context<'_>,
    file: &raw::File,
    named: &[Spanned<String>],
) -> Vec<Arc<str>> {
    let all = || file.trunk.iter().map(|trunk| trunk.get_ref().name.get_ref());
    let known: HashSet<&String> = all().collect();
    for trunk in named.iter().filter(|trunk| !known.contains(&trunk.get_ref())) {
        cx.dependent(trunk.span(), format!("there is no trunk \"{}\"", trunk.get_ref()));
    }
    let wanted: HashSet<&String> = named.iter().map(Spanned::get_ref).collect();
    let trunks = all().filter(|trunk| named.is_empty() || wanted.contains(trunk));
    trunks.map(|trunk| trunk.as_str().into()).collect()
}

fn backend(cx: &mut Context<'_>, raw: &Lookup, deadline: Duration) -> Option<BackendConfig> {
    servers::check_unused(cx, raw);
    let others = [&raw.sql, &raw.ldap, &raw.redis, &raw.memcached, &raw.txt, &raw.zone];
    if usize::from(raw.url.is_some()) + others.into_iter().flatten().count() != 1 {
        let message =
            "a lookup needs exactly one of url, sql, ldap, redis, memcached, txt and enum";
        cx.problem(raw.name.span(), message);
        return None;
    }
    if let Some(url) = &raw.url {
        let endpoint = endpoint(cx, url, raw.ca.as_ref(), raw.secret.as_ref(), raw.token.as_ref());
        let member = raw.answer.split('.').filter(|name| !name.is_empty()).map(Box::from);
        return Some(BackendConfig::Http { endpoint, member: member.collect() });
    }
    if let Some(query) = &raw.sql {
        let Some(database) = &raw.database else {
            cx.problem(query.span(), "sql needs database");
            return None;
        };
        let connections = cx.bounded(raw.connections.as_ref(), 16, 1..=256);
        let wait = deadline.max(CONNECT_TIME);
        let database = lookup::database(cx, database, raw.ca.as_ref(), connections, wait);
        return Some(BackendConfig::Sql { database, query: query.get_ref().clone() });
    }
    if let Some(filter) = &raw.ldap {
        return Some(BackendConfig::Ldap(Box::new(servers::ldap(cx, raw, filter, deadline))));
    }
    if let Some(key) = &raw.memcached {
        return Some(BackendConfig::Memcached(servers::memcached(cx, raw, key, deadline)));
    }
    if let Some(command) = &raw.redis {
        cx.needs_full_build(command.span(), "client for Redis");
        if raw.server.is_empty() {
            cx.problem(command.span(), "redis needs server");
            return None;
        }
        for server in &raw.server {
            if !is_redis_server(server.get_ref().expose()) {
                cx.problem(server.span(), "the server is redis://HOST[:PORT] or rediss://…");
            }
        }
        let servers = RedisConfig {
            servers: raw.server.iter().map(|server| server.get_ref().secret()).collect(),
            master: raw.sentinel.clone(),
            ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
        };
        let command = command.get_ref().split_whitespace().map(Box::from).collect();
        return Some(BackendConfig::Redis { servers, command });
    }
    if let Some(name) = &raw.txt {
        let name = name.get_ref().trim_end_matches('.').to_owned();
        return Some(BackendConfig::Dns { name, kind: DnsKind::Txt });
    }
    let zone = raw.zone.as_ref()?.get_ref().trim_end_matches('.').to_owned();
    Some(BackendConfig::Enum { zone })
}

/// An HTTP service.
pub(super) fn endpoint(
    cx: &mut Context<'_>,
    url: &Spanned<UrlText>,
    ca: Option<&Spanned<PathBuf>>,
    secret: Option<&Spanned<SecretText>>,
    token: Option<&Spanned<SecretText>>,
) -> Endpoint {
    if let Err(problem) = sbc_http::check(url.get_ref().expose()) {
        cx.problem(url.span(), problem);
    }
    credentials(cx, url, ca, secret, token)
}

/// Like [`endpoint`], for a URL that the caller has checked.
pub(super) fn credentials(
    cx: &mut Context<'_>,
    url: &Spanned<UrlText>,
    ca: Option<&Spanned<PathBuf>>,
    secret: Option<&Spanned<SecretText>>,
    token: Option<&Spanned<SecretText>>,
) -> Endpoint {
    for text in [secret, token].into_iter().flatten() {
        if text.get_ref().expose().is_empty() {
            cx.problem(text.span(), "the text is empty");
        }
    }
    let hidden = |text: &Spanned<SecretText>| text.get_ref().secret();
    Endpoint {
        url: url.get_ref().expose().to_owned(),
        ca: ca.and_then(|path| lookup::authorities(cx, path)),
        secret: secret.map(hidden),
        token: token.map(hidden),
    }
}

/// The script, read and checked.
pub(super) fn script(cx: &mut Context<'_>, file: &raw::File) -> Option<ScriptConfig> {
    let raw = file.script.as_ref()?.get_ref();
    let on_error = raw.on_error.as_ref().and_then(|text| match text.get_ref().parse::<u16>() {
        Ok(status @ 300..=699) => Some(status),
        _ => {
            if text.get_ref() != "continue" {
                let message =
                    format!("\"{}\" is neither \"continue\" nor a failure status", text.get_ref());
                cx.problem(text.span(), message);
            }
            None
        }
    });
    let text = cx.text(&raw.file)?;
    let config = ScriptConfig {
        name: shown_name(raw.file.get_ref()),
        text: text.into(),
        time: cx.span(raw.time_limit.as_ref(), Duration::from_millis(5)),
        memory_bytes: cx.bounded(raw.memory_bytes.as_ref(), 16 << 20, 1 << 20..=1 << 30),
        on_error,
        timer: Some(cx.span(raw.timer.as_ref(), Duration::from_secs(60))),
    };
    if let Err(problem) = LuaSource::new(config.clone(), Arc::default()).check() {
        cx.problem(raw.file.span(), problem);
    }
    Some(config)
}
