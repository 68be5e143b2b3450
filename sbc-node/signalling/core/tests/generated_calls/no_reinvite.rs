//! Peers that end their call at any re-INVITE or UPDATE, on trunks with `reinvite = false`.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use sbc_core::contract::AdoptMode;
use sbc_core::routing::{SessionTimerMode, TrunkConfig};

use crate::fault::{Checked, ensure};
use crate::media::Leg;
use crate::message::Message;
use crate::play::{Ending, Stage};
use crate::script::{Feature, Party, RECORDER, Script};

/// The script of a seed with such peers. Every third one has crashes.
pub(crate) fn script(seed: u64) -> Script {
    let mut script = Script::generate(seed);
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(40));
    let sure = rng.random_range(0..2);
    for (at, party) in script.parties[..RECORDER].iter_mut().enumerate() {
        if at == sure || rng.random_ratio(1, 5) {
            // These peers insist on a session timer, which only a refresh could keep.
            party.features.retain(|it| *it != Feature::LongInterval);
            party.features.push(Feature::TrunkNoReinvite);
        }
    }
    if seed.is_multiple_of(3) { script.crashing(seed) } else { script }
}

pub(crate) fn configure(trunk: &mut TrunkConfig, party: &Party) {
    if party.has(Feature::TrunkNoReinvite) {
        trunk.takes_reinvites = false;
        trunk.session_timer.mode = SessionTimerMode::Off;
    }
}

/// Checks a message of the SBC to a peer.
pub(crate) fn check(party: &Party, message: &Message) -> Checked {
    let is_in_dialog = message.status().is_none() && message.tag("To").is_some();
    let is_change = is_in_dialog && matches!(message.method(), "INVITE" | "UPDATE");
    ensure!(!(is_change && party.has(Feature::TrunkNoReinvite)), "a peer gets a re-INVITE");
    Ok(())
}

impl Stage {
    pub(crate) fn is_fixed(&self, leg: Leg) -> bool {
        self.party(leg.party).has(Feature::TrunkNoReinvite)
    }

    /// Such a peer cannot follow to the ports of another node, so both sides must get a BYE.
    pub(crate) fn lose_ports(&mut self) -> Checked<Ending> {
        self.world.take_over(AdoptMode::Reinvite)?;
        self.legs = None;
        Ok(Ending::CallOver)
    }
}
