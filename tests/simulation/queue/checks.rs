//! The promises of queues: no caller is lost, overtaken or connected twice, no agent idles beside a caller
//! whom it could serve, and the state of an agent is true.
//!
//! A fault may cost an agent a rest that no phone sees. So an agent counts as idle if its phone is free and the
//! nodes show it as free. That they show it so when they should is a check of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sbc_queue_types::Absence;
use sbc_queues::{AgentState, AgentStatus, CallerStatus, Pause};

use super::caller::{Callback, Caller};
use super::cast::{Device, Habit, QUEUES, RING_TIME, Setting, URGENT, URGENT_PRIORITY};
use super::line::{Line, Purpose};
use crate::clock::{ms, now};
use crate::phone::State;
use crate::plan::{Fault, READY};
use crate::report::{Kind, Mark};
use crate::world::{GRACE, World};

/// The time for which a wrong state must last. It covers a turn of the dispatcher and a few writes.
const PATIENCE: Duration = ms(700);
/// The same for a state that the nodes look at once a second.
const SLOW_PATIENCE: Duration = ms(1_000 + 700);
/// The time for which the queue holds an agent for a caller that is not ready.
const HELD: Duration = ms(3_000);
/// The longest pause between two retransmissions.
const REPEATED_WITHIN: Duration = ms(4_000);
/// The time after which a change of a caller is in the log of a sound cluster.
const WRITTEN_WITHIN: Duration = ms(300);
/// The first rest of an agent that has not taken a caller, and the longest.
const REST: Duration = ms(5_000);
const REST_MAX: Duration = ms(60_000);
/// An agent gets a caller that it refuses twice at most in this time, unless a fault makes the queue forget.
const BACK_OFF: Duration = ms(14_000);

#[derive(Default)]
pub(super) struct Evidence {
    /// The beginning of each call to an agent, by its Call-ID.
    pub(super) offers: BTreeMap<String, Duration>,
    /// The callers that an agent has set out to park.
    pub(super) parked: BTreeSet<usize>,
    /// The last time at which the network lost a message of a caller's call.
    pub(super) last_loss: Option<Duration>,
    /// The agents and the callers that a node has shown as refused by them.
    refused: BTreeSet<(usize, usize)>,
    /// The agents as a node with a lease has last shown them.
    shown: Vec<AgentStatus>,
    /// The beginning of each wrong state that still lasts, by its text.
    suspicions: BTreeMap<String, Duration>,
}

/// A wrong state, and the time for which it may last.
type Suspicion = (Kind, String, Duration);

impl World {
    /// Whether the cluster must serve, or no fault has struck yet.
    pub(crate) fn is_sound(&self) -> bool {
        self.must_serve() || (READY..self.plan.first_fault()).contains(&now())
    }

    fn lines_of(&self, agent: usize) -> impl Iterator<Item = &Line> {
        self.centre.lines.iter().filter(move |line| line.agent == Some(agent))
    }

    fn refusals(&self, agent: usize, caller: usize) -> impl Iterator<Item = &Line> {
        self.lines_of(agent).filter(move |line| line.caller == Some(caller) && line.is_refusal())
    }

    /// Whether the agent has set out to leave this queue.
    fn leaves(&self, agent: usize, queue: usize) -> bool {
        queue == 0 && self.lines_of(agent).any(|line| line.purpose == Purpose::Logout)
    }

    fn has_refused(&self, agent: usize, caller: usize) -> bool {
        let is_shown = self.centre.evidence.refused.contains(&(agent, caller));
        self.refusals(agent, caller).next().is_some() || is_shown
    }

    /// Whether the manual lets the queue keep a caller from an agent. A fault may look like a refusal.
    fn is_barred(&self, agent: usize, caller: usize) -> bool {
        let (mut until, mut factor) = (Duration::ZERO, 1);
        for line in self.refusals(agent, caller) {
            let is_for_good = matches!(line.purpose, Purpose::Offer(433 | 488));
            until = line.began + RING_TIME + factor * if is_for_good { 6 * REST } else { REST };
            factor *= 2;
        }
        now() < until || (!self.plan.is_gentle() && self.has_refused(agent, caller))
    }

    fn priority_of(&self, caller: &Caller, queue: usize) -> u8 {
        if caller.number.starts_with(URGENT) {
            URGENT_PRIORITY
        } else {
            self.plan.cast.queues[queue].priority
        }
    }

    /// The SBC begins a call to an agent.
    pub(super) fn check_offer(&mut self, agent: usize, number: usize) {
        let (part, caller) = (&self.plan.cast.agents[agent], &self.centre.callers[number]);
        let title = format!("{} is called for {}", part.name, caller.number);
        let refused = self.refusals(agent, number).filter(|line| !line.phone.is_cancelled);
        let recent = refused.filter(|line| line.began + BACK_OFF > now()).count();
        let faults = self.plan.episodes.iter().filter(|episode| episode.begins <= now()).count();
        // After a 488 the SBC offers further codecs once.
        let invites = if part.habit == Habit::Blocks(488) { 2 } else { 1 };
        let queue = caller.queue.filter(|_| !caller.is_transferred);
        let found = if part.is_away() {
            Some((Kind::WrongAgent, "though it is away".to_owned()))
        } else if recent >= invites * (2 + faults) {
            Some((Kind::NoBackOff, "whom it keeps refusing".to_owned()))
        } else if let Some(queue) = queue {
            let wrong = self.unfitness(agent, caller, queue);
            let ahead = self.overtaken(agent, caller, queue);
            let wrong = wrong.map(|why| (Kind::WrongAgent, why.to_owned()));
            wrong.or(ahead.map(|ahead| (Kind::Overtaken, format!("before {ahead:?}"))))
        } else {
            None
        };
        if let Some((kind, why)) = found {
            self.report.violation(kind, None, &format!("{title}, {why}"));
        }
    }

    /// The reason why an agent may not get a caller of this queue.
    fn unfitness(&self, agent: usize, caller: &Caller, index: usize) -> Option<&'static str> {
        let queue = &self.plan.cast.queues[index];
        let Some(wait) = queue.wait_for(agent) else { return Some("of another queue") };
        let is_present = |first: &usize| {
            let part = &self.plan.cast.agents[*first];
            part.device == Device::Outside && part.habit == Habit::Answers
        };
        let is_early = now() + WRITTEN_WITHIN < caller.dials_at + wait;
        let is_logout = |line: &Line| {
            line.purpose == Purpose::Logout
                && line.phone.peer_media().is_some()
                && line.began + GRACE < now()
        };
        if !self.plan.is_gentle() {
            None
        } else if is_early && queue.first_tier.iter().any(is_present) {
            Some("before the time of its tier")
        } else {
            (index == 0 && self.lines_of(agent).any(is_logout)).then_some("after its logout")
        }
    }

    /// The callers that were due to this agent before `caller`, if the other agents are too few for them.
    fn overtaken(&self, agent: usize, caller: &Caller, queue: usize) -> Option<Vec<String>> {
        // A claim may wait long for the log, but is not older than the caller, or the agent's last offer.
        let offers = self.lines_of(agent).filter(|line| matches!(line.purpose, Purpose::Offer(_)));
        let last_offer = offers.filter(|_| self.plan.is_gentle()).map(|line| line.began).max();
        let decided = caller.dials_at.max(last_offer.unwrap_or_default());
        let is_ahead = |(number, other): &(usize, &Caller)| {
            let (Some(own), Some((first, last))) = (other.queue, other.music) else { return false };
            let Some(wait) = self.plan.cast.queues[own].wait_for(agent) else { return false };
            let is_earlier = other.listed_at.is_some_and(|at| at < caller.dials_at);
            let mut lines = self.centre.lines.iter().filter(|line| line.caller == Some(*number));
            (self.priority_of(other, own), is_earlier) > (self.priority_of(caller, queue), false)
                && other.is_there()
                && other.is_protected == Some(true)
                && other.callback == Callback::None
                && first + WRITTEN_WITHIN <= last
                && first + WRITTEN_WITHIN + wait < decided
                && lines.all(|line| line.phone.picked_up.is_none())
                && !self.has_refused(agent, *number)
                && !self.leaves(agent, own)
        };
        let ahead = self.centre.callers.iter().enumerate().filter(is_ahead);
        let ahead = Vec::from_iter(ahead.map(|(_, other)| other.number.clone()));
        let agents = self.plan.cast.agents.iter().filter(|agent| !agent.is_away()).count();
        (ahead.len() >= agents).then_some(ahead)
    }

    /// The phone of an agent begins to ring for a queue.
    pub(super) fn check_single(&mut self, agent: usize, caller: usize) {
        let callers = &self.centre.callers;
        // A node that fails leaves phones that ring or have answered in vain.
        let is_live = |line: &&Line| {
            matches!(line.purpose, Purpose::Offer(_))
                && line.phone.state != State::Ended
                && !line.has_referred
                && line.caller.is_some_and(|own| callers[own].is_there())
                && (line.is_connected || self.plan.is_gentle())
        };
        // A consultation has the number of its caller.
        let concerned = |line: &&Line| {
            line.agent == Some(agent) || (line.caller == Some(caller) && !line.has_consulted)
        };
        if let Some(other) = self.centre.lines.iter().filter(is_live).find(concerned) {
            let (name, number) = (&self.plan.cast.agents[agent].name, &callers[caller].number);
            let text = format!("{name} rings for {number}, during {}", other.phone.name);
            self.report.violation(Kind::ConnectedTwice, None, &text);
        }
    }

    /// `talks` has the lines with audio, each with the caller that it hears.
    pub(super) fn check_talks(&mut self, talks: &[(usize, usize)]) {
        let mut agents = BTreeSet::new();
        for (line, caller) in talks {
            let line = &self.centre.lines[*line];
            let name = &line.phone.name;
            if line.caller != Some(*caller) {
                self.report.violation(
                    Kind::Crosstalk,
                    None,
                    &format!("{name} hears another caller"),
                );
            } else if matches!(line.purpose, Purpose::Offer(_)) && !agents.insert(line.agent) {
                let text = format!("the agent of {name} hears two callers");
                self.report.violation(Kind::ConnectedTwice, None, &text);
            }
        }
    }

    /// The SBC has hung up on a caller.
    pub(super) fn check_bye(&mut self, number: usize) {
        let caller = &self.centre.callers[number];
        let is_gentle = self.plan.is_gentle();
        let is_its = |line: &&Line| match line.caller {
            Some(own) => own == number,
            None => {
                line.purpose == Purpose::Pickup && self.centre.evidence.parked.contains(&number)
            }
        };
        // An agent may lose its patience during a fault, though the SBC has connected it.
        let mut lines = self.centre.lines.iter().filter(is_its);
        let is_done = lines.any(|line| line.has_left && (line.was_heard || !is_gentle));
        let is_wanted = match caller.callback {
            Callback::None => self.centre.is_closed,
            Callback::Asked(_) => !is_gentle,
            Callback::Promised(_) | Callback::Tried => true,
        };
        if !is_done
            && !is_wanted
            && caller.is_protected == Some(true)
            && !self.ailments.had_long_outage
        {
            let text = format!("{} gets a BYE, though no agent has hung up", caller.number);
            self.report.violation(Kind::CallerLost, None, &text);
        }
    }

    /// The phone of a caller begins to ring. A fault may take the news of a callback that has succeeded.
    pub(super) fn check_callback(&mut self, number: usize) {
        let caller = &self.centre.callers[number];
        let is_served = caller.callback == Callback::Tried && !caller.awaits_agent;
        if caller.callback == Callback::None || (is_served && self.plan.is_gentle()) {
            let text = format!("{} is called back, and does not wait for that", caller.number);
            self.report.violation(Kind::ConnectedTwice, None, &text);
        }
    }

    /// A line has begun to hear a caller.
    pub(super) fn mark_talk(&mut self, line: usize, number: usize) {
        let (line, caller) = (&self.centre.lines[line], &self.centre.callers[number]);
        let mut marks = vec![match line.purpose {
            Purpose::Pickup => Mark::Retrieved,
            Purpose::RingBack(_) => Mark::RangBack,
            _ if caller.callback == Callback::Tried => Mark::CalledBack,
            _ if self.was_consulted(number) => Mark::ServedAfterAttendedTransfer,
            _ if caller.is_transferred => Mark::ServedAfterTransfer,
            _ if caller.has_moved => Mark::ServedAfterMove,
            Purpose::Offer(_) | Purpose::Logout | Purpose::Consultation(_) => Mark::Served,
        }];
        if let (Some(agent), Some(queue)) = (line.agent, caller.queue) {
            let is_second = self.plan.cast.queues[queue].second_tier.contains(&agent);
            marks.extend(is_second.then_some(Mark::ServedBySecondTier));
            for (own, other) in self.centre.callers.iter().enumerate() {
                if !other.is_there() || !other.awaits_agent || other.dials_at >= caller.dials_at {
                    continue;
                }
                let is_refused = self.refusals(agent, own).next().is_some();
                marks.extend(is_refused.then_some(Mark::ServedPastRefused));
                marks.extend(other.music.is_none().then_some(Mark::ServedPastUnready));
                marks.extend(caller.number.starts_with(URGENT).then_some(Mark::ServedByPriority));
            }
        }
        marks.into_iter().for_each(|mark| self.report.mark(mark));
    }

    /// The callers of the queues as one node shows them, with their numbers here. The agents go to the evidence.
    fn read_views(&mut self) -> Option<Vec<(usize, CallerStatus)>> {
        let cuts = [Fault::Cut, Fault::Deaf, Fault::Mute, Fault::Bridge, Fault::Full];
        let agents = &self.plan.cast.agents;
        let address = |agent: usize| format!("{}@example.com", agents[agent].name);
        let mut view = None;
        for (node, machine) in self.nodes.iter().enumerate() {
            let Some(process) = machine.process().filter(|it| !it.is_stalled) else { continue };
            let Some(queues) = process.queues.as_ref().filter(|_| !machine.is_witness) else {
                continue;
            };
            let now_ms = queues.now_ms();
            let mut listed = Vec::new();
            for status in queues.read(|it| it.queues(now_ms)).into_iter().flat_map(|it| it.callers)
            {
                let number = self.centre.callers.iter().position(|it| it.number == *status.caller);
                let number = number.expect("a caller of the run");
                self.centre.callers[number].listed_at.get_or_insert(now());
                let has_refused =
                    |agent: &usize| status.refused_by.iter().any(|it| **it == address(*agent));
                let refused = (0..agents.len()).filter(has_refused).map(|agent| (agent, number));
                self.centre.evidence.refused.extend(refused);
                listed.push((number, status));
            }
            if view.is_none() && process.handle().lease_valid() && !self.ailments.has(node, &cuts) {
                let show = |agent| queues.read(|it| it.agent(now_ms, &address(agent).into()));
                self.centre.evidence.shown = (0..agents.len()).map(show).collect();
                view = Some(listed);
            }
        }
        view
    }

    /// `music` says of each caller whether it hears the music of a queue.
    pub(super) fn check_views(&mut self, music: &[bool]) {
        let mut found: Vec<Suspicion> = Vec::new();
        if let Some(listed) =
            self.read_views().filter(|_| self.is_sound() && !self.centre.is_closed)
        {
            for agent in 0..self.plan.cast.agents.len() {
                found.extend(self.untruth(agent));
                found.extend(self.rest(agent));
                if self.is_idle(agent) && !self.may_hold_agents() {
                    let callers = (0..music.len())
                        .filter(|it| music[*it] || self.centre.callers[*it].awaits_callback());
                    found.extend(callers.filter_map(|caller| self.neglect(agent, caller, &listed)));
                }
                if self.centre.evidence.shown[agent].absence.is_some() {
                    self.report.mark(Mark::AgentAway);
                }
            }
        }
        let before = std::mem::take(&mut self.centre.evidence.suspicions);
        for (kind, text, patience) in found {
            let since = before.get(&text).copied().unwrap_or_else(now);
            if now() >= since + patience {
                self.report.violation(kind, None, &format!("{text} since {since:.1?}"));
            }
            self.centre.evidence.suspicions.insert(text, since);
        }
    }

    fn is_idle(&self, agent: usize) -> bool {
        let is_free = self.centre.evidence.shown[agent].state == AgentState::Idle;
        is_free && self.lines_of(agent).all(|line| !line.is_open())
    }

    /// Whether a caller may have been unready for less than [`HELD`]. That time begins again at its next node.
    fn may_hold_agents(&self) -> bool {
        let moved = if now() < self.plan.first_fault() {
            Duration::ZERO
        } else {
            self.ailments.changed + GRACE
        };
        let is_held = |caller: &Caller| {
            let late = caller
                .late_ack
                .as_ref()
                .filter(|_| caller.is_there() || caller.vanished_at.is_some());
            let since = late.map(|(_, since)| *since).or(caller.answered_in_vain);
            since.is_some_and(|since| now() < moved.max(since) + HELD)
        };
        let lost = self.centre.evidence.last_loss;
        self.centre.callers.iter().any(is_held)
            || lost.is_some_and(|at| now() < at + REPEATED_WITHIN)
    }

    /// An idle agent could serve this caller.
    fn neglect(
        &self,
        agent: usize,
        number: usize,
        listed: &[(usize, CallerStatus)],
    ) -> Option<Suspicion> {
        let caller = &self.centre.callers[number];
        let queue = caller.queue?;
        let wait = self.plan.cast.queues[queue].wait_for(agent)?;
        let is_waiting = match caller.callback {
            Callback::None => caller.phone.is_settled() && caller.is_protected == Some(true),
            Callback::Promised(_) => caller.awaits_callback(),
            Callback::Asked(_) | Callback::Tried => false,
        };
        let mut rows = listed.iter().filter(|(own, _)| *own == number);
        let is_excused = rows.any(|(_, row)| row.agent.is_some() || ms(row.wait_ms) < wait);
        let has_line =
            self.centre.lines.iter().any(|line| line.caller == Some(number) && line.is_open());
        if !is_waiting
            || is_excused
            || has_line
            || self.is_barred(agent, number)
            || self.leaves(agent, queue)
        {
            return None;
        }
        // The callback of a node that is gone is found by the next sweep.
        let has_callbacks = self.centre.callers.iter().any(|it| it.callback != Callback::None);
        let patience = if has_callbacks { SLOW_PATIENCE } else { PATIENCE };
        let name = &self.plan.cast.agents[agent].name;
        Some((
            Kind::AgentIdles,
            format!("{name} idles beside {} in {}", caller.number, QUEUES[queue]),
            patience,
        ))
    }

    /// Whether an agent has a phone; `None` while a REGISTER is open, or if a fault may have taken its change.
    fn has_phone(&self, agent: usize) -> Option<bool> {
        match self.plan.cast.agents[agent].device {
            Device::Outside => Some(true),
            Device::None => Some(false),
            Device::Phone(number) => {
                let (is_registered, at) = self.registrants[number].confirmed()?;
                let is_kept =
                    self.plan.is_gentle() || at + WRITTEN_WITHIN < self.plan.first_fault();
                is_kept.then_some(is_registered)
            }
        }
    }

    /// The nodes show a state that the agent does not have.
    fn untruth(&self, agent: usize) -> Option<Suspicion> {
        let (part, shown) = (&self.plan.cast.agents[agent], &self.centre.evidence.shown[agent]);
        let absence = match part.setting {
            Setting::DoNotDisturb => Some(Absence::DoNotDisturb),
            Setting::Forward => Some(Absence::Forwarded),
            Setting::None | Setting::ForwardToItsQueue => match self.has_phone(agent) {
                Some(has_phone) => (!has_phone).then_some(Absence::NoPhone),
                None => shown.absence.filter(|absence| *absence == Absence::NoPhone),
            },
        };
        let has_call = self.lines_of(agent).any(Line::is_open);
        let is_true = match shown.state {
            // A fault may hide an answer or a hang-up from the SBC.
            _ if !self.plan.is_gentle() => true,
            AgentState::Ringing | AgentState::Talking => has_call,
            AgentState::Paused(Pause::NoAnswer) => part.habit == Habit::RingsOut,
            AgentState::Paused(Pause::Unreachable) => shown.absence.is_some(),
            AgentState::Paused(Pause::Wanted) | AgentState::LoggedOut => false,
            AgentState::Declining => self.lines_of(agent).any(Line::is_refusal),
            AgentState::Idle
            | AgentState::WrapUp
            | AgentState::DoNotDisturb
            | AgentState::Forwarded => true,
        };
        let text = format!("{} is shown as {:?}, {:?}", part.name, shown.state, shown.absence);
        (!is_true || shown.absence != absence).then_some((
            Kind::WrongAgentState,
            text,
            SLOW_PATIENCE,
        ))
    }

    /// An agent rests. Only one that keeps declining does so for long.
    fn rest(&self, agent: usize) -> Option<Suspicion> {
        let (name, calls) = (&self.plan.cast.agents[agent].name, self.lines_of(agent).count());
        let longest = if self.plan.is_gentle() { REST } else { REST_MAX };
        let text = format!("{name} rests after {calls} calls");
        let rests = self.centre.evidence.shown[agent].state == AgentState::WrapUp;
        rests.then_some((Kind::WrongAgentState, text, longest + PATIENCE))
    }

    /// Whether the cluster has answered for a caller that waits, and an agent would take it.
    fn is_owed_agent(&self, caller: &Caller) -> bool {
        let Some(queue) = caller.queue else { return false };
        let would_take = |(agent, shown): (usize, &AgentStatus)| {
            let is_willing = match self.plan.cast.agents[agent].habit {
                Habit::Answers | Habit::BusyOnce => true,
                Habit::Blocks(_) => !caller.is_unwanted,
                Habit::Declines(_) | Habit::RingsOut => false,
            };
            is_willing
                && self.plan.cast.queues[queue].wait_for(agent).is_some()
                && !self.leaves(agent, queue)
                && shown.absence.is_none()
                && shown.pause != Some(Pause::NoAnswer)
        };
        let waits = caller.is_there() && caller.awaits_agent && caller.is_protected == Some(true);
        (waits || caller.awaits_callback())
            && self.centre.evidence.shown.iter().enumerate().any(would_take)
    }

    /// Whether all callers have come, and none is owed an agent or is talking.
    pub(crate) fn is_centre_served(&self) -> bool {
        let is_done = |caller: &Caller| {
            !matches!(caller.phone.state, State::Calling | State::Ringing)
                && !self.is_owed_agent(caller)
        };
        let talks = |line: &Line| line.was_heard && line.phone.state == State::Talking;
        self.centre.callers.iter().all(is_done) && !self.centre.lines.iter().any(talks)
    }

    /// The callers have had their time.
    pub(crate) fn check_served(&mut self) {
        let lost = self.centre.callers.iter().find(|caller| self.is_owed_agent(caller));
        if let Some(caller) = lost.filter(|_| !self.ailments.had_long_outage) {
            let text = format!("{} never gets an agent", caller.number);
            self.report.violation(Kind::CallerLost, None, &text);
        }
    }
}
