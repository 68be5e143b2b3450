//! The SIP of a session: answers the core's requests, and sends BYE. `dialling.rs` has our INVITE, and
//! `transfer.rs` our REFER.

use std::time::Instant;

use bytes::Bytes;
use sbc_sip::sip::{HeaderName, Message, Method, dtmf_relay};

use super::dialog::Repeated;
use super::invite::sdp;
use super::jitter_buffer::JitterBuffer;
use super::offer::Media;
use super::{CallState, Output, Session};

impl Session {
    pub(super) fn receive_sip(&mut self, now: Instant, message: &Message) {
        let Ok(cseq) = message.cseq() else { return };
        match message.method() {
            None if cseq.method == "INVITE" => self.follow_call(now, message),
            None => self.receive_response(cseq.number, message.status().unwrap_or(500)),
            Some(Method::Invite) => self.receive_invite(now, cseq.number, message),
            Some(Method::Ack) => self.receive_ack(now, cseq.number, message),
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
                if let Some(status) = status_in(message.body()) {
                    self.follow_transfer(status);
                }
            }
            Some(Method::Info) => {
                self.respond(message, 200);
                // The core passes it on if the caller has telephone events too, and may send both.
                if let (Some(digit), CallState::Up(tracks)) =
                    (dtmf_relay::read(message), &mut self.call)
                {
                    tracks.iter_mut().for_each(|it| it.receive_info(now, cseq.number, digit));
                }
            }
            Some(Method::Options) => self.respond(message, 200),
            Some(_) => self.respond(message, 501),
        }
    }

    fn respond(&mut self, request: &Message, status: u16) {
        self.out.push_back(Output::Sip(self.dialog.response(request, status, "").finish()));
    }

    fn receive_invite(&mut self, now: Instant, seq: u32, invite: &Message) {
        match (&self.last_invite, &self.call) {
            (Some((last, response)), _) if seq == *last => {
                self.out.push_back(Output::Sip(response.clone()));
            }
            // RFC 3261 §12.2.2.
            (Some((last, _)), _) if seq < *last => self.respond(invite, 500),
            (_, CallState::Answered | CallState::Up(_)) if invite.body().is_empty() => {
                self.media.reopen(self.role);
                self.send_ok(now, invite);
            }
            (_, CallState::Answered | CallState::Up(_)) => match self.agree(sdp(invite)) {
                true => self.send_ok(now, invite),
                false => self.respond_to_invite(invite, 488),
            },
            // RFC 3261 §14.2.
            (_, _) => self.respond(invite, 500),
        }
    }

    fn receive_ack(&mut self, now: Instant, seq: u32, ack: &Message) {
        if self.ok.take_if(|ok| ok.seq == seq).is_none() {
            return;
        }
        // The answer to the offer in our 2xx. If it refuses the audio, the core ends the call.
        if !ack.body().is_empty() {
            self.agree(sdp(ack));
        }
        self.reporter.repeat();
        if matches!(self.call, CallState::Answered) {
            self.go_up(now);
        }
    }

    pub(super) fn go_up(&mut self, now: Instant) {
        let tracks =
            self.role.tracks().iter().map(|_| JitterBuffer::new(now, self.format, self.role));
        self.call = CallState::Up(tracks.collect());
    }

    /// Takes an offer or an answer of the core; false if it lacks our audio.
    pub(super) fn agree(&mut self, sdp: &[u8]) -> bool {
        let Some(media) = Media::accepting(sdp, self.role, &self.setup) else { return false };
        self.media = media;
        self.connect_relay();
        true
    }

    pub(super) fn connect_relay(&mut self) {
        let streams = self.media.agreed.iter().enumerate();
        self.out.extend(streams.map(|(track, stream)| Output::Relay(track, stream.relay)));
    }

    fn send_ok(&mut self, now: Instant, invite: &Message) {
        let seq = seq_of(invite);
        // The core's CSeq grows over takeovers, and so must the version of our SDP.
        let ok = self.dialog.answer(invite, &self.media.sdp(&self.setup, u64::from(seq) + 1));
        self.ok = Some(Repeated::new(now, seq, ok.clone()));
        self.last_invite = Some((seq, ok.clone()));
        self.out.push_back(Output::Sip(ok));
    }

    pub(super) fn respond_to_invite(&mut self, invite: &Message, status: u16) {
        let response = self.dialog.response(invite, status, "").finish();
        self.last_invite = Some((seq_of(invite), response.clone()));
        self.out.push_back(Output::Sip(response));
    }

    /// Lets the caller hear ringing, if its INVITE has waited long. It would otherwise hang up in the silence.
    pub(super) fn ring(&mut self, now: Instant) {
        if self.rings_at.take_if(|at| *at <= now).is_some()
            && let CallState::Ringing(invite) = &self.call
        {
            let ringing = self.dialog.ringing(invite);
            self.last_invite = Some((seq_of(invite), ringing.clone()));
            self.out.push_back(Output::Sip(ringing));
        }
    }

    /// Answers the INVITE, if it still waits.
    pub(super) fn accept(&mut self, now: Instant) {
        if let CallState::Ringing(invite) = &self.call {
            let invite = invite.clone();
            self.call = CallState::Answered;
            self.send_ok(now, &invite);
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

    pub(super) fn send_request(&mut self, now: Instant, seq: u32, request: Bytes) {
        self.request = Some(Repeated::new(now, seq, request.clone()));
        self.out.push_back(Output::Sip(request));
    }

    fn receive_response(&mut self, seq: u32, status: u16) {
        if self.request.take_if(|request| request.seq == seq && status >= 200).is_none() {
            return;
        }
        match self.call {
            CallState::Ending => self.call = CallState::Over,
            CallState::Dialling(_) if status == 408 => self.time_out(),
            _ if status >= 300 => self.follow_refusal(seq, status),
            _ => {}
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

fn seq_of(request: &Message) -> u32 {
    request.cseq().map_or(0, |cseq| cseq.number)
}

/// The status in a `message/sipfrag` (RFC 3515 §2.4.5).
fn status_in(fragment: &[u8]) -> Option<u16> {
    let digits = fragment.strip_prefix(b"SIP/2.0 ")?.get(..3)?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}
