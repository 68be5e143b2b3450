//! `[[cdr.sink]]`: billing systems that get the CDRs.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::{SecretText, UrlText};
use super::value::Span;
use super::{lookup, services};
use sbc_amqp::BrokerConfig;
use sbc_cdrs::sinks::{
    AccountingConfig, AmqpConfig, RfConfig, SinkConfig, SqlConfig, Statement, TargetConfig,
};
use sbc_edge::telemetry::events::{KINDS, WITH_DTMF};

/// `[[cdr.sink]]`
///
/// Delivers each CDR once to a [billing system](call-records.md#billing-systems). Set exactly one
/// of `url`, `database`, `radius`, `diameter` and `amqp`. While the system is unreachable, CDRs
/// wait in the CDR files.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Sink {
    /// Name in logs, metrics and the sink's position file.
    name: Spanned<String>,
    /// `"https://HOST/PATH"`, which receives a JSON array of records by POST.
    url: Option<Spanned<UrlText>>,
    /// CA bundle (PEM) that verifies `url`, `database` or `amqp`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Signs requests to `url`, or is the RADIUS shared secret.
    secret: Option<Spanned<SecretText>>,
    /// Sent to `url` as `Authorization: Bearer`.
    token: Option<Spanned<SecretText>>,
    /// PostgreSQL or MySQL, as in `[registrar.sql]`. Needs `table` or `sql`.
    database: Option<Spanned<SecretText>>,
    /// Table to insert into. Columns named like CDR fields are filled.
    table: Option<Spanned<String>>,
    /// A statement instead of `table`; `$1` is a JSON array of CDRs.
    sql: Option<Spanned<String>>,
    /// `"ADDR:PORT"` of accounting servers (RFC 2866), in the order in which they are tried.
    #[serde(default)]
    radius: Vec<SocketAddr>,
    /// Peers for [Diameter Rf accounting](charging.md#cdrs-rf).
    diameter: Option<Spanned<super::interconnect::Diameter>>,
    /// Sent as NAS-Identifier, the same on all nodes of a cluster. Default: `"sbc"`.
    nas_identifier: Option<Spanned<String>>,
    /// Time between two interim records of a call, for `radius` and `diameter`. Default: off.
    interim: Option<Spanned<Span>>,
    /// Also reports unanswered calls: as a RADIUS Stop with 0 seconds, or a Diameter event record.
    /// Default: `false`.
    #[serde(default)]
    unanswered: bool,
    /// `"amqp://USER:PASSWORD@HOST/VHOST"` or `"amqps://…"` of [RabbitMQ](rabbitmq.md), or a list of up to 8
    /// brokers of one cluster.
    #[serde(default)]
    amqp: Vec<Spanned<SecretText>>,
    /// The exchange of `amqp`, which must exist. Default: `"amq.topic"`.
    exchange: Option<Spanned<String>>,
    /// Publishes [events](applications.md#events) to `amqp` instead of CDRs. List prefixes of event
    /// kinds, such as `["call", "alarm"]`, or `""` for all. Default: none.
    #[serde(default)]
    events: Vec<Spanned<String>>,
}

const BROKERS_MAX: usize = 8;

/// Packets to one RADIUS server, and the wait after each.
const RADIUS_ATTEMPTS: u32 = 3;
const RADIUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn convert(
    cx: &mut Context<'_>,
    raw: &[Spanned<Sink>],
    has_file: bool,
) -> Vec<SinkConfig> {
    let mut sinks: Vec<SinkConfig> = Vec::new();
    for raw in raw.iter().map(Spanned::get_ref) {
        cx.name(&raw.name);
        let name = raw.name.get_ref();
        if !has_file {
            cx.problem(raw.name.span(), "a sink needs file in [cdr]: records wait there");
        }
        if name.contains(['/', '\0']) {
            cx.problem(raw.name.span(), "the name is part of a file name and cannot have a slash");
        }
        if sinks.iter().any(|known| *known.name == **name) {
            cx.problem(raw.name.span(), format!("there are two sinks \"{name}\""));
        }
        if let Some(target) = target(cx, raw) {
            sinks.push(SinkConfig { name: name.as_str().into(), target });
        }
    }
    sinks
}

fn target(cx: &mut Context<'_>, raw: &Sink) -> Option<Arc<dyn TargetConfig>> {
    let given = [
        raw.url.is_some(),
        raw.database.is_some(),
        !raw.radius.is_empty(),
        raw.diameter.is_some(),
        !raw.amqp.is_empty(),
    ];
    if given.iter().filter(|given| **given).count() != 1 {
        cx.problem(
            raw.name.span(),
            "a sink needs exactly one of url, database, radius, diameter and amqp",
        );
        return None;
    }
    if !raw.amqp.is_empty() {
        return Some(Arc::new(AmqpConfig {
            broker: broker(cx, raw),
            events: events(cx, &raw.events),
        }));
    }
    if let Some(stray) = raw.exchange.as_ref().or(raw.events.first()) {
        cx.problem(stray.span(), "exchange and events are for a sink with amqp");
    }
    let ca = raw.ca.as_ref();
    if let Some(url) = &raw.url {
        let endpoint = services::endpoint(cx, url, ca, raw.secret.as_ref(), raw.token.as_ref());
        return Some(Arc::new(endpoint));
    }
    if let Some(database) = &raw.database {
        let statement = match (&raw.table, &raw.sql) {
            (Some(table), None) => {
                let is_name = |part: &str| {
                    let mut all = part.chars();
                    all.next().is_some_and(|c| c.is_ascii_alphabetic() || c == '_')
                        && all.all(|c| c.is_ascii_alphanumeric() || c == '_')
                };
                let table = if table.get_ref().split('.').all(is_name) {
                    table.get_ref()
                } else {
                    cx.problem(table.span(), "the name of a table has letters, digits and _");
                    return None;
                };
                Statement::Table(table.clone())
            }
            (None, Some(sql)) => Statement::Own(sql.get_ref().clone()),
            _ => {
                cx.problem(database.span(), "database needs table or sql, and not both");
                return None;
            }
        };
        let database = lookup::database(cx, database, ca, 1, Duration::from_secs(5));
        return Some(Arc::new(SqlConfig { database, statement }));
    }
    let interim = raw.interim.as_ref().map(|every| cx.span(Some(every), Duration::ZERO));
    if let Some(diameter) = &raw.diameter {
        let peers = super::interconnect::diameter(cx, diameter, "rf");
        return Some(Arc::new(RfConfig { peers, interim, unanswered: raw.unanswered }));
    }
    let Some(secret) = raw.secret.as_ref().filter(|secret| !secret.get_ref().expose().is_empty())
    else {
        cx.problem(raw.name.span(), "radius needs secret");
        return None;
    };
    let nas_identifier = raw.nas_identifier.as_ref();
    if let Some(name) = nas_identifier.filter(|n| !(1..=253).contains(&n.get_ref().len())) {
        cx.problem(name.span(), "nas-identifier has 1 to 253 bytes");
    }
    Some(Arc::new(AccountingConfig {
        servers: raw.radius.clone(),
        secret: secret.get_ref().secret(),
        nas_identifier: nas_identifier.map_or_else(|| "sbc".to_owned(), |n| n.get_ref().clone()),
        attempts: RADIUS_ATTEMPTS,
        timeout: RADIUS_TIMEOUT,
        interim,
        unanswered: raw.unanswered,
    }))
}

fn broker(cx: &mut Context<'_>, raw: &Sink) -> BrokerConfig {
    if let Some(url) = raw.amqp.get(BROKERS_MAX) {
        cx.problem(url.span(), format!("amqp has at most {BROKERS_MAX} brokers"));
    }
    for url in &raw.amqp {
        match (sbc_amqp::is_secure(url.get_ref().expose()), &raw.ca) {
            (Err(why), _) => cx.problem(url.span(), format!("amqp: {why}")),
            (Ok(false), Some(ca)) => cx.problem(ca.span(), "ca is for a broker with amqps://"),
            (Ok(_), _) => {}
        }
    }
    if let Some(exchange) = raw.exchange.as_ref().filter(|name| name.get_ref().len() > 255) {
        cx.problem(exchange.span(), "the name of an exchange has at most 255 bytes");
    }
    BrokerConfig {
        urls: raw.amqp.iter().map(|url| url.get_ref().secret()).collect(),
        ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
        exchange: raw.exchange.as_ref().map_or("amq.topic", |name| name.get_ref()).to_owned(),
    }
}

fn events(cx: &mut Context<'_>, starts: &[Spanned<String>]) -> Vec<String> {
    // `call.up` and `resync` are made for one client of the API, and never reach a sink.
    let is_stored =
        |kind: &&str| !WITH_DTMF.contains(kind) && !["call.up", "resync"].contains(kind);
    let kinds: Vec<&str> = KINDS.iter().copied().filter(is_stored).collect();
    for start in starts {
        let text = start.get_ref();
        if !kinds.iter().any(|kind| kind.starts_with(text.as_str())) {
            cx.problem(
                start.span(),
                format!("no event for a broker begins with \"{text}\": {}", kinds.join(", ")),
            );
        }
    }
    starts.iter().map(|start| start.get_ref().clone()).collect()
}
