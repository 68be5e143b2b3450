//! Turns what the node observes into the entries that history stores and the API shows.

use sbc_contract::call_id::CallId;
use sbc_contract::media::Side;
use sbc_contract::registrar::{Change, Changed};
use sbc_contract::sip::{self, Limits, StartLine};
use sbc_contract::{Direction, RefusedRequest, Trace, TraceSide};
use sbc_edge::telemetry::mask::without_digits;
use sbc_proto::admin::v1 as pb;
use sbc_record::ShownCall;
use sbc_record::story::RegistrationEnd;

/// One message of a call's ladder.
pub fn trace(trace: &Trace) -> pb::TraceEvent {
    let data = trace.data.redacted();
    pb::TraceEvent {
        at_ms: trace.at_ms,
        call: trace.call.to_string(),
        side: trace.side.letter().to_owned(),
        inbound: trace.direction == Direction::Received,
        local: trace.local.map(|a| a.to_string()).unwrap_or_default(),
        remote: trace.remote.to_string(),
        transport: trace.transport.to_string(),
        summary: summary(&data),
        message: without_digits(&data),
        note: String::new(),
        rules: trace.rules.iter().map(ToString::to_string).collect(),
    }
}

/// `INVITE (SDP)`, `200 OK (INVITE, SDP)`.
fn summary(data: &bytes::Bytes) -> String {
    let Ok(message) = sip::parse(data.clone(), &Limits::default()) else {
        return "unreadable".to_owned();
    };
    let sdp = if message.body().starts_with(b"v=0") { "SDP" } else { "" };
    match message.start_line() {
        StartLine::Request { method, .. } => {
            let method = method.as_str();
            if sdp.is_empty() { method.to_owned() } else { format!("{method} ({sdp})") }
        }
        StartLine::Response { status, reason } => {
            let method = message.cseq().map(|c| c.method.to_string()).unwrap_or_default();
            let comma = if sdp.is_empty() { "" } else { ", " };
            format!("{status} {reason} ({method}{comma}{sdp})")
        }
    }
}

/// A line of a ladder that is not a message. It concerns one side, or the whole call.
pub fn note(at_ms: u64, call: CallId, side: Option<Side>, note: String) -> pb::TraceEvent {
    let side = side.map_or("", |side| TraceSide::from(side).letter()).to_owned();
    pb::TraceEvent { at_ms, call: call.to_string(), side, note, ..pb::TraceEvent::default() }
}

/// Notes about the media that each side of an answered call has sent.
pub(super) fn media_notes(at_ms: u64, call: CallId, record: &ShownCall) -> Vec<pb::TraceEvent> {
    let mut notes = Vec::new();
    for (index, stream) in record.media.iter().enumerate() {
        let codec = record.codec(index).unwrap_or("unknown codec");
        for (side, own) in [Side::A, Side::B].into_iter().zip(record.senders().iter().copied()) {
            let who = own.words();
            let sent = stream.sent_by(own);
            let mut text = match sent.packets {
                0 => format!("No media came from {who}"),
                packets => {
                    format!("Media from {who}: {codec}, {packets} packets, {} lost", sent.lost)
                }
            };
            if let Some(mos) = sent.mos {
                text.push_str(&format!(", MOS {mos:.1}"));
            }
            notes.push(note(at_ms, call, Some(side), text));
        }
    }
    notes
}

/// A change of a user's contacts.
pub(super) fn registration(at_ms: u64, node: &str, changed: &Changed) -> pb::RegistrationChange {
    let end = match changed.how {
        Change::Registered => None,
        Change::Removed => Some(RegistrationEnd::Removed),
        Change::Expired => Some(RegistrationEnd::Expired),
        Change::Gone => Some(RegistrationEnd::Gone),
    };
    pb::RegistrationChange {
        at_ms,
        node: node.to_owned(),
        aor: changed.aor.to_string(),
        change: end.map_or("registered", RegistrationEnd::as_str).to_owned(),
        reason: end.map_or("", RegistrationEnd::words).to_owned(),
        source: changed.by.as_ref().map(|by| by.address.to_string()).unwrap_or_default(),
        user_agent: changed.by.as_ref().map(|by| by.user_agent.to_string()).unwrap_or_default(),
        ..pb::RegistrationChange::default()
    }
}

/// A REGISTER that was refused.
pub(super) fn refused_registration(
    at_ms: u64,
    node: &str,
    refused: &RefusedRequest,
) -> pb::RegistrationChange {
    pb::RegistrationChange {
        at_ms,
        node: node.to_owned(),
        aor: refused.from.to_string(),
        change: RegistrationEnd::Refused.as_str().to_owned(),
        reason: refused.why.to_string(),
        source: refused.source.to_string(),
        user_agent: refused.user_agent.to_string(),
        ..pb::RegistrationChange::default()
    }
}
