//! Converts the sections for what a node reports: `[cdr]`, `[trace]`, `[hep]` and `[log]`.

use std::path::PathBuf;

use sbc_edge::telemetry::hep::{HepConfig, HepTransport};
use sbc_edge::telemetry::tap::TraceConfig;
use sbc_files::tls::SYSTEM_ROOTS;
use toml::Spanned;

use super::Context;
use super::cluster::host_port;
use crate::{CdrConfig, LogConfig, Share, raw, sinks};

pub(super) fn cdr(cx: &mut Context<'_>, cdr: &raw::Cdr) -> Option<CdrConfig> {
    let rotate_bytes = cx.bounded(cdr.rotate_bytes.as_ref(), 100 << 20, 4_096..=1 << 40);
    let keep = cx.bounded(cdr.keep.as_ref(), 30, 1..=100_000);
    let sinks = sinks::convert(cx, &cdr.sink, cdr.file.is_some());
    let file = cx.path(cdr.file.as_ref()?);
    let rotate_every = cdr.rotate_every.map(|every| every.0);
    Some(CdrConfig { file, rotate_bytes, rotate_every, keep, sinks })
}

/// The share of the calls to sample, from 0 to 1.
pub(crate) fn share(cx: &mut Context<'_>, value: Option<&Spanned<f64>>, default: f64) -> Share {
    let Some(value) = value else { return Share::of(default) };
    if !(0.0..=1.0).contains(value.get_ref()) {
        cx.problem(value.span(), "a share of the calls is from 0 to 1");
    }
    Share::of(*value.get_ref())
}

pub(super) fn trace(cx: &mut Context<'_>, raw: &raw::Trace) -> TraceConfig {
    cx.needs_full_build(raw.endpoint.span(), "client for OTLP");
    let endpoint = raw.endpoint.get_ref().expose();
    let (secure, rest) = match endpoint.strip_prefix("https://") {
        Some(rest) => (true, Some(rest)),
        None => (false, endpoint.strip_prefix("http://")),
    };
    if !rest.is_some_and(|rest| rest.contains(':')) {
        cx.problem(raw.endpoint.span(), "the endpoint is http://HOST:PORT or https://HOST:PORT");
    }
    let ca = match &raw.ca {
        Some(ca) if secure => cx.text(ca).map(|_| cx.path(ca.get_ref())),
        Some(ca) => {
            cx.problem(ca.span(), "trace.ca is of no use without https:// in the endpoint");
            None
        }
        None => secure.then(|| PathBuf::from(SYSTEM_ROOTS)),
    };
    TraceConfig { endpoint: endpoint.to_owned(), ca, share: share(cx, raw.sample.as_ref(), 0.01) }
}

pub(super) fn hep(cx: &mut Context<'_>, raw: &raw::Hep) -> HepConfig {
    // The ports that Homer listens on.
    let port = match raw.transport {
        HepTransport::Udp => 9060,
        HepTransport::Tcp => 9061,
    };
    HepConfig {
        collector: host_port(cx, &raw.collector, port),
        transport: raw.transport,
        share: share(cx, raw.sample.as_ref(), 1.0),
        capture_id: raw.capture_id,
        key_file: raw.key_file.as_ref().map(|file| cx.path(file)),
    }
}

pub(super) fn log(cx: &mut Context<'_>, log: &raw::Log) -> LogConfig {
    let mut level = log.level.as_ref().map_or("info", |l| l.get_ref().as_str());
    if let Some(text) = &log.level
        && let Err(error) = sbc_edge::telemetry::log::check(level)
    {
        cx.mistake(text.span(), error.to_string());
        level = "info";
    }
    LogConfig { level: level.to_owned(), format: log.format }
}
