//! Rules for the connections of an interface: `[interface.tls]`, `[interface.websocket]`,
//! `proxy-protocol`, and `tls-names` of trunks.

use std::net::IpAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use hashbrown::HashMap;
use sbc_base::cidr::Cidr;
use sbc_contract::net::{InterfaceId, Transport};
use sbc_edge::transport::connection_policy::ConnectionPolicy;
use sbc_edge::transport::revocation::Policy;
use sbc_edge::transport::tls::{ClientAuth, ClientCertificate, Demand, Profile, ServerRule, Spec};
use sbc_edge::transport::ws::Rules;
use sbc_files::certificate::CertificateSource;
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{self, Deserializer, MapAccess, Visitor};
use toml::Spanned;

use super::convert::Context;
use super::interface::InterfaceParts;
use super::value::{NONE_OR_TABLE, yes};
use super::{acme, raw};

/// `[interface.tls]`
///
/// See [tls.md](tls.md) and [certificates.md](certificates.md). Files are PEM. A renewed
/// certificate is in use within 5 s, without a reload.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Tls {
    /// `{ chain = "FILE", key = "FILE" }`, or `{ name = "NAME" }` for a `[[certificate]]`. SNI
    /// selects among them. The first is the default, and also the client certificate.
    #[serde(default)]
    certificates: Vec<Spanned<Certificate>>,
    /// CA bundle that verifies the peers. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Certificate revocation lists (PEM or DER), reread when they change. Default: `[]`.
    #[serde(default)]
    crl: Vec<Spanned<PathBuf>>,
    /// Also rejects a peer if a CA in its chain has no current CRL. Default: `false`.
    #[serde(default)]
    crl_strict: bool,
    /// `"request"` asks clients for a certificate, `"require"` also rejects clients without a valid
    /// one. Default: `"off"`.
    #[serde(default)]
    clients: ClientAuth,
    /// Accepts client certificates with only the `serverAuth` usage, as public CAs issue them.
    /// Trunks with `tls-names` always accept them. Default: `true` without `ca`, else `false`.
    server_certificates: Option<bool>,
    /// Verifies that a server's certificate matches the called domain (RFC 5922). `false` encrypts
    /// without authenticating the server. Default: `true`.
    #[serde(default = "yes")]
    verify: bool,
    /// Minimum TLS version: `"1.2"` or `"1.3"`. Default: `"1.2"`.
    #[serde(default)]
    min_version: MinVersion,
}

/// A chain with its key, PEM; or the name of a `[[certificate]]`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Certificate {
    chain: Option<Spanned<PathBuf>>,
    key: Option<Spanned<PathBuf>>,
    name: Option<Spanned<String>>,
}

impl Certificate {
    /// `span` is that of the whole table.
    fn source(
        &self,
        cx: &mut Context<'_>,
        file: &raw::File,
        span: Range<usize>,
    ) -> Option<CertificateSource> {
        match (&self.chain, &self.key, &self.name) {
            (None, None, Some(name)) => Some(acme::named(cx, file, name)),
            (Some(chain), Some(key), None) => Some(CertificateSource::Files {
                chain: cx.path(chain.get_ref()),
                key: cx.path(key.get_ref()),
            }),
            (_, _, _) => {
                cx.dependent(span, "a certificate has chain and key, or else only name");
                None
            }
        }
    }
}

/// `"none"`, or a certificate.
#[derive(Debug)]
pub(super) struct CertificateOrNone(Option<Certificate>);

impl<'de> Deserialize<'de> for CertificateOrNone {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        struct Choice;
        impl<'de> Visitor<'de> for Choice {
            type Value = CertificateOrNone;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(NONE_OR_TABLE)
            }

            fn visit_str<E: de::Error>(self, word: &str) -> Result<CertificateOrNone, E> {
                if word.eq_ignore_ascii_case("none") {
                    return Ok(CertificateOrNone(None));
                }
                Err(E::custom(
                    "write { chain = \"FILE\", key = \"FILE\" }, { name = \"NAME\" } or \"none\"",
                ))
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<CertificateOrNone, A::Error> {
                let certificate = Certificate::deserialize(MapAccessDeserializer::new(map))?;
                Ok(CertificateOrNone(Some(certificate)))
            }
        }
        d.deserialize_any(Choice)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
enum MinVersion {
    #[default]
    #[serde(rename = "1.2")]
    Tls12,
    #[serde(rename = "1.3")]
    Tls13,
}

/// `[interface.websocket]`
#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default, rename_all = "kebab-case")]
pub(super) struct WebSocket {
    /// Allowed browser origins, such as `"https://phone.example.com"`. Clients that send no
    /// `Origin` are always allowed. Default: any.
    origins: Vec<Spanned<String>>,
}

/// The connection rules of every interface.
pub(super) fn connection_policies(
    cx: &mut Context<'_>,
    file: &raw::File,
    interfaces: &[InterfaceParts],
) -> HashMap<InterfaceId, Arc<ConnectionPolicy>> {
    let mut policies = HashMap::new();
    for parts in interfaces {
        let name = &*parts.interface.name;
        let raw = file.interface.iter().find(|i| i.get_ref().name.get_ref() == name);
        let Some(raw) = raw.map(Spanned::get_ref) else { continue };
        let policy = ConnectionPolicy {
            tls: tls(cx, file, raw),
            proxies: raw.proxy_protocol.iter().map(|n| n.0).collect(),
            web: Arc::new(Rules { origins: origins(cx, raw) }),
            sctp_addresses: raw.sctp_addresses.clone(),
        };
        policies.insert(parts.interface.id, Arc::new(policy));
    }
    for trunk in file.trunk.iter().map(Spanned::get_ref) {
        let of =
            file.interface.iter().find(|i| i.get_ref().name.get_ref() == trunk.interface_name());
        // The front of a fleet checks the certificates of the peers behind it.
        let has_tls = of.is_some_and(|i| i.get_ref().tls.is_some()) || super::fleet::is_cell(file);
        if let (Some(first), false) = (trunk.tls_names.first(), has_tls) {
            cx.dependent(first.span(), "tls-names need an interface with [interface.tls]");
        }
        if let (Some(certificate), false) = (&trunk.tls_certificate, has_tls) {
            let message = "tls-certificate needs an interface with [interface.tls]";
            cx.dependent(certificate.span(), message);
        }
    }
    policies
}

fn tls(cx: &mut Context<'_>, file: &raw::File, interface: &raw::Interface) -> Option<Arc<Profile>> {
    let listens = interface.listen.iter().find(|l| l.get_ref().transport.is_secure());
    let Some(raw) = &interface.tls else {
        if let Some(listen) = listens {
            cx.dependent(listen.span(), "this listener needs [interface.tls] with certificates");
        }
        return None;
    };
    let span = raw.span();
    let raw = raw.get_ref();
    match listens {
        None => cx.problem(span.clone(), "the interface has no tls or wss listener"),
        Some(_) if raw.certificates.is_empty() => {
            cx.problem(
                span.clone(),
                "tls.certificates is empty: a TLS listener needs a certificate",
            );
            return None;
        }
        Some(_) => {}
    }
    let sources = raw.certificates.iter().filter_map(|c| c.get_ref().source(cx, file, c.span()));
    let certificates = sources.collect();
    let path = |p: &Spanned<PathBuf>| cx.path(p.get_ref());
    let mut spec = Spec {
        certificates,
        ca: raw.ca.as_ref().map(path),
        revocation: Policy { files: raw.crl.iter().map(path).collect(), strict: raw.crl_strict },
        clients: raw.clients,
        server_certificates: raw.server_certificates.unwrap_or(raw.ca.is_none()),
        verify: raw.verify,
        tls13_only: raw.min_version == MinVersion::Tls13,
        ..Spec::default()
    };
    for trunk in file.trunk.iter().map(Spanned::get_ref) {
        if trunk.interface_name() != interface.name.get_ref() {
            continue;
        }
        if !trunk.tls_names.is_empty() {
            of_trunk(cx, trunk, &mut spec);
        }
        if trunk.tls_wildcards || trunk.tls_certificate.is_some() {
            spec.servers.push(servers(cx, file, trunk));
        }
    }
    if let Some(list) = raw.crl.first()
        && spec.clients == ClientAuth::Off
        && !spec.verify
    {
        cx.problem(list.span(), "crl has no effect: no certificate is checked on this interface");
    }
    if raw.crl_strict && raw.crl.is_empty() {
        cx.problem(span.clone(), "crl-strict needs crl");
    }
    match Profile::build(&spec) {
        Ok(profile) => Some(Arc::new(profile)),
        Err(problem) => {
            let of_trunks = file.trunk.iter().filter_map(|t| t.get_ref().tls_certificate.as_ref());
            let certificates = raw
                .certificates
                .iter()
                .map(Spanned::get_ref)
                .chain(of_trunks.filter_map(|c| c.get_ref().0.as_ref()));
            let paths = certificates
                .flat_map(|c| c.chain.iter().chain(&c.key))
                .chain(&raw.ca)
                .chain(&raw.crl);
            let at = paths.into_iter().find(|p| cx.path(p.get_ref()) == problem.path);
            cx.problem(at.map_or(span, Spanned::span), problem.to_string());
            None
        }
    }
}

/// Adds the names that a trunk's `tls-names` require in certificates, in both directions.
fn of_trunk(cx: &mut Context<'_>, trunk: &raw::Trunk, spec: &mut Spec) {
    let mut domains: Vec<Box<str>> =
        trunk.tls_names.iter().map(|n| n.get_ref().to_ascii_lowercase().into()).collect();
    for name in &trunk.tls_names {
        if name.get_ref().is_empty() || name.get_ref().contains(['@', ':', ' ', '/', '*']) {
            cx.problem(name.span(), format!("\"{}\" is not a domain", name.get_ref()));
        }
    }
    let first = domains.first().cloned();
    let literals = literals(trunk);
    if let Some(first) = first {
        spec.names.extend(literals.into_iter().map(|ip| (ip, first.clone())));
    }
    if trunk.tls_wildcards {
        // A wildcard name is compared literally, so add `*.example.com` to the accepted names.
        let parents = domains.iter().filter_map(|d| d.split_once('.')).map(|(_, parent)| parent);
        let parents: Vec<Box<str>> = parents.map(|parent| format!("*.{parent}").into()).collect();
        domains.extend(parents.into_iter().filter(|name| name.matches('.').count() > 1));
    }
    let has_names = trunk.peers.iter().any(|peer| peer.get_ref().host.parse::<IpAddr>().is_err());
    let has_resolved_sources = trunk.sources.is_empty() && has_names && !trunk.outbound_only;
    spec.demands.push(Demand { has_resolved_sources, sources: sources(trunk), domains });
}

/// The peers that are given as addresses.
fn literals(trunk: &raw::Trunk) -> Vec<IpAddr> {
    trunk.peers.iter().filter_map(|p| p.get_ref().host.parse().ok()).collect()
}

fn sources(trunk: &raw::Trunk) -> Vec<Cidr> {
    match trunk.sources.is_empty() && !trunk.outbound_only {
        true => literals(trunk).into_iter().map(Cidr::host).collect(),
        false => trunk.sources.iter().map(|s| s.get_ref().0.net).collect(),
    }
}

/// The client certificate for the servers of a trunk, and the rules for their certificates.
/// In-dialog requests may go to other names of the carrier, so the rule also matches the trunk's
/// addresses.
fn servers(cx: &mut Context<'_>, file: &raw::File, trunk: &raw::Trunk) -> ServerRule {
    let certificate = match &trunk.tls_certificate {
        None => ClientCertificate::OfInterface,
        Some(choice) => {
            let source =
                choice.get_ref().0.as_ref().and_then(|c| c.source(cx, file, choice.span()));
            source.map_or(ClientCertificate::None, ClientCertificate::Own)
        }
    };
    ServerRule {
        names: trunk.peers.iter().map(|p| p.get_ref().host.clone()).collect(),
        addresses: literals(trunk).into_iter().map(Cidr::host).chain(sources(trunk)).collect(),
        certificate,
        wildcards: trunk.tls_wildcards,
    }
}

fn origins(cx: &mut Context<'_>, interface: &raw::Interface) -> Vec<Box<str>> {
    let Some(web) = &interface.websocket else { return Vec::new() };
    let web_listener = |l: &Spanned<super::value::Listen>| {
        matches!(l.get_ref().transport, Transport::Ws | Transport::Wss)
    };
    if !interface.listen.iter().any(web_listener) {
        cx.dependent(web.span(), "the interface has no ws or wss listener");
    }
    for origin in &web.get_ref().origins {
        let text = origin.get_ref();
        let host = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"));
        if host.is_none_or(|h| h.is_empty() || h.contains(['/', ' '])) {
            cx.problem(origin.span(), "an origin looks like \"https://phone.example.com\"");
        }
    }
    web.get_ref().origins.iter().map(|o| o.get_ref().as_str().into()).collect()
}
