//! The part of a caller's row that decides which free agents are due to it.

use sbc_queue_types::{Address, Miss};
use serde::{Deserialize, Serialize};

use crate::back_off::{REST_MAX_MS, RETRY_MS, doubled};

/// A caller whose call is being changed keeps its turn for this time. That covers a re-INVITE, and two
/// repetitions of a lost message.
const CHANGE_MS: u64 = 3_000;
/// The first and the longest time for which an agent does not get a caller that it cannot take.
const REFUSED_MS: u64 = 30_000;
const REFUSED_MAX_MS: u64 = 600_000;
/// The most agents that a row names.
const MISSES_MAX: usize = 64;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Eligibility {
    /// No agent can be called for it, so the callers behind it go first.
    pub(crate) is_busy: bool,
    /// No agent is called for it before this time, because more have missed it than a row names.
    rests_until_ms: u64,
    /// The agents that have not taken it, the latest last.
    misses: Vec<MissBy>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct MissBy {
    agent: Address,
    /// The times that it has declined or refused this caller.
    refusals: u32,
    at_ms: u64,
    barred_until_ms: u64,
}

/// The prospect of a call to an agent. The smallest is the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Prospect {
    Untried,
    /// The agent has missed this caller before, last at this time.
    Tried(u64),
    /// The agent has refused this caller repeatedly, and has served nobody since. It gets other callers first.
    Doubtful(u64),
}

impl Eligibility {
    pub(crate) fn new(is_busy: bool) -> Eligibility {
        Eligibility { is_busy, ..Eligibility::default() }
    }

    pub(crate) fn inherit_misses(&mut self, former: &Eligibility) {
        *self = Eligibility { is_busy: self.is_busy, ..former.clone() };
    }

    pub(crate) fn is_plain(&self) -> bool {
        *self == Eligibility::default()
    }

    pub(crate) fn is_ready(&self, now_ms: u64) -> bool {
        !self.is_busy && self.rests_until_ms <= now_ms
    }

    /// `changing_since_ms` is the time since which no agent could be called for it.
    pub(crate) fn review(&mut self, now_ms: u64, changing_since_ms: Option<u64>) {
        self.is_busy = changing_since_ms
            .is_some_and(|since_ms| self.is_busy || now_ms >= since_ms + CHANGE_MS);
    }

    /// Notes a miss. Returns whether the agent had refused this caller before.
    pub(crate) fn missed(&mut self, now_ms: u64, agent: &Address, miss: Miss) -> bool {
        let known = self.misses.iter().position(|it| it.agent == *agent);
        let before = known.and_then(|index| self.misses.get(index)).map_or(0, |it| it.refusals);
        let (refusals, bar_ms) = match miss {
            Miss::NotCalled => return false,
            Miss::NoAnswer | Miss::Unreachable => (before, 0),
            Miss::Declined => (before.saturating_add(1), doubled(RETRY_MS, before, REST_MAX_MS)),
            Miss::Refused => {
                (before.saturating_add(1), doubled(REFUSED_MS, before, REFUSED_MAX_MS))
            }
        };
        if let Some(index) = known {
            self.misses.remove(index);
        } else if self.misses.len() >= MISSES_MAX {
            self.misses.remove(0);
            self.rests_until_ms = now_ms + bar_ms;
        }
        let barred_until_ms = now_ms + bar_ms;
        self.misses.push(MissBy { agent: agent.clone(), refusals, at_ms: now_ms, barred_until_ms });
        before > 0
    }

    /// `None` while the agent is not to get this caller. The times are those of its row.
    pub(crate) fn prospect(
        &self,
        now_ms: u64,
        agent: &str,
        resumed_ms: u64,
        last_call_ms: u64,
    ) -> Option<Prospect> {
        let Some(miss) = self.misses.iter().find(|it| *it.agent == *agent) else {
            return Some(Prospect::Untried);
        };
        if resumed_ms > miss.at_ms {
            return Some(Prospect::Untried);
        }
        if now_ms < miss.barred_until_ms {
            return None;
        }
        if miss.refusals > 1 && last_call_ms <= miss.at_ms {
            return Some(Prospect::Doubtful(miss.at_ms));
        }
        Some(Prospect::Tried(miss.at_ms))
    }

    pub(crate) fn refused_by(&self) -> impl Iterator<Item = &Address> {
        self.misses.iter().filter(|it| it.refusals > 0).map(|it| &it.agent)
    }
}
