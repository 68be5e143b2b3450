//! `[stir]`: signed callers.

use std::ops::Range;
use std::path::PathBuf;

use hashbrown::HashSet;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::UrlText;
use super::{lookup, raw, services};
use sbc_edge::transport::{revocation, tls};
use sbc_policy::stir::{CustomerKeyConfig, Key, KeyConfig, KeyRingConfig, Policy, VerifierConfig};

/// `[stir]`
///
/// STIR/SHAKEN (RFC 8224, RFC 8588): signs calls to trunks with `signed`, and verifies calls from
/// the trunks in `verify`. See [stir-shaken.md](stir-shaken.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Stir {
    /// PEM file with the provider's private key (EC, curve P-256).
    key: Option<Spanned<PathBuf>>,
    /// Public URL of the signing certificate.
    certificate: Option<Spanned<UrlText>>,
    /// The keys of customers that sign with their own certificate.
    #[serde(default)]
    signer: Vec<Spanned<CustomerSigner>>,
    /// Trunks whose calls are verified. Default: `[]`.
    #[serde(default)]
    verify: Vec<Spanned<String>>,
    /// Trusted STIR/SHAKEN root CAs (PEM). Needed by `verify`.
    authorities: Option<Spanned<PathBuf>>,
    /// Revocation lists (PEM or DER) for providers' certificates, reread when they change. The
    /// signer of an indirect CRL must be in `authorities`. Default: `[]`.
    #[serde(default)]
    crl: Vec<Spanned<PathBuf>>,
    /// Also distrusts certificates whose CA has no current CRL. Default: `false`.
    #[serde(default)]
    crl_strict: bool,
    /// Hosts that certificates may be fetched from; `*.example.com` for all names below. Needed by
    /// `verify`.
    #[serde(default)]
    hosts: Vec<Box<str>>,
    /// CA bundle (PEM) for HTTPS to `hosts`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Calls without a signature: `"pass"` marks them as not validated, `"refuse"` answers 428.
    /// Default: `"pass"`.
    #[serde(default)]
    missing: Policy,
    /// Calls whose signature is not valid: `"pass"` marks them, `"refuse"` answers 403, 436, 437 or
    /// 438. Default: `"pass"`.
    #[serde(default)]
    invalid: Policy,
}

/// `[[stir.signer]]`
///
/// A key that signs the calls of some customers in place of `stir.key`. The SBC looks for a key for the
/// call's tenant first, then for its trunk, then for its trunk template.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct CustomerSigner {
    /// Source trunks or trunk templates. Default: `[]`.
    #[serde(default)]
    source: Vec<Spanned<String>>,
    /// Tenants. Default: `[]`.
    #[serde(default)]
    tenant: Vec<Spanned<String>>,
    /// PEM file with the customer's private key (EC, curve P-256).
    key: Spanned<PathBuf>,
    /// Public URL of its certificate.
    certificate: Spanned<String>,
}

/// Whether the SBC verifies the calls of a trunk.
pub(super) fn verifies(file: &raw::File, trunk: &str) -> bool {
    let mut verified = file.stir.iter().flat_map(|stir| &stir.get_ref().verify);
    verified.any(|name| name.get_ref() == trunk)
}

/// The keys, if there are any.
pub(super) fn keys(cx: &mut Context<'_>, file: &raw::File) -> Option<KeyRingConfig> {
    check_services(cx, file);
    let stir = file.stir.as_ref().map(Spanned::get_ref);
    let provider = stir.and_then(|stir| stir.key.as_ref().zip(stir.certificate.as_ref()));
    let provider = provider.map(|(path, url)| key(cx, path, url.get_ref().expose(), url.span()));
    let customers = customer_keys(cx, file, stir.map_or(&[], |stir| &stir.signer));
    if provider.is_some() || !customers.is_empty() {
        return Some(KeyRingConfig { provider, customers });
    }
    let mut trunks = file.trunk.iter().map(Spanned::get_ref);
    if let Some(trunk) = trunks.find(|trunk| trunk.signed && trunk.signed_by.is_none()) {
        cx.problem(trunk.name.span(), "signed needs key and certificate in [stir]");
    }
    let extras = file.route.iter().flat_map(|route| &route.get_ref().redirect_with);
    for extra in extras
        .filter(|extra| *extra.get_ref() != sbc_contract::routing::RedirectExtra::RoutingNumber)
    {
        cx.problem(extra.span(), "a signature needs key and certificate in [stir]");
    }
    None
}

fn key(
    cx: &mut Context<'_>,
    path: &Spanned<PathBuf>,
    url: &str,
    url_span: Range<usize>,
) -> KeyConfig {
    if let Err(problem) = sbc_http::check(url) {
        cx.problem(url_span, problem);
    }
    let config = KeyConfig { path: cx.path(path.get_ref()), url: url.to_owned() };
    if let Err(error) = Key::read(&config, Default::default()) {
        cx.problem(path.span(), format!("{error:#}"));
    }
    config
}

fn customer_keys(
    cx: &mut Context<'_>,
    file: &raw::File,
    signers: &[Spanned<CustomerSigner>],
) -> Vec<CustomerKeyConfig> {
    let mut taken = HashSet::new();
    let mut keys = Vec::new();
    for signer in signers {
        let CustomerSigner { source, tenant, key: path, certificate } = signer.get_ref();
        if source.is_empty() && tenant.is_empty() {
            cx.problem(path.span(), "a signer needs source or tenant");
        }
        check_sources(cx, file, source);
        let sources: Vec<Box<str>> =
            source.iter().map(|name| name.get_ref().as_str().into()).collect();
        let tenants: Vec<Box<str>> =
            tenant.iter().map(|name| name.get_ref().to_ascii_lowercase().into()).collect();
        for (kind, names, locations) in [("source", &sources, source), ("tenant", &tenants, tenant)]
        {
            for (name, location) in names.iter().zip(locations) {
                if !taken.insert((kind, name.clone())) {
                    cx.problem(location.span(), format!("{kind} \"{name}\" has a signer already"));
                }
            }
        }
        let key = key(cx, path, certificate.get_ref(), certificate.span());
        keys.push(CustomerKeyConfig { sources, tenants, key });
    }
    keys
}

/// Reports the names that are neither a trunk nor a class.
pub(super) fn check_sources(cx: &mut Context<'_>, file: &raw::File, names: &[Spanned<String>]) {
    for name in names {
        let mut known = file.trunk.iter().chain(&file.class);
        if !known.any(|trunk| trunk.get_ref().name.get_ref() == name.get_ref()) {
            cx.dependent(name.span(), format!("there is no trunk \"{name}\""));
        }
    }
}

/// Checks the trunks that `signed-by` names.
fn check_services(cx: &mut Context<'_>, file: &raw::File) {
    let trunks = || file.trunk.iter().map(Spanned::get_ref);
    for name in trunks().filter_map(|trunk| trunk.signed_by.as_ref()) {
        match trunks().find(|service| service.name.get_ref() == name.get_ref()) {
            None => cx.dependent(name.span(), format!("there is no trunk \"{name}\"")),
            Some(service) if service.peers.is_empty() => {
                cx.dependent(name.span(), format!("the signing service \"{name}\" has no peers"));
            }
            Some(_) => {}
        }
    }
}

/// The verifier, if configured.
pub(super) fn verifier(cx: &mut Context<'_>, file: &raw::File) -> Option<VerifierConfig> {
    let stir = file.stir.as_ref()?.get_ref();
    let first = stir.verify.first()?;
    let Some(authorities) = &stir.authorities else {
        cx.problem(first.span(), "verify needs authorities");
        return None;
    };
    if stir.hosts.is_empty() {
        cx.problem(first.span(), "verify needs hosts, from which certificates may be fetched");
    }
    let authorities = lookup::authorities(cx, authorities)?;
    let files = stir.crl.iter().map(|path| cx.path(path.get_ref())).collect();
    let revocation = revocation::Policy { files, strict: stir.crl_strict };
    if stir.crl_strict && stir.crl.is_empty() {
        cx.problem(first.span(), "crl-strict needs crl");
    }
    if let Err(problem) = tls::lists(&revocation, Some(&authorities)) {
        let at = stir.crl.iter().find(|path| cx.path(path.get_ref()) == problem.path);
        cx.problem(at.map_or(first.span(), Spanned::span), problem.to_string());
    }
    Some(VerifierConfig {
        trunks: services::trunks(cx, file, &stir.verify),
        authorities,
        revocation,
        hosts: stir.hosts.clone(),
        ca: stir.ca.as_ref().and_then(|path| lookup::authorities(cx, path)),
        missing: stir.missing,
        invalid: stir.invalid,
    })
}
