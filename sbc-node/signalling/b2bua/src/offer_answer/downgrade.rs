//! No SDP of a peer takes the encryption off a session that has it, also not by removing a stream and adding
//! another one.

use super::demand::answers_with_key;
use super::passing::{Refusal, not_acceptable};
use crate::call::{Leg, StreamState};
use crate::contract::{LastEncryption, agreed_scheme};
use crate::routing::MediaSecurity;
use crate::sdp::{Media, Scheme, Sdp};

/// Refuses a further offer or answer of a peer that would take the encryption off a stream, or leave a kind of
/// media only on lines without it. Every SDP that changes a session passes here.
pub(super) fn check(leg: &Leg, new: &Sdp<'_>) -> Result<(), Refusal> {
    let lines = || new.media().iter().enumerate().filter(|(_, media)| media.port() != 0);
    if !is_held_to_it(leg) || !lines().any(|(index, _)| is_plain(leg, new, index)) {
        return Ok(());
    }
    let (Some(ours), Some(theirs)) = leg.sdp.in_force() else { return Ok(()) };
    let (Ok(ours), Ok(theirs)) = (Sdp::parse(ours), Sdp::parse(theirs)) else { return Ok(()) };
    let last = leg.sdp.history().encryption.after(&ours, &theirs);
    for (index, media) in lines().filter(|(index, _)| is_plain(leg, new, *index)) {
        let chat = ours.msrp(index).zip(theirs.msrp(index));
        let was_encrypted = chat.is_some_and(|(own, peers)| own.is_tls && peers.is_tls)
            || agreed_scheme(&ours, &theirs, index).is_some_and(|it| it != Scheme::Plain);
        // A plain line is acceptable beside an encrypted line of the same kind.
        let has_alternative = lines().any(|(at, other)| {
            let is_alike = other.kind() == media.kind()
                && other.protocol().is_rtp() == media.protocol().is_rtp();
            is_alike && !is_plain(leg, new, at)
        });
        if was_encrypted || (needs_encryption(last, media) && !has_alternative) {
            return Err(not_acceptable("Encryption Must Stay"));
        }
    }
    Ok(())
}

/// Declines the lines without encryption that a further offer has beside those with it, so that the other side
/// cannot choose one.
pub(super) fn decline_plain(leg: &Leg, offer: &mut Sdp<'_>, streams: &[StreamState]) {
    let last = leg.sdp.history().encryption;
    if last == LastEncryption::default() || !is_held_to_it(leg) {
        return;
    }
    for index in 0..offer.media().len() {
        let is_running = streams.get(index).is_some_and(StreamState::is_running);
        if is_running || !is_plain(leg, offer, index) {
            continue;
        }
        if let Some(media) = offer.media_mut().get_mut(index)
            && needs_encryption(last, media)
        {
            media.reject();
        }
    }
}

/// Whether the rule applies: the leg has an agreed session, and its trunk does not make SRTP optional.
fn is_held_to_it(leg: &Leg) -> bool {
    leg.trunk.config.media_security != Some(MediaSecurity::Optional) && leg.sdp.is_agreed()
}

/// Whether a stream in an SDP of the peer is RTP or MSRP in the clear.
fn is_plain(leg: &Leg, sdp: &Sdp<'_>, index: usize) -> bool {
    match sdp.security(index) {
        Some(it) => it.scheme == Scheme::Plain && !answers_with_key(leg, &it),
        None => sdp.msrp(index).is_some_and(|end| !end.is_tls),
    }
}

/// Whether this kind of media was encrypted when the leg last had it.
fn needs_encryption(last: LastEncryption, media: &Media<'_>) -> bool {
    if media.protocol().is_msrp() {
        last.has_chat_tls
    } else {
        last.of(media.kind()) != Scheme::Plain
    }
}
