//! The shared lines of a shard's calls. The operations are in `setup/lines.rs` and `served/lines.rs`.

use super::Cx;
use crate::call::Leg;
use crate::contract::{Config, WatchReport};
use crate::lines::{AppearanceState, Holder, LineName, LineReport, LineUse, PhoneId};
use crate::media::StreamKind;
use crate::presence::Presence;
use crate::sdp::{Direction, Sdp};

/// The shared line of a user.
pub(crate) struct SharedLine<'a> {
    pub(crate) name: &'a str,
    pub(crate) keys: u8,
}

/// The knowledge about a call that its legs lack. None of it is replicated: the line's row has its results.
#[derive(Debug, Default)]
pub struct CallLines {
    /// The key in the caller's INVITE.
    pub(crate) wanted: Option<u8>,
    /// The holders whose key passes to the phone of leg B.
    pub(crate) predecessors: Vec<Holder>,
    /// Of sides A and B; `None` unless the side has held the call while it was on this node.
    pub(crate) holds: [Option<Hold>; 2],
    /// Of sides A and B; set while a re-INVITE without SDP is open, whose ACK may put the call on hold.
    pub(crate) possible_holds: [Option<Hold>; 2],
    pub(crate) reported: Vec<LineUse>,
}

/// The last hold that a phone has asked for.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) is_private: bool,
    /// The phone has resumed since, or offered to.
    pub(crate) is_withdrawn: bool,
}

/// The direction of the audio in an SDP, as its writer sees it.
pub(crate) fn audio_direction(sdp: &[u8]) -> Option<Direction> {
    let sdp = Sdp::parse(sdp).ok()?;
    let audio = sdp.streams().find(|stream| stream.active && stream.kind == StreamKind::Audio);
    audio.map(|stream| stream.direction)
}

/// The state of the key of a phone that is connected; see [`LineUse::state`].
pub(crate) fn connected_state(leg: &Leg, hold: Option<Hold>) -> Option<AppearanceState> {
    let direction = leg.sdp.in_force().1.and_then(|sdp| audio_direction(sdp));
    let Some(direction) = direction.filter(|direction| !direction.receives()) else {
        return Some(AppearanceState::Active);
    };
    // A phone also answers `inactive` when the other party holds (RFC 3264 §6.1).
    Some(match hold? {
        Hold { is_withdrawn: true, .. } if !direction.sends() => AppearanceState::Active,
        Hold { is_private: true, .. } => AppearanceState::HeldPrivate,
        Hold { is_private: false, .. } => AppearanceState::Held,
    })
}

pub(crate) fn holder_of(presence: &Presence, leg: &Leg) -> Holder {
    presence.holder_of_dialog(&leg.dialog.call_id, &leg.dialog.remote_tag)
}

fn line_of<'c>(config: &'c Config, aor: &str) -> Option<SharedLine<'c>> {
    let registrar = config.registrar.as_ref().filter(|_| config.has_shared_lines())?;
    let user = registrar.users.owner(registrar.users.resolve(aor))?;
    let is_own = registrar.policy.upstream_of(aor.rsplit('@').next()?).is_none();
    let line = SharedLine { name: user.aors.first()?, keys: user.appearances };
    (is_own && line.keys > 0).then_some(line)
}

impl Cx<'_> {
    /// The shared line of a user, by any of its addresses. A core registrar keeps the lines of its own users.
    pub(crate) fn shared_line(&self, aor: &str) -> Option<SharedLine<'_>> {
        line_of(&self.env.config, aor)
    }

    /// Ends the subscriptions to lines that a change of the users has removed or renamed.
    pub(crate) fn end_former_lines(&mut self) {
        let (Some(presence), config) = (&mut self.users.presence, &self.env.config) else { return };
        presence.keep_lines(self.now, |aor| line_of(config, aor).is_some_and(|it| it.name == aor));
    }

    pub(crate) fn report_line(&mut self, report: LineReport) {
        self.env.report_watched(WatchReport::Line(report));
    }

    /// Ends the seizure of a phone whose call has ended before it had the key. Phones do not end it themselves
    /// once they have dialled.
    pub(crate) fn release_seizure(&mut self, line: LineName, phone: PhoneId) {
        let Some(presence) = &self.users.presence else { return };
        let mut appearances = presence.appearances(&line).iter();
        if let Some(seized) = appearances.find(|it| it.state == AppearanceState::Seized(phone)) {
            self.report_line(LineReport::Released(line, seized.holder));
        }
    }
}
