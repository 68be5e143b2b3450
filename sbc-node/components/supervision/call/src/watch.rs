//! The state that links the call of a third party with the call that it watches.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sbc_b2bua::service::{CallKey, Command, ServedCall, ServiceContext};
use sbc_contract::media::{Mixing, Play, PlayMode, Side, VoiceId};
use sbc_contract::routing::TrunkConfig;
use sbc_contract::{Event, SupervisionEntry, SupervisionMode, SupervisionStep, ThirdParty};

/// The time in which the watched call must follow the third party's call to another node.
pub(crate) const TAKEOVER_WAIT: Duration = Duration::from_secs(10);
/// The author of the steps that nobody has asked for.
pub(crate) const BY_SBC: &str = "sbc";

#[derive(Debug)]
pub(crate) struct Watch {
    /// The call to the third party.
    pub(crate) own: CallKey,
    /// The state that the record of that call shall have.
    pub(crate) third_party: ThirdParty,
    pub(crate) stage: ThirdPartyStage,
    pub(crate) watched: WatchedCall,
    /// The mode that the third party has asked for by a DTMF digit, until the rights are checked.
    pub(crate) asked_by_key: Option<SupervisionMode>,
    /// The mode that the watched call knows: its CDR lists it, and its sides have heard any tone.
    pub(crate) announced: Option<SupervisionMode>,
    /// The account, user or bot that has asked for the last change, if the CDR lacks that change.
    pub(crate) changed_by: Option<Arc<str>>,
    /// The third party has heard the tone which says that both sides hear it.
    pub(crate) knows_it_has_joined: bool,
    /// The sides that have yet to hear a tone, because they hear a prompt.
    pub(crate) owed_tones: Vec<Side>,
    /// The domains of the users in a call that has been transferred.
    pub(crate) former_domains: Vec<Box<str>>,
}

/// The progress of the call to the third party.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ThirdPartyStage {
    Ringing,
    Connected,
    /// Nothing is mixed any more, and the call ends at its next event.
    Dismissed,
    /// The call has ended, and the watched call has yet to learn that.
    Left,
    /// The same for a call that another node may continue.
    Moved,
}

/// The whereabouts of the watched call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WatchedCall {
    Here(CallKey),
    /// It may come from another node until this time.
    Expected(Instant),
    /// It has ended by a transfer, and another call may continue it until this time.
    Transferred(Instant),
    Ended,
}

impl Watch {
    pub(crate) fn new(now: Instant, own: CallKey, third_party: ThirdParty) -> Watch {
        Watch {
            own,
            third_party,
            stage: ThirdPartyStage::Ringing,
            watched: WatchedCall::Expected(now + TAKEOVER_WAIT),
            asked_by_key: None,
            announced: None,
            changed_by: None,
            knows_it_has_joined: false,
            owed_tones: Vec::new(),
            former_domains: Vec::new(),
        }
    }

    /// The voice of a side of the watched call, or of the third party for `None`.
    fn voice(&self, side: Option<Side>) -> VoiceId {
        let speaker = match side {
            Some(Side::A) => 0,
            Some(Side::B) => 1,
            None => 2,
        };
        VoiceId { group: self.own.id().0, speaker }
    }

    /// The third party always hears both sides. Each side's own mixing decides whether it hears the third party.
    pub(crate) fn mixing_of_third_party(&self) -> Mixing {
        Mixing {
            speaks_as: Some(self.voice(None)),
            hears: Side::BOTH.into_iter().map(|side| self.voice(Some(side))).collect(),
            is_recorded: false,
        }
    }

    /// The mixing of a side of the watched call. No other code lets a side hear the third party.
    pub(crate) fn mixing_of(&self, call: ServedCall<'_>, side: Side) -> Option<Mixing> {
        if self.stage != ThirdPartyStage::Connected {
            return None;
        }
        let mode = self.third_party.mode;
        let hears = match mode {
            SupervisionMode::Listen => false,
            SupervisionMode::Whisper => self.coached_side(call) == Some(side),
            SupervisionMode::Join => true,
        };
        Some(Mixing {
            // A pause of the recording protects a card number from the third party too.
            speaks_as: (!call.is_recording_paused()).then(|| self.voice(Some(side))),
            hears: hears.then(|| self.voice(None)).into_iter().collect(),
            // The audio that the caller hears is in the callee's channel of the file.
            is_recorded: mode == SupervisionMode::Join && side == Side::A,
        })
    }

    /// `None` if the party that was coached has left by a transfer.
    pub(crate) fn coached_side(&self, call: ServedCall<'_>) -> Option<Side> {
        let tag = &self.third_party.coached_tag;
        Side::BOTH
            .into_iter()
            .find(|side| call.leg(*side).is_some_and(|leg| leg.dialog().local_tag == *tag))
    }

    pub(crate) fn set_mode(&mut self, mode: SupervisionMode, by: &Arc<str>) {
        self.third_party.mode = mode;
        self.changed_by = Some(by.clone());
    }

    /// Ends the mixing at the next event of the watched call, and the third party's call at its own.
    pub(crate) fn dismiss(&mut self, by: &Arc<str>) {
        if matches!(self.stage, ThirdPartyStage::Ringing | ThirdPartyStage::Connected) {
            self.stage = ThirdPartyStage::Dismissed;
            self.changed_by = Some(by.clone());
        }
    }

    /// Writes a step of this third party to the audit log, and returns it for the CDR of the watched call.
    pub(crate) fn log(
        &self,
        cx: &mut dyn ServiceContext,
        step: SupervisionStep,
        by: Arc<str>,
        reason: Option<String>,
    ) -> Command {
        let party = self.third_party.party.clone();
        let reason = reason.map(Into::into);
        let entry = Box::new(SupervisionEntry { at_ms: cx.unix_ms(), step, party, by, reason });
        cx.raise(Event::Supervision { call: Some(self.third_party.call), entry: entry.clone() });
        Command::LogThirdParty(entry)
    }
}

/// The tone that tells a party about a change. `None` while the side hears a prompt, which the tone would end.
pub(crate) fn tone(cx: &dyn ServiceContext, call: ServedCall<'_>, side: Side) -> Option<Command> {
    let sound = TrunkConfig::WARNING_TONE.into();
    let play = Play { sound, began_ms: cx.unix_ms(), repeat: false, mode: PlayMode::Replace };
    call.playing(side).is_none().then_some(Command::Play(side, play))
}
