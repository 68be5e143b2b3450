//! `[[notify]]`: the webhooks and syslog servers that receive alarms, the audit log and events.

use std::fs;
use std::path::PathBuf;

use sbc_base::secret::Secret;
use sbc_edge::telemetry::events::{KINDS, WITH_DTMF};
use sbc_files::certificate::Details;
use sbc_http::Url;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::lookup;
use super::secret::SecretText;

/// Each receiver has queues of its own, so this also bounds their memory.
const RECEIVERS_MAX: usize = 16;
/// The kind of the entries of the audit log. The event stream does not carry them.
pub const AUDIT: &str = "audit";
/// These kinds are made for one client of the event stream.
const OF_ONE_WATCHER: [&str; 3] = ["call.up", "missed", "resync"];

/// `[[notify]]`
///
/// Sends alarms, the audit log and events to a [webhook or syslog server](notifications.md). Set
/// either `url` or `syslog`. A configuration may have 16 receivers.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Notify {
    /// Name in alarms, metrics and `sbcctl notify test`.
    name: Spanned<String>,
    /// The [kinds of messages](notifications.md#messages) to send, or their prefixes, such as
    /// `["alarm", "audit", "ban"]`. `""` selects all. Default: `"alarm"`.
    kinds: Option<Spanned<Vec<Spanned<String>>>>,
    /// `"https://HOST/PATH"`, or `http://…`, which receives the messages by POST. The whole URL is
    /// treated as a secret, because chat services put their token in the path.
    url: Option<Spanned<SecretText>>,
    /// The [body](notifications.md#webhooks) for `url`: `"json"`, `"alertmanager"` or `"chat"`.
    /// Default: `"json"`.
    format: Option<Spanned<WebhookFormat>>,
    /// Key of the `Sbc-Signature` header for `url`. Default: none.
    secret: Option<Spanned<SecretText>>,
    /// Sent to `url` as `Authorization: Bearer`. Default: none.
    token: Option<Spanned<SecretText>>,
    /// `"udp://HOST:PORT"`, `"tcp://…"` or `"tls://…"` of a [syslog server](notifications.md#syslog).
    /// Without a port, UDP and TCP use 514, and TLS uses 6514.
    syslog: Option<Spanned<String>>,
    /// Facility for `syslog`: `"daemon"`, `"user"`, `"auth"`, `"authpriv"`, or `"local0"` to
    /// `"local7"`. Default: `"daemon"`.
    facility: Option<Spanned<SyslogFacility>>,
    /// CA bundle (PEM) that verifies an `https://` or `tls://` receiver. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Client certificate and chain (PEM) for `tls://`, reread for each connection. Default: none.
    certificate: Option<Spanned<PathBuf>>,
    /// PEM file with its private key.
    key: Option<Spanned<PathBuf>>,
}

/// One `[[notify]]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReceiverConfig {
    pub name: String,
    /// Every kind that the configured prefixes select.
    pub kinds: Vec<&'static str>,
    pub destination: DestinationConfig,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DestinationConfig {
    Webhook(WebhookConfig),
    Syslog(SyslogConfig),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WebhookConfig {
    pub url: Secret,
    pub format: WebhookFormat,
    pub secret: Option<Secret>,
    pub token: Option<Secret>,
    /// `None` for the system's authorities.
    pub ca: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum WebhookFormat {
    #[default]
    Json,
    Alertmanager,
    Chat,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyslogConfig {
    /// An IPv6 address has no brackets here.
    pub host: String,
    pub port: u16,
    pub transport: SyslogTransport,
    pub facility: SyslogFacility,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyslogTransport {
    Udp,
    Tcp,
    Tls {
        /// `None` for the system's authorities.
        ca: Option<PathBuf>,
        /// The files of the client's certificate and of its key.
        identity: Option<(PathBuf, PathBuf)>,
    },
}

/// The values are the codes of RFC 5424 §6.2.1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
#[repr(u8)]
pub enum SyslogFacility {
    User = 1,
    #[default]
    Daemon = 3,
    Auth = 4,
    Authpriv = 10,
    Local0 = 16,
    Local1,
    Local2,
    Local3,
    Local4,
    Local5,
    Local6,
    Local7,
}

pub(super) fn convert(cx: &mut Context<'_>, raw: &[Spanned<Notify>]) -> Vec<ReceiverConfig> {
    if let Some(excess) = raw.get(RECEIVERS_MAX) {
        cx.problem(excess.span(), format!("notify has at most {RECEIVERS_MAX} receivers"));
    }
    let mut receivers: Vec<ReceiverConfig> = Vec::new();
    for raw in raw.iter().map(Spanned::get_ref) {
        cx.name(&raw.name);
        let name = raw.name.get_ref().clone();
        if receivers.iter().any(|known| known.name == name) {
            cx.problem(raw.name.span(), format!("there are two receivers \"{name}\""));
        }
        let kinds = kinds(cx, raw.kinds.as_ref());
        let destination = match (&raw.url, &raw.syslog) {
            (Some(url), None) => Some(DestinationConfig::Webhook(webhook(cx, raw, url))),
            (None, Some(address)) => syslog(cx, raw, address).map(DestinationConfig::Syslog),
            (Some(_), Some(_)) | (None, None) => {
                cx.problem(raw.name.span(), "a receiver needs either url or syslog");
                None
            }
        };
        if let Some(destination) = destination {
            receivers.push(ReceiverConfig { name, kinds, destination });
        }
    }
    receivers
}

fn kinds(cx: &mut Context<'_>, raw: Option<&Spanned<Vec<Spanned<String>>>>) -> Vec<&'static str> {
    let mut all: Vec<&'static str> = KINDS.iter().copied().chain([AUDIT]).collect();
    all.retain(|kind| !WITH_DTMF.contains(kind) && !OF_ONE_WATCHER.contains(kind));
    all.sort_unstable();
    let Some(raw) = raw else {
        all.retain(|kind| kind.starts_with("alarm"));
        return all;
    };
    let prefixes = raw.get_ref();
    if prefixes.is_empty() {
        cx.problem(raw.span(), "kinds is empty, so the receiver would get nothing");
    }
    for prefix in prefixes {
        let text = prefix.get_ref();
        if !all.iter().any(|kind| kind.starts_with(text)) {
            let known = all.join(", ");
            cx.problem(prefix.span(), format!("no kind begins with \"{text}\": {known}"));
        }
    }
    all.retain(|kind| prefixes.iter().any(|prefix| kind.starts_with(prefix.get_ref())));
    all
}

fn webhook(cx: &mut Context<'_>, raw: &Notify, url: &Spanned<SecretText>) -> WebhookConfig {
    // The message of `check` quotes the path, which may be a token.
    if sbc_http::check(url.get_ref().expose()).is_err() {
        cx.problem(url.span(), "url is \"https://HOST/PATH\" or \"http://HOST/PATH\"");
    }
    let strays = [span(&raw.facility), span(&raw.certificate), span(&raw.key)];
    if let Some(stray) = strays.into_iter().flatten().next() {
        cx.problem(stray, "facility, certificate and key are for a receiver with syslog");
    }
    for text in [&raw.secret, &raw.token].into_iter().flatten() {
        if text.get_ref().expose().is_empty() {
            cx.problem(text.span(), "the text is empty");
        }
    }
    if let Some(token) = &raw.token {
        if !token.get_ref().expose().bytes().all(|byte| byte.is_ascii_graphic()) {
            cx.problem(token.span(), "token has only printable ASCII characters, and no spaces");
        }
        // Both would become an Authorization header, and a request may have only one.
        let parsed = Url::parse(url.get_ref().expose());
        if parsed.is_ok_and(|url| !url.username().is_empty() || url.password().is_some()) {
            cx.problem(token.span(), "use either token, or a user and password in url");
        }
    }
    WebhookConfig {
        url: url.get_ref().secret(),
        format: raw.format.as_ref().map(|format| *format.get_ref()).unwrap_or_default(),
        secret: raw.secret.as_ref().map(|text| text.get_ref().secret()),
        token: raw.token.as_ref().map(|text| text.get_ref().secret()),
        ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
    }
}

fn syslog(cx: &mut Context<'_>, raw: &Notify, address: &Spanned<String>) -> Option<SyslogConfig> {
    let strays = [span(&raw.format), span(&raw.secret), span(&raw.token)];
    if let Some(stray) = strays.into_iter().flatten().next() {
        cx.problem(stray, "format, secret and token are for a receiver with url");
    }
    let Some((scheme, host, port)) = syslog_address(address.get_ref()) else {
        cx.problem(address.span(), "syslog is \"udp://HOST:PORT\", \"tcp://…\" or \"tls://…\"");
        return None;
    };
    let tls_files = [span(&raw.ca), span(&raw.certificate), span(&raw.key)];
    if let Some(stray) = tls_files.into_iter().flatten().next()
        && scheme != Scheme::Tls
    {
        cx.problem(stray, "ca, certificate and key are for syslog over tls://");
    }
    let transport = match scheme {
        Scheme::Udp => SyslogTransport::Udp,
        Scheme::Tcp => SyslogTransport::Tcp,
        Scheme::Tls => SyslogTransport::Tls {
            ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
            identity: identity(cx, raw),
        },
    };
    let facility = raw.facility.as_ref().map(|facility| *facility.get_ref()).unwrap_or_default();
    Some(SyslogConfig { host, port, transport, facility })
}

/// The files of the client's certificate and of its key, which must belong together.
fn identity(cx: &mut Context<'_>, raw: &Notify) -> Option<(PathBuf, PathBuf)> {
    let (chain, key) = lookup::client_identity(cx, raw.certificate.as_ref(), raw.key.as_ref())?;
    // A file that cannot be read has been reported already.
    if let (Ok(chain), Ok(key)) = (fs::read_to_string(&chain), fs::read_to_string(&key))
        && let Err(reason) = Details::of_pair(&chain, &key)
    {
        cx.problem(span(&raw.key)?, reason);
    }
    Some((chain, key))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Scheme {
    Udp,
    Tcp,
    Tls,
}

fn syslog_address(text: &str) -> Option<(Scheme, String, u16)> {
    let url = Url::parse(text).ok()?;
    // The default ports are those of RFC 5426 §3.3 and RFC 5425 §4.1.
    let (scheme, default_port) = match url.scheme() {
        "udp" => (Scheme::Udp, 514),
        "tcp" => (Scheme::Tcp, 514),
        "tls" => (Scheme::Tls, 6514),
        _ => return None,
    };
    let host = url.host_str()?;
    let is_host = host.starts_with('[') || super::interconnect::is_host(host);
    let has_more = text.contains(['@', '?', '#']) || !url.path().is_empty();
    let port = url.port().unwrap_or(default_port);
    if !is_host || has_more || port == 0 {
        return None;
    }
    Some((scheme, host.trim_matches(['[', ']']).to_owned(), port))
}

fn span<T>(value: &Option<Spanned<T>>) -> Option<std::ops::Range<usize>> {
    value.as_ref().map(Spanned::span)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use proptest::prelude::*;

    use super::*;

    fn receivers(keys: &str) -> Result<Vec<ReceiverConfig>, String> {
        let text = format!(
            "[[interface]]\nname = \"a\"\nlisten = \"udp://127.0.0.1:5060\"\n\
             [[notify]]\nname = \"noc\"\n{keys}"
        );
        let checked = crate::check(&text, Path::new("."));
        checked.map(|config| config.notify).map_err(|problems| format!("{problems:?}"))
    }

    #[test]
    fn prefixes_select_kinds_but_never_dtmf() {
        let kinds =
            |keys: &str| receivers(&format!("url = \"http://h\"\n{keys}")).unwrap().remove(0).kinds;
        assert_eq!(kinds(""), ["alarm.ended", "alarm.raised"]);
        assert_eq!(kinds("kinds = [\"ban\", \"audit\"]"), ["audit", "ban.added", "ban.over"]);
        let all = kinds("kinds = \"\"");
        assert!(all.contains(&"call.ended") && all.contains(&"audit"));
        assert!(!all.contains(&"call.digit") && !all.contains(&"call.gathered"));
    }

    #[test]
    fn a_syslog_address_has_the_default_port_of_its_transport() {
        for (text, scheme, host, port) in [
            ("udp://192.0.2.1", Scheme::Udp, "192.0.2.1", 514),
            ("tcp://[2001:db8::1]:601", Scheme::Tcp, "2001:db8::1", 601),
            ("tls://siem.example", Scheme::Tls, "siem.example", 6514),
        ] {
            assert_eq!(syslog_address(text), Some((scheme, host.to_owned(), port)));
        }
        for text in ["h", "h:514", "udp://", "udp://h:0", "udp://u@h", "tcp://h/x", "http://h"] {
            assert_eq!(syslog_address(text), None, "{text}");
        }
    }

    #[test]
    fn a_wrong_receiver_is_refused_without_quoting_its_url() {
        let many = "url = \"http://h\"\n[[notify]]\nname = \"noc\"\n".repeat(RECEIVERS_MAX);
        for (keys, problem) in [
            ("", "either url or syslog"),
            ("url = \"http://h\"\nsyslog = \"udp://h\"", "either url or syslog"),
            ("url = \"ftp://h/5ec2e7\"", "url is"),
            ("url = \"http://h\"\nkinds = \"call.digit\"", "no kind begins with"),
            ("url = \"http://h\"\nkinds = []", "kinds is empty"),
            ("url = \"http://h\"\ntoken = \"\"", "the text is empty"),
            ("url = \"http://h\"\ntoken = \"5ec2e7\\n\"", "printable ASCII"),
            ("url = \"http://u:5ec2e7@h\"\ntoken = \"a\"", "either token, or a user"),
            ("url = \"http://h\"\nfacility = \"local0\"", "for a receiver with syslog"),
            ("syslog = \"udp://u:5ec2e7@h\"", "syslog is"),
            ("syslog = \"udp://h\"\nformat = \"chat\"", "for a receiver with url"),
            ("syslog = \"tcp://h\"\nca = \"ca.pem\"", "for syslog over tls://"),
            ("syslog = \"tls://h\"\nkey = \"a.key\"", "need each other"),
            (&many, "two receivers"),
            (&many, "at most 16 receivers"),
        ] {
            let problems = receivers(keys).unwrap_err();
            assert!(problems.contains(problem) && !problems.contains("5ec2e7"), "{problems}");
        }
    }

    #[test]
    fn a_client_certificate_needs_its_own_key() {
        let dir = tempfile::tempdir().unwrap();
        let [own, other] =
            [(); 2].map(|()| rcgen::generate_simple_self_signed(["a".into()]).unwrap());
        let (chain, key) = (dir.path().join("a.pem"), dir.path().join("a.key"));
        fs::write(&chain, own.cert.pem()).unwrap();
        let keys = format!("syslog = \"tls://h\"\ncertificate = {chain:?}\nkey = {key:?}");
        for (pair, is_accepted) in [(&own, true), (&other, false)] {
            fs::write(&key, pair.signing_key.serialize_pem()).unwrap();
            assert_eq!(receivers(&keys).is_ok(), is_accepted);
        }
    }

    proptest! {
        #[test]
        fn any_accepted_syslog_address_has_a_host_and_a_port(
            text in "(udp|tcp|tls|x):/{0,3}[]\\[a-c0-9:.@/%?# é-]{0,12}"
        ) {
            if let Some((_, host, port)) = syslog_address(&text) {
                let is_ipv6 = host.parse::<std::net::Ipv6Addr>().is_ok();
                prop_assert!(port > 0 && (is_ipv6 || crate::interconnect::is_host(&host)));
            }
        }
    }
}
