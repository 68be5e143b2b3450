//! The outcome of a request: its responses to the sender, the cancellation of its branches, its CDR, and the
//! pings for a phone that it registers.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rand::Rng;

use super::{Context, Manner, Search};
use crate::contract::{AttemptCause, CdrAttempt, EndCause, EndedBy};
use crate::cx::{Cx, Refusal};
use crate::failure::{Failure, Verdict, reason_for_cancel};
use crate::fork::{OpenBranch, Stage};
use crate::pings::PingTarget;
use crate::request::Request;
use crate::response::{granted, learn, lifetime, without_own_via};
use crate::servers::Server;
use crate::sip::{Builder, HeaderName, Lines, Message, Method};
use crate::token::Credentials;
use crate::transaction::ClientId;
use crate::{contacts, records, redact};

/// The most branches that a CDR lists.
const ATTEMPTS_MAX: usize = 64;

impl Context {
    /// A target has sent a 2xx: records it, forwards it, and cancels the other branches (RFC 3261 §16.7).
    pub(super) fn answered(
        &mut self,
        cx: &mut Cx<'_>,
        at: usize,
        client: ClientId,
        response: &Message,
    ) {
        let branch = self.branch_of(at, client);
        if let Some(branch) = &branch {
            self.note_attempt(at, branch, None);
        }
        let Some(fork) = self.forks.get_mut(at) else { return };
        if branch.is_some() {
            fork.enter(cx, Stage::Ended);
        }
        if self.request.is_call()
            && let Some(trunk) = fork.routed_trunk()
        {
            trunk.note_end(true);
        }
        let trunk = fork.trunk.as_ref().map(|trunk| trunk.name().clone());
        if let Some(cdr) = self.cdr.take() {
            records::answered(cx, cdr, response, self.request.options.record_route);
        }
        self.note_registration(cx, response);
        let mut edit = without_own_via(response);
        contacts::restore(&mut edit, cx.directory, response);
        self.forward_final(cx, response, edit.finish(), trunk);
        self.close(cx, Some(200));
    }

    /// Sends the best failure once every fork has ended.
    pub(super) fn conclude(&mut self, cx: &mut Cx<'_>) {
        if self.is_over() || self.forks.iter().any(|fork| !matches!(fork.stage(), Stage::Ended)) {
            return;
        }
        self.search = Search::Over;
        if matches!(self.manner, Manner::Broadcast | Manner::Scattered) {
            return;
        }
        match self.failures.verdict(self.request.is(Method::Invite), cx.directory.is_front()) {
            Verdict::Forward { data, response, trunk } => {
                self.forward_final(cx, &response, data, trunk)
            }
            Verdict::Own(status) => {
                let Request { flow, message, .. } = &self.request;
                let data = cx.own_response(flow, message, status, "").finish();
                self.respond(cx, status, data);
                self.report(cx, status, None);
            }
        }
    }

    fn forward_final(
        &mut self,
        cx: &mut Cx<'_>,
        response: &Message,
        data: Bytes,
        trunk: Option<Arc<str>>,
    ) {
        let status = response.status().unwrap_or(500);
        self.respond(cx, status, data);
        let Request { flow, message, .. } = &self.request;
        learn(cx, flow, Credentials::of(message), Some(message), response);
        self.report(cx, status, trunk);
    }

    fn report(&mut self, cx: &mut Cx<'_>, status: u16, target: Option<Arc<str>>) {
        self.record_outcome(cx, status);
        if let Some(source) = &self.request.source {
            let route = self.targets.plan().map(|plan| plan.route.clone());
            cx.report_outcome(&self.request.message, source, route, target, status);
        }
    }

    pub(super) fn respond(&self, cx: &mut Cx<'_>, status: u16, data: Bytes) {
        let data = cx.directory.apply_outbound_rules(self.request.source.as_deref(), data);
        match self.manner {
            // The source may be forged. A real one repeats its INVITE until it has a response.
            Manner::Stateful(server)
                if status >= 300 && self.request.source.as_ref().is_some_and(|it| it.is_open()) =>
            {
                cx.txn.refuse_once(cx.now, server, status, data);
            }
            // An error means that the sender of another request than INVITE has given up (RFC 4320 §4.2).
            Manner::Stateful(server) => _ = cx.txn.respond(cx.now, server, status, data),
            Manner::Stateless => {
                cx.answer_statelessly(&self.request.flow, &self.request.message, data)
            }
            Manner::Broadcast | Manner::Scattered => {}
        }
    }

    pub(super) fn refuse(&mut self, cx: &mut Cx<'_>, mut refusal: Box<Refusal>) {
        let status = refusal.status;
        // A transaction needs its final response.
        refusal.is_silent = false;
        if let Some(data) = cx.note_refusal(&self.request.flow, &self.request.message, refusal) {
            self.respond(cx, status, data);
        }
        self.close(cx, None);
    }

    /// Begins the CDR of a call. A stateless route has none, because it does not see the outcome.
    pub(super) fn begin_cdr(&mut self, cx: &mut Cx<'_>) {
        let Request { message, flow, source: Some(source), options, routes, .. } = &self.request
        else {
            return;
        };
        if options.stateless {
            return;
        }
        self.cdr = records::begin(cx, flow, message, source);
        let Some(cdr) = &mut self.cdr else { return };
        // A registrar calls a phone by our token, which no search for the phone's number would find.
        if routes.is_for_binding
            && let Some(phone) = contacts::request_uri(message)
        {
            cdr.dialled = redact::uri(&phone).into_owned();
        }
        if let Some(plan) = self.targets.plan() {
            cdr.billing.route = plan.route.clone();
            cdr.billing.skipped_trunks = plan.skipped.as_slice().into();
            cdr.billing.number = plan.called().into();
        }
    }

    /// Adds a branch that has ended to the CDR. Without `failure` it has answered.
    pub(super) fn note_attempt(
        &mut self,
        at: usize,
        branch: &OpenBranch,
        failure: Option<&Failure>,
    ) {
        let (Some(cdr), Some(fork)) = (&mut self.cdr, self.forks.get(at)) else { return };
        let trunk = fork.trunk.as_ref().map(|trunk| trunk.name().clone()).unwrap_or_default();
        let peer = Server::at(&branch.dest).addr;
        cdr.b = Some(records::leg_b(cdr, trunk.clone(), peer));
        if let Some(hop) = self.targets.hop(fork.hop) {
            cdr.billing.number = hop.numbers.ruri.as_str().into();
        }
        let status = failure.map_or(200, Failure::status);
        let cause = match failure {
            Some(Failure::Silent) => Some(AttemptCause::Silent),
            Some(Failure::Timeout) => Some(AttemptCause::NoAnswer),
            Some(Failure::Unsent(_)) => Some(AttemptCause::Unreachable),
            // The response to our CANCEL says nothing about the target.
            Some(Failure::Response(_)) if status == 487 => Some(AttemptCause::Cancelled),
            Some(Failure::Response(_) | Failure::Own(_)) | None => None,
        };
        let peer = Some(peer);
        cdr.attempts.truncate(ATTEMPTS_MAX - 1);
        cdr.attempts.push(CdrAttempt { trunk, peer, status, cause, said: None, member: None });
    }

    /// Writes the CDR of a call that has failed, or takes note of a request in a call that is up.
    fn record_outcome(&mut self, cx: &mut Cx<'_>, status: u16) {
        let Request { message, flow, .. } = &self.request;
        let Some(cdr) = self.cdr.take() else {
            return records::in_dialog(cx, message, self.received, status);
        };
        let by = match cdr.attempts.last().map(|attempt| &attempt.cause) {
            _ if self.is_cancelled => EndedBy::Caller,
            Some(None) => EndedBy::Callee,
            Some(Some(AttemptCause::NoAnswer)) => EndedBy::Sbc(EndCause::SetupTimeout),
            Some(Some(_)) | None => EndedBy::Sbc(EndCause::Unreachable),
        };
        records::failed(cx, flow, cdr, status, by);
    }

    /// Begins, prolongs or ends the NAT pings of a phone, by the 2xx to its REGISTER.
    fn note_registration(&self, cx: &mut Cx<'_>, response: &Message) {
        let Request { message, flow, options, .. } = &self.request;
        // A REGISTER without Contact only asks for the bindings (RFC 3261 §10.2.3).
        if options.nat_ping_s == 0
            || flow.transport.is_reliable()
            || !self.request.is(Method::Register)
            || !message.has(HeaderName::Contact)
        {
            return;
        }
        // The response to a removal may list the bindings of the user's other phones.
        let is_removal = lifetime(message).is_zero();
        let until = if is_removal { cx.now } else { cx.now + granted(Some(message), response) };
        let interval = Duration::from_secs(options.nat_ping_s.into());
        let registration = cx.directory.signer.ladder(message);
        let call_id = message.header(HeaderName::CallId).unwrap_or("");
        let hint = cx.txn.ids_ref().hints().of_call_id(call_id.as_bytes());
        let target = PingTarget { flow: *flow, hint, tag: cx.txn.ids().rng().next_u64() };
        cx.pings.registered(cx.now, target, registration, until, interval);
    }

    /// The sender has cancelled its INVITE (RFC 3261 §16.10), or is gone.
    pub(crate) fn cancel(&mut self, cx: &mut Cx<'_>, cancel: Option<&Message>) {
        let mut why = Builder::lines();
        if let Some(cancel) = cancel {
            why.copy(cancel, HeaderName::Reason);
        }
        self.search = Search::Cancelled;
        self.is_cancelled = true;
        if self.forks.iter().all(|fork| fork.open_branch().is_none()) {
            self.failures.add(Failure::Own(487), None);
        }
        self.cancel_forks(cx, &why.into_lines());
        self.conclude(cx);
    }

    /// A response could not be sent. A datagram may do better next time (RFC 6026 §8.8).
    pub(crate) fn sender_unreachable(&mut self, cx: &mut Cx<'_>) {
        if self.request.is(Method::Invite) && self.request.flow.transport.is_reliable() {
            self.cancel(cx, None);
        }
    }

    pub(super) fn cancel_forks(&mut self, cx: &mut Cx<'_>, why: &Lines) {
        for fork in &mut self.forks {
            match fork.open_branch() {
                Some(branch) => cx.txn.cancel(cx.now, branch.client, why.clone()),
                None => fork.enter(cx, Stage::Ended),
            }
        }
    }

    /// Ends the context, and cancels its open branches. `cause` is the status for their Reason.
    pub(crate) fn close(&mut self, cx: &mut Cx<'_>, cause: Option<u16>) {
        for fork in &mut self.forks {
            if let Some(branch) = fork.open_branch() {
                cx.txn.cancel(
                    cx.now,
                    branch.client,
                    cause.map(reason_for_cancel).unwrap_or_default(),
                );
            }
            fork.enter(cx, Stage::Ended);
        }
        self.search = Search::Over;
    }
}
