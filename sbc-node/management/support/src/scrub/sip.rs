//! Replaces the personal data of a SIP message.
//!
//! A peer may put a name into any header or body, so only those with a known meaning are shown. The
//! message need not be valid. `Content-Length` stays that of the original.

use std::sync::LazyLock;

use regex::{Captures, Regex};

use super::HIDDEN;
use super::pseudonyms::Pseudonyms;
use super::secrets::pattern;
use super::sentences::{party, text, uri};

/// Headers that consist of counts, times and the protocol's own words.
const TECHNICAL_HEADERS: &[&str] = &[
    "accept",
    "accept-encoding",
    "allow",
    "allow-events",
    "content-encoding",
    "content-length",
    "cseq",
    "date",
    "e",
    "expires",
    "k",
    "l",
    "max-breadth",
    "max-forwards",
    "mime-version",
    "min-expires",
    "min-se",
    "p-early-media",
    "priority",
    "privacy",
    "proxy-require",
    "rack",
    "require",
    "rseq",
    "session-expires",
    "supported",
    "timestamp",
    "u",
    "unsupported",
    "x",
];
/// Headers with a list of addresses (RFC 3261 §20.10).
const ADDRESS_HEADERS: &[&str] = &[
    "b",
    "contact",
    "diversion",
    "f",
    "from",
    "history-info",
    "m",
    "p-asserted-identity",
    "p-associated-uri",
    "p-called-party-id",
    "p-charge-info",
    "p-preferred-identity",
    "p-served-user",
    "path",
    "r",
    "record-route",
    "refer-to",
    "referred-by",
    "remote-party-id",
    "reply-to",
    "route",
    "service-route",
    "t",
    "to",
];
/// Headers with a sentence.
const TEXT_HEADERS: &[&str] =
    &["event", "o", "reason", "retry-after", "subscription-state", "warning"];
const DIGEST_HEADERS: &[&str] =
    &["authorization", "proxy-authenticate", "proxy-authorization", "www-authenticate"];
/// SDP attributes that describe media and transport. Their keys are already overwritten.
const TECHNICAL_ATTRIBUTES: &[&str] = &[
    "candidate",
    "conf",
    "crypto",
    "curr",
    "des",
    "extmap",
    "fingerprint",
    "fmtp",
    "group",
    "ice-options",
    "ice-pwd",
    "maxptime",
    "mid",
    "ptime",
    "rtcp",
    "rtcp-fb",
    "rtcp-xr",
    "rtpmap",
    "setup",
    "silencesupp",
];

static DIGEST_PARAMETER: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"([A-Za-z*-]+)\s*=\s*(?:"([^"]*)"?|([^\s,]*))"#));
static MAC_ADDRESS: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"\b[0-9A-Fa-f]{2}(?:[:-]?[0-9A-Fa-f]{2}){5}\b"));
/// One address of a list. Commas inside quotes and angle brackets do not end it.
static ADDRESS: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"(?:"(?:[^"\\]|\\.)*"|<(?:<secret>|[^>])*>|[^,])+"#));

pub(super) fn message(pseudonyms: &mut Pseudonyms, message: &str) -> String {
    let mut lines = message.trim_start().lines();
    let Some(start) = lines.next() else { return String::new() };
    let mut shown = vec![start_line(pseudonyms, start)];
    let mut headers: Vec<String> = Vec::new();
    for line in lines.by_ref().take_while(|line| !line.is_empty()) {
        // RFC 3261 §7.3.1: a line that begins with white space continues its header.
        match headers.last_mut().filter(|_| line.starts_with([' ', '\t'])) {
            Some(last) => last.push_str(line),
            None => headers.push(line.to_owned()),
        }
    }
    shown.extend(headers.iter().map(|line| header(pseudonyms, line)));
    shown.push(String::new());
    let mut is_sdp = false;
    for line in lines.filter(|line| !line.is_empty()) {
        // An SDP may be one part of a multipart body.
        is_sdp = line == "v=0" || (is_sdp && line.as_bytes().get(1) == Some(&b'='));
        if is_sdp {
            shown.push(sdp_line(pseudonyms, line));
        } else if shown.last().is_some_and(|last| last != HIDDEN) {
            shown.push(HIDDEN.to_owned());
        }
    }
    shown.join("\r\n") + "\r\n"
}

fn start_line(pseudonyms: &mut Pseudonyms, line: &str) -> String {
    match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
        ["SIP/2.0", status, reason] if status.len() == 3 => {
            format!("SIP/2.0 {status} {}", text(pseudonyms, reason))
        }
        [method, target, "SIP/2.0"] => {
            format!("{} {} SIP/2.0", text(pseudonyms, method), party(pseudonyms, target))
        }
        _ => HIDDEN.to_owned(),
    }
}

fn header(pseudonyms: &mut Pseudonyms, line: &str) -> String {
    let Some((name, value)) = line.split_once(':') else { return HIDDEN.to_owned() };
    let value = value.trim();
    let value = match name.trim().to_lowercase().as_str() {
        known if TECHNICAL_HEADERS.contains(&known) => value.to_owned(),
        known if TEXT_HEADERS.contains(&known) => text(pseudonyms, value),
        known if DIGEST_HEADERS.contains(&known) => digest(pseudonyms, value),
        known if ADDRESS_HEADERS.contains(&known) => {
            let all = ADDRESS.find_iter(value).map(|one| address(pseudonyms, one.as_str().trim()));
            all.collect::<Vec<_>>().join(", ")
        }
        "via" | "v" => uri(pseudonyms, value),
        // Their parameters may name a file.
        "content-type" | "c" | "content-disposition" => uri(pseudonyms, value),
        "user-agent" | "server" => product(pseudonyms, value),
        "call-id" | "i" => pseudonyms.identifier(value),
        _ => return format!("{}: {HIDDEN}", text(pseudonyms, name)),
    };
    format!("{name}: {value}")
}

/// Many phones add their MAC address to the name of their product.
fn product(pseudonyms: &mut Pseudonyms, value: &str) -> String {
    let replace = |found: &Captures<'_>| pseudonyms.identifier(&found[0]);
    let value = MAC_ADDRESS.replace_all(value, replace);
    text(pseudonyms, &value)
}

fn address(pseudonyms: &mut Pseudonyms, address: &str) -> String {
    // A quoted display name may contain angle brackets.
    match address.strip_prefix('"').and_then(|rest| Some((rest, closing_quote(rest)?))) {
        Some((rest, end)) => {
            let name = pseudonyms.display_name(&rest[..end].replace('\\', ""));
            format!("\"{name}\" {}", party(pseudonyms, rest[end + 1..].trim()))
        }
        None => party(pseudonyms, address),
    }
}

fn closing_quote(text: &str) -> Option<usize> {
    let mut is_escaped = false;
    text.bytes().position(|byte| {
        let closes = byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        closes
    })
}

/// The parameters of a challenge or its answer (RFC 7616), which explain a failed authentication.
fn digest(pseudonyms: &mut Pseudonyms, value: &str) -> String {
    if !value.to_lowercase().starts_with("digest ") {
        return HIDDEN.to_owned();
    }
    let parameter = |found: Captures<'_>| {
        let value = found.get(2).or(found.get(3)).map_or("", |value| value.as_str());
        let shown = match found[1].to_lowercase().as_str() {
            "username" | "uri" => party(pseudonyms, value),
            "realm" => text(pseudonyms, value),
            "algorithm" | "qop" | "nc" | "stale" | "response" => value.to_owned(),
            _ => pseudonyms.identifier(value),
        };
        let quote = if found.get(2).is_some() { "\"" } else { "" };
        format!("{}={quote}{shown}{quote}", &found[1])
    };
    format!(
        "Digest {}",
        DIGEST_PARAMETER.captures_iter(value).map(parameter).collect::<Vec<_>>().join(", ")
    )
}

fn sdp_line(pseudonyms: &mut Pseudonyms, line: &str) -> String {
    let (kind, value) = line.split_once('=').unwrap_or_default();
    match (kind, value.split_once(if kind == "o" { ' ' } else { ':' })) {
        ("v" | "c" | "t" | "m" | "b", _) => line.to_owned(),
        // The version shows whether the SDP has changed (RFC 3264 §8).
        ("o", Some((user, rest))) => {
            let words = rest.split(' ').map(|word| {
                let is_number = word.is_ascii() && pseudonyms.is_known_number(word);
                if is_number { pseudonyms.user(word) } else { word.to_owned() }
            });
            let rest = words.collect::<Vec<_>>().join(" ");
            format!("o={} {rest}", pseudonyms.user(user))
        }
        ("a", Some((name, _))) => {
            let lower = name.to_lowercase();
            let is_technical = TECHNICAL_ATTRIBUTES.contains(&&*lower) || lower.starts_with("t38");
            if is_technical {
                line.to_owned()
            } else {
                format!("a={}:{HIDDEN}", text(pseudonyms, name))
            }
        }
        ("a", None) => format!("a={}", text(pseudonyms, value)),
        _ if value == "-" => line.to_owned(),
        _ => format!("{kind}={HIDDEN}"),
    }
}
