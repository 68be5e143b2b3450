//! Picks the calls for a replay, and reads no others.

use std::ops::{ControlFlow, Range};
use std::time::Instant;

use rusqlite::{Connection, OptionalExtension};
use sbc_proto::admin::v1 as pb;
use sbc_record::CallRecord;

use super::{Reader, period};
use crate::day::Day;
use crate::key::Key;
use crate::pack::Unpacker;
use crate::sample::{self, CYCLE_MS, CallPath};
use crate::{Error, merge};

/// The most paths through the configuration that are read from one day.
const PATHS_MAX: usize = 200_000;
/// The first part of each cycle that is read. The part doubles until it has enough calls.
const FIRST_WINDOW_MS: u64 = 4;
/// A call with longer URIs is left out, so that a reply has a bound.
const URI_BYTES_MAX: usize = 1_200;

impl Reader {
    /// # Errors
    /// The directory cannot be read.
    pub fn sample(
        &self,
        request: &pb::SampleCallsRequest,
        deadline: Instant,
    ) -> Result<pb::SampleCallsReply, Error> {
        let period = period(request.from_ms, request.to_ms);
        let size = sample::size(request);
        let mut even = Vec::new();
        let mut call_paths = Vec::new();
        let picked = self.each_day(&period, deadline, |day, file| {
            let period = period.start.max(day.start_ms())..period.end.min(day.end_ms());
            call_paths.extend(last_of_each_path(file, day, &period)?);
            even.extend(lowest_ranks(file, day, &period, size)?);
            Ok(ControlFlow::Continue(()))
        })?;
        let covering = sample::covering(call_paths);
        even.sort_unstable_by_key(|key| sample::rank(*key));
        even.truncate(size);
        let mut reply = pb::SampleCallsReply::default();
        let mut unpacker = Unpacker::new()?;
        let mut coverages = vec![picked];
        for (keys, calls) in [(covering, &mut reply.covering), (even, &mut reply.even)] {
            coverages.push(self.each_day(&period, deadline, |day, file| {
                for key in keys.iter().filter(|key| Day::of(key.started_ms) == day) {
                    if Instant::now() >= deadline {
                        return Err(Error::Deadline);
                    }
                    calls.extend(read(file, &mut unpacker, key.row(day))?);
                }
                Ok(ControlFlow::Continue(()))
            })?);
        }
        Ok(pb::SampleCallsReply { coverage: Some(merge::coverage(coverages)), ..reply })
    }
}

/// It jumps from path to path in the index. Days that an earlier release wrote have none.
fn last_of_each_path(
    file: &Connection,
    day: Day,
    period: &Range<u64>,
) -> Result<Vec<(CallPath, Key)>, Error> {
    let mut previous = file.prepare(
        "SELECT term, call FROM term WHERE term >= ? AND term < ?
         ORDER BY term DESC, shape DESC, call DESC LIMIT 1",
    )?;
    let (first, end) = CallPath::TERMS;
    let mut before = end.to_owned();
    let mut call_paths = Vec::new();
    for _ in 0..PATHS_MAX {
        let found = previous.query_row((first, &before), |row| row.try_into()).optional()?;
        let Some((term, id)): Option<(String, u64)> = found else { break };
        let key = Key::of_row(day, id);
        if period.contains(&key.started_ms) {
            call_paths.extend(CallPath::parse(&term).map(|call_path| (call_path, key)));
        }
        before = term;
    }
    Ok(call_paths)
}

/// At least the `size` calls with the lowest ranks, if the period has as many.
fn lowest_ranks(
    file: &Connection,
    day: Day,
    period: &Range<u64>,
    size: usize,
) -> Result<Vec<Key>, Error> {
    let mut between = file.prepare("SELECT id FROM call WHERE id >= ? AND id < ? LIMIT ?")?;
    let row = |at_ms: u64| Key::first_at(at_ms.clamp(period.start, period.end)).row(day);
    let mut keys = Vec::new();
    let mut window = 0..FIRST_WINDOW_MS;
    while keys.len() < size && !window.is_empty() {
        for cycle in period.start / CYCLE_MS..=period.end / CYCLE_MS {
            let start_ms = cycle * CYCLE_MS;
            let bounds = (row(start_ms + window.start), row(start_ms + window.end), size);
            for id in between.query_map(bounds, |row| row.get(0))? {
                keys.push(Key::of_row(day, id?));
            }
        }
        window = window.end..CYCLE_MS.min(window.end * 2);
    }
    Ok(keys)
}

/// `None` for a call that was erased meanwhile, or that did not begin with an INVITE to the SBC.
fn read(
    file: &Connection,
    unpacker: &mut Unpacker,
    id: u64,
) -> Result<Option<pb::SampledCall>, Error> {
    let mut find = file.prepare_cached("SELECT record FROM call WHERE id = ?")?;
    let packed: Option<Vec<u8>> = find.query_row([id], |row| row.get(0)).optional()?;
    let Some(packed) = packed else { return Ok(None) };
    let cdr = CallRecord::parse(unpacker.text(&packed)?);
    Ok(cdr.filter(|cdr| cdr.transfer_of.is_none()).and_then(sampled))
}

fn sampled(cdr: CallRecord) -> Option<pb::SampledCall> {
    let from_name = cdr.from_name.unwrap_or_default();
    if cdr.dialled.len() + cdr.from.len() + from_name.len() + cdr.to.len() > URI_BYTES_MAX {
        return None;
    }
    let started = cdr.started?;
    let media = cdr.media.into_iter().next();
    Some(pb::SampledCall {
        id: cdr.call,
        started_ms: started.0,
        ended_ms: cdr.ended.unwrap_or(started).0,
        // A change that refuses the calls of a redirect server loses calls too.
        answered: cdr.answered.is_some() || !cdr.contacts.is_empty(),
        trunk: cdr.a.trunk,
        source: cdr.source.or(cdr.a.peer)?.to_string(),
        transport: cdr.transport.unwrap_or_default(),
        dialled: cdr.dialled,
        from: cdr.from,
        from_name,
        to: cdr.to,
        user: cdr.user.unwrap_or_default(),
        called_user: cdr.called_user.unwrap_or_default(),
        codec: cdr.codecs.into_iter().next().unwrap_or_default(),
        encryption: media.and_then(|stream| stream.a.encryption).unwrap_or_default(),
        route: cdr.route.unwrap_or_default(),
        target: cdr.trunk.unwrap_or_default(),
    })
}
