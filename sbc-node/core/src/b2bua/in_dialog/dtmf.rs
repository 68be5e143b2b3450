//! The keys of a keypad between SIP INFO, the media and applications.
//!
//! The relay converts between telephone events and tones itself. It reports a key if the other side
//! takes INFO, or if an application wants it.

use std::time::Duration;

use media_types::{DtmfForm, DtmfUse};

use crate::b2bua::call::{Call, DialogRef, ExchangeKind, LastKey, PendingRequest, Phase, Request};
use crate::b2bua::dtmf_relay;
use crate::b2bua::env::Cx;
use crate::b2bua::transcode::translates_dtmf;
use crate::contract::AudioNews;
use crate::media::{Digit, Side};
use crate::routing::DtmfMode;
use crate::sip::Method;

/// The same key in another form within this time is the same press.
const SAME_PRESS: Duration = Duration::from_millis(800);
/// Keys that wait for INFO requests to one side. Further ones are dropped and counted.
pub(super) const UNSENT_MAX: usize = 64;

impl Call {
    /// An INFO request. It crosses unchanged unless it has a key that the SBC has to convert or collect.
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
        // A phone with telephone events may send INFO too. The relay passes its events on, so this
        // INFO must not become a second key in the media.
        let is_copy = mode != Some(DtmfMode::Info) && ours.dtmf_form == DtmfForm::Events;
        let is_transcoded = is_translated && (!is_copy || theirs.dtmf_form == DtmfForm::Signalled);
        let is_collected = ours.dtmf_use == DtmfUse::Collect;
        let is_new = self.note_key(cx, side, digit, true);
        if is_new {
            self.key_for_application(cx, side, digit);
        }
        if !is_transcoded && !is_collected {
            return self.pass_on(cx, dialog, pending);
        }
        self.answer(cx, side, &pending, 200, &[]);
        if is_new && !is_collected {
            self.send_key(cx, side.other(), digit);
        }
    }

    /// The relay has found a key in the media of a side.
    pub(super) fn key_in_media(&mut self, cx: &mut Cx<'_>, side: Side, digit: Digit) {
        if !self.note_key(cx, side, digit, false) {
            return;
        }
        let is_collected = self.media.services(side).is_some_and(|s| s.gather.is_some());
        self.key_for_application(cx, side, digit);
        let form = self.media.audio(side.other()).map(|(_, other)| other.dtmf_form);
        if form == Some(DtmfForm::Signalled) && !is_collected {
            self.send_key(cx, side.other(), digit);
        }
    }

    /// Remembers a key. Returns `false` if the same press has come in the other form.
    fn note_key(&mut self, cx: &Cx<'_>, side: Side, digit: Digit, by_info: bool) -> bool {
        let last = &mut self.media.services_mut(side).last_key;
        let is_copy = last.is_some_and(|last| {
            let is_same = last.digit.code == digit.code && last.by_info != by_info;
            is_same && cx.now < last.at + SAME_PRESS + duration(digit)
        });
        *last = (!is_copy).then_some(LastKey { digit, by_info, at: cx.now });
        !is_copy
    }

    fn key_for_application(&mut self, cx: &mut Cx<'_>, side: Side, digit: Digit) {
        let Some(services) = self.media.services(side) else { return };
        if services.gather.is_some() {
            self.gather_key(cx, side, digit);
        } else if services.listens {
            self.tell(cx, side, AudioNews::Digit(digit));
        }
    }

    /// Sends a key to a side in its own form.
    pub(super) fn send_key(&mut self, cx: &mut Cx<'_>, to: Side, digit: Digit) {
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

    /// Sends the next key that waits for each side. One INFO at a time keeps the keys in order.
    pub(crate) fn send_unsent_keys(&mut self, cx: &mut Cx<'_>) {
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
