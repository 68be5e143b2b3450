//! The parts of a CDR as tables. A record may come from an earlier or a later release, so any field
//! may be missing, and all of them are also listed as they are.

use sbc_files::time::Utc;
use sbc_files::{names, printable};
use sbc_proto::admin::v1 as pb;
use serde_json::Value;

use super::totals;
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
const SIDES: [(&str, &str); 2] = [("a", "Caller"), ("b", "Called side")];

pub(super) fn string<'a>(value: &'a Value, key: &str) -> &'a str {
    value[key].as_str().unwrap_or_default()
}

fn number(value: &Value, key: &str) -> u64 {
    value[key].as_u64().unwrap_or(0)
}

fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value[key].as_array().map_or(&[], Vec::as_slice)
}

fn time_ms(value: &Value) -> Option<u64> {
    Some(Utc::parse(value.as_str()?)?.0)
}

fn time(value: &Value) -> Inline {
    time_ms(value).map(|ms| Time::short(ms).into()).unwrap_or_default()
}

pub(super) fn trunk_link(name: &str) -> Inline {
    link(address::trunk(name), name)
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

pub(super) fn facts(record: &Value) -> Facts {
    let leg = |side: &str| {
        let leg = &record[side];
        join([trunk_link(string(leg, "trunk")), code(string(leg, "peer"))], " at ")
    };
    let mut facts = Facts::default();
    if let Some(ms) = time_ms(&record["started"]) {
        let utc = Time::minute(ms).text();
        facts.add("Began", Inline::from(Time::full(ms)).detail(format!("{utc} UTC")));
    }
    let caller = caller(string(record, "from"), string(record, "from_name"));
    facts.add("Caller", caller.detail(leg("a")));
    facts.add("Called", party_link(string(record, "dialled")).detail(leg("b")));
    facts.add("Route", string(record, "route"));
    if let Some(status) = record["status"].as_u64() {
        facts.add("Response", format!("{status} {}", string(record, "reason")));
    }
    if record["answered"].is_string() {
        facts.add("Talked", words::span(number(record, "duration_ms")));
    }
    facts.add("Node", string(record, "node"));
    facts.add("Id", code(string(record, "call")));
    facts.add("Call-ID in", code(string(&record["a"], "call_id")));
    facts.add("Call-ID out", code(string(&record["b"], "call_id")));
    facts
}

/// The ladder of a call: the messages of both legs, the received media, and the takeovers.
pub(super) fn ladder(record: &Value, events: &[pb::TraceEvent]) -> Ladder {
    let trunk_at = |address: &str| {
        let mut legs = [&record["a"], &record["b"]].into_iter().chain(list(record, "attempts"));
        let trunk = string(legs.find(|leg| leg["peer"] == address)?, "trunk");
        (!trunk.is_empty()).then(|| trunk.to_owned())
    };
    // At the end the node notes what each side has sent. The record says the same, and is drawn below.
    let ended_ms = time_ms(&record["ended"]).unwrap_or(u64::MAX);
    let mut events = events.to_vec();
    events.retain(|own| own.note.is_empty() || own.side.is_empty() || own.at_ms < ended_ms);
    // Two nodes may have noted the same takeover.
    events.dedup_by(|own, before| {
        !own.note.is_empty() && own.side.is_empty() && own.note == before.note
    });
    let mut ladder = Ladder::new(&events, trunk_at);
    for at_ms in list(record, "takeovers").iter().filter_map(time_ms) {
        let mut notes = events.iter().filter(|own| !own.note.is_empty() && own.side.is_empty());
        if !notes.any(|note| note.at_ms.abs_diff(at_ms) < TAKEOVER_NOTED_WITHIN_MS) {
            ladder.note(at_ms, "Another node took the call over".to_owned());
        }
    }
    let Some(answered_ms) = time_ms(&record["answered"]) else { return ladder };
    // Media is drawn after the ACKs, so that it does not interrupt the call set-up.
    let acks =
        events.iter().filter(|own| own.at_ms >= answered_ms && own.summary.starts_with("ACK"));
    let at_ms = acks.take(2).last().map_or(answered_ms, |ack| ack.at_ms);
    for (index, stream) in list(record, "media").iter().enumerate() {
        let codec = list(record, "codecs").get(index).and_then(Value::as_str).unwrap_or("media");
        for (side, _) in SIDES {
            let (label, tone) = match number(&stream[side], "packets") {
                0 => (format!("{codec}: nothing came"), Tone::Bad),
                packets => (
                    match number(&stream[side], "lost") {
                        0 => format!("{codec}, {}", words::several(packets, "packet")),
                        lost => format!("{codec}, {} lost", loss(packets, lost)),
                    },
                    stream[side]["mos"].as_f64().map_or(Tone::Good, totals::mos_tone),
                ),
            };
            let flow = Flow { at_ms, from_caller: side == "a", label, tone };
            ladder.media(flow, string(&record["b"], "peer"));
        }
    }
    ladder
}

pub(super) fn media(record: &Value) -> Table {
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
    if !record["answered"].is_string() {
        return table;
    }
    for (index, stream) in list(record, "media").iter().enumerate() {
        let codec = list(record, "codecs").get(index).and_then(Value::as_str).unwrap_or_default();
        for (side, name) in SIDES {
            let own = &stream[side];
            let signalled = if index == 0 { string(&record[side], "media_address") } else { "" };
            let round_trip = own["round_trip_ms"].as_f64();
            table.row([
                text(name),
                mos(own),
                text(codec).detail(string(own, "converted")),
                text(words::count(number(own, "packets"))),
                text(loss(number(own, "packets"), number(own, "lost"))),
                text(jitter(number(own, "jitter_us"))),
                round_trip.map(|ms| text(measure(Some(ms), 0, "ms"))).unwrap_or_default(),
                match string(own, "latched") {
                    "" => code(signalled),
                    latched if signalled.is_empty() => code(latched),
                    latched => code(latched).detail(format!("announced {signalled}")),
                },
                text(string(own, "encryption")),
            ]);
        }
    }
    table
}

/// The mean MOS, and the worst interval if it was worse.
fn mos(side: &Value) -> Inline {
    let mean = side["mos"].as_f64();
    let shown = totals::mos_badge(mean);
    let worst = side["mos_worst"].as_f64();
    if worst.is_none() || measure(worst, 1, "") == measure(mean, 1, "") {
        return shown;
    }
    shown.detail(join([text(measure(worst, 1, "")), time(&side["mos_worst_at"])], " at "))
}

pub(super) fn loss(packets: u64, lost: u64) -> String {
    let share = words::quotient(lost, packets.saturating_add(lost));
    measure(share.map(|share| share * 100.0), 1, "%")
}

pub(super) fn jitter(us: u64) -> String {
    measure(words::quotient(us, 1_000), 1, "ms")
}

pub(super) fn recordings(record: &Value) -> Table {
    let mut table = Table::new(&["From", "To", "Node", "File or recorder", "State"], "").wide(3);
    for part in list(record, "recordings") {
        let outcome = match (string(part, "failure"), list(part, "gaps").len()) {
            ("", 0) => badge(Tone::Good, "no gaps"),
            ("", gaps) => badge(Tone::Warn, words::several(gaps as u64, "gap")),
            (failure, _) => state("failed").detail(words::sentence(failure)),
        };
        let place = match string(part, "recorder") {
            "" => code(string(part, "file")).detail(code(string(part, "digest"))),
            recorder => text(recorder).detail(code(string(part, "call_id"))),
        };
        let node = text(string(part, "node"));
        table.row([time(&part["from"]), time(&part["to"]), node, place, outcome]);
    }
    table
}

/// Every field that has a value, under its path: `attempts.0.trunk`.
pub(super) fn fields(record: &Value) -> Facts {
    let mut facts = Facts::default();
    add_fields(&mut facts, "", record);
    facts
}

/// `serde_json` limits the depth of what it reads, and with it this recursion.
fn add_fields(facts: &mut Facts, path: &str, value: &Value) {
    let below = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    match value {
        Value::Null => {}
        Value::String(own) => facts.add(path, code(own)),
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
