//! `[registrar.turn]`: the TURN servers that browsers get with their credentials.

use std::net::Ipv6Addr;

use sbc_base::secret::Secret;
use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;
use super::secret::SecretText;

/// Each URL delays the beginning of a call.
const URLS_MAX: usize = 8;

/// `[registrar.turn]`
///
/// [TURN](phones.md#turn) servers for browsers whose firewall blocks UDP. The API returns them with
/// a user's time-limited credentials, so this needs `ephemeral-secrets`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Turn {
    /// 1 to 8 URLs such as `"turns:turn.example.com:443?transport=tcp"` (RFC 7065).
    urls: Vec<Spanned<String>>,
    /// The TURN servers' shared secret (`static-auth-secret` in coturn).
    secret: Spanned<SecretText>,
}

/// `[registrar.turn]`; values only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TurnConfig {
    pub urls: Vec<String>,
    pub secret: Secret,
}

pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> Option<TurnConfig> {
    let registrar = file.registrar.as_ref()?.get_ref();
    let section = registrar.turn.as_ref()?;
    let Turn { urls, secret } = section.get_ref();
    if registrar.ephemeral_secrets.is_empty() {
        cx.problem(section.span(), "turn needs ephemeral-secrets in [registrar]");
    }
    if urls.is_empty() || urls.len() > URLS_MAX {
        cx.problem(section.span(), format!("turn has 1 to {URLS_MAX} urls"));
    }
    // One wrong URL makes a browser refuse every call.
    for url in urls.iter().filter(|url| !is_turn_url(url.get_ref())) {
        cx.problem(
            url.span(),
            "write turn:HOST or turns:HOST, then :PORT and ?transport=tcp if needed",
        );
    }
    let text = secret.get_ref().expose();
    if text.is_empty() {
        cx.problem(secret.span(), "the text is empty");
    } else if registrar.ephemeral_secrets.iter().any(|own| own.get_ref().expose() == text) {
        cx.warning(
            secret.span(),
            "with one of the ephemeral-secrets, a TURN server can call as any user",
        );
    }
    let urls = urls.iter().map(|url| url.get_ref().clone()).collect();
    Some(TurnConfig { urls, secret: secret.get_ref().secret() })
}

/// RFC 7065 §3.1.
fn is_turn_url(url: &str) -> bool {
    let Some(("turn" | "turns", rest)) = url.split_once(':') else { return false };
    let (server, transport) = rest.split_once("?transport=").unwrap_or((rest, "udp"));
    let (host, port) = match server.rsplit_once(':') {
        Some((host, port)) if !server.ends_with(']') => (host, port),
        Some(_) | None => (server, "3478"),
    };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => {
            !host.is_empty()
                && host.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._".contains(&b))
        }
    };
    is_host && port.parse::<u16>().is_ok_and(|port| port != 0) && matches!(transport, "udp" | "tcp")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rfc7065_3_1_a_url_has_a_host_and_may_have_a_port_and_a_transport() {
        for url in
            ["turn:a.example", "turns:192.0.2.1:443?transport=tcp", "turn:[::1]", "turn:[::1]:80"]
        {
            assert!(is_turn_url(url), "{url}");
        }
        for url in [
            "a.example:3478",
            "turn://a.example",
            "stun:a.example",
            "turn:",
            "turn:::1",
            "turn:user:password@a.example",
            "turn:a.example:0",
            "turns:a.example?transport=tls",
        ] {
            assert!(!is_turn_url(url), "{url}");
        }
    }
}
