//! The steps in which calls are counted, and the addition of counts.

use sbc_proto::admin::v1 as pb;

use crate::day::DAY_MS;

pub(crate) const MINUTE_MS: u64 = 60_000;
pub(crate) const HOUR_MS: u64 = 3_600_000;
pub(crate) const STEPS_MS: [u64; 3] = [MINUTE_MS, HOUR_MS, DAY_MS];

/// Calls from a trunk, and to it.
pub(crate) const INBOUND: &str = "in";
pub(crate) const OUTBOUND: &str = "out";

/// Adds the counts of ended calls. The load has [`add_load`].
pub(crate) fn add(total: &mut pb::CallSums, more: &pb::CallSums) {
    macro_rules! each {
        ($($field:ident),*) => {
            // The pattern does not compile if a field is missing.
            let pb::CallSums { $($field,)* load: _ } = *more;
            $(total.$field = total.$field.saturating_add($field);)*
        };
    }
    each! {
        attempts, answered, effective, status_3xx, status_4xx, status_5xx, status_6xx, delay_ms,
        delays, duration_ms, score_hundredths, scores, bad_scores, packets, lost, jitter_us,
        jitters, omitted, limited, bad_audio, missing_audio, dropped
    }
}

/// Adds the load of another time or node. `peak` makes one peak of two.
pub(crate) fn add_load(total: &mut pb::CallSums, more: &pb::LoadSums, peak: fn(u64, u64) -> u64) {
    let load = total.load.get_or_insert_default();
    *load = pb::LoadSums {
        samples: load.samples.saturating_add(more.samples),
        call_ms: load.call_ms.saturating_add(more.call_ms),
        peak_calls: peak(load.peak_calls, more.peak_calls),
        peak_calls_per_second: peak(load.peak_calls_per_second, more.peak_calls_per_second),
        until_ms: load.until_ms.max(more.until_ms),
    };
}

/// Whether `one` is a later state of the same totals than `other`.
pub(crate) fn is_newer(one: &pb::CallSums, other: &pb::CallSums) -> bool {
    // Redirected calls are not attempts, and a call that continues another adds only its talk.
    let age = |sums: &pb::CallSums| {
        (sums.attempts, sums.status_3xx, sums.load.map(|load| load.samples), sums.duration_ms)
    };
    age(one) > age(other)
}

/// The columns that [`part`] reads.
pub(crate) const COLUMNS: &str = "step, at, trunk, direction, node, sums";

pub(crate) fn part(row: &rusqlite::Row<'_>) -> Result<pb::SumsPart, crate::Error> {
    let sums: Vec<u8> = row.get(5)?;
    Ok(pb::SumsPart {
        step_ms: row.get(0)?,
        at_ms: row.get(1)?,
        trunk: row.get(2)?,
        direction: row.get(3)?,
        node: row.get(4)?,
        sums: Some(prost::Message::decode(sums.as_slice())?),
    })
}
