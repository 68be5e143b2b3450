//! `[[ring-group]]`, `[[pickup-group]]`, `[[queue]]` and `[[park]]` as the file has them.

use sbc_core::queues::{AgentOrder, RingOrder, WithoutAgents};
use serde::Deserialize;
use toml::Spanned;

use crate::value::{Span, SpanOrOff};

/// `[[ring-group]]`
///
/// A number that rings several members. It is called like a user; see [queues.md](queues.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct RingGroupText {
    /// Its extension.
    pub(super) name: Spanned<String>,
    /// The domain of the group and of its members. Default: the first; needed with several tenants.
    pub(super) domain: Option<Spanned<String>>,
    /// Further numbers that reach it, such as its DID number.
    #[serde(default)]
    pub(super) aliases: Vec<Spanned<String>>,
    /// Its number in calls to outside numbers, as for a user that forwards a call. Default: none.
    pub(super) caller_id: Option<Spanned<String>>,
    /// 1 to 50 users or outside numbers.
    pub(super) members: Vec<Spanned<String>>,
    /// `"all"` at once, one by one as `"listed"`, or one by one from the `"longest-idle"`. Default: `"all"`.
    #[serde(default)]
    pub(super) order: RingOrder,
    /// The time for which a member rings. Default: `"20s"`.
    pub(super) ring_time: Option<Spanned<Span>>,
    /// The user, group, queue or number that gets the call if no member answers. Default: none.
    pub(super) fallback: Option<Spanned<String>>,
}

/// `[[pickup-group]]`
///
/// Users whose `pickup` code takes only each other's calls. A user may be in several.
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
/// A call queue of the whole cluster. It is called like a user; see [queues.md](queues.md).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct QueueText {
    /// Its extension.
    pub(super) name: Spanned<String>,
    /// The domain of the queue and of its agents. Default: the first; needed with several tenants.
    pub(super) domain: Option<Spanned<String>>,
    /// Further numbers that reach it, such as its DID number.
    #[serde(default)]
    pub(super) aliases: Vec<Spanned<String>>,
    /// Its number in calls to outside numbers, as for a user that transfers a call. Default: none.
    pub(super) caller_id: Option<Spanned<String>>,
    /// 1 to 5,000 users, outside numbers, or numbers that are routed to a bot.
    pub(super) agents: Vec<Spanned<String>>,
    /// Further agents, which get a caller only if none of `agents` or of an earlier tier is free.
    #[serde(default)]
    pub(super) tiers: Vec<TierText>,
    /// The free agent that gets a caller: the `"longest-idle"`, or the first as `"listed"`. Default:
    /// `"longest-idle"`.
    #[serde(default)]
    pub(super) order: AgentOrder,
    /// The `[[sound]]` that a caller hears to its end before an agent is called. Default: none.
    pub(super) greeting: Option<Spanned<String>>,
    /// The `[[sound]]` that callers hear while they wait.
    pub(super) music: Spanned<String>,
    /// The sounds that announce position 1, 2 and so on. The last is for all further ones. Default: none.
    #[serde(default)]
    pub(super) positions: Vec<Spanned<String>>,
    /// The time between two such announcements. Default: `"60s"`.
    pub(super) position_every: Option<Spanned<Span>>,
    /// The time for which an agent rings. Default: `"20s"`.
    pub(super) ring_time: Option<Spanned<Span>>,
    /// The rest of an agent after a call of this queue. Default: `"0s"`.
    pub(super) wrap_up: Option<Span>,
    /// Unanswered calls in a row after which an agent is paused; 0 for never. Default: `1`.
    pub(super) max_misses: Option<u32>,
    /// After this time a caller goes to the `fallback`; `"off"` for never. Default: `"1h"`.
    pub(super) max_wait: Option<Spanned<SpanOrOff>>,
    /// The callers that may wait, up to 20,000. Further ones go to the `fallback`. Default: `100`.
    pub(super) size: Option<Spanned<usize>>,
    /// The opening hours. At other times callers go to the `fallback`. Default: always open.
    #[serde(default)]
    pub(super) open: Vec<OpenText>,
    /// The days on which it is closed: `"2027-03-29"`, each year `"12-25"`, or several as `"12-24..01-01"`.
    #[serde(default)]
    pub(super) holidays: Vec<Spanned<String>>,
    /// The zone of `open` and `holidays`: `"Europe/Lisbon"` or `"+01:00"`. Default: `guard.time-zone`.
    pub(super) time_zone: Option<Spanned<String>>,
    /// While no agent is present, callers `"wait"` or go to the `"fallback"`. Default: `"wait"`.
    #[serde(default)]
    pub(super) without_agents: WithoutAgents,
    /// The `[[sound]]` that a caller hears before the queue hangs up. Default: the `announce` of its route or trunk.
    pub(super) goodbye: Option<Spanned<String>>,
    /// A key by which a caller leaves the queue. Default: none.
    pub(super) leave: Option<LeaveText>,
    /// A key by which a caller asks to be called back. Default: none.
    pub(super) callback: Option<CallbackText>,
    /// Reports count a caller as served in time if it has waited this long at most. Default: `"20s"`.
    pub(super) service_level: Option<Spanned<Span>>,
    /// The user, group, queue or number for callers that may not wait. Default: they are refused or hung up.
    pub(super) fallback: Option<Spanned<String>>,
    /// 0 to 255. Callers with a higher one are served first, also before those of other queues with the
    /// same agents. Default: `0`.
    #[serde(default)]
    pub(super) priority: u8,
    /// Other priorities for some calls. The first entry that matches applies.
    #[serde(default)]
    pub(super) priorities: Vec<PriorityText>,
    /// A text before the caller's name on the phones of agents: `"Sales"` shows `Sales: Alice`. Default: none.
    pub(super) label: Option<Spanned<String>>,
    /// The `[[sound]]` that asks an agent at an outside number [to press a key](queue-visits.md#accepting-by-a-key),
    /// so that a mailbox gets no caller. Default: none; whoever answers has the caller.
    pub(super) accept_sound: Option<Spanned<String>>,
    /// That key: `"0"` to `"9"`, `"*"` or `"#"`. Default: `"1"`.
    pub(super) accept_key: Option<Spanned<String>>,
    /// The time for that key, from the answer: 1s to 1m. Default: `"10s"`.
    pub(super) accept_time: Option<Spanned<Span>>,
}

/// `[queue.leave]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct LeaveText {
    /// `"0"` to `"9"`, `"*"` or `"#"`.
    pub(super) key: Spanned<String>,
    /// The user, group, queue or number that gets the caller. Default: the `fallback`.
    pub(super) to: Option<Spanned<String>>,
}

/// `[queue.callback]`
///
/// See [queue-rules.md](queue-rules.md#callbacks).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct CallbackText {
    /// `"0"` to `"9"`, `"*"` or `"#"`.
    pub(super) key: Spanned<String>,
    /// The `[[sound]]` that promises the callback, before the caller is hung up.
    pub(super) accepted: Spanned<String>,
    /// The `[[sound]]` for a caller that cannot be called back, and waits on. Default: none.
    pub(super) refused: Option<Spanned<String>>,
    /// The most calls to the caller, 1 to 10. Default: `3`.
    pub(super) attempts: Option<Spanned<u32>>,
    /// The pause after a call that the caller has not answered. Default: `"5m"`.
    pub(super) retry_after: Option<Spanned<Span>>,
    /// The time after the key at which the callback is given up. Default: `"2h"`.
    pub(super) max_wait: Option<Spanned<Span>>,
}

/// `[[queue.open]]`
///
/// Hours of some days, in the queue's `time-zone`.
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
/// See [Tiers](queue-agents.md#tiers).
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct TierText {
    /// As the `agents` of the queue. They count among its 5,000.
    pub(super) agents: Vec<Spanned<String>>,
    /// The time since its arrival for which a caller waits for the earlier tiers. Default: that of the tier
    /// before, at first `"0s"`.
    pub(super) after: Option<Span>,
}

/// `[[queue.priorities]]`
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct PriorityText {
    /// Prefixes of the caller's number, after `translate-in`. Default: any.
    #[serde(default)]
    pub(super) callers: Vec<Box<str>>,
    /// Prefixes of the number in To, such as an alias of the queue. Default: any.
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
    /// The `[[sound]]` that a parked caller hears.
    pub(super) music: Spanned<String>,
    /// After this time the call rings the user who has parked it. Default: `"2m"`.
    pub(super) ring_back_after: Option<Spanned<Span>>,
    /// The time for which that user rings. Default: `"20s"`.
    pub(super) ring_time: Option<Spanned<Span>>,
    /// The user, group, queue or number that is called next. Default: the call stays in its slot.
    pub(super) fallback: Option<Spanned<String>>,
}
