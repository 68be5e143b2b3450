//! `[prepaid]`, `[msrp]`, `smpp` of a trunk, and the Diameter peers of `[prepaid]` and of a sink.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use sbc_base::secret::Secret;
use sbc_diameter::{PeerConfig, TlsConfig};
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
    pub smscs: Vec<SmscConfig>,
    pub msrp: Option<MsrpConfig>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PrepaidConfig {
    pub peers: PeerConfig,
    pub quota_s: u32,
    pub rating_group: Option<u32>,
    pub on_failure: OnFailure,
    pub charges_texts: bool,
    pub text_rating_group: Option<u32>,
}

/// The handling of prepaid calls while the charging system does not answer (RFC 4006 §5.7).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnFailure {
    #[default]
    Terminate,
    Continue,
}

/// The SMSC of a trunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SmscConfig {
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
    pub bind: BindMode,
    pub alphabet: Alphabet,
    pub window: usize,
    /// The shortest time between two `submit_sm`.
    pub spacing: Duration,
    pub response_timeout: Duration,
    pub validity: Option<Duration>,
    pub source: NumberType,
    pub destination: NumberType,
    pub max_per_day: Option<u32>,
}

impl SmscConfig {
    /// An SMSC with an empty account, and the default of each key.
    pub fn new(trunk: &str, server: (String, u16)) -> SmscConfig {
        SmscConfig {
            trunk: trunk.into(),
            peer: internal::peer_of(trunk),
            server,
            has_tls: false,
            ca: None,
            system_id: String::new(),
            password: Secret::new(""),
            system_type: String::new(),
            receipts: Receipts::default(),
            bind: BindMode::default(),
            alphabet: Alphabet::default(),
            window: 8,
            spacing: Duration::ZERO,
            response_timeout: Duration::from_secs(60),
            validity: None,
            source: NumberType::default(),
            destination: NumberType::default(),
            max_per_day: None,
        }
    }
}

/// The binds of an account (SMPP 3.4 §2.2).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BindMode {
    #[default]
    Transceiver,
    Separate,
    Transmitter,
}

/// The meaning of `data_coding` 0, which SMPP 3.4 §5.2.19 leaves to the SMSC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Alphabet {
    #[default]
    Gsm,
    Latin1,
    Ascii,
}

/// The TON and the NPI that an SMSC demands of a number; `None` follows from its form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NumberType {
    pub ton: Option<u8>,
    pub npi: Option<u8>,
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
/// The Diameter peers, over TCP or TLS. `diameter` of a [sink](#cdrsink) has the same keys.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Diameter {
    /// `"HOST:PORT"` of up to 8 servers or agents. A request goes to the first that is connected.
    peers: Spanned<Vec<Spanned<String>>>,
    /// The SBC's Origin-Realm.
    origin_realm: Spanned<String>,
    /// Origin-Host; `{node}` stands for `node.name`. Default: `"{node}-ro."` for `[prepaid]` and
    /// `"{node}-rf."` for a sink, followed by `origin-realm`.
    origin_host: Option<Spanned<String>>,
    /// Destination-Realm. Default: `origin-realm`.
    destination_realm: Option<Spanned<String>>,
    /// Service-Context-Id. Default: `"32260@3gpp.org"`.
    service_context: Option<String>,
    /// Time after which an answer counts as [slow](charging.md#slow-and-lost-answers). Late
    /// answers are accepted for ten times as long. Default: `"3s"`.
    timeout: Option<Spanned<Span>>,
    /// Connects with TLS, usually on port 5868. A peer's certificate must match its HOST. Default:
    /// `false`.
    #[serde(default)]
    tls: bool,
    /// CA bundle (PEM) that verifies the peers. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Client certificate and chain (PEM), reread for each connection. Default: none.
    certificate: Option<Spanned<PathBuf>>,
    /// PEM file with its private key.
    key: Option<Spanned<PathBuf>>,
}

/// `[prepaid]`
///
/// The online charging system (OCS) that grants credit to calls of `prepaid` trunks, over
/// [Diameter Ro](charging.md#prepaid-calls-ro).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Prepaid {
    /// Its peers.
    diameter: Spanned<Diameter>,
    /// Call time requested in each credit request. Default: `"60s"`.
    quota: Option<Spanned<Span>>,
    /// Sent as Rating-Group. Default: none.
    rating_group: Option<u32>,
    /// If the OCS does not answer, `"terminate"` rejects new calls with 503 and ends established
    /// calls when their credit runs out; `"continue"` allows both. The server's
    /// Credit-Control-Failure-Handling overrides this setting for its session. Default:
    /// `"terminate"`.
    #[serde(default)]
    on_failure: OnFailure,
    /// Also charges for [SMS](charging.md#texts) from `prepaid` trunks. Default: `true`.
    texts: Option<bool>,
    /// Sent as Rating-Group for an SMS. Default: none.
    text_rating_group: Option<u32>,
}

/// `[trunk.smpp]`
///
/// Connects the trunk to an SMSC over SMPP 3.4 ([sms.md](sms.md)), instead of `interface` and
/// `peers`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Smpp {
    /// `"HOST:PORT"`.
    server: Spanned<String>,
    /// The connection uses TLS. Default: `false`.
    #[serde(default)]
    tls: bool,
    /// CA bundle (PEM) that verifies the SMSC. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Up to 64 characters. Many SMSCs accept only 15.
    system_id: Spanned<String>,
    /// Up to 64 characters. Many SMSCs accept only 8.
    password: Spanned<SecretText>,
    /// Up to 12 characters. Default: `""`.
    system_type: Option<Spanned<String>>,
    /// Delivery receipts for senders of plain-text messages: `"off"`, `"failures"` or `"all"`.
    /// Default: `"failures"`.
    #[serde(default)]
    receipts: Receipts,
    /// `"transceiver"`; `"separate"` (a transmitter and a receiver connection); or `"transmitter"`,
    /// which receives no SMS or receipts. Default: `"transceiver"`.
    #[serde(default)]
    bind: BindMode,
    /// The SMSC's default [alphabet](sms.md#alphabets): `"gsm"`, `"latin1"` or `"ascii"`.
    /// Default: `"gsm"`.
    #[serde(default)]
    alphabet: Alphabet,
    /// Maximum unacknowledged short messages, 1 to 100. Default: `8`.
    window: Option<Spanned<usize>>,
    /// Short messages sent per second, 0.01 to 10000. The excess is queued. Default: no limit.
    rate: Option<Spanned<f64>>,
    /// Timeout for the SMSC's [response](sms.md#responses-of-the-smsc), up to an hour.
    /// Default: `"60s"`.
    response_timeout: Option<Spanned<Span>>,
    /// Time allowed for delivering an SMS, up to three days. The remaining time is sent as
    /// `validity_period`. Default: 24 hours in the SBC, then the SMSC's default.
    validity: Option<Spanned<Span>>,
    /// The sender's type of number, 0 to 6. Alphanumeric senders always use 5. Default: 1 for a
    /// number with `+`, else 0.
    source_ton: Option<Spanned<u8>>,
    /// The sender's numbering plan, 0 to 18. Alphanumeric senders always use 0. Default: `1`.
    source_npi: Option<Spanned<u8>>,
    /// The type of number of a recipient. Default: as for `source-ton`.
    destination_ton: Option<Spanned<u8>>,
    /// The numbering plan of a recipient. Default: `1`.
    destination_npi: Option<Spanned<u8>>,
    /// Maximum short messages from one user or trunk in 24 hours, per node. Default: no limit.
    max_per_day: Option<u32>,
}

/// `[msrp]`
///
/// With this section the SBC [relays MSRP](mobile.md#msrp). Without it, such streams are declined.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Msrp {
    /// Maximum message size in bytes, 1024 to 16777216. Default: `1048576`.
    max_size: Option<Spanned<usize>>,
    /// Maximum MSRP calls per node. Default: `1000`.
    max_calls: Option<Spanned<usize>>,
}

pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> InterconnectConfig {
    let mut smscs = Vec::new();
    for trunk in file.trunk.iter().map(Spanned::get_ref) {
        if trunk.prepaid && file.prepaid.is_none() {
            cx.dependent(trunk.name.span(), "a prepaid trunk needs the section [prepaid]");
        }
        smscs.extend(trunk.smpp.as_ref().map(|smpp| smsc(cx, file, trunk, smpp)));
    }
    let prepaid = file.prepaid.as_ref().map(Spanned::get_ref).map(|raw| {
        let quota = cx.span(raw.quota.as_ref(), Duration::from_secs(60));
        PrepaidConfig {
            peers: diameter(cx, &raw.diameter, "ro"),
            quota_s: u32::try_from(quota.as_secs()).unwrap_or(u32::MAX).max(1),
            rating_group: raw.rating_group,
            on_failure: raw.on_failure,
            charges_texts: raw.texts.unwrap_or(true),
            text_rating_group: raw.text_rating_group,
        }
    });
    let msrp = file.msrp.as_ref().map(|raw| {
        cx.needs_full_build(raw.span(), "relay of MSRP");
        MsrpConfig {
            max_bytes: cx.bounded(raw.get_ref().max_size.as_ref(), 1 << 20, 1_024..=16 << 20),
            max_calls: cx.bounded(raw.get_ref().max_calls.as_ref(), 1_000, 1..=100_000),
        }
    });
    InterconnectConfig { prepaid, smscs, msrp }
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
        tls: diameter_tls(cx, raw),
    }
}

fn diameter_tls(cx: &mut Context<'_>, raw: &Diameter) -> Option<TlsConfig> {
    if !raw.tls {
        if let Some(path) = [&raw.ca, &raw.certificate, &raw.key].into_iter().flatten().next() {
            cx.problem(path.span(), "ca, certificate and key are for peers with tls = true");
        }
        return None;
    }
    let identity = lookup::client_identity(cx, raw.certificate.as_ref(), raw.key.as_ref());
    Some(TlsConfig { ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)), identity })
}

pub(super) fn is_host(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
    (1..=253).contains(&text.len()) && text.bytes().all(is_allowed)
}

pub(super) fn server(cx: &mut Context<'_>, text: &Spanned<String>) -> (String, u16) {
    let is_address = text.get_ref().parse::<SocketAddr>().is_ok();
    let parts = text.get_ref().rsplit_once(':').filter(|(host, _)| is_address || is_host(host));
    let server = parts.and_then(|(host, port)| Some((host.to_owned(), port.parse().ok()?)));
    server.unwrap_or_else(|| {
        cx.problem(text.span(), "a server is \"HOST:PORT\"");
        Default::default()
    })
}

fn smsc(
    cx: &mut Context<'_>,
    file: &raw::File,
    trunk: &raw::Trunk,
    smpp: &Spanned<Smpp>,
) -> SmscConfig {
    cx.needs_full_build(smpp.span(), "gateway to SMS");
    if cx.document(&smpp.span()) == Document::Provisioned {
        cx.problem(smpp.span(), "a provisioned trunk can only have the smpp of its class");
    }
    for key in internal::keys_of_peers(file, trunk).chain(trunk.bot.as_ref().map(|_| "bot")) {
        cx.problem(smpp.span(), format!("a trunk with smpp takes no {key}"));
    }
    let raw = smpp.get_ref();
    let system_type = raw.system_type.as_ref().map_or("", |text| text.get_ref());
    // SMPP 3.4 §4.1.5 allows 15 and 8 characters, but carriers issue longer names and passwords.
    for (key, text, max) in [
        ("system-id", raw.system_id.get_ref().as_str(), 64),
        ("password", raw.password.get_ref().expose(), 64),
        ("system-type", system_type, 12),
    ] {
        if text.len() > max || !text.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic()) {
            cx.problem(smpp.span(), format!("{key} has at most {max} characters of ASCII"));
        }
    }
    if let Some(ca) = raw.ca.as_ref().filter(|_| !raw.tls) {
        cx.problem(ca.span(), "ca is for a server with tls = true");
    }
    for (key, max_hours) in [(&raw.response_timeout, 1), (&raw.validity, 72)] {
        if let Some(key) = key.as_ref().filter(|it| it.get_ref().0.as_secs() > max_hours * 3_600) {
            cx.problem(key.span(), format!("the duration is more than {max_hours}h"));
        }
    }
    let usual = SmscConfig::new(trunk.name.get_ref(), server(cx, &raw.server));
    let rate = raw.rate.as_ref().map(|it| cx.bounded(Some(it), 1.0, 0.01..=10_000.0));
    let spacing = rate.and_then(|rate| Duration::try_from_secs_f64(1.0 / rate).ok());
    SmscConfig {
        has_tls: raw.tls,
        ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
        system_id: raw.system_id.get_ref().clone(),
        password: raw.password.get_ref().secret(),
        system_type: system_type.to_owned(),
        receipts: raw.receipts,
        bind: raw.bind,
        alphabet: raw.alphabet,
        window: cx.bounded(raw.window.as_ref(), usual.window, 1..=100),
        spacing: spacing.unwrap_or_default(),
        response_timeout: cx.span(raw.response_timeout.as_ref(), usual.response_timeout),
        validity: raw.validity.as_ref().map(|it| cx.span(Some(it), Duration::ZERO)),
        source: number_type(cx, raw.source_ton.as_ref(), raw.source_npi.as_ref()),
        destination: number_type(cx, raw.destination_ton.as_ref(), raw.destination_npi.as_ref()),
        max_per_day: raw.max_per_day,
        ..usual
    }
}

/// SMPP 3.4 §5.2.5, §5.2.6
fn number_type(
    cx: &mut Context<'_>,
    ton: Option<&Spanned<u8>>,
    npi: Option<&Spanned<u8>>,
) -> NumberType {
    NumberType {
        ton: ton.map(|it| cx.bounded(Some(it), 0, 0..=6)),
        npi: npi.map(|it| cx.bounded(Some(it), 0, 0..=18)),
    }
}
