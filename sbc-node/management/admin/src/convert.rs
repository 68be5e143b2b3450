//! Converts values of the core and the edge into messages of the API.

use std::time::Instant;

use sbc_config::Problem;
use sbc_contract::media::{SideStats, StreamStats};
use sbc_contract::routing::{PeerHealth, Registration, Trunk};
use sbc_contract::{CallState, CallSummary, LegSummary};
use sbc_proto::admin::v1 as pb;
use sbc_record::peers::{PeerNames, is_internal};

use crate::peers;

/// One message of a live ladder.
pub(crate) fn trace(names: &PeerNames, trace: &sbc_contract::Trace) -> pb::TraceEvent {
    let mut event = sbc_runtime::history::events::trace(trace);
    peers::name_event(names, &mut event);
    event
}

/// One call as a row.
pub(crate) fn call(
    names: &PeerNames,
    shard: usize,
    call: &CallSummary,
    now_ms: u64,
) -> pb::CallSummary {
    let duration = call.answered_ms.map_or(0, |at| now_ms.saturating_sub(at));
    pb::CallSummary {
        id: call.id.to_string(),
        state: state(call.state).to_owned(),
        from: peers::text(&call.from),
        from_name: call.from_name.clone(),
        to: peers::text(&call.to),
        dialled: peers::text(&call.dialled),
        trunk_a: peers::trunk(&call.a.leg.trunk),
        trunk_b: call.b.as_ref().map(|b| peers::trunk(&b.leg.trunk)).unwrap_or_default(),
        started_ms: call.started_ms,
        answered_ms: call.answered_ms.unwrap_or(0),
        duration_ms: duration,
        shard: u32::try_from(shard).unwrap_or(u32::MAX),
        unheard_sides: Vec::new(),
        queue: peers::stay(names, call, now_ms),
        third_party: call.third_party.as_ref().map(crate::third_party::summary),
    }
}

/// The sides of an answered call of which none of its `streams` has relayed anything.
pub(crate) fn unheard_sides(call: &CallSummary, streams: &[StreamStats]) -> Vec<String> {
    let mut sides = Vec::new();
    let mut legs = call.b.iter().chain([&call.a]);
    let waits = legs.any(|leg| peers::trunk(&leg.leg.trunk).is_empty());
    if call.state != CallState::Up || call.is_held || waits || streams.is_empty() {
        return sides;
    }
    if streams.iter().all(|stream| stream.a.packets == 0) {
        sides.push("A".to_owned());
    }
    if streams.iter().all(|stream| stream.b.packets == 0) {
        sides.push("B".to_owned());
    }
    sides
}

fn state(state: CallState) -> &'static str {
    match state {
        CallState::Calling => "calling",
        CallState::Ringing => "ringing",
        CallState::Committing => "committing",
        CallState::Up => "up",
        CallState::Ending => "ending",
    }
}

/// One leg; `side` is `A` or `B`.
pub(crate) fn leg(names: &PeerNames, side: &str, summary: &LegSummary) -> pb::LegInfo {
    let leg = &summary.leg;
    pb::LegInfo {
        side: side.to_owned(),
        trunk: peers::trunk(&leg.trunk),
        call_id: leg.call_id.clone(),
        local_tag: leg.local_tag.clone(),
        remote_tag: leg.remote_tag.clone(),
        peer: leg.peer.map_or_else(String::new, |peer| names.address(&leg.trunk, peer)),
        codecs: summary.codecs.clone(),
    }
}

/// The streams of a session, numbered by their `m=` line.
pub(crate) fn streams(stats: &[StreamStats]) -> Vec<pb::StreamInfo> {
    let one = |(index, stats): (u32, &StreamStats)| pb::StreamInfo {
        index,
        a: Some(side(&stats.a)),
        b: Some(side(&stats.b)),
        path: if stats.kernel { "kernel" } else { "userspace" }.to_owned(),
    };
    (0..).zip(stats).map(one).collect()
}

fn side(stats: &SideStats) -> pb::StreamSide {
    let latched = stats.latched.filter(|address| !is_internal(address.ip()));
    pb::StreamSide {
        latched: latched.map(|a| a.to_string()).unwrap_or_default(),
        packets: stats.packets,
        bytes: stats.bytes,
        dropped: stats.dropped,
        lost: stats.lost,
        jitter_us: stats.jitter_us,
        ssrc: stats.ssrc,
        way: stats.backend.to_owned(),
        encryption: stats.encryption.map_or_else(String::new, |e| e.to_string()),
        mos: stats.quality.map_or(0.0, |quality| quality.mean.value()),
        converted: stats.converted.map_or_else(String::new, |conversion| conversion.to_string()),
    }
}

/// One trunk, without what the monitor adds; `interface` and `realm` are names.
pub(crate) fn trunk(trunk: &Trunk, interface: String, realm: String) -> pb::TrunkStatus {
    let status = trunk.status();
    let peers = status.peers.iter().enumerate().map(|(index, (peer, health))| pb::TrunkPeer {
        address: match peer.port {
            Some(port) => format!("{}:{port}", peer.host),
            None => peer.host.to_string(),
        },
        state: health_word(*health).to_owned(),
        problem: trunk
            .peer_health(index)
            .and_then(|health| health.problem())
            .map_or_else(String::new, |problem| problem.to_string()),
    });
    pb::TrunkStatus {
        name: status.name.to_string(),
        class: trunk.config.class.as_deref().unwrap_or_default().to_owned(),
        has_probes: Some(trunk.config.probe.is_some() && !trunk.config.users),
        realm,
        interface,
        enabled: status.enabled,
        calls: status.calls.into(),
        max_calls: status.max_calls.unwrap_or(0).into(),
        max_calls_per_second: 0.0,
        peers: peers.collect(),
        registrations: trunk.registrations().map(|(c, r)| registration(&c.aor, r)).collect(),
        ..pb::TrunkStatus::default()
    }
}

fn registration(aor: &str, registration: &Registration) -> pb::TrunkRegistration {
    let status = registration.status();
    let left = |at: Instant| at.saturating_duration_since(Instant::now()).as_secs();
    pb::TrunkRegistration {
        aor: aor.to_owned(),
        state: status.state.as_str().to_owned(),
        registrar: status.registrar.map_or_else(String::new, |addr| addr.to_string()),
        expires_s: status.expires.map_or(0, |at| u32::try_from(left(at)).unwrap_or(u32::MAX)),
        failure: status.failure.unwrap_or(0).into(),
        accepted: status.accepted,
        failed: status.failed,
        problem: status.problem.into(),
    }
}

fn health_word(health: PeerHealth) -> &'static str {
    match health {
        PeerHealth::Unknown => "unknown",
        PeerHealth::Up => "up",
        PeerHealth::Down => "down",
    }
}

/// Problems of a configuration.
pub(crate) fn problems(problems: &[Problem]) -> Vec<pb::ConfigProblem> {
    let one = |p: &Problem| pb::ConfigProblem {
        line: u32::try_from(p.line).unwrap_or(0),
        message: p.message.clone(),
    };
    problems.iter().map(one).collect()
}
