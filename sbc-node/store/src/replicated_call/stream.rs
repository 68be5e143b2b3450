//! A media stream in a record: its addresses, its keys, and the RTP source that each peer hears.

use bytes::Bytes;
use media_crypto::{MasterKey, Suite};
use sbc_contract::media::{
    Latch, Local, Remote, Renumbering, SourceCheckpoint, SrtpKeys, StreamKind,
};
use sbc_contract::{ReplicatedStream, ReplicatedStreamSide};
use sbc_proto::record::v1 as wire;

use super::{RecordError, Stored, fields, variants};

fields! {
    ReplicatedStream <=> wire::Stream {
        kind: "stream kind",
        a: "stream side A",
        b: "stream side B",
        is_plain as plain,
    }
}

variants!(StreamKind <=> wire::StreamKind { Audio, Video, Image, Application });

fields! {
    ReplicatedStreamSide <=> wire::StreamSide {
        local,
        interface,
        ipv6,
        remote,
        latched: "latched address",
        source,
        agreed,
        tally,
    }
}

fields! { Local <=> wire::Local { rtp: "media port", rtcp: "RTCP port" } }

fields! {
    Remote <=> wire::Remote {
        rtp: "media endpoint",
        rtcp: "RTCP endpoint",
        rtcp_mux,
        sends,
        receives,
    }
    write(remote) {
        latch: match remote.latch {
            Latch::Off | Latch::Internal => wire::Latch::Off.into(),
            Latch::Auto => wire::Latch::Auto.into(),
            Latch::Force | Latch::ForceOwnHost => wire::Latch::Force.into(),
        },
        own_host: remote.latch == Latch::ForceOwnHost,
    }
    read(stored) {
        latch: match wire::Latch::try_from(stored.latch) {
            Ok(wire::Latch::Off) => Latch::Off,
            Ok(wire::Latch::Auto) => Latch::Auto,
            Ok(wire::Latch::Force) if stored.own_host => Latch::ForceOwnHost,
            Ok(wire::Latch::Force) => Latch::Force,
            Err(_) => return Err(RecordError::Bad("latch mode")),
        },
    }
}

fields! {
    SourceCheckpoint <=> wire::SourceCheckpoint {
        unix_ms,
        ssrc,
        sequence: "RTP sequence number",
        timestamp,
        clock_hz,
        packet_ticks,
    }
    write(checkpoint) { renumbering: checkpoint.renumbering.to_wire() }
    read(stored) {
        renumbering: Option::<Renumbering>::take_from(&mut stored.renumbering, "renumbering")?
            .map(|it| Renumbering { to_ssrc: stored.ssrc, ..it }),
    }
}

fields! {
    Renumbering <=> wire::Renumbering { from_ssrc, sequence: "RTP sequence number", timestamp }
    read(_) {
        // The checkpoint sets it to its own SSRC.
        to_ssrc: 0,
    }
}

impl Stored<wire::SrtpKeys> for SrtpKeys {
    fn to_wire(&self) -> wire::SrtpKeys {
        wire::SrtpKeys {
            profile: self.ours.suite().dtls_profile().into(),
            ours: Bytes::copy_from_slice(self.ours.expose()),
            theirs: Bytes::copy_from_slice(self.theirs.expose()),
        }
    }

    fn take_from(keys: &mut wire::SrtpKeys, _: &'static str) -> Result<Self, RecordError> {
        let suite = u16::try_from(keys.profile).ok().and_then(Suite::from_dtls_profile);
        let key = |bytes: &[u8]| {
            suite.and_then(|suite| MasterKey::new(suite, bytes)).ok_or(RecordError::Bad("SRTP key"))
        };
        Ok(SrtpKeys {
            ours: key(&keys.ours)?,
            theirs: key(&keys.theirs)?,
            mki_len: 0,
            has_plain_rtcp: false,
        })
    }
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
