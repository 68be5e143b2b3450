//! The settings of a bot's webhook, and the requests of Twilio's Calls resource.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum HttpMethod {
    Get,
    #[default]
    Post,
}

/// The keys of a trunk's `bot` that concern TwiML. Its URLs may hold credentials.
#[derive(Clone, PartialEq, Eq)]
pub struct ScriptSettings {
    /// If there is one, the bot has no `url`.
    pub webhook: Option<String>,
    pub method: HttpMethod,
    /// The longest time for a document, for speech, and for a status callback.
    pub timeout: Duration,
    pub status_callback: Option<String>,
    /// Beside the hosts of the bot's own URLs.
    pub hosts: Vec<HostPattern>,
}

impl Default for ScriptSettings {
    fn default() -> ScriptSettings {
        ScriptSettings {
            webhook: None,
            method: HttpMethod::Post,
            timeout: Duration::from_secs(15),
            status_callback: None,
            hosts: Vec::new(),
        }
    }
}

/// `example.net`, `*.example.net` or `[2001:db8::1]`, perhaps with a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostPattern {
    /// In the form of a parsed URL. It begins with a dot if it stands for the names below it.
    host: String,
    port: Option<u16>,
}

impl HostPattern {
    /// `host` is that of a parsed URL.
    pub fn matches(&self, host: &str, port: u16) -> bool {
        let is_host = match self.host.starts_with('.') {
            true => host.ends_with(&self.host),
            false => host == self.host,
        };
        is_host && self.port.is_none_or(|own| own == port)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a host is a name, *.DOMAIN, an IPv4 address or an IPv6 address in [], with :PORT or not")]
pub struct BadHostPattern;

impl FromStr for HostPattern {
    type Err = BadHostPattern;

    fn from_str(text: &str) -> Result<HostPattern, BadHostPattern> {
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !text.ends_with(']') => {
                (host, Some(port.parse().map_err(|_| BadHostPattern)?))
            }
            Some(_) | None => (text, None),
        };
        if let Some(address) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            let address: std::net::Ipv6Addr = address.parse().map_err(|_| BadHostPattern)?;
            return Ok(HostPattern { host: format!("[{address}]"), port });
        }
        let domain = host.strip_prefix("*.");
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let is_label = |label: &str| !label.is_empty() && label.bytes().all(is_plain);
        // The end of an IPv4 address is no domain.
        let is_number = |domain: &str| domain.bytes().all(|b| b.is_ascii_digit() || b == b'.');
        if !domain.unwrap_or(host).split('.').all(is_label) || domain.is_some_and(is_number) {
            return Err(BadHostPattern);
        }
        Ok(HostPattern { host: host.trim_start_matches('*').to_ascii_lowercase(), port })
    }
}

/// A few printable words of ASCII. They lie in the value, so that a report stays a small one that is copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Phrase([u8; 64]);

impl Phrase {
    /// Leaves out all other characters, and those beyond the room.
    pub fn new(text: &str) -> Phrase {
        let mut bytes = [b' '; 64];
        let printable = text.bytes().filter(|byte| matches!(byte, b' '..=b'~'));
        bytes.iter_mut().zip(printable).for_each(|(slot, byte)| *slot = byte);
        Phrase(bytes)
    }

    pub fn as_str(&self) -> &str {
        str::from_utf8(&self.0).unwrap_or_default().trim_end()
    }
}

/// The fields of a form, in their order. A name may be repeated.
pub type Form = Vec<(String, String)>;

/// A request of the Calls resource. A call is named by its `CallSid`.
#[derive(Clone, PartialEq, Eq)]
pub enum CallsRequest {
    Create(Form),
    Fetch(String),
    Update(String, Form),
}

/// A form has numbers, and URLs with credentials.
impl fmt::Debug for CallsRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallsRequest").finish_non_exhaustive()
    }
}

/// An error of the Calls resource, with the members that Twilio's libraries read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallsError {
    /// Of HTTP.
    pub status: u16,
    /// Twilio's number of the error.
    pub code: u32,
    pub message: String,
}

impl CallsError {
    pub fn bad_request(code: u32, message: impl fmt::Display) -> CallsError {
        CallsError { status: 400, code, message: message.to_string() }
    }

    /// An error whose number follows from its status, as 20404 does.
    pub fn of_status(status: u16, message: impl fmt::Display) -> CallsError {
        CallsError { status, code: 20_000 + u32::from(status), message: message.to_string() }
    }
}

/// The call as JSON.
pub type CallsReply = Result<String, CallsError>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_matches_only_its_hosts_and_its_port() {
        for (pattern, host, port, matches) in [
            ("Bot.Example", "bot.example", 1, true),
            ("bot.example", "a.bot.example", 1, false),
            ("bot.example:443", "bot.example", 80, false),
            ("*.bot.example", "a.b.bot.example", 1, true),
            ("*.bot.example", "robot.example", 1, false),
            ("*.bot.example", "bot.example", 1, false),
            ("[2001:DB8:0::1]:80", "[2001:db8::1]", 80, true),
        ] {
            let parsed: HostPattern = pattern.parse().unwrap();
            assert_eq!(parsed.matches(host, port), matches, "{pattern} {host}");
        }
        for bad in ["", "*", "*.", "a.*", ".a", "a:b", "https://a", "a/b", "::1", "*.0.1"] {
            assert_eq!(bad.parse::<HostPattern>(), Err(BadHostPattern), "{bad}");
        }
    }
}
