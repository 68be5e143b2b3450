//! The SDP of a dialog with a recorder: one send-only stream with a label for each track (RFC 7866
//! §7.1.1).

use bytes::Bytes;
use media_types::{COPY_STREAMS, Keys, Protection, RecorderCopy};

use super::parts::Scope;
use crate::call::{FormerSecurity, Leg, RecorderSession};
use crate::contract::RecordingFailure;
use crate::env::Cx;
use crate::media::{Latch, Local, Remote, Side, StreamKind};
use crate::offer_answer::encryption::{self, LegSdp};
use crate::offer_answer::payload_types;
use crate::offer_answer::streams::{remote_of, side_spec};
use crate::routing::MediaSecurity;
use crate::sdp::{Direction, Media, Scheme, Sdp, Security, StreamAnchor};
use crate::siprec::{Track, plain_sdp};

/// The relay's stream for the copies of a track.
pub(super) fn copy_stream(copy_slot: u8, track: usize) -> usize {
    COPY_STREAMS.start + 2 * usize::from(copy_slot) + track
}

/// The media encryption that a recorder's trunk demands; `None` for plain RTP.
pub(super) fn demanded(leg: &Leg) -> Option<MediaSecurity> {
    match leg.trunk.config.media_security? {
        MediaSecurity::Plain | MediaSecurity::EndToEnd => None,
        MediaSecurity::Optional => Some(MediaSecurity::Optional),
        MediaSecurity::Sdes | MediaSecurity::Dtls => Some(MediaSecurity::Sdes),
    }
}

impl RecorderSession {
    /// Gives both tracks their ports.
    pub(super) fn bind(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        copy_slot: u8,
    ) -> Result<(), RecordingFailure> {
        let spec = side_spec(&self.leg);
        for (track, stream) in self.streams.iter_mut().enumerate() {
            let index = copy_stream(copy_slot, track);
            let bound = cx.anchor.bind(scope.media, index, StreamKind::Audio, Side::B, spec);
            stream.local = Some(bound.map_err(|_| RecordingFailure::NoPorts)?);
            stream.spec = Some(spec);
        }
        Ok(())
    }

    /// Writes our offer, or our answer to the recorder's offer `asked`.
    pub(super) fn describe(
        &mut self,
        cx: &mut Cx<'_>,
        tracks: &[Track; 2],
        asked: Option<&Sdp<'_>>,
    ) -> Result<Bytes, RecordingFailure> {
        let [Some(first), Some(second)] = self.streams.each_ref().map(|stream| stream.local) else {
            return Err(RecordingFailure::NoPorts);
        };
        let ports = [first, second];
        let address = first.rtp.ip();
        let text = plain_sdp(address, ports, tracks);
        let mut sdp = Sdp::parse(text.as_bytes()).map_err(|_| RecordingFailure::RecorderMedia)?;
        // RFC 3264 §8.3.2: the next party or codec of a track may have another use for a number.
        self.leg.sdp.remember();
        for (track, media) in sdp.media_mut().iter_mut().enumerate() {
            payload_types::keep_meanings(&self.leg.sdp, track, media, true);
        }
        let securities = [self.security(cx, 0, asked)?, self.security(cx, 1, asked)?];
        let anchors = ports.map(|Local { rtp, rtcp }| StreamAnchor::Relay { rtp, rtcp });
        sdp.secure(&securities, &anchors);
        // RFC 3264 §6.1: an answer sends only what the offerer receives.
        for (media, theirs) in
            sdp.media_mut().iter_mut().zip(asked.iter().flat_map(|a| a.streams()))
        {
            if !theirs.active {
                media.reject();
            } else if !theirs.direction.receives() {
                media.set_direction(Direction::Inactive);
            }
        }
        Ok(self.leg.sdp.write(&mut sdp, address))
    }

    /// The protection of a track in our SDP; `None` for plain RTP.
    fn security(
        &self,
        cx: &mut Cx<'_>,
        track: usize,
        asked: Option<&Sdp<'_>>,
    ) -> Result<Option<Box<Security>>, RecordingFailure> {
        let wanted = demanded(&self.leg);
        // A relay that restarts the stream would reuse packet indexes under the old SRTP keys (RFC
        // 3711 §9.1).
        let former = if self.leg.moved { None } else { LegSdp::new(&self.leg.sdp).local(track) };
        // `asked` is `None` when we write an offer. In an answer, the recorder's offer must match the
        // encryption that its trunk demands.
        let security = match (wanted, asked.map(|asked| asked.security(track))) {
            (_, Some(None)) | (None, None) => return Ok(None),
            (Some(wanted), None) => {
                let reader = (&self.leg, track);
                encryption::offered_by_us(cx, wanted, former.as_ref(), reader, &mut None)
            }
            (_, Some(Some(asked))) => {
                let fits = match asked.scheme {
                    Scheme::Plain => wanted != Some(MediaSecurity::Sdes) || !asked.keys.is_empty(),
                    Scheme::Sdes => wanted.is_some(),
                    Scheme::Dtls => false,
                };
                if !fits {
                    return Err(RecordingFailure::RecorderMedia);
                }
                let before = FormerSecurity::default();
                encryption::answered_by_us(cx, &asked, former.as_ref(), &self.leg, before)
            }
        };
        security.map(|ours| Some(Box::new(ours))).map_err(|_| RecordingFailure::RecorderMedia)
    }

    /// Puts an offer and its answer into force. Nothing changes if they do not fit.
    pub(super) fn agree(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        copy_slot: u8,
        ours: &Bytes,
        theirs: &[u8],
    ) -> Result<(), RecordingFailure> {
        let unusable = RecordingFailure::RecorderMedia;
        let our_sdp = Sdp::parse(ours).map_err(|_| unusable)?;
        let their_sdp = Sdp::parse(theirs).map_err(|_| unusable)?;
        if their_sdp.media().len() != self.streams.len() || !their_sdp.has_active_stream() {
            return Err(unusable);
        }
        let [first, second] = [0, 1].map(|track| agreed(&self.leg, &our_sdp, &their_sdp, track));
        let tracks = [first.ok_or(unusable)?, second.ok_or(unusable)?];
        for (remote, _) in &tracks {
            cx.anchor.check(scope.media, remote).map_err(|_| unusable)?;
        }
        for (track, (remote, protection)) in tracks.into_iter().enumerate() {
            let index = copy_stream(copy_slot, track);
            // Protection is set before the address, so that no packet leaves unprotected.
            cx.anchor.protect(scope.media, index, Side::B, &protection).map_err(|_| unusable)?;
            cx.anchor.remote(scope.media, index, Side::B, &remote, true).map_err(|_| unusable)?;
            self.streams[track].remote = Some(remote);
        }
        self.leg.sdp.send_answer(ours.clone());
        self.leg.sdp.receive_answer(Bytes::copy_from_slice(theirs));
        Ok(())
    }

    /// The copy of a track in the formats that the recorder has accepted; `None` if it has declined
    /// the stream, or could not read the side's codec.
    pub(super) fn copy(&self, copy_slot: u8, index: usize, track: &Track) -> Option<RecorderCopy> {
        let stream = u8::try_from(copy_stream(copy_slot, index)).ok()?;
        // Records of earlier releases lack the recorder's SDP. It comes with the next re-INVITE.
        let Some(theirs) = self.leg.sdp.remote() else {
            return track.copy_unchanged(stream);
        };
        let theirs = crate::sdp::formats(theirs);
        let media = theirs.get(index).filter(|media| media.port() != 0)?;
        track.copy(stream, &media.codecs())
    }

    /// Checks that the session in force carries both voices. A recorder may decline a stream (RFC
    /// 7866 §7.2), unless the recording `is_required`.
    pub(super) fn check_tracks(
        &self,
        copy_slot: u8,
        tracks: &[Track; 2],
        is_required: bool,
    ) -> Result<(), RecordingFailure> {
        for (index, (track, stream)) in tracks.iter().zip(&self.streams).enumerate() {
            let is_wanted = is_required || stream.remote.is_some_and(|remote| remote.rtp.is_some());
            if track.is_active && is_wanted && self.copy(copy_slot, index, track).is_none() {
                return Err(RecordingFailure::RecorderMedia);
            }
        }
        Ok(())
    }
}

/// The destination and protection of a track's copies; `None` if the recorder could not read them.
fn agreed(
    leg: &Leg,
    ours: &Sdp<'_>,
    theirs: &Sdp<'_>,
    track: usize,
) -> Option<(Remote, Protection)> {
    let stream = theirs.stream(track)?;
    // A recorder sends no media from which its address could be learned.
    let remote = Remote {
        sends: false,
        latch: Latch::Off,
        rtcp_mux: false,
        ..remote_of(&stream, leg, false)
    };
    if !stream.active {
        let declined = Remote { rtp: None, rtcp: None, receives: false, ..remote };
        return Some((declined, Protection::default()));
    }
    if !shares_codec(ours.media().get(track)?, theirs.media().get(track)?) {
        return None;
    }
    let our_security = ours.security(track)?;
    let their_security = theirs.security(track)?;
    let protection = encryption::protection(&our_security, Some(&their_security));
    let is_plain = our_security.scheme == Scheme::Plain && their_security.scheme == Scheme::Plain;
    (is_plain || matches!(protection.keys, Keys::Sdes(_))).then_some((remote, protection))
}

fn shares_codec(ours: &Media<'_>, theirs: &Media<'_>) -> bool {
    let theirs = theirs.codecs();
    let mut ours = ours.codecs().into_iter().filter(|codec| !codec.is_auxiliary());
    ours.any(|codec| theirs.iter().any(|their| their.is_called(codec.name)))
}
