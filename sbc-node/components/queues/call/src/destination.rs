//! The decision where a call to a ring group, a queue or a park slot goes.

use sbc_b2bua::service::{CallToService, Destination, RingTarget, ServiceContext};
use sbc_contract::user_id::UserId;
use sbc_contract::{AttemptCause, InheritedPosition, QueueEntry, RegistrarConfig};
use sbc_queue_types::{Queue, QueueOutcome, QueuePlan, RingGroup, RingOrder};

use crate::state::Queues;

impl Queues {
    /// `None` unless the called address is a ring group, a queue or a slot.
    pub(crate) fn destination_of(
        &self,
        cx: &dyn ServiceContext,
        call: CallToService<'_>,
    ) -> Option<Destination> {
        let config = cx.config().registrar.as_ref()?;
        let plan = &config.queues;
        let called = call.called.aor();
        if !plan.serves(called) {
            return None;
        }
        if let Some(agent) = replaced_agent(plan, call) {
            return Some(agent);
        }
        if let Some(group) = plan.group(called) {
            return Some(self.ring_group(config, group));
        }
        Some(self.enter_queue(cx, call, plan.queue(called)?))
    }

    fn ring_group(&self, config: &RegistrarConfig, group: &RingGroup) -> Destination {
        let mut members = group.members.clone();
        // Outside numbers come last. Of members that ring together, the last one stays in the limits and the
        // fraud profile of the group.
        match group.order {
            RingOrder::All => members.sort_by_key(|member| config.is_outside_number(member)),
            RingOrder::Listed => {}
            RingOrder::LongestIdle => members.sort_by_key(|member| {
                let idle_since_ms = self.agents.get(member).map_or(0, |sign| sign.idle_since_ms);
                (config.is_outside_number(member), idle_since_ms)
            }),
        }
        Destination::Ring {
            members,
            ring: group.ring,
            is_together: group.order == RingOrder::All,
            fallback: group.fallback.clone(),
        }
    }

    fn enter_queue(
        &self,
        cx: &dyn ServiceContext,
        call: CallToService<'_>,
        queue: &Queue,
    ) -> Destination {
        let mut entry = Box::new(QueueEntry::new(call.called.into(), QueueOutcome::Other));
        // The transferor was let in, and has waited for this position. So no limit applies to its successor.
        entry.inherited = inherited_position(call);
        if entry.inherited.is_some() {
            return Destination::Wait(entry);
        }
        let address = call.called.aor();
        let (outcome, status, cause, reason) =
            if !queue.is_open(cx.config().routing.zone(), cx.unix_ms() / 1_000) {
                (QueueOutcome::Closed, 480, AttemptCause::Forwarded, "time-of-day")
            } else if self.unattended.contains(address) {
                (QueueOutcome::Unattended, 480, AttemptCause::Forwarded, "unavailable")
            } else if self.full.contains(address) {
                (QueueOutcome::Full, 486, AttemptCause::Full(None), "user-busy")
            } else {
                return Destination::Wait(entry);
            };
        entry.outcome = outcome;
        // The user that tries to park a call in a taken slot keeps the call.
        let fallback = if queue.is_slot { None } else { queue.fallback.clone() };
        Destination::Reject { entry, status, cause, fallback, reason }
    }
}

/// The agent, if the INVITE replaces the call between a queue's caller and that agent. The sender of such an INVITE
/// knows only the queue's number.
fn replaced_agent(plan: &QueuePlan, call: CallToService<'_>) -> Option<Destination> {
    let offer = call.replaced?.offer.as_ref()?;
    // The dialled queue may have sent the caller on to another, so the offer says whose agent it is.
    let owner = UserId::new(&*offer.queue);
    let target = RingTarget { ring: plan.queue(owner.aor())?.ring, entry: offer.clone() };
    Some(Destination::Replace { owner, to: offer.agent.clone()?, target })
}

/// The position of the transferor's own call in the called queue, if that call waits on another node. On this node
/// the B2BUA joins the two calls instead.
fn inherited_position(call: CallToService<'_>) -> Option<InheritedPosition> {
    let (queue, position) = call.replaced?.waits_in.as_deref()?;
    (call.is_referred && **queue == *call.called.aor()).then_some(*position)
}
