//! The RTP source that the peer of a side hears, in the record of its call.

use sbc_contract::media::{Renumbering, SourceCheckpoint};
use sbc_proto::record::v1 as wire;

use super::RecordError;

pub(super) fn checkpoint_out(checkpoint: SourceCheckpoint) -> wire::SourceCheckpoint {
    wire::SourceCheckpoint {
        unix_ms: checkpoint.unix_ms,
        ssrc: checkpoint.ssrc,
        sequence: checkpoint.sequence.into(),
        timestamp: checkpoint.timestamp,
        clock_hz: checkpoint.clock_hz,
        packet_ticks: checkpoint.packet_ticks,
        renumbering: checkpoint.renumbering.map(|renumbering| wire::Renumbering {
            from_ssrc: renumbering.from_ssrc,
            sequence: renumbering.sequence.into(),
            timestamp: renumbering.timestamp,
        }),
    }
}

pub(super) fn checkpoint_in(
    checkpoint: wire::SourceCheckpoint,
) -> Result<SourceCheckpoint, RecordError> {
    let renumbering = match checkpoint.renumbering {
        Some(renumbering) => Some(Renumbering {
            from_ssrc: renumbering.from_ssrc,
            to_ssrc: checkpoint.ssrc,
            sequence: sequence_in(renumbering.sequence)?,
            timestamp: renumbering.timestamp,
        }),
        None => None,
    };
    Ok(SourceCheckpoint {
        unix_ms: checkpoint.unix_ms,
        ssrc: checkpoint.ssrc,
        sequence: sequence_in(checkpoint.sequence)?,
        timestamp: checkpoint.timestamp,
        clock_hz: checkpoint.clock_hz,
        packet_ticks: checkpoint.packet_ticks,
        renumbering,
    })
}

fn sequence_in(sequence: u32) -> Result<u16, RecordError> {
    u16::try_from(sequence).map_err(|_| RecordError::Bad("RTP sequence number"))
}

#[cfg(test)]
pub(super) fn any_checkpoint() -> impl proptest::strategy::Strategy<Value = SourceCheckpoint> {
    use proptest::prelude::*;

    let fields = any::<(u64, u16, [u32; 4], Option<(u32, u16, u32)>)>();
    fields.prop_map(|(unix_ms, sequence, [ssrc, timestamp, clock_hz, packet_ticks], offsets)| {
        let renumbering = offsets.map(|(from_ssrc, sequence, timestamp)| Renumbering {
            from_ssrc,
            to_ssrc: ssrc,
            sequence,
            timestamp,
        });
        SourceCheckpoint { unix_ms, ssrc, sequence, timestamp, clock_hz, packet_ticks, renumbering }
    })
}
