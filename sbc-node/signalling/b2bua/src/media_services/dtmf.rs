//! DTMF between SIP INFO, the media and applications.
//!
//! The relay itself translates between RFC 4733 events and in-band tones. It reports a DTMF digit
//! if the other side takes INFO, or if an application wants it.

use std::time::Duration;

use media_types::DtmfForm;

use crate::call::{CallTimer, DialogRef, HeldBye, LastDigit, Services};
use crate::env::Cx;
use crate::media::{Digit, Side};
use crate::offer_answer::transcode::translates_dtmf;
use crate::routing::DtmfMode;
use crate::sip::{Message, dtmf_relay};
use crate::view::{CallView, FeatureCommand, Progress};

/// The same DTMF digit in another form within this time is a duplicate.
const DUPLICATE_WITHIN: Duration = Duration::from_millis(800);
/// DTMF digits that may wait for INFO requests to one side. Further ones are dropped and counted.
pub(super) const UNSENT_MAX: usize = 64;
/// The time by which the relay may begin a run of DTMF digits late.
const LEAD_IN: Duration = Duration::from_millis(200);
/// The longest time for which a BYE waits for DTMF.
const BYE_WAIT_MAX: Duration = Duration::from_secs(10);

/// The DTMF digit in an INFO, if the relay can read the audio of both sides.
pub(crate) fn digit_in(call: CallView<'_>, info: &Message) -> Option<Digit> {
    // Noting a digit is a service, which would end direct media.
    if call.media.is_direct()
        && call.media.all_services().is_none()
        && call.progress() == Progress::Up
    {
        return None;
    }
    let digit = dtmf_relay::read(info)?;
    Side::BOTH.iter().all(|side| call.media.audio(*side).is_some()).then_some(digit)
}

impl Services {
    /// A side has sent a DTMF digit by INFO. Returns whether the SBC has translated or collected
    /// it; otherwise the INFO crosses unchanged.
    pub(crate) fn takes_info(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        DialogRef { side, fork, .. }: DialogRef,
        digit: Digit,
    ) -> bool {
        let form = |side| call.media.audio(side).map(|(_, audio)| audio.dtmf_form);
        // A hook flash has no tone, and between two users of INFO it keeps its spelling.
        let stays_info = matches!(
            (form(side), form(side.other())),
            (_, Some(DtmfForm::Inband)) | (Some(DtmfForm::Signalled), Some(DtmfForm::Signalled))
        );
        if digit.is_flash() && stays_info {
            return false;
        }
        let b = call.leg_at(Side::B, fork);
        let is_translated = b.is_some_and(|b| translates_dtmf(call.a, b));
        let mode = call.leg_at(side, fork).map(|leg| leg.trunk.config.audio.dtmf);
        // A phone that sends RFC 4733 events may send INFO too. The relay passes its events on, so
        // this INFO must not become a second DTMF digit in the media.
        let is_copy = mode != Some(DtmfMode::Info) && form(side) == Some(DtmfForm::Events);
        let is_transcoded =
            is_translated && (!is_copy || form(side.other()) == Some(DtmfForm::Signalled));
        let is_collected = self.of(side).gather.is_some() && !digit.is_flash();
        if self.note_digit(cx, side, digit, true) {
            self.offer_digit(cx, call, side, digit);
            if is_transcoded && !is_collected {
                self.send_digit(cx, call, side.other(), digit);
            }
        }
        is_transcoded || is_collected
    }

    /// The relay has detected a DTMF digit in the media of a side.
    pub(crate) fn digit_in_media(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        side: Side,
        digit: Digit,
    ) {
        if !self.note_digit(cx, side, digit, false) {
            return;
        }
        let is_collected = self.of(side).gather.is_some() && !digit.is_flash();
        self.offer_digit(cx, call, side, digit);
        let form = call.media.audio(side.other()).map(|(_, other)| other.dtmf_form);
        if form == Some(DtmfForm::Signalled) && !is_collected {
            self.send_digit(cx, call, side.other(), digit);
        }
    }

    /// Remembers a DTMF digit. Returns `false` if it has already come in the other form.
    fn note_digit(&mut self, cx: &Cx<'_>, side: Side, digit: Digit, by_info: bool) -> bool {
        let last = &mut self.of_mut(side).last_digit;
        let is_copy = last.is_some_and(|last| {
            let is_same = last.digit.code == digit.code && last.by_info != by_info;
            is_same && cx.now < last.at + DUPLICATE_WITHIN + duration(digit)
        });
        *last = (!is_copy).then_some(LastDigit { digit, by_info, at: cx.now });
        !is_copy
    }

    /// Sends a DTMF digit to a side in the form that this side uses.
    pub(super) fn send_digit(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        to: Side,
        digit: Digit,
    ) {
        let Some((index, processing)) = call.media.audio(to) else { return };
        let services = self.of_mut(to);
        if processing.dtmf_form == DtmfForm::Signalled {
            if services.unsent.len() < UNSENT_MAX {
                services.unsent.push_back(digit);
            } else {
                cx.env.stats.digits_dropped += 1;
            }
        } else if cx.anchor.send_digit(call.media.id(), index, to, digit).is_ok() {
            let busy = services.written_at.filter(|at| *at > cx.now);
            let begins = busy.unwrap_or(cx.now + LEAD_IN);
            services.written_at = Some(begins + digit.writing_time());
        } else {
            cx.env.stats.digits_dropped += 1;
        }
    }

    /// Keeps the BYE of a side while DTMF is on its way to the other one, as when a dial plan sends
    /// a code and hangs up. Returns whether it does.
    pub(crate) fn holds_bye(
        &mut self,
        cx: &mut Cx<'_>,
        call: CallView<'_>,
        side: Side,
        bye: &Message,
    ) -> bool {
        let other = self.of(side.other());
        let is_waiting = !other.unsent.is_empty() || other.written_at.is_some_and(|at| at > cx.now);
        if !is_waiting || call.progress() != Progress::Up || call.is_transferring() {
            return false;
        }
        let limit = cx.now + BYE_WAIT_MAX;
        let until = match other.written_at {
            Some(at) if other.unsent.is_empty() => at.min(limit),
            Some(_) | None => limit,
        };
        let timer = Some(cx.arm(until, call.key, CallTimer::HeldBye));
        self.bye = Some(HeldBye { side, request: bye.clone(), at: cx.now, timer });
        true
    }

    /// Stops waiting for DTMF. Returns the command that ends the call, if a BYE was held.
    pub(crate) fn release_bye(&mut self, cx: &mut Cx<'_>) -> Option<FeatureCommand> {
        let HeldBye { side, request, at, mut timer } = self.bye.take()?;
        let at_ms = cx.env.clock.unix_ms(at);
        cx.disarm(&mut timer);
        Some(FeatureCommand::HangUp { side, bye: request, at_ms })
    }

    /// Whether [`Services::update`] may have a command to give.
    pub(crate) fn has_work(&self) -> bool {
        self.bye.is_some() || Side::BOTH.iter().any(|side| !self.of(*side).unsent.is_empty())
    }

    /// Runs after every event. One INFO at a time keeps the DTMF digits in order.
    pub(crate) fn update(&mut self, cx: &mut Cx<'_>, call: CallView<'_>) -> Vec<FeatureCommand> {
        let mut commands = Vec::new();
        for to in Side::BOTH {
            if call.has_open_info(to) {
                continue;
            }
            let services = self.of_mut(to);
            let is_written = services.written_at.is_none_or(|at| at <= cx.now);
            if let Some(digit) = services.unsent.pop_front() {
                // A side that has hung up has no dialog for an INFO.
                if self.bye.as_ref().is_none_or(|bye| bye.side != to) {
                    commands.push(FeatureCommand::SendInfo { to, digit });
                }
            } else if is_written && self.bye.as_ref().is_some_and(|bye| bye.side != to) {
                commands.extend(self.release_bye(cx));
            }
        }
        commands
    }
}

fn duration(digit: Digit) -> Duration {
    Duration::from_millis(digit.duration_ms.into())
}
