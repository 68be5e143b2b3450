//! The formats and the encryption in the earlier SDPs of a leg, in its record.

use sbc_contract::sdp::{Format, Scheme};
use sbc_contract::{KnownFormat, LastEncryption, SdpHistory};
use sbc_proto::record::v1 as wire;

use super::{RecordError, Stored, fields, variants};

fields! {
    SdpHistory <=> wire::SdpHistory { was_two_way, has_other_sent, is_held_untold }
    write(history) {
        formats: history.formats.to_wire(),
        swapped_lines: history.swapped_lines.into_iter().flatten().map(u32::from).collect(),
        ..history.encryption.to_wire()
    }
    read(stored) {
        // Numbers that are out of range are left out: the call can go on without them.
        formats: stored.formats.iter_mut().flat_map(|it| KnownFormat::take_from(it, "format")).collect(),
        swapped_lines: match stored.swapped_lines[..] {
            [one, other] => u8::try_from(one).ok().zip(u8::try_from(other).ok()).map(Into::into),
            _ => None,
        },
        encryption: LastEncryption::take_from(stored, "encryption")?,
    }
}

fields! {
    LastEncryption <=> wire::SdpHistory {
        audio as audio_scheme,
        video as video_scheme,
        text as text_scheme,
        has_chat_tls,
    }
    write(_) { ..Default::default() }
}

variants!(Scheme <=> wire::sdp_history::Scheme { Plain, Sdes, Dtls } else Plain);

fields! {
    KnownFormat <=> wire::KnownFormat { stream, is_peers }
    write(known) { ..known.format.to_wire() }
    read(stored) { format: Format::take_from(stored, "format")? }
}

fields! {
    Format <=> wire::KnownFormat { payload as payload_type, encoding, parameters }
    write(_) { ..Default::default() }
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
