//! Makes one reply from the replies of several nodes to `local` requests, or from a single one.
//!
//! A row that two nodes hold appears once. Totals carry the name of the node that counted the
//! calls, so they are added over those names, and not over the nodes that reply.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};

use prost::Message;
use sbc_proto::admin::v1 as pb;

use crate::event::Event;
use crate::key::{Key, hash};
use crate::totals::{self, INBOUND, OUTBOUND};

/// The errors that are shown for a trunk.
pub(crate) const ERRORS_MAX: usize = 5;

pub(crate) fn coverage(all: impl IntoIterator<Item = pb::Coverage>) -> pb::Coverage {
    let mut merged = pb::Coverage::default();
    for coverage in all {
        merged.missing.extend(coverage.missing);
        merged.behind_ms = merged.behind_ms.max(coverage.behind_ms);
        merged.covered_from_ms = merged.covered_from_ms.max(coverage.covered_from_ms);
        merged.problems.extend(coverage.problems);
    }
    merged.problems.sort();
    merged.problems.dedup();
    merged
}

fn key(call: &pb::PastCall) -> Key {
    Key::new(call.started_ms, &call.id)
}

/// Each call once, the latest first.
fn latest_first(mut calls: Vec<pb::PastCall>) -> Vec<pb::PastCall> {
    calls.sort_by_cached_key(|call| Reverse(key(call)));
    let mut seen = HashSet::new();
    calls.retain(|call| seen.insert(call.id.clone()));
    calls
}

pub fn search(
    request: &pb::SearchCallsRequest,
    mut replies: Vec<pb::SearchCallsReply>,
) -> pb::SearchCallsReply {
    let mut coverage = coverage(replies.iter_mut().filter_map(|reply| reply.coverage.take()));
    let sampled = replies.iter().any(|reply| reply.sampled);
    let finding = replies.iter_mut().find_map(|reply| reply.finding.take());
    // Cut the page at the newest point where a node's reply ends: older rows would lack that node's
    // calls.
    let mut next = replies.iter().filter_map(|reply| Key::parse(&reply.next_page)).max();
    let mut calls = latest_first(replies.into_iter().flat_map(|reply| reply.calls).collect());
    calls.retain(|call| next.is_none_or(|next| key(call) >= next));
    let limit = crate::rows(request.limit);
    if calls.len() > limit {
        calls.truncate(limit);
        next = calls.last().map(key);
    }
    if calls.len() == limit {
        coverage.covered_from_ms = 0;
    }
    let next_page = next.map(|key| key.to_string()).unwrap_or_default();
    pb::SearchCallsReply { calls, next_page, coverage: Some(coverage), sampled, finding }
}

pub fn sample(
    request: &pb::SampleCallsRequest,
    mut replies: Vec<pb::SampleCallsReply>,
) -> pb::SampleCallsReply {
    let coverage = Some(coverage(replies.iter_mut().filter_map(|reply| reply.coverage.take())));
    pb::SampleCallsReply { coverage, ..crate::sample::join(crate::sample::size(request), replies) }
}

pub fn call(_: &pb::PastCallRequest, mut replies: Vec<pb::PastCallReply>) -> pb::PastCallReply {
    let coverage = coverage(replies.iter_mut().filter_map(|reply| reply.coverage.take()));
    let mut merged = pb::PastCallReply { coverage: Some(coverage), ..Default::default() };
    // A Call-ID may have led the nodes to different calls.
    if let Some(latest) = replies.iter().max_by_key(|reply| reply.summary.as_ref().map(key)) {
        merged.record.clone_from(&latest.record);
        merged.summary.clone_from(&latest.summary);
    }
    let id = merged.summary.as_ref().map(|call| call.id.clone());
    let mut seen = HashSet::new();
    for reply in replies {
        if reply.summary.is_some_and(|call| Some(call.id) != id) {
            continue;
        }
        // Equal events in one reply are retransmissions; in two replies they are copies.
        let mut repetitions: BTreeMap<u64, u32> = BTreeMap::new();
        for event in reply.ladder {
            let hash = hash(&event.encode_to_vec());
            let repetition = repetitions.entry(hash).or_default();
            *repetition += 1;
            if seen.insert((hash, *repetition)) {
                merged.ladder.push(event);
            }
        }
        merged.linked.extend(reply.linked);
    }
    merged.ladder.sort_by_key(|event| event.at_ms);
    merged.linked = latest_first(merged.linked);
    merged.linked.reverse();
    merged
}

/// Time, trunk and direction.
type TotalsKey = (u64, String, String);

/// The newest totals of each node, within the period that all replies cover.
fn newest(
    parts: impl Iterator<Item = pb::SumsPart>,
    coverage: &pb::Coverage,
) -> impl Iterator<Item = (TotalsKey, pb::CallSums)> {
    let mut newest: BTreeMap<(TotalsKey, String), pb::CallSums> = BTreeMap::new();
    for part in parts.filter(|part| part.at_ms >= coverage.covered_from_ms) {
        let sums = part.sums.unwrap_or_default();
        let known =
            newest.entry(((part.at_ms, part.trunk, part.direction), part.node)).or_default();
        if totals::is_newer(&sums, known) {
            *known = sums;
        }
    }
    newest.into_iter().map(|((position, _), sums)| (position, sums))
}

pub fn curves(_: &pb::CurvesRequest, mut replies: Vec<pb::CurvesReply>) -> pb::CurvesReply {
    let coverage = coverage(replies.iter_mut().filter_map(|reply| reply.coverage.take()));
    let parts = replies.into_iter().flat_map(|reply| reply.parts);
    let mut totals: BTreeMap<(u64, String), pb::CallSums> = BTreeMap::new();
    for ((at_ms, trunk, _), sums) in newest(parts, &coverage) {
        let total = totals.entry((at_ms, trunk)).or_default();
        totals::add(total, &sums);
        if let Some(load) = &sums.load {
            totals::add_load(total, load, u64::saturating_add);
        }
    }
    let points = totals.into_iter();
    let points =
        points.map(|((at_ms, trunk), sums)| pb::CurvePoint { at_ms, trunk, sums: Some(sums) });
    pb::CurvesReply { points: points.collect(), coverage: Some(coverage), parts: Vec::new() }
}

pub fn trunks(
    _: &pb::TrunkSumsRequest,
    mut replies: Vec<pb::TrunkSumsReply>,
) -> pb::TrunkSumsReply {
    let coverage = coverage(replies.iter_mut().filter_map(|reply| reply.coverage.take()));
    let mut total = pb::CallSums::default();
    let mut trunks: BTreeMap<String, pb::TrunkSums> = BTreeMap::new();
    let parts = replies.iter_mut().flat_map(|reply| std::mem::take(&mut reply.parts));
    for ((_, trunk, direction), sums) in newest(parts, &coverage) {
        let sum = match direction.as_str() {
            INBOUND => trunks.entry(trunk).or_default().inbound.get_or_insert_default(),
            OUTBOUND => trunks.entry(trunk).or_default().outbound.get_or_insert_default(),
            _ => &mut total,
        };
        totals::add(sum, &sums);
    }
    for reported in replies.into_iter().flat_map(|reply| reply.trunks) {
        if let Some(trunk) = trunks.get_mut(&reported.trunk) {
            trunk.errors.extend(reported.errors);
        }
    }
    for (name, trunk) in &mut trunks {
        trunk.trunk.clone_from(name);
        trunk.inbound.get_or_insert_default();
        trunk.outbound.get_or_insert_default();
        trunk.errors.sort_by_key(|error| Reverse(Key::new(error.at_ms, &error.call)));
        trunk.errors.dedup_by(|a, b| a.call == b.call);
        trunk.errors.truncate(ERRORS_MAX);
    }
    let trunks = trunks.into_values().collect();
    pb::TrunkSumsReply { trunks, total: Some(total), coverage: Some(coverage), parts: Vec::new() }
}

/// Each event once, the latest first. Of two states of an event, the ended or else the last wins.
fn distinct<E: Event>(events: impl Iterator<Item = E>) -> Vec<E> {
    let mut events: Vec<E> = events.collect();
    let mut ended = HashSet::new();
    ended.extend(events.iter().filter(|e| e.ended_ms() > 0).map(|e| (e.at_ms(), e.key())));
    events.retain(|event| event.ended_ms() > 0 || !ended.contains(&(event.at_ms(), event.key())));
    let mut seen = HashSet::new();
    events.reverse();
    events.retain(|event| seen.insert((event.at_ms(), event.key())));
    events.reverse();
    events.sort_by_key(|event| Reverse(event.at_ms()));
    events
}

pub fn alarms(request: &pb::AlarmsRequest, mut replies: Vec<pb::AlarmsReply>) -> pb::AlarmsReply {
    let coverage = coverage(replies.iter_mut().filter_map(|reply| reply.coverage.take()));
    let mut alarms = distinct(replies.into_iter().flat_map(|reply| reply.alarms));
    alarms.retain(|alarm| alarm.ended_ms == 0 || !request.current);
    alarms.sort_by_key(|alarm| alarm.ended_ms > 0);
    alarms.truncate(crate::rows(request.limit));
    pb::AlarmsReply { alarms, coverage: Some(coverage) }
}

pub fn registrations(
    request: &pb::PastEventsRequest,
    mut replies: Vec<pb::RegistrationChangesReply>,
) -> pb::RegistrationChangesReply {
    let coverage = coverage(replies.iter_mut().filter_map(|reply| reply.coverage.take()));
    let mut changes = distinct(replies.into_iter().flat_map(|reply| reply.changes));
    changes.truncate(crate::rows(request.limit));
    pb::RegistrationChangesReply { changes, coverage: Some(coverage) }
}

pub fn audit(request: &pb::PastEventsRequest, mut replies: Vec<pb::AuditReply>) -> pb::AuditReply {
    let coverage = coverage(replies.iter_mut().filter_map(|reply| reply.coverage.take()));
    let mut entries: Vec<_> = replies.into_iter().flat_map(|reply| reply.entries).collect();
    // The last of equal entries wins, and a copy on a node of an earlier release has no outcome.
    entries.sort_by_key(|entry| !entry.outcome.is_empty());
    let mut entries = distinct(entries.into_iter());
    entries.truncate(crate::rows(request.limit));
    pb::AuditReply { entries, coverage: Some(coverage) }
}
