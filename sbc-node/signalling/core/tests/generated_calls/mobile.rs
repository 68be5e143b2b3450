//! Calls among mobile networks, which demand more of SDP, early media and RTCP than others.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sbc_core::routing::{EarlyMedia, TrunkConfig, VectorPolicy};

use crate::fault::Checked;
use crate::message::Message;
use crate::script::{Feature, Party, RECORDER, Script, features};
use crate::sdp::Codec;
use crate::{bandwidth, charging_vector, early_media};

const AMR: [Codec; 2] = [Codec::AmrWb, Codec::Amr];

const FEATURES: &[&[(Feature, u32)]] = &[
    &[(Feature::InactiveUntilReady, 60)],
    &[(Feature::AsksForEarlyMedia, 40)],
    &[(Feature::SendsVector, 50)],
    &[(Feature::StatesBandwidth, 50)],
    &[(Feature::VideoByAs, 20), (Feature::VideoByTias, 20), (Feature::VideoByCt, 20)],
    &[(Feature::TrunkLimitsBandwidth, 40)],
    &[(Feature::TrunkGatesEarlyMedia, 25)],
    &[(Feature::TrunkWritesVector, 50)],
    &[(Feature::TrunkStatesBandwidth, 30)],
];

/// The script of a seed with such peers and trunks.
pub(crate) fn script(seed: u64) -> Script {
    let mut script = Script::with_interconnect(seed);
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(40));
    let have_video = rng.random_ratio(1, 5);
    script.parties[RECORDER].codecs.extend(AMR);
    for party in &mut script.parties[..RECORDER] {
        party.features.extend(features(rng, FEATURES));
        if have_video && !party.has_any(&[Feature::VideoFirst, Feature::OffersTwice]) {
            party.add(&[Feature::Video]);
        }
        if rng.random_ratio(2, 5) {
            party.codecs.truncate(rng.random_range(0..4));
            party.codecs = [&AMR[..rng.random_range(1..=2)], &party.codecs[..]].concat();
        }
        if !party.has(Feature::TrunkDirectMedia) {
            party.features.extend(features(rng, &[&[(Feature::TrunkRtcpReports, 25)]]));
        }
    }
    script
}

pub(crate) fn configure(trunk: &mut TrunkConfig, party: &Party) {
    if party.has(Feature::TrunkGatesEarlyMedia) {
        trunk.early_media = EarlyMedia::Gated;
    }
    trunk.charging_vector = party.has(Feature::TrunkWritesVector).then(VectorPolicy::default);
    trunk.states_bandwidth = party.has(Feature::TrunkStatesBandwidth);
    trunk.max_kbps = party.has(Feature::TrunkLimitsBandwidth).then_some(bandwidth::MAX_KBPS);
    trunk.audio.needs_rtcp = party.has(Feature::TrunkRtcpReports);
}

/// A message as its peer writes it.
pub(crate) fn written(party: &Party, mut message: Message) -> Message {
    early_media::write(party, &mut message);
    charging_vector::write(party, &mut message);
    bandwidth::write(party, &mut message);
    message
}

/// Checks a message of the SBC to one of the parties.
pub(crate) fn check(parties: &[Party], to: usize, message: &Message) -> Checked {
    early_media::check(parties, to, message)?;
    charging_vector::check(&parties[to], message)?;
    bandwidth::check(&parties[to], message)
}
