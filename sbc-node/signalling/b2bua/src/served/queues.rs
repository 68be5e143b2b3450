//! Queues as a feature of calls: after each step of a call, the dispatcher gets its state if that has
//! changed, and a caller that waits gets its greeting or music. `calls/queues.rs` takes the orders.

use super::callbacks;
use crate::call::{Leg, Setup};
use crate::call_id::CallId;
use crate::contract::{RegistrarConfig, WatchReport};
use crate::env::{CancelledCall, Cx, ReportedCall, queue_plan};
use crate::media::{Play, PlayMode, Side};
use crate::message::wire;
use crate::queues::{
    Address, CallRef, CallReport, CallState, Part, Queue, QueueOutcome, WaitingCaller,
};
use crate::sip::UriRef;
use crate::transaction::ClientId;
use crate::view::{CallView, Order, Progress};

/// The most bytes of a caller's number that are replicated.
const NUMBER_BYTES_MAX: usize = 64;
/// The most ended calls that keep their agents busy. Further ones free them at once.
const CANCELLED_MAX: usize = 1_024;

fn is_in_use(cx: &Cx<'_>) -> bool {
    !cx.users.queues.calls.is_empty() || queue_plan(cx).is_some_and(|plan| plan.needs_dispatcher())
}

/// The greeting or the music for a caller that waits and hears nothing.
pub(crate) fn sound(cx: &mut Cx<'_>, call: CallView<'_>) -> Option<Order> {
    let name = call.waiting_room()?.user.as_ref()?;
    let plan = queue_plan(cx)?.clone();
    let queue = plan.queue(name.aor())?;
    let is_playing = playing(call).is_some();
    let known = cx.users.queues.calls.entry(call.key.id).or_default();
    if known.is_dismissed {
        return (!is_playing).then_some(Order::Dismiss);
    }
    // The caller would miss the beginning of the greeting.
    if !known.has_sound && !is_settled(call) {
        return None;
    }
    let is_new = !std::mem::replace(&mut known.has_sound, true);
    if is_playing {
        return None;
    }
    // During a greeting, the agents of an inherited place would go to the callers behind it.
    let is_inherited = call.facts.billing().queue.as_ref().is_some_and(|it| it.inherited.is_some());
    let greeting =
        queue.greeting.as_ref().filter(|_| is_new && takeovers(call) == 0 && !is_inherited);
    // The music goes on behind announcements, and does not begin again after each.
    let (sound, began_ms) = match greeting {
        Some(greeting) => (greeting, cx.unix_ms()),
        None => (&queue.music, call.facts.answered_ms()?),
    };
    let repeat = greeting.is_none();
    Some(Order::Play(Play { sound: sound.clone(), began_ms, repeat, mode: PlayMode::Replace }))
}

fn playing(call: CallView<'_>) -> Option<&Play> {
    call.media.services(Side::A)?.play.as_ref()
}

fn takeovers(call: CallView<'_>) -> usize {
    call.facts.billing().takeovers.len()
}

/// Whether the caller has its session, and no change of the call is under way.
fn is_settled(call: CallView<'_>) -> bool {
    call.phase.up().is_some() && !call.is_changing() && !call.has_open_offer()
}

/// Reports a change of a call to the dispatcher. Runs after every event.
pub(crate) fn update(cx: &mut Cx<'_>, call: CallView<'_>) {
    if !is_in_use(cx) {
        return;
    }
    callbacks::take_key(cx, call);
    callbacks::report_end(cx, call);
    let id = call.key.id;
    let known = cx.users.queues.calls.get(&id);
    let state = match &cx.env.config.registrar {
        Some(config) if call.progress() != Progress::Ending => CallState {
            waiting: known.and_then(|known| waiting(config, call, known)),
            parties: parties(config, call),
            ended_wait: ended_wait(call),
        },
        Some(_) | None => CallState::default(),
    };
    if state == CallState::default() && known.is_none_or(|known| known.callback.is_none()) {
        if let Some(ReportedCall { invites, .. }) = cx.users.queues.calls.remove(&id) {
            let visit = call.facts.billing().queue.as_ref();
            let has_left_place = visit.is_some_and(|it| it.outcome == QueueOutcome::Transferred);
            let has_moved =
                call.progress() == Progress::Ending && (has_left_place || call.may_have_moved(cx));
            if has_moved {
                report(cx, id, CallReport::Moved);
            } else {
                report_over(cx, id, invites);
            }
        }
        return;
    }
    // If an agent's phone has forwarded this call, it was taken for ended. That end must not be reported.
    cx.users.queues.cancelled.retain(|call| call.id != id);
    let is_agent = |party: &Address| queue_plan(cx).is_some_and(|it| it.agent(party).is_some());
    let setup = call.setup().filter(|_| state.parties.iter().any(|(party, _)| is_agent(party)));
    let known = cx.users.queues.calls.entry(id).or_default();
    known.invites.clear();
    known.invites.extend(setup.into_iter().flat_map(Setup::attempts).filter_map(|it| it.client));
    if known.reported.as_ref() != Some(&state) {
        known.reported = Some(state.clone());
        report(cx, id, CallReport::State(state));
    }
}

/// Keeps an agent busy until its phones have stopped ringing, so that the next caller's INVITE does not overtake
/// a CANCEL. A dead phone must not hold it for long, so the wait covers one retransmission.
fn report_over(cx: &mut Cx<'_>, id: CallId, invites: Vec<ClientId>) {
    if may_ring(cx, &invites) && cx.users.queues.cancelled.len() < CANCELLED_MAX {
        let until = cx.now + cx.env.txn.config().timers.t1 * 3 / 2;
        cx.users.queues.cancelled.push(CancelledCall { id, invites, until });
    } else {
        report(cx, id, CallReport::Over);
    }
}

fn may_ring(cx: &mut Cx<'_>, invites: &[ClientId]) -> bool {
    invites.iter().any(|invite| cx.env.txn.request_of(*invite).is_some())
}

/// Reports the ends that have waited long enough. Runs after a late response to an INVITE, and with each survey.
pub(crate) fn free_agents(cx: &mut Cx<'_>) {
    for call in std::mem::take(&mut cx.users.queues.cancelled) {
        if may_ring(cx, &call.invites) && cx.now < call.until {
            cx.users.queues.cancelled.push(call);
        } else {
            report(cx, call.id, CallReport::Over);
        }
    }
}

/// A call of another node goes on here. It is reported even if it has no agent, because the rows of the
/// former node may still name it.
pub(crate) fn adopted(cx: &mut Cx<'_>, call: CallId) {
    if is_in_use(cx) {
        cx.users.queues.cancelled.retain(|it| it.id != call);
        cx.users.queues.calls.insert(call, ReportedCall::default());
    }
}

pub(crate) fn report(cx: &mut Cx<'_>, call: CallId, report: CallReport) {
    cx.env.report_watched(WatchReport::Queued(call, report));
}

fn waiting(
    config: &RegistrarConfig,
    call: CallView<'_>,
    known: &ReportedCall,
) -> Option<WaitingCaller> {
    let room = call.waiting_room()?;
    let name = room.user.as_ref()?;
    let billing = call.facts.billing();
    let is_greeting = |queue: &Queue| {
        playing(call)
            .is_some_and(|play| !play.repeat && Some(&play.sound) == queue.greeting.as_ref())
    };
    let hears_greeting = config.queues.queue(name.aor()).is_some_and(is_greeting);
    Some(WaitingCaller {
        queue: name.into(),
        since_ms: call.waits_since_ms()?,
        succeeds: billing.queue.as_ref()?.inherited.map(|place| place.call),
        caller: number_in(call.waiting_name()?),
        dialled: number_in(&room.dialog.remote),
        parker: billing.transfer_of.and(billing.user.as_deref()).map(Address::from),
        takeovers: takeovers(call),
        wish: known.wish.clone(),
        is_free: known.has_sound && !hears_greeting && is_settled(call),
        failed: known.failed,
    })
}

fn ended_wait(call: CallView<'_>) -> Option<CallRef> {
    let wait = call.facts.billing().transfer_of.filter(|_| call.is_offer() && is_answered(call));
    wait.map(|wait| CallRef(wait.0))
}

/// An agent that must press a key to accept has not answered before that.
fn is_answered(call: CallView<'_>) -> bool {
    call.facts.answered_ms().is_some() && call.awaited_key().is_none()
}

fn number_in(name: &str) -> Box<str> {
    let Ok(uri) = UriRef::parse(wire::uri_of(name)) else { return Box::default() };
    let user = uri.user_decoded();
    user.get(..user.floor_char_boundary(NUMBER_BYTES_MAX)).unwrap_or_default().into()
}

/// The agents and the members of ring groups in a call.
fn parties(config: &RegistrarConfig, call: CallView<'_>) -> Vec<(Address, Part)> {
    let is_answered = is_answered(call);
    let mut parties: Vec<(Address, Part)> = Vec::new();
    // Only the offer says which outside number or bot is the agent.
    if let Some(visit) = &call.facts.billing().queue
        && matches!(visit.outcome, QueueOutcome::Offer | QueueOutcome::CalledBack)
    {
        let part = if is_answered { Part::Serves(visit.queue.clone()) } else { Part::Rings };
        let agent = visit.agent.as_ref().and_then(|agent| config.queues.watched(agent));
        parties.extend(agent.map(|agent| (agent.clone(), part)));
    }
    // An agent goes on serving its queue after a transfer by the caller, or at another phone of its line.
    for leg in [call.a].into_iter().chain(call.leg(Side::B)).filter(|_| is_answered) {
        if let Some(assignment) = leg.history.as_ref().and_then(|it| it.assignment.as_ref())
            && let Some(agent) = config.queues.watched(&assignment.agent)
            && parties.iter().all(|(known, _)| known != agent)
        {
            parties.push((agent.clone(), Part::Serves(assignment.queue.clone())));
        }
    }
    let called = call.invitations().map(|invitation| invitation.leg);
    let legs = [call.a].into_iter().chain(call.leg(Side::B)).chain(called);
    for user in legs.filter_map(|leg: &Leg| leg.user.as_ref()) {
        if let Some(party) = config.queues.watched(config.main_address(user))
            && parties.iter().all(|(known, _)| known != party)
        {
            parties.push((party.clone(), if is_answered { Part::Talks } else { Part::Rings }));
        }
    }
    parties
}
