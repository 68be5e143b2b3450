//! The formats in the earlier SDPs of a leg, in its record.

use sbc_core::contract::{KnownFormat, SdpHistory};
use sbc_core::sdp::Format;
use sbc_proto::record::v1 as wire;

pub(super) fn history_out(history: &SdpHistory) -> wire::SdpHistory {
    let format = |known: &KnownFormat| wire::KnownFormat {
        stream: known.stream.into(),
        is_peers: known.is_peers,
        payload_type: known.format.payload.into(),
        encoding: known.format.encoding.to_string(),
        parameters: known.format.parameters.to_string(),
    };
    let formats = history.formats.iter().map(format).collect();
    let swapped_lines = history.swapped_lines.into_iter().flatten().map(u32::from).collect();
    let SdpHistory { was_two_way, has_other_sent, is_held_untold, .. } = *history;
    wire::SdpHistory { formats, was_two_way, swapped_lines, has_other_sent, is_held_untold }
}

/// A format whose numbers are out of range is left out: the call can go on without it.
pub(super) fn history_in(history: wire::SdpHistory) -> SdpHistory {
    let format = |known: wire::KnownFormat| {
        let format = Format {
            payload: known.payload_type.try_into().ok()?,
            encoding: known.encoding.into(),
            parameters: known.parameters.into(),
        };
        Some(KnownFormat {
            stream: known.stream.try_into().ok()?,
            is_peers: known.is_peers,
            format,
        })
    };
    let formats = history.formats.into_iter().filter_map(format).collect();
    let swapped_lines = match history.swapped_lines[..] {
        [one, other] => u8::try_from(one).ok().zip(u8::try_from(other).ok()).map(Into::into),
        _ => None,
    };
    let wire::SdpHistory { was_two_way, has_other_sent, is_held_untold, .. } = history;
    SdpHistory { formats, was_two_way, swapped_lines, has_other_sent, is_held_untold }
}
