//! The replicated rows of callers and agents.

use std::sync::LazyLock;

use sbc_queue_types::{Absence, Address, CallRef};
use sbc_table::item_kinds::{QUEUE_AGENTS, QUEUE_CALLBACKS, QUEUE_CALLERS};
use sbc_table::{JsonRow, Kind};
use serde::{Deserialize, Serialize};

use crate::eligibility::Eligibility;

/// The rows that a dispatcher follows.
pub const KINDS: &[&Kind] = &[&QUEUE_CALLERS, &QUEUE_CALLBACKS, &QUEUE_AGENTS];

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RowKey {
    Caller(CallRef),
    Agent(Address),
}

impl RowKey {
    pub(crate) fn of(name: &str) -> Option<RowKey> {
        let name = name.as_bytes();
        if let Some(agent) = QUEUE_AGENTS.key(name) {
            return Some(RowKey::Agent(agent.into()));
        }
        call_of(QUEUE_CALLERS.key(name).or_else(|| QUEUE_CALLBACKS.key(name))?).map(RowKey::Caller)
    }
}

pub(crate) fn key_of(call: CallRef) -> String {
    format!("{:016x}", call.0)
}

pub(crate) fn call_of(key: &str) -> Option<CallRef> {
    u64::from_str_radix(key, 16).ok().map(CallRef)
}

impl JsonRow for CallerRow {
    const KIND: &'static Kind = &QUEUE_CALLERS;
}

impl JsonRow for TicketRow {
    const KIND: &'static Kind = &QUEUE_CALLBACKS;
}

impl JsonRow for AgentRow {
    const KIND: &'static Kind = &QUEUE_AGENTS;
}

/// The position of a caller. Its rank stays as it is, also when the call moves.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CallerRow {
    pub(crate) queue: Address,
    pub(crate) priority: u8,
    /// The time of the arrival, but later than that of every caller that its node knew of.
    pub(crate) since_ms: u64,
    pub(crate) caller: Box<str>,
    /// The node that has written the row.
    pub(crate) node: u64,
    /// The call whose position it has got by an attended transfer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) succeeds: Option<CallRef>,
    #[serde(rename = "standing", default, skip_serializing_if = "Eligibility::is_plain")]
    pub(crate) eligibility: Eligibility,
    /// It is listed, but is not in the line: its fallback rings, or its callback pauses between attempts.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_aside: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) callback: Option<Callback>,
}

/// The position of a caller that is to be called back. It is a kind of its own, because a release without
/// callbacks deletes the row of a caller that has no call.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct TicketRow(pub(crate) CallerRow);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Callback {
    pub(crate) to: Address,
    /// The call in which the caller has asked for it, and the time of that.
    pub(crate) asked_in: CallRef,
    pub(crate) asked_ms: u64,
    /// The calls to the caller that were in vain.
    pub(crate) attempts: u32,
    /// The time of the next attempt.
    pub(crate) due_ms: u64,
    /// Its node makes no calls at the moment, so any node that does may adopt it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) is_stranded: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct AgentRow {
    /// Counts the writes, so that a write which comes late never finds the value that it expects.
    pub(crate) version: u64,
    pub(crate) is_logged_out: bool,
    pub(crate) pause: Option<Pause>,
    /// Unanswered calls in a row.
    pub(crate) misses: u32,
    /// The end of its last call, or its last miss. The longest idle agent gets the next caller.
    pub(crate) idle_since_ms: u64,
    /// After a miss, the end of its last call; 0 if it has had none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) last_call_ms: Option<u64>,
    /// The end of the wrap-up, or of the rest after a miss.
    pub(crate) rests_until_ms: u64,
    pub(crate) calls: Vec<Engagement>,
    /// The queues of which it has logged out, while it is logged in to others.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) left: Vec<Address>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) declines: Declines,
    /// The time of its last login, or of the end of a pause. Its misses before that are forgotten.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) resumed_ms: u64,
}

/// The state of an agent that has no row.
pub(crate) static WITHOUT_ROW: LazyLock<AgentRow> = LazyLock::new(AgentRow::default);

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The calls that an agent has declined since it last talked, and the different callers among them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Declines {
    pub(crate) calls: u32,
    pub(crate) callers: u32,
    /// The different callers that its phone has refused.
    pub(crate) refused: u32,
}

/// The reason for a pause.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pause {
    Wanted,
    NoAnswer,
    /// The agent is tried again now and then.
    Unreachable,
}

/// A call that keeps an agent busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Engagement {
    pub(crate) call: CallRef,
    /// The node that has entered it.
    pub(crate) node: u64,
    pub(crate) role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Role {
    /// The call is that of a waiting caller, for whom the agent is claimed.
    Claimed,
    Rings,
    Talks,
    /// It talks to the caller of a queue with this wrap-up time.
    Serves {
        wrap_up_ms: u64,
    },
}

/// The state of an agent as supervisors see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentState {
    Idle,
    Ringing,
    Talking,
    WrapUp,
    Paused(Pause),
    LoggedOut,
    DoNotDisturb,
    Forwarded,
    Declining,
}

impl AgentState {
    pub const ALL: [AgentState; 11] = [
        AgentState::Idle,
        AgentState::Ringing,
        AgentState::Talking,
        AgentState::WrapUp,
        AgentState::Paused(Pause::Wanted),
        AgentState::Paused(Pause::NoAnswer),
        AgentState::Paused(Pause::Unreachable),
        AgentState::LoggedOut,
        AgentState::DoNotDisturb,
        AgentState::Forwarded,
        AgentState::Declining,
    ];

    /// A stable word for the API, events and metrics.
    pub fn as_str(self) -> &'static str {
        match self {
            AgentState::Idle => "idle",
            AgentState::Ringing => "ringing",
            AgentState::Talking => "talking",
            AgentState::WrapUp => "wrap-up",
            AgentState::Paused(Pause::Wanted) => "paused",
            AgentState::Paused(Pause::NoAnswer) => "no-answer",
            AgentState::Paused(Pause::Unreachable) => "unreachable",
            AgentState::LoggedOut => "logged-out",
            AgentState::DoNotDisturb => "do-not-disturb",
            AgentState::Forwarded => "forwarded",
            AgentState::Declining => "declining",
        }
    }
}

impl AgentRow {
    /// The time from which the agent may get a caller; `None` until its row changes.
    pub(crate) fn free_from_ms(&self) -> Option<u64> {
        let is_paused = matches!(self.pause, Some(Pause::Wanted | Pause::NoAnswer));
        let is_away = self.is_logged_out || is_paused || !self.calls.is_empty();
        (!is_away).then_some(self.rests_until_ms)
    }

    pub(crate) fn state(
        &self,
        now_ms: u64,
        queues: &[Address],
        absence: Option<Absence>,
    ) -> AgentState {
        let talks = |call: &Engagement| matches!(call.role, Role::Talks | Role::Serves { .. });
        match (self.pause, absence) {
            _ if self.calls.iter().any(talks) => AgentState::Talking,
            _ if self.is_out_of(queues) => AgentState::LoggedOut,
            (Some(pause @ (Pause::Wanted | Pause::NoAnswer)), _) => AgentState::Paused(pause),
            (_, Some(Absence::DoNotDisturb)) => AgentState::DoNotDisturb,
            (_, Some(Absence::Forwarded)) => AgentState::Forwarded,
            (Some(Pause::Unreachable), _) | (None, Some(Absence::NoPhone)) => {
                AgentState::Paused(Pause::Unreachable)
            }
            (None, None) if !self.calls.is_empty() => AgentState::Ringing,
            (None, None) if self.is_declining(now_ms) => AgentState::Declining,
            (None, None) if self.rests_until_ms > now_ms => AgentState::WrapUp,
            (None, None) => AgentState::Idle,
        }
    }
}
