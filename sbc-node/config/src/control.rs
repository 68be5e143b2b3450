//! `[control]`: the HTTP API for applications.

use std::net::SocketAddr;
use std::path::PathBuf;

use sbc_core::routing::Secret;
use sbc_files::certificate::OwnCertificate;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::SecretText;

/// `[control]`
///
/// The HTTP API with which applications follow and control live calls
/// ([applications.md](applications.md)).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Control {
    /// `"ADDR:PORT"`. Any address but that of the machine itself (`127.0.0.1`, `::1`) needs
    /// `certificate` and `key`.
    listen: Spanned<SocketAddr>,
    /// The token that applications send as `Authorization: Bearer`, at least 16 characters;
    /// `${file:…}` keeps it out of this file.
    token: Spanned<SecretText>,
    /// PEM file with the certificate and its chain.
    certificate: Option<Spanned<PathBuf>>,
    /// PEM file with its private key.
    key: Option<Spanned<PathBuf>>,
}

/// `[control]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControlConfig {
    pub listen: SocketAddr,
    /// The token that applications send as `Authorization: Bearer`.
    pub token: Secret,
    /// Certificate and key; `None` for HTTP on a loopback address.
    pub tls: Option<(PathBuf, PathBuf)>,
}

/// Shortest token that is not a default and cannot be guessed.
const TOKEN_MIN: usize = 16;

pub(super) fn convert(cx: &mut Context<'_>, raw: &Control) -> ControlConfig {
    if raw.token.get_ref().expose().len() < TOKEN_MIN {
        let message = format!("the token has fewer than {TOKEN_MIN} characters");
        cx.problem(raw.token.span(), message);
    }
    let tls = tls(cx, "control", &raw.listen, raw.certificate.as_ref(), raw.key.as_ref());
    ControlConfig { listen: *raw.listen.get_ref(), token: raw.token.get_ref().secret(), tls }
}

/// The certificate and key of the web server of `section`. Only one on a loopback address may have none.
pub(super) fn tls(
    cx: &mut Context<'_>,
    section: &str,
    listen: &Spanned<SocketAddr>,
    certificate: Option<&Spanned<PathBuf>>,
    key: Option<&Spanned<PathBuf>>,
) -> Option<(PathBuf, PathBuf)> {
    match (certificate, key) {
        (Some(certificate), Some(key)) => {
            let paths = (cx.path(certificate.get_ref()), cx.path(key.get_ref()));
            if let Err(error) = OwnCertificate::open(&paths.0, &paths.1) {
                cx.problem(certificate.span(), error.to_string());
            }
            Some(paths)
        }
        (Some(one), None) | (None, Some(one)) => {
            cx.problem(one.span(), "certificate and key go together");
            None
        }
        (None, None) => {
            if !listen.get_ref().ip().is_loopback() {
                let message = format!(
                    "{section} over the network needs certificate and key: it is never served bare"
                );
                cx.problem(listen.span(), message);
            }
            None
        }
    }
}
