//! The requests and responses that are special to a dialog with a recorder (RFC 7866 §6). The
//! [`UserAgent`] of the calls does the rest.
//!
//! One of our requests is open at a time. A change that comes meanwhile is found by the next update.

use std::time::Instant;

use bytes::Bytes;

use super::parts::{Failed, Scope};
use super::sdp::copy_stream;
use crate::call::{
    Leg, PendingRequest, RecorderBye, RecorderId, RecorderOffer, RecorderRequest, RecorderSession,
    RefreshWrite,
};
use crate::contract::RecordingFailure;
use crate::dialogs::{UserAgent, hang_up_stray};
use crate::env::{Cx, Purpose};
use crate::invite_dialog::{DialogDue, DialogState, OpenOffer, SentRequest, earlier};
use crate::message::{body, secure, wire};
use crate::routing::Permit;
use crate::sdp::Sdp;
use crate::sip::{Builder, HeaderName, Lines, MAX_FORWARDS, Message, Method};
use crate::siprec::{Snapshot, Track, metadata};

/// The methods that a recorder may send.
const ALLOW: &str = "INVITE, ACK, CANCEL, BYE, OPTIONS, UPDATE";

impl RecorderSession {
    /// A dialog without ports. `None` if we did not make its tag.
    pub(super) fn new(cx: &Cx<'_>, leg: Leg, permit: Option<Permit>) -> Option<RecorderSession> {
        Some(RecorderSession {
            id: RecorderId::of_tag(&leg.dialog.local_tag)?,
            leg,
            _permit: permit,
            streams: Default::default(),
            carried: None,
            confirmed_at: None,
            agreed: None,
            known: None,
            refused: None,
            before_invite: None,
            request: None,
            offer_in_ok: None,
            keepalive_at: cx.now + cx.env.config.calls.recording.keepalive,
        })
    }

    fn agent(&mut self, scope: Scope) -> UserAgent<'_> {
        UserAgent::without_call(&mut self.leg, scope.hint)
    }

    /// Sends what is due: a change, a keepalive, or our 2xx again.
    pub(super) fn update(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        snapshot: Snapshot,
    ) -> Result<(), Failed> {
        let due = self.agent(scope).poll(cx, DialogState::Confirmed);
        let is_overdue = self.give_up_at().is_some_and(|at| at <= cx.now);
        if is_overdue || matches!(due, Some(DialogDue::NoAck)) {
            return Err(RecordingFailure::RecorderSilent.into());
        }
        if self.is_busy() {
            return Ok(());
        }
        // `known` is the digest of the snapshot that the recorder has accepted, and `refused` of the last one
        // that it has rejected. Only a snapshot that differs from both is offered.
        let digest = Some(snapshot.digest());
        if digest == self.known {
            self.refused = None;
            self.before_invite = None;
            self.agreed.get_or_insert_with(|| snapshot.tracks.clone());
        }
        let has_changed = self.leg.moved || (digest != self.known && digest != self.refused);
        // A node that takes a call over during a fax knows no formats until audio is back.
        if snapshot.tracks.contains(&Track::default()) {
            self.known = None;
        } else if has_changed && !self.leg.dialog.is_backing_off() && !self.holds_invite() {
            return self.invite(cx, scope, snapshot);
        }
        if self.keepalive_at <= cx.now {
            return self.send(cx, scope, Method::Options, None, |_, _, out| out.finish());
        }
        Ok(())
    }

    /// Whether our re-INVITE has to wait for a commit. It changes the recorder's state, and the answer
    /// may name other ports. A leg that has moved gets a re-INVITE from the next node anyway.
    fn holds_invite(&mut self) -> bool {
        self.confirmed_at.is_some()
            && !self.leg.moved
            && *self.before_invite.get_or_insert(RefreshWrite::Due) != RefreshWrite::Over
    }

    /// Whether our request is open, or an INVITE of the recorder (RFC 3261 §14.1).
    fn is_busy(&self) -> bool {
        self.request.is_some() || self.leg.dialog.awaits_ack()
    }

    fn give_up_at(&self) -> Option<Instant> {
        self.request.as_ref()?.sent.give_up_at()
    }

    /// The time at which [`RecorderSession::update`] has something to do.
    pub(super) fn deadline(&self) -> Instant {
        let own = if self.is_busy() { self.give_up_at() } else { Some(self.keepalive_at) };
        earlier(own, self.leg.dialog.deadline(DialogState::Confirmed)).unwrap_or(self.keepalive_at)
    }

    /// Sends the first INVITE or a re-INVITE, with all streams and all metadata.
    fn invite(&mut self, cx: &mut Cx<'_>, scope: Scope, snapshot: Snapshot) -> Result<(), Failed> {
        let digest = snapshot.digest();
        let Snapshot { tracks, metadata } = snapshot;
        let sdp = self.describe(cx, &tracks, None)?;
        let offer = RecorderOffer { sdp: sdp.clone(), tracks, digest, is_outdated: false };
        self.send(cx, scope, Method::Invite, Some(offer), |cx, leg, mut out| {
            write_contact(cx, leg, out.remove(HeaderName::Contact));
            out.header(HeaderName::Require, "siprec")
                .header(HeaderName::Accept, "application/sdp, application/rs-metadata-request");
            for (name, value) in &leg.trunk.config.headers.set {
                out.other(name, &**value);
            }
            out.attach(metadata::HEAD.to_owned(), metadata.into());
            out.finish_with("application/sdp", &sdp)
        })
    }

    fn send(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        method: Method,
        offer: Option<RecorderOffer>,
        finish: impl FnOnce(&Cx<'_>, &Leg, Builder) -> Bytes,
    ) -> Result<(), Failed> {
        let purpose = Purpose::Recorder(self.id);
        let limit = Some(cx.env.config.calls.recording.timeout);
        let mut agent = self.agent(scope);
        let sent = agent.begin(cx, method, MAX_FORWARDS, None).and_then(|(out, unsent)| {
            let data = finish(cx, agent.leg, out);
            agent.send(cx, unsent, data, purpose, limit)
        });
        let sent = sent.ok_or(RecordingFailure::RecorderUnreachable)?;
        self.request = Some(RecorderRequest { sent, offer });
        Ok(())
    }

    /// Handles a response. Returns whether the recorder has accepted an offer with it.
    pub(super) fn response(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        copy_slot: u8,
        message: &Message,
    ) -> Result<bool, Failed> {
        let (Some(status @ 200..), Ok(cseq)) = (message.status(), message.cseq()) else {
            return Ok(false);
        };
        if status < 300 && cseq.method == "INVITE" {
            let tag = message.to_tag().unwrap_or("");
            if self.confirmed_at.is_none() {
                self.confirmed_at = Some(cx.now);
                self.leg.dialog.establish(tag.into(), wire::route_set(message, true));
            } else if *self.leg.dialog.remote_tag != *tag {
                // Another fork has answered too.
                hang_up_stray(cx, message, None);
                return Ok(false);
            }
            let mut agent = self.agent(scope);
            wire::refresh_target(message, agent.leg);
            agent.follow(cx);
            agent.acknowledge(cx, cseq.number, None);
        }
        let Some(mut request) = self.request.take_if(|ours| ours.sent.seq() == cseq.number) else {
            return Ok(false);
        };
        self.keepalive_at = cx.now + cx.env.config.calls.recording.keepalive;
        let purpose = Purpose::Recorder(self.id);
        if request.offer.is_some()
            && self.agent(scope).retry(cx, &mut request.sent, message, purpose)
        {
            self.request = Some(request);
            return Ok(false);
        }
        let failed = |failure| Err(Failed { failure, status: Some(status) });
        let is_confirmed = self.confirmed_at.is_some();
        match (status, &request.offer) {
            // RFC 3261 §12.2.1.2: the dialog is gone.
            (408 | 481, _) if is_confirmed => failed(RecordingFailure::RecorderLeft),
            // Any other response to a keepalive shows that the recorder is there.
            (_, None) => Ok(false),
            (200..=299, Some(offer)) => {
                self.accepted(cx, scope, copy_slot, offer, message).map(|()| true)
            }
            (401 | 407, Some(_)) => failed(RecordingFailure::RecorderRefused),
            (491, Some(_)) if is_confirmed => {
                self.agent(scope).back_off(cx);
                Ok(false)
            }
            // RFC 3261 §14.1: after a rejected re-INVITE the previous session stays. That is a failure only if
            // it cannot carry the current audio.
            (_, Some(offer)) if is_confirmed => {
                cx.env.stats.recording.changes_refused += 1;
                self.refused = Some(offer.digest);
                match self.carries(&offer.tracks) {
                    true => Ok(false),
                    false => failed(RecordingFailure::RecorderRefused),
                }
            }
            (_, Some(_)) => failed(RecordingFailure::RecorderRefused),
        }
    }

    fn accepted(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        copy_slot: u8,
        offer: &RecorderOffer,
        message: &Message,
    ) -> Result<(), Failed> {
        if offer.is_outdated {
            return Ok(());
        }
        let answer = body::sdp(message).ok_or(RecordingFailure::RecorderMedia)?;
        self.agree(cx, scope, copy_slot, &offer.sdp, &answer)?;
        self.agreed = Some(offer.tracks.clone());
        self.known = Some(offer.digest);
        self.refused = None;
        self.before_invite = None;
        self.leg.moved = false;
        Ok(())
    }

    /// Whether the session in force can carry all that a refused offer would have sent.
    fn carries(&self, offered: &[Track; 2]) -> bool {
        if self.leg.moved {
            return false;
        }
        let Some(agreed) = &self.agreed else { return false };
        offered.iter().zip(agreed).all(|(offered, agreed)| !offered.is_active || offered == agreed)
    }

    /// Answers a request. `tracks` are those that we would offer now.
    pub(super) fn request(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        copy_slot: u8,
        pending: &PendingRequest,
        tracks: [Track; 2],
    ) -> Result<(), Failed> {
        let request = &pending.request;
        let is_in_order =
            self.leg.dialog.take_remote_seq(request.cseq().map_or(0, |cseq| cseq.number)).is_ok();
        let is_unknown =
            |tag: &&str| !["siprec", "timer"].iter().any(|t| tag.eq_ignore_ascii_case(t));
        let unknown: Vec<&str> = request.values(HeaderName::Require).filter(is_unknown).collect();
        let allow = [(HeaderName::Allow, ALLOW.to_owned())];
        let is_exposed = secure::exposes_session(&self.leg, pending);
        let agent = self.agent(scope);
        match request.method() {
            _ if is_exposed => agent.answer(cx, pending, 403, &[]),
            _ if !is_in_order => agent.answer(cx, pending, 500, &[]),
            Some(Method::Bye) => {
                agent.answer(cx, pending, 200, &[]);
                // We need not send a BYE in this dialog.
                self.confirmed_at = None;
                return Err(RecordingFailure::RecorderLeft.into());
            }
            _ if !unknown.is_empty() => {
                agent.answer(cx, pending, 420, &[(HeaderName::Unsupported, unknown.join(", "))]);
            }
            Some(Method::Options) => agent.answer(cx, pending, 200, &allow),
            Some(Method::Invite | Method::Update) => {
                self.change(cx, scope, copy_slot, pending, tracks)
            }
            Some(_) | None => agent.answer(cx, pending, 405, &allow),
        }
        Ok(())
    }

    /// A re-INVITE or UPDATE: the recorder moves or pauses its media, refreshes the session, or asks for
    /// the metadata.
    fn change(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        copy_slot: u8,
        pending: &PendingRequest,
        tracks: [Track; 2],
    ) {
        let request = &pending.request;
        let offer = body::sdp(request);
        let open = match &self.request {
            Some(ours) if ours.offer.is_some() => Some(OpenOffer::Ours),
            Some(_) | None => self.offer_in_ok.as_ref().map(|_| OpenOffer::Theirs),
        };
        // Only one offer may be open at a time (RFC 3261 §14.2). An UPDATE without SDP does not conflict.
        if let Some(open) = open
            && (pending.is_invite() || offer.is_some())
        {
            return self.agent(scope).refuse_offer(cx, pending, open);
        }
        let tracks = self.agreed.clone().unwrap_or(tracks);
        let sdp = match &offer {
            Some(offer) => self.answer_offer(cx, scope, copy_slot, &tracks, offer).map(Some),
            None if pending.is_invite() => self.describe(cx, &tracks, None).map(Some),
            None => Ok(None),
        };
        let Ok(sdp) = sdp else { return self.agent(scope).answer(cx, pending, 488, &[]) };
        if metadata::is_asked_for(request) {
            self.known = None;
            self.refused = None;
        }
        if offer.is_none() && sdp.is_some() {
            self.offer_in_ok.clone_from(&sdp);
        }
        let mut agent = self.agent(scope);
        agent.refresh_peer(cx, request);
        let mut out = cx.response(request, &pending.flow, 200, "", None);
        write_contact(cx, agent.leg, &mut out);
        agent.respond(cx, pending, 200, body::finish(out, sdp.as_deref()));
    }

    fn answer_offer(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        copy_slot: u8,
        tracks: &[Track; 2],
        offer: &[u8],
    ) -> Result<Bytes, RecordingFailure> {
        let asked = Sdp::parse(offer).map_err(|_| RecordingFailure::RecorderMedia)?;
        let answer = self.describe(cx, tracks, Some(&asked))?;
        self.agree(cx, scope, copy_slot, &answer, offer)?;
        Ok(answer)
    }

    /// The ACK of our 2xx. It has the answer if the 2xx had the offer.
    pub(super) fn ack(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        copy_slot: u8,
        message: &Message,
    ) -> Result<(), Failed> {
        let invite = self.leg.dialog.ack_received(message.cseq().map_or(0, |cseq| cseq.number));
        let Some(offer) = invite.and_then(|_| self.offer_in_ok.take()) else { return Ok(()) };
        let answer = body::sdp(message).ok_or(RecordingFailure::RecorderMedia)?;
        Ok(self.agree(cx, scope, copy_slot, &offer, &answer)?)
    }

    /// Ends the dialog by CANCEL or BYE, and frees its ports.
    pub(super) fn hang_up(&mut self, cx: &mut Cx<'_>, scope: Scope, copy_slot: u8) {
        let id = self.id;
        let mut last =
            self.request.take().map(|request| request.sent).filter(SentRequest::is_invite);
        if let Some(invite) = &mut last {
            cx.cancel(Some(invite.cancel()), Lines::default());
        }
        let has_reinvite = last.is_some() && self.confirmed_at.is_some();
        if self.confirmed_at.is_some() {
            last = send_bye(cx, &mut self.agent(scope), id);
        }
        // Keep the dialog if a response may still need an action: an ACK for a crossing 2xx, or credentials
        // after a challenge.
        if let Some(sent) = last
            && (has_reinvite || !self.leg.trunk.config.credentials.is_empty())
        {
            let bye = RecorderBye {
                leg: self.leg.clone(),
                hint: scope.hint,
                sent,
                is_open: true,
                has_reinvite,
            };
            cx.env.dialogs.keep_bye(id, Box::new(bye));
        }
        cx.env.dialogs.recorder_ended(self.id);
        for track in 0..self.streams.len() {
            cx.anchor.drop_stream(scope.media, copy_stream(copy_slot, track));
        }
    }
}

impl RecorderBye {
    /// Handles a response if its dialog has ended, and returns whether it has. A
    /// recorder that challenges the BYE would otherwise go on recording.
    pub(super) fn response(cx: &mut Cx<'_>, id: RecorderId, message: &Message) -> bool {
        let Some(mut bye) = cx.env.dialogs.take_bye(id) else { return false };
        let status = message.status().unwrap_or(500);
        let final_cseq = if status >= 200 { message.cseq().ok() } else { None };
        match final_cseq {
            Some(cseq) if cseq.number == bye.sent.seq() => {
                bye.is_open = bye.goes_on(cx, id, message)
            }
            Some(cseq) if cseq.method == "INVITE" => {
                bye.has_reinvite = false;
                // The 2xx has crossed our BYE.
                if status < 300 {
                    UserAgent::without_call(&mut bye.leg, bye.hint).acknowledge(
                        cx,
                        cseq.number,
                        None,
                    );
                }
            }
            Some(_) | None => {}
        }
        if bye.is_open || bye.has_reinvite {
            cx.env.dialogs.keep_bye(id, bye);
        }
        true
    }

    /// Takes the final response to the last request. Returns whether a further one is open.
    fn goes_on(&mut self, cx: &mut Cx<'_>, id: RecorderId, message: &Message) -> bool {
        let mut agent = UserAgent::without_call(&mut self.leg, self.hint);
        match message.status().unwrap_or(500) {
            _ if !self.sent.is_invite() => {
                agent.retry(cx, &mut self.sent, message, Purpose::Recorder(id))
            }
            // The 2xx has crossed our CANCEL (RFC 3261 §9.1).
            ..300 => {
                let tag = message.to_tag().unwrap_or("");
                agent.leg.dialog.establish(tag.into(), wire::route_set(message, true));
                wire::refresh_target(message, agent.leg);
                agent.follow(cx);
                agent.acknowledge(cx, self.sent.seq(), None);
                let Some(bye) = send_bye(cx, &mut agent, id) else { return false };
                self.sent = bye;
                true
            }
            300.. => false,
        }
    }
}

/// Nothing waits for a BYE, so it has no time limit of its own.
fn send_bye(cx: &mut Cx<'_>, agent: &mut UserAgent<'_>, id: RecorderId) -> Option<SentRequest> {
    let (out, unsent) = agent.begin(cx, Method::Bye, MAX_FORWARDS, None)?;
    agent.send(cx, unsent, out.finish(), Purpose::Recorder(id), None)
}

/// Writes Allow, and our Contact with the feature tag of a recording client (RFC 7866 §6.1.1).
fn write_contact(cx: &Cx<'_>, leg: &Leg, out: &mut Builder) {
    if let Some(names) = cx.listener(&leg.hop).and_then(|listener| cx.names(&leg.hop, listener)) {
        out.header(HeaderName::Contact, (names.contact(leg.dialog.secure), ";+sip.src"));
    }
    out.header(HeaderName::Allow, ALLOW);
}
