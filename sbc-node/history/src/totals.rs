//! The steps in which calls are counted, and the addition of counts.

use sbc_proto::admin::v1 as pb;

use crate::day::DAY_MS;

pub(crate) const MINUTE_MS: u64 = 60_000;
pub(crate) const HOUR_MS: u64 = 3_600_000;
pub(crate) const STEPS_MS: [u64; 3] = [MINUTE_MS, HOUR_MS, DAY_MS];

/// Calls from a trunk, and to it.
pub(crate) const INBOUND: &str = "in";
pub(crate) const OUTBOUND: &str = "out";

pub(crate) fn add(total: &mut pb::CallSums, more: &pb::CallSums) {
    macro_rules! each {
        ($($field:ident),*) => {
            // The pattern does not compile if a field is missing.
            let pb::CallSums { $($field),* } = *more;
            $(total.$field = total.$field.saturating_add($field);)*
        };
    }
    each! {
        attempts, answered, effective, status_3xx, status_4xx, status_5xx, status_6xx, delay_ms,
        delays, duration_ms, score_hundredths, scores, bad_scores, packets, lost, jitter_us,
        jitters, omitted
    }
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
