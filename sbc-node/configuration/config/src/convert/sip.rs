//! Converts `[sip]`, `[calls]`, `[transport]` and `[dns]`.

use std::time::Duration;

use sbc_contract::CallPolicy;
use sbc_contract::transaction::TimerConfig;
use sbc_edge::resolve::dns as resolver;

use super::Context;
use crate::value::Span;
use crate::{ClusterConfig, TransportConfig, raw};

pub(super) fn transactions(
    cx: &mut Context<'_>,
    sip: &raw::Sip,
) -> sbc_contract::transaction::Config {
    let default = TimerConfig::default();
    let mut timers = TimerConfig::from_base(
        cx.span(sip.t1.as_ref(), default.t1),
        cx.span(sip.t2.as_ref(), default.t2),
        cx.span(sip.t4.as_ref(), default.t4),
    );
    if let Some(t1) = &sip.t1
        && timers.t2 < timers.t1
    {
        cx.problem(t1.span(), "t1 is longer than t2");
    }
    timers.b = cx.span(sip.timer_b.as_ref(), timers.b);
    timers.f = cx.span(sip.timer_f.as_ref(), timers.f);
    let base = sbc_contract::transaction::Config::default();
    let max = cx.bounded(sip.max_transactions.as_ref(), base.max_servers, 100..=10_000_000);
    sbc_contract::transaction::Config { timers, max_clients: max, max_servers: max, ..base }
}

pub(super) fn sip_limits(cx: &mut Context<'_>, sip: &raw::Sip) -> sbc_contract::sip::Limits {
    let default = sbc_contract::sip::Limits::default();
    sbc_contract::sip::Limits {
        head_bytes_max: cx.bounded(
            sip.max_head_bytes.as_ref(),
            default.head_bytes_max,
            1_024..=65_535,
        ),
        headers_max: cx.bounded(sip.max_headers.as_ref(), default.headers_max, 32..=4_096),
        body_bytes_max: cx.bounded(
            sip.max_body_bytes.as_ref(),
            default.body_bytes_max,
            1_024..=1_048_576,
        ),
    }
}

pub(super) fn calls(
    cx: &mut Context<'_>,
    file: &raw::File,
    cluster: Option<&ClusterConfig>,
) -> CallPolicy {
    let calls = &file.calls;
    let default = CallPolicy::default();
    CallPolicy {
        route_announcements: crate::audio::of_routes(cx, file),
        max_duration: calls.max_duration.map_or(default.max_duration, |d| d.0),
        media_timeout: calls.media_timeout.map_or(default.media_timeout, |d| d.0),
        anchor_media: calls.anchor_media.unwrap_or(default.anchor_media),
        ring_timeout: calls.ring_timeout.map_or(default.ring_timeout, |s| s.0),
        commit_wait: cluster.map(|c| c.timing.propose),
        early_records: cluster.is_some_and(|c| c.early_dialogs),
        reinvite_rate: cluster.map_or(default.reinvite_rate, |c| c.reinvite_rate),
        max_attempts: cx.bounded(calls.max_attempts.as_ref(), default.max_attempts, 1..=16),
        retry_after_s: calls
            .retry_after
            .map_or(default.retry_after_s, |s| u32::try_from(s.0.as_secs()).unwrap_or(u32::MAX)),
        ..default
    }
}

pub(super) fn transport(cx: &mut Context<'_>, t: &raw::Transport) -> TransportConfig {
    let seconds = |span: Option<Span>, default| span.map_or(Duration::from_secs(default), |s| s.0);
    TransportConfig {
        udp_buffer_bytes: cx.bounded(t.udp_buffer_bytes.as_ref(), 8 << 20, 65_536..=1_073_741_824),
        udp_queue: cx.bounded(t.udp_queue.as_ref(), 8_192, 64..=1_000_000),
        dscp: cx.bounded(t.dscp.as_ref(), 24, 0..=63),
        connect_timeout: seconds(t.connect_timeout, 4),
        idle_timeout: seconds(t.idle_timeout, 600),
        half_message_timeout: seconds(t.half_message_timeout, 5),
        handshake_timeout: cx.span(t.handshake_timeout.as_ref(), Duration::from_secs(5)),
        lifetime: t.lifetime.and_then(|s| s.0),
        websocket_ping: t.websocket_ping.map_or(Some(Duration::from_secs(30)), |s| s.0),
        tcp_keepalive: t.tcp_keepalive.map_or(Some(Duration::from_secs(60)), |s| s.0),
        stun_per_second: t.stun_per_second.unwrap_or(1_000),
        max_connections: cx.bounded(t.max_connections.as_ref(), 20_000, 1..=1_000_000),
        max_connections_per_source: cx.bounded(
            t.max_connections_per_source.as_ref(),
            100,
            1..=1_000_000,
        ),
        max_handshakes_per_source: cx.bounded(
            t.max_handshakes_per_source.as_ref(),
            32,
            1..=1_000_000,
        ),
        first_message_timeout: t
            .first_message_timeout
            .map_or(Some(Duration::from_secs(30)), |s| s.0),
        unfinished_bytes: cx.bounded(t.unfinished_bytes.as_ref(), 64 << 20, 65_536..=1 << 40),
        write_queue_bytes: cx.bounded(t.write_queue_bytes.as_ref(), 1 << 20, 65_536..=1 << 30),
    }
}

pub(super) fn dns(cx: &mut Context<'_>, dns: &raw::Dns) -> resolver::Settings {
    resolver::Settings {
        servers: dns.servers.clone(),
        timeout: dns.timeout.map_or(Duration::from_secs(2), |s| s.0),
        attempts: cx.bounded(dns.attempts.as_ref(), 2, 1..=10),
        ..resolver::Settings::default()
    }
}
