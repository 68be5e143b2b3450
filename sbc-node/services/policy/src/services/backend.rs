//! Queries a service by HTTP, SQL, LDAP, Redis, memcached or DNS. `{1}`, `{2}` … in a text stand for
//! the arguments, which are escaped as the protocol demands.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use hickory_resolver::net::{DnsError, NetError};
use hickory_resolver::proto::rr::{Name, RData, RecordType};
use regex::{Regex, RegexBuilder};
use sbc_sql::{Database, DatabaseConfig, is_about_argument};

use super::ldap::{Ldap, LdapConfig};
use super::memcached::{Memcached, MemcachedConfig};
use super::redis::{Redis, RedisConfig};
use super::template::{fill, value};
use sbc_edge::resolve::servers::Client;
use sbc_http::{Endpoint, Service};

/// Largest compiled expression of an ENUM record: it comes from outside.
const REGEX_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of domain names that are queried for one number, along non-terminal NAPTR
/// records.
const ENUM_NAMES_MAX: usize = 5;

/// The settings for querying a service; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackendConfig {
    /// A GET. The answer is the body, or this member of a JSON document. 404 and 204 mean that
    /// there is nothing.
    Http { endpoint: Endpoint, member: Vec<Box<str>> },
    /// The first column of the first row. `$1`, `$2` … are the arguments.
    Sql { database: DatabaseConfig, query: String },
    /// The answer to a command.
    Redis { servers: RedisConfig, command: Vec<Box<str>> },
    /// An attribute of the entries that a search finds.
    Ldap(Box<LdapConfig>),
    /// The value of a key.
    Memcached(MemcachedConfig),
    /// The first record of this type.
    Dns { name: String, kind: DnsKind },
    /// RFC 6116: the first URI for calls to a number, below this domain.
    Enum { zone: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DnsKind {
    A,
    Txt,
}

/// The client of a service, with its connections.
pub(super) enum Backend {
    Http { service: Box<Service>, url: String, member: Vec<Box<str>> },
    Sql { database: Box<Database>, query: String },
    Redis { server: Redis, command: Vec<Box<str>> },
    Ldap(Ldap),
    Memcached(Memcached),
    Dns { dns: Arc<Client>, name: String, kind: DnsKind },
    Enum { dns: Arc<Client>, zone: String },
}

impl Backend {
    /// Connects at the first query, not here.
    ///
    /// # Errors
    /// The configuration cannot be used.
    pub(super) fn new(config: &BackendConfig, dns: &Arc<Client>) -> anyhow::Result<Backend> {
        Ok(match config {
            BackendConfig::Http { endpoint, member } => Backend::Http {
                service: Box::new(Service::new(endpoint)?),
                url: endpoint.url.clone(),
                member: member.clone(),
            },
            BackendConfig::Sql { database, query } => {
                Backend::Sql { database: Box::new(Database::new(database)?), query: query.clone() }
            }
            BackendConfig::Redis { servers, command } => {
                Backend::Redis { server: Redis::new(servers)?, command: command.clone() }
            }
            BackendConfig::Ldap(config) => Backend::Ldap(Ldap::new(config)?),
            BackendConfig::Memcached(config) => Backend::Memcached(Memcached::new(config)?),
            BackendConfig::Dns { name, kind } => {
                Backend::Dns { dns: Arc::clone(dns), name: name.clone(), kind: *kind }
            }
            BackendConfig::Enum { zone } => {
                Backend::Enum { dns: Arc::clone(dns), zone: zone.clone() }
            }
        })
    }

    /// The servers that fail while others of the same service may answer, with their causes.
    pub(super) fn alarm(&self) -> Option<String> {
        match self {
            Backend::Ldap(directory) => directory.alarm(),
            Backend::Memcached(servers) => servers.alarm(),
            Backend::Http { .. }
            | Backend::Sql { .. }
            | Backend::Redis { .. }
            | Backend::Dns { .. }
            | Backend::Enum { .. } => None,
        }
    }

    /// # Errors
    /// The service has not answered, or not as it should. The caller bounds the time.
    pub(super) async fn ask(&self, arguments: &[Box<str>]) -> anyhow::Result<Option<Box<str>>> {
        match self {
            Backend::Http { service, url, member } => {
                let answer = service.get(&fill(url, arguments, escape_url)).await?;
                match answer.status {
                    200 => member_of(&answer.body, member),
                    204 | 404 => Ok(None),
                    status => bail!("the service answers {status}"),
                }
            }
            Backend::Sql { database, query } => {
                let values: Vec<&str> = arguments.iter().map(|text| &**text).collect();
                let row = match database.row(query, &values).await {
                    // An argument that does not fit the column's type, such as a name, matches no
                    // row.
                    Err(error) if is_about_argument(&error) => None,
                    row => row?,
                };
                let Some(row) = row else { return Ok(None) };
                Ok(row.text(0)?.and_then(|text| value(&text)))
            }
            Backend::Redis { server, command } => {
                let words = command.iter().map(|word| fill(word, arguments, str::to_owned));
                Ok(server.run(words.collect()).await?.and_then(|text| value(&text)))
            }
            Backend::Ldap(directory) => directory.ask(arguments).await,
            Backend::Memcached(servers) => servers.ask(arguments).await,
            Backend::Dns { dns, name, kind } => {
                let name = fill(name, arguments, label);
                let (record, text): (_, fn(RData) -> Option<String>) = match kind {
                    DnsKind::A => (RecordType::A, address),
                    DnsKind::Txt => (RecordType::TXT, |data| match data {
                        RData::TXT(text) => {
                            let joined = text.txt_data.concat();
                            Some(String::from_utf8_lossy(&joined).into_owned())
                        }
                        _ => None,
                    }),
                };
                let found = records(dns, &name, record).await?;
                Ok(found.into_iter().find_map(text).and_then(|text| value(&text)))
            }
            Backend::Enum { dns, zone } => {
                let number = arguments.first().map_or("", |number| &**number);
                let digits: String = number.chars().filter(char::is_ascii_digit).collect();
                if digits.is_empty() {
                    return Ok(None);
                }
                let reversed: String =
                    digits.chars().rev().flat_map(|digit| [digit, '.']).collect();
                enum_uri(dns, format!("{reversed}{zone}"), &format!("+{digits}")).await
            }
        }
    }
}

fn escape_url(text: &str) -> String {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'.' | b'_' | b'~');
    let escaped = text.bytes().map(|b| match plain(b) {
        true => char::from(b).to_string(),
        false => format!("%{b:02X}"),
    });
    escaped.collect()
}

/// An argument within a host name: nothing in it can end the name.
fn label(text: &str) -> String {
    text.chars().filter(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_')).take(63).collect()
}

/// A member of a JSON document as text; the whole body without a path.
fn member_of(body: &[u8], path: &[Box<str>]) -> anyhow::Result<Option<Box<str>>> {
    if path.is_empty() {
        let text = std::str::from_utf8(body).context("the answer is not text")?.trim();
        let begins = |tag: &str| text.get(..tag.len()).is_some_and(|t| t.eq_ignore_ascii_case(tag));
        if begins("<!doctype") || begins("<html") {
            bail!("the answer is a web page");
        }
        return Ok(value(text));
    }
    let document: serde_json::Value =
        serde_json::from_slice(body).context("the answer is not JSON")?;
    let mut value = &document;
    for name in path {
        let inner = match name.parse::<usize>() {
            Ok(index) if value.is_array() => value.get(index),
            _ => value.get(&**name),
        };
        let Some(inner) = inner else { return Ok(None) };
        value = inner;
    }
    Ok(match value {
        serde_json::Value::Null => None,
        serde_json::Value::String(text) => super::template::value(text),
        other => Some(other.to_string().into()),
    })
}

async fn records(dns: &Client, name: &str, kind: RecordType) -> anyhow::Result<Vec<RData>> {
    let mut name = Name::from_ascii(name).context("the name")?;
    name.set_fqdn(true);
    let servers = dns.servers();
    let answer = servers
        .ask(|client| {
            let name = name.clone();
            async move { client.lookup(name, kind).await }
        })
        .await;
    match answer {
        Ok(found) => Ok(found.answers().iter().map(|record| record.data.clone()).collect()),
        Err(NetError::Dns(DnsError::NoRecordsFound(_))) => Ok(Vec::new()),
        Err(error) => Err(error.into()),
    }
}

fn address(data: RData) -> Option<String> {
    match data {
        RData::A(a) => Some(IpAddr::from(a.0).to_string()),
        _ => None,
    }
}

/// The URI of a number (RFC 6116 §3). A non-terminal NAPTR record (no flag) refers to another
/// domain name.
async fn enum_uri(
    dns: &Client,
    mut name: String,
    number: &str,
) -> anyhow::Result<Option<Box<str>>> {
    for _ in 0..ENUM_NAMES_MAX {
        match enum_step(records(dns, &name, RecordType::NAPTR).await?, number) {
            Some(EnumStep::Uri(uri)) => return Ok(Some(uri.into())),
            Some(EnumStep::Name(next)) => name = next,
            None => return Ok(None),
        }
    }
    bail!("the records of {number} lead from name to name")
}

/// The result of a name's NAPTR records for a number.
#[derive(Debug, PartialEq, Eq)]
enum EnumStep {
    Uri(String),
    /// The name whose records decide.
    Name(String),
}

/// The first record that can be used, in the order of the domain's owner (RFC 3403 §4.1).
fn enum_step(records: Vec<RData>, number: &str) -> Option<EnumStep> {
    let naptr = |data| if let RData::NAPTR(naptr) = data { Some(naptr) } else { None };
    let mut found: Vec<_> = records.into_iter().filter_map(naptr).collect();
    found.sort_by_key(|naptr| (naptr.order, naptr.preference));
    let steps = found.into_iter().filter_map(|naptr| {
        if naptr.flags.is_empty() {
            let is_name = !naptr.replacement.is_root();
            return is_name.then(|| EnumStep::Name(naptr.replacement.to_ascii()));
        }
        let is_uri = naptr.flags.eq_ignore_ascii_case(b"u") && is_of_calls(&naptr.services);
        let rule = String::from_utf8_lossy(&naptr.regexp);
        is_uri.then(|| substituted(&rule, number))?.map(EnumStep::Uri)
    });
    // A tel URI only repeats the number, with its routing number.
    let is_number = |step: &EnumStep| matches!(step, EnumStep::Uri(uri) if uri.get(..4).is_some_and(|s| s.eq_ignore_ascii_case("tel:")));
    let (numbers, locations): (Vec<_>, Vec<_>) = steps.partition(is_number);
    locations.into_iter().chain(numbers).next()
}

/// Whether a record is about calls: `E2U+sip` (RFC 3764), `E2U+pstn:sip` and `E2U+pstn:tel` (RFC
/// 4769), also in the older form `sip+E2U`.
fn is_of_calls(services: &[u8]) -> bool {
    let services = String::from_utf8_lossy(services).to_ascii_lowercase();
    let mut words = services.split('+');
    words.clone().any(|word| word == "e2u")
        && words.any(|word| matches!(word, "sip" | "pstn:sip" | "pstn:tel" | "voice:sip"))
}

/// Applies `!pattern!replacement!flags` (RFC 3402 §3.2).
fn substituted(rule: &str, number: &str) -> Option<String> {
    let delimiter = rule.chars().next()?;
    let parts = split_rule(rule.get(delimiter.len_utf8()..)?, delimiter);
    let [pattern, replacement, flags] = &parts[..] else { return None };
    let pattern: Regex = RegexBuilder::new(pattern)
        .case_insensitive(flags.contains('i'))
        .size_limit(REGEX_BYTES_MAX)
        .build()
        .ok()?;
    let captures = pattern.captures(number)?;
    let mut uri = String::new();
    let mut rest = replacement.chars();
    while let Some(c) = rest.next() {
        match c {
            '\\' => {
                let position = rest.next()?.to_digit(10)?;
                let capture = captures.get(usize::try_from(position).ok()?);
                uri.push_str(capture.map_or("", |text| text.as_str()));
            }
            c => uri.push(c),
        }
    }
    let scheme = uri.split(':').next().unwrap_or("").to_ascii_lowercase();
    matches!(&*scheme, "sip" | "sips" | "tel").then_some(uri)
}

/// Splits a rule at its delimiter, which stands for itself after a backslash.
fn split_rule(text: &str, delimiter: char) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut escaped = false;
    for c in text.chars() {
        match parts.last_mut() {
            Some(part) if escaped && c == delimiter => {
                part.pop();
                part.push(c);
            }
            Some(part) if c != delimiter => part.push(c),
            Some(_) | None => parts.push(String::new()),
        }
        escaped = c == '\\' && !escaped;
    }
    parts
}

#[cfg(test)]
mod tests {
    use hickory_resolver::proto::rr::rdata::NAPTR;

    use super::*;

    fn arguments(texts: &[&str]) -> Vec<Box<str>> {
        texts.iter().map(|text| (*text).into()).collect()
    }

    #[test]
    fn arguments_stay_arguments_in_urls_and_names() {
        let url =
            fill("https://h/{1}?n={2}&x={{", &arguments(&["a/../b", "+49 3&y=1"]), escape_url);
        assert_eq!(url, "https://h/a%2F..%2Fb?n=%2B49%203%26y%3D1&x={{");
        assert_eq!(fill("{1}.example", &arguments(&["1.2.evil."]), label), "12evil.example");
        assert_eq!(fill("{9}-{x}", &[], label), "-{x}");
    }

    #[test]
    fn a_member_of_a_document_becomes_text() {
        let body = br#"{"a": {"b": ["x", 7]}, "n": null, "e": " "}"#;
        let at = |path: &[&str]| member_of(body, &arguments(path)).unwrap();
        assert_eq!(at(&["a", "b", "0"]).as_deref(), Some("x"));
        assert_eq!(at(&["a", "b", "1"]).as_deref(), Some("7"));
        assert_eq!(at(&["n"]), None);
        assert_eq!(at(&["z"]), None);
        assert_eq!(member_of(b" hi \n", &[]).unwrap().as_deref(), Some("hi"));
        assert_eq!(member_of(b"", &[]).unwrap(), None);
        assert_eq!(at(&["e"]), None, "an empty text is no answer");
        let page = member_of(b"<!DOCTYPE html><h1>Not found</h1>", &[]).unwrap_err();
        assert_eq!(page.to_string(), "the answer is a web page");
        let error = member_of(b"<html>", &arguments(&["a"])).unwrap_err();
        assert_eq!(error.to_string(), "the answer is not JSON");
    }

    #[test]
    fn rfc6116_a_rule_turns_a_number_into_a_uri() {
        let rule = |text| substituted(text, "+4989555");
        assert_eq!(rule(r"!^.*$!sip:info@example.com!").as_deref(), Some("sip:info@example.com"));
        assert_eq!(
            rule(r"!^\+49(.*)$!sip:0\1@example.com!i").as_deref(),
            Some("sip:089555@example.com")
        );
        assert_eq!(rule(r"!^\+1(.*)$!sip:\1@example.com!"), None);
        assert_eq!(rule(r"!^.*$!mailto:a@example.com!"), None);
        assert_eq!(rule(r"/^.*$/sip:a\/b@example.com/").as_deref(), Some("sip:a/b@example.com"));
        assert_eq!(rule("!("), None);
        assert_eq!(rule(""), None);
    }

    #[test]
    fn rfc6116_the_first_usable_record_in_the_order_of_the_owner_counts() {
        let record = |(order, preference, flags, services, rule, next): (
            u16,
            u16,
            &str,
            &str,
            &str,
            &str,
        )| {
            let bytes = |text: &str| text.as_bytes().into();
            let next = Name::from_ascii(next).unwrap();
            RData::NAPTR(NAPTR::new(
                order,
                preference,
                bytes(flags),
                bytes(services),
                bytes(rule),
                next,
            ))
        };
        let mail = (1, 1, "u", "E2U+email:mailto", "!^.*$!mailto:a@b!", ".");
        let [first, second] = ["!^.*$!sip:1@d!", "!^.*$!sip:2@d!"];
        let uri = |uri: &str| Some(EnumStep::Uri(uri.to_owned()));
        for (records, wanted) in [
            (
                vec![
                    (100, 20, "u", "E2U+sip", second, "."),
                    (100, 10, "U", "e2u+SIP", first, "."),
                    mail,
                ],
                uri("sip:1@d"),
            ),
            (
                vec![
                    (20, 1, "u", "E2U+sip", second, "."),
                    (10, 9, "u", "E2U+pstn:sip", first, "."),
                ],
                uri("sip:1@d"),
            ),
            (
                vec![(1, 1, "u", "E2U+pstn:tel", "!^.*$!tel:+49;npdi;rn=+4930!", ".")],
                uri("tel:+49;npdi;rn=+4930"),
            ),
            (
                vec![
                    (1, 1, "u", "E2U+pstn:tel", "!^.*$!tel:+49!", "."),
                    (2, 1, "u", "E2U+sip", second, "."),
                ],
                uri("sip:2@d"),
            ),
            (vec![mail, (2, 1, "", "", "", "next.d.")], Some(EnumStep::Name("next.d.".to_owned()))),
            (vec![mail, (2, 1, "", "", "", ".")], None),
        ] {
            let found = enum_step(records.iter().copied().map(record).collect(), "+4989555");
            assert_eq!(found, wanted, "{records:?}");
        }
    }
}
