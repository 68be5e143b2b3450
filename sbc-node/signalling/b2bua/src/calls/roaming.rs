//! Finds the calls of phones that have registered from another address.
//!
//! Calls have no index by user. Moves come in batches, and each batch reads through the calls, so that all
//! other calls pay nothing.

use hashbrown::HashMap;
use smallvec::SmallVec;

use super::CallTable;
use crate::call::{CallKey, PhoneParty};
use crate::env::{Cx, Deferred};
use crate::media::Side;
use crate::registrar::PhoneMove;
use crate::user_id::UserId;
use crate::view::{CallView, CallViews};

impl CallTable {
    /// Lets the calls of phones follow them.
    pub fn phones_moved(&mut self, cx: &mut Cx<'_>, moves: &[PhoneMove]) {
        let config = cx.env.config.clone();
        let Some(registrar) = &config.registrar else { return };
        let mut by_user: HashMap<&str, SmallVec<&PhoneMove, 1>> = HashMap::new();
        for moved in moves {
            by_user.entry(&moved.aor).or_default().push(moved);
            // A caller that has authenticated is known by the first of its addresses.
            let main = registrar.users.main_address(&moved.aor);
            if main != &*moved.aor {
                by_user.entry(main).or_default().push(moved);
            }
        }
        let mut found = Vec::new();
        for call in self.iter() {
            for (party, user) in users_of(call) {
                let of_user = by_user.get(user.aor()).into_iter().flatten();
                found.extend(of_user.map(|moved| (call.key, party, *moved)));
            }
        }
        for (key, party, moved) in found {
            self.follow_phone(cx, key, party, moved);
        }
    }

    pub(super) fn follow_phone(
        &mut self,
        cx: &mut Cx<'_>,
        key: CallKey,
        party: PhoneParty,
        moved: &PhoneMove,
    ) {
        if cx.env.node.gate.is_paused(key) {
            return cx.env.node.gate.defer(Deferred::PhoneMoved(
                key,
                party,
                Box::new(moved.clone()),
            ));
        }
        match party {
            PhoneParty::Leg(side) => {
                self.with(cx, key, |call, cx| call.bridge().move_phone_leg(cx, side, moved))
            }
            PhoneParty::Called => {
                self.with_dialer(cx, key, |dialer, cx| dialer.call_moved_phone(cx, moved))
            }
        };
    }
}

fn users_of(call: CallView<'_>) -> impl Iterator<Item = (PhoneParty, &UserId)> {
    let of_leg = move |side| Some((PhoneParty::Leg(side), call.leg(side)?.user.as_ref()?));
    let attempts = call.setup().into_iter().flat_map(|setup| setup.attempts());
    let called = attempts.filter_map(|attempt| Some((PhoneParty::Called, attempt.called_user()?)));
    Side::BOTH.into_iter().filter_map(of_leg).chain(called)
}
