//! Requests of a recorder in its dialog: re-INVITE, UPDATE, OPTIONS and BYE (RFC 7866 §6.2).

use bytes::Bytes;
use rand::RngExt;

use super::parts::{Failed, Scope};
use super::session::ALLOW;
use crate::b2bua::body;
use crate::b2bua::call::{PendingRequest, Recipient, RecorderOk, RecorderSession, Track};
use crate::b2bua::env::Cx;
use crate::contract::RecordingFailure;
use crate::sdp::Sdp;
use crate::sip::{HeaderName, Message, Method};
use crate::transaction::{OkDue, OkRetransmit};

impl RecorderSession {
    /// Answers a request. `tracks` are those that we would offer now.
    pub(super) fn request(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        place: u8,
        pending: &PendingRequest,
        tracks: [Track; 2],
    ) -> Result<(), Failed> {
        let request = &pending.request;
        let seq = request.cseq().map_or(0, |cseq| cseq.number);
        let is_unknown =
            |tag: &&str| !["siprec", "timer"].iter().any(|t| tag.eq_ignore_ascii_case(t));
        let unknown: Vec<&str> = request.values(HeaderName::Require).filter(is_unknown).collect();
        let allow = [(HeaderName::Allow, ALLOW.to_owned())];
        if self.leg.dialog.take_remote_seq(seq).is_err() {
            self.answer(cx, pending, 500, &[]);
            return Ok(());
        }
        match request.method() {
            Some(Method::Bye) => {
                self.answer(cx, pending, 200, &[]);
                // We need not send a BYE in this dialog.
                self.confirmed_at = None;
                return Err(RecordingFailure::RecorderLeft.into());
            }
            _ if !unknown.is_empty() => {
                self.answer(cx, pending, 420, &[(HeaderName::Unsupported, unknown.join(", "))]);
            }
            Some(Method::Options) => self.answer(cx, pending, 200, &allow),
            Some(Method::Invite | Method::Update) => self.change(cx, scope, place, pending, tracks),
            Some(_) | None => self.answer(cx, pending, 405, &allow),
        }
        Ok(())
    }

    /// A re-INVITE or UPDATE: the recorder moves or pauses its media, refreshes the session, or asks for
    /// the metadata.
    fn change(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        place: u8,
        pending: &PendingRequest,
        tracks: [Track; 2],
    ) {
        let request = &pending.request;
        let is_invite = request.method() == Some(&Method::Invite);
        let offer = body::sdp(request);
        let negotiates = is_invite || offer.is_some();
        // RFC 3261 §14.2 and RFC 3311 §5.2: one offer at a time.
        if negotiates && self.request.as_ref().is_some_and(|ours| ours.offer.is_some()) {
            return self.answer(cx, pending, 491, &[]);
        }
        if negotiates && self.ok_wait.as_ref().is_some_and(|wait| wait.offer.is_some()) {
            let wait = cx.ids().rng().random_range(0..=10u32).to_string();
            return self.answer(cx, pending, 500, &[(HeaderName::RetryAfter, wait)]);
        }
        let tracks = self.agreed.clone().unwrap_or(tracks);
        let sdp = match &offer {
            Some(offer) => self.answer_offer(cx, scope, place, &tracks, offer).map(Some),
            None if is_invite => self.describe(cx, &tracks, None).map(Some),
            None => Ok(None),
        };
        let Ok(sdp) = sdp else { return self.answer(cx, pending, 488, &[]) };
        self.follow(cx, request);
        if super::metadata::is_asked_for(request) {
            self.known = None;
            self.refused = None;
        }
        let mut out = cx.response(request, &pending.flow, 200, "", None);
        self.write_contact(cx, &mut out);
        out.header(HeaderName::Allow, ALLOW);
        let ok = match &sdp {
            Some(sdp) => out.finish_with("application/sdp", sdp),
            None => out.finish(),
        };
        if is_invite {
            self.ok_wait = Some(RecorderOk {
                server: pending.server,
                flow: pending.flow,
                seq: request.cseq().map_or(0, |cseq| cseq.number),
                ok: ok.clone(),
                schedule: OkRetransmit::new(cx.now, &cx.env.txn.config().timers),
                offer: if offer.is_none() { sdp } else { None },
            });
        }
        cx.respond(Recipient::trunk(&self.leg.trunk), &pending.flow, pending.server, 200, ok);
    }

    fn answer_offer(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        place: u8,
        tracks: &[Track; 2],
        offer: &[u8],
    ) -> Result<Bytes, RecordingFailure> {
        let asked = Sdp::parse(offer).map_err(|_| RecordingFailure::RecorderMedia)?;
        let answer = self.describe(cx, tracks, Some(&asked))?;
        self.agree(cx, scope, place, &answer, offer)?;
        Ok(answer)
    }

    /// The ACK of our 2xx. It has the answer if the 2xx had the offer.
    pub(super) fn ack(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        place: u8,
        message: &Message,
    ) -> Result<(), Failed> {
        let seq = message.cseq().map_or(0, |cseq| cseq.number);
        let wait = self.ok_wait.take_if(|wait| wait.seq == seq);
        let Some(offer) = wait.and_then(|wait| wait.offer) else { return Ok(()) };
        let answer = body::sdp(message).ok_or(RecordingFailure::RecorderMedia)?;
        Ok(self.agree(cx, scope, place, &offer, &answer)?)
    }

    /// Retransmits our 2xx when that is due (RFC 3261 §13.3.1.4).
    pub(super) fn repeat_ok(&mut self, cx: &mut Cx<'_>) -> Result<(), Failed> {
        let Some(wait) = &mut self.ok_wait else { return Ok(()) };
        match wait.schedule.due(cx.now, &cx.env.txn.config().timers) {
            OkDue::Wait => {}
            OkDue::Send => {
                let whom = Recipient::trunk(&self.leg.trunk);
                cx.respond(whom, &wait.flow, wait.server, 200, wait.ok.clone());
            }
            OkDue::GiveUp => return Err(RecordingFailure::RecorderSilent.into()),
        }
        Ok(())
    }

    fn answer(
        &self,
        cx: &mut Cx<'_>,
        pending: &PendingRequest,
        status: u16,
        headers: &[(HeaderName, String)],
    ) {
        cx.answer_pending(Recipient::trunk(&self.leg.trunk), pending, status, headers);
    }
}
