//! `[stir]`: signed callers.

use std::path::PathBuf;

use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::UrlText;
use super::{lookup, raw, services};
use sbc_edge::transport::{revocation, tls};
use sbc_policy::stir::{Key, KeyConfig, Policy, VerifierConfig};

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

/// The signer, if configured.
pub(super) fn key(cx: &mut Context<'_>, file: &raw::File) -> Option<KeyConfig> {
    let stir = file.stir.as_ref().map(Spanned::get_ref);
    let found = stir.and_then(|stir| stir.key.as_ref().zip(stir.certificate.as_ref()));
    let signed = file.trunk.iter().find(|trunk| trunk.get_ref().signed);
    let Some((path, url)) = found else {
        if let Some(trunk) = signed {
            cx.problem(trunk.get_ref().name.span(), "signed needs key and certificate in [stir]");
        }
        let extras = file.route.iter().flat_map(|route| &route.get_ref().redirect_with);
        for extra in extras
            .filter(|extra| *extra.get_ref() != sbc_core::routing::RedirectExtra::RoutingNumber)
        {
            cx.problem(extra.span(), "a signature needs key and certificate in [stir]");
        }
        return None;
    };
    if let Err(problem) = sbc_http::check(url.get_ref().expose()) {
        cx.problem(url.span(), problem);
    }
    let config =
        KeyConfig { path: cx.path(path.get_ref()), url: url.get_ref().expose().to_owned() };
    if let Err(error) = Key::read(&config, Default::default()) {
        cx.problem(path.span(), format!("{error:#}"));
    }
    Some(config)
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
