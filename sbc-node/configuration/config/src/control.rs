//! `[control]`: the HTTP API for applications, portals and pipelines.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use sbc_base::secret::Secret;
use sbc_files::certificate::{CertificateSource, OwnCertificate};
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::SecretText;
use super::{acme, raw};

/// `[control]`
///
/// The HTTP API for call control ([applications.md](applications.md)), provisioning and
/// configuration changes ([customers.md](customers.md)). Each purpose uses its own token; set
/// at least one.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Control {
    /// `"ADDR:PORT"`. A non-loopback address needs `certificate` and `key`, or `certificate-name`.
    listen: Spanned<SocketAddr>,
    /// Bearer token for calls, user settings, events and the history; at least 16 characters.
    token: Option<Spanned<SecretText>>,
    /// Token for provisioning trunks, groups, DIDs and blocked callers.
    pub(super) provision_token: Option<Spanned<SecretText>>,
    /// Lets the `provision-token` also add, change and remove users. Default: `false`.
    #[serde(default)]
    provision_users: bool,
    /// Token for applying, confirming and rolling back configuration versions.
    config_token: Option<Spanned<SecretText>>,
    /// Tokens by tenant domain: `{ "b.example" = "${file:b.token}" }`. Each gives access only to
    /// [its own tenant](tenants.md#tenant-logins). Default: none.
    #[serde(default)]
    tenant_tokens: BTreeMap<Box<str>, Spanned<SecretText>>,
    /// `"ADDR:PORT"` of a gRPC listener that accepts only `tenant-tokens`. It uses the same
    /// certificate as `listen`. Default: none.
    tenant_grpc: Option<Spanned<SocketAddr>>,
    /// PEM file with the certificate and its chain.
    certificate: Option<Spanned<PathBuf>>,
    /// PEM file with its private key.
    key: Option<Spanned<PathBuf>>,
    /// The name of a `[[certificate]]`, in place of `certificate` and `key`.
    certificate_name: Option<Spanned<String>>,
}

/// `[control]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlConfig {
    pub listen: SocketAddr,
    /// The tokens differ, and each opens its own part of the API only.
    pub token: Option<Secret>,
    pub provision_token: Option<Secret>,
    pub provision_users: bool,
    pub config_token: Option<Secret>,
    /// The domain of each, in lower case. It need not be a tenant: its token then opens nothing.
    pub tenant_tokens: Vec<(String, Secret)>,
    pub tenant_grpc: Option<SocketAddr>,
    /// `None` for HTTP on a loopback address.
    pub tls: Option<CertificateSource>,
}

/// Shortest token that is not a default and cannot be guessed.
const TOKEN_MIN: usize = 16;

pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File, raw: &Control) -> ControlConfig {
    let tokens = [&raw.token, &raw.provision_token, &raw.config_token];
    let mut earlier = Vec::new();
    for token in tokens.into_iter().flatten().chain(raw.tenant_tokens.values()) {
        let text = token.get_ref().expose();
        if text.len() < TOKEN_MIN {
            cx.problem(token.span(), format!("the token has fewer than {TOKEN_MIN} characters"));
        } else if earlier.contains(&text) {
            cx.problem(
                token.span(),
                "token, provision-token and config-token have to differ, and so do tenant-tokens",
            );
        }
        earlier.push(text);
    }
    if earlier.is_empty() {
        cx.problem(raw.listen.span(), "control needs a token, provision-token or config-token");
    }
    let server = WebServer {
        what: "control",
        listen: &raw.listen,
        certificate: raw.certificate.as_ref(),
        key: raw.key.as_ref(),
        name: raw.certificate_name.as_ref(),
    };
    let tls = server.tls(cx, file);
    let is_bare =
        |address: &&Spanned<SocketAddr>| tls.is_none() && !address.get_ref().ip().is_loopback();
    if let Some(address) = raw.tenant_grpc.as_ref().filter(is_bare) {
        cx.problem(address.span(), "tenant-grpc over the network needs certificate and key");
    }
    let tenant_tokens = raw.tenant_tokens.iter();
    let tenant_tokens = tenant_tokens
        .map(|(domain, token)| (domain.to_ascii_lowercase(), token.get_ref().secret()));
    let [token, provision_token, config_token] =
        tokens.map(|token| token.as_ref().map(|token| token.get_ref().secret()));
    let (listen, provision_users) = (*raw.listen.get_ref(), raw.provision_users);
    ControlConfig {
        listen,
        token,
        provision_token,
        provision_users,
        config_token,
        tenant_tokens: tenant_tokens.collect(),
        tenant_grpc: raw.tenant_grpc.as_ref().map(|address| *address.get_ref()),
        tls,
    }
}

/// The keys of a web server that concern TLS.
pub(super) struct WebServer<'a> {
    /// The server's name in messages.
    pub(super) what: &'static str,
    pub(super) listen: &'a Spanned<SocketAddr>,
    pub(super) certificate: Option<&'a Spanned<PathBuf>>,
    pub(super) key: Option<&'a Spanned<PathBuf>>,
    pub(super) name: Option<&'a Spanned<String>>,
}

impl WebServer<'_> {
    /// The server's certificate. Only one on a loopback address may have none.
    pub(super) fn tls(&self, cx: &mut Context<'_>, file: &raw::File) -> Option<CertificateSource> {
        match (self.certificate, self.key, self.name) {
            (None, None, Some(name)) => return Some(acme::named(cx, file, name)),
            (_, _, Some(name)) => {
                cx.problem(name.span(), "certificate-name takes the place of certificate and key");
            }
            (Some(certificate), Some(key), None) => {
                let (chain, key) = (cx.path(certificate.get_ref()), cx.path(key.get_ref()));
                if let Err(error) = OwnCertificate::open(&chain, &key) {
                    cx.problem(certificate.span(), error.to_string());
                }
                return Some(CertificateSource::Files { chain, key });
            }
            (Some(one), None, None) | (None, Some(one), None) => {
                cx.problem(one.span(), "certificate and key go together");
            }
            (None, None, None) if self.listen.get_ref().ip().is_loopback() => {}
            (None, None, None) => {
                let what = self.what;
                let message = format!(
                    "{what} over the network needs certificate and key: it is never served without TLS"
                );
                cx.problem(self.listen.span(), message);
            }
        }
        None
    }
}
