//! The CDRs of calls through the proxy, for interfaces that ask for them.
//!
//! The CDR of a failed call is written with its final response. That of an answered call waits in a table of its
//! shard until the BYE has been answered. The table is not replicated, and forwarding never depends on it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use rand::Rng;

use super::answered_calls::AnsweredCalls;
use super::cx::{Cx, Refusal};
use crate::call_id::CallId;
use crate::contract::{Billing, Cdr, CdrLeg, EndCause, EndedBy, Event, Output, Refused};
use crate::net::Flow;
use crate::redact;
use crate::routing::Trunk;
use crate::sip::{HeaderName, Message, Method, reason_phrase};

/// The most CDRs of one dialog. A call that spirals through the proxy has one for each pass.
const PASSES_MAX: usize = 4;

/// Requests of both parties may cross for this long (64 times T1) without showing that a call has gone on.
const CROSSING_MS: u64 = 32_000;

/// Begins the CDR of a request, if it is a new call at an interface that asks for CDRs.
pub(super) fn begin(
    cx: &mut Cx<'_>,
    flow: &Flow,
    invite: &Message,
    source: &Trunk,
) -> Option<Box<Cdr>> {
    let is_wanted = cx.directory.interface(flow.interface)?.proxy_cdrs;
    if !is_wanted || invite.method() != Some(&Method::Invite) || invite.to_tag().is_some() {
        return None;
    }
    let now_ms = cx.clock.unix_ms(cx.now);
    let from = invite.from().ok()?;
    // This stays if no response and no BYE gives the call another end.
    let ended_by = EndedBy::Sbc(EndCause::NoBye);
    Some(Box::new(Cdr {
        dialled: redact::uri(invite.request_uri_str()).into_owned(),
        from: redact::uri(from.uri_str).into_owned(),
        to: redact::uri(invite.to().ok()?.uri_str).into_owned(),
        from_name: from.display_name().into_owned(),
        a: CdrLeg {
            trunk: source.name().clone(),
            call_id: invite.call_id().unwrap_or("").to_owned(),
            remote_tag: invite.from_tag().to_owned(),
            peer: Some(flow.remote),
            ..CdrLeg::default()
        },
        billing: Billing { source: Some((flow.transport, flow.remote)), ..Billing::default() },
        ..Cdr::new(CallId(cx.txn.ids().rng().next_u64()), now_ms, ended_by)
    }))
}

/// Writes the CDR of a call that the proxy has refused before it tried a target.
pub(super) fn refused(
    cx: &mut Cx<'_>,
    flow: &Flow,
    invite: &Message,
    source: &Trunk,
    refusal: &Refusal,
) {
    let Some(mut cdr) = begin(cx, flow, invite, source) else { return };
    cdr.refused = refusal.cause.map(|cause| Refused { cause, about: refusal.about.clone() });
    failed(cx, flow, cdr, refusal.status, EndedBy::Sbc(EndCause::Refused));
}

/// Writes the CDR of a call whose caller on `flow` has got a failure.
pub(super) fn failed(cx: &mut Cx<'_>, flow: &Flow, mut cdr: Box<Cdr>, status: u16, by: EndedBy) {
    // The INVITE that answers a challenge is the call.
    if matches!(status, 401 | 407) || !may_record_failure(cx, flow) {
        return;
    }
    conclude(cx, &mut cdr, status);
    cdr.ended_by = by;
    write(cx, [*cdr]);
}

/// The failed calls of strangers may come in floods, which must not fill the disk.
fn may_record_failure(cx: &Cx<'_>, flow: &Flow) -> bool {
    if cx.routing.identify(flow).is_some_and(|trunk| !trunk.is_open()) {
        return true;
    }
    let Some(guard) = &cx.directory.config.guard else { return false };
    guard.is_users(cx.now, flow) || guard.records_refused(cx.now, flow.remote.ip())
}

/// Keeps the CDR of an answered call. If the BYE will go around the proxy, it is written at once.
pub(super) fn answered(cx: &mut Cx<'_>, mut cdr: Box<Cdr>, response: &Message, awaits_bye: bool) {
    conclude(cx, &mut cdr, response.status().unwrap_or(200));
    cdr.answered_ms = Some(cdr.ended_ms);
    let callee_tag = response.to_tag().unwrap_or("");
    callee_tag.clone_into(&mut cdr.a.local_tag);
    if let Some(leg) = &mut cdr.b {
        callee_tag.clone_into(&mut leg.remote_tag);
    }
    cx.outbox.outputs.push_back(Output::Event(Event::Answered(cdr.clone())));
    let dialog = dialog_of(cx, response);
    let mut cdrs = cx.answered.open.remove(dialog);
    cdrs.push(*cdr);
    if !awaits_bye || cdrs.len() > PASSES_MAX {
        write(cx, cdrs.pop());
    }
    if cdrs.is_empty() {
        return;
    }
    keep_open(cx, dialog, cdrs);
}

fn keep_open(cx: &mut Cx<'_>, dialog: u64, cdrs: Vec<Cdr>) {
    if cx.answered.open.calls.len() >= cx.directory.config.calls.max_calls {
        let oldest = cx.answered.open.remove_oldest();
        write(cx, oldest);
    }
    cx.answered.open.insert(cx.now, dialog, cdrs);
}

/// Leg B of a call. Its dialog is that of leg A.
pub(super) fn leg_b(cdr: &Cdr, trunk: Arc<str>, peer: SocketAddr) -> CdrLeg {
    CdrLeg {
        trunk,
        call_id: cdr.a.call_id.clone(),
        local_tag: cdr.a.remote_tag.clone(),
        peer: Some(peer),
        ..CdrLeg::default()
    }
}

/// Takes note of the final response to a request in a dialog, which has arrived at `received`.
pub(super) fn in_dialog(cx: &mut Cx<'_>, request: &Message, received: Instant, status: u16) {
    let AnsweredCalls { open, unconfirmed } = &*cx.answered;
    if (open.calls.is_empty() && unconfirmed.calls.is_empty()) || request.to_tag().is_none() {
        return;
    }
    let is_success = status / 100 == 2;
    // A BYE ends its call if it is accepted, or the other party is gone (RFC 3261 §15.1.1). After another
    // refusal the call goes on, so a party cannot shorten its CDR by a BYE that the other one rejects.
    let is_end = request.method() == Some(&Method::Bye)
        && (is_success || matches!(status, 408 | 430 | 481 | 504));
    if !is_end && !is_success {
        return;
    }
    let dialog = dialog_of(cx, request);
    let received_ms = cx.clock.unix_ms(received);
    let mut cdrs = cx.answered.open.remove(dialog);
    if cdrs.is_empty() {
        cdrs = resume(cx, dialog, request, received_ms, is_success);
    }
    if cdrs.is_empty() {
        return;
    }
    for cdr in &mut cdrs {
        cdr.ended_ms = cdr.ended_ms.max(received_ms);
        if is_end {
            cdr.ended_by = sender_of(request, cdr);
            cdr.end_reason = request.header(HeaderName::Reason).map(str::to_owned);
        }
    }
    if !is_end {
        return keep_open(cx, dialog, cdrs);
    }
    // The BYE has failed, so the call may go on. Keep a copy of its CDRs for `resume`, after dropping expired
    // entries and making room.
    if !is_success {
        let unconfirmed = &mut cx.answered.unconfirmed;
        while unconfirmed.deadline().is_some_and(|at| {
            at <= cx.now || unconfirmed.calls.len() >= cx.directory.config.calls.max_calls
        }) {
            unconfirmed.remove_oldest();
        }
        unconfirmed.insert(cx.now, dialog, cdrs.clone());
    }
    write(cx, cdrs);
}

/// Begins further CDRs for a call whose BYE has failed, if `request` shows that the call has gone on. A party can
/// spoil its BYE so that it gets 481 or no response, and talk on.
fn resume(
    cx: &mut Cx<'_>,
    dialog: u64,
    request: &Message,
    received_ms: u64,
    is_accepted: bool,
) -> Vec<Cdr> {
    let written = cx.answered.unconfirmed.calls.get(&dialog).and_then(|call| call.cdrs.first());
    let has_gone_on = written.is_some_and(|cdr| {
        received_ms > cdr.ended_ms + CROSSING_MS
            && (is_accepted || sender_of(request, cdr) != cdr.ended_by)
    });
    if !has_gone_on {
        // An accepted BYE confirms the end.
        if is_accepted && request.method() == Some(&Method::Bye) {
            cx.answered.unconfirmed.remove(dialog);
        }
        return Vec::new();
    }
    let mut cdrs = cx.answered.unconfirmed.remove(dialog);
    for cdr in &mut cdrs {
        cdr.call = CallId(cx.txn.ids().rng().next_u64());
        // The first CDR has billed the whole of its last second.
        let billed_until_ms = cdr.answered_ms.unwrap_or(cdr.ended_ms) + cdr.billable_s() * 1_000;
        cdr.started_ms = billed_until_ms;
        cdr.ringing_ms = None;
        cdr.answered_ms = Some(billed_until_ms);
        cdr.ended_ms = billed_until_ms;
        cdr.ended_by = EndedBy::Sbc(EndCause::NoBye);
        cdr.end_reason = None;
        cx.outbox.outputs.push_back(Output::Event(Event::Answered(Box::new(cdr.clone()))));
    }
    cdrs
}

fn sender_of(request: &Message, cdr: &Cdr) -> EndedBy {
    if request.from_tag() == cdr.a.remote_tag { EndedBy::Caller } else { EndedBy::Callee }
}

/// Writes the CDRs of the calls that have been silent too long.
pub(super) fn expire(cx: &mut Cx<'_>) {
    while cx.answered.deadline().is_some_and(|at| at <= cx.now) {
        let cdrs = cx.answered.open.remove_oldest();
        write(cx, cdrs);
    }
}

/// Writes the CDRs of all answered calls, because the node stops. They end now, as after a crash.
pub(super) fn write_all(cx: &mut Cx<'_>) {
    let now_ms = cx.clock.unix_ms(cx.now);
    while cx.answered.deadline().is_some() {
        let mut cdrs = cx.answered.open.remove_oldest();
        for cdr in &mut cdrs {
            cdr.ended_ms = now_ms;
        }
        write(cx, cdrs);
    }
}

fn conclude(cx: &Cx<'_>, cdr: &mut Cdr, status: u16) {
    cdr.status = status;
    reason_phrase(status).clone_into(&mut cdr.reason);
    cdr.ended_ms = cx.clock.unix_ms(cx.now);
}

/// The same number for the messages of both parties.
fn dialog_of(cx: &Cx<'_>, message: &Message) -> u64 {
    let signer = &cx.directory.signer;
    signer.dialog_fingerprint(message, signer.ladder(message))
}

fn write(cx: &mut Cx<'_>, cdrs: impl IntoIterator<Item = Cdr>) {
    let events = cdrs.into_iter().map(|cdr| Output::Event(Event::Cdr(Box::new(cdr))));
    cx.outbox.outputs.extend(events);
}
