//! The changes of an agent's row: by wishes, by missed callers, and by its calls.

use sbc_queue_types::{AgentChange, AgentSign, CallRef, Miss};

use crate::rows::{AgentRow, Engagement, Pause, Role};

/// The rest of an agent that has not taken a caller.
const RETRY_MS: u64 = 5_000;
/// The time after which an unreachable agent is tried again. An outside number never registers.
const UNREACHABLE_MS: u64 = 60_000;
/// The most calls that the row of an agent names. Further ones are entered when there is room; the agent is busy anyway.
const CALLS_MAX: usize = 16;

/// A change that does not follow from the state of calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Edit {
    Wish(AgentChange),
    Missed { miss: Miss, misses_max: u32 },
    Registered,
}

impl AgentRow {
    pub(crate) fn edit(&mut self, now_ms: u64, edit: Edit) {
        match edit {
            Edit::Wish(AgentChange { logged_in, paused }) => {
                if let Some(logged_in) = logged_in {
                    self.is_logged_out = !logged_in;
                }
                if paused == Some(true) {
                    self.pause = Some(Pause::Wanted);
                } else if paused.is_some() || logged_in.is_some() {
                    self.resume();
                }
            }
            Edit::Missed { miss, misses_max } => self.missed(now_ms, miss, misses_max),
            Edit::Registered if self.pause == Some(Pause::Unreachable) => self.resume(),
            Edit::Registered => {}
        }
    }

    fn resume(&mut self) {
        self.pause = None;
        self.misses = 0;
        self.rests_until_ms = 0;
    }

    fn missed(&mut self, now_ms: u64, miss: Miss, misses_max: u32) {
        let (pause, rest_ms) = match miss {
            Miss::NotCalled => return,
            Miss::Declined => (None, RETRY_MS),
            Miss::Unreachable => (Some(Pause::Unreachable), UNREACHABLE_MS),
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
            is_paused: self.pause.is_some(),
            idle_since_ms,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_costs_an_agent_its_place_but_is_not_its_last_call() {
        let mut row = AgentRow::default();
        for (now_ms, miss) in [(1, Miss::Unreachable), (2, Miss::Declined), (3, Miss::NoAnswer)] {
            row.edit(now_ms, Edit::Missed { miss, misses_max: 0 });
            assert_eq!((row.idle_since_ms, row.last_call_ms), (now_ms, Some(0)));
        }
        row.release(4, Engagement { call: CallRef(1), node: 0, role: Role::Talks }, 0);
        assert_eq!((row.idle_since_ms, row.last_call_ms), (4, None));
        row.edit(5, Edit::Missed { miss: Miss::NoAnswer, misses_max: 0 });
        assert_eq!((row.idle_since_ms, row.last_call_ms), (5, Some(4)));
    }
}
