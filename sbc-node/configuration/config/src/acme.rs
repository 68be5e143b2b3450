//! `[acme]` and `[[certificate]]`: certificates that the nodes order and renew themselves.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use sbc_acme::{
    AccountBinding, AcmeConfig, CERTIFICATES_MAX, CertificateConfig, ChallengeKind, DOMAINS_MAX,
    DnsConfig, KeyType, TsigAlgorithm, UpdateConfig, check_directory, decode_key, is_host_name,
};
use sbc_base::secret::Secret;
use sbc_files::certificate::{CertificateSource, OwnCertificate};
use sbc_http::Endpoint;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;
use super::secret::{SecretText, UrlText};

/// `[acme]`
///
/// The ACME certificate authority (CA) that issues each `[[certificate]]`
/// ([certificates.md](certificates.md)).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Acme {
    /// The CA's directory URL, such as `"https://acme-v02.api.letsencrypt.org/directory"`.
    directory: Spanned<UrlText>,
    /// Must be `true`: you accept the CA's terms of service.
    accept_terms: Spanned<bool>,
    /// Email addresses for the CA's notices. Default: `[]`.
    #[serde(default)]
    contact: Vec<Spanned<String>>,
    /// `"ADDR:PORT"` for HTTP challenges. The CA connects to port 80.
    listen: Option<Spanned<SocketAddr>>,
    /// CA bundle (PEM) that verifies `directory`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Key ID for external account binding (EAB), which commercial CAs require.
    account_id: Option<Spanned<String>>,
    /// The EAB HMAC key, in Base64.
    account_secret: Option<Spanned<SecretText>>,
    /// Directory for the account and certificates, without `[cluster]`.
    data: Option<Spanned<PathBuf>>,
    /// Needed by DNS challenges.
    dns: Option<Spanned<AcmeDns>>,
}

/// `[acme.dns]`
///
/// Publishes the TXT records of DNS challenges, by dynamic updates to `server` (RFC 2136) or
/// through your own service at `url`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct AcmeDns {
    /// The zone's primary name server, `"HOST[:PORT]"`.
    server: Option<Spanned<String>>,
    /// The name of the TSIG key for `server`.
    key_name: Option<Spanned<String>>,
    /// TSIG algorithm; also `"hmac-sha384"` or `"hmac-sha512"`. Default: `"hmac-sha256"`.
    algorithm: Option<Spanned<TsigAlgorithm>>,
    /// Your service, which receives a POST for each record.
    url: Option<Spanned<UrlText>>,
    /// With `server`: the TSIG key, in Base64. With `url`: the key for the `Sbc-Signature` header.
    secret: Option<Spanned<SecretText>>,
    /// Sent to `url` as `Authorization: Bearer`.
    token: Option<Spanned<SecretText>>,
    /// CA bundle (PEM) that verifies `url`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
}

/// `[[certificate]]`
///
/// A certificate that the SBC obtains and renews through `[acme]`, for all nodes. Up to 100.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct OrderedCertificate {
    /// Interfaces and trunks use it as `{ name = "NAME" }`, `[console]` and `[control]` as
    /// `certificate-name`.
    name: Spanned<String>,
    /// Up to 100 host names. `"*.example.net"` needs the DNS challenge.
    domains: Vec<Spanned<String>>,
    /// `"http"` needs `acme.listen`, `"dns"` needs `[acme.dns]`. Default: `"http"`.
    #[serde(default)]
    challenge: ChallengeKind,
    /// `"rsa"` (2,048 bits) or `"ecdsa"` (P-256). Microsoft Teams needs RSA. Default: `"rsa"`.
    #[serde(default)]
    key_type: KeyType,
    /// ACME profile, such as `"shortlived"`. Default: the CA's choice.
    profile: Option<String>,
}

pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> Option<Arc<AcmeConfig>> {
    let Some(section) = &file.acme else {
        if let Some(first) = file.certificate.first() {
            cx.dependent(first.span(), "[[certificate]] needs [acme]");
        }
        return None;
    };
    cx.needs_full_build(section.span(), "ACME");
    let raw = section.get_ref();
    if let Err(mistake) = check_directory(raw.directory.get_ref().expose()) {
        cx.problem(raw.directory.span(), mistake);
    }
    if !raw.accept_terms.get_ref() {
        cx.problem(raw.accept_terms.span(), "no authority issues without accept-terms = true");
    }
    match (&raw.data, &file.cluster) {
        (None, None) => cx.dependent(section.span(), "a node without [cluster] needs acme.data"),
        (Some(data), Some(_)) => {
            cx.problem(
                data.span(),
                "data has no effect: a cluster has its certificates in its log",
            );
        }
        (Some(_), None) | (None, Some(_)) => {}
    }
    Some(Arc::new(AcmeConfig {
        directory: raw.directory.get_ref().expose().to_owned(),
        ca: raw.ca.as_ref().map(|ca| authorities(cx, ca)),
        contacts: raw.contact.iter().map(|address| contact(cx, address)).collect(),
        binding: binding(cx, raw),
        listen: raw.listen.as_ref().map(|listen| *listen.get_ref()),
        data: raw.data.as_ref().map(|data| cx.path(data.get_ref())),
        dns: raw.dns.as_ref().and_then(|section| dns(cx, section)),
        certificates: certificates(cx, raw, &file.certificate),
    }))
}

/// The certificate that an interface, a trunk or a listener names.
pub(super) fn named(
    cx: &mut Context<'_>,
    file: &raw::File,
    name: &Spanned<String>,
) -> CertificateSource {
    let text = name.get_ref();
    if !file.certificate.iter().any(|own| own.get_ref().name.get_ref() == text) {
        cx.dependent(name.span(), format!("no [[certificate]] has the name \"{text}\""));
    }
    CertificateSource::Named(text.as_str().into())
}

fn authorities(cx: &mut Context<'_>, ca: &Spanned<PathBuf>) -> PathBuf {
    let path = cx.path(ca.get_ref());
    if let Err(error) = sbc_edge::transport::tls::roots(Some(&path)) {
        cx.problem(ca.span(), error.to_string());
    }
    path
}

fn contact(cx: &mut Context<'_>, raw: &Spanned<String>) -> String {
    let address = raw.get_ref().trim_start_matches("mailto:");
    // RFC 8555 §7.3: one address, without header fields.
    let is_plain = |user: &str| {
        !user.is_empty() && user.bytes().all(|own| own.is_ascii_graphic() && !b",?".contains(&own))
    };
    if !address.split_once('@').is_some_and(|(user, host)| is_plain(user) && is_host_name(host)) {
        cx.problem(raw.span(), format!("\"{address}\" is not a mail address"));
    }
    format!("mailto:{address}")
}

fn binding(cx: &mut Context<'_>, raw: &Acme) -> Option<AccountBinding> {
    let lone = match (&raw.account_id, &raw.account_secret) {
        (Some(id), Some(secret)) => {
            return Some(AccountBinding { id: id.get_ref().clone(), secret: key(cx, secret) });
        }
        (None, None) => return None,
        (Some(id), None) => id.span(),
        (None, Some(secret)) => secret.span(),
    };
    cx.dependent(lone, "account-id and account-secret go together");
    None
}

fn key(cx: &mut Context<'_>, raw: &Spanned<SecretText>) -> Secret {
    if decode_key(raw.get_ref().expose()).is_none() {
        cx.problem(raw.span(), "the secret is not a key in Base64");
    }
    raw.get_ref().secret()
}

fn dns(cx: &mut Context<'_>, section: &Spanned<AcmeDns>) -> Option<DnsConfig> {
    let raw = section.get_ref();
    match (&raw.server, &raw.url) {
        (Some(server), None) => update(cx, raw, server).map(DnsConfig::Update),
        (None, Some(url)) => Some(DnsConfig::Service(service(cx, raw, url))),
        (Some(_), Some(_)) | (None, None) => {
            cx.dependent(section.span(), "[acme.dns] needs either server or url");
            None
        }
    }
}

fn update(cx: &mut Context<'_>, raw: &AcmeDns, server: &Spanned<String>) -> Option<UpdateConfig> {
    let foreign = [raw.token.as_ref().map(Spanned::span), raw.ca.as_ref().map(Spanned::span)];
    for span in foreign.into_iter().flatten() {
        cx.problem(span, "this setting belongs to url, not to server");
    }
    let Some(address) = with_port(server.get_ref()) else {
        cx.problem(server.span(), "server is \"HOST[:PORT]\"");
        return None;
    };
    let (Some(name), Some(secret)) = (&raw.key_name, &raw.secret) else {
        cx.dependent(server.span(), "server needs key-name and secret");
        return None;
    };
    if name.get_ref().is_empty() || sbc_acme::Name::from_ascii(name.get_ref()).is_err() {
        cx.problem(name.span(), "the name of a TSIG key has the form of a domain name");
    }
    Some(UpdateConfig {
        server: address,
        key_name: name.get_ref().clone(),
        algorithm: raw.algorithm.as_ref().map(|own| *own.get_ref()).unwrap_or_default(),
        secret: key(cx, secret),
    })
}

/// `HOST:PORT` of a name server.
fn with_port(server: &str) -> Option<String> {
    if let Ok(address) = server.parse::<SocketAddr>() {
        return Some(address.to_string());
    }
    if let Ok(ip) = server.trim_matches(['[', ']']).parse::<IpAddr>() {
        return Some(SocketAddr::new(ip, 53).to_string());
    }
    let (host, port) = server.split_once(':').unwrap_or((server, "53"));
    let (host, port) = (host.trim_end_matches('.'), port.parse::<u16>().ok()?);
    is_host_name(host).then(|| format!("{host}:{port}"))
}

fn service(cx: &mut Context<'_>, raw: &AcmeDns, url: &Spanned<UrlText>) -> Endpoint {
    let foreign =
        [raw.key_name.as_ref().map(Spanned::span), raw.algorithm.as_ref().map(Spanned::span)];
    for span in foreign.into_iter().flatten() {
        cx.problem(span, "this setting belongs to server, not to url");
    }
    if let Err(mistake) = sbc_http::check(url.get_ref().expose()) {
        cx.problem(url.span(), mistake);
    }
    Endpoint {
        url: url.get_ref().expose().to_owned(),
        ca: raw.ca.as_ref().map(|ca| authorities(cx, ca)),
        secret: raw.secret.as_ref().map(|secret| secret.get_ref().secret()),
        token: raw.token.as_ref().map(|token| token.get_ref().secret()),
    }
}

fn certificates(
    cx: &mut Context<'_>,
    acme: &Acme,
    entries: &[Spanned<OrderedCertificate>],
) -> Vec<CertificateConfig> {
    if let Some(extra) = entries.get(CERTIFICATES_MAX) {
        cx.problem(extra.span(), format!("more than {CERTIFICATES_MAX} certificates"));
    }
    let mut all: Vec<CertificateConfig> = Vec::new();
    for raw in entries.iter().take(CERTIFICATES_MAX).map(Spanned::get_ref) {
        let (name, at) = (raw.name.get_ref(), raw.name.span());
        cx.name(&raw.name);
        let domains = domains(cx, raw);
        let is_alike =
            |own: &&CertificateConfig| own.domains == domains && own.key_type == raw.key_type;
        if all.iter().any(|other| other.name == *name) {
            cx.problem(at.clone(), format!("another certificate has the name \"{name}\""));
        } else if let Some(CertificateConfig { name, .. }) = all.iter().find(is_alike) {
            cx.problem(at.clone(), format!("\"{name}\" has the same domains and key type"));
        }
        match raw.challenge {
            ChallengeKind::Http if acme.listen.is_none() => {
                cx.dependent(at, "the HTTP challenge needs acme.listen");
            }
            ChallengeKind::Dns if acme.dns.is_none() => {
                cx.dependent(at, "the DNS challenge needs [acme.dns]");
            }
            ChallengeKind::Http | ChallengeKind::Dns => {}
        }
        all.push(CertificateConfig {
            name: name.clone(),
            domains,
            challenge: raw.challenge,
            key_type: raw.key_type,
            profile: raw.profile.clone(),
            presented: OwnCertificate::named(name),
        });
    }
    all
}

fn domains(cx: &mut Context<'_>, raw: &OrderedCertificate) -> Vec<String> {
    let mut domains = Vec::new();
    for domain in &raw.domains {
        let text = domain.get_ref();
        let parent = text.strip_prefix("*.");
        if !is_host_name(parent.unwrap_or(text)) {
            cx.problem(domain.span(), format!("\"{text}\" is not a host name"));
        } else if parent.is_some() && raw.challenge != ChallengeKind::Dns {
            cx.problem(domain.span(), format!("the wildcard \"{text}\" needs challenge = \"dns\""));
        }
        domains.push(text.to_ascii_lowercase());
    }
    domains.sort();
    domains.dedup();
    if !(1..=DOMAINS_MAX).contains(&domains.len()) {
        cx.problem(raw.name.span(), format!("a certificate has 1 to {DOMAINS_MAX} domains"));
    }
    domains
}
