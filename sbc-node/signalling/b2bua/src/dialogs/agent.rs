//! Requests, responses and ACKs in one dialog, with a side of a call or with a recorder.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::call::{CallKey, Leg, PendingRequest, PickerAnswer, Recipient};
use crate::dialog::Dialog;
use crate::env::{Cx, Purpose, Sent};
use crate::ids::{Branch, ShardHint};
use crate::invite_dialog::{
    AcceptedInvite, DialogDue, DialogState, InviteResponse, OpenOffer, OwedAck, ResponsePath,
    SentRequest,
};
use crate::media::Side;
use crate::message::{auth, body, wire};
use crate::offer_answer::early_offer::offers_early;
use crate::sip::{Builder, HeaderName, MAX_FORWARDS, Message, Method};
use crate::transaction::ClientId;

/// The send errors that a request at a floating address survives. The address may be on its way to
/// another node, which then sends the retransmissions. The fifth attempt is after 7.5 s.
const FLOATING_SEND_ERRORS: u8 = 4;

/// A leg while it handles an event.
pub(crate) struct UserAgent<'a> {
    pub(crate) leg: &'a mut Leg,
    hint: ShardHint,
    /// The call and the side of the leg; `None` for a recorder, and after the call.
    pub(super) call_side: Option<(CallKey, Side)>,
}

/// A request whose first headers are written.
pub(crate) struct UnsentRequest {
    method: Method,
    seq: u32,
    branch: Branch,
}

impl<'a> UserAgent<'a> {
    /// The user agent on the leg of a side of a call.
    pub(crate) fn of_call(leg: &'a mut Leg, hint: ShardHint, call_side: (CallKey, Side)) -> Self {
        UserAgent { leg, hint, call_side: Some(call_side) }
    }

    /// The user agent in a dialog with a recorder, or in one whose call has ended.
    pub(crate) fn without_call(leg: &'a mut Leg, hint: ShardHint) -> Self {
        UserAgent { leg, hint, call_side: None }
    }

    fn recipient(&self) -> Recipient<'_> {
        Recipient::leg(self.leg)
    }

    /// Begins a request with the next CSeq. `early_tag` is our tag in one of several early dialogs.
    /// `None` if the leg's interface cannot reach the peer.
    pub(crate) fn begin(
        &mut self,
        cx: &mut Cx<'_>,
        method: Method,
        max_forwards: u8,
        early_tag: Option<Arc<str>>,
    ) -> Option<(Builder, UnsentRequest)> {
        let seq = self.leg.dialog.next_seq();
        if method == Method::Invite {
            self.note_invite(cx, seq);
        }
        let Leg { dialog, hop, trunk, .. } = &*self.leg;
        let to = (Some(&trunk.config), hop);
        let early = early_tag.map(|local_tag| Dialog { local_tag, ..Dialog::clone(dialog) });
        let dialog = early.as_ref().unwrap_or(dialog);
        let (out, branch) =
            wire::begin_request(cx, self.hint, dialog, to, &method, seq, max_forwards)?;
        Some((out, UnsentRequest { method, seq, branch }))
    }

    /// Records our re-INVITE if it moves the leg to this node's fixed address after a takeover. It also sends
    /// the ACK for the previous node's INVITE: that node may have failed before its ACK, and the peer would
    /// then end the call (RFC 3261 §13.3.1.4).
    fn note_invite(&mut self, cx: &mut Cx<'_>, seq: u32) {
        if self.leg.moved
            && self.leg.group == 0
            && let Some(former) = self.leg.dialog.begin_move(seq)
        {
            self.acknowledge(cx, former, None);
        }
    }

    /// Sends a request, and waits at most `limit` for its final response. `None` if the table of
    /// transactions is full.
    pub(crate) fn send(
        &mut self,
        cx: &mut Cx<'_>,
        UnsentRequest { method, seq, branch }: UnsentRequest,
        data: Bytes,
        purpose: Purpose,
        limit: Option<Duration>,
    ) -> Option<SentRequest> {
        let dest = wire::destination(&self.leg.hop);
        let timeout = if method == Method::Invite { None } else { limit };
        let sent =
            Sent { method: method.clone(), branch, dest, data: data.clone(), purpose, timeout };
        let mut request = SentRequest::new(method, seq, self.start(cx, sent)?, data);
        if let Some(limit) = limit {
            request.limit(cx.now + limit);
        }
        Some(request)
    }

    /// Starts a client transaction. A call's request from a floating address (group other than 0) survives some
    /// send errors.
    fn start(&self, cx: &mut Cx<'_>, sent: Sent) -> Option<ClientId> {
        let client = cx.send(self.recipient(), sent)?;
        if self.call_side.is_some() && self.leg.group != 0 {
            cx.env.txn.tolerate_send_errors(client, FLOATING_SEND_ERRORS);
        }
        Some(client)
    }

    /// Sends a BYE, and waits for no response.
    pub(crate) fn repeat_bye(&mut self, cx: &mut Cx<'_>) {
        let Some((out, bye)) = self.begin(cx, Method::Bye, MAX_FORWARDS, None) else { return };
        let sent = self.send(cx, bye, out.finish(), Purpose::Stray, None);
        // A group other than 0 means that the leg uses a floating address.
        if let Some(sent) = sent
            && self.leg.group != 0
        {
            cx.env.txn.tolerate_send_errors(sent.client(), FLOATING_SEND_ERRORS);
        }
    }

    /// Sends a request again after a 401, 407, 422 or 500. Returns `false` if its response is final.
    pub(crate) fn retry(
        &mut self,
        cx: &mut Cx<'_>,
        request: &mut SentRequest,
        response: &Message,
        purpose: Purpose,
    ) -> bool {
        match response.status() {
            Some(401 | 407) if self.leg.trunk.config.credentials.is_empty() => return false,
            Some(401 | 407) if !auth::reaches_trunk(cx, self.leg) => {
                cx.env.stats.credentials_withheld += 1;
                return false;
            }
            Some(401 | 407 | 422 | 500) => {}
            _ => return false,
        }
        let branch = cx.ids().branch(self.hint);
        let Leg { dialog, trunk, .. } = &mut *self.leg;
        let Some(data) = dialog.retry(request, trunk, response, &branch, cx.ids().rng()) else {
            return false;
        };
        if request.is_invite() {
            self.note_invite(cx, request.seq());
        }
        self.repeat(cx, request, (branch, data), purpose)
    }

    /// Sends a request again by the leg's present path, because its connection has ended. The branch stays,
    /// so a peer that has the request takes this for a retransmission. Returns `false` if it is not sent.
    pub(crate) fn resend(
        &mut self,
        cx: &mut Cx<'_>,
        request: &mut SentRequest,
        purpose: Purpose,
    ) -> bool {
        let Some((sent, branch)) = request.sent() else { return false };
        let transport = self.leg.hop.target.transport;
        let has_same_via =
            sent.via().is_ok_and(|via| via.transport.eq_ignore_ascii_case(transport.as_str()));
        if !self.leg.is_reachable() || !has_same_via {
            return false;
        }
        cx.env.txn.leave(request.client());
        self.repeat(cx, request, (branch, sent.as_bytes().clone()), purpose)
    }

    /// Sends `data` in a new client transaction for `request`, within the time left of its original timeout.
    /// Returns `false` if it is not sent.
    fn repeat(
        &mut self,
        cx: &mut Cx<'_>,
        request: &mut SentRequest,
        (branch, data): (Branch, Bytes),
        purpose: Purpose,
    ) -> bool {
        let timeout = match request.give_up_at() {
            Some(at) if !request.is_invite() => Some(at.saturating_duration_since(cx.now)),
            Some(_) | None => None,
        };
        let method = request.method().clone();
        let dest = wire::destination(&self.leg.hop);
        let sent = Sent { method, branch, dest, data, purpose, timeout };
        let Some(client) = self.start(cx, sent) else { return false };
        request.repeated(client);
        true
    }

    /// Repeats our own re-INVITE or UPDATE after the wait that glare demands.
    pub(crate) fn back_off(&mut self, cx: &mut Cx<'_>) {
        // RFC 3261 §14.1: the wait depends on who chose the Call-ID. On leg A, that was the caller.
        let owns_call_id = !matches!(self.call_side, Some((_, Side::A)));
        self.leg.dialog.back_off(cx.now, owns_call_id, cx.ids().rng());
    }

    /// Sends the ACK for the 2xx to our INVITE `seq`.
    pub(crate) fn acknowledge(&mut self, cx: &mut Cx<'_>, seq: u32, sdp: Option<Bytes>) {
        // The peer may have answered the former node's INVITE only after our first ACK for it.
        if let Some(former) = self.leg.dialog.end_move(seq) {
            self.acknowledge(cx, former, None);
        }
        let Leg { dialog, hop, .. } = &mut *self.leg;
        dialog.ack_sent(seq, sdp.is_some());
        let dest = wire::destination(hop);
        let ack = wire::begin_request(
            cx,
            self.hint,
            dialog,
            (None, hop),
            &Method::Ack,
            seq,
            MAX_FORWARDS,
        );
        let Some((out, _)) = ack else { return };
        cx.transmit(self.recipient(), dest, body::finish(out, sdp.as_deref()));
    }

    /// The peer repeats a 2xx: its ACK was lost, or is not due yet. Returns `false` if the 2xx belongs
    /// to another dialog.
    pub(crate) fn acknowledge_again(&mut self, cx: &mut Cx<'_>, ok: &Message) -> bool {
        if !self.leg.dialog.is(ok.call_id().unwrap_or(""), ok.to_tag().unwrap_or("")) {
            return false;
        }
        let seq = ok.cseq().map_or(0, |cseq| cseq.number);
        let Some(has_sdp) = self.leg.dialog.repeated_ack(seq) else { return true };
        let sdp = if self.leg.dialog.is_inherited_offer(seq) {
            body::sdp(ok).and_then(|offer| self.leg.sdp.answer_aside(&offer))
        } else if has_sdp {
            self.leg.sdp.local().cloned()
        } else {
            None
        };
        self.acknowledge(cx, seq, sdp);
        // If only the previous node knew the offer that the peer has accepted, send our SDP again in a
        // re-INVITE, unless one is already planned.
        let is_planned = self.leg.moved && !self.leg.dialog.is_backing_off();
        if self.leg.dialog.is_outcome_unknown(seq) && !is_planned {
            self.leg.moved = true;
            self.leg.sdp.doubt_sent();
            self.leg.dialog.refresh_at(cx.now);
        }
        true
    }

    /// Sends the ACK that has waited for that of the other side, which will not come any more.
    pub(crate) fn acknowledge_alone(&mut self, cx: &mut Cx<'_>) {
        let Some(owed) = self.leg.dialog.owed_ack() else { return };
        self.acknowledge_unanswered(cx, owed);
    }

    /// Sends the ACK for a 2xx that the other side will not acknowledge.
    pub(crate) fn acknowledge_unanswered(&mut self, cx: &mut Cx<'_>, owed: OwedAck) {
        // An offer in the 2xx needs an answer even so (RFC 3261 §13.2.2.4). With `early-offer`, our INVITE
        // had an offer, so the SDP in the 2xx is an answer.
        let has_offer = owed.needs_answer && !offers_early(cx, self.leg);
        let sdp = if has_offer { self.leg.sdp.answer_unchanged() } else { None };
        self.acknowledge(cx, owed.seq, sdp);
    }

    /// Answers a request without a body.
    pub(crate) fn answer(
        &self,
        cx: &mut Cx<'_>,
        pending: &PendingRequest,
        status: u16,
        headers: &[(HeaderName, String)],
    ) {
        cx.answer_pending(self.recipient(), pending, status, headers);
    }

    /// Refuses an offer or INVITE that crosses an open one.
    pub(crate) fn refuse_offer(&self, cx: &mut Cx<'_>, pending: &PendingRequest, open: OpenOffer) {
        let (status, wait_s) = open.refusal(cx.ids().rng());
        let header = wait_s.map(|wait_s| (HeaderName::RetryAfter, wait_s.to_string()));
        self.answer(cx, pending, status, header.as_slice());
    }

    /// Sends the final response to a request inside the dialog.
    pub(crate) fn respond(
        &mut self,
        cx: &mut Cx<'_>,
        pending: &PendingRequest,
        status: u16,
        data: Bytes,
    ) {
        let PendingRequest { server, request, .. } = pending;
        if status >= 300 || request.method() != Some(&Method::Invite) {
            return cx.respond(self.recipient(), *server, status, data);
        }
        let invite = AcceptedInvite {
            seq: request.cseq().map_or(0, |cseq| cseq.number),
            is_initial: false,
            is_offerless: body::sdp(request).is_none(),
        };
        let path = ResponsePath::Transaction(*server);
        self.accept(cx, invite, InviteResponse { status, data, path });
    }

    /// Sends the 2xx to an INVITE, and repeats it until its ACK.
    pub(crate) fn accept(&mut self, cx: &mut Cx<'_>, invite: AcceptedInvite, ok: InviteResponse) {
        self.send_response(cx, ok.clone());
        self.leg.dialog.ok_sent(invite, ok, cx.now, &cx.env.txn.config().timers);
    }

    /// Like [`UserAgent::accept`], for the INVITE of a phone that has picked up the call.
    pub(crate) fn accept_picker(&mut self, cx: &mut Cx<'_>, answer: PickerAnswer) {
        cx.answer_picker(self.recipient(), &answer);
        let invite = AcceptedInvite { seq: answer.seq, is_initial: true, is_offerless: false };
        let ok =
            InviteResponse { status: 200, data: answer.ok, path: ResponsePath::Apart(answer.dest) };
        self.leg.dialog.ok_sent(invite, ok, cx.now, &cx.env.txn.config().timers);
        self.follow(cx);
    }

    /// Sends a provisional response to the INVITE; `out` has its headers so far. With `reliable_in`,
    /// our tag in its early dialog, it is sent reliably (RFC 3262), and the result is its RSeq.
    pub(crate) fn progress(
        &mut self,
        cx: &mut Cx<'_>,
        (status, path): (u16, ResponsePath),
        mut out: Builder,
        sdp: Option<&[u8]>,
        reliable_in: Option<&Arc<str>>,
    ) -> Option<u32> {
        let Some(tag) = reliable_in else {
            self.send_response(cx, InviteResponse { status, data: body::finish(out, sdp), path });
            return None;
        };
        let rseq = self.leg.dialog.next_rseq(tag)?;
        out.header(HeaderName::Require, "100rel").header(HeaderName::RSeq, rseq);
        let response = InviteResponse { status, data: body::finish(out, sdp), path };
        let is_first = self.leg.dialog.awaited_prack().is_none();
        self.leg.dialog.queue_provisional(rseq, sdp.is_some(), response, cx.now);
        if is_first {
            // It must not be overtaken by an unreliable response that follows it.
            self.poll(cx, DialogState::Early);
        }
        Some(rseq)
    }

    fn send_response(
        &self,
        cx: &mut Cx<'_>,
        InviteResponse { status, data, path }: InviteResponse,
    ) {
        match path {
            ResponsePath::Transaction(server) | ResponsePath::Adopted(server) => {
                cx.respond(self.recipient(), server, status, data);
            }
            ResponsePath::Direct(dest) | ResponsePath::Apart(dest) => {
                cx.transmit(self.recipient(), dest, data)
            }
        }
    }

    /// Sends the responses that are due. Returns the next event that the owner of the leg has to
    /// handle, which is never [`DialogDue::Send`].
    pub(crate) fn poll(&mut self, cx: &mut Cx<'_>, state: DialogState) -> Option<DialogDue> {
        loop {
            match self.leg.dialog.poll(cx.now, state, &cx.env.txn.config().timers)? {
                DialogDue::Send(response) => self.send_response(cx, response),
                due => return Some(due),
            }
        }
    }
}
