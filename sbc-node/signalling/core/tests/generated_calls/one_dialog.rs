//! A caller that takes only one early dialog and its first answer, like SIP.js with early media.

use crate::fault::{Checked, ensure};
use crate::peer::Peer;
use crate::script::{Feature, Party};
use crate::session::Scheme;

pub(crate) fn is_wanted(party: &Party) -> bool {
    let has_dtls = party.has(Feature::TrunkSecurity) && Scheme::preferred_by(party) == Scheme::Dtls;
    has_dtls || party.has_any(&[Feature::TrunkOneDialog, Feature::TrunkNoReinvite])
}

/// Each call of such a peer has one dialog with one answer.
pub(crate) fn check(peer: &Peer) -> Checked {
    if !is_wanted(&peer.party) {
        return Ok(());
    }
    let dialogs = || peer.dialogs.iter().filter(|it| it.is_caller && it.remote_tag.is_some());
    for dialog in dialogs() {
        let of_call = dialogs().filter(|other| other.call_id == dialog.call_id).count();
        ensure!(of_call == 1, "a caller that takes one dialog gets several");
        ensure!(!dialog.has_second_answer, "a caller that takes one answer gets several");
    }
    Ok(())
}

/// Whether the SBC may leave such a caller without audio while `callee` rings. `first` was called before it.
pub(crate) fn may_hear_nothing(caller: &Party, first: Option<&Party>, callee: &Party) -> bool {
    if !is_wanted(caller) {
        return false;
    }
    // An answer for ringback would be the only one, and has a single stream.
    let has_streams = caller.has_video() || caller.has(Feature::OffersTwice);
    let lacks_ringback = has_streams && !callee.has(Feature::EarlyMedia);
    // Only the re-INVITE after the answer can change the direction of the first answer.
    lacks_ringback || first.is_some_and(|first| first.has(Feature::OnlyListens))
}
