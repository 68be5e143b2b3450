//! Configures the relay's processing of the audio of a call.
//!
//! [`Processing`] follows from the SDP in force, the trunks and the call's services, so a node that
//! takes the call over computes the same. An operation that changes one of them sets
//! [`Media::stale`]; [`Call::process_media`] runs when the event is handled.

use bytes::Bytes;
use media_types::{DtmfForm, DtmfUse};

use crate::b2bua::call::{Call, Leg, Media, Phase, Services, SideServices, slot};
use crate::b2bua::encryption::{self, LegSdp};
use crate::b2bua::env::Cx;
use crate::b2bua::transcode::{may_transcode, translates_dtmf};
use crate::b2bua::{fax, formats};
use crate::contract::ReplicatedCall;
use crate::media::{Play, PlayMode, Processing, Side, StreamKind, StreamStats, Transcoding};
use crate::routing::FaxMode;
use crate::sdp::Direction;

impl Media {
    /// The services of a side, for modification. Marks the relay's processing as stale.
    pub(crate) fn services_mut(&mut self, side: Side) -> &mut SideServices {
        self.stale = true;
        self.services.get_or_insert_with(Box::<Services>::default).of_mut(side)
    }

    pub(crate) fn services(&self, side: Side) -> Option<&SideServices> {
        self.services.as_ref().map(|services| services.of(side))
    }

    /// The first audio stream of a side that the relay can read, with its index. Playback and DTMF
    /// use this one.
    pub(crate) fn audio(&self, side: Side) -> Option<(usize, &Processing)> {
        self.streams.iter().enumerate().find_map(|(index, stream)| {
            let processing = stream.of(side).processing.as_deref()?;
            (!processing.formats.is_empty()).then_some((index, processing))
        })
    }

    /// The transcoding of the audio from sides A and B of each stream.
    pub(crate) fn transcodings(&self) -> impl Iterator<Item = [Option<Transcoding>; 2]> {
        self.streams.iter().map(|stream| {
            Side::BOTH.map(|side| stream.of(side).processing.as_ref()?.convert.first().copied())
        })
    }

    pub(crate) fn is_transcoded(&self) -> bool {
        self.transcodings().any(|sides| sides != [None, None])
    }

    /// Our last SDP and the peer's on a leg. An open offer is not in force (RFC 3264 §8).
    fn in_force(&self, side: Side, leg: &Leg) -> (Option<Bytes>, Option<Bytes>) {
        let is_answered = self.offer.as_ref().is_none_or(|offer| offer.is_answered);
        let former = match (&self.before, side) {
            (Some(before), Side::A) if !is_answered => Some(&before.a),
            (Some(before), Side::B) if !is_answered => before.b.as_ref(),
            (_, _) => None,
        };
        match former {
            Some(former) => (former.local.clone(), former.remote.clone()),
            None => (leg.sdp.local.clone(), leg.sdp.remote.clone()),
        }
    }
}

impl Call {
    /// Gives the relay the processing of each audio stream, if anything has changed.
    pub(crate) fn process_media(&mut self, cx: &mut Cx<'_>) {
        if !std::mem::take(&mut self.media.stale) || !self.media.open {
            return;
        }
        let b = self.phase.b_at(self.media.fork);
        if self.is_plain_audio(b) {
            return;
        }
        self.media.was_two_way |= matches!(self.phase, Phase::Up(_)) && !self.media.is_held();
        let of_a = self.media.in_force(Side::A, &self.a);
        let of_b = b.map(|b| self.media.in_force(Side::B, b)).unwrap_or_default();
        let sdps = [LegSdp::of(&of_a.0, &of_a.1), LegSdp::of(&of_b.0, &of_b.1)];
        let transcodes = b.is_some_and(|b| may_transcode(&self.a, b));
        let mut all = Vec::new();
        let mut is_first = true;
        for (index, stream) in self.media.streams.iter().enumerate() {
            let mut sides = <[Processing; 2]>::default();
            if stream.kind == StreamKind::Audio {
                sides = of_sdp(&sdps, index, transcodes);
            }
            if is_first && !sides[0].formats.is_empty() && sides[1].t38.is_none() {
                is_first = false;
                self.add_digits(b, &mut sides);
                self.add_sounds(b, &sdps, index, &mut sides);
            }
            if let Some(taps) = self.media.taps.as_ref().filter(|taps| taps.stream == index) {
                for (processing, tap) in sides.iter_mut().zip(&taps.sides) {
                    processing.tap = tap.clone();
                }
            }
            all.push(sides);
        }
        for (index, sides) in all.into_iter().enumerate() {
            for (side, processing) in Side::BOTH.into_iter().zip(sides) {
                self.media.set_processing(cx, index, side, processing);
            }
        }
    }

    /// Whether the relay needs to know nothing about the audio. It knows static payload types itself.
    fn is_plain_audio(&self, b: Option<&Leg>) -> bool {
        let is_dynamic = |name: &str| name.eq_ignore_ascii_case("opus");
        let may_fax = |leg: &Leg| leg.trunk.config.audio.fax != FaxMode::Pass;
        self.media.services.is_none()
            && !self.media.may_be_recorded
            && !b.is_some_and(|b| reads_audio(&self.a, b) || may_fax(&self.a) || may_fax(b))
            && self.media.codecs.as_deref().is_some_and(|names| !names.lines().any(is_dynamic))
            && Side::BOTH.iter().all(|side| self.media.audio(*side).is_none())
    }

    fn add_digits(&self, b: Option<&Leg>, sides: &mut [Processing; 2]) {
        let Some(b) = b else { return };
        for (side, processing) in Side::BOTH.into_iter().zip(sides.iter_mut()) {
            processing.dtmf_use = match self.media.services(side) {
                Some(services) if services.gather.is_some() => DtmfUse::Collect,
                Some(services) if services.listens => DtmfUse::Report,
                Some(_) | None => DtmfUse::Pass,
            };
        }
        let is_used = |p: &Processing| p.dtmf_use != DtmfUse::Pass || !p.convert.is_empty();
        let is_served = self.media.services.is_some() && matches!(self.phase, Phase::Up(_));
        // Otherwise DTMF passes as it comes, in whatever form.
        if translates_dtmf(&self.a, b) || is_served || sides.iter().any(is_used) {
            for (leg, processing) in [&self.a, b].into_iter().zip(sides.iter_mut()) {
                processing.dtmf_form = formats::dtmf_form(leg.trunk.config.audio.dtmf, processing);
            }
        }
        if sides[1].formats.is_empty() {
            // Nobody has answered yet.
            sides[0].dtmf_form = DtmfForm::default();
            sides[1].dtmf_form = DtmfForm::default();
        }
    }

    fn add_sounds(
        &self,
        b: Option<&Leg>,
        sdps: &[LegSdp<'_>; 2],
        index: usize,
        sides: &mut [Processing; 2],
    ) {
        for (side, leg) in [(Side::A, Some(&self.a)), (Side::B, b)] {
            let Some(leg) = leg else { continue };
            let is_held = sdps[slot(side)].our_direction(index) == Some(Direction::SendOnly);
            let asked = self.media.services(side).and_then(|services| services.play.clone());
            sides[slot(side)].play = asked.or_else(|| self.waiting_sound(side, leg, is_held));
        }
    }

    /// The audio for a side that waits in an answered call: for the target of a transfer, or on
    /// hold.
    fn waiting_sound(&self, side: Side, leg: &Leg, is_held: bool) -> Option<Play> {
        let audio = &leg.trunk.config.audio;
        let transfer = self.up()?.transfer.as_ref();
        let rings = transfer.is_some_and(|t| t.by != side && (180..200).contains(&t.notified));
        let sound = match (&audio.ringback, &audio.hold_music) {
            (Some(ringback), _) if rings => ringback,
            // A call that was one-way from its beginning, as for paging, is not on hold.
            (_, Some(music)) if is_held && self.media.was_two_way => music,
            (_, _) => return None,
        };
        // The playback position is counted from the answer, so it is the same on every node.
        let began_ms = self.facts.answered_ms?;
        Some(Play { sound: sound.clone(), began_ms, repeat: true, mode: PlayMode::Fill })
    }
}

impl Media {
    fn set_processing(&mut self, cx: &mut Cx<'_>, index: usize, side: Side, new: Processing) {
        let Some(state) = self.streams.get_mut(index).map(|stream| stream.side(side)) else {
            return;
        };
        let is_known = match &state.processing {
            Some(known) => **known == new,
            None => new == Processing::default(),
        };
        if is_known || state.local.is_none() {
            return;
        }
        match cx.anchor.process(self.id, index, side, &new) {
            Ok(()) => state.processing = Some(Box::new(new)),
            Err(_) => cx.env.stats.media_errors += 1,
        }
    }
}

/// Adds the result of [`Media::transcodings`] to the counters of the same streams.
pub(crate) fn note_transcodings(
    transcodings: impl Iterator<Item = [Option<Transcoding>; 2]>,
    streams: &mut [StreamStats],
) {
    for ([a, b], stats) in transcodings.zip(streams) {
        stats.a.converted = a;
        stats.b.converted = b;
    }
}

/// Whether the relay may have to read the audio between two legs. The SBC then terminates
/// SDES-SRTP.
pub(crate) fn reads_audio(one: &Leg, other: &Leg) -> bool {
    one.trunk.config.audio.reads_audio() || other.trunk.config.audio.reads_audio()
}

/// The formats of both sides of an audio stream and, if the call `transcodes`, their transcoding.
fn of_sdp(sdps: &[LegSdp<'_>; 2], index: usize, transcodes: bool) -> [Processing; 2] {
    let [a, b] = sdps;
    if encryption::is_end_to_end(a, b, index) {
        return <[Processing; 2]>::default();
    }
    let streams = [a.stream(index), b.stream(index)];
    let mut sides = streams.map(|stream| stream.map(formats::endpoint).unwrap_or_default());
    let [Some(a), Some(b)] = streams else { return sides };
    sides[0].t38 = fax::gateway(a, b);
    sides[1].t38 = fax::gateway(b, a);
    if transcodes {
        sides[0].convert = formats::transcodings(a, b);
        sides[1].convert = formats::transcodings(b, a);
    }
    sides
}

impl ReplicatedCall {
    /// The formats and transcoding of each stream; `None` where the codecs pass unchanged.
    pub fn transcodings(&self) -> Vec<Option<[Processing; 2]>> {
        if !self.services.converts {
            return vec![None; self.streams.len()];
        }
        let sdps = [&self.a, &self.b].map(|leg| LegSdp::of(&leg.sdp_local, &leg.sdp_remote));
        let transcoding = |index| {
            let sides = of_sdp(&sdps, index, true);
            let is_changed = |side: &Processing| !side.convert.is_empty() || side.t38.is_some();
            sides.iter().any(is_changed).then_some(sides)
        };
        (0..self.streams.len()).map(transcoding).collect()
    }
}
