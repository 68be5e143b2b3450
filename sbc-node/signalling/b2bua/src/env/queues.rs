//! One shard's state for ring groups and queues: its reports to the dispatcher, and the dispatcher's signs.

use std::sync::Arc;
use std::time::{Duration, Instant};

use hashbrown::{HashMap, HashSet};

use super::Cx;
use crate::call_id::CallId;
use crate::queues::{
    Address, AgentSign, CallState, CallbackOrder, CallerWish, Miss, QueuePlan, QueueSign, Ringing,
};
use crate::registrar::AgentSwitch;
use crate::sip::Message;
use crate::transaction::ClientId;

#[derive(Debug, Default)]
pub struct Queues {
    /// The calls that the dispatcher knows.
    pub(crate) calls: HashMap<CallId, ReportedCall>,
    /// The calls that have ended while the phone of an agent may still ring for them.
    pub(crate) cancelled: Vec<CancelledCall>,
    full: HashSet<Address>,
    unattended: HashSet<Address>,
    agents: HashMap<Address, AgentSign>,
}

#[derive(Debug, Default)]
pub(crate) struct ReportedCall {
    /// `None` before the first report.
    pub(crate) reported: Option<CallState>,
    /// The greeting or the music has begun.
    pub(crate) has_sound: bool,
    /// The order that the call is carrying out.
    pub(crate) serial: Option<u32>,
    pub(crate) failed: Option<(u32, Miss)>,
    /// The status with which the last transfer out of the queue has failed.
    pub(crate) refusal: Option<u16>,
    /// The caller's last key, until its meaning is known.
    pub(crate) pressed: Option<char>,
    pub(crate) wish: Option<(u32, CallerWish)>,
    /// The caller is hung up at the end of its sound.
    pub(crate) is_dismissed: bool,
    /// Set for the call to an agent that begins a callback, with the number of the order.
    pub(crate) callback: Option<Box<(CallId, CallbackOrder)>>,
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
    alerted_at: Option<Instant>,
    /// The highest final status that a peer has sent.
    final_status: Option<u16>,
}

impl OfferProgress {
    pub(crate) fn new(cx: &Cx<'_>, agent: &str, ring: Duration) -> OfferProgress {
        let is_user = cx.env.config.registrar.as_ref().is_some_and(|it| it.users.has(agent));
        OfferProgress { began: cx.now, ring, is_user, alerted_at: None, final_status: None }
    }
}

impl ReportedCall {
    /// The call to a party has failed with this status.
    pub(crate) fn miss(&mut self, now: Instant, status: u16) -> Miss {
        // The 6xx of a member ends its call with 486.
        let status = match self.offer.and_then(|offer| offer.final_status) {
            Some(own @ 600..) if status == 486 => own,
            Some(_) | None => status,
        };
        let ringing = self.offer.take().map(|offer| Ringing {
            allowed: offer.ring,
            passed: now.saturating_duration_since(offer.began),
            rang: offer.alerted_at.map(|at| now.saturating_duration_since(at)),
            is_from_phone: offer.is_user && offer.final_status.is_some(),
        });
        Miss::of(status, ringing.unwrap_or_default())
    }
}

impl Queues {
    pub(crate) fn take_sign(&mut self, sign: &QueueSign) {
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

    /// A peer has responded to the call that `by` has asked for.
    pub(crate) fn note_response(&mut self, by: CallId, now: Instant, response: &Message) {
        let Some(offer) = self.calls.get_mut(&by).and_then(|it| it.offer.as_mut()) else { return };
        match response.status() {
            Some(180) => _ = offer.alerted_at.get_or_insert(now),
            status @ Some(300..) => offer.final_status = offer.final_status.max(status),
            Some(_) | None => {}
        }
    }

    pub(crate) fn is_full(&self, queue: &str) -> bool {
        self.full.contains(queue)
    }

    pub(crate) fn is_unattended(&self, queue: &str) -> bool {
        self.unattended.contains(queue)
    }

    pub(crate) fn agent(&self, agent: &str) -> AgentSign {
        self.agents.get(agent).cloned().unwrap_or_default()
    }

    pub(crate) fn is_on(&self, agent: &str, switch: AgentSwitch, queue: Option<&Address>) -> bool {
        let sign = self.agent(agent);
        match switch {
            AgentSwitch::Login => {
                !sign.is_logged_out && queue.is_none_or(|it| !sign.left.contains(it))
            }
            AgentSwitch::Pause => sign.is_paused,
        }
    }
}

/// `None` without a registrar.
pub(crate) fn queue_plan<'a>(cx: &'a Cx<'_>) -> Option<&'a Arc<QueuePlan>> {
    cx.env.config.registrar.as_ref().map(|registrar| &registrar.queues)
}
