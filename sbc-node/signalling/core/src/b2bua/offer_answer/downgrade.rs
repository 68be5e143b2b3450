//! No SDP of a peer takes the encryption off a session that has it.

use super::formats::is_audio;
use super::passing::{Refusal, not_acceptable};
use crate::b2bua::call::Leg;
use crate::routing::MediaSecurity;
use crate::sdp::{Scheme, Sdp, Security};

/// Refuses a further offer or answer of a peer that would take the encryption off its audio. Every SDP that
/// changes a session passes here.
pub(super) fn check(leg: &Leg, new: &Sdp<'_>) -> Result<(), Refusal> {
    let is_optional = leg.trunk.config.media_security == Some(MediaSecurity::Optional);
    if is_optional || !leg.sdp.is_agreed() {
        return Ok(());
    }
    let mut streams = audio_securities(new).peekable();
    let is_plain = streams.peek().is_some()
        && streams.all(|(_, it)| it.scheme == Scheme::Plain && it.keys.is_empty());
    if !is_plain {
        return Ok(());
    }
    let (Some(ours), Some(theirs)) = leg.sdp.in_force() else { return Ok(()) };
    let (Ok(ours), Ok(theirs)) = (Sdp::parse(ours), Sdp::parse(theirs)) else { return Ok(()) };
    let is_encrypted = audio_securities(&theirs).any(|(index, security)| {
        let own = ours.security(index).filter(|_| ours.media().get(index).is_some_and(is_audio));
        security.scheme != Scheme::Plain && own.is_some_and(|own| own.scheme == security.scheme)
    });
    if is_encrypted { Err(not_acceptable("Encryption Must Stay")) } else { Ok(()) }
}

/// The protection of each audio stream that is not declined, with its place.
fn audio_securities(sdp: &Sdp<'_>) -> impl Iterator<Item = (usize, Security)> {
    let audio = sdp.media().iter().enumerate().filter(|(_, media)| is_audio(media));
    audio.map(|(index, _)| (index, sdp.security(index).unwrap_or_default()))
}
