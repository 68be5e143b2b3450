//! The events of the call to a third party, whose phone is on side B.

use sbc_b2bua::service::{Command, Progress, ServedCall, ServiceContext};
use sbc_contract::media::Side;
use sbc_contract::{EndedBy, SupervisionMode, SupervisionStep, ThirdParty};

use crate::ThirdParties;
use crate::watch::{BY_SBC, ThirdPartyStage, Watch, WatchedCall, tone};

/// The waiting room hangs up.
const HANG_UP: Command = Command::HangUp { by: EndedBy::Caller, reason: None };

impl ThirdParties {
    pub(crate) fn follow_third_party(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
        recorded: &ThirdParty,
    ) -> Vec<Command> {
        if call.progress() == Progress::Ending {
            self.note_end(cx, call);
            return Vec::new();
        }
        if !self.watched_by.contains_key(&call.id()) && !self.begin_watch(cx, call, recorded) {
            return vec![HANG_UP];
        }
        let watched = self.watched_by.get(&call.id());
        match watched.and_then(|watched| self.watches.get_mut(watched)) {
            Some(watch) => watch.serve_third_party(cx, call, recorded),
            None => vec![HANG_UP],
        }
    }

    /// Returns `false` if the watched call has another third party, which two nodes may have invited at once.
    fn begin_watch(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
        recorded: &ThirdParty,
    ) -> bool {
        let has_other =
            |watch: &Watch| !matches!(watch.stage, ThirdPartyStage::Left | ThirdPartyStage::Moved);
        if self.watches.get(&recorded.call).is_some_and(has_other) {
            return false;
        }
        let mut watch = Watch::new(cx.now(), call.key(), recorded.clone());
        // A call that is up at its first event comes from another node, which has announced the mode.
        if call.progress() == Progress::Up {
            watch.announced = Some(recorded.mode);
        }
        self.watches.insert(recorded.call, watch);
        self.watched_by.insert(call.id(), recorded.call);
        cx.revisit(recorded.call);
        true
    }

    fn note_end(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        let Some(&watched) = self.watched_by.get(&call.id()) else { return };
        // The call may have come back from another node while its former transactions end.
        let Some(watch) = self.watches.get_mut(&watched).filter(|it| it.own == call.key()) else {
            return;
        };
        self.watched_by.remove(&call.id());
        watch.stage =
            if cx.may_have_moved(call) { ThirdPartyStage::Moved } else { ThirdPartyStage::Left };
        if matches!(watch.watched, WatchedCall::Here(_)) {
            return cx.revisit(watched);
        }
        if watch.stage == ThirdPartyStage::Left {
            // The watched call has no CDR left to take this entry.
            watch.log(cx, SupervisionStep::Left, BY_SBC.into(), None);
        }
        self.watches.remove(&watched);
    }
}

impl Watch {
    fn serve_third_party(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
        recorded: &ThirdParty,
    ) -> Vec<Command> {
        let mut commands = Vec::new();
        match self.watched {
            _ if self.stage == ThirdPartyStage::Dismissed => return vec![HANG_UP],
            WatchedCall::Here(_) => {}
            WatchedCall::Expected(until) | WatchedCall::Transferred(until) if cx.now() < until => {
                commands.push(Command::WakeAt(until));
            }
            WatchedCall::Expected(_) | WatchedCall::Transferred(_) | WatchedCall::Ended => {
                return vec![HANG_UP];
            }
        }
        if *recorded != self.third_party {
            commands.push(Command::SetThirdParty(Box::new(self.third_party.clone())));
        }
        if call.progress() != Progress::Up {
            return commands;
        }
        if self.stage == ThirdPartyStage::Ringing {
            self.stage = ThirdPartyStage::Connected;
            commands.push(Command::Mix(Side::B, Some(self.mixing_of_third_party())));
            commands.push(Command::Listen(Side::B));
            cx.revisit(self.third_party.call);
        }
        if self.asked_by_key.is_some() {
            cx.revisit(self.third_party.call);
        }
        // The tone is repeated after a takeover. The former node may have failed before it could write a change
        // from `join` to a lower mode, and the third party must learn that both sides still hear it.
        let has_joined = self.third_party.mode == SupervisionMode::Join;
        if has_joined && !self.knows_it_has_joined {
            commands.extend(tone(cx, call, Side::B));
        }
        self.knows_it_has_joined = has_joined;
        commands
    }
}
