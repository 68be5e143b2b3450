//! P-Early-Media (RFC 5009). A peer that has it asks for media in both directions wherever it can.

use crate::fault::{Checked, ensure};
use crate::media::End;
use crate::message::Message;
use crate::script::{Feature, Party};

const NAME: &str = "P-Early-Media";

pub(crate) fn write(party: &Party, message: &mut Message) {
    let may_ask = message.status().is_none_or(|status| (101..200).contains(&status));
    if !party.has(Feature::AsksForEarlyMedia) || !may_ask {
        return;
    }
    if message.begins_call() {
        message.add(NAME, "supported");
    }
    if matches!(message.method(), "INVITE" | "PRACK" | "UPDATE") {
        message.add(NAME, "sendrecv");
    }
}

fn may_authorise(party: &Party) -> bool {
    party.has(Feature::AsksForEarlyMedia) && party.has(Feature::TrunkTrusted)
}

pub(crate) fn check(parties: &[Party], to: usize, message: &Message) -> Checked {
    let mut others = parties.iter().enumerate().filter(|(at, _)| *at != to).map(|(_, it)| it);
    let is_two_way = message.lists(NAME, "sendrecv");
    ensure!(!is_two_way || others.clone().any(may_authorise), "an untrusted peer authorises media");
    let party = &parties[to];
    if message.begins_call() && party.has(Feature::TrunkGatesEarlyMedia) {
        ensure!(message.value(NAME) == "supported", "an INVITE does not offer P-Early-Media");
    }
    // Mobile networks answer without media, and say themselves when they have some.
    let is_network = |it: &Party| it.has_preconditions() || it.has(Feature::TrunkGatesEarlyMedia);
    let has_media = message.status() == Some(183) && message.sdp().is_some();
    if has_media && party.has(Feature::AsksForEarlyMedia) && !party.has_preconditions() {
        let is_authorised = is_two_way || message.lists(NAME, "sendonly");
        ensure!(is_authorised || others.any(is_network), "early media is not authorised");
    }
    Ok(())
}

/// Nobody pays before the answer, so a caller is heard only if a trusted callee asks for that.
pub(crate) fn is_muted(caller: &Party, callee: &Party) -> bool {
    let parties = [caller, callee];
    let is_gated = parties.iter().any(|party| party.has(Feature::TrunkGatesEarlyMedia))
        || parties.iter().all(|party| party.has(Feature::AsksForEarlyMedia));
    is_gated && !may_authorise(callee)
}

pub(crate) fn check_gate(caller: &End<'_>, callee: &End<'_>) -> Checked {
    let is_open = caller.port.remote.is_some_and(|remote| remote.sends);
    if is_muted(caller.party, callee.party) {
        ensure!(!is_open, "a caller talks before the answer");
    } else {
        ensure!(is_open || !caller.stream.sends(), "a caller is muted without a reason");
    }
    Ok(())
}
