//! Calls among mobile networks, which demand more of SDP, early media and RTCP than others.

use rand::SeedableRng;
use rand::rngs::StdRng;
use sbc_core::routing::{EarlyMedia, TrunkConfig, VectorPolicy};

use crate::fault::Checked;
use crate::message::Message;
use crate::script::{Feature, Party, RECORDER, Script, features};
use crate::{bandwidth, charging_vector, early_media};

const FEATURES: &[&[(Feature, u32)]] = &[
    &[(Feature::InactiveUntilReady, 60)],
    &[(Feature::AsksForEarlyMedia, 40)],
    &[(Feature::SendsVector, 50)],
    &[(Feature::StatesBandwidth, 50)],
    &[(Feature::TrunkGatesEarlyMedia, 25)],
    &[(Feature::TrunkWritesVector, 50)],
    &[(Feature::TrunkStatesBandwidth, 30)],
];

/// The script of a seed with such peers and trunks.
pub(crate) fn script(seed: u64) -> Script {
    let mut script = Script::with_interconnect(seed);
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(40));
    for party in &mut script.parties[..RECORDER] {
        party.features.extend(features(rng, FEATURES));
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
