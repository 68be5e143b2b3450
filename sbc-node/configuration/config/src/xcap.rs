//! `[xcap]`: the listener at which users edit their presence rules and resource lists.

use std::net::SocketAddr;
use std::path::PathBuf;

use sbc_contract::presence::Policy;
use sbc_contract::registrar::RegistrarPolicy;
use sbc_files::certificate::CertificateSource;
use serde::Deserialize;
use toml::Spanned;

use super::control::WebServer;
use super::convert::Context;
use super::raw;

/// `[xcap]`
///
/// The [XCAP server](xcap.md), at which users edit their presence rules and resource lists. It needs
/// `[presence.rules]`. Changes need a restart.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Xcap {
    /// `"ADDR:PORT"`. A non-loopback address needs `certificate` and `key`, or `certificate-name`.
    listen: Spanned<SocketAddr>,
    /// PEM file with the certificate and its chain.
    certificate: Option<Spanned<PathBuf>>,
    /// PEM file with its private key.
    key: Option<Spanned<PathBuf>>,
    /// The name of a `[[certificate]]`, in place of `certificate` and `key`.
    certificate_name: Option<Spanned<String>>,
}

/// `[xcap]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct XcapConfig {
    pub listen: SocketAddr,
    /// `None` for HTTP on a loopback address.
    pub tls: Option<CertificateSource>,
}

pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    registrar: Option<&RegistrarPolicy>,
    presence: Option<&Policy>,
) -> Option<XcapConfig> {
    let section = file.xcap.as_ref()?;
    cx.needs_full_build(section.span(), "XCAP");
    // A node must be able to start before its cluster has these shared sections.
    if presence.is_none_or(|presence| presence.without_rules.is_none()) {
        cx.mistake(section.span(), "[xcap] needs [presence.rules], which applies the documents");
    } else if registrar.is_some_and(|registrar| registrar.auth.is_none()) {
        cx.mistake(section.span(), "nobody can log in to [xcap]: the registrar has auth = false");
    }
    let raw = section.get_ref();
    let server = WebServer {
        what: "XCAP",
        listen: &raw.listen,
        certificate: raw.certificate.as_ref(),
        key: raw.key.as_ref(),
        name: raw.certificate_name.as_ref(),
    };
    Some(XcapConfig { listen: *raw.listen.get_ref(), tls: server.tls(cx, file) })
}
