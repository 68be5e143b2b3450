//! The DTMF digits of a waiting caller, and the attempts of a callback: the call to the agent, and after its answer
//! the call to the caller.
//!
//! The agent comes first, so the caller never answers into silence, and the carrier is on leg B of the call that
//! lasts. The limits, fraud profiles, credit and CDR of the queue thus cover the whole talk.

use std::time::Duration;

use sbc_b2bua::service::{
    CallKey, Command, Dial, Progress, RingTarget, ServedCall, ServiceContext, ShardCommand, uri_in,
};
use sbc_contract::QueueEntry;
use sbc_contract::call_id::CallId;
use sbc_contract::media::{Play, PlayMode, Side};
use sbc_contract::presence::uri_of;
use sbc_contract::registrar::is_public_number;
use sbc_contract::sip::UriRef;
use sbc_queue_types::{
    Address, CallReport, CallbackCommand, CallbackResult, CallerRequest, QueueOutcome,
};

use crate::sounds::configured_queue;
use crate::state::{OfferProgress, Queues, plan_of, queue_of, report};

/// E.164 has 15 digits. The rest is for prefixes.
const NUMBER_BYTES_MAX: usize = 24;

/// The caller's phone rings no longer, since an agent waits meanwhile.
const RING_MAX: Duration = Duration::from_secs(40);

impl Queues {
    /// Gives the caller's last DTMF digit its meaning, which the next report passes to the dispatcher.
    pub(crate) fn read_digit(&mut self, cx: &mut dyn ServiceContext, call: ServedCall<'_>) {
        let Some(known) = self.calls.get_mut(&call.id()) else { return };
        let Some(caller_request) =
            known.pressed.take().and_then(|key| caller_request_of(cx, call, key))
        else {
            return;
        };
        let count = known.caller_request.as_ref().map_or(0, |(count, _)| count.wrapping_add(1));
        known.caller_request = Some((count, caller_request));
    }

    /// The call to the agent of a callback has begun, or this node cannot make it.
    pub(crate) fn callback_begun(
        &mut self,
        cx: &mut dyn ServiceContext,
        ticket: CallId,
        command: &CallbackCommand,
        call: Option<CallKey>,
    ) {
        let Some(call) = call else {
            let result = CallReport::CalledBack(command.serial, CallbackResult::NotHere);
            return report(cx, ticket, result);
        };
        let known = self.calls.entry(call.id()).or_default();
        known.offer = Some(OfferProgress::new(cx, &command.agent, command.ring));
        known.callback = Some(Box::new((ticket, command.clone())));
    }

    /// The call to the agent of the callback with this ticket.
    pub(crate) fn call_of_ticket(&self, ticket: CallId) -> Option<CallId> {
        let mut calls = self.calls.iter();
        let found = calls.find(|(_, it)| it.callback.as_ref().is_some_and(|it| it.0 == ticket));
        found.map(|(id, _)| *id)
    }

    /// Reports the result of a callback once its call to the agent ends.
    pub(crate) fn report_callback_end(
        &mut self,
        cx: &mut dyn ServiceContext,
        call: ServedCall<'_>,
    ) {
        if call.progress() != Progress::Ending {
            return;
        }
        let Some(known) = self.calls.get_mut(&call.id()) else { return };
        let Some((ticket, command)) = known.callback.take().map(|callback| *callback) else {
            return;
        };
        let result = if call.is_completed() && call.is_transferred() {
            // The caller has answered, and the agent's leg has moved into that call.
            CallbackResult::Connected
        } else if cx.is_moving(call.caller().address_group()) || cx.may_have_moved(call) {
            // This node has cut the attempt short, so it counts against neither party.
            CallbackResult::NotHere
        } else if !call.is_completed() {
            CallbackResult::AgentMissed(known.miss(cx.now(), call.status()))
        } else {
            CallbackResult::Unanswered
        };
        report(cx, ticket, CallReport::CalledBack(command.serial, result));
    }
}

/// The first call of a callback. The agent's phone shows the number that it is about to be connected with.
pub(crate) fn call_agent(command: &CallbackCommand) -> ShardCommand {
    ShardCommand::Dial(Box::new(Dial {
        owner: command.queue.clone(),
        first: command.agent.clone(),
        second: command.to.clone(),
        from: format!("\"Callback\" <{}>", uri_of(&command.to)),
        target: RingTarget { ring: command.ring, entry: entry_of(command, QueueOutcome::Offer) },
    }))
}

/// The agent on side B has answered: calls the caller. Empty if the queue is no longer configured.
pub(crate) fn call_caller(
    cx: &dyn ServiceContext,
    call: ServedCall<'_>,
    command: &CallbackCommand,
) -> Vec<Command> {
    let Some(queue) = plan_of(cx).and_then(|plan| plan.queue(&command.queue)) else {
        return Vec::new();
    };
    let ring = cx.config().calls.ring_timeout.min(RING_MAX);
    let target = RingTarget { ring, entry: entry_of(command, QueueOutcome::CalledBack) };
    let mut commands =
        vec![Command::DialSecond { owner: command.queue.clone(), to: command.to.clone(), target }];
    // Without a ringback tone of its trunk, the agent would wait in silence.
    if call.leg(Side::B).is_some_and(|agent| agent.trunk().audio.ringback.is_none()) {
        let sound = queue.music.clone();
        let music = Play { sound, began_ms: cx.unix_ms(), repeat: true, mode: PlayMode::Replace };
        commands.push(Command::Play(Side::B, music));
    }
    commands
}

/// The queue entry in the CDR of one of a callback's two calls.
fn entry_of(command: &CallbackCommand, outcome: QueueOutcome) -> Box<QueueEntry> {
    let agent = Some(command.agent.clone());
    Box::new(QueueEntry { agent, ..QueueEntry::new(command.queue.clone(), outcome) })
}

/// The meaning of a DTMF digit in the caller's queue.
fn caller_request_of(
    cx: &mut dyn ServiceContext,
    call: ServedCall<'_>,
    key: char,
) -> Option<CallerRequest> {
    let name = queue_of(call)?;
    let queue = configured_queue(cx, call)?;
    if queue.leave.as_ref().is_some_and(|leave| leave.key == key) {
        return Some(CallerRequest::Leave);
    }
    if queue.callback.as_ref()?.key != key {
        return None;
    }
    // Without a number that the queue may call, the dispatcher refuses the callback.
    let to = number_to_call(call, name.domain()).filter(|to| cx.may_dial(name, to));
    Some(CallerRequest::CallBack(to))
}

/// The caller's address for a queue in `domain`. From is the caller's own claim, so it names neither an
/// extension nor a feature code, unless the caller is that user.
fn number_to_call(call: ServedCall<'_>, domain: &str) -> Option<Address> {
    if call.is_private(Side::A) {
        return None;
    }
    let shown = UriRef::parse(uri_in(call.shown_name(Side::A)?)).ok()?;
    let number = shown.user_decoded();
    let is_own =
        call.caller().user().is_some_and(|it| it.name() == number && it.domain() == domain);
    let is_public =
        is_public_number(&number) && !number.ends_with('*') && number.len() <= NUMBER_BYTES_MAX;
    (is_own || is_public).then(|| format!("{number}@{domain}").into())
}
