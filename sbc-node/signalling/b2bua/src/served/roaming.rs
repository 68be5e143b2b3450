//! Phones that have started or moved: their calls and subscriptions follow them, and they get their MWI
//! state.

use crate::contract::Input;
use crate::env::Cx;
use crate::presence::Whereabouts;
use crate::registrar::Arrival;

/// Handles a REGISTER that is not a plain refresh.
pub fn phone_arrived(cx: &mut Cx<'_>, arrival: &Arrival) {
    announce_phones(cx, &arrival.aor, Some(arrival));
    if let Some(presence) = &mut cx.users.presence {
        presence.greet(arrival);
    }
}

/// Passes the phones that have moved to the calls of all shards.
pub(super) fn announce_moves(cx: &mut Cx<'_>) {
    let registrar = cx.users.registrar.as_mut();
    let Some(moves) = registrar.and_then(|r| r.bindings().poll_moves(cx.now)) else { return };
    for shard in 0..cx.env.node.shards() {
        cx.send_to_shard(shard, Input::PhonesMoved(moves.clone()));
    }
}

/// Passes the phones of a user of this shard to its subscriptions on all shards.
pub(super) fn announce_phones(cx: &mut Cx<'_>, aor: &str, arrival: Option<&Arrival>) {
    let (Some(presence), Some(registrar), Some(config)) =
        (&mut cx.users.presence, &cx.users.registrar, &cx.env.config.registrar)
    else {
        return;
    };
    let phones = registrar.phones(cx.now, aor);
    if !phones.iter().any(|phone| phone.is_here) {
        return;
    }
    let whereabouts = Whereabouts { subscriber: aor.into(), phones, arrival: arrival.cloned() };
    // A subscriber that has authenticated is known by the first of its addresses.
    let main = config.users.main_address(aor);
    if main != aor {
        presence.announce(cx.now, Whereabouts { subscriber: main.into(), ..whereabouts.clone() });
    }
    presence.announce(cx.now, whereabouts);
}
