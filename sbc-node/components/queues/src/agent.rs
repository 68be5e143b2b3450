//! The changes of an agent's row: by wishes, by missed callers, and by its calls.

use sbc_queue_types::{Address, AgentChange, AgentSign, CallRef, Miss};

use crate::rows::{AgentRow, Declines, Engagement, Pause, Role};

/// The rest of an agent that has not taken a caller.
pub(crate) const RETRY_MS: u64 = 5_000;
/// The longest rest of an agent that keeps declining, and that of an unreachable one. An outside number
/// never registers, so only a call shows that it is back.
pub(crate) const REST_MAX_MS: u64 = 60_000;
/// The callers in a row that an agent may decline before its rest grows.
const DECLINES_FREE: u32 = 2;
/// The most calls that the row of an agent names. Further ones are entered when there is room; the agent is busy anyway.
const CALLS_MAX: usize = 16;

/// A change that does not follow from the state of calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    Wish(AgentChange),
    Missed {
        miss: Miss,
        misses_max: u32,
        /// The agent has refused the same caller before.
        is_repeated: bool,
    },
    Registered,
}

pub(crate) fn doubled(first_ms: u64, times: u32, max_ms: u64) -> u64 {
    first_ms.saturating_mul(2u64.saturating_pow(times)).min(max_ms)
}

impl AgentRow {
    /// `queues` are those of the agent.
    pub(crate) fn edit(&mut self, now_ms: u64, edit: &Edit, queues: &[Address]) {
        match *edit {
            Edit::Wish(AgentChange { logged_in, ref queue, paused }) => {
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
            Miss::Refused => (None, 0),
            Miss::Declined => {
                // One caller that the phone blocks must not lengthen the wait of the others.
                let Declines { calls, callers } = &mut self.declines;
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

    /// Whether it has declined its last calls, and would have been called again by now if a caller waited.
    pub(crate) fn is_declining(&self, now_ms: u64) -> bool {
        self.declines.calls > 1 && now_ms < self.rests_until_ms.saturating_add(REST_MAX_MS)
    }

    /// The end of its last call; 0 if it has had none.
    pub(crate) fn last_call_ms(&self) -> u64 {
        self.last_call_ms.unwrap_or(self.idle_since_ms)
    }

    pub(crate) fn is_in(&self, queue: &str) -> bool {
        !self.is_logged_out && self.left.iter().all(|left| **left != *queue)
    }

    /// Takes the last place among the idle agents, without having had a call.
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
    pub(crate) fn sign(&self, is_timed: bool) -> AgentSign {
        let idle_since_ms = match (is_timed, self.calls.is_empty()) {
            (false, _) => 0,
            (true, true) => self.idle_since_ms,
            (true, false) => u64::MAX,
        };
        AgentSign {
            is_logged_out: self.is_logged_out,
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
    fn a_miss_costs_an_agent_its_place_but_is_not_its_last_call() {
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
