//! The SIP of a session: answers the core's requests, and sends BYE and REFER.

use std::time::Instant;

use bytes::Bytes;
use sbc_sip::sip::{HeaderName, Message, Method};

use super::dialog::Repeated;
use super::hearing::Hearing;
use super::invite::sdp;
use super::{CallState, Output, Session, offer};
use crate::twilio::Parameters;

/// Our CSeq must stay below that of the gateway after the next takeover.
const TRANSFERS_MAX: u32 = 32;

impl Session {
    pub(super) fn receive_sip(&mut self, now: Instant, message: &Message) {
        let Ok(cseq) = message.cseq() else { return };
        match message.method() {
            None => self.receive_response(cseq.number, message.status().unwrap_or(500)),
            Some(Method::Invite) => self.receive_invite(now, cseq.number, message),
            Some(Method::Ack) => {
                let is_awaited = self.ok.take_if(|ok| ok.seq == cseq.number).is_some();
                if is_awaited && matches!(self.call, CallState::Answered) {
                    self.call = CallState::Up(
                        self.role.tracks().iter().map(|_| Hearing::new(now)).collect(),
                    );
                }
            }
            Some(Method::Cancel) => {
                self.respond(message, 200);
                self.refuse(487, "");
            }
            Some(Method::Bye) => {
                self.respond(message, 200);
                self.stop_bot();
                self.call = CallState::Over;
            }
            Some(Method::Notify) => {
                self.respond(message, 200);
                // After a success the core sends BYE.
                if let Some(status @ 300..) = status_in(message.body()) {
                    self.fail_transfer(status);
                }
            }
            Some(Method::Options | Method::Info) => self.respond(message, 200),
            Some(_) => self.respond(message, 501),
        }
    }

    fn respond(&mut self, request: &Message, status: u16) {
        self.out.push_back(Output::Sip(self.dialog.response(request, status, "").finish()));
    }

    fn receive_invite(&mut self, now: Instant, seq: u32, invite: &Message) {
        match (seq.cmp(&self.last_invite.0), &self.call) {
            (std::cmp::Ordering::Equal, _) => {
                self.out.push_back(Output::Sip(self.last_invite.1.clone()));
            }
            (std::cmp::Ordering::Greater, CallState::Answered | CallState::Up(_)) => {
                self.answer(now, seq, invite);
            }
            // RFC 3261 §12.2.2, §14.2.
            (_, _) => self.respond(invite, 500),
        }
    }

    fn answer(&mut self, now: Instant, seq: u32, invite: &Message) {
        let response = match offer::answer(sdp(invite), self.role, &self.setup.ports, seq) {
            Some((streams, sdp)) => {
                self.agreed = streams.first().copied().unwrap_or(self.agreed);
                for (track, stream) in streams.iter().enumerate() {
                    self.out.push_back(Output::Relay(track, stream.relay));
                }
                let ok = self.dialog.answer(invite, &sdp);
                self.ok = Some(Repeated::new(now, seq, ok.clone()));
                ok
            }
            None => self.dialog.response(invite, 488, "").finish(),
        };
        self.last_invite = (seq, response.clone());
        self.out.push_back(Output::Sip(response));
    }

    /// Answers the INVITE, if it still waits.
    pub(super) fn accept(&mut self, now: Instant) {
        if let CallState::Ringing(invite) = &self.call {
            let invite = invite.clone();
            self.call = CallState::Answered;
            self.answer(now, self.last_invite.0, &invite);
        }
    }

    /// Refuses the INVITE, if it still waits.
    pub(super) fn refuse(&mut self, status: u16, reason: &str) {
        if let CallState::Ringing(invite) = &self.call {
            self.out.push_back(Output::Sip(self.dialog.response(invite, status, reason).finish()));
            self.stop_bot();
            self.call = CallState::Over;
        }
    }

    fn send_request(&mut self, now: Instant, seq: u32, request: Bytes) {
        self.request = Some(Repeated::new(now, seq, request.clone()));
        self.out.push_back(Output::Sip(request));
    }

    fn receive_response(&mut self, seq: u32, status: u16) {
        if self.request.take_if(|request| request.seq == seq && status >= 200).is_none() {
            return;
        }
        if matches!(self.call, CallState::Ending) {
            self.call = CallState::Over;
        } else if status >= 300 {
            self.fail_transfer(status);
        }
    }

    pub(super) fn hang_up(&mut self, now: Instant, is_lost: bool) {
        let (mut bye, seq) = self.dialog.request(&Method::Bye);
        if is_lost {
            bye.header(HeaderName::Reason, "SIP;cause=503;text=\"the bot is lost\"");
        }
        self.send_request(now, seq, bye.finish());
        self.stop_bot();
        self.call = CallState::Ending;
    }

    /// Transfers the caller as the bot has asked.
    pub(super) fn transfer(&mut self, now: Instant, to: &str, headers: &Parameters) {
        if self.is_transferring {
            return self.report_transfer(491);
        }
        if self.transfers == TRANSFERS_MAX {
            return self.report_transfer(403);
        }
        self.transfers += 1;
        self.refer(now, to, headers);
    }

    pub(super) fn refer(&mut self, now: Instant, to: &str, headers: &Parameters) {
        self.is_transferring = true;
        let (refer, seq) = self.dialog.refer(to, headers);
        self.send_request(now, seq, refer);
    }

    fn fail_transfer(&mut self, status: u16) {
        if std::mem::take(&mut self.is_transferring) {
            self.report_transfer(status);
        }
    }

    pub(super) fn repeat_sip(&mut self, now: Instant) {
        for repeated in [&mut self.ok, &mut self.request].into_iter().flatten() {
            self.out.extend(repeated.due(now).map(Output::Sip));
        }
        if let Some(request) = self.request.as_ref().filter(|request| request.has_timed_out(now)) {
            self.receive_response(request.seq, 408);
        }
        // RFC 3261 §13.3.1.4.
        let lacks_ack = self.ok.take_if(|ok| ok.has_timed_out(now)).is_some();
        if lacks_ack && matches!(self.call, CallState::Answered) {
            self.hang_up(now, false);
        }
    }
}

/// The status in a `message/sipfrag` (RFC 3515 §2.4.5).
fn status_in(fragment: &[u8]) -> Option<u16> {
    let digits = fragment.strip_prefix(b"SIP/2.0 ")?.get(..3)?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}
