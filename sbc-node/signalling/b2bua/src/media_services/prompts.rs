//! Prompts that an application plays to one side of a call, and the DTMF that it collects from it.

use std::sync::Arc;
use std::time::Duration;

use super::dtmf::UNSENT_MAX;
use super::raise;
use crate::call::{CallTimer, Gathering, Services};
use crate::call_id::CallId;
use crate::contract::{AudioEventKind, DIGITS_MAX, DtmfDigits, GatherEnd, Obstacle, Prompt};
use crate::env::Cx;
use crate::media::{Digit, Play, PlayMode, Side};
use crate::offer_answer::Media;
use crate::routing::TrunkConfig;
use crate::service::{self, ServedCall};
use crate::view::{CallView, FeatureCommand, Progress};

/// The duration of a DTMF digit that an application sends.
const DIGIT_MS: u16 = 120;
/// The longest wait for the end of a prompt, in case the relay's report is lost.
const PROMPT_MAX: Duration = Duration::from_secs(600);

const _: () = assert!(DIGITS_MAX <= UNSENT_MAX);

impl Services {
    pub(crate) fn prompt(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        side: Side,
        prompt: &Prompt,
    ) -> Result<(), Obstacle> {
        if call.media.audio(side).is_none() {
            return Err(Obstacle::Unreadable);
        }
        match prompt {
            Prompt::Play { sound, repeat } => self.play(cx, side, sound, *repeat),
            Prompt::Gather { sound, count, end_key, timeout } => {
                self.end_gather(cx, call.key.id, side, GatherEnd::Stopped);
                let keys = DtmfDigits::default();
                let count = (*count).clamp(1, DIGITS_MAX);
                let gathering =
                    Gathering { keys, count, end_key: *end_key, timeout: *timeout, timer: None };
                self.of_mut(side).gather = Some(gathering);
                if let Some(sound) = sound {
                    self.play(cx, side, sound, false);
                }
                self.wait_for_digit(cx, call, side, sound.is_some());
            }
            Prompt::Listen => self.of_mut(side).listens = true,
            Prompt::Send(keys) => {
                let digits: Option<Vec<Digit>> =
                    keys.0.chars().map(|key| Digit::new(key, DIGIT_MS)).collect();
                let digits = digits.filter(|digits| (1..=DIGITS_MAX).contains(&digits.len()));
                for digit in digits.ok_or(Obstacle::Keys)? {
                    self.send_digit(cx, call, side, digit);
                }
            }
            Prompt::Stop => {
                self.end_gather(cx, call.key.id, side, GatherEnd::Stopped);
                self.of_mut(side).play = None;
                self.of_mut(side).listens = false;
            }
        }
        Ok(())
    }

    fn play(&mut self, cx: &Cx<'_>, side: Side, sound: &Arc<str>, repeat: bool) {
        let sound = sound.clone();
        let play = Play { sound, began_ms: cx.unix_ms(), repeat, mode: PlayMode::Replace };
        self.of_mut(side).play = Some(play);
    }

    /// The relay has ended the audio file of a side that began at `began_ms`.
    pub(crate) fn played(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        side: Side,
        began_ms: u64,
    ) -> Option<FeatureCommand> {
        // Another audio file may have replaced it since.
        let play = self.of_mut(side).play.take_if(|play| play.began_ms == began_ms)?;
        // The callee's audio has ended ringback. The next 180 begins it again (RFC 3960 §3.2).
        if play.mode == PlayMode::Until {
            return None;
        }
        // The warning tone is not an application's prompt, so its end raises no `call.played` event.
        if *play.sound == *TrunkConfig::WARNING_TONE {
            return None;
        }
        if call.progress() != Progress::Up {
            return Some(FeatureCommand::Refuse);
        }
        raise(cx, call.key.id, side, AudioEventKind::Played(play.sound));
        self.wait_for_digit(cx, call, side, false);
        None
    }

    /// Starts the timeout for the next DTMF digit, which does not run while the prompt `plays`.
    fn wait_for_digit(&mut self, cx: &mut Cx<'_>, call: CallView<'_>, side: Side, plays: bool) {
        let Some(gathering) = &mut self.of_mut(side).gather else { return };
        let wait = if plays { PROMPT_MAX } else { gathering.timeout };
        cx.disarm(&mut gathering.timer);
        gathering.timer = Some(cx.arm(cx.now + wait, call.key, CallTimer::Gather(side)));
    }

    /// Gives a DTMF digit to the application, if it collects or listens.
    pub(super) fn offer_digit(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        side: Side,
        digit: Digit,
    ) {
        if digit.is_flash() {
            return;
        }
        let id = call.key.id;
        let services = self.of_mut(side);
        let Some(gathering) = &mut services.gather else {
            service::each_of_calls(cx, |service, _| service.digit(ServedCall(call), digit));
            if services.listens {
                raise(cx, id, side, AudioEventKind::Digit(digit));
            }
            return;
        };
        services.play = None;
        if gathering.end_key == Some(digit.key()) {
            return self.end_gather(cx, id, side, GatherEnd::EndKey);
        }
        gathering.keys.0.push(digit.key());
        if gathering.keys.0.len() >= gathering.count {
            return self.end_gather(cx, id, side, GatherEnd::Complete);
        }
        self.wait_for_digit(cx, call, side, false);
    }

    /// Gives the application the DTMF digits so far, if any are being collected.
    pub(crate) fn end_gather(&mut self, cx: &mut Cx<'_>, call: CallId, side: Side, end: GatherEnd) {
        let Some(mut gathering) = self.of_mut(side).gather.take() else { return };
        cx.disarm(&mut gathering.timer);
        raise(cx, call, side, AudioEventKind::Gathered { keys: gathering.keys, end });
    }
}

impl Media {
    /// Ends the wait of a BYE for DTMF, if there is one.
    pub(crate) fn release_bye(&mut self, cx: &mut Cx<'_>) -> Option<FeatureCommand> {
        let mut services = self.take_services()?;
        let command = services.release_bye(cx);
        self.return_services(services);
        command
    }

    /// Ends all services, because the call ends or leaves this node.
    pub(crate) fn end_services(&mut self, cx: &mut Cx<'_>) {
        let Some(mut services) = self.take_services() else { return };
        for side in Side::BOTH {
            services.end_gather(cx, CallId(self.id().0), side, GatherEnd::Interrupted);
        }
        services.release_bye(cx);
    }
}
