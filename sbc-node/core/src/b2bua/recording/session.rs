//! Our requests in a dialog with a recorder, and their responses (RFC 7866 §6.1).
//!
//! One request is open at a time. A change that comes meanwhile is found by the next update.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rand::RngExt;

use super::metadata::{self, Snapshot};
use super::parts::{Failed, Scope};
use super::sdp::copy_stream;
use crate::b2bua::call::{
    Leg, Recipient, RecorderId, RecorderOffer, RecorderRequest, RecorderSession, Track,
};
use crate::b2bua::env::{Cx, Purpose, Sent};
use crate::b2bua::stray::hang_up_stray;
use crate::b2bua::{auth, body, wire};
use crate::contract::RecordingFailure;
use crate::ids::Branch;
use crate::routing::Permit;
use crate::sip::{self, Builder, HeaderName, Limits, Lines, MAX_FORWARDS, Message, Method};

/// The methods that a recorder may send.
pub(super) const ALLOW: &str = "INVITE, ACK, CANCEL, BYE, OPTIONS, UPDATE";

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
            request: None,
            ok_wait: None,
            not_before: None,
            keepalive_at: cx.now + cx.env.config.calls.recording.keepalive,
        })
    }

    /// Sends what is due: a change, a keepalive, or our 2xx again.
    pub(super) fn update(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        snapshot: Snapshot,
    ) -> Result<(), Failed> {
        self.not_before.take_if(|at| *at <= cx.now);
        self.repeat_ok(cx)?;
        if let Some(request) = &self.request {
            let is_overdue = request.give_up_at <= cx.now;
            return if is_overdue { Err(RecordingFailure::RecorderSilent.into()) } else { Ok(()) };
        }
        // RFC 3261 §14.1: no INVITE while one of the other side is open.
        if self.ok_wait.is_some() {
            return Ok(());
        }
        let digest = Some(snapshot.digest());
        if digest == self.known {
            self.refused = None;
            self.agreed.get_or_insert_with(|| snapshot.tracks.clone());
        }
        let has_changed = self.leg.moved || (digest != self.known && digest != self.refused);
        if has_changed && self.not_before.is_none() {
            return self.invite(cx, scope, snapshot);
        }
        if self.keepalive_at <= cx.now {
            let (out, branch) = self.begin(cx, scope, &Method::Options)?;
            return self.send(cx, Method::Options, branch, out.finish(), None);
        }
        Ok(())
    }

    /// The time at which [`RecorderSession::update`] has something to do.
    pub(super) fn deadline(&self) -> Instant {
        match (&self.request, &self.ok_wait) {
            (Some(request), Some(wait)) => request.give_up_at.min(wait.schedule.deadline()),
            (Some(request), None) => request.give_up_at,
            (None, Some(wait)) => wait.schedule.deadline(),
            (None, None) => {
                self.not_before.map_or(self.keepalive_at, |at| at.min(self.keepalive_at))
            }
        }
    }

    /// Sends the first INVITE or a re-INVITE, with all streams and all metadata.
    fn invite(&mut self, cx: &mut Cx<'_>, scope: Scope, snapshot: Snapshot) -> Result<(), Failed> {
        let digest = snapshot.digest();
        let Snapshot { tracks, metadata } = snapshot;
        let sdp = self.describe(cx, &tracks, None)?;
        let (mut out, branch) = self.begin(cx, scope, &Method::Invite)?;
        out.remove(HeaderName::Contact);
        self.write_contact(cx, &mut out);
        out.header(HeaderName::Require, "siprec")
            .header(HeaderName::Allow, ALLOW)
            .header(HeaderName::Accept, "application/sdp, application/rs-metadata-request");
        for (name, value) in &self.leg.trunk.config.headers.set {
            out.other(name, &**value);
        }
        out.attach(metadata::HEAD.to_owned(), metadata.into());
        let data = out.finish_with("application/sdp", &sdp);
        let offer = RecorderOffer { sdp, tracks, digest, is_outdated: false };
        self.send(cx, Method::Invite, branch, data, Some(offer))
    }

    /// Writes our Contact with the feature tag of a recording client (RFC 7866 §6.1.1).
    pub(super) fn write_contact(&self, cx: &Cx<'_>, out: &mut Builder) {
        let hop = &self.leg.hop;
        if let Some(names) = cx.listener(hop).and_then(|listener| cx.names(hop, listener)) {
            out.header(HeaderName::Contact, (names.contact(self.leg.dialog.secure), ";+sip.src"));
        }
    }

    /// Begins a request with the next CSeq.
    fn begin(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        method: &Method,
    ) -> Result<(Builder, Branch), Failed> {
        let seq = self.leg.dialog.next_seq();
        let Leg { dialog, hop, .. } = &self.leg;
        let begun = wire::begin_request(cx, scope.hint, dialog, hop, method, seq, MAX_FORWARDS);
        begun.ok_or(RecordingFailure::RecorderUnreachable.into())
    }

    fn send(
        &mut self,
        cx: &mut Cx<'_>,
        method: Method,
        branch: Branch,
        data: Bytes,
        offer: Option<RecorderOffer>,
    ) -> Result<(), Failed> {
        let timeout = cx.env.config.calls.recording.timeout;
        let sent = Sent {
            method: method.clone(),
            branch,
            dest: wire::destination(&self.leg.hop),
            data: data.clone(),
            purpose: Purpose::Recorder(self.id),
            timeout: None,
        };
        let client = cx.send(Recipient::trunk(&self.leg.trunk), sent);
        self.request = Some(RecorderRequest {
            method,
            seq: self.leg.dialog.local_seq,
            client: client.ok_or(RecordingFailure::RecorderUnreachable)?,
            sent: data,
            challenges: 0,
            give_up_at: cx.now + timeout,
            offer,
        });
        Ok(())
    }

    /// Handles a response. Returns whether the recorder has accepted an offer with it.
    pub(super) fn response(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        place: u8,
        message: &Message,
    ) -> Result<bool, Failed> {
        let status = message.status().unwrap_or(500);
        let Ok(cseq) = message.cseq() else { return Ok(false) };
        if status < 200 {
            return Ok(false);
        }
        if status < 300 && cseq.method == "INVITE" && !self.acknowledge(cx, scope, message) {
            return Ok(false);
        }
        let Some(request) = self.request.take_if(|request| request.seq == cseq.number) else {
            return Ok(false);
        };
        self.keepalive_at = cx.now + cx.env.config.calls.recording.keepalive;
        let failed = |failure| Failed { failure, status: Some(status) };
        let is_confirmed = self.confirmed_at.is_some();
        match (status, &request.offer) {
            // RFC 3261 §12.2.1.2: the dialog is gone.
            (408 | 481, _) if is_confirmed => Err(failed(RecordingFailure::RecorderLeft)),
            // Any other response to a keepalive shows that the recorder is there.
            (_, None) => Ok(false),
            (200..=299, Some(offer)) => {
                self.accepted(cx, scope, place, offer, message).map(|()| true)
            }
            (401 | 407, Some(_)) => match self.authorize(cx, scope, request, message) {
                Some(sent) => sent.map(|()| false),
                None => Err(failed(RecordingFailure::RecorderRefused)),
            },
            (491, Some(_)) if is_confirmed => {
                // RFC 3261 §14.1, for the side that chose the Call-ID.
                let wait_ms = cx.ids().rng().random_range(2_100..=4_000);
                self.not_before = Some(cx.now + Duration::from_millis(wait_ms));
                Ok(false)
            }
            (_, Some(offer)) if is_confirmed => {
                cx.env.stats.recording.changes_refused += 1;
                self.refused = Some(offer.digest);
                match self.carries(&offer.tracks) {
                    true => Ok(false),
                    false => Err(failed(RecordingFailure::RecorderRefused)),
                }
            }
            (_, Some(_)) => Err(failed(RecordingFailure::RecorderRefused)),
        }
    }

    /// Sends the ACK for a 2xx, also for a repeated one. Returns `false` if the 2xx is from another fork,
    /// which gets a BYE too.
    fn acknowledge(&mut self, cx: &mut Cx<'_>, scope: Scope, message: &Message) -> bool {
        let tag = message.to_tag().unwrap_or("");
        if self.confirmed_at.is_none() {
            self.confirmed_at = Some(cx.now);
            self.leg.dialog.remote_tag = tag.into();
            self.leg.dialog.routes = wire::route_set(message, true);
        } else if *self.leg.dialog.remote_tag != *tag {
            hang_up_stray(cx, message, None);
            return false;
        }
        self.follow(cx, message);
        let seq = message.cseq().map_or(0, |cseq| cseq.number);
        let Leg { dialog, hop, trunk, .. } = &self.leg;
        let ack = wire::begin_request(cx, scope.hint, dialog, hop, &Method::Ack, seq, MAX_FORWARDS);
        if let Some((out, _)) = ack {
            cx.transmit(Recipient::trunk(trunk), wire::destination(hop), out.finish());
        }
        true
    }

    /// Takes the recorder's Contact as the target. If that is a name, requests go on to the address that
    /// has answered.
    pub(super) fn follow(&mut self, cx: &Cx<'_>, message: &Message) {
        wire::refresh_target(message, &mut self.leg);
        let _name = wire::follow_target(cx, &mut self.leg);
    }

    fn accepted(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        place: u8,
        offer: &RecorderOffer,
        message: &Message,
    ) -> Result<(), Failed> {
        if offer.is_outdated {
            return Ok(());
        }
        let answer = body::sdp(message).ok_or(RecordingFailure::RecorderMedia)?;
        self.agree(cx, scope, place, &offer.sdp, &answer)?;
        self.agreed = Some(offer.tracks.clone());
        self.known = Some(offer.digest);
        self.refused = None;
        self.leg.moved = false;
        Ok(())
    }

    /// Repeats a challenged INVITE with credentials. `None` if there are none, or they were refused.
    fn authorize(
        &mut self,
        cx: &mut Cx<'_>,
        scope: Scope,
        request: RecorderRequest,
        challenge: &Message,
    ) -> Option<Result<(), Failed>> {
        if !auth::reaches_trunk(cx, &self.leg) {
            cx.env.stats.credentials_withheld += 1;
            return None;
        }
        let invite = sip::parse(request.sent, &Limits::NONE).ok()?;
        let trunk = &self.leg.trunk;
        let (data, branch) =
            auth::answered(cx, scope.hint, trunk, challenge, &invite, request.challenges)?;
        self.leg.dialog.next_seq();
        let sent = self.send(cx, Method::Invite, branch, data, request.offer);
        if let Some(again) = &mut self.request {
            again.challenges = request.challenges + 1;
        }
        Some(sent)
    }

    /// Whether the session in force can carry all that a refused offer would have sent.
    fn carries(&self, offered: &[Track; 2]) -> bool {
        let Some(agreed) = self.agreed.as_ref().filter(|_| !self.leg.moved) else { return false };
        offered.iter().zip(agreed).all(|(offered, agreed)| !offered.is_active || offered == agreed)
    }

    /// Ends the dialog by CANCEL or BYE, and frees its ports. Nobody waits for the outcome.
    pub(super) fn hang_up(&mut self, cx: &mut Cx<'_>, scope: Scope, place: u8) {
        if let Some(request) = self.request.take_if(|request| request.method == Method::Invite) {
            cx.cancel(Some(request.client), Lines::default());
        }
        if self.confirmed_at.is_some()
            && let Ok((out, branch)) = self.begin(cx, scope, &Method::Bye)
        {
            let sent = Sent {
                method: Method::Bye,
                branch,
                dest: wire::destination(&self.leg.hop),
                data: out.finish(),
                purpose: Purpose::Stray,
                timeout: None,
            };
            cx.send(Recipient::trunk(&self.leg.trunk), sent);
        }
        cx.env.recorders.remove(&self.id);
        for track in 0..self.streams.len() {
            cx.anchor.drop_stream(scope.media, copy_stream(place, track));
        }
    }
}
