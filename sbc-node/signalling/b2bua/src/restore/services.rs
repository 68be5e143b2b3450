//! The playback and DTMF services of a call in its record, and on the node that takes it over.

use crate::call::{Leg, Phase};
use crate::call_id::CallId;
use crate::contract::{
    AudioEventKind, DtmfDigits, GatherEnd, ReplicatedLeg, ReplicatedServices,
    ReplicatedSideServices,
};
use crate::env::Cx;
use crate::media::Side;
use crate::media_services::raise;
use crate::offer_answer::Media;
use crate::routing::FaxMode;
use crate::view::CallView;

/// The services for the record of a call whose leg B is `b`.
pub(crate) fn services_record(
    call: CallView<'_>,
    cx: &Cx<'_>,
    b: &ReplicatedLeg,
) -> ReplicatedServices {
    let of_b = cx.env.routing.table().trunk_of_call(&b.trunk);
    let mut trunks = of_b.into_iter().chain([&call.a.trunk]);
    let transcodes = trunks.any(|trunk| {
        let audio = &trunk.config.audio;
        !audio.transcode.is_empty() || audio.fax != FaxMode::Pass
    });
    let side = |side| match call.media.services(side) {
        Some(services) => ReplicatedSideServices {
            play: services.play.clone(),
            listens: services.listens,
            gathers: services.gather.is_some(),
        },
        None => ReplicatedSideServices::default(),
    };
    ReplicatedServices {
        converts: transcodes || call.media.is_transcoded(),
        sides: [side(Side::A), side(Side::B)],
    }
}

impl Media {
    /// Continues the services of another node. The DTMF digits that it had collected are lost, so
    /// the application has to ask again.
    pub(super) fn restore_services(
        &mut self,
        cx: &mut Cx<'_>,
        record: &ReplicatedServices,
        a: &Leg,
        phase: &Phase,
    ) {
        for (side, record) in Side::BOTH.into_iter().zip(&record.sides) {
            if record.gathers {
                let keys = DtmfDigits::default();
                let event = AudioEventKind::Gathered { keys, end: GatherEnd::Interrupted };
                raise(cx, CallId(self.id().0), side, event);
            }
            if !record.gathers
                && let Some(play) = &record.play
            {
                self.playback_began(side, play.clone());
            }
            if record.listens {
                self.listening_began(side);
            }
        }
        match phase {
            Phase::Setup(setup) => {
                let described = setup.forks().filter(|fork| fork.offer_answer.described);
                self.forks_restored(described.map(|fork| fork.number));
            }
            Phase::Up(_) | Phase::Ending(_) => self.codecs_restored(&a.sdp),
        }
    }
}
