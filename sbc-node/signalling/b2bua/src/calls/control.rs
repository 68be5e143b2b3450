//! Call control by an application: it holds a call that is up, or replaces one side by another
//! party.

use super::CallTable;
use super::call::Call;
use crate::call::Initiation;
use crate::call_id::CallId;
use crate::contract::{Control, Obstacle, SupervisionRefusal};
use crate::env::Cx;
use crate::media::Side;
use crate::view::CallViews;

impl CallTable {
    pub fn control(
        &mut self,
        cx: &mut Cx<'_>,
        id: CallId,
        control: &Control,
    ) -> Result<(), Obstacle> {
        let key = self.key_of(id).ok_or(Obstacle::Unknown)?;
        if cx.env.node.gate.is_paused(key) {
            let lacks_majority = cx.env.node.lacks_majority();
            return Err(if lacks_majority { Obstacle::NoMajority } else { Obstacle::Busy });
        }
        if let Control::ThirdParty(_) = control {
            let disabled = Err(SupervisionRefusal::Disabled.into());
            return self.control_by_service(cx, key, control).unwrap_or(disabled);
        }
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
        if !matches!(control, Control::Capture(_)) {
            self.may_be_controlled(cx)?;
        }
        let is_busy = self.view().is_changing();
        match control {
            Control::Prompt(..) if !self.media.is_open() => Err(Obstacle::Unanchored),
            Control::Prompt(side, prompt) => {
                // The relay learns the formats of a plain call only now.
                self.media.services_expected();
                self.process_media(cx);
                self.with_services(|services, call| services.prompt(cx, call, *side, prompt))
            }
            Control::ThirdParty(_) => Err(SupervisionRefusal::Disabled.into()),
            Control::Capture(content) => self.control_capture(cx, *content),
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
