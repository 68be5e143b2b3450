//! DTMF between SIP INFO, the media and applications.
//!
//! The relay itself translates between RFC 4733 events and in-band tones. It reports a DTMF digit
//! if the other side takes INFO, or if an application wants it.

use std::time::Duration;

use media_types::{DtmfForm, DtmfUse};

use crate::b2bua::call::{
    Call, DialogRef, ExchangeKind, LastDigit, PendingRequest, Phase, Request,
};
use crate::b2bua::dtmf_relay;
use crate::b2bua::env::Cx;
use crate::b2bua::transcode::translates_dtmf;
use crate::contract::AudioEventKind;
use crate::media::{Digit, Side};
use crate::routing::DtmfMode;
use crate::sip::Method;

/// The same DTMF digit in another form within this time is a duplicate.
const DUPLICATE_WITHIN: Duration = Duration::from_millis(800);
/// DTMF digits that may wait for INFO requests to one side. Further ones are dropped and counted.
pub(super) const UNSENT_MAX: usize = 64;

impl Call {
    /// An INFO request. It crosses unchanged unless it has DTMF that the SBC has to translate or
    /// collect.
    pub(crate) fn info(&mut self, cx: &mut Cx<'_>, dialog: DialogRef, pending: PendingRequest) {
        let side = dialog.side;
        let (Some(digit), Some((_, ours)), Some((_, theirs))) = (
            dtmf_relay::read(&pending.request),
            self.media.audio(side),
            self.media.audio(side.other()),
        ) else {
            return self.pass_on(cx, dialog, pending);
        };
        let b = self.leg_at(Side::B, dialog.fork);
        let is_translated = b.is_some_and(|b| translates_dtmf(&self.a, b));
        let mode = self.leg_at(side, dialog.fork).map(|leg| leg.trunk.config.audio.dtmf);
        // A phone that sends RFC 4733 events may send INFO too. The relay passes its events on, so
        // this INFO must not become a second DTMF digit in the media.
        let is_copy = mode != Some(DtmfMode::Info) && ours.dtmf_form == DtmfForm::Events;
        let is_transcoded = is_translated && (!is_copy || theirs.dtmf_form == DtmfForm::Signalled);
        let is_collected = ours.dtmf_use == DtmfUse::Collect;
        let is_new = self.note_digit(cx, side, digit, true);
        if is_new {
            self.digit_for_application(cx, side, digit);
        }
        if !is_transcoded && !is_collected {
            return self.pass_on(cx, dialog, pending);
        }
        self.answer(cx, side, &pending, 200, &[]);
        if is_new && !is_collected {
            self.send_digit(cx, side.other(), digit);
        }
    }

    /// The relay has detected a DTMF digit in the media of a side.
    pub(super) fn digit_in_media(&mut self, cx: &mut Cx<'_>, side: Side, digit: Digit) {
        if !self.note_digit(cx, side, digit, false) {
            return;
        }
        let is_collected = self.media.services(side).is_some_and(|s| s.gather.is_some());
        self.digit_for_application(cx, side, digit);
        let form = self.media.audio(side.other()).map(|(_, other)| other.dtmf_form);
        if form == Some(DtmfForm::Signalled) && !is_collected {
            self.send_digit(cx, side.other(), digit);
        }
    }

    /// Remembers a DTMF digit. Returns `false` if it has already come in the other form.
    fn note_digit(&mut self, cx: &Cx<'_>, side: Side, digit: Digit, by_info: bool) -> bool {
        let last = &mut self.media.services_mut(side).last_digit;
        let is_copy = last.is_some_and(|last| {
            let is_same = last.digit.code == digit.code && last.by_info != by_info;
            is_same && cx.now < last.at + DUPLICATE_WITHIN + duration(digit)
        });
        *last = (!is_copy).then_some(LastDigit { digit, by_info, at: cx.now });
        !is_copy
    }

    fn digit_for_application(&mut self, cx: &mut Cx<'_>, side: Side, digit: Digit) {
        let Some(services) = self.media.services(side) else { return };
        if services.gather.is_some() {
            self.gather_digit(cx, side, digit);
        } else if services.listens {
            self.emit_audio_event(cx, side, AudioEventKind::Digit(digit));
        }
    }

    /// Sends a DTMF digit to a side in the form that this side uses.
    pub(super) fn send_digit(&mut self, cx: &mut Cx<'_>, to: Side, digit: Digit) {
        let Some((index, processing)) = self.media.audio(to) else { return };
        if processing.dtmf_form != DtmfForm::Signalled {
            if cx.anchor.send_digit(self.media.id, index, to, digit).is_err() {
                cx.env.stats.digits_dropped += 1;
            }
            return;
        }
        let unsent = &mut self.media.services_mut(to).unsent;
        if unsent.len() < UNSENT_MAX {
            unsent.push_back(digit);
        } else {
            cx.env.stats.digits_dropped += 1;
        }
    }

    /// Sends the next DTMF digit that waits for each side. One INFO at a time keeps the digits in
    /// order.
    pub(crate) fn send_unsent_digits(&mut self, cx: &mut Cx<'_>) {
        if self.media.services.is_none() {
            return;
        }
        let fork = if matches!(self.phase, Phase::Setup(_)) { self.media.fork } else { 0 };
        for side in Side::BOTH {
            if self.exchanges.iter().any(|e| e.to == side && e.method == Method::Info) {
                continue;
            }
            let services = self.media.services.as_mut();
            let Some(digit) = services.and_then(|s| s.of_mut(side).unsent.pop_front()) else {
                continue;
            };
            let request = Request { fork, ..Request::own(side, Method::Info, ExchangeKind::Plain) };
            if !self.start_exchange(cx, request, |_| dtmf_relay::write(digit)) {
                cx.env.stats.digits_dropped += 1;
            }
        }
    }
}

fn duration(digit: Digit) -> Duration {
    Duration::from_millis(digit.duration_ms.into())
}
