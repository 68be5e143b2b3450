//! Ringing calls with several branches whose response context was lost with another node.
//!
//! The failure of one branch must not end such a call, and its 2xx must end the other branches. The token in
//! each Via says how many there are. All that an ACK and a CANCEL need of the INVITE is in any response, so
//! the first final one opens a server transaction here.
//!
//! No message tells which branches had ended before. So a failure waits for the others only until timer C.

use std::collections::VecDeque;
use std::time::Duration;

use hashbrown::HashMap;

use super::cx::{Cx, Ticket};
use super::failure::{Failure, Failures, Verdict, reason_for_cancel};
use super::request::Branches;
use super::response::{learn, reply_flow, without_own_via};
use super::token::{Siblings, ViaToken, concerns, short_fingerprint, uri_in};
use crate::ids::Branch;
use crate::net::Flow;
use crate::sip::{self, Builder, HeaderName, Limits, Message, Method};
use crate::timer::TimerKey;
use crate::transaction::{Quota, ServerId};

/// The longest wait for a further response. A front leaves the ring time to its cells, and has hours itself.
const WAIT_MAX: Duration = Duration::from_secs(180);

/// An ACK or a CANCEL that the proxy routes as if the caller had sent it.
pub(super) struct OwnRequest {
    pub(super) flow: Flow,
    pub(super) message: Message,
    pub(super) branches: Branches,
    /// The loop fingerprint of the INVITE. A target has written the parts of `message`, and must not steer it by them.
    pub(super) loop_fingerprint: Option<u32>,
}

/// Each call has a server transaction, whose table bounds them.
#[derive(Default)]
pub(super) struct InheritedCalls {
    calls: HashMap<u64, Call>,
    requests: VecDeque<OwnRequest>,
}

struct Call {
    invite: Invite,
    server: ServerId,
    at_once: usize,
    /// The branches whose final response has come here.
    ended: Vec<Branch>,
    failures: Failures,
    timer: TimerKey,
}

/// An INVITE, as far as a response shows it.
struct Invite {
    message: Message,
    flow: Flow,
    token: ViaToken,
}

impl InheritedCalls {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    pub(super) fn poll_request(&mut self) -> Option<OwnRequest> {
        self.requests.pop_front()
    }

    /// Looks at a response without a client transaction. Returns false if it is to pass by its Via alone. A
    /// new call takes the id after `last_id`.
    pub(super) fn response(
        &mut self,
        cx: &mut Cx<'_>,
        response: &Message,
        token: &ViaToken,
        last_id: &mut u64,
    ) -> bool {
        if token.siblings.is_none() || !concerns(response, "INVITE") {
            return false;
        }
        let Some(branch) = Branch::parse(response.branch().as_bytes()) else { return false };
        let Ok(copy) = sip::parse(without_own_via(response).finish(), &Limits::NONE) else {
            return false;
        };
        // Find the call by the caller's server transaction. Without one, this response may open it.
        let id = match cx.txn.server_for(&copy) {
            Some(server) if cx.txn.awaits_final(server) => {
                cx.txn.owner(server).map(Ticket::context)
            }
            Some(_) => {
                // The caller has its final response, and will acknowledge no other.
                if response.status() >= Some(300) {
                    let invite = Invite::of(cx, response, token);
                    self.requests.extend(invite.and_then(|it| it.ack(response, branch)));
                }
                None
            }
            None => self.inherit(cx, response, token, last_id),
        };
        let is_its =
            |id: &u64| self.calls.get(id).is_some_and(|it| it.invite.fits(response, token));
        let Some(id) = id.filter(is_its) else { return false };
        match response.status().unwrap_or(500) {
            ..=100 => {}
            101..200 => self.provisional(cx, id, &copy),
            200..300 => self.answered(cx, id, branch, &copy),
            300.. => self.failed(cx, id, branch, response, token),
        }
        true
    }

    /// Opens a call for a final response that concerns other branches, and returns its id.
    fn inherit(
        &mut self,
        cx: &mut Cx<'_>,
        response: &Message,
        token: &ViaToken,
        last_id: &mut u64,
    ) -> Option<u64> {
        let Siblings { at_once, fingerprint, .. } = token.siblings?;
        if response.status()? < 200 || cx.recent.is_settled(fingerprint) {
            return None;
        }
        if at_once < 2 && !may_be_given_up(response, token) {
            cx.recent.note_settled(fingerprint);
            return None;
        }
        // The caller's CANCEL and ACK go to the node that holds its address.
        let invite = Invite::of(cx, response, token).filter(|it| it.is_here(cx))?;
        let key = cx.txn.key_if_stateful(&invite.message);
        let server =
            cx.txn.begin(cx.now, &invite.flow, &invite.message, key, Quota::of(&invite.message))?;
        // Only the token decides where responses go. The call may be answered already, so it gets no 100.
        cx.txn.move_server(server, reply_flow(&invite.flow, token));
        cx.txn.suspend_trying(server);
        *last_id += 1;
        cx.txn.set_owner(server, Ticket::new(*last_id, 0));
        let call = Call {
            invite,
            server,
            at_once: at_once.into(),
            ended: Vec::new(),
            failures: Failures::default(),
            timer: start_timer_c(cx, *last_id),
        };
        self.calls.insert(*last_id, call);
        Some(*last_id)
    }

    fn provisional(&mut self, cx: &mut Cx<'_>, id: u64, copy: &Message) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        cx.timers.cancel(call.timer);
        call.timer = start_timer_c(cx, id);
        call.forward(cx, copy);
    }

    fn answered(&mut self, cx: &mut Cx<'_>, id: u64, branch: Branch, copy: &Message) {
        let Some(mut call) = self.remove(cx, id) else { return };
        call.forward(cx, copy);
        call.ended.push(branch);
        self.requests.extend(call.cancel_others(200));
    }

    fn failed(
        &mut self,
        cx: &mut Cx<'_>,
        id: u64,
        branch: Branch,
        response: &Message,
        token: &ViaToken,
    ) {
        let Some(call) = self.calls.get_mut(&id) else { return };
        self.requests.extend(call.invite.ack(response, branch));
        // Every failure is acknowledged, but a retransmission or the 487 of an abandoned branch does not count.
        if may_be_given_up(response, token) || call.ended.contains(&branch) {
            return;
        }
        call.ended.push(branch);
        call.failures.add(Failure::Response(response.clone()), None);
        let status = response.status().unwrap_or(500);
        if status >= 600 {
            self.requests.extend(call.cancel_others(status));
        }
        if (status >= 600 || call.ended.len() >= call.at_once)
            && let Some(call) = self.remove(cx, id)
        {
            call.conclude(cx);
        }
    }

    /// The caller has cancelled. Its 487 waits for no branch, since all may have ended.
    pub(super) fn cancel(&mut self, cx: &mut Cx<'_>, ticket: Ticket, cancel: Message) {
        let Some(call) = self.remove(cx, ticket.context()) else { return };
        call.refuse(cx, 487);
        self.requests.push_back(call.invite.own_request(cancel, Branches::AllBut(call.ended)));
    }

    /// Timer C. No branch is cancelled, since one may have answered through the other node.
    pub(super) fn timer(&mut self, cx: &mut Cx<'_>, ticket: Ticket) {
        let Some(mut call) = self.calls.remove(&ticket.context()) else { return };
        if !call.invite.is_here(cx) {
            return cx.txn.forget(call.server);
        }
        if call.ended.is_empty() {
            call.failures.add(Failure::Timeout, None);
        }
        call.conclude(cx);
    }

    fn remove(&mut self, cx: &mut Cx<'_>, id: u64) -> Option<Call> {
        let call = self.calls.remove(&id)?;
        cx.timers.cancel(call.timer);
        Some(call)
    }
}

impl Call {
    fn forward(&self, cx: &mut Cx<'_>, copy: &Message) {
        let status = copy.status().unwrap_or(500);
        // The transaction of a call has no final response yet.
        let _ = cx.txn.respond(cx.now, self.server, status, copy.as_bytes().clone());
    }

    fn refuse(&self, cx: &mut Cx<'_>, status: u16) {
        let data = cx.own_response(&self.invite.flow, &self.invite.message, status, "").finish();
        let _ = cx.txn.respond(cx.now, self.server, status, data);
    }

    fn conclude(mut self, cx: &mut Cx<'_>) {
        match self.failures.verdict(true, cx.directory.is_front()) {
            Verdict::Forward { data, response, .. } => {
                let _ = cx.txn.respond(cx.now, self.server, response.status().unwrap_or(500), data);
                learn(cx, &self.invite.flow, self.invite.token.credentials, None, &response);
            }
            Verdict::Own(status) => self.refuse(cx, status),
        }
    }

    /// The CANCEL of the branches that may still ring, after this status from another one.
    fn cancel_others(&self, status: u16) -> Option<OwnRequest> {
        if self.ended.len() >= self.at_once {
            return None;
        }
        let data = sip::cancel(&self.invite.message, &reason_for_cancel(status));
        let cancel = sip::parse(data, &Limits::NONE).ok()?;
        Some(self.invite.own_request(cancel, Branches::AllBut(self.ended.clone())))
    }
}

impl Invite {
    /// Rebuilds the caller's INVITE from a response, with the headers that an ACK or CANCEL needs. `None`
    /// unless the result matches the fingerprint in our signed Via.
    fn of(cx: &Cx<'_>, response: &Message, token: &ViaToken) -> Option<Invite> {
        let uri = match uri_in(&response.via().ok()?) {
            Some(uri) => uri,
            None => response.to().ok()?.uri_str.to_owned(),
        };
        let mut out = Builder::request(&Method::Invite, uri);
        for via in response.values(HeaderName::Via).skip(1) {
            out.header(HeaderName::Via, via);
        }
        let tag = format!(";tag={}", response.to_tag().unwrap_or(""));
        out.header(HeaderName::To, response.header(HeaderName::To)?.replacen(&tag, "", 1));
        for name in [HeaderName::From, HeaderName::CallId, HeaderName::CSeq] {
            out.copy(response, name);
        }
        let message = sip::parse(out.finish(), &Limits::NONE).ok()?;
        sip::validate_for_proxy(&message).ok()?;
        let fingerprint = short_fingerprint(cx.directory.signer.request_fingerprint(&message));
        if fingerprint != token.siblings?.fingerprint || message.to_tag().is_some() {
            return None;
        }
        Some(Invite { message, flow: cx.directory.flow(&token.flow)?, token: *token })
    }

    fn is_here(&self, cx: &Cx<'_>) -> bool {
        cx.directory.socket_of(&self.flow).is_some_and(|socket| cx.directory.is_here(socket))
    }

    /// Whether the signed parts of a response are those of this call.
    fn fits(&self, response: &Message, token: &ViaToken) -> bool {
        token.loop_fingerprint == self.token.loop_fingerprint
            && response.call_id() == self.message.call_id()
    }

    fn ack(&self, failure: &Message, branch: Branch) -> Option<OwnRequest> {
        let ack = sip::parse(sip::ack_for_failure(&self.message, failure), &Limits::NONE).ok()?;
        Some(self.own_request(ack, Branches::Only(branch)))
    }

    fn own_request(&self, message: Message, branches: Branches) -> OwnRequest {
        OwnRequest {
            flow: self.flow,
            message,
            branches,
            loop_fingerprint: self.token.loop_fingerprint,
        }
    }
}

/// Whether a response may be the 487 of a branch that the previous node cancelled in order to try the next
/// target or address. Such a 487 does not mean that the call has failed.
fn may_be_given_up(response: &Message, token: &ViaToken) -> bool {
    response.status() == Some(487) && token.siblings.is_some_and(|it| it.has_successor)
}

fn start_timer_c(cx: &mut Cx<'_>, id: u64) -> TimerKey {
    let wait = cx.directory.config.calls.ring_timeout.min(WAIT_MAX);
    cx.timers.insert(cx.now + wait, Ticket::new(id, 0))
}
