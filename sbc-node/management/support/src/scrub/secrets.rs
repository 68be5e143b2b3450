//! Finds secrets in text: the values that the configuration has, and all that has the form of a credential.
//!
//! The node hides its own secrets by their types. This search is for the rest: text from scripts and peers,
//! errors of libraries, and the replies of earlier releases.

use std::collections::{BTreeSet, HashMap};
use std::sync::LazyLock;

use bytes::Bytes;
use regex::{Captures, Regex};
use sbc_base::redact::{self, SECRET};
use serde_json::{Map, Value};

use super::HIDDEN;

/// A shorter secret could be any word or port, and is found only in quotes.
const UNQUOTED_BYTES_MIN: usize = 6;
/// A segment of a URL's path with this length may be a token, as in the webhooks of chat services.
const PATH_TOKEN_BYTES_MIN: usize = 12;

/// Compiles a pattern in which `\d` and `\b` are ASCII, and which may contain white space and comments.
pub(super) fn pattern(text: &str) -> Regex {
    let text = text.replace(r"\d", "[0-9]").replace(r"\b", r"(?-u:\b)");
    Regex::new(&format!("(?x){text}")).expect("a valid pattern")
}

static URL: LazyLock<Regex> =
    LazyLock::new(|| pattern(r#"[A-Za-z][A-Za-z0-9]*://(?:<secret>|[^\s"<>])+"#));

/// Each alternative has one group, which is the secret.
static CREDENTIAL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r#"(-----BEGIN[A-Z\ ]*PRIVATE\ KEY-----(?s:.*?)(?:-----END[A-Z\ ]*-----|$))
        | \b(eyJ[A-Za-z0-9_-]{8,}\.[A-Za-z0-9_.-]+)              # a JWT, such as a PASSporT
        | \b(?:Bearer|Basic)\ +([A-Za-z0-9._~+/=-]{8,})
        | \binline:([A-Za-z0-9+/=]{8,})                          # RFC 4568
        | unknown\ setting\ "([^"]*)";\ known                    # it resembles no key
        | (?i-u:password|passwd|passphrase|pwd|secret|token|credentials?|ha1(?:-[a-z0-9]+)?|\bpin
             |(?:api|access|private|secret|auth)[-_]?key|\bkey)
          \\?["']?(?:\ ?=\ ?|:\ ?)(\\?"[^"]*"?|'[^']*'?|[^\s"']+)"#,
    )
});

/// A problem in a list, such as the users file, with all that it quotes. A password may stand in any column.
static LIST_PROBLEM: LazyLock<Regex> = LazyLock::new(|| pattern(r#"(\bline\ \d+:\ [^"\n]*)".*""#));

/// The secret parts of a URL or of a connection string.
static EMBEDDED: LazyLock<Regex> = LazyLock::new(|| {
    pattern(r"://(?:[^:@/]*:)?(.+)@ | (?i-u:password|secret|token|key)='?([^\s&']+)")
});

/// The words that follow the name of a secret setting in a change or a problem, and are not its value.
const NO_VALUES: [&str; 7] = ["VALUE", "added", "changed", "removed", "cannot", "the", "no"];

/// The values of secrets by their first bytes, because a configuration may have thousands. It has no `Debug`.
#[derive(Clone, Default)]
pub struct Secrets(HashMap<Vec<u8>, BTreeSet<String>>);

impl Secrets {
    pub(crate) fn learn(&mut self, secret: &str) {
        if !secret.is_empty() && !SECRET.contains(secret) {
            let start = secret.bytes().take(UNQUOTED_BYTES_MIN).collect();
            self.0.entry(start).or_default().insert(secret.to_owned());
        }
    }

    /// Learns the password and the keys inside a URL or a connection string.
    pub(crate) fn learn_embedded(&mut self, text: &str) {
        for found in EMBEDDED.captures_iter(text) {
            found.iter().skip(1).flatten().for_each(|secret| self.learn(secret.as_str()));
        }
    }

    /// Replaces the known values.
    pub(crate) fn conceal(&self, text: &str) -> String {
        let mut shown = String::with_capacity(text.len());
        // Secrets may overlap, so each position is tried, also inside a secret.
        let mut hidden_until = 0;
        for (at, letter) in text.char_indices() {
            let is_quoted = text[..at].ends_with('"');
            if let Some(length) = self.length_at(&text[at..], is_quoted) {
                if at >= hidden_until {
                    shown.push_str(SECRET);
                }
                hidden_until = hidden_until.max(at + length);
            } else if at >= hidden_until {
                shown.push(letter);
            }
        }
        shown
    }

    /// The length of the longest secret with which the text begins.
    fn length_at(&self, text: &str, is_quoted: bool) -> Option<usize> {
        let bytes = text.as_bytes();
        let candidates = bytes.get(..UNQUOTED_BYTES_MIN).and_then(|start| self.0.get(start));
        let long = candidates.into_iter().flatten().filter(|secret| text.starts_with(*secret));
        long.map(String::len).max().or_else(|| {
            let quote = bytes.iter().take(UNQUOTED_BYTES_MIN).position(|byte| *byte == b'"')?;
            (is_quoted && self.0.contains_key(&bytes[..quote])).then_some(quote)
        })
    }

    /// Replaces the known values in a log of JSON lines. A member does this before it sends its log,
    /// because the node that asks does not know the secrets of the member's own file.
    pub fn conceal_in_log(&self, log: &str) -> String {
        let line = |line: &str| {
            let Ok(mut event) = serde_json::from_str::<Map<String, Value>>(line) else {
                return "damaged\n".to_owned();
            };
            for value in event.values_mut() {
                if let Value::String(text) = value {
                    *text = self.conceal(text);
                }
            }
            format!("{}\n", Value::Object(event))
        };
        log.lines().map(line).collect()
    }

    /// Replaces the known values, and all that has the form of a credential.
    pub(super) fn remove_from(&self, text: &str) -> String {
        let text = self.conceal(text);
        let text = LIST_PROBLEM.replace_all(&text, format!("${{1}}\"{HIDDEN}\""));
        let text = URL.replace_all(&text, |found: &Captures<'_>| url(&found[0]));
        let text = CREDENTIAL.replace_all(&text, credential);
        let text = sbc_sip::redact::message(&Bytes::from(text.into_owned()));
        String::from_utf8_lossy(&text).into_owned()
    }
}

fn credential(found: &Captures<'_>) -> String {
    let whole = found.get_match();
    let Some(secret) = found.iter().skip(1).flatten().next() else { return SECRET.to_owned() };
    let value = secret.as_str();
    let is_concealed = value.starts_with(SECRET) || value.bytes().all(|byte| byte == b'x');
    if is_concealed || NO_VALUES.contains(&value) {
        return whole.as_str().to_owned();
    }
    let (before, rest) = whole.as_str().split_at(secret.start() - whole.start());
    format!("{before}{SECRET}{}", &rest[value.len()..])
}

/// A URL without its credentials, its query's values, and the tokens in its path.
pub(crate) fn url(url: &str) -> String {
    let url = redact::url(url);
    let Some((scheme, rest)) = url.split_once("://") else { return url };
    let (located, query) = rest.split_at(rest.find(['?', '#']).unwrap_or(rest.len()));
    let segments = located.split('/').enumerate().map(|(index, segment)| {
        let is_random = segment.contains(|c: char| c.is_ascii_digit() || c.is_ascii_uppercase());
        let is_token = index > 0 && is_random && segment.len() >= PATH_TOKEN_BYTES_MIN;
        if is_token { SECRET } else { segment }
    });
    format!("{scheme}://{}{query}", segments.collect::<Vec<_>>().join("/"))
}
