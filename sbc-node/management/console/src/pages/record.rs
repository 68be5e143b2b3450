//! The parts of a CDR as tables. A record may come from an earlier or a later release, so any field
//! may be missing, and all of them are also listed as they are.

use sbc_base::printable;
use sbc_files::names;
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;
use sbc_record::peers::{self, WAITING_ROOM_TRUNK};
use sbc_record::{CallEndpoint, Media, ShownCall, Side, story};
use serde_json::Value;

use super::totals;
use crate::context::RequestContext;
use crate::show::address;
use crate::show::inline::{Inline, badge, code, join, link, state, text};
use crate::show::ladder::{Flow, Ladder};
use crate::show::table::{Facts, Table};
use crate::show::time::Time;
use crate::show::tone::Tone;
use crate::show::words::{self, measure};

/// A note without a side that is this close to a takeover is taken as the new node's note of that
/// takeover.
const TAKEOVER_NOTED_WITHIN_MS: u64 = 2_000;

/// A side as the title of a row.
pub(super) fn side_title(side: Side) -> &'static str {
    match side {
        Side::Caller => "Caller",
        Side::Callee => "Called side",
    }
}

fn shown(field: Option<impl ToString>) -> String {
    field.map(|value| value.to_string()).unwrap_or_default()
}

fn time(at: Option<Utc>) -> Inline {
    at.map(|at| Time::short(at.0).into()).unwrap_or_default()
}

pub(super) fn trunk_link(context: &RequestContext, name: &str) -> Inline {
    if context.ask.tenant().is_some() { text(name) } else { link(address::trunk(name), name) }
}

pub(super) fn queue_link(name: &str) -> Inline {
    link(address::with_query("/queues", &[("name", name)]), name)
}

fn endpoint(context: &RequestContext, endpoint: CallEndpoint<'_>) -> Inline {
    match endpoint {
        CallEndpoint::Internal(room) if !room.kind.is_gateway() => {
            text(format!("{} ", room.kind.as_str())) + queue_link(&room.name)
        }
        CallEndpoint::Internal(_) | CallEndpoint::Sip { .. } => {
            join([trunk_link(context, endpoint.name()), code(endpoint.address())], " at ")
        }
    }
}

/// Leads to all calls of this party.
pub(super) fn party_link(party: &str) -> Inline {
    link(address::search(&[("q", names::user_part(party))]), names::user(party))
}

/// The caller's number, and its display name if that says more.
pub(super) fn caller(from: &str, name: &str) -> Inline {
    if name == names::user(from) {
        return party_link(from);
    }
    join([party_link(from), text(printable::line(name))], " ")
}

pub(super) fn facts(context: &RequestContext, record: &ShownCall) -> Facts {
    let endpoint =
        |side| record.endpoint_of(side).map(|own| endpoint(context, own)).unwrap_or_default();
    let mut facts = Facts::default();
    if let Some(Utc(ms)) = record.started {
        let utc = Time::minute(ms).text();
        facts.add("Began", Inline::from(Time::full(ms)).detail(format!("{utc} UTC")));
    }
    let caller = caller(&record.from, record.from_name.as_deref().unwrap_or_default());
    facts.add("Caller", caller.detail(endpoint(Side::Caller)));
    if let Some(uri) = record.asserted_caller() {
        facts.add("Asserted caller", party_link(uri));
    }
    facts.add("Called", party_link(&record.dialled).detail(endpoint(Side::Callee)));
    facts.add("Route", shown(record.route.as_ref()));
    if record.status != 0 {
        facts.add("Response", format!("{} {}", record.status, record.reason));
    }
    if let Some(wait_ms) = record.wait_ms() {
        facts.add("Waited", words::span(wait_ms));
    } else if record.is_answered() {
        facts.add("Talk time", words::span(record.duration_ms));
    }
    facts.add("Node", record.node.as_str());
    facts.add("Id", code(&record.call));
    facts.add("Call-ID in", code(&record.a.call_id));
    facts.add("Call-ID out", code(shown(record.b.as_ref().map(|leg| &leg.call_id))));
    if let Some(identity) = &record.identity {
        for (label, signature) in
            [("origid in", &identity.received), ("origid out", &identity.sent)]
        {
            let Some(signature) = signature else { continue };
            let level =
                format!("attestation {}", signature.attestation.as_deref().unwrap_or("unknown"));
            facts.add(
                label,
                code(shown(signature.origid.as_ref())).detail(printable::line(&level).to_string()),
            );
        }
    }
    facts
}

/// The ladder of a call: the messages of both legs, the received media, and the takeovers.
pub(super) fn ladder(record: &ShownCall, events: &[pb::TraceEvent]) -> Ladder {
    let trunk_at = |address: &str| {
        let mut endpoints = record.ends().map(|(trunk, peer)| record.endpoint(trunk, peer));
        let name = endpoints.find(|endpoint| endpoint.address() == address)?.name();
        (!name.is_empty()).then(|| name.to_owned())
    };
    // At the end the node notes what each side has sent. The record says the same, and is drawn below.
    let ended_ms = record.ended.map_or(u64::MAX, |ended| ended.0);
    let mut events = events.to_vec();
    events.retain(|own| own.note.is_empty() || own.side.is_empty() || own.at_ms != ended_ms);
    // Two nodes may have noted the same takeover.
    events.dedup_by(|own, before| {
        !own.note.is_empty() && own.side.is_empty() && own.note == before.note
    });
    let mut ladder = Ladder::new(&events, trunk_at);
    for &Utc(at_ms) in &record.takeovers {
        let mut notes = events.iter().filter(|own| !own.note.is_empty() && own.side.is_empty());
        if !notes.any(|note| note.at_ms.abs_diff(at_ms) < TAKEOVER_NOTED_WITHIN_MS) {
            ladder.note(at_ms, "Another node took the call over".to_owned());
        }
    }
    let Some(Utc(answered_ms)) = record.answered else { return ladder };
    // Media is drawn after the ACKs, so that it does not interrupt the call set-up.
    let acks =
        events.iter().filter(|own| own.at_ms >= answered_ms && own.summary.starts_with("ACK"));
    let at_ms = acks.take(2).last().map_or(answered_ms, |ack| ack.at_ms);
    let callee = shown(record.endpoint_of(Side::Callee).map(CallEndpoint::address));
    for (index, stream) in record.media.iter().enumerate() {
        let codec = record.codec(index).unwrap_or("media");
        let unheard = story::unheard_sides(record, stream);
        for &side in record.senders() {
            let sent = stream.sent_by(side);
            let label = match (sent.packets, sent.lost) {
                (0, _) if sent.has_arrived() => format!("{codec}: received, but dropped"),
                (0, _) => format!("{codec}: nothing received"),
                (packets, 0) => format!("{codec}, {}", words::several(packets, "packet")),
                (packets, lost) => format!("{codec}, {} lost", loss(packets, lost)),
            };
            let tone = match sent.packets {
                0 if unheard.contains(&side) => Tone::Bad,
                0 => Tone::Plain,
                _ => sent.mos.map_or(Tone::Good, totals::mos_tone),
            };
            ladder.media(Flow { at_ms, from_caller: side == Side::Caller, label, tone }, &callee);
        }
    }
    ladder
}

pub(super) fn media(record: &ShownCall) -> Table {
    let titles = [
        "From",
        "MOS",
        "Format",
        "Packets",
        "Lost",
        "Jitter",
        "Round trip",
        "Address",
        "Encryption",
    ];
    let mut table = Table::new(&titles, "").numbers(3..7);
    if !record.is_answered() {
        return table;
    }
    for (index, stream) in record.media.iter().enumerate() {
        for &side in record.senders() {
            let sent = stream.sent_by(side);
            // The record has the address in the SDP for the first stream only.
            let signalled = match index {
                0 => record.leg(side).and_then(|leg| leg.media_address),
                _ => None,
            };
            table.row([
                text(side_title(side)),
                mos(sent),
                text(shown(record.codec(index))).detail(shown(sent.converted.as_ref())),
                text(words::count(sent.packets)),
                text(loss(sent.packets, sent.lost)),
                text(jitter(sent.jitter_us)),
                text(shown(sent.round_trip_ms.map(|ms| measure(Some(ms as f64), 0, "ms")))),
                match (sent.latched, signalled) {
                    (None, signalled) => code(shown(signalled)),
                    (Some(latched), None) => code(latched.to_string()),
                    (Some(latched), Some(signalled)) => {
                        code(latched.to_string()).detail(format!("announced {signalled}"))
                    }
                },
                text(shown(sent.encryption.as_ref())),
            ]);
        }
    }
    table
}

/// The mean MOS, and the worst interval if it was worse.
fn mos(sent: &Media) -> Inline {
    let mean = sent.mos;
    let badge = totals::mos_badge(mean);
    let worst = sent.mos_worst;
    if worst.is_none() || measure(worst, 1, "") == measure(mean, 1, "") {
        return badge;
    }
    badge.detail(join([text(measure(worst, 1, "")), time(sent.mos_worst_at)], " at "))
}

pub(super) fn loss(packets: u64, lost: u64) -> String {
    let share = words::quotient(lost, packets.saturating_add(lost));
    measure(share.map(|share| share * 100.0), 1, "%")
}

pub(super) fn jitter(us: u64) -> String {
    measure(words::quotient(us, 1_000), 1, "ms")
}

pub(super) fn recordings(record: &ShownCall) -> Table {
    let mut table = Table::new(&["From", "To", "Node", "File or recorder", "State"], "").wide(3);
    for part in &record.recordings {
        let outcome = match (&part.failure, part.gaps.len()) {
            (None, 0) => badge(Tone::Good, "no gaps"),
            (None, gaps) => badge(Tone::Warn, words::several(gaps as u64, "gap")),
            (Some(failure), _) => state("failed").detail(words::sentence(failure)),
        };
        let endpoint = match &part.recorder {
            None => code(shown(part.file.as_ref())).detail(code(shown(part.digest.as_ref()))),
            Some(recorder) => text(recorder).detail(code(shown(part.call_id.as_ref()))),
        };
        let node = text(shown(part.node.as_ref()));
        table.row([time(part.from), time(part.to), node, endpoint, outcome]);
    }
    table
}

/// Every field that has a value, under its path: `attempts.0.trunk`. Placeholders are left out.
pub(super) fn fields(json: &str) -> Facts {
    let mut facts = Facts::default();
    add_fields(&mut facts, "", &serde_json::from_str(json).unwrap_or_default());
    facts
}

/// `serde_json` limits the depth of what it reads, and with it this recursion.
fn add_fields(facts: &mut Facts, path: &str, value: &Value) {
    let below = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    match value {
        Value::Null => {}
        Value::String(own) if own == WAITING_ROOM_TRUNK => {}
        Value::String(own) => facts.add(path, code(&*peers::without_addresses(own))),
        Value::Bool(_) | Value::Number(_) => facts.add(path, code(value.to_string())),
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                add_fields(facts, &below(&index.to_string()), item);
            }
        }
        Value::Object(fields) => {
            for (key, field) in fields {
                add_fields(facts, &below(key), field);
            }
        }
    }
}
