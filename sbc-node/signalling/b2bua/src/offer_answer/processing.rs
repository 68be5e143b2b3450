//! Gives the relay the processing of a call's audio, after each event that may have changed it.
//!
//! `settings.rs` computes it from the SDP in force, the trunks and the call's services.

use media_types::{DtmfUse, OwnRtcp};

use super::encryption::LegSdp;
use super::fax;
use super::media::Media;
use super::settings::{AudioServices, SideRequests, has_known_audio, relay_settings};
use crate::call::{Facts, Leg, Phase, SettingsBasis};
use crate::env::Cx;
use crate::media::{Play, PlayMode, Processing, Side, Transcoding};

impl Media {
    /// The audio stream of a side that is in use and that the relay can read, with its index. Playback
    /// and DTMF use this one.
    pub(crate) fn audio(&self, side: Side) -> Option<(usize, &Processing)> {
        let readable = self.streams.iter().enumerate().filter_map(|(index, stream)| {
            let processing = stream.of(side).processing.as_deref()?;
            (!processing.formats.is_empty()).then_some((stream, (index, processing)))
        });
        readable.min_by_key(|(stream, _)| stream.inactive_peers()).map(|(_, audio)| audio)
    }

    /// Whether the relay could mix the audio between two legs. Unlike [`Media::audio`], this needs no services.
    pub(crate) fn has_known_audio(&self, legs: [&Leg; 2]) -> bool {
        has_known_audio(&legs.map(|leg| LegSdp::of(leg.sdp.in_force())), self.streams.len())
    }

    /// The transcoding of the codec in use from sides A and B of each stream.
    pub(crate) fn transcodings(&self) -> impl Iterator<Item = [Option<Transcoding>; 2]> {
        self.streams.iter().map(|stream| {
            Side::BOTH.map(|side| {
                let processing = stream.of(side).processing.as_ref()?;
                let in_use = processing.formats.first()?.codec;
                let mut all = processing.convert.iter().copied();
                all.find(|Transcoding { from, to }| from.codec == in_use && to.codec != in_use)
            })
        })
    }

    pub(crate) fn is_transcoded(&self) -> bool {
        self.transcodings().any(|sides| sides != [None, None])
    }

    /// Whether the relay may have written to an endpoint. It keeps that RTP source only while it
    /// has the endpoint's formats.
    pub(crate) fn may_renumber(&self) -> bool {
        self.streams.iter().any(|stream| {
            [&stream.a, &stream.b].iter().any(|side| side.continues_source || side.was_read)
        })
    }

    fn set_processing(&mut self, cx: &mut Cx<'_>, index: usize, side: Side, new: Processing) {
        let Some(state) = self.streams.get_mut(index).map(|stream| stream.side(side)) else {
            return;
        };
        let is_known = match &state.processing {
            Some(known) => **known == new,
            None => new == Processing::default() && !state.continues_source,
        };
        if is_known || state.local.is_none() {
            return;
        }
        match cx.anchor.process(self.id, index, side, &new) {
            Ok(()) => {
                // Reports alone leave the packets as they are.
                state.was_read |=
                    Processing { rtcp: OwnRtcp::Never, ..new.clone() } != Processing::default();
                state.processing = Some(Box::new(new));
            }
            Err(_) => cx.env.stats.media_errors += 1,
        }
    }

    /// Gives the relay the processing of each audio stream, if anything has changed.
    pub(crate) fn process(&mut self, cx: &mut Cx<'_>, a: &Leg, phase: &Phase, facts: &Facts) {
        if !self.open {
            return;
        }
        let b = phase.b_at(self.fork);
        let is_served = self.services.is_some() || self.may_be_recorded;
        let reads_audio = is_served || self.may_renumber() || b.is_some_and(|b| may_convert(a, b));
        if self.applied_basis.is_none() && !reads_audio {
            return;
        }
        let basis = SettingsBasis {
            revisions: [a.sdp.revision(), b.map_or(0, |b| b.sdp.revision())],
            is_volatile: is_served || phase.transfer().is_some(),
            is_answered: phase.up().is_some(),
            is_direct: self.direct.is_on,
        };
        // The settings follow from the SDPs, unless services, a recording or a transfer can change them at any
        // time.
        if self.applied_basis == Some(basis) && !basis.is_volatile {
            return;
        }
        // A transferee may have stayed on hold, so that only the target has had two-way audio.
        let was_two_way = b.into_iter().chain([a]).any(|leg| leg.sdp.history().was_two_way);
        let services = AudioServices {
            reads_audio,
            serves_dtmf: self.services.as_ref().is_some_and(|s| s.has_application)
                && phase.up().is_some(),
            is_answered: basis.is_answered,
            sides: [(Side::A, Some(a)), (Side::B, b)]
                .map(|(side, leg)| side_requests(self, phase, facts, (side, leg), was_two_way)),
            taps: self.taps.as_deref(),
        };
        let sdps = [a.sdp.in_force(), b.map(|b| b.sdp.in_force()).unwrap_or_default()];
        let all = relay_settings(&sdps.map(LegSdp::of), self.streams.len(), &services);
        self.applied_basis = Some(basis);
        for (index, settings) in all.into_iter().enumerate() {
            for (side, mut processing) in Side::BOTH.into_iter().zip(settings.processings) {
                // RFC 3960 §3.2: a caller that gets packets stops its own ringback tone.
                if !basis.is_answered {
                    processing.keepalive = None;
                }
                self.set_processing(cx, index, side, processing);
            }
        }
    }
}

/// The audio services that one side needs now: DTMF handling, a prompt, ringback and music on hold.
fn side_requests<'c>(
    media: &Media,
    phase: &Phase,
    facts: &Facts,
    (side, leg): (Side, Option<&'c Leg>),
    was_two_way: bool,
) -> SideRequests<'c> {
    let Some(leg) = leg else { return SideRequests::default() };
    let policy = &leg.trunk.config.audio;
    let services = media.services(side);
    let dtmf_use = match services {
        Some(services) if services.gather.is_some() => DtmfUse::Collect,
        Some(services) if services.listens => DtmfUse::Report,
        Some(_) | None => DtmfUse::Pass,
    };
    // The playback position is counted from the answer, so it is the same on every node.
    let looped = |sound: &Option<_>| {
        let began_ms = facts.answered_ms()?;
        Some(Play { sound: sound.clone()?, began_ms, repeat: true, mode: PlayMode::Fill })
    };
    let mut play = services.and_then(|services| services.play.clone());
    let transfer = phase.up().and_then(|up| up.transfer.as_ref());
    // The transferee hears ringback while the target of the transfer rings.
    if transfer.is_some_and(|t| t.by != side && (180..200).contains(&t.notified)) {
        play = play.or_else(|| looped(&policy.ringback));
    }
    // A call that was one-way from its beginning, as for paging, is not on hold.
    let may_be_held = phase.up().is_some() && was_two_way;
    let hold_music = if may_be_held { looped(&policy.hold_music) } else { None };
    if leg.sdp.history().is_held_untold {
        play = play.or_else(|| hold_music.clone());
    }
    let takes_rtcp = !media.direct.is_on && !leg.sdp.is_stand_in();
    let mixing = services.and_then(|services| services.mixing.clone());
    SideRequests { policy: Some(policy), dtmf_use, play, mixing, hold_music, takes_rtcp }
}

/// Whether the relay may have to read the audio between two legs. The SBC then terminates
/// SDES-SRTP.
pub(crate) fn reads_audio(one: &Leg, other: &Leg) -> bool {
    let reads = |leg: &Leg| leg.trunk.config.audio.reads_audio() || leg.sdp.is_fixed();
    reads(one) || reads(other)
}

/// Whether the relay may have to play the tone of `max-duration-warning` to two legs. It needs their SRTP keys for that.
pub(super) fn may_play_warning(one: &Leg, other: &Leg) -> bool {
    [one, other].iter().any(|leg| leg.trunk.config.max_duration_warning.is_some())
}

/// Whether the trunks of two legs may have the relay change the packets between them.
pub(super) fn may_convert(one: &Leg, other: &Leg) -> bool {
    reads_audio(one, other) || fax::lacks_t38(one) || fax::lacks_t38(other)
}
