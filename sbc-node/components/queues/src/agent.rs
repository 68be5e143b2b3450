//! The changes of an agent's row: by requests, by missed callers, and by its calls.

use sbc_queue_types::{Address, AgentChange, AgentSign, CallRef, Miss};

use crate::back_off::{REST_MAX_MS, RETRY_MS, doubled};
use crate::rows::{AgentRow, Declines, Engagement, Pause, Role};

/// The callers in a row that an agent may decline before its rest grows.
const DECLINES_FREE: u32 = 2;
/// The callers in a row that its phone may refuse without a rest. Beyond them the phone is at fault.
const REFUSALS_FREE: u32 = 8;
/// The most calls that the row of an agent names. Further ones are entered when there is room; the agent is busy anyway.
const CALLS_MAX: usize = 16;

/// A change that does not follow from the state of calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    Requested(AgentChange),
    Missed {
        miss: Miss,
        misses_max: u32,
        /// The agent has refused the same caller before.
        is_repeated: bool,
    },
    Registered,
}

impl AgentRow {
    /// `queues` are those of the agent.
    pub(crate) fn edit(&mut self, now_ms: u64, edit: &Edit, queues: &[Address]) {
        match *edit {
            Edit::Requested(AgentChange { logged_in, ref queue, paused }) => {
                if let Some(logged_in) = logged_in {
                    self.log(logged_in, queue.as_ref(), queues);
                }
                let leaves_one = logged_in == Some(false) && !self.is_logged_out;
                if paused == Some(true) {
                    self.pause = Some(Pause::Wanted);
                } else if paused.is_some() || (logged_in.is_some() && !leaves_one) {
                    self.resume();
                    self.resumed_ms = now_ms;
                }
            }
            Edit::Missed { miss, misses_max, is_repeated } => {
                self.missed(now_ms, miss, misses_max, is_repeated);
            }
            Edit::Registered if self.pause == Some(Pause::Unreachable) => self.resume(),
            Edit::Registered => {}
        }
    }

    /// Logs the agent in or out: for `only` one of its `queues`, or for all.
    fn log(&mut self, is_in: bool, only: Option<&Address>, queues: &[Address]) {
        let stays_in = |queue: &Address| {
            if only.is_none_or(|it| it == queue) { is_in } else { self.is_in(queue) }
        };
        let left: Vec<Address> = queues.iter().filter(|queue| !stays_in(queue)).cloned().collect();
        self.is_logged_out = left.len() == queues.len();
        self.left = if self.is_logged_out { Vec::new() } else { left };
    }

    fn resume(&mut self) {
        self.pause = None;
        self.misses = 0;
        self.declines = Declines::default();
        self.rests_until_ms = 0;
    }

    fn missed(&mut self, now_ms: u64, miss: Miss, misses_max: u32, is_repeated: bool) {
        let (pause, rest_ms) = match miss {
            Miss::NotCalled => return,
            // The eligibility of that caller keeps it from coming too often.
            Miss::Refused if is_repeated => return,
            Miss::Refused => {
                self.declines.refused = self.declines.refused.saturating_add(1);
                // The agent has seen nothing of the call, so it keeps its position among the idle ones.
                let Some(beyond) = self.declines.refused.checked_sub(REFUSALS_FREE + 1) else {
                    return;
                };
                (None, doubled(RETRY_MS, beyond, REST_MAX_MS))
            }
            Miss::Declined => {
                // One caller that the phone blocks must not lengthen the wait of the others.
                let Declines { calls, callers, .. } = &mut self.declines;
                *calls = calls.saturating_add(1);
                *callers = callers.saturating_add(u32::from(!is_repeated));
                (None, doubled(RETRY_MS, callers.saturating_sub(DECLINES_FREE), REST_MAX_MS))
            }
            Miss::Unreachable => (Some(Pause::Unreachable), REST_MAX_MS),
            Miss::NoAnswer => {
                self.misses = self.misses.saturating_add(1);
                let is_absent = misses_max > 0 && self.misses >= misses_max;
                (is_absent.then_some(Pause::NoAnswer), RETRY_MS)
            }
        };
        if self.pause != Some(Pause::Wanted) {
            self.pause = pause;
        }
        self.go_last(now_ms);
        self.rests_until_ms = now_ms + rest_ms;
    }

    /// Whether it has not taken its last calls. One that was only busy would have been called again by now.
    pub(crate) fn is_declining(&self, now_ms: u64) -> bool {
        let is_recent = now_ms < self.rests_until_ms.saturating_add(REST_MAX_MS);
        (self.declines.calls > 1 && is_recent) || self.declines.refused > DECLINES_FREE
    }

    /// The end of its last call; 0 if it has had none.
    pub(crate) fn last_call_ms(&self) -> u64 {
        self.last_call_ms.unwrap_or(self.idle_since_ms)
    }

    /// Whether it is in none of its `queues`. A new configuration may have taken those that it was in.
    pub(crate) fn is_out_of(&self, queues: &[Address]) -> bool {
        self.is_logged_out
            || (!self.left.is_empty() && !queues.iter().any(|queue| self.is_in(queue)))
    }

    pub(crate) fn is_in(&self, queue: &str) -> bool {
        !self.is_logged_out && self.left.iter().all(|left| **left != *queue)
    }

    /// Takes the last position among the idle agents, without having had a call.
    fn go_last(&mut self, now_ms: u64) {
        self.last_call_ms.get_or_insert(self.idle_since_ms);
        self.idle_since_ms = now_ms;
    }

    pub(crate) fn role_in(&self, call: CallRef) -> Option<Role> {
        self.calls.iter().find(|known| known.call == call).map(|known| known.role)
    }

    /// Enters a call, or its new role.
    pub(crate) fn engage(&mut self, new: Engagement) {
        if matches!(new.role, Role::Serves { .. }) {
            self.misses = 0;
            self.pause.take_if(|pause| *pause == Pause::Unreachable);
        }
        if matches!(new.role, Role::Serves { .. } | Role::Talks) {
            self.declines = Declines::default();
        }
        if let Some(known) = self.calls.iter_mut().find(|known| known.call == new.call) {
            known.role = new.role;
            // The change of the node makes a late write of the former node fail. A claim keeps its node,
            // because the phone may still ring for that node.
            if new.role != Role::Claimed {
                known.node = new.node;
            }
        } else if self.calls.len() < CALLS_MAX {
            self.calls.push(new);
        }
    }

    /// Removes a call. `node` is the one that writes.
    pub(crate) fn release(&mut self, now_ms: u64, old: Engagement, node: u64) {
        self.calls.retain(|known| known.call != old.call);
        let rest_ms = match old.role {
            // The phone may still ring for the node that is gone.
            Role::Claimed if old.node != node => RETRY_MS,
            Role::Claimed | Role::Rings => return,
            Role::Talks => 0,
            Role::Serves { wrap_up_ms } => wrap_up_ms,
        };
        self.go_last(now_ms);
        if old.role != Role::Claimed {
            self.last_call_ms = None;
        }
        if rest_ms > 0 {
            self.rests_until_ms = self.rests_until_ms.max(now_ms.saturating_add(rest_ms));
        }
    }

    /// The state that the shards get. It has the end of the last call only if `is_timed`.
    pub(crate) fn sign(&self, queues: &[Address], is_timed: bool) -> AgentSign {
        let idle_since_ms = match (is_timed, self.calls.is_empty()) {
            (false, _) => 0,
            (true, true) => self.idle_since_ms,
            (true, false) => u64::MAX,
        };
        AgentSign {
            is_logged_out: self.is_out_of(queues),
            left: self.left.clone(),
            is_paused: self.pause.is_some(),
            idle_since_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missed(miss: Miss) -> Edit {
        Edit::Missed { miss, misses_max: 0, is_repeated: false }
    }

    #[test]
    fn an_agent_that_loses_the_only_queue_that_it_is_in_is_logged_out() {
        let queues: [Address; 2] = ["a".into(), "b".into()];
        let change = AgentChange { logged_in: Some(false), queue: Some("a".into()), paused: None };
        let mut row = AgentRow::default();
        row.edit(1, &Edit::Requested(change), &queues);
        assert!(!row.is_out_of(&queues) && row.is_out_of(&["a".into()]));
    }

    #[test]
    fn a_miss_costs_an_agent_its_position_but_is_not_its_last_call() {
        let mut row = AgentRow::default();
        for (now_ms, miss) in [(1, Miss::Unreachable), (2, Miss::Declined), (3, Miss::NoAnswer)] {
            row.edit(now_ms, &missed(miss), &[]);
            assert_eq!((row.idle_since_ms, row.last_call_ms), (now_ms, Some(0)));
        }
        row.release(4, Engagement { call: CallRef(1), node: 0, role: Role::Talks }, 0);
        assert_eq!((row.idle_since_ms, row.last_call_ms), (4, None));
        row.edit(5, &missed(Miss::NoAnswer), &[]);
        assert_eq!((row.idle_since_ms, row.last_call_ms), (5, Some(4)));
    }
}
