//! The identity of a side and its transactions that are under way: in the record of a call, and on the
//! node that takes the call over.
//!
//! | the record has | the next node |
//! |---|---|
//! | a re-INVITE or UPDATE without an answer | refuses it with 491, so that it is sent again, and offers the other side the recorded session |
//! | one with its 2xx | repeats the 2xx |
//! | one whose final response may be lost | repeats the 2xx or sends 491, if the record is younger than 64·T1 |
//! | a REFER without an answer | refuses it with 500 |
//! | a transfer | reports its failure, or its success if the other leg is handed over; after a success, a retransmitted REFER gets 202 |

use std::hash::{Hash, Hasher};
use std::time::Duration;

use bytes::Bytes;

use super::leg::{UNANNOUNCED, knows_our_contact};
use super::wants_body;
use crate::call::{
    CallKey, ConnectedIdentity, Established, Exchange, ExchangeKind, HeldStep, JoinOffer, Joining,
    Leg, PendingRequest, RelayedRefer, Step, Transfer, TransferTarget, slot,
};
use crate::contract::{
    Destination, ReplicatedCall, ReplicatedLeg, ReplicatedRequest, ReplicatedSide,
    ReplicatedTransfer,
};
use crate::dialogs::UserAgent;
use crate::env::Cx;
use crate::invite_dialog::{AcceptedInvite, InviteResponse, ResponsePath};
use crate::media::Side;
use crate::message::body;
use crate::net::{Flow, Target, Transport};
use crate::offer_answer::early_offer::offers_early;
use crate::sdp::{Media, Sdp};
use crate::sip::{self, Builder, HeaderName, Limits, Method};
use crate::transaction::AdoptedServer;
use crate::view::CallView;

/// Our CSeq and `o=` version jump by one more for each such time that a record is old. Two nodes that
/// restore the same record then use different numbers, even if the first could not write.
const SKIP_EVERY_MS: u64 = 10;
/// The largest such jump, reached after eleven days. CSeq must stay below 2^31 (RFC 3261 §8.1.1.5).
const SKIP_MAX: u32 = 100_000_000;

/// The identity of a side, and its open transactions and transfers, for the replicated record.
pub(crate) fn side_record(call: CallView<'_>, cx: &Cx<'_>, side: Side) -> ReplicatedSide {
    let identity = call.identity(side);
    let mut record = ReplicatedSide {
        asserted: identity.asserted.clone(),
        from: identity.from.clone(),
        shown: identity.shown.clone(),
        is_private: identity.private,
        ..ReplicatedSide::default()
    };
    let (Some(up), Some(leg)) = (call.phase.up(), call.leg(side)) else { return record };
    let requests = open_requests(call, side).map(|(pending, ok)| request_record(leg, pending, ok));
    let answered = call.exchanges.answered[slot(side)].as_ref();
    let answered = answered.and_then(|pending| answered_record(cx, leg, pending));
    record.requests = answered.into_iter().chain(requests).collect();
    // With `early-offer`, every INVITE that we send has an offer.
    let own = if offers_early(cx, leg) { None } else { offerless_seq(call, side) };
    record.offerless_seq = own.or(leg.dialog.inherited_offerless_seq());
    record.answered_offerless_seq = leg.dialog.answered_offerless_seq();
    let transfer = up.transfer.as_ref().filter(|transfer| transfer.by == side);
    record.transfer = transfer.map(|t| ReplicatedTransfer { seq: t.seq, is_silent: t.is_silent });
    let refers = up.refers.iter().filter(|refer| refer.by == side);
    record.refers = refers.map(|refer| (refer.theirs, refer.ours)).collect();
    record.has_hung_up = has_hung_up(call, side);
    let offer = up.joining.as_ref().map(|joining| &joining.offers[slot(side)]);
    record.is_joining = leg.moved && matches!(offer, Some(JoinOffer::First(_) | JoinOffer::Last));
    record
}

/// Marks each leg whose peer may have another session than the record, so that the next node sends it a
/// re-INVITE. The mark is the placeholder `UNANNOUNCED` in place of our Contact.
pub(crate) fn mark_unsettled(call: CallView<'_>, legs: [&mut ReplicatedLeg; 2]) {
    for (side, leg) in Side::BOTH.into_iter().zip(legs) {
        if call.phase.up().is_some() && is_unsettled(call, side) {
            UNANNOUNCED.clone_into(&mut leg.contact);
            // A peer that takes no re-INVITE gets no offer of the other side, but may get our 2xx again.
            let is_fixed = call.leg(side).is_some_and(|leg| leg.sdp.is_fixed());
            let ours = if is_fixed { None } else { leg.sdp_local.as_ref() };
            let padded = ours.and_then(|ours| with_offered_streams(call, ours));
            leg.sdp_local = padded.or(leg.sdp_local.take());
        } else if call.phase.up().is_some() && expects_own_offer(call, side) {
            UNANNOUNCED.clone_into(&mut leg.contact);
        }
    }
}

/// Our SDP with a declined `m=` line for each stream that the open offer adds, because a later offer
/// must not have fewer (RFC 3264 §8). `None` if it adds none.
fn with_offered_streams(call: CallView<'_>, ours: &Bytes) -> Option<Bytes> {
    if !call.media.is_open() {
        return None;
    }
    let held = call.exchanges.held.as_ref().and_then(|held| match &held.step {
        HeldStep::Offer { offer, .. } => offer.as_ref(),
        HeldStep::Answer { .. } => None,
    });
    let received = Side::BOTH.into_iter().filter_map(|side| call.leg(side)?.sdp.remote());
    let offers = received.chain(held).filter_map(|text| Sdp::parse(text).ok());
    let mut longest = offers.max_by_key(|offer| offer.media().len())?;
    longest.media_mut().iter_mut().for_each(Media::reject);
    let declined = longest.to_bytes();
    let known = Sdp::parse(ours).ok()?.media().len();
    let first_new = memchr::memmem::find_iter(&declined, b"\nm=").nth(known)? + 1;
    Some([&ours[..], declined.get(first_new..)?].concat().into())
}

/// Hashes the state that [`side_record`] and [`mark_unsettled`] write for an established call, so that a change
/// of it can be detected.
pub(crate) fn hash_sides(call: CallView<'_>, hasher: &mut impl Hasher) {
    for side in Side::BOTH {
        let identity = call.identity(side);
        (&identity.asserted, &identity.from, &identity.shown).hash(hasher);
        let is_open = is_unsettled(call, side) || expects_own_offer(call, side);
        [identity.private, is_open, has_hung_up(call, side)].hash(hasher);
        for (pending, ok) in open_requests(call, side) {
            (pending.request.branch(), ok.is_some()).hash(hasher);
        }
    }
    if let Some(transfer) = call.phase.transfer() {
        (transfer.by, transfer.seq).hash(hasher);
    }
}

/// The re-INVITE, UPDATE and REFERs of a side that have no final response, each with the 2xx that
/// waits for its commit. Other requests get no provisional response that would end their
/// retransmissions, and would cost two writes each.
fn open_requests(
    call: CallView<'_>,
    side: Side,
) -> impl Iterator<Item = (&PendingRequest, Option<&Bytes>)> {
    let held = call.exchanges.held.iter().filter(move |held| held.from == side);
    let held = held.map(|held| match &held.step {
        HeldStep::Offer { .. } => (&held.pending, None),
        HeldStep::Answer { data, .. } => (&held.pending, Some(data)),
    });
    let passed = call.exchanges.iter().filter(move |exchange| {
        let method = exchange.request.method();
        exchange.to != side && matches!(method, Method::Invite | Method::Update | Method::Refer)
    });
    held.chain(passed.filter_map(|exchange| Some((exchange.pending.as_ref()?, None))))
}

/// Stores only what a response needs: the request's Via, From, To, Call-ID and CSeq. `ok` is stored without its
/// SDP, which is in the leg's record.
fn request_record(leg: &Leg, pending: &PendingRequest, ok: Option<&Bytes>) -> ReplicatedRequest {
    let PendingRequest { request, flow, .. } = pending;
    let method = request.method().unwrap_or(&Method::Invite);
    let mut head = Builder::request(method, request.request_uri_str());
    for name in
        [HeaderName::Via, HeaderName::From, HeaderName::To, HeaderName::CallId, HeaderName::CSeq]
    {
        head.copy(request, name);
    }
    let ok = ok.zip(leg.sdp.in_force().0).and_then(|(ok, sdp)| ok.strip_suffix(&sdp[..]));
    ReplicatedRequest {
        head: head.finish(),
        transport: flow.transport,
        local: flow.local,
        remote: flow.remote,
        ok: ok.map(Bytes::copy_from_slice),
        is_answered: false,
    }
}

/// The record of a request whose final response may be lost. `None` if the peer has that response, or has
/// given up.
fn answered_record(cx: &Cx<'_>, leg: &Leg, pending: &PendingRequest) -> Option<ReplicatedRequest> {
    let seq = pending.request.cseq().ok()?.number;
    // A peer that takes no re-INVITE repeats the answer in its ACK only for a repeated 2xx. The next node asks
    // any other one by an offer of its own.
    let is_repeated = leg.sdp.is_fixed() || !leg.dialog.awaits_answer_in_ack();
    let unacknowledged = if is_repeated { leg.dialog.unacknowledged_ok(seq) } else { None };
    let response = cx.env.txn.kept_final(pending.server).or(unacknowledged)?;
    let ok = response.starts_with(b"SIP/2.0 2").then_some(&response);
    let record = ReplicatedRequest { is_answered: true, ..request_record(leg, pending, ok) };
    // The SDP of the 2xx is missing or no longer in force, so the record cannot repeat it.
    (ok.is_some() == record.ok.is_some()).then_some(record)
}

/// Whether the peer of a side has an offer, or may get one before the next write, whose outcome is
/// open. After a re-INVITE without SDP that holds for both sides until its ACK.
fn is_unsettled(call: CallView<'_>, side: Side) -> bool {
    let is_offered = |to: Side, has_offer: bool| to == side || !has_offer;
    let is_held = call.exchanges.held.as_ref().is_some_and(|held| match &held.step {
        HeldStep::Offer { offer, .. } => is_offered(held.from.other(), offer.is_some()),
        HeldStep::Answer { .. } => false,
    });
    let is_passed = call.exchanges.iter().any(|exchange| {
        matches!(exchange.kind, ExchangeKind::Session { offered } if is_offered(exchange.to, offered))
    });
    let lacks_answer = Side::BOTH.into_iter().any(|side| unanswered_offer(call, side).is_some());
    let is_revised = call.leg(side).is_some_and(|leg| leg.sdp.revised().is_some());
    // The call to a transfer target sends its offer before its first commit.
    let is_moving = call.phase.transfer().is_some_and(|t| t.hands_over() && t.by != side);
    is_held || is_passed || lacks_answer || is_revised || is_moving
}

/// Whether a side has an offer that does not come from the other one, or may get one before the next write.
/// Such an offer adds no stream.
fn expects_own_offer(call: CallView<'_>, side: Side) -> bool {
    // An answer on the other leg may lead to an offer on this one, which waits for no commit. The answer to
    // a mere change of our address seldom does.
    let other = side.other();
    let only_moves = call.leg(other).is_some_and(|leg| leg.moved) && !call.media.needs_review();
    let is_held = call.exchanges.held.as_ref().is_some_and(|held| {
        call.media.needs_review() || body::sdp(&held.pending.request).is_none()
    });
    is_held || has_own_offer(call, side) || (has_own_offer(call, other) && !only_moves)
}

/// Whether our own offer on the leg of a side is open or due.
fn has_own_offer(call: CallView<'_>, side: Side) -> bool {
    let Some(leg) = call.leg(side) else { return false };
    let is_refresh = |open: &Exchange| {
        open.to == side && open.kind == ExchangeKind::Refresh && open.request.is_invite()
    };
    leg.sdp.has_trial()
        || leg.sdp.revised().is_some()
        || (leg.sdp.awaits_answer() && call.media.needs_review())
        || leg.dialog.awaits_answer_in_ack()
        || call.exchanges.before_refresh[slot(side)].is_some()
        || call.exchanges.iter().any(is_refresh)
}

/// The CSeq of our re-INVITE whose 2xx had an offer, while the ACK waits for the answer.
fn unanswered_offer(call: CallView<'_>, side: Side) -> Option<u32> {
    let owed = call.leg(side)?.dialog.owed_ack()?;
    (owed.needs_answer && call.media.is_renegotiating()).then_some(owed.seq)
}

/// The CSeq that a re-INVITE without SDP has on the leg of `to`, or will have at least.
fn offerless_seq(call: CallView<'_>, to: Side) -> Option<u32> {
    if let Some(held) = &call.exchanges.held
        && matches!(held.step, HeldStep::Offer { offer: None, .. })
    {
        return if held.from == to { None } else { call.leg(to)?.dialog.local_seq.checked_add(1) };
    }
    let mut sent = call.exchanges.iter().filter(|exchange| exchange.to == to);
    let open = sent.find(|exchange| exchange.kind == ExchangeKind::Session { offered: false });
    open.map(|exchange| exchange.request.seq()).or_else(|| unanswered_offer(call, to))
}

/// Whether the BYE of a side waits for DTMF or for the target of its transfer.
fn has_hung_up(call: CallView<'_>, side: Side) -> bool {
    let held = call.media.all_services().and_then(|services| services.bye.as_ref());
    held.is_some_and(|bye| bye.side == side) || call.phase.has_left(side)
}

/// The further jump of our CSeq and `o=` version in each dialog of a record.
pub(crate) fn age_step(cx: &Cx<'_>, record: &ReplicatedCall) -> u32 {
    let age_ms = record.written_ms.map_or(0, |written_ms| cx.unix_ms().saturating_sub(written_ms));
    u32::try_from(age_ms / SKIP_EVERY_MS).map_or(SKIP_MAX, |step| step.min(SKIP_MAX))
}

pub(crate) fn restored_identity(record: &ReplicatedSide) -> ConnectedIdentity {
    ConnectedIdentity {
        asserted: record.asserted.clone(),
        from: record.from.clone(),
        shown: record.shown.clone(),
        private: record.is_private,
        ..ConnectedIdentity::default()
    }
}

/// Restores the dialog of a side, and completes the transactions of the other node. Returns their requests.
pub(crate) fn restore_dialog(
    agent: &mut UserAgent<'_>,
    cx: &mut Cx<'_>,
    whole: &ReplicatedCall,
    side: Side,
) -> Vec<PendingRequest> {
    let record = &whole.sides[slot(side)];
    let step = age_step(cx, whole);
    agent.leg.dialog.inherit(step, record.offerless_seq, record.answered_offerless_seq);
    let age = Duration::from_millis(cx.unix_ms().saturating_sub(whole.answered_ms));
    agent.leg.dialog.inherit_session(age, cx.now);
    let written_ms = whole.written_ms.unwrap_or(whole.answered_ms);
    let record_age = Duration::from_millis(cx.unix_ms().saturating_sub(written_ms));
    let is_recent = record_age < cx.env.txn.config().timers.t1 * 64;
    let leg = [&whole.a, &whole.b][slot(side)];
    if leg.contact != UNANNOUNCED {
        agent.leg.dialog.note_inherited_settled();
        // An ACK was owed at the write. The peer has given up, or repeats its 2xx to this node
        // (RFC 3261 §13.3.1.4).
        if !is_recent || knows_our_contact(cx, leg) {
            agent.leg.dialog.inherit_move(None);
        }
    }
    agent.leg.sdp.skip_versions(step);
    let mut completed = Vec::new();
    for request in record.requests.iter().filter(|request| is_recent || !request.is_answered) {
        if let Some(pending) = adopt_request(cx, agent.leg, request) {
            complete(agent, cx, &pending, request.ok.as_ref());
            completed.push(pending);
        }
        // A node without a majority may have sent a 2xx all the same.
        if request.ok.is_none() && !request.is_answered {
            agent.leg.sdp.doubt_sent();
        }
    }
    completed
}

/// Restores the REFERs of a side, and has the outcome of its transfer reported.
pub(crate) fn restore_transfers(
    up: &mut Established,
    cx: &mut Cx<'_>,
    whole: &ReplicatedCall,
    (by, side): (CallKey, Side),
) {
    let record = &whole.sides[slot(side)];
    let refer = |&(theirs, ours)| RelayedRefer { by: side, theirs, ours, withdraws: None };
    up.refers.extend(record.refers.iter().map(refer));
    // The former session is lost, so a refusal ends the call.
    if record.is_joining {
        let offers = [JoinOffer::Accepted, JoinOffer::Accepted];
        let new = Joining { by: None, offers, failure: None };
        up.joining.get_or_insert(Box::new(new)).offers[slot(side)] = JoinOffer::Last;
    }
    let Some(ReplicatedTransfer { seq, is_silent }) = record.transfer else { return };
    let transfer = Transfer { has_left: record.has_hung_up, ..Transfer::new(side, seq, is_silent) };
    // The transfer has succeeded if the other leg was already handed over. Otherwise it was lost with the node.
    if whole.has_handed_over(side.other()) {
        let target = TransferTarget::Unconfirmed;
        let confirmed = Transfer { target, outcome: Some(200), is_committed: true, ..transfer };
        up.transfer = Some(Box::new(confirmed));
    } else if !record.has_hung_up {
        up.transfer = Some(Box::new(transfer));
        cx.env.transfers.push_back(Step::Failed { by, status: 503 });
    }
}

/// `None` if the transaction cannot be restored.
fn adopt_request(cx: &mut Cx<'_>, leg: &Leg, record: &ReplicatedRequest) -> Option<PendingRequest> {
    let request = sip::parse(record.head.clone(), &Limits::NONE).ok()?;
    let interface = leg.hop.interface;
    let listeners = &cx.env.config.interfaces.get(usize::from(interface.0))?.listeners;
    let same = listeners.iter().find(|listener| listener.local == record.local);
    let local = same.or_else(|| cx.listener(&leg.hop))?.local;
    let ReplicatedRequest { transport, remote, .. } = *record;
    let flow = Flow { interface, transport, local, remote, conn: None };
    // This node may have answered the request when it last had the call, and was cut off.
    cx.env.txn.forget_request(&request);
    let adopted = AdoptedServer { flow, request: request.clone(), provisional: Bytes::new() };
    let server = cx.env.txn.adopt_server(cx.now, adopted)?;
    Some(PendingRequest { server, request, flow })
}

/// Sends the final response to a request that another node received.
fn complete(
    agent: &mut UserAgent<'_>,
    cx: &mut Cx<'_>,
    pending: &PendingRequest,
    ok: Option<&Bytes>,
) {
    // The record has no 2xx to repeat. After a 491 the peer sends its re-INVITE or UPDATE again.
    let Some((head, sdp)) = ok.zip(agent.leg.sdp.local()) else {
        let is_refer = pending.request.method() == Some(&Method::Refer);
        return agent.answer(cx, pending, if is_refer { 500 } else { 491 }, &[]);
    };
    // The bytes are the same, so a peer that has the 2xx takes this for a retransmission.
    let mut data = Bytes::from([&head[..], &sdp[..]].concat());
    // The record may have added lines for an open offer.
    if let Ok(sent) = sip::parse(data.clone(), &Limits::default()) {
        data.truncate(head.len() + sent.body().len());
    }
    if !pending.is_invite() {
        return agent.respond(cx, pending, 200, data);
    }
    let seq = pending.request.cseq().map_or(0, |cseq| cseq.number);
    let invite = AcceptedInvite { seq, is_initial: false, is_offerless: false };
    let path = ResponsePath::Adopted(pending.server);
    agent.accept(cx, invite, InviteResponse { status: 200, data, path });
}

impl UserAgent<'_> {
    /// Sends a further BYE, above every CSeq that another node may have used since it took the call over.
    pub(crate) fn repeat_outdated_bye(&mut self, cx: &mut Cx<'_>) {
        self.leg.dialog.inherit(2 * SKIP_MAX, None, None);
        self.repeat_bye(cx);
    }

    /// Retransmits the 2xx of a call that was answered shortly before the takeover: the caller may not
    /// have received it before its node died (RFC 3261 §13.3.1.4).
    ///
    /// The record does not say whether the ACK came, because that would double the writes of every
    /// call. A caller that has sent its ACK sends it again (§13.2.2.4). One that sends none keeps its
    /// call; if it is dead, the media timeout ends the call.
    pub(crate) fn inherit_ok(&mut self, cx: &mut Cx<'_>, record: &ReplicatedCall) {
        let Some(answer) = &record.answer else { return };
        let age = Duration::from_millis(cx.unix_ms().saturating_sub(record.answered_ms));
        if age >= cx.env.txn.config().timers.t1 * 64 {
            return;
        }
        // The bytes are the same, so a caller that has the 2xx takes this for a retransmission.
        let body = if wants_body(&answer.head) { self.leg.sdp.local() } else { None };
        let data: Bytes = [&answer.head[..], body.map_or(&[], |body| &body[..])].concat().into();
        // This node may have refused a copy of the INVITE while it lacked the address.
        if let Ok(ok) = sip::parse(data.clone(), &Limits::NONE) {
            cx.env.txn.forget_failure(&ok);
        }
        let hop = self.leg.hop;
        let transport =
            if hop.target.transport.is_fronted() { hop.target.transport } else { Transport::Udp };
        let target = Target { local: hop.target.local, ..Target::new(transport, answer.source) };
        let path = ResponsePath::Direct(Destination::Target { interface: hop.interface, target });
        let invite = AcceptedInvite { seq: answer.seq, is_initial: true, is_offerless: false };
        self.accept(cx, invite, InviteResponse { status: 200, data, path });
    }
}
