//! `[prepaid]`, `[msrp]`, `smpp` of a trunk, and the Diameter peers of `[prepaid]` and of a sink.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sbc_base::secret::Secret;
use sbc_diameter::PeerConfig;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::SecretText;
use super::value::Span;
use super::{Document, internal, lookup, raw};

const PEERS_MAX: usize = 8;

/// The components for mobile carriers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InterconnectConfig {
    pub prepaid: Option<PrepaidConfig>,
    pub centres: Vec<CentreConfig>,
    pub msrp: Option<MsrpConfig>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepaidConfig {
    pub peers: PeerConfig,
    pub quota_s: u32,
    pub rating_group: Option<u32>,
    pub on_failure: OnFailure,
}

/// The fate of prepaid calls while the charging system does not answer (RFC 4006 §5.7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    #[default]
    Terminate,
    Continue,
}

/// The message centre of a trunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CentreConfig {
    pub trunk: Arc<str>,
    /// The address by which the core knows the gateway.
    pub peer: SocketAddr,
    pub server: (String, u16),
    pub has_tls: bool,
    pub ca: Option<PathBuf>,
    pub system_id: String,
    pub password: Secret,
    pub system_type: String,
    pub receipts: Receipts,
}

/// The delivery receipts that the sender of a plain text gets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Receipts {
    Off,
    #[default]
    Failures,
    All,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MsrpConfig {
    pub max_bytes: usize,
    pub max_calls: usize,
}

/// `[prepaid.diameter]`
///
/// The Diameter peers, over TCP. `diameter` of a [sink](#cdrsink) has the same keys.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Diameter {
    /// `"HOST:PORT"` of up to 8 servers or agents. A request goes to the first that is connected.
    peers: Spanned<Vec<Spanned<String>>>,
    /// The SBC's realm.
    origin_realm: Spanned<String>,
    /// The name of a node, in which `{node}` stands for `node.name`. Default: `"{node}-ro."` for `[prepaid]`
    /// and `"{node}-rf."` for a sink, followed by `origin-realm`.
    origin_host: Option<Spanned<String>>,
    /// The realm of the server. Default: `origin-realm`.
    destination_realm: Option<Spanned<String>>,
    /// Service-Context-Id. Default: `"32260@3gpp.org"`.
    service_context: Option<String>,
    /// The wait for the answer of one peer. Default: `"3s"`.
    timeout: Option<Spanned<Span>>,
}

/// `[prepaid]`
///
/// The online charging system that gives the calls of `prepaid` trunks their credit, by
/// [Diameter Ro](charging.md#prepaid-calls-ro).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Prepaid {
    /// Its peers.
    diameter: Spanned<Diameter>,
    /// The time that each request asks for. Default: `"60s"`.
    quota: Option<Spanned<Span>>,
    /// Sent as Rating-Group. Default: none.
    rating_group: Option<u32>,
    /// If it does not answer, `"terminate"` refuses new calls with 503 and ends others when their credit is
    /// used up. `"continue"` lets both go on. Default: `"terminate"`.
    #[serde(default)]
    on_failure: OnFailure,
}

/// `[trunk.smpp]`
///
/// The trunk leads to a message centre by SMPP 3.4 ([sms.md](sms.md)). It then has no `interface` and no
/// `peers`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Smpp {
    /// `"HOST:PORT"`.
    server: Spanned<String>,
    /// The connection uses TLS. Default: `false`.
    #[serde(default)]
    tls: bool,
    /// PEM file of authorities for its certificate. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Up to 15 characters.
    system_id: Spanned<String>,
    /// Up to 8 characters.
    password: Spanned<SecretText>,
    /// Up to 12 characters. Default: `""`.
    system_type: Option<Spanned<String>>,
    /// The receipts that the sender of a plain text gets: `"off"`, `"failures"` or `"all"`. Default:
    /// `"failures"`.
    #[serde(default)]
    receipts: Receipts,
}

/// `[msrp]`
///
/// With this section the SBC [relays MSRP](mobile.md#msrp). Without it, such streams are declined.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Msrp {
    /// Bytes of the largest message, from 1024 to 16777216. Default: `1048576`.
    max_size: Option<Spanned<usize>>,
    /// Calls with MSRP on one node. Default: `1000`.
    max_calls: Option<Spanned<usize>>,
}

pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> InterconnectConfig {
    let mut centres = Vec::new();
    for trunk in file.trunk.iter().map(Spanned::get_ref) {
        if trunk.prepaid && file.prepaid.is_none() {
            cx.dependent(trunk.name.span(), "a prepaid trunk needs the section [prepaid]");
        }
        centres.extend(trunk.smpp.as_ref().map(|smpp| centre(cx, file, trunk, smpp)));
    }
    let prepaid = file.prepaid.as_ref().map(Spanned::get_ref).map(|raw| {
        let quota = cx.span(raw.quota.as_ref(), Duration::from_secs(60));
        PrepaidConfig {
            peers: diameter(cx, &raw.diameter, "ro"),
            quota_s: u32::try_from(quota.as_secs()).unwrap_or(u32::MAX).max(1),
            rating_group: raw.rating_group,
            on_failure: raw.on_failure,
        }
    });
    let msrp = file.msrp.as_ref().map(|raw| {
        cx.needs_full_build(raw.span(), "relay of MSRP");
        MsrpConfig {
            max_bytes: cx.bounded(raw.get_ref().max_size.as_ref(), 1 << 20, 1_024..=16 << 20),
            max_calls: cx.bounded(raw.get_ref().max_calls.as_ref(), 1_000, 1..=100_000),
        }
    });
    InterconnectConfig { prepaid, centres, msrp }
}

/// `role` distinguishes the node's two clients, because a peer accepts each name only once.
pub(super) fn diameter(cx: &mut Context<'_>, raw: &Spanned<Diameter>, role: &str) -> PeerConfig {
    cx.needs_full_build(raw.span(), "Diameter");
    let raw = raw.get_ref();
    if !(1..=PEERS_MAX).contains(&raw.peers.get_ref().len()) {
        cx.problem(raw.peers.span(), format!("peers has 1 to {PEERS_MAX} entries"));
    }
    let names = [Some(&raw.origin_realm), raw.origin_host.as_ref(), raw.destination_realm.as_ref()];
    for name in names.into_iter().flatten() {
        if !is_host(&name.get_ref().replace("{node}", "node")) {
            cx.problem(name.span(), "a Diameter identity is a domain name");
        }
    }
    let realm = raw.origin_realm.get_ref();
    let text = |value: &Option<Spanned<String>>| value.as_ref().map(|text| text.get_ref().clone());
    PeerConfig {
        peers: raw.peers.get_ref().iter().map(|peer| server(cx, peer)).collect(),
        origin_host: text(&raw.origin_host).unwrap_or_else(|| format!("{{node}}-{role}.{realm}")),
        origin_realm: realm.clone(),
        destination_realm: text(&raw.destination_realm).unwrap_or_else(|| realm.clone()),
        service_context: raw.service_context.clone().unwrap_or_else(|| "32260@3gpp.org".to_owned()),
        timeout: cx.span(raw.timeout.as_ref(), Duration::from_secs(3)),
    }
}

fn is_host(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    (1..=253).contains(&text.len()) && text.bytes().all(is_allowed)
}

fn server(cx: &mut Context<'_>, text: &Spanned<String>) -> (String, u16) {
    let is_address = text.get_ref().parse::<SocketAddr>().is_ok();
    let parts = text.get_ref().rsplit_once(':').filter(|(host, _)| is_address || is_host(host));
    let server = parts.and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)));
    server.unwrap_or_else(|| {
        cx.problem(text.span(), "a server is \"HOST:PORT\"");
        Default::default()
    })
}

fn centre(
    cx: &mut Context<'_>,
    file: &raw::File,
    trunk: &raw::Trunk,
    smpp: &Spanned<Smpp>,
) -> CentreConfig {
    cx.needs_full_build(smpp.span(), "gateway to SMS");
    if cx.document(&smpp.span()) == Document::Provisioned {
        cx.problem(smpp.span(), "a provisioned trunk can only have the smpp of its class");
    }
    for key in internal::keys_of_peers(file, trunk).chain(trunk.bot.as_ref().map(|_| "bot")) {
        cx.problem(smpp.span(), format!("a trunk with smpp takes no {key}"));
    }
    let raw = smpp.get_ref();
    let system_type = raw.system_type.as_ref().map_or("", |text| text.get_ref());
    // SMPP 3.4 §4.1.5
    for (key, text, max) in [
        ("system-id", raw.system_id.get_ref().as_str(), 15),
        ("password", raw.password.get_ref().expose(), 8),
        ("system-type", system_type, 12),
    ] {
        if text.len() > max || !text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            cx.problem(smpp.span(), format!("{key} has at most {max} characters of ASCII"));
        }
    }
    if let Some(ca) = raw.ca.as_ref().filter(|_| !raw.tls) {
        cx.problem(ca.span(), "ca is for a server with tls = true");
    }
    CentreConfig {
        trunk: trunk.name.get_ref().as_str().into(),
        peer: internal::peer_of(trunk.name.get_ref()),
        server: server(cx, &raw.server),
        has_tls: raw.tls,
        ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
        system_id: raw.system_id.get_ref().clone(),
        password: raw.password.get_ref().secret(),
        system_type: system_type.to_owned(),
        receipts: raw.receipts,
    }
}
