//! `[[ring-group]]`, `[[pickup-group]]`, `[[queue]]` and `[[park]]` as the file has them.

use sbc_queue_types::{AgentOrder, RingOrder, WithoutAgents};
use serde::Deserialize;
use toml::Spanned;

use crate::value::{Span, SpanOrOff};

/// `[[ring-group]]`
///
/// An extension that rings several members; see [queues.md](queues.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct RingGroupText {
    /// Its extension.
    pub(super) name: Spanned<String>,
    /// The domain of the group and of its members. Default: the first; needed with several tenants.
    pub(super) domain: Option<Spanned<String>>,
    /// Additional numbers, such as its DID.
    #[serde(default)]
    pub(super) aliases: Vec<Spanned<String>>,
    /// The group's caller ID for calls to external numbers. It works like the `caller-id` of a user
    /// who forwards a call. Default: none.
    pub(super) caller_id: Option<Spanned<String>>,
    /// 1 to 50 users or external numbers.
    pub(super) members: Vec<Spanned<String>>,
    /// `"all"` rings all members at once. `"listed"` and `"longest-idle"` ring one at a time, in
    /// that order. Default: `"all"`.
    #[serde(default)]
    pub(super) order: RingOrder,
    /// Ring time for each member. Default: `"20s"`.
    pub(super) ring_time: Option<Spanned<Span>>,
    /// The user, group, queue or number that receives the call if no member answers. Default: none.
    pub(super) fallback: Option<Spanned<String>>,
}

/// `[[pickup-group]]`
///
/// Users who can pick up each other's calls with the `pickup` code. A user may be in several
/// groups.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct PickupGroupText {
    /// The domain of its members. Default: the first; needed with several tenants.
    pub(super) domain: Option<Spanned<String>>,
    /// Its users.
    pub(super) members: Vec<Spanned<String>>,
}

/// `[[queue]]`
///
/// A cluster-wide call queue, reached by its extension; see [queues.md](queues.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct QueueText {
    /// Its extension.
    pub(super) name: Spanned<String>,
    /// The domain of the queue and of its agents. Default: the first; needed with several tenants.
    pub(super) domain: Option<Spanned<String>>,
    /// Additional numbers, such as its DID.
    #[serde(default)]
    pub(super) aliases: Vec<Spanned<String>>,
    /// The queue's caller ID for calls to external numbers. It works like the `caller-id` of a user
    /// who transfers a call. Default: none.
    pub(super) caller_id: Option<Spanned<String>>,
    /// 1 to 5,000 users, external numbers, or numbers that are routed to a bot.
    pub(super) agents: Vec<Spanned<String>>,
    /// Overflow agents, rung only if no agent in `agents` or an earlier tier is free.
    #[serde(default)]
    pub(super) tiers: Vec<TierText>,
    /// Selects among the free agents: the `"longest-idle"`, or the first `"listed"`. Default:
    /// `"longest-idle"`.
    #[serde(default)]
    pub(super) order: AgentOrder,
    /// Prompt (a `[[sound]]`) played in full before any agent rings. Default: none.
    pub(super) greeting: Option<Spanned<String>>,
    /// Music on hold (a `[[sound]]`) for waiting callers.
    pub(super) music: Spanned<String>,
    /// Prompts that announce position 1, 2 and so on. The last prompt covers all later positions.
    /// Default: none.
    #[serde(default)]
    pub(super) positions: Vec<Spanned<String>>,
    /// Interval between position announcements. Default: `"60s"`.
    pub(super) position_every: Option<Spanned<Span>>,
    /// Ring time for each agent. Default: `"20s"`.
    pub(super) ring_time: Option<Spanned<Span>>,
    /// Wrap-up time: how long an agent receives no new call after finishing one from this queue.
    /// Default: `"0s"`.
    pub(super) wrap_up: Option<Span>,
    /// Consecutive missed calls after which an agent is paused; 0 for never. Default: `1`.
    pub(super) max_misses: Option<u32>,
    /// After this time a caller goes to the `fallback`; `"off"` for never. Default: `"1h"`.
    pub(super) max_wait: Option<Spanned<SpanOrOff>>,
    /// Maximum waiting callers, up to 20,000. Additional callers go to the `fallback`. Default:
    /// `100`.
    pub(super) size: Option<Spanned<usize>>,
    /// The opening hours. At other times callers go to the `fallback`. Default: always open.
    #[serde(default)]
    pub(super) open: Vec<OpenText>,
    /// Closed days: `"2027-03-29"`, yearly as `"12-25"`, or a range as `"12-24..01-01"`.
    #[serde(default)]
    pub(super) holidays: Vec<Spanned<String>>,
    /// The zone of `open` and `holidays`: `"Europe/Lisbon"` or `"+01:00"`. Default: `guard.time-zone`.
    pub(super) time_zone: Option<Spanned<String>>,
    /// While no agent is present, callers `"wait"` or go to the `"fallback"`. Default: `"wait"`.
    #[serde(default)]
    pub(super) without_agents: WithoutAgents,
    /// Exit announcement (a `[[sound]]`), played before the queue hangs up. Default: the `announce`
    /// of its route or trunk.
    pub(super) goodbye: Option<Spanned<String>>,
    /// Lets a caller leave the queue with a DTMF digit. Default: none.
    pub(super) leave: Option<LeaveText>,
    /// Lets a caller request a callback with a DTMF digit. Default: none.
    pub(super) callback: Option<CallbackText>,
    /// Service level target: reports count calls answered within this time. Default: `"20s"`.
    pub(super) service_level: Option<Spanned<Span>>,
    /// The user, group, queue or number for callers who cannot wait in the queue. Default: the call
    /// is rejected or ended.
    pub(super) fallback: Option<Spanned<String>>,
    /// 0 to 255. Higher priorities are served first, also across queues that share agents. Default:
    /// `0`.
    #[serde(default)]
    pub(super) priority: u8,
    /// Overrides `priority` for some calls. The first match applies.
    #[serde(default)]
    pub(super) priorities: Vec<PriorityText>,
    /// Caller name prefix on the agents' phones: `"Sales"` shows `Sales: Alice`. Default: none.
    pub(super) label: Option<Spanned<String>>,
    /// Prompt (a `[[sound]]`) that asks an agent at an external number
    /// [to confirm the call](queues.md#accepting-by-a-key), so that voicemail cannot take it.
    /// Default: no confirmation.
    pub(super) accept_sound: Option<Spanned<String>>,
    /// The DTMF digit that confirms: `"0"` to `"9"`, `"*"` or `"#"`. Default: `"1"`.
    pub(super) accept_key: Option<Spanned<String>>,
    /// Time to confirm after answering, 1s to 1m. Default: `"10s"`.
    pub(super) accept_time: Option<Spanned<Span>>,
}

/// `[queue.leave]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct LeaveText {
    /// DTMF digit: `"0"` to `"9"`, `"*"` or `"#"`.
    pub(super) key: Spanned<String>,
    /// The user, group, queue or number that receives the caller. Default: the `fallback`.
    pub(super) to: Option<Spanned<String>>,
}

/// `[queue.callback]`
///
/// See [queues.md#queues](queues.md#callbacks).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct CallbackText {
    /// DTMF digit: `"0"` to `"9"`, `"*"` or `"#"`.
    pub(super) key: Spanned<String>,
    /// Prompt (a `[[sound]]`) that confirms the callback before the queue hangs up.
    pub(super) accepted: Spanned<String>,
    /// Prompt played if a callback is impossible. The caller keeps waiting. Default: none.
    pub(super) refused: Option<Spanned<String>>,
    /// Maximum callback attempts, 1 to 10. Default: `3`.
    pub(super) attempts: Option<Spanned<u32>>,
    /// Delay after an unanswered callback attempt. Default: `"5m"`.
    pub(super) retry_after: Option<Spanned<Span>>,
    /// Time after the request at which the callback is abandoned. Default: `"2h"`.
    pub(super) max_wait: Option<Spanned<Span>>,
}

/// `[[queue.open]]`
///
/// Opening hours, in the queue's `time-zone`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct OpenText {
    /// `"mon"` to `"sun"`. Default: all.
    #[serde(default)]
    pub(super) days: Vec<Spanned<String>>,
    /// `"08:00-18:00"`. Default: the whole day.
    pub(super) hours: Option<Spanned<String>>,
}

/// `[[queue.tiers]]`
///
/// See [Tiers](queues.md#tiers).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct TierText {
    /// The tier's agents. They count towards the queue's limit of 5,000.
    pub(super) agents: Vec<Spanned<String>>,
    /// Time that a caller must have waited before this tier rings. Default: the previous tier's
    /// value, or `"0s"`.
    pub(super) after: Option<Span>,
}

/// `[[queue.priorities]]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct PriorityText {
    /// Prefixes of the caller's number, after `translate-in`. Default: any.
    #[serde(default)]
    pub(super) callers: Vec<Box<str>>,
    /// Prefixes of the number in To, such as a DID of the queue. Default: any.
    #[serde(default)]
    pub(super) dialled: Vec<Box<str>>,
    /// The priority of these calls.
    pub(super) priority: u8,
}

/// `[[park]]`
///
/// Slots for parked calls; see [queues.md](queues.md#call-park).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct ParkText {
    /// Their extensions: `"701"`, or up to 100 as `"701-709"`.
    pub(super) slots: Vec<Spanned<String>>,
    /// The domain of the slots. Default: the first; needed with several tenants.
    pub(super) domain: Option<Spanned<String>>,
    /// Music on hold (a `[[sound]]`) for parked callers.
    pub(super) music: Spanned<String>,
    /// After this time the call rings the user who has parked it. Default: `"2m"`.
    pub(super) ring_back_after: Option<Spanned<Span>>,
    /// Ring time for the user who parked the call. Default: `"20s"`.
    pub(super) ring_time: Option<Spanned<Span>>,
    /// The user, group, queue or number to call if that user does not answer. Default: the call
    /// stays in its slot.
    pub(super) fallback: Option<Spanned<String>>,
}
