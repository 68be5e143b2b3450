//! The ladder of requests that belong to no call, for an operator who watches all calls: OPTIONS
//! that trunks and this node exchange, and our registrations with trunks. Phones are left out, as
//! they would hide everything else; `b2bua/src/inbound/refused.rs` shows those that are refused.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Instant;

use crate::b2bua::{Env, Purpose, Sighting};
use crate::call_id::CallId;
use crate::contract::{Destination, Direction};
use crate::sip::Message;

/// Reports a message if it is one of these.
pub(super) fn report(
    env: &mut Env,
    now: Instant,
    direction: Direction,
    destination: Destination,
    message: &Message,
) {
    if !is_shown(env, &destination, message) {
        return;
    }
    // All messages with one Call-ID form one ladder.
    let mut hasher = DefaultHasher::new();
    message.call_id().unwrap_or("").hash(&mut hasher);
    let sighting = Sighting::new(now, direction, destination, message.as_written().clone());
    env.trace_outside(CallId(hasher.finish()), sighting);
}

fn is_shown(env: &Env, destination: &Destination, message: &Message) -> bool {
    match env.txn.purpose(message) {
        Some(Purpose::Probe(_) | Purpose::Registration(_)) => return true,
        Some(_) => return false,
        None => {}
    }
    let is_options = message.cseq().is_ok_and(|cseq| cseq.method == "OPTIONS");
    // A request inside a dialog appears in the ladder of its call instead.
    let tags = [Some(message.from_tag()), message.to_tag()];
    let in_call = tags.into_iter().flatten().any(|tag| env.dialogs.knows(tag));
    let Destination::Flow(flow) = destination else { return false };
    is_options && !in_call && env.routing.identify(flow).is_some_and(|trunk| !trunk.config.users)
}
