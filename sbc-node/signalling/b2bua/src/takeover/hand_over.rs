//! A call is where its address is: ringing calls follow their address group to another node, and no
//! call is answered at a media address that this node does not hold.
//!
//! ```text
//! ringing ─ hand_over ─▶ written and paused ─ GroupChange::Moved ─▶ the other node adopts its record
//!                                 └────────── GroupChange::Held ──▶ it goes on here
//! ```
//!
//! Nothing can change a paused call after its last write (`calls/gate.rs`). Its messages wait, and then go to the
//! node that has the call. A call that cannot move ends while its address is still here. The last round pauses all
//! other calls of the group.
//!
//! A new INVITE over UDP becomes no call at a leaving group. It waits, and goes to the next holder.

use std::time::Duration;

use crate::call::{Attempt, ExchangeKind, Leg, Phase, Setup, Stage};
use crate::contract::{HandOverRound, Input, MessageOwner, Output, StoreId};
use crate::env::{Cx, GroupState, PostponedInvite, Waiter};
use crate::net::{Flow, Transport};
use crate::sip::{Message, Method};
use crate::view::CallView;

/// The longest wait of a request for the end of a move, unless its connection still stands. Its sender may have
/// given up then.
pub(crate) const SENDER_WAITS: Duration = Duration::from_secs(2);

/// The next step of a call while an address group leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The call needs nothing, or it is answered and moves by the record that it has.
    Stay,
    /// An exchange is under way that no record can describe.
    Wait,
    /// Answer the INFO or MESSAGE of this exchange without waiting for the other side.
    AnswerLocally(u16),
    /// Write the ringing call, and pause it.
    Pause,
    /// Cancel this attempt, which cannot move. Others can.
    Cancel(u16),
    /// Cut the announcement short and send the refusal that follows it.
    Refuse,
    End,
}

/// The move of an address group is over. Passes the new INVITEs that have waited on to its holder.
pub(crate) fn pass_on_postponed(cx: &mut Cx<'_>, group: u32) {
    for PostponedInvite { flow, data, until } in cx.env.node.groups.take_postponed(group) {
        if cx.now >= until {
            continue;
        }
        if cx.env.node.groups.state(group) == GroupState::Absent {
            cx.env.out.push_back(Output::FindNode { wanted: MessageOwner::Holder, flow, data });
        } else {
            cx.send_to_shard(cx.env.node.shard(), Input::Message { flow, data });
        }
    }
}

/// Keeps or drops a datagram that would begin a call at an address on the move. Returns true if it did.
pub(crate) fn leaves_to_next_holder(cx: &mut Cx<'_>, flow: &Flow, message: &Message) -> bool {
    let is_new_call = message.method() == Some(&Method::Invite)
        && !flow.transport.is_reliable()
        && cx.group_state(flow) != GroupState::Here
        && message.to_tag().is_none()
        && !cx.env.txn.is_retransmission(message);
    // The caller's retransmissions would reach the next holder too, but each lost one doubles its
    // wait (RFC 3261 §17.1.1.2).
    if is_new_call && cx.group_state(flow) == GroupState::Leaving && !cx.env.node.is_sent_here {
        let data = message.as_written().clone();
        let until = cx.now + SENDER_WAITS;
        let group = cx.group_of_flow(flow);
        cx.env.node.groups.postpone(group, PostponedInvite { flow: *flow, data, until });
    }
    is_new_call
}

/// The write that the transferor of a call waits for.
pub(crate) fn confirming_write(call: CallView<'_>) -> Option<StoreId> {
    call.phase.unconfirmed_transfer()?.commit
}

/// A call's task in this round of a hand-over, if its signalling or media address is leaving.
pub(crate) fn next_step(cx: &Cx<'_>, call: CallView<'_>, round: HandOverRound) -> Step {
    let is_affected =
        || leaves(cx, call.a.group) || legs(call).any(|leg| leaves(cx, media_group(cx, leg)));
    let moves = || is_affected() || legs(call).any(|leg| leaves(cx, leg.group));
    match call.phase {
        // Not after a cut: the other side may lack the request, and only its sender can repeat it.
        _ if round == HandOverRound::Last
            && let Some(number) = pending_non_idempotent(call)
            && moves() =>
        {
            Step::AnswerLocally(number)
        }
        Phase::Setup(setup) if is_affected() => setup_step(cx, call, setup, round),
        // Only this node has the DTMF digits that the BYE waits for.
        Phase::Up(_) if call.media.holds_bye() && is_affected() => wait_or(round, Step::End),
        Phase::Up(up) if call.a.dialog.awaits_first_ack() && is_affected() => {
            // The ACK has the SDP answer, which only this node could pass on (RFC 3261 §13.2.2.4).
            let needs_answer = up.b.dialog.owed_ack().is_some_and(|owed| owed.needs_answer);
            wait_or(round, if needs_answer { Step::End } else { Step::Stay })
        }
        Phase::Up(_) | Phase::Ending(_) if is_in_transaction(call) && moves() => {
            wait_or(round, Step::Stay)
        }
        Phase::Up(_) | Phase::Setup(_) | Phase::Ending(_) => Step::Stay,
    }
}

/// Whether a request takes effect each time it arrives, as a DTMF digit does.
pub(crate) fn is_non_idempotent(request: &Message) -> bool {
    matches!(request.method(), Some(Method::Info | Method::Message))
}

/// The exchange of such a request that has no response yet. Its sender would retransmit it, and the next node would
/// pass it on as a new request.
fn pending_non_idempotent(call: CallView<'_>) -> Option<u16> {
    let found = call.exchanges.iter().find(|exchange| {
        exchange.pending.as_ref().is_some_and(|pending| is_non_idempotent(&pending.request))
    });
    found.map(|exchange| exchange.number)
}

/// Whether a peer waits for a response, or may lack our BYE. The next node would refuse the request,
/// and a BYE over a connection would be lost.
fn is_in_transaction(call: CallView<'_>) -> bool {
    let mut open = call.exchanges.iter();
    call.exchanges.held.is_some()
        || call.exchanges.bye_answer.is_some()
        || call.phase.unconfirmed_transfer().is_some()
        || open.any(|exchange| exchange.pending.is_some() || exchange.kind == ExchangeKind::Bye)
}

/// The step for a call whose INVITE has no final response yet. It moves only if its legs can move and at least
/// one INVITE has been sent.
fn setup_step(cx: &Cx<'_>, call: CallView<'_>, setup: &Setup, round: HandOverRound) -> Step {
    match &setup.stage {
        Stage::Answered(held) => {
            // The call's write precedes the move in the log, and the next node retransmits such a 2xx.
            let is_repeated =
                held.store().is_some() && setup.offered && !setup.flow.transport.is_reliable();
            return wait_or(round, if is_repeated { Step::Stay } else { Step::End });
        }
        Stage::Announcing(_) => return Step::Refuse,
        Stage::Paused(_) | Stage::Routing | Stage::Trying(_) | Stage::Refused(_) => {}
    }
    // The call to a transfer target depends on another call, whose record does not include it.
    if setup.referred.is_some() || !leaves(cx, call.a.group) || !can_move(cx, call.a) {
        return Step::End;
    }
    let attempts = || setup.attempts();
    let is_stuck = |attempt: &Attempt| attempt.leg.as_ref().is_some_and(|leg| !can_move(cx, leg));
    if let Some(stuck) = attempts().find(|attempt| is_stuck(attempt)) {
        let has_others = attempts().any(|attempt| !is_stuck(attempt));
        return if has_others { Step::Cancel(stuck.number) } else { Step::End };
    }
    // An attempt without a transaction waits for DNS, the registrar or the script.
    let sent = attempts().filter(|attempt| attempt.client.is_some()).count();
    if sent == 0 {
        wait_or(round, Step::End)
    } else if sent < attempts().count() || !call.exchanges.is_empty() {
        wait_or(round, Step::Pause)
    } else {
        Step::Pause
    }
}

/// Waits for the call to settle, except in the last round, which takes the step `last`.
fn wait_or(round: HandOverRound, last: Step) -> Step {
    match round {
        HandOverRound::Patient => Step::Wait,
        HandOverRound::Last | HandOverRound::CutOff => last,
    }
}

/// Whether the peer of a leg and the next node can reach each other, for signalling and media.
fn can_move(cx: &Cx<'_>, leg: &Leg) -> bool {
    let floats = cx.listener(&leg.hop).is_some_and(|listener| listener.group != 0);
    let media_follows = !cx.env.config.calls.anchor_media || leaves(cx, media_group(cx, leg));
    // Only the peer can open a WebSocket (RFC 7118 §5), or a connection through its NAT.
    let accepts_connection = match leg.hop.target.transport {
        Transport::Tcp | Transport::Tls | Transport::Sctp => {
            !(leg.by_connection() && leg.trunk.config.symmetric)
        }
        other => !other.is_reliable(),
    };
    floats && media_follows && accepts_connection
}

/// The number of INVITEs at leaving addresses that wait for a look-up before they become calls.
pub(crate) fn waiting_invites(cx: &Cx<'_>) -> usize {
    let requests = cx.env.waiters.iter().filter_map(Waiter::request);
    requests
        .filter(|request| request.message.method() == Some(&Method::Invite))
        .filter(|request| cx.group_state(&request.flow) == GroupState::Leaving)
        .count()
}

/// Leg A, and leg B or the legs of all attempts.
pub(crate) fn legs(call: CallView<'_>) -> impl Iterator<Item = &Leg> {
    let attempts = call.setup().into_iter().flat_map(Setup::attempts);
    let tried = attempts.filter_map(|attempt| attempt.leg.as_deref());
    [call.a].into_iter().chain(call.phase.b()).chain(tried)
}

/// The group that a call follows, as in [`ReplicatedCall::group`](crate::contract::ReplicatedCall::group).
pub(crate) fn group_of(call: CallView<'_>) -> u32 {
    legs(call).map(|leg| leg.group).find(|group| *group != 0).unwrap_or(0)
}

/// The group of a leg's media address; 0 if it has none that floats.
pub(crate) fn media_group(cx: &Cx<'_>, leg: &Leg) -> u32 {
    match cx.env.config.interfaces.get(usize::from(leg.hop.interface.0)) {
        Some(interface) if cx.env.config.calls.anchor_media => interface.media_group(leg.group),
        Some(_) | None => 0,
    }
}

pub(crate) fn has_media_address(cx: &Cx<'_>, leg: &Leg) -> bool {
    cx.env.node.groups.state(media_group(cx, leg)) != GroupState::Absent
}

fn leaves(cx: &Cx<'_>, group: u32) -> bool {
    cx.env.node.groups.state(group) == GroupState::Leaving
}
