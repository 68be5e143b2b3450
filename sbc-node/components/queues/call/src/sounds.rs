//! The sounds of a waiting caller: the greeting, the music, and the announcement before it is hung up.

use std::sync::Arc;

use sbc_b2bua::service::{Command, Progress, ServedCall, ServiceContext};
use sbc_contract::media::{Play, PlayMode, Side};
use sbc_contract::{EndCause, EndedBy};
use sbc_queue_types::{Queue, QueueOutcome};

use crate::state::{Queues, plan_of, queue_of};

/// The Reason header for a caller that no agent has taken.
const NO_AGENT: &str = "SIP;cause=480;text=\"No agent\"";

impl Queues {
    /// The commands for a caller that waits and hears nothing: its greeting, its music, or its end.
    pub(crate) fn next_sound(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
    ) -> Vec<Command> {
        let Some(queue) = configured_queue(cx, call) else { return Vec::new() };
        let is_playing = call.playing(Side::A).is_some();
        let known = self.calls.entry(call.id()).or_default();
        if known.is_dismissed {
            return if is_playing { Vec::new() } else { vec![hang_up(outcome_of(call))] };
        }
        // The caller would miss the beginning of the greeting.
        if !known.has_sound && !is_settled(call) {
            return Vec::new();
        }
        let is_first_sound = !known.has_sound;
        known.has_sound = true;
        if is_playing {
            return Vec::new();
        }
        // A caller of another node has heard the greeting there. One that has inherited its position by a transfer gets
        // none, because meanwhile the agents would go to the callers behind it.
        let billing = call.billing();
        let is_inherited = billing.queue.as_ref().is_some_and(|entry| entry.inherited.is_some());
        let is_greeted = is_first_sound && billing.takeovers.is_empty() && !is_inherited;
        if is_greeted && let Some(greeting) = &queue.greeting {
            return announce(cx, call, greeting.clone());
        }
        // The music counts from the answer, so it goes on behind announcements and does not begin again after each.
        let Some(began_ms) = call.answered_ms() else { return Vec::new() };
        let sound = queue.music.clone();
        play(cx, call, Play { sound, began_ms, repeat: true, mode: PlayMode::Replace })
    }

    /// Lets the caller hear the queue's last announcement, after which [`Queues::next_sound`] hangs up. Without
    /// such a sound, it hangs up at once.
    pub(crate) fn dismiss(
        &mut self,
        cx: &dyn ServiceContext,
        call: ServedCall<'_>,
        outcome: QueueOutcome,
    ) -> Vec<Command> {
        let known = self.calls.entry(call.id()).or_default();
        // A second command does not wait for the sound.
        let is_repeated = std::mem::replace(&mut known.is_dismissed, true);
        // If the queue is no longer configured, nothing would hang up after the sound.
        let sound = match configured_queue(cx, call) {
            Some(queue) if !is_repeated => last_sound(cx, call, queue, outcome, known.refusal),
            Some(_) | None => None,
        };
        match sound {
            Some(sound) => announce(cx, call, sound),
            None => vec![hang_up(Some(outcome))],
        }
    }
}

/// The announcement before a caller is hung up. `refusal` is the status of its last transfer that has failed.
fn last_sound(
    cx: &dyn ServiceContext,
    call: ServedCall<'_>,
    queue: &Queue,
    outcome: QueueOutcome,
    refusal: Option<u16>,
) -> Option<Arc<str>> {
    if outcome == QueueOutcome::Callback {
        return queue.callback.as_ref().map(|callback| callback.accepted.clone());
    }
    if queue.goodbye.is_some() {
        return queue.goodbye.clone();
    }
    // The caller hears what it would for a rejected call: the failure of the fallback, or else that of the queue.
    let status = match refusal {
        Some(status) if queue.fallback.is_some() => status,
        Some(_) | None if outcome == QueueOutcome::Full => 486,
        Some(_) | None => 480,
    };
    cx.announcement(call, status)
}

/// Plays a sound to the caller once, from its beginning.
pub(crate) fn announce(
    cx: &dyn ServiceContext,
    call: ServedCall<'_>,
    sound: Arc<str>,
) -> Vec<Command> {
    play(cx, call, Play { sound, began_ms: cx.unix_ms(), repeat: false, mode: PlayMode::Replace })
}

/// Plays a sound to the caller, and listens for its DTMF digits if the queue gives any a meaning.
fn play(cx: &dyn ServiceContext, call: ServedCall<'_>, sound: Play) -> Vec<Command> {
    let mut commands = vec![Command::Play(Side::A, sound)];
    if configured_queue(cx, call).is_some_and(|it| it.leave.is_some() || it.callback.is_some()) {
        commands.push(Command::Listen(Side::A));
    }
    commands
}

/// Ends the call of a caller whose wait has this outcome.
fn hang_up(outcome: Option<QueueOutcome>) -> Command {
    if outcome == Some(QueueOutcome::Callback) {
        Command::HangUp { by: EndedBy::Sbc(EndCause::Callback), reason: None }
    } else {
        Command::HangUp { by: EndedBy::Sbc(EndCause::NoAgent), reason: Some(NO_AGENT) }
    }
}

/// The outcome in the queue entry of the call's CDR.
pub(crate) fn outcome_of(call: ServedCall<'_>) -> Option<QueueOutcome> {
    call.billing().queue.as_ref().map(|entry| entry.outcome)
}

/// The configuration of the queue or slot in which the caller waits.
pub(crate) fn configured_queue<'c>(
    cx: &'c dyn ServiceContext,
    call: ServedCall<'_>,
) -> Option<&'c Queue> {
    let name = queue_of(call)?;
    plan_of(cx)?.queue(name.aor())
}

/// Whether the caller has its session, and no change of the call is under way.
pub(crate) fn is_settled(call: ServedCall<'_>) -> bool {
    call.progress() == Progress::Up && !call.is_changing() && !call.has_open_offer()
}
