//! The knowledge of one shard about its calls in queues, and about the cluster's queues and agents.
//!
//! None of it is replicated. After a takeover, the first report and the dispatcher's next signs restore it.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::{HashMap, HashSet};
use sbc_b2bua::service::{ServedCall, ServiceContext};
use sbc_contract::WatchReport;
use sbc_contract::call_id::CallId;
use sbc_contract::sip::Message;
use sbc_contract::transaction::ClientId;
use sbc_contract::user_id::UserId;
use sbc_queue_types::{
    Address, AgentSign, CallReport, CallState, CallbackCommand, CallerRequest, Miss, QueuePlan,
    QueueSign, Ringing,
};

/// The service of queues in one shard.
#[derive(Debug, Default)]
pub struct Queues {
    /// The calls that the dispatcher knows.
    pub(crate) calls: HashMap<CallId, ReportedCall>,
    /// The calls that have ended while the phone of an agent may still ring for them.
    pub(crate) cancelled: Vec<CancelledCall>,
    /// The queues and slots that take no further caller.
    pub(crate) full: HashSet<Address>,
    /// The queues that have no agent, and whose callers do not wait without one.
    pub(crate) unattended: HashSet<Address>,
    /// Only the agents whose state is not the default.
    pub(crate) agents: HashMap<Address, AgentSign>,
}

/// A call with a waiting caller or with an agent.
#[derive(Debug, Default)]
pub(crate) struct ReportedCall {
    /// `None` before the first report.
    pub(crate) reported: Option<CallState>,
    /// The greeting or the music has begun.
    pub(crate) has_sound: bool,
    /// The serial number of the dispatcher's command whose transfer is about to begin.
    pub(crate) next_serial: Option<u32>,
    /// That of the command whose transfer is under way.
    pub(crate) serial: Option<u32>,
    /// That of the last command whose transfer has failed, and the reason.
    pub(crate) failed: Option<(u32, Miss)>,
    /// The status with which the last transfer out of the queue has failed.
    pub(crate) refusal: Option<u16>,
    /// The caller's last DTMF digit, until its meaning is known.
    pub(crate) pressed: Option<char>,
    /// The meaning of the last digit that had one. The count lets the dispatcher tell a new digit from an old report.
    pub(crate) caller_request: Option<(u32, CallerRequest)>,
    /// The caller is hung up at the end of its sound.
    pub(crate) is_dismissed: bool,
    /// Set for the call to an agent that begins a callback, with the ticket under which its end is reported.
    pub(crate) callback: Option<Box<(CallId, CallbackCommand)>>,
    pub(crate) offer: Option<OfferProgress>,
    /// The INVITEs of a call that rings an agent.
    pub(crate) invites: Vec<ClientId>,
}

/// A call whose end the dispatcher does not know yet.
#[derive(Debug)]
pub(crate) struct CancelledCall {
    pub(crate) id: CallId,
    pub(crate) invites: Vec<ClientId>,
    /// From then on the agent is free, whatever its phones do.
    pub(crate) until: Instant,
}

/// The call to an agent that is under way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OfferProgress {
    began: Instant,
    ring: Duration,
    /// The agent is a user of the registrar.
    is_user: bool,
    /// The time of the first 180.
    alerted_at: Option<Instant>,
    /// The highest final status that a peer has sent.
    final_status: Option<u16>,
}

impl OfferProgress {
    pub(crate) fn new(cx: &dyn ServiceContext, agent: &str, ring: Duration) -> OfferProgress {
        let is_user = cx.config().registrar.as_ref().is_some_and(|it| it.users.has(agent));
        OfferProgress { began: cx.now(), ring, is_user, alerted_at: None, final_status: None }
    }

    /// Notes a response of one of the agent's phones. A 183 may be a network's announcement, so it is no ringing.
    pub(crate) fn note_response(&mut self, now: Instant, response: &Message) {
        match response.status() {
            Some(180) => _ = self.alerted_at.get_or_insert(now),
            status @ Some(300..) => self.final_status = self.final_status.max(status),
            Some(_) | None => {}
        }
    }
}

impl ReportedCall {
    /// Ends the offer, and returns the reason why its call has failed with this status.
    pub(crate) fn miss(&mut self, now: Instant, status: u16) -> Miss {
        let Some(offer) = self.offer.take() else { return Miss::of(status, Ringing::default()) };
        // The B2BUA turns the 6xx of an agent into 486, but the agent's own status tells more.
        let status = match offer.final_status {
            Some(own @ 600..) if status == 486 => own,
            Some(_) | None => status,
        };
        let ringing = Ringing {
            allowed: offer.ring,
            passed: now.saturating_duration_since(offer.began),
            rang: offer.alerted_at.map(|at| now.saturating_duration_since(at)),
            is_from_phone: offer.is_user && offer.final_status.is_some(),
        };
        Miss::of(status, ringing)
    }
}

impl Queues {
    /// Whether calls are reported. Callers may still wait in a queue that a new configuration has removed.
    pub(crate) fn is_in_use(&self, cx: &dyn ServiceContext) -> bool {
        !self.calls.is_empty() || plan_of(cx).is_some_and(|plan| plan.needs_dispatcher())
    }

    /// Stores a change of the cluster's state, which the dispatcher sends to every shard.
    pub(crate) fn note_sign(&mut self, sign: &QueueSign) {
        match sign {
            QueueSign::Full { queue, is_full: true } => _ = self.full.insert(queue.clone()),
            QueueSign::Full { queue, is_full: false } => _ = self.full.remove(queue),
            QueueSign::Unattended { queue, is_unattended: true } => {
                self.unattended.insert(queue.clone());
            }
            QueueSign::Unattended { queue, is_unattended: false } => {
                self.unattended.remove(queue);
            }
            QueueSign::Agent(agent, sign) if *sign == AgentSign::default() => {
                self.agents.remove(agent);
            }
            QueueSign::Agent(agent, sign) => _ = self.agents.insert(agent.clone(), sign.clone()),
            QueueSign::Survey(_) => {}
        }
    }
}

/// The configured groups, queues and slots; `None` without a registrar.
pub(crate) fn plan_of(cx: &dyn ServiceContext) -> Option<&Arc<QueuePlan>> {
    cx.config().registrar.as_ref().map(|registrar| &registrar.queues)
}

/// The queue or park slot in which the caller of a call waits.
pub(crate) fn queue_of(call: ServedCall<'_>) -> Option<&UserId> {
    call.waiting_room()?.user()
}

/// Sends the dispatcher a report about a call, or about the ticket of a callback.
pub(crate) fn report(cx: &mut dyn ServiceContext, call: CallId, report: CallReport) {
    cx.report(WatchReport::Queued(call, report));
}
