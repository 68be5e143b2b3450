//! A caller that waits on this node.
//!
//! ```text
//! Waits ◀─▶ Claims ─▶ Rings ─ answered ─▶ the call is over for the queue
//!   │  ▲───── missed ───┘
//!   ├─ overdue ─▶ Leaves ─ failed ─▶ HungUp, or in a park slot Waits
//!   ├─ key ─────▶ Leaves ─ failed ─▶ Waits
//!   └─ key ─────▶ Books ─ its ticket is in the log ─▶ HungUp
//! ```
//!
//! A transferor goes to `HungUp` from any step, once another caller has its position (`dispatcher/succession.rs`).
//! The ticket of a callback is a caller without a call (`dispatcher/callbacks.rs`).

use std::time::Duration;

use sbc_queue_types::{
    Address, CallbackCommand, CallerRequest, Miss, Queue, QueueCommand, QueueOutcome, WaitingCaller,
};

use crate::eligibility::Eligibility;
use crate::rows::{Callback, CallerRow};

/// The pause after a command that the call could not carry out.
const RETRY_MS: u64 = 250;
/// A new caller hears its position only if no agent was free in this time.
const FIRST_POSITION_MS: u64 = 1_000;
/// The time in which a caller may turn out to have come to a full queue, together with others.
const ADMISSION_MS: u64 = 3_000;
/// The time for which a caller may wait in a queue that the configuration lacks. The shards may get a
/// new configuration first.
const UNKNOWN_QUEUE_MS: u64 = 5_000;
/// The longest time for the sound before a hang-up. A caller that holds its call never hears its end.
const GOODBYE_MS: u64 = 60_000;
/// The time in which the ticket of a callback has to be in the log.
const BOOKING_MS: u64 = 5_000;

#[derive(Clone, Debug, PartialEq, Eq)]
enum Step {
    Waits,
    /// The claim of this agent is not in the log yet.
    Claims(Address),
    Rings {
        agent: Address,
        serial: u32,
    },
    /// The parker or the fallback is called.
    Leaves {
        serial: u32,
        to: Exit,
    },
    /// It has asked for a callback.
    Books {
        until_ms: u64,
    },
    HungUp,
}

/// The ways out. An overdue caller tries them in this order, from the parker on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Exit {
    /// The party of the key.
    Chosen,
    Parker,
    Fallback,
    End,
}

#[derive(Debug)]
pub(crate) struct Caller {
    waiting: WaitingCaller,
    row: CallerRow,
    step: Step,
    /// The reason why it may wait no longer, and its next way out.
    overdue: Option<(QueueOutcome, Exit)>,
    /// The key that it has pressed, until that is carried out.
    caller_request: Option<CallerRequest>,
    /// The beginning of the time that counts against the longest wait.
    counts_from_ms: u64,
    admitted_by_ms: u64,
    next_position_ms: u64,
    has_heard_position: bool,
    next_command_ms: u64,
    queue_known_ms: u64,
    /// The time since which its call has not been free.
    changing_since_ms: Option<u64>,
}

pub(crate) fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Caller {
    pub(crate) fn new(now_ms: u64, waiting: WaitingCaller, row: CallerRow) -> Caller {
        Caller {
            step: Step::Waits,
            overdue: None,
            caller_request: waiting
                .caller_request
                .clone()
                .map(|(_, caller_request)| caller_request),
            counts_from_ms: waiting.since_ms,
            admitted_by_ms: if waiting.takeovers == 0 && waiting.succeeds.is_none() {
                now_ms + ADMISSION_MS
            } else {
                0
            },
            next_position_ms: now_ms + FIRST_POSITION_MS,
            has_heard_position: false,
            next_command_ms: 0,
            queue_known_ms: now_ms,
            changing_since_ms: None,
            waiting,
            row,
        }
    }

    pub(crate) fn queue(&self) -> &Address {
        &self.waiting.queue
    }

    /// Its row, until it is hung up. A parked call keeps its slot while it rings back.
    pub(crate) fn row(&self, queue: Option<&Queue>) -> Option<CallerRow> {
        let is_leaving = self.overdue.is_some() || matches!(self.step, Step::Leaves { .. });
        let is_aside = match self.row.callback {
            Some(_) => self.row.is_aside,
            None => is_leaving && !queue.is_some_and(|queue| queue.is_slot),
        };
        (!self.is_hung_up()).then(|| CallerRow { is_aside, ..self.row.clone() })
    }

    pub(crate) fn waiting(&self) -> &WaitingCaller {
        &self.waiting
    }

    pub(crate) fn callback(&self) -> Option<&Callback> {
        self.row.callback.as_ref()
    }

    /// The row of a callback, which alone has the state of its attempts.
    pub(crate) fn ticket_mut(&mut self) -> &mut CallerRow {
        &mut self.row
    }

    /// Gives a ticket the state of its node. Returns whether its row has changed.
    pub(crate) fn review_ticket(&mut self, now_ms: u64, is_free: bool, is_stranded: bool) -> bool {
        let Some(callback) = &mut self.row.callback else { return false };
        let was_stranded = std::mem::replace(&mut callback.is_stranded, is_stranded);
        self.waiting.is_free = is_free;
        self.review(now_ms) || was_stranded != is_stranded
    }

    /// Whether an agent rings for the command with this serial.
    pub(crate) fn rings_for(&self, command: u32) -> bool {
        matches!(self.step, Step::Rings { serial, .. } if serial == command)
    }

    pub(crate) fn eligibility(&self) -> &Eligibility {
        &self.row.eligibility
    }

    pub(crate) fn eligibility_mut(&mut self) -> &mut Eligibility {
        &mut self.row.eligibility
    }

    /// Brings its eligibility up to date. Returns whether that has changed.
    pub(crate) fn review(&mut self, now_ms: u64) -> bool {
        let is_changing = !self.waiting.is_free && self.needs_agent();
        self.changing_since_ms = is_changing.then(|| self.changing_since_ms.unwrap_or(now_ms));
        let was_busy = self.row.eligibility.is_busy;
        self.row.eligibility.review(now_ms, self.changing_since_ms);
        self.row.eligibility.is_busy != was_busy
    }

    /// The agent that it has claimed, or is about to.
    pub(crate) fn agent(&self) -> Option<&Address> {
        match &self.step {
            Step::Claims(agent) | Step::Rings { agent, .. } => Some(agent),
            Step::Waits | Step::Leaves { .. } | Step::Books { .. } | Step::HungUp => None,
        }
    }

    pub(crate) fn is_claiming(&self) -> bool {
        matches!(self.step, Step::Claims(_))
    }

    pub(crate) fn needs_agent(&self) -> bool {
        let pauses = self.row.is_aside && self.row.callback.is_some();
        self.step == Step::Waits
            && self.overdue.is_none()
            && self.caller_request.is_none()
            && !pauses
    }

    /// Whether an agent can be called for it now.
    pub(crate) fn is_ready(&self, now_ms: u64) -> bool {
        self.needs_agent() && self.waiting.is_free && self.next_command_ms <= now_ms
    }

    pub(crate) fn claim(&mut self, agent: Address) {
        self.step = Step::Claims(agent);
    }

    pub(crate) fn lose_claim(&mut self) {
        self.step = Step::Waits;
    }

    /// The claim is in the log.
    pub(crate) fn call_agent(
        &mut self,
        agent: Address,
        queue: &Queue,
        serial: u32,
    ) -> QueueCommand {
        self.step = Step::Rings { agent: agent.clone(), serial };
        if let Some(Callback { to, .. }) = self.callback() {
            let (to, ring) = (to.clone(), queue.ring);
            let command = CallbackCommand { serial, queue: self.queue().clone(), agent, ring, to };
            return QueueCommand::CallBack(Box::new(command));
        }
        let outcome = QueueOutcome::Answered;
        QueueCommand::Call { serial, to: agent, ring: Some(queue.ring), outcome }
    }

    /// Takes the call's new state. Returns the agent that has missed it.
    pub(crate) fn update(
        &mut self,
        now_ms: u64,
        waiting: WaitingCaller,
    ) -> Option<(Address, Miss)> {
        let has_come_back = waiting.takeovers != self.waiting.takeovers;
        let failed = waiting.failed;
        if waiting.caller_request != self.waiting.caller_request && self.overdue.is_none() {
            self.caller_request =
                waiting.caller_request.clone().map(|(_, caller_request)| caller_request);
        }
        self.waiting = waiting;
        if has_come_back {
            self.step = Step::Waits;
            return None;
        }
        let (Step::Rings { serial, .. } | Step::Leaves { serial, .. }) = self.step else {
            return None;
        };
        let (_, miss) = failed.filter(|(of, _)| *of == serial)?;
        if miss == Miss::NotCalled {
            self.next_command_ms = now_ms + RETRY_MS;
        }
        match (std::mem::replace(&mut self.step, Step::Waits), &mut self.overdue) {
            (Step::Rings { agent, .. }, _) => return Some((agent, miss)),
            (Step::Leaves { to, .. }, Some((_, next))) if miss != Miss::NotCalled => {
                *next = if to == Exit::Parker { Exit::Fallback } else { Exit::End };
            }
            (Step::Leaves { to: Exit::Chosen, .. }, None) if miss == Miss::NotCalled => {
                self.caller_request.get_or_insert(CallerRequest::Leave);
            }
            (Step::Leaves { .. } | Step::Books { .. }, _) => {}
            (Step::Waits | Step::Claims(_) | Step::HungUp, _) => {}
        }
        None
    }

    /// Whether it is so new that callers of other nodes may yet turn out to have filled the queue.
    pub(crate) fn is_new(&self, now_ms: u64) -> bool {
        now_ms < self.admitted_by_ms && self.needs_agent()
    }

    pub(crate) fn turn_away(&mut self, outcome: QueueOutcome) {
        self.admitted_by_ms = 0;
        self.overdue = Some((outcome, Exit::Parker));
    }

    /// Whether `follow_key`, `follow_booking` or `tend_ticket` may have work for it; a tick skips all other
    /// callers. After a takeover, the former node may have booked its callback.
    pub(crate) fn may_have_chosen(&self) -> bool {
        let has_key = self.caller_request.is_some() || self.books_until_ms().is_some();
        has_key || self.callback().is_some() || self.waiting.takeovers > 0
    }

    /// Whether an agent is called for it although it has chosen another way.
    pub(crate) fn spurns_agent(&self) -> bool {
        let leaves = matches!(
            self.caller_request,
            Some(CallerRequest::Leave | CallerRequest::CallBack(Some(_)))
        );
        leaves && matches!(self.step, Step::Rings { .. })
    }

    /// Its key, once nothing else is under way. A refusal needs only its ear.
    pub(crate) fn take_request(&mut self, now_ms: u64) -> Option<CallerRequest> {
        let is_due = match self.step {
            Step::Waits => self.next_command_ms <= now_ms,
            Step::Claims(_) | Step::Rings { .. } => {
                self.caller_request == Some(CallerRequest::CallBack(None))
            }
            // A key that is pressed again and again counts once.
            Step::Leaves { .. } | Step::Books { .. } | Step::HungUp => {
                self.caller_request = None;
                false
            }
        };
        self.caller_request.take_if(|_| is_due)
    }

    pub(crate) fn leave_for(&mut self, to: Address, serial: u32) -> QueueCommand {
        self.step = Step::Leaves { serial, to: Exit::Chosen };
        QueueCommand::Call { serial, to, ring: None, outcome: QueueOutcome::Left }
    }

    pub(crate) fn book(&mut self, now_ms: u64) {
        self.step = Step::Books { until_ms: now_ms + BOOKING_MS };
    }

    /// The time until which it waits for the ticket of its callback.
    pub(crate) fn books_until_ms(&self) -> Option<u64> {
        let Step::Books { until_ms } = self.step else { return None };
        Some(until_ms)
    }

    /// It has got no ticket, and waits on.
    pub(crate) fn fail_to_book(&mut self) {
        self.step = Step::Waits;
        self.caller_request = Some(CallerRequest::CallBack(None));
    }

    /// The command that ends a wait which may not go on. An agent that rings may still answer.
    pub(crate) fn leave_if_due(
        &mut self,
        now_ms: u64,
        queue: Option<&Queue>,
        serial: u32,
    ) -> Option<QueueCommand> {
        if now_ms < self.next_command_ms || self.callback().is_some() {
            return None;
        }
        if let (Step::HungUp, Some((outcome, _))) = (&self.step, self.overdue) {
            return Some(self.hang_up(now_ms, outcome));
        }
        if self.step != Step::Waits || self.caller_request.is_some() {
            return None;
        }
        let Some(queue) = queue else {
            let is_gone = now_ms > self.queue_known_ms + UNKNOWN_QUEUE_MS;
            return is_gone.then(|| self.hang_up(now_ms, QueueOutcome::Closed));
        };
        self.queue_known_ms = now_ms;
        if now_ms >= self.counts_from_ms.saturating_add(ms(queue.wait_max)) {
            self.overdue.get_or_insert((QueueOutcome::Timeout, Exit::Parker));
        }
        let (outcome, next) = self.overdue?;
        let parker = self.waiting.parker.as_ref().filter(|_| queue.is_slot && next == Exit::Parker);
        let fallback = queue.fallback.as_ref().filter(|_| next <= Exit::Fallback);
        let (exit, to, ring, outcome) = match (parker, fallback) {
            (Some(parker), _) => (Exit::Parker, parker, Some(queue.ring), QueueOutcome::Returned),
            (None, Some(fallback)) => (Exit::Fallback, fallback, None, outcome),
            (None, None) if queue.is_slot => {
                self.overdue = None;
                self.counts_from_ms = now_ms;
                return None;
            }
            (None, None) => return Some(self.hang_up(now_ms, outcome)),
        };
        self.step = Step::Leaves { serial, to: exit };
        Some(QueueCommand::Call { serial, to: to.clone(), ring, outcome })
    }

    pub(crate) fn hang_up(&mut self, now_ms: u64, outcome: QueueOutcome) -> QueueCommand {
        self.end_wait(now_ms, outcome);
        QueueCommand::HangUp(outcome)
    }

    /// Notes that its call was ordered to end. If the call goes on, [`Caller::leave_if_due`] hangs it up later.
    pub(crate) fn end_wait(&mut self, now_ms: u64, outcome: QueueOutcome) {
        self.next_command_ms = now_ms + GOODBYE_MS;
        self.step = Step::HungUp;
        self.overdue = Some((outcome, Exit::End));
    }

    pub(crate) fn is_hung_up(&self) -> bool {
        self.step == Step::HungUp
    }

    /// The announcement of its position, if that is due. `ahead` callers wait before it.
    pub(crate) fn announce(
        &mut self,
        now_ms: u64,
        queue: &Queue,
        ahead: usize,
    ) -> Option<QueueCommand> {
        let is_ringing = matches!(self.step, Step::Rings { .. }) && self.caller_request.is_none();
        if !self.is_ready(now_ms) && !is_ringing {
            self.next_position_ms = self.next_position_ms.max(now_ms + FIRST_POSITION_MS);
        }
        let mut due_ms = self.next_position_ms;
        // A caller that gets an agent at once hears its position only if that agent is slow to answer.
        if is_ringing && !self.has_heard_position {
            due_ms = due_ms.max(self.counts_from_ms.saturating_add(ms(queue.position_every)));
        }
        if now_ms < due_ms || self.callback().is_some() {
            return None;
        }
        self.has_heard_position = true;
        self.next_position_ms = now_ms.saturating_add(ms(queue.position_every));
        let sound = queue.positions.get(ahead).or(queue.positions.last())?;
        Some(QueueCommand::Announce(sound.clone()))
    }
}
