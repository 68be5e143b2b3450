//! `[console]`: the web console, and its accounts.

use std::net::SocketAddr;
use std::path::PathBuf;

use sbc_base::secret::Secret;
use sbc_files::certificate::CertificateSource;
use serde::Deserialize;
use toml::Spanned;

use super::control::WebServer;
use super::convert::Context;
use super::raw;
use super::secret::{SecretText, UrlText};

/// `[console]`
///
/// The web console for the whole cluster ([console.md](console.md)). Any node can serve it. This
/// section also enables `[history]` on this node. The console shows past calls only from nodes that
/// keep a history.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Console {
    /// `"ADDR:PORT"`. A non-loopback address needs `certificate` and `key`, or `certificate-name`.
    listen: Spanned<SocketAddr>,
    /// PEM file with the certificate and its chain.
    certificate: Option<Spanned<PathBuf>>,
    /// PEM file with its private key.
    key: Option<Spanned<PathBuf>>,
    /// The name of a `[[certificate]]`, in place of `certificate` and `key`.
    certificate_name: Option<Spanned<String>>,
    /// The URL of the console behind a proxy, such as `"https://sbc.example.net"` or
    /// `"https://example.net/sbc"`. Default: the `Host` of each request.
    url: Option<Spanned<UrlText>>,
    /// The accounts file that `sbc-node account add` writes. Changes need no reload. A cluster can
    /// also store [accounts](console.md#accounts-and-roles-rbac) itself. Default: none.
    accounts: Option<PathBuf>,
    /// The [fleet file](fleet.md#managing-all-cells), to show all site clusters. Changes need no
    /// reload. Default: none.
    fleet: Option<PathBuf>,
    /// Single sign-on, beside or instead of `accounts`.
    oidc: Option<Spanned<Oidc>>,
}

/// `[console.oidc]`
///
/// Single sign-on with OpenID Connect. Register the console's `/login/sso/done` as redirect URI. A
/// person receives the highest role of their groups, and cannot log in without a role.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Oidc {
    /// The issuer URL, without `/.well-known/openid-configuration`.
    issuer: Spanned<UrlText>,
    /// The OAuth client ID.
    client_id: String,
    /// The OAuth client secret. Omit it for a public client.
    client_secret: Option<SecretText>,
    /// The scopes to ask for besides `openid`. Default: `["profile", "email"]`.
    scopes: Option<Vec<String>>,
    /// The claim that lists a person's groups. Default: `"groups"`.
    groups_claim: Option<String>,
    /// CA bundle (PEM) that verifies the provider. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// The name of the provider on the login page. Default: `"single sign-on"`.
    label: Option<String>,
    /// Groups that may see everything.
    #[serde(default)]
    view: Vec<String>,
    /// Groups that may also change calls, trunks, registrations and bans, and drain nodes.
    #[serde(default)]
    operate: Vec<String>,
    /// Groups that may also check and reload the configuration, and erase numbers.
    #[serde(default)]
    administer: Vec<String>,
    /// Groups that may play and download recordings. No role includes this permission; members
    /// still need a role.
    #[serde(default)]
    recordings: Vec<String>,
}

/// `[console]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsoleConfig {
    pub listen: SocketAddr,
    /// `None` for HTTP on a loopback address.
    pub tls: Option<CertificateSource>,
    /// Scheme, host, port and path, without a slash at the end.
    pub url: Option<String>,
    pub accounts: Option<PathBuf>,
    pub fleet: Option<PathBuf>,
    pub oidc: Option<OidcConfig>,
}

/// `[console.oidc]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OidcConfig {
    pub issuer: String,
    pub client_id: String,
    pub client_secret: Option<Secret>,
    pub scopes: Vec<String>,
    pub groups_claim: String,
    pub ca: Option<PathBuf>,
    pub label: String,
    /// The groups of each role.
    pub view: Vec<String>,
    pub operate: Vec<String>,
    pub administer: Vec<String>,
    /// The groups that may hear recordings.
    pub recordings: Vec<String>,
}

pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    section: &Spanned<Console>,
) -> ConsoleConfig {
    let raw = section.get_ref();
    if raw.accounts.is_none() && raw.oidc.is_none() && file.cluster.is_none() {
        cx.dependent(section.span(), "nobody can log in: set accounts, or add [console.oidc]");
    }
    let server = WebServer {
        what: "a console",
        listen: &raw.listen,
        certificate: raw.certificate.as_ref(),
        key: raw.key.as_ref(),
        name: raw.certificate_name.as_ref(),
    };
    ConsoleConfig {
        listen: *raw.listen.get_ref(),
        tls: server.tls(cx, file),
        url: raw.url.as_ref().map(|url| public_url(cx, url)),
        accounts: raw.accounts.as_ref().map(|file| cx.path(file)),
        fleet: raw.fleet.as_ref().map(|file| cx.path(file)),
        oidc: raw.oidc.as_ref().map(|raw| oidc(cx, raw)),
    }
}

/// Host and port of an `http://` or `https://` address, and what follows them.
fn split(url: &str) -> Option<(&str, &str)> {
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"))?;
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    (!host.is_empty()).then_some((host, path))
}

fn public_url(cx: &mut Context<'_>, url: &Spanned<UrlText>) -> String {
    let is_plain = |segment: &str| {
        !["", ".", ".."].contains(&segment)
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte))
    };
    let path = split(url.get_ref().expose()).map(|(_, path)| path);
    if !path.is_some_and(|path| path.split_terminator('/').all(is_plain)) {
        let form = "url is https://HOST[:PORT][/PATH], with only letters, digits and -._~ in PATH";
        cx.problem(url.span(), form);
    }
    url.get_ref().expose().trim_end_matches('/').to_owned()
}

fn oidc(cx: &mut Context<'_>, section: &Spanned<Oidc>) -> OidcConfig {
    let raw = section.get_ref();
    let issuer = raw.issuer.get_ref().expose();
    let is_secure =
        split(issuer).is_some_and(|(host, _)| issuer.starts_with("https://") || is_local(host));
    if !is_secure {
        cx.problem(raw.issuer.span(), "the issuer is an https:// address, or one of this machine");
    }
    if raw.view.is_empty() && raw.operate.is_empty() && raw.administer.is_empty() {
        cx.dependent(section.span(), "no group has a role: set view, operate or administer");
    }
    let scopes = || vec!["profile".to_owned(), "email".to_owned()];
    OidcConfig {
        issuer: issuer.to_owned(),
        client_id: raw.client_id.clone(),
        client_secret: raw.client_secret.as_ref().map(SecretText::secret),
        scopes: raw.scopes.clone().unwrap_or_else(scopes),
        groups_claim: raw.groups_claim.as_deref().unwrap_or("groups").to_owned(),
        ca: raw.ca.as_ref().and_then(|ca| cx.text(ca).map(|_| cx.path(ca.get_ref()))),
        label: raw.label.as_deref().unwrap_or("single sign-on").to_owned(),
        view: raw.view.clone(),
        operate: raw.operate.clone(),
        administer: raw.administer.clone(),
        recordings: raw.recordings.clone(),
    }
}

/// Whether a host, with or without port, is this machine.
fn is_local(host: &str) -> bool {
    let is_port =
        |rest: &str| rest.strip_prefix(':').is_some_and(|port| port.parse::<u16>().is_ok());
    let mut rests =
        ["127.0.0.1", "[::1]", "localhost"].into_iter().filter_map(|own| host.strip_prefix(own));
    rests.any(|rest| rest.is_empty() || is_port(rest))
}
