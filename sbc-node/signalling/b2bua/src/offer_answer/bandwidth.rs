//! Admission by bandwidth. An offer keeps the codecs that fit the room on both trunks, and takes the
//! bandwidth of the most expensive one. After the answer a leg keeps only that of its agreed codecs.

use super::encryption::LegSdp;
use super::formats;
use super::media::Media;
use super::passing::{Passing, Refusal, not_acceptable};
use super::streams::side_spec;
use crate::call::{CallBandwidth, Leg, Phase};
use crate::media::{Side, StreamKind};
use crate::routing::BandwidthUse;
use crate::sdp::{Sdp, Sizing};

const REASON: &str = "Insufficient Bandwidth";
/// The refusal of a first offer. Another trunk may have room for it.
pub(crate) const NO_BANDWIDTH: Refusal = Refusal { status: 503, reason: REASON, retry: false };

impl CallBandwidth {
    /// The bandwidth that a side holds on the trunk of `leg`. The first use creates the entry.
    fn use_of(&mut self, side: Side, leg: &Leg) -> Option<&mut BandwidthUse> {
        let of_trunk = leg.trunk.bandwidth();
        let is_it = |(of, used): &(Side, BandwidthUse)| *of == side && used.is_of(of_trunk);
        if !self.uses.iter().any(is_it) {
            self.uses.push((side, BandwidthUse::new(of_trunk)));
        }
        self.uses.iter_mut().find(|entry| is_it(entry)).map(|(_, used)| used)
    }
}

impl Media {
    /// The call is an emergency call, which no limit refuses.
    pub(crate) fn emergency_known(&mut self) {
        self.is_emergency = true;
    }

    /// The side whose trunk has answered the last offer with [`NO_BANDWIDTH`].
    pub(crate) fn side_without_bandwidth(&self) -> Option<Side> {
        self.bandwidth.as_ref()?.full
    }

    /// The bandwidth that the last offer has taken on the trunk of a leg; `None` without a limit.
    pub(super) fn admitted_kbps(&self, side: Side, leg: &Leg) -> Option<u32> {
        let mut uses = self.bandwidth.as_ref()?.uses.iter();
        let (_, used) = uses.find(|(of, used)| *of == side && used.is_of(leg.trunk.bandwidth()))?;
        Some(used.kbps())
    }

    /// Narrows an offer to the room on the trunk of a leg, and takes that bandwidth.
    pub(super) fn admit_offer(
        &mut self,
        offer: &mut Sdp<'_>,
        side: Side,
        leg: &Leg,
    ) -> Result<(), Refusal> {
        let Some(max_kbps) = leg.trunk.config.max_kbps else { return Ok(()) };
        if self.is_emergency || !offer.has_active_stream() {
            return Ok(());
        }
        let sizing = offer.sizing(side_spec(leg).ipv6);
        // A transferee has its bandwidth in the call that it is still in, and its audio goes on in any case.
        if leg.sdp.is_stand_in() {
            let free_kbps = BandwidthUse::new(leg.trunk.bandwidth()).room_kbps(max_kbps);
            let room_kbps = free_kbps.saturating_add(agreed_kbps(leg));
            for media in offer.media_mut().iter_mut().filter(|it| it.kind() == StreamKind::Video) {
                if media.kbps_with(None, sizing) > room_kbps {
                    media.reject();
                }
            }
            return Ok(());
        }
        let refusal = if self.is_renegotiating() { not_acceptable(REASON) } else { NO_BANDWIDTH };
        let bandwidth = self.bandwidth.get_or_insert_default();
        bandwidth.basis = None;
        let is_admitted = bandwidth.use_of(side, leg).is_some_and(|used| {
            let kbps = narrow(offer, used.room_kbps(max_kbps), sizing);
            kbps.is_some_and(|kbps| used.raise(kbps, max_kbps))
        });
        bandwidth.full = (!is_admitted).then_some(side);
        if is_admitted { Ok(()) } else { Err(refusal) }
    }

    /// Gives back the bandwidth of targets that have failed and of codecs that were not agreed. It also
    /// counts legs that have come by a takeover or a transfer.
    pub(crate) fn count_bandwidth(&mut self, a: &Leg, phase: &Phase) {
        let up = match phase {
            Phase::Up(up) => up,
            Phase::Setup(setup) => {
                let Some(bandwidth) = &mut self.bandwidth else { return };
                let legs = || setup.attempts().filter_map(|a| a.leg.as_deref()).chain(phase.b());
                return bandwidth.uses.retain(|(side, used)| {
                    *side == Side::A || legs().any(|leg| used.is_of(leg.trunk.bandwidth()))
                });
            }
            Phase::Ending(_) => return,
        };
        let legs = [(Side::A, a), (Side::B, &up.b)];
        let has_limit = |(_, leg): &(Side, &Leg)| leg.trunk.config.max_kbps.is_some();
        let is_open = self.is_renegotiating() || !a.sdp.is_agreed();
        if is_open || (self.bandwidth.is_none() && !legs.iter().any(has_limit)) {
            return;
        }
        let bandwidth = self.bandwidth.get_or_insert_default();
        let basis = Some(legs.map(|(_, leg)| leg.sdp.revision()));
        // Count again only if the SDP of a leg has changed.
        if std::mem::replace(&mut bandwidth.basis, basis) == basis {
            return;
        }
        bandwidth.uses.retain(|(side, used)| {
            legs.iter().any(|(of, leg)| of == side && used.is_of(leg.trunk.bandwidth()))
        });
        for (side, leg) in legs.into_iter().filter(has_limit) {
            if let Some(used) = bandwidth.use_of(side, leg) {
                used.set(agreed_kbps(leg));
            }
        }
    }
}

/// The indexes of the video streams that we may decline for lack of bandwidth without rejecting the whole
/// in-dialog offer: new streams, and streams that ask for no more than in the writer's previous SDP. That SDP
/// may have been an answer, and answers do not pass admission.
pub(super) fn unraised_video(offer: &Sdp<'_>, p: &Passing<'_>) -> Vec<usize> {
    if p.writer.trunk.config.max_kbps.or(p.reader.trunk.config.max_kbps).is_none() {
        return Vec::new();
    }
    let Some(Ok(former)) = p.writer.sdp.in_force().1.map(|text| Sdp::parse(text)) else {
        return Vec::new();
    };
    let kbps = |sdp: &Sdp<'_>, index: usize| {
        let video = sdp.media().get(index).filter(|media| media.kind() == StreamKind::Video)?;
        Some(video.kbps_with(None, sdp.sizing(false)))
    };
    // Under a figure for the session, a cheaper codec for the audio leaves more for the video.
    let total = |sdp: &Sdp<'_>| {
        let sizing = sdp.sizing(false);
        let shares = |kind| matches!(kind, StreamKind::Audio | StreamKind::Video);
        let streams = sdp.media().iter().filter(|media| shares(media.kind()));
        let each = streams.map(|media| media.kbps_with_any(&media.media_codecs(), sizing));
        each.map(u64::from).sum::<u64>()
    };
    let keeps_total = total(offer) <= total(&former);
    let is_unraised = |index: &usize| {
        let old = if keeps_total { None } else { kbps(&former, *index) };
        kbps(offer, *index).is_some_and(|new| old.is_none_or(|old| new <= old))
    };
    (0..offer.media().len()).filter(is_unraised).collect()
}

/// Removes the codecs and streams that need more than `room_kbps`, the audio last. Returns the bandwidth
/// of the rest; `None` if the audio or every stream would go.
fn narrow(offer: &mut Sdp<'_>, room_kbps: u32, sizing: Sizing) -> Option<u32> {
    let mut streams: Vec<_> = offer.media_mut().iter_mut().filter(|m| m.port() != 0).collect();
    streams.sort_by_key(|media| media.kind() != StreamKind::Audio);
    let mut taken = 0;
    let mut audio_kbps = 0;
    for media in streams {
        let offered = media.clone();
        let (fitting, beyond): (Vec<_>, Vec<_>) = offered
            .media_codecs()
            .into_iter()
            .partition(|codec| offered.kbps_with(Some(codec), sizing) <= room_kbps);
        let is_audio = media.kind() == StreamKind::Audio;
        let kbps = offered.kbps_with_any(&fitting, sizing);
        if is_audio && (fitting.is_empty() || kbps > room_kbps) {
            return None;
        } else if is_audio {
            beyond.iter().for_each(|codec| media.remove_format(codec.payload));
            // Several audio streams are alternatives, such as with and without SRTP.
            audio_kbps = audio_kbps.max(kbps);
            taken = audio_kbps;
        } else if kbps <= room_kbps - taken {
            taken += kbps;
        } else {
            media.reject();
        }
    }
    offer.has_active_stream().then_some(taken)
}

/// The bandwidth of the session in force on a leg.
fn agreed_kbps(leg: &Leg) -> u32 {
    let sdps = LegSdp::of(leg.sdp.in_force());
    let (Some(ours), Some(theirs)) = (sdps.ours(), sdps.theirs()) else { return 0 };
    let sizings = [ours, theirs].map(|sdp| sdp.sizing(side_spec(leg).ipv6));
    let streams = ours.media().iter().zip(theirs.media());
    let running = streams.filter(|(ours, theirs)| ours.port() != 0 && theirs.port() != 0);
    running.fold(0, |sum, stream| {
        let codecs = formats::arriving(stream);
        let ours = stream.0.kbps_with_any(&codecs, sizings[0]);
        let theirs = stream.1.kbps_with_any(&codecs, sizings[1]);
        // Only offers pass admission, so an answer must not fill a trunk by stating a large `b=`. The larger
        // figure counts up to twice the smaller for audio; for other media the smaller counts.
        let most = if stream.0.kind() == StreamKind::Audio { 2 } else { 1 };
        sum.saturating_add(ours.max(theirs).min(ours.min(theirs).saturating_mul(most)))
    })
}
