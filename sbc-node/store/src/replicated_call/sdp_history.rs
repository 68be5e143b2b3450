//! The formats and the encryption in the earlier SDPs of a leg, in its record.

use sbc_contract::sdp::{Format, Scheme};
use sbc_contract::{KnownFormat, LastEncryption, SdpHistory};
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
    let SdpHistory { was_two_way, has_other_sent, is_held_untold, encryption, .. } = *history;
    wire::SdpHistory {
        formats,
        was_two_way,
        swapped_lines,
        has_other_sent,
        is_held_untold,
        audio_scheme: scheme_out(encryption.audio).into(),
        video_scheme: scheme_out(encryption.video).into(),
        text_scheme: scheme_out(encryption.text).into(),
        has_chat_tls: encryption.has_chat_tls,
    }
}

fn scheme_out(scheme: Scheme) -> wire::sdp_history::Scheme {
    match scheme {
        Scheme::Plain => wire::sdp_history::Scheme::Plain,
        Scheme::Sdes => wire::sdp_history::Scheme::Sdes,
        Scheme::Dtls => wire::sdp_history::Scheme::Dtls,
    }
}

fn scheme_in(scheme: wire::sdp_history::Scheme) -> Scheme {
    match scheme {
        wire::sdp_history::Scheme::Plain => Scheme::Plain,
        wire::sdp_history::Scheme::Sdes => Scheme::Sdes,
        wire::sdp_history::Scheme::Dtls => Scheme::Dtls,
    }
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
    let encryption = LastEncryption {
        audio: scheme_in(history.audio_scheme()),
        video: scheme_in(history.video_scheme()),
        text: scheme_in(history.text_scheme()),
        has_chat_tls: history.has_chat_tls,
    };
    let formats = history.formats.into_iter().filter_map(format).collect();
    let swapped_lines = match history.swapped_lines[..] {
        [one, other] => u8::try_from(one).ok().zip(u8::try_from(other).ok()).map(Into::into),
        _ => None,
    };
    let wire::SdpHistory { was_two_way, has_other_sent, is_held_untold, .. } = history;
    SdpHistory { formats, was_two_way, swapped_lines, has_other_sent, is_held_untold, encryption }
}

#[cfg(test)]
pub(super) fn any_history() -> impl proptest::strategy::Strategy<Value = SdpHistory> {
    use proptest::prelude::*;
    let format = (any::<(u8, bool, u8)>(), "[ -~]{0,20}", "[ -~]{0,20}");
    let format = format.prop_map(|((stream, is_peers, payload), encoding, parameters)| {
        let format = Format { payload, encoding: encoding.into(), parameters: parameters.into() };
        KnownFormat { stream, is_peers, format }
    });
    let scheme = || proptest::sample::select(vec![Scheme::Plain, Scheme::Sdes, Scheme::Dtls]);
    let encryption = (scheme(), scheme(), scheme(), any::<bool>());
    let encryption = encryption.prop_map(|(audio, video, text, has_chat_tls)| LastEncryption {
        audio,
        video,
        text,
        has_chat_tls,
    });
    let facts = any::<(bool, Option<[u8; 2]>, bool, bool)>();
    (proptest::collection::vec(format, 0..3), encryption, facts).prop_map(
        |(formats, encryption, facts)| {
            let (was_two_way, swapped_lines, has_other_sent, is_held_untold) = facts;
            SdpHistory {
                formats,
                was_two_way,
                swapped_lines,
                has_other_sent,
                is_held_untold,
                encryption,
            }
        },
    )
}
