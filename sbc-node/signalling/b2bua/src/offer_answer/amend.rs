//! Changes that the SBC makes to its own SDP on one leg: hold by an application, and the recording
//! indication. Each returns whether the peer needs a re-INVITE.

use super::answer::indicated;
use super::hold_music;
use crate::call::{Leg, Revision};
use crate::contract::RecordingState;
use crate::sdp::{Direction, Media, Sdp};

impl Leg {
    /// Turns all media off, or on again.
    pub(crate) fn hold(&mut self, on: bool) -> bool {
        if self.sdp.is_fixed() {
            // The peer goes on sending, and the relay drops its media.
            self.sdp.hold_untold(on);
            self.moved = true;
            return true;
        }
        self.amend(|leg, sdp| {
            let wanted = |media: &Media<'_>| match on {
                true => hold_music::held(leg, media),
                false => Direction::SendRecv,
            };
            let mut streams = sdp.streams().zip(sdp.media());
            let changes = streams.any(|(s, media)| s.active && s.direction != wanted(media));
            drop(streams);
            for media in sdp.media_mut().iter_mut().filter(|media| media.port() != 0) {
                media.set_direction(wanted(media));
            }
            changes
        })
    }

    /// Gives a recording-aware peer the state of the recording (RFC 7866 §7.1.2). `other` is the SDP
    /// of the other side, which may record too.
    pub(crate) fn indicate(&mut self, state: RecordingState, other: Option<&[u8]>) -> bool {
        if !self.peer.record_aware {
            return false;
        }
        let state = indicated(state, other.unwrap_or_default()).as_str();
        self.amend(|_, sdp| {
            let changes = sdp.attribute("record").unwrap_or(RecordingState::Off.as_str()) != state;
            sdp.set_attribute("record", state);
            changes
        })
    }

    /// Makes the next version of our SDP, if `change` says that it differs.
    fn amend(&mut self, change: impl FnOnce(&Leg, &mut Sdp<'_>) -> bool) -> bool {
        // The peer of a fixed session accepts no re-INVITE, so it cannot be told.
        if self.sdp.is_fixed() {
            return false;
        }
        let Some(said) = self.sdp.local().cloned() else { return false };
        let Ok(mut sdp) = Sdp::parse(&said) else { return false };
        if !change(self, &mut sdp) {
            return false;
        }
        let text = self.sdp.redraft(&mut sdp);
        self.sdp.revise(text, Revision::Own);
        // The re-INVITE is repeated until the peer knows the new SDP.
        self.moved = true;
        true
    }
}
