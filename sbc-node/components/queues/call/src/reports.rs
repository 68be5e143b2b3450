//! The reports about calls: after each event, the dispatcher gets the state of the call if that has changed.

use sbc_b2bua::service::{Progress, ServedCall, ServiceContext, uri_in};
use sbc_contract::RegistrarConfig;
use sbc_contract::call_id::CallId;
use sbc_contract::media::Side;
use sbc_contract::sip::UriRef;
use sbc_contract::transaction::ClientId;
use sbc_queue_types::{Address, CallRef, CallReport, CallState, Part, QueueOutcome, WaitingCaller};

use crate::sounds::{configured_queue, is_settled, outcome_of};
use crate::state::{CancelledCall, Queues, ReportedCall, plan_of, report};

/// The most bytes of a caller's number that are replicated.
const NUMBER_BYTES_MAX: usize = 64;

/// The most ended calls that keep their agents busy. Further ones free them at once.
const CANCELLED_MAX: usize = 1_024;

impl Queues {
    /// Reports a change of a call to the dispatcher.
    pub(crate) fn update(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        if !self.is_in_use(cx) {
            return;
        }
        self.read_digit(cx, call);
        self.report_callback_end(cx, call);
        let id = call.id();
        let known = self.calls.get(&id);
        let state = match &cx.config().registrar {
            Some(config) if call.progress() != Progress::Ending => CallState {
                waiting: known.and_then(|known| waiting_caller(cx, call, known)),
                parties: parties(config, call),
                ended_wait: ended_wait(call),
            },
            Some(_) | None => CallState::default(),
        };
        // The call has no waiting caller and no agent. That of a callback is kept until its result is reported.
        if state == CallState::default() && known.is_none_or(|known| known.callback.is_none()) {
            return self.report_end(cx, call);
        }
        // If an agent's phone has forwarded this call, it was taken for ended. That end must not be reported.
        self.cancelled.retain(|cancelled| cancelled.id != id);
        // The end of the call will have to wait for the INVITEs that ring an agent.
        let has_agent = plan_of(cx)
            .is_some_and(|plan| state.parties.iter().any(|(party, _)| plan.agent(party).is_some()));
        let known = self.calls.entry(id).or_default();
        known.invites.clear();
        if has_agent {
            known.invites.extend(call.pending_invites());
        }
        if known.reported.as_ref() != Some(&state) {
            known.reported = Some(state.clone());
            report(cx, id, CallReport::State(state));
        }
    }

    /// Sends the last report about a call that the dispatcher knows.
    fn report_end(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        let id = call.id();
        let Some(ReportedCall { invites, .. }) = self.calls.remove(&id) else { return };
        // The dispatcher keeps the call's rows if another call or node is about to take them over.
        let has_left_position = outcome_of(call) == Some(QueueOutcome::Transferred);
        if call.progress() == Progress::Ending && (has_left_position || cx.may_have_moved(call)) {
            return report(cx, id, CallReport::Moved);
        }
        // An agent stays busy until its phones have stopped ringing, so that the next caller's INVITE does not
        // overtake a CANCEL. A dead phone must not hold it for long, so the wait covers one retransmission.
        if may_ring(cx, &invites) && self.cancelled.len() < CANCELLED_MAX {
            let until = cx.now() + cx.t1() * 3 / 2;
            self.cancelled.push(CancelledCall { id, invites, until });
        } else {
            report(cx, id, CallReport::Over);
        }
    }

    /// Reports the ends of the cancelled calls whose phones have stopped ringing, or that have waited long enough.
    pub(crate) fn free_agents(&mut self, cx: &mut dyn ServiceContext) {
        for call in std::mem::take(&mut self.cancelled) {
            if may_ring(cx, &call.invites) && cx.now() < call.until {
                self.cancelled.push(call);
            } else {
                report(cx, call.id, CallReport::Over);
            }
        }
    }
}

fn may_ring(cx: &mut dyn ServiceContext, invites: &[ClientId]) -> bool {
    invites.iter().any(|invite| cx.is_pending(*invite))
}

/// `None` unless the caller waits in a queue or a slot.
fn waiting_caller(
    cx: &dyn ServiceContext,
    call: ServedCall<'_>,
    known: &ReportedCall,
) -> Option<WaitingCaller> {
    let room = call.waiting_room()?;
    let billing = call.billing();
    let entry = billing.queue.as_ref()?;
    // The same file may be both the greeting and the music, but only the music repeats.
    let greeting = configured_queue(cx, call).and_then(|queue| queue.greeting.as_ref());
    let hears_greeting =
        call.playing(Side::A).is_some_and(|play| !play.repeat && Some(&play.sound) == greeting);
    // A call is parked by a transfer, and the transferor is the user that pays for it.
    let parker = if billing.transfer_of.is_some() { billing.user.as_deref() } else { None };
    Some(WaitingCaller {
        queue: room.user()?.into(),
        since_ms: entry.since_ms(call.answered_ms()?),
        succeeds: entry.inherited.map(|position| CallRef(position.call.0)),
        caller: number_in(call.shown_name(Side::A)?),
        dialled: number_in(&room.dialog().remote),
        parker: parker.map(Address::from),
        takeovers: billing.takeovers.len(),
        caller_request: known.caller_request.clone(),
        is_free: known.has_sound && !hears_greeting && is_settled(call),
        failed: known.failed,
    })
}

/// For an offer that an agent has answered: the call in which its caller has waited.
fn ended_wait(call: ServedCall<'_>) -> Option<CallRef> {
    if !call.billing().is_offer() || !is_answered(call) {
        return None;
    }
    call.billing().transfer_of.map(|wait: CallId| CallRef(wait.0))
}

/// An agent that must press a key to accept has not answered before that.
fn is_answered(call: ServedCall<'_>) -> bool {
    call.answered_ms().is_some() && !call.awaits_confirmation()
}

/// The user part of a `name-addr`, cut to the length that a row may have.
fn number_in(name: &str) -> Box<str> {
    let Ok(uri) = UriRef::parse(uri_in(name)) else { return Box::default() };
    let user = uri.user_decoded();
    user.get(..user.floor_char_boundary(NUMBER_BYTES_MAX)).unwrap_or_default().into()
}

/// The agents and the members of ring groups in a call. Each is listed once, by the first rule that finds it.
fn parties(config: &RegistrarConfig, call: ServedCall<'_>) -> Vec<(Address, Part)> {
    let is_answered = is_answered(call);
    let mut parties: Vec<(Address, Part)> = Vec::new();
    // Only the offer says which outside number or bot is the agent.
    if let Some(entry) = &call.billing().queue
        && matches!(entry.outcome, QueueOutcome::Offer | QueueOutcome::CalledBack)
        && let Some(agent) = entry.agent.as_ref().and_then(|agent| config.queues.watched(agent))
    {
        let part = if is_answered { Part::Serves(entry.queue.clone()) } else { Part::Rings };
        parties.push((agent.clone(), part));
    }
    let legs = Side::BOTH.into_iter().filter_map(|side| call.leg(side));
    // An agent goes on serving its queue after a transfer by the caller, or at another phone of its line.
    if is_answered {
        for assignment in legs.clone().filter_map(|leg| leg.history()?.assignment.as_ref()) {
            if let Some(agent) = config.queues.watched(&assignment.agent)
                && parties.iter().all(|(known, _)| known != agent)
            {
                parties.push((agent.clone(), Part::Serves(assignment.queue.clone())));
            }
        }
    }
    // Any other call makes an agent busy too.
    for user in legs.chain(call.ringing_legs()).filter_map(|leg| leg.user()) {
        if let Some(party) = config.queues.watched(config.main_address(user))
            && parties.iter().all(|(known, _)| known != party)
        {
            parties.push((party.clone(), if is_answered { Part::Talks } else { Part::Rings }));
        }
    }
    parties
}
