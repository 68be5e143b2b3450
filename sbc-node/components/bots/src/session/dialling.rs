//! A call that the bot makes, up to its answer. A probe comes first, so nobody is called for a bot that is
//! down. The WebSocket opens at the answer, as with Twilio: a bot may greet at once, or close an idle one.

use std::time::{Duration, Instant};

use sbc_bot_types::{NotCalled, OutgoingCall, Parameters};
use sbc_sip::sip::{Message, Method, StartLine};

use super::dialog::{Dialog, REPEAT_FOR};
use super::offer::Media;
use super::placeholders::TextContext;
use super::{CallState, LinkCommand, NewCall, Output, Session, Setup, invite};
use crate::protocol::Role;

/// The core may forget a call without a response, when its node leaves the cluster.
const RING_MAX: Duration = Duration::from_secs(300);

pub(super) enum Dialling {
    /// The probe is under way. The INVITE will have these headers.
    Connecting(Parameters),
    Calling {
        until: Instant,
    },
    Cancelled {
        until: Instant,
    },
}

impl Session {
    /// Begins a call of the bot. [`Output::Begun`] follows once.
    ///
    /// # Errors
    /// Its numbers or its headers cannot be sent, or the caller is not one of the bot's numbers.
    pub fn calling(
        now: Instant,
        setup: Setup,
        new: &NewCall,
        call: OutgoingCall,
    ) -> Result<Session, NotCalled> {
        let dialog = Dialog::outgoing(new, &call, &setup.settings, setup.seed)?;
        setup.settings.check_caller(&call.caller)?;
        let (state, media) = (Dialling::Connecting(call.headers), Media::first(&setup));
        let mut session =
            Session::with(now, setup, CallState::Dialling(state), dialog, Role::Party, media);
        session.awaits_begin = true;
        session.detect_if_configured();
        if !session.dial_by_script(now) {
            let url = session.fill_in(&session.setup.settings.url, TextContext::Url);
            session.send_command(LinkCommand::Probe(
                session.handshake(&url, session.setup.settings.timeout),
            ));
        }
        Ok(session)
    }

    pub(super) fn send_invite(&mut self, now: Instant) {
        let CallState::Dialling(Dialling::Connecting(headers)) = &self.call else { return };
        let (invite, seq) = self.dialog.invite(headers, &self.media.sdp(&self.setup, 0));
        self.send_request(now, seq, invite);
        self.call = CallState::Dialling(Dialling::Calling { until: now + RING_MAX });
    }

    fn tell_begin(&mut self, result: Result<(), NotCalled>) {
        if std::mem::take(&mut self.awaits_begin) {
            self.out.push_back(Output::Begun(result));
        }
    }

    /// Ends a call that has no answer.
    pub(super) fn fail_call(&mut self, why: NotCalled) {
        self.tell_begin(Err(why));
        self.stop_bot();
        self.call = CallState::Over;
    }

    /// Takes a response to our INVITE.
    pub(super) fn follow_call(&mut self, now: Instant, response: &Message) {
        let StartLine::Response { status, reason } = response.start_line() else { return };
        let CallState::Dialling(state) = &self.call else {
            // RFC 3261 §13.2.2.4: each copy of the 2xx gets an ACK.
            if (200..300).contains(&status) {
                self.out.push_back(Output::Sip(self.dialog.ack(response)));
            }
            return;
        };
        if status >= 200 || matches!(state, Dialling::Calling { .. }) {
            self.request = None;
        }
        if let Some(consultation) = &mut self.consultation {
            consultation.follow_response(status);
        }
        match status {
            ..200 => self.tell_begin(Ok(())),
            200..300 => {
                self.tell_begin(Ok(()));
                self.take_answer(now, response);
            }
            300.. => {
                self.out.push_back(Output::Sip(self.dialog.ack(response)));
                let (call, reason) = (self.setup.call.clone(), reason.to_owned());
                self.fail_call(NotCalled::Refused { call, status, reason });
            }
        }
    }

    fn take_answer(&mut self, now: Instant, ok: &Message) {
        // RFC 3261 §9.1: the answer may cross our CANCEL.
        let is_cancelled = matches!(self.call, CallState::Dialling(Dialling::Cancelled { .. }));
        self.dialog.confirm(ok);
        self.out.push_back(Output::Sip(self.dialog.ack(ok)));
        if is_cancelled || !self.agree(invite::sdp(ok)) {
            return self.hang_up(now, false);
        }
        self.go_up(now);
        self.begin(now);
    }

    /// Cancels a call that rings too long.
    pub(super) fn watch_dialling(&mut self, now: Instant) {
        match self.call {
            CallState::Dialling(Dialling::Calling { until }) if until <= now => {
                let (cancel, seq) = self.dialog.in_first_transaction(&Method::Cancel);
                self.send_request(now, seq, cancel.finish());
                self.call = CallState::Dialling(Dialling::Cancelled { until: now + REPEAT_FOR });
            }
            CallState::Dialling(Dialling::Cancelled { until }) if until <= now => self.time_out(),
            _ => {}
        }
    }

    pub(super) fn time_out(&mut self) {
        self.fail_call(NotCalled::Unavailable("the node does not answer".to_owned()));
    }
}
