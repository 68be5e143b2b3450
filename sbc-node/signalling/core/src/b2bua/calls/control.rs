//! Call control by an application: it holds a call that is up, or replaces one side by another
//! party.

use super::CallTable;
use super::call::Call;
use crate::b2bua::call::{Initiation, Obstacle};
use crate::b2bua::env::Cx;
use crate::b2bua::media_services::Prompt;
use crate::b2bua::view::CallViews;
use crate::call_id::CallId;
use crate::contract::RecordingAction;
use crate::media::Side;

/// A change to a call that is up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Control {
    /// Stops the media between the sides.
    Hold,
    /// Lets the sides talk again.
    Resume,
    /// Calls another party for the side that stays, by the routes of its trunk. Once that party answers,
    /// it takes the place of the other side. Until then both sides go on talking.
    Connect {
        stays: Side,
        /// A number, a user, or a `sip:`, `sips:` or `tel:` URI.
        to: Box<str>,
    },
    /// Transfers the other side as a REFER of the phone on side `by` would: by the routes, barrings and
    /// limits of its user.
    Refer { by: Side, to: Box<str> },
    /// Plays a prompt to a side, or handles its DTMF.
    Prompt(Side, Prompt),
    /// Starts, pauses, resumes or stops the recording. `by` names who asks, for the event.
    Record { action: RecordingAction, by: Box<str> },
}

impl CallTable {
    pub(crate) fn control(
        &mut self,
        cx: &mut Cx<'_>,
        id: CallId,
        control: &Control,
    ) -> Result<(), Obstacle> {
        let key = self.key_of(id).ok_or(Obstacle::Unknown)?;
        self.with(cx, key, |call, cx| call.control(cx, control)).ok_or(Obstacle::Unknown)?
    }
}

impl Call {
    pub(super) fn may_be_controlled(&self, cx: &Cx<'_>) -> Result<(), Obstacle> {
        if self.phase.up().is_none() || self.media.holds_bye() {
            return Err(Obstacle::NotUp);
        }
        if cx.env.node.lacks_majority() {
            return Err(Obstacle::NoMajority);
        }
        Ok(())
    }

    fn control(&mut self, cx: &mut Cx<'_>, control: &Control) -> Result<(), Obstacle> {
        self.may_be_controlled(cx)?;
        let is_busy = self.view().is_changing();
        match control {
            Control::Prompt(..) if !self.media.is_open() => Err(Obstacle::Unanchored),
            Control::Prompt(side, prompt) => {
                // The relay learns the formats of a plain call only now.
                self.media.services_expected();
                self.process_media(cx);
                self.with_services(|services, call| services.prompt(cx, call, *side, prompt))
            }
            Control::Record { action, by } => {
                self.with_recording(|recording, call| recording.control(cx, call, *action, by))
            }
            Control::Hold | Control::Resume | Control::Connect { .. } | Control::Refer { .. }
                if is_busy =>
            {
                Err(Obstacle::Busy)
            }
            Control::Hold | Control::Resume if !cx.env.config.calls.anchor_media => {
                Err(Obstacle::Unanchored)
            }
            Control::Hold | Control::Resume => {
                for side in Side::BOTH {
                    if self.leg_mut(side).is_some_and(|leg| leg.hold(*control == Control::Hold)) {
                        self.bridge().refresh(cx, side, 0);
                    }
                }
                Ok(())
            }
            Control::Connect { stays, to } => {
                self.bridge().connect_to(cx, Initiation::Connect, *stays, to)
            }
            Control::Refer { by, to } => self.bridge().connect_for(cx, *by, to),
        }
    }
}
