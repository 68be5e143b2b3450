//! `[stun]`: the STUN server on ports of its own.

use std::net::SocketAddr;

use serde::Deserialize;
use toml::Spanned;

use super::convert::Context;
use super::raw;
use sbc_edge::transport::stun_server::StunConfig;

/// `[stun]`
///
/// A STUN server on dedicated ports (RFC 8489, UDP binding requests only). Changes need a restart.
/// The SIP ports answer STUN even without this section.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Stun {
    /// One or more `"ADDR:PORT"`, usually port 3478. `0.0.0.0` and `[::]` are not allowed.
    listen: Vec<Spanned<SocketAddr>>,
    /// Responses per second to one address (IPv6: one /64), with bursts of twice as many. Default:
    /// `10`.
    per_source: Option<Spanned<u32>>,
    /// Total responses per second. Default: `10000`.
    per_second: Option<Spanned<u32>>,
    /// Maximum sources tracked for `per-source`, at least 1000. Only `per-second` limits the
    /// others. Default: `65536`.
    max_sources: Option<Spanned<usize>>,
}

impl Stun {
    pub(super) fn listen(&self) -> &[Spanned<SocketAddr>] {
        &self.listen
    }
}

/// The configuration of the STUN server, if the file has one.
pub(super) fn convert(cx: &mut Context<'_>, file: &raw::File) -> Option<StunConfig> {
    let raw = file.stun.as_ref()?;
    let mut listen: Vec<SocketAddr> = Vec::new();
    for entry in &raw.get_ref().listen {
        let address = *entry.get_ref();
        if address.ip().is_unspecified() {
            let message = format!(
                "{address} stands for all addresses: name one, because an answer must leave from it"
            );
            cx.problem(entry.span(), message);
        } else if address.port() == 0 {
            cx.problem(entry.span(), format!("{address} has no port"));
        } else if listen.contains(&address) {
            cx.problem(entry.span(), format!("{address} is there twice"));
        } else if is_signalling(file, address) {
            let message = format!(
                "{address} is an interface's: binding requests are answered there as it is"
            );
            cx.problem(entry.span(), message);
        }
        listen.push(address);
    }
    if listen.is_empty() {
        cx.problem(raw.span(), "[stun] listens nowhere");
    }
    let raw = raw.get_ref();
    Some(StunConfig {
        listen,
        per_source: cx.bounded(raw.per_source.as_ref(), 10, 1..=1_000_000),
        per_second: cx.bounded(raw.per_second.as_ref(), 10_000, 1..=10_000_000),
        sources_max: cx.bounded(raw.max_sources.as_ref(), 65_536, 1_000..=10_000_000),
    })
}

/// Whether an interface listens there by UDP.
fn is_signalling(file: &raw::File, address: SocketAddr) -> bool {
    let of = |interface: &Spanned<raw::Interface>| {
        interface.get_ref().listen.iter().any(|l| l.get_ref().is_udp_at(address))
    };
    file.interface.iter().any(of)
}
