//! `[registrar.push]`: phones that sleep until a push notification wakes them.

use std::path::PathBuf;
use std::time::Duration;

use sbc_contract::registrar::PushPolicy;
use sbc_policy::services::push::PushConfig;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::secret::{SecretText, UrlText};
use super::services;
use super::value::Span;

/// `[registrar.push]`
///
/// Wakes sleeping phones with push notifications (RFC 8599). The SBC calls your server, which
/// contacts the push service; see [phones.md#push-notifications](phones.md#push-notifications).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Push {
    /// Your server's `https://…` URL. It receives a POST for each phone to wake.
    url: Spanned<UrlText>,
    /// Supported `pn-provider` values: `["apns", "fcm"]`. Other providers are rejected with 555.
    providers: Vec<Spanned<String>>,
    /// Time that a call waits for the phone to wake before failing over. Default: `"10s"`.
    wait: Option<Spanned<Span>>,
    /// CA bundle (PEM) that verifies `url`. Default: the system's.
    ca: Option<Spanned<PathBuf>>,
    /// Signs each request ([applications.md](applications.md)).
    secret: Option<Spanned<SecretText>>,
    /// Sent as `Authorization: Bearer`.
    token: Option<Spanned<SecretText>>,
}

/// The registrar's part.
pub(super) fn policy(cx: &mut Context<'_>, raw: &Push) -> PushPolicy {
    for provider in &raw.providers {
        let name = provider.get_ref();
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if name.is_empty() || !name.chars().all(is_name) {
            cx.problem(provider.span(), format!("\"{name}\" is not a push service"));
        }
    }
    if raw.providers.is_empty() {
        cx.problem(raw.url.span(), "push needs providers");
    }
    PushPolicy {
        providers: raw.providers.iter().map(|p| p.get_ref().as_str().into()).collect(),
        wait: cx.span(raw.wait.as_ref(), Duration::from_secs(10)),
    }
}

/// The part of the service that sends the notifications.
pub(super) fn service(cx: &mut Context<'_>, raw: &Push) -> PushConfig {
    let Push { url, ca, secret, token, .. } = raw;
    let endpoint = services::endpoint(cx, url, ca.as_ref(), secret.as_ref(), token.as_ref());
    PushConfig { endpoint, deadline: Duration::from_secs(5) }
}
