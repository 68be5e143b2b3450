//! `xmpp` of a trunk.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use sbc_base::secret::Secret;
use sbc_contract::registrar::RegistrarPolicy;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::interconnect::{is_host, server};
use super::secret::SecretText;
use super::{Document, internal, lookup, raw};

/// The gateway of a trunk to an XMPP server. All domains are in lower case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct XmppConfig {
    pub trunk: Arc<str>,
    /// The address by which the core knows the gateway.
    pub peer: SocketAddr,
    pub server: (String, u16),
    pub has_tls: bool,
    pub ca: Option<PathBuf>,
    pub component: String,
    pub secret: Secret,
    pub domains: Vec<String>,
    pub sip_domain: String,
}

/// `[trunk.xmpp]`
///
/// Connects the trunk to an XMPP server as an external component ([xmpp.md](xmpp.md)), instead of
/// `interface` and `peers`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Xmpp {
    /// `"HOST:PORT"` of the server's component listener, usually port 5347.
    server: Spanned<String>,
    /// Connects with direct TLS. The server's certificate must match HOST. Default: `false`.
    #[serde(default)]
    tls: bool,
    /// CA bundle (PEM) that verifies the server. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// The component's domain in the server. XMPP users know the SIP user 10 as `10@COMPONENT`.
    component: Spanned<String>,
    /// The component's secret in the server.
    secret: Spanned<SecretText>,
    /// The XMPP domains whose users may use the gateway, and can be reached by it.
    domains: Spanned<Vec<Spanned<String>>>,
    /// The domain of the SIP users behind the component. Users of other domains are rejected
    /// with 403. Default: the registrar's first domain, or else `component`; needed with several
    /// tenants.
    sip_domain: Option<Spanned<String>>,
}

pub(super) fn convert(
    cx: &mut Context<'_>,
    file: &raw::File,
    registrar: Option<&RegistrarPolicy>,
) -> Vec<XmppConfig> {
    let mut all: Vec<XmppConfig> = Vec::new();
    for trunk in file.trunk.iter().map(Spanned::get_ref) {
        let Some(xmpp) = &trunk.xmpp else { continue };
        check_trunk(cx, file, trunk, xmpp);
        let config = one(cx, trunk.name.get_ref(), xmpp.get_ref(), registrar);
        if let Some(other) = all.iter().find(|other| other.component == config.component) {
            let message = format!("trunk \"{}\" has this component already", other.trunk);
            cx.problem(xmpp.get_ref().component.span(), message);
        }
        all.push(config);
    }
    all
}

fn check_trunk(cx: &mut Context<'_>, file: &raw::File, trunk: &raw::Trunk, xmpp: &Spanned<Xmpp>) {
    cx.needs_full_build(xmpp.span(), "gateway to XMPP");
    if cx.document(&xmpp.span()) == Document::Provisioned {
        cx.problem(xmpp.span(), "a provisioned trunk can only have the xmpp of its class");
    }
    let gateways = [trunk.bot.as_ref().map(|_| "bot"), trunk.smpp.as_ref().map(|_| "smpp")];
    for key in internal::keys_of_peers(file, trunk).chain(gateways.into_iter().flatten()) {
        cx.problem(xmpp.span(), format!("a trunk with xmpp takes no {key}"));
    }
}

fn one(
    cx: &mut Context<'_>,
    trunk: &str,
    raw: &Xmpp,
    registrar: Option<&RegistrarPolicy>,
) -> XmppConfig {
    if let Some(ca) = raw.ca.as_ref().filter(|_| !raw.tls) {
        cx.problem(ca.span(), "ca is for a server with tls = true");
    }
    if raw.secret.get_ref().expose().is_empty() {
        cx.problem(raw.secret.span(), "the secret is empty");
    }
    let component = domain(cx, &raw.component);
    let domains: Vec<String> = raw.domains.get_ref().iter().map(|it| domain(cx, it)).collect();
    if domains.is_empty() || domains.contains(&component) {
        cx.problem(raw.domains.span(), "domains names the XMPP users' domains, not the component");
    }
    XmppConfig {
        trunk: trunk.into(),
        peer: internal::peer_of(trunk),
        server: server(cx, &raw.server),
        has_tls: raw.tls,
        ca: raw.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
        secret: raw.secret.get_ref().secret(),
        sip_domain: sip_domain(cx, raw, registrar).unwrap_or_else(|| component.clone()),
        component,
        domains,
    }
}

fn sip_domain(
    cx: &mut Context<'_>,
    raw: &Xmpp,
    registrar: Option<&RegistrarPolicy>,
) -> Option<String> {
    let Some(named) = &raw.sip_domain else {
        let registrar = registrar?;
        if registrar.tenants && registrar.domains.len() > 1 {
            cx.dependent(raw.component.span(), "with several tenants, xmpp needs sip-domain");
        }
        return registrar.domains.first().map(|first| first.to_string());
    };
    if registrar.is_some_and(|registrar| !registrar.serves(named.get_ref())) {
        cx.dependent(named.span(), format!("\"{named}\" is not among the domains of [registrar]"));
    }
    Some(named.get_ref().to_ascii_lowercase())
}

fn domain(cx: &mut Context<'_>, text: &Spanned<String>) -> String {
    if !is_host(text.get_ref()) {
        cx.problem(text.span(), "an XMPP domain is a domain name in ASCII");
    }
    text.get_ref().to_ascii_lowercase()
}
