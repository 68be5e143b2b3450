//! The events of a call that has a third party.

use std::sync::Arc;
use std::time::Duration;

use sbc_b2bua::service::{Command, Progress, ServedCall, ServiceContext};
use sbc_contract::media::Side;
use sbc_contract::{Inviter, SupervisionMode, SupervisionRefusal, SupervisionStep};

use crate::ThirdParties;
use crate::rights::{Rights, domains_in};
use crate::watch::{BY_SBC, TAKEOVER_WAIT, ThirdPartyStage, Watch, WatchedCall, tone};

/// The call that continues a transferred one begins at once. None follows a consultation call.
const TRANSFER_WAIT: Duration = Duration::from_secs(1);

impl ThirdParties {
    /// Runs after each event of every call but those to third parties.
    pub(crate) fn follow_watched(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
    ) -> Vec<Command> {
        if self.watches.is_empty() {
            return Vec::new();
        }
        self.follow_transfer(cx, call);
        let Some(watch) = self.watches.get_mut(&call.id()) else { return Vec::new() };
        let before = (watch.stage, watch.watched, watch.third_party.clone());
        let commands = match (call.progress(), watch.watched) {
            (Progress::Up, WatchedCall::Here(_) | WatchedCall::Expected(_)) => {
                watch.watched = WatchedCall::Here(call.key());
                watch.serve_watched(cx, call)
            }
            (Progress::Ending, WatchedCall::Here(key)) if key == call.key() => {
                watch.note_end(cx, call);
                Vec::new()
            }
            (_, _) => return Vec::new(),
        };
        if matches!(watch.stage, ThirdPartyStage::Left | ThirdPartyStage::Moved) {
            self.watches.remove(&call.id());
        } else if before != (watch.stage, watch.watched, watch.third_party.clone()) {
            cx.revisit(watch.own.id());
        }
        commands
    }

    /// Moves a watch to the call that continues the watched one, once that call has both of its parties.
    fn follow_transfer(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        let Some(former) = call.billing().transfer_of else { return };
        let is_transferred = |watch: &Watch| matches!(watch.watched, WatchedCall::Transferred(_));
        if !self.watches.get(&former).is_some_and(is_transferred)
            || call.progress() != Progress::Up
            || !Side::BOTH.into_iter().all(|side| call.is_present(side))
        {
            return;
        }
        let Some(mut watch) = self.watches.remove(&former) else { return };
        watch.third_party.call = call.id();
        watch.watched = WatchedCall::Here(call.key());
        // The new call has a CDR of its own, and its new party has heard no tone.
        watch.announced = None;
        if Rights::enters_other_tenant(cx, call, &watch.former_domains) {
            watch.dismiss(&BY_SBC.into());
        }
        self.watched_by.insert(watch.own.id(), call.id());
        cx.revisit(watch.own.id());
        self.watches.insert(call.id(), watch);
    }
}

impl Watch {
    fn note_end(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        self.watched = if call.is_transferred() {
            // The third party cannot know yet who is in the next call.
            if self.third_party.mode == SupervisionMode::Whisper {
                self.third_party.mode = SupervisionMode::Listen;
            }
            self.changed_by = Some(BY_SBC.into());
            let own = self.third_party.party.rsplit_once('@').map(|(_, domain)| domain);
            self.former_domains = domains_in(call).chain(own).map(Into::into).collect();
            WatchedCall::Transferred(cx.now() + TRANSFER_WAIT)
        } else if cx.may_have_moved(call) {
            WatchedCall::Expected(cx.now() + TAKEOVER_WAIT)
        } else {
            WatchedCall::Ended
        };
    }

    /// Brings the call up to date with the watch.
    fn serve_watched(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) -> Vec<Command> {
        let mut commands = Vec::new();
        self.check_permission(cx, call);
        if let Some(mode) = self.asked_by_key.take() {
            commands.extend(self.take_key(cx, call, mode));
        }
        match self.stage {
            ThirdPartyStage::Connected => {
                commands.extend(self.announce(cx));
                for side in std::mem::take(&mut self.owed_tones) {
                    match tone(cx, call, side) {
                        Some(play) => commands.push(play),
                        None => self.owed_tones.push(side),
                    }
                }
            }
            ThirdPartyStage::Left => {
                let by = self.changed_by.take().unwrap_or_else(|| self.third_party.party.clone());
                commands.push(self.log(cx, SupervisionStep::Left, by, None));
            }
            ThirdPartyStage::Ringing | ThirdPartyStage::Dismissed | ThirdPartyStage::Moved => {}
        }
        for side in Side::BOTH {
            let mixing = self.mixing_of(call, side);
            if call.mixing(side) != mixing.as_ref() {
                commands.push(Command::Mix(side, mixing));
            }
        }
        commands
    }

    /// A transfer or a new configuration may have ended the third party's right to the call, or to its mode.
    fn check_permission(&mut self, cx: &dyn ServiceContext, call: ServedCall<'_>) {
        let by_sbc = || Arc::from(BY_SBC);
        if cx.config().calls.supervision.is_none() || cx.is_emergency(call) {
            return self.dismiss(&by_sbc());
        }
        if self.third_party.inviter != Inviter::Supervisor {
            if !Rights::shares_tenant(cx, &self.third_party.party, domains_in(call)) {
                self.dismiss(&by_sbc());
            }
            return;
        }
        let Some(rights) = Rights::of(cx, call, &self.third_party.party) else {
            return self.dismiss(&by_sbc());
        };
        let mode = self.third_party.mode;
        let may_whisper = self.coached_side(call).is_some_and(|side| rights.covers(side));
        if mode > rights.highest_mode || (mode == SupervisionMode::Whisper && !may_whisper) {
            self.set_mode(SupervisionMode::Listen, &by_sbc());
        }
    }

    /// Changes the mode as the third party has asked by a DTMF digit. Returns the entry for a refusal.
    fn take_key(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
        mode: SupervisionMode,
    ) -> Option<Command> {
        let party = self.third_party.party.clone();
        // The digits of a party that supervises nobody here are no requests. It may be a menu, or a caller's friend.
        let rights = Rights::of(cx, call, &party)?;
        if mode == self.third_party.mode || self.stage != ThirdPartyStage::Connected {
            return None;
        }
        let refusal = match rights.side_to_coach(self.coached_side(call)) {
            _ if mode > rights.highest_mode => SupervisionRefusal::NoRight,
            None if mode == SupervisionMode::Whisper => SupervisionRefusal::NoSide,
            side => {
                if let Some(leg) = side.and_then(|side| call.leg(side)) {
                    self.third_party.coached_tag = leg.dialog().local_tag.clone();
                }
                self.set_mode(mode, &party);
                return None;
            }
        };
        Some(self.log(cx, SupervisionStep::Refused, party, Some(refusal.to_string())))
    }

    /// Logs a new mode, and decides whether the two sides hear a tone for it.
    fn announce(&mut self, cx: &mut dyn ServiceContext) -> Option<Command> {
        let mode = self.third_party.mode;
        let by = self.changed_by.take();
        let former = self.announced.replace(mode);
        if former == Some(mode) && by.is_none() {
            return None;
        }
        let by = by.unwrap_or_else(|| self.third_party.party.clone());
        let policy = cx.config().calls.supervision.as_deref();
        let begins = former.is_none() && policy.is_some_and(|policy| policy.always_plays_tone);
        if begins || (mode == SupervisionMode::Join && former != Some(mode)) {
            self.owed_tones = Side::BOTH.to_vec();
        }
        Some(self.log(cx, SupervisionStep::Connected(mode), by, None))
    }
}
