//! No SDP of a peer takes the encryption off a session that has it.

use super::demand::answers_with_key;
use super::formats::is_audio;
use super::passing::{Refusal, not_acceptable};
use crate::b2bua::call::Leg;
use crate::routing::MediaSecurity;
use crate::sdp::{Scheme, Sdp};

/// Refuses a further offer or answer of a peer that would take the encryption off a stream, or move its audio
/// to a line without it. Every SDP that changes a session passes here.
pub(super) fn check(leg: &Leg, new: &Sdp<'_>) -> Result<(), Refusal> {
    let is_optional = leg.trunk.config.media_security == Some(MediaSecurity::Optional);
    if is_optional || !leg.sdp.is_agreed() {
        return Ok(());
    }
    let is_plain = |index: usize| {
        new.security(index)
            .is_some_and(|it| it.scheme == Scheme::Plain && !answers_with_key(leg, &it))
    };
    let is_plain_chat = |index: usize| new.msrp(index).is_some_and(|end| !end.is_tls);
    let lines = || 0..new.media().len();
    if !lines().any(|index| is_plain(index) || is_plain_chat(index)) {
        return Ok(());
    }
    let (Some(ours), Some(theirs)) = leg.sdp.in_force() else { return Ok(()) };
    let (Ok(ours), Ok(theirs)) = (Sdp::parse(ours), Sdp::parse(theirs)) else { return Ok(()) };
    let was_encrypted = |index: usize| {
        let both = ours.security(index).zip(theirs.security(index));
        both.is_some_and(|(own, peers)| peers.scheme != Scheme::Plain && own.scheme == peers.scheme)
    };
    let had_tls = |index: usize| {
        ours.msrp(index)
            .zip(theirs.msrp(index))
            .is_some_and(|(own, peers)| own.is_tls && peers.is_tls)
    };
    let loses_stream = lines().any(|index| {
        (is_plain(index) && was_encrypted(index)) || (is_plain_chat(index) && had_tls(index))
    });
    let loses_audio = audio_lines(new).next().is_some()
        && audio_lines(new).all(is_plain)
        && audio_lines(&theirs).any(was_encrypted);
    if loses_stream || loses_audio { Err(not_acceptable("Encryption Must Stay")) } else { Ok(()) }
}

/// The places of the audio streams that are not declined.
fn audio_lines(sdp: &Sdp<'_>) -> impl Iterator<Item = usize> {
    sdp.media().iter().enumerate().filter(|(_, media)| is_audio(media)).map(|(index, _)| index)
}
