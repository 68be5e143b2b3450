//! The choice of calls for a replay. It is the same on every node, so copies do not count twice.

use std::collections::HashSet;

use sbc_proto::admin::v1 as pb;

use crate::key::{Key, hash};
use crate::term::END;

/// The even sample has the calls from the beginning of each such period. Its length is a prime, so
/// that the calls at full minutes are not preferred.
pub(crate) const CYCLE_MS: u64 = 61_007;
const EVEN_MAX: u32 = 10_000;
/// The most calls that stand for trunks and routes.
const COVERING_MAX: usize = 30_000;
/// The even sample keeps at least this fraction of its size, however many trunks there are.
const EVEN_SHARE: usize = 5;

/// The size of the even sample that a request asks for.
pub(crate) fn size(request: &pb::SampleCallsRequest) -> usize {
    request.limit.min(EVEN_MAX) as usize
}

/// The even sample has the calls with the lowest ranks.
pub(crate) fn rank(key: Key) -> (u64, Key) {
    (key.started_ms % CYCLE_MS, key)
}

/// The path of a call through the configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CallPath {
    is_answered: bool,
    /// Hashes of the names of the inbound trunk, the route and the outbound trunk.
    stations: [u32; 3],
}

impl CallPath {
    /// All terms of paths lie between these two.
    pub(crate) const TERMS: (&str, &str) = ("w", "x");

    pub(crate) fn new(is_answered: bool, names: [&str; 3]) -> CallPath {
        let short = |name: &str| u32::try_from(hash(name.as_bytes()) >> 31).unwrap_or(0);
        CallPath { is_answered, stations: names.map(short) }
    }

    fn of(call: &pb::SampledCall) -> CallPath {
        CallPath::new(call.answered, [&call.trunk, &call.route, &call.target])
    }

    pub(crate) fn term(self) -> String {
        let [source, route, target] = self.stations;
        format!("w{}{source:08x}{route:08x}{target:08x}{END}", u8::from(self.is_answered))
    }

    pub(crate) fn parse(term: &str) -> Option<CallPath> {
        let station = |at: usize| u32::from_str_radix(term.get(at..at + 8)?, 16).ok();
        let stations = [station(2)?, station(10)?, station(18)?];
        Some(CallPath { is_answered: term.starts_with("w1"), stations })
    }
}

/// Enough of the calls to pass every trunk and route that any of them passes. Answered calls are
/// preferred, and then the first ones.
pub(crate) fn covering<T>(mut calls: Vec<(CallPath, T)>) -> Vec<T> {
    calls.sort_by_key(|(call_path, _)| !call_path.is_answered);
    let mut passed = HashSet::new();
    calls.retain(|(call_path, _)| {
        let before = passed.len();
        passed.extend(call_path.stations.into_iter().enumerate());
        passed.len() > before
    });
    calls.into_iter().map(|(_, call)| call).take(COVERING_MAX).collect()
}

/// One sample from those of several nodes. No call is in it twice.
pub(crate) fn join(size: usize, replies: Vec<pb::SampleCallsReply>) -> pb::SampleCallsReply {
    let mut even = Vec::new();
    let mut call_paths = Vec::new();
    for reply in replies {
        even.extend(reply.even);
        call_paths.extend(reply.covering.into_iter().map(|call| (CallPath::of(&call), call)));
    }
    let mut covering = covering(call_paths);
    even.sort_by_cached_key(|call| rank(Key::new(call.started_ms, &call.id)));
    even.dedup_by(|one, other| one.id == other.id);
    // The covering calls take their room from the even sample, unless they are in it.
    let mut only_covering: HashSet<String> = covering.iter().map(|call| call.id.clone()).collect();
    let mut kept = 0;
    for call in even.iter().take(size) {
        let has_room = kept + only_covering.len() < size || kept < size / EVEN_SHARE;
        if !only_covering.remove(&call.id) && !has_room {
            break;
        }
        kept += 1;
    }
    even.truncate(kept);
    covering.retain(|call| only_covering.contains(&call.id));
    pb::SampleCallsReply { even, covering, coverage: None }
}
