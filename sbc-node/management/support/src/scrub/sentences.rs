//! Finds numbers and names in running text, and leaves addresses, ports, times, versions and counts intact.

use std::net::{IpAddr, SocketAddr};
use std::sync::LazyLock;

use regex::{Captures, Regex};
use sbc_base::redact::SECRET;
use sbc_files::time::Utc;
use sbc_sip::sip::reason_phrase;

use super::HIDDEN;
use super::pseudonyms::{PUBLIC_DIGITS_MIN, Pseudonyms, word_ends};
use super::secrets::pattern;

/// Of the alternatives that begin at one position, the first wins.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(?<placeholder><secret>|<hidden>|[a-z]+=\{\d\})
        | "(?<quoted_name>(?:[^"\\]|\\[^"]|\\"[^\s<%]){0,200})\\?"(?:\s|%20)*<(?i-u:sips?|tel):
        | \b(?<bare_name>(?:[A-ZÀ-ÖØ-Þ][\w.'-]*\ ){1,3})<(?i-u:sips?|tel):
        | \b(?i-u:sips?|mailto|xmpp|pres):(?<uri_user>(?:<secret>|[^\s<>"@])+)@
        | \b(?i-u:tel):(?<tel>[^\s<>",]+)
        | \b(?<key>user|username|aor|name|account|from|to|caller|number|queue|forward[a-z_]*)=
          (?<value>"[^"]+"|[^\s",;&<>@:]+(?:[\s,;&"]|$))
        | \b(?:user|agent|member|account|caller|alias|queue|ring-group)\ "(?<quoted_user>[^"]+)"
        | (?<aor_user>[\w+][^\s<>"(),;:=@\[\]/\\]*)@
        | (?<early_number>\b0\d(?:\.\d\d){4}\b | (?:\b1[\ .-])?\(?\b[2-9]\d\d[\ .)-]{1,2}\d{3}[\ .-]\d{4}\b)
        | (?<technical>
            \b(?:19|20)\d\d-[01]\d-[0-3]\d(?:[T\ ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?Z?|\b)
          | \b20\d{6}T\d{6}
          | \b(?:0|[1-9]\d{0,2})(?:\.\d{1,3}){3}(?::\d{1,5}\b|/\d{1,3}\b|\b)     # IPv4
          | \b(?:0|[1-9]\d{0,2})(?:\.\d+)+                                      # a version or a fraction
          | \[[0-9a-fA-F:.]{2,45}\](?::\d{1,5}\b)?                              # IPv6
          | \b[0-9a-fA-F]{1,4}(?::[0-9a-fA-F]{0,4}){1,6}:[0-9a-fA-F]{1,4}\b(?:\.\d{1,9}\b)?  # or a time
          | \.[a-z]+:\d{1,5}\b                                                  # a port or a line
          | %[0-9A-Fa-f]{2})
        | (?<hex>\b[0-9a-f]{16,}\b)
        | (?<number>\+?\d{9,}
          | \+\ ?\(?\d(?:[\ ./()-]{0,3}\d){5,14}
          | \(?\b0\d{1,5}(?:[\ ./()-]{1,3}\d{2,8}){1,4}\b
          | \b\d{3}-\d{4}\b
          | \d{6,})"#,
    )
});

/// A parameter of a URI or of a header.
static PARAMETER: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"([;?&]\s*([^=;?&,<>\s]+)\s*=\s*)("[^"]*"|[^;?&,<>\s]*)"#));

/// The parameters whose values say nothing about a person.
const TECHNICAL_PARAMETERS: &[&str] = &[
    "cause",
    "charset",
    "counter",
    "expires",
    "handling",
    "id-type",
    "index",
    "limit",
    "lr",
    "maddr",
    "method",
    "mp",
    "np",
    "party",
    "privacy",
    "q",
    "rc",
    "reason",
    "received",
    "refresher",
    "reg-id",
    "rport",
    "screen",
    "transport",
    "ttl",
    "user",
    "verstat",
];
/// The parameters whose values are numbers.
const NUMBER_PARAMETERS: [&str; 3] = ["rn", "phone-context", "ext"];
/// The words that make the digits before them a quantity.
const UNITS: &[&str] = &[
    "bytes", "calls", "entries", "files", "flows", "gib", "kib", "lines", "mib", "ms", "packets",
    "pairs", "records", "requests", "rows", "s", "seconds", "times", "users",
];
/// The words that make the digits after them a quantity or a position.
const QUANTITIES: &[&str] = &[
    "byte", "cause", "code", "entry", "error", "index", "limit", "line", "offset", "pid", "port",
    "shard", "size", "snapshot", "status", "term", "uid", "version",
];

pub(super) fn text(pseudonyms: &mut Pseudonyms, text: &str) -> String {
    let text = &with_plain_delimiters(text);
    let mut shown = String::with_capacity(text.len());
    let mut at = 0;
    while at < text.len() {
        let token = TOKEN.captures_at(text, at);
        let start = token.as_ref().map_or(text.len(), |token| token.get_match().start());
        at = words(pseudonyms, text, at..start, &mut shown);
        // A name such as `Room 1234567` may reach into the token.
        if let Some(token) = token.filter(|_| at == start) {
            at = replace_token(pseudonyms, text, &token, &mut shown);
        }
    }
    shown
}

/// Decodes the delimiters of a URI that stands inside another URI.
fn with_plain_delimiters(text: &str) -> String {
    let mut text = text.to_owned();
    if text.contains('%') {
        for delimiter in ["@", ":", "+", ";", "=", "\"", "<", ">"] {
            let code = delimiter.as_bytes()[0];
            text = text.replace(&format!("%{code:02X}"), delimiter);
            text = text.replace(&format!("%{code:02x}"), delimiter);
        }
    }
    text
}

/// Copies a range with pseudonyms for its known names. Returns the end of what it has copied.
fn words(
    pseudonyms: &Pseudonyms,
    text: &str,
    range: std::ops::Range<usize>,
    shown: &mut String,
) -> usize {
    let mut at = range.start;
    while at < range.end {
        let rest = &text[at..range.end];
        let gap = rest.find(char::is_alphanumeric).unwrap_or(rest.len());
        let length = match word_ends(rest).next() {
            Some(length) if gap == 0 => length,
            Some(_) | None => {
                shown.push_str(&rest[..gap]);
                at += gap;
                continue;
            }
        };
        match pseudonyms.name_at(&text[at..]) {
            Some((length, pseudonym)) if !is_quantity(text, at, at + length) => {
                shown.push_str(pseudonym);
                at += length;
            }
            Some(_) | None => {
                shown.push_str(&rest[..length]);
                at += length;
            }
        }
    }
    at
}

/// Whether the words around these digits say that they are a count or a SIP status.
fn is_quantity(text: &str, start: usize, end: usize) -> bool {
    let (before, digits, after) = (&text[..start], &text[start..end], &text[end..]);
    if !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return false;
    }
    let is_other = |letter: char| !letter.is_alphabetic();
    let after = after.strip_prefix(' ').unwrap_or(after);
    let next = after.split(is_other).next().unwrap_or_default().to_lowercase();
    let previous = before.strip_suffix([' ', '=']).and_then(|rest| rest.rsplit(is_other).next());
    let is_status =
        |status| (100..700).contains(&status) && after.starts_with(reason_phrase(status));
    // In "101 calls 102", the word is a verb.
    let is_verb =
        next == "calls" && after["calls".len()..].trim_start().starts_with(char::is_numeric);
    (UNITS.contains(&next.as_str()) && !is_verb)
        || previous.is_some_and(|word| QUANTITIES.contains(&word.to_lowercase().as_str()))
        || digits.parse().is_ok_and(is_status)
}

/// Copies a token with its pseudonym. Returns the end of what it has copied.
fn replace_token(
    pseudonyms: &mut Pseudonyms,
    text: &str,
    token: &Captures<'_>,
    shown: &mut String,
) -> usize {
    let whole = token.get_match();
    let mut groups = TOKEN.capture_names().flatten().filter(|group| *group != "key");
    let found = groups.find_map(|group| Some((group, token.name(group)?)));
    let (group, part) = found.unwrap_or(("technical", whole));
    let value = part.as_str();
    let replacement = match group {
        "quoted_name" => pseudonyms.display_name(value),
        "bare_name" => pseudonyms.display_name(value.trim_end()) + " ",
        "uri_user" | "tel" => user_info(pseudonyms, value),
        "aor_user" => pseudonyms.user(value),
        "quoted_user" => party(pseudonyms, value),
        "value" => named_value(pseudonyms, &token["key"], value),
        "hex" if is_digest(pseudonyms, value) => value.to_owned(),
        "hex" => pseudonyms.number(value).unwrap_or_else(|| pseudonyms.identifier(value)),
        "number"
            if is_quantity(text, part.start(), part.end())
                && !pseudonyms.is_known_number(value) =>
        {
            value.to_owned()
        }
        "number" | "early_number" => number(pseudonyms, value),
        _ => value.to_owned(),
    };
    shown.push_str(&text[whole.start()..part.start()]);
    shown.push_str(&replacement);
    // The URI behind a display name is the next token.
    let end = match group {
        "quoted_name" | "bare_name" => text[..whole.end()].rfind('<').unwrap_or(whole.end()),
        _ => whole.end(),
    };
    shown.push_str(&text[part.end()..end]);
    end
}

/// The pseudonym of a number. It keeps a parenthesis that closes behind the number, as in the regular
/// expression `\+4930(555100|555200)`.
fn number(pseudonyms: &mut Pseudonyms, written: &str) -> String {
    let Some(pseudonym) = pseudonyms.number(written) else { return written.to_owned() };
    match written.rfind('(').filter(|at| !written[*at..].contains(')')) {
        None => pseudonym,
        Some(0) => format!("({pseudonym}"),
        Some(_) => format!("{pseudonym}({HIDDEN}"),
    }
}

/// Whether hexadecimal digits are a call's id or a hash, and do not contain a known number.
fn is_digest(pseudonyms: &Pseudonyms, hex: &str) -> bool {
    let mut runs = hex.split(char::is_alphabetic).filter(|run| run.len() >= PUBLIC_DIGITS_MIN);
    hex.contains(char::is_alphabetic) && !runs.any(|run| pseudonyms.is_known_number(run))
}

/// The value of `user=alice` and its like, with its quotes or its delimiter.
fn named_value(pseudonyms: &mut Pseudonyms, key: &str, written: &str) -> String {
    let is_delimiter = |letter: char| letter.is_whitespace() || ",;&\"".contains(letter);
    let value = written.trim_matches(is_delimiter);
    // RFC 3261 §19.1.1 has the parameter user=phone.
    let is_no_person =
        (key == "user" && value == "phone") || (key == "name" && pseudonyms.is_object(value));
    let replacement = if is_no_person { text(pseudonyms, value) } else { party(pseudonyms, value) };
    if value.is_empty() { written.to_owned() } else { written.replacen(value, &replacement, 1) }
}

/// A value that names a party: a number, a user, an address of record, or a URI with or without a
/// display name.
pub(super) fn party(pseudonyms: &mut Pseudonyms, value: &str) -> String {
    // The fields `from` and `to` also hold times and the addresses of machines.
    let is_technical = value.parse::<IpAddr>().is_ok()
        || value.parse::<SocketAddr>().is_ok()
        || Utc::parse(value).is_some_and(|time| time.to_string() == value);
    if is_technical || value == SECRET {
        return value.to_owned();
    }
    let bracket =
        value.match_indices('<').map(|(at, _)| at).find(|at| !value[*at..].starts_with(SECRET));
    if let Some(bracket) = bracket {
        let (name, address) = value.split_at(bracket);
        let name = name.trim().trim_matches('"');
        let name = if name.is_empty() {
            String::new()
        } else {
            format!("\"{}\" ", pseudonyms.display_name(name))
        };
        return name + &uri(pseudonyms, address);
    }
    let is_uri = value.split_once(':').is_some_and(|(scheme, _)| {
        ["sip", "sips", "tel", "urn", "http", "https", "mailto"].contains(&&*scheme.to_lowercase())
    });
    match value.rsplit_once('@') {
        _ if is_uri => uri(pseudonyms, value),
        Some((user, host)) => format!("{}@{}", user_info(pseudonyms, user), uri(pseudonyms, host)),
        None => user_info(pseudonyms, value),
    }
}

/// A URI or a Via, with the parameters that follow it.
pub(super) fn uri(pseudonyms: &mut Pseudonyms, uri: &str) -> String {
    let mut shown = String::new();
    // The parameters of a user part stand before the @, and `user_info` replaces them.
    let host = uri.find('@').filter(|at| !uri[..*at].contains(['?', '>'])).unwrap_or(0);
    let mut at = 0;
    for found in PARAMETER.captures_iter(uri).filter(|found| found.get_match().start() >= host) {
        shown.push_str(&text(pseudonyms, &uri[at..found.get_match().start()]));
        shown.push_str(&text(pseudonyms, &found[1]));
        shown.push_str(&parameter(pseudonyms, &found[2], &found[3]));
        at = found.get_match().end();
    }
    shown + &text(pseudonyms, &uri[at..])
}

fn parameter(pseudonyms: &mut Pseudonyms, name: &str, value: &str) -> String {
    let name = name.to_lowercase();
    let is_small =
        value.len() < PUBLIC_DIGITS_MIN && value.bytes().all(|byte| byte.is_ascii_digit());
    match name.as_str() {
        _ if value.is_empty() => String::new(),
        name if TECHNICAL_PARAMETERS.contains(&name) && (is_small || name == "expires") => {
            value.to_owned()
        }
        name if TECHNICAL_PARAMETERS.contains(&name) => text(pseudonyms, value),
        name if NUMBER_PARAMETERS.contains(&name) && !value.contains(char::is_alphabetic) => {
            pseudonyms.user(value)
        }
        // RFC 3261 §8.1.1.7: the cookie says how the transaction is matched.
        "branch" if value.starts_with("z9hG4bK") => {
            format!("z9hG4bK-{}", pseudonyms.identifier(value))
        }
        _ => pseudonyms.identifier(value),
    }
}

/// All that stands before the @ of a URI: the user, its parameters and its password (RFC 3261 §19.1.1).
fn user_info(pseudonyms: &mut Pseudonyms, info: &str) -> String {
    // Some peers write the scheme twice.
    let mut rest = info;
    while let Some((scheme, after)) = rest.split_once(':')
        && ["sip", "sips", "tel"].contains(&&*scheme.to_lowercase())
    {
        rest = after;
    }
    let mut shown = info[..info.len() - rest.len()].to_owned();
    let (named, password) =
        rest.split_once(':').map_or((rest, None), |(named, own)| (named, Some(own)));
    let mut parts = named.split(';');
    shown.push_str(&pseudonyms.user(parts.next().unwrap_or_default()));
    for part in parts {
        shown.push(';');
        shown.push_str(&match part.split_once('=') {
            Some((name, value)) if name.bytes().all(|it| it.is_ascii_lowercase() || it == b'-') => {
                format!("{name}={}", parameter(pseudonyms, name, value))
            }
            None if part == "npdi" => part.to_owned(),
            Some(_) | None => pseudonyms.identifier(part),
        });
    }
    if password.is_some() {
        shown.push_str(&format!(":{SECRET}"));
    }
    shown
}
