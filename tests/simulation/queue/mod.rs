//! A call centre: two queues with priorities, tiers and callbacks, and a park slot.
//!
//! `cast` draws the queues and agents. A `caller` dials any node. Each call of the staff is a `line`: an agent
//! hangs up or transfers soon after it has heard its caller, blind or `attended`. `checks` has the promises.

mod attended;
mod caller;
mod cast;
mod checks;
mod line;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use sbc_contract::media::MediaId;
use sbc_contract::routing::TrunkConfig;
use sbc_contract::{CallState, Input, MediaReport};

use self::caller::{Callback, Caller};
pub(crate) use self::cast::Cast;
use self::cast::{Device, GREETING, Habit, QUEUES, RING_TIME, SLOT};
use self::checks::Evidence;
use self::line::{Line, Purpose};
use crate::clock::{Dice, ms, now};
use crate::message::Message;
use crate::network::{self, INSIDE, OUTSIDE};
use crate::phone::{Phone, State};
use crate::plan::{Plan, READY};
use crate::report::Mark;
use crate::transactions::T1;
use crate::world::{Party, World};

/// The time after which the relay reports that a caller sends no audio.
const MEDIA_TIMEOUT: Duration = ms(1_500);
/// The user that takes calls out of the slot.
const PICKER: usize = 9;

pub(crate) struct Centre {
    callers: Vec<Caller>,
    lines: Vec<Line>,
    /// The calls that the staff will make, with their times and the addresses that they dial.
    intents: Vec<(Duration, IpAddr, Purpose, Option<usize>)>,
    /// The end of each announcement, by its session and its beginning on the node's clock.
    sounds: BTreeMap<(u64, u64), Duration>,
    evidence: Evidence,
    phones_made: u16,
    is_closed: bool,
    dice: Dice,
}

impl Centre {
    pub(crate) fn new(plan: &Plan, dice: Dice) -> Centre {
        let mut centre = Centre {
            callers: Vec::new(),
            lines: Vec::new(),
            intents: Vec::new(),
            sounds: BTreeMap::new(),
            evidence: Evidence::default(),
            phones_made: 0,
            is_closed: false,
            dice,
        };
        let callers = if plan.is_brief { 6 } else { 10 };
        for index in (0..callers).filter(|_| plan.agents > 0) {
            let media = centre.media_at(network::peer(OUTSIDE));
            centre.callers.push(Caller::new(index, plan, media, centre.dice.fork()));
        }
        for (index, agent) in plan.cast.agents.iter().enumerate() {
            let is_in_both = plan.cast.queues.iter().all(|queue| queue.wait_for(index).is_some());
            if is_in_both && agent.device != Device::Outside && centre.dice.percent(25) {
                let at = READY + centre.dice.ms(100..2_500);
                centre.intents.push((at, plan.entry(1), Purpose::Logout, Some(index)));
            }
        }
        centre
    }

    fn media_at(&mut self, address: IpAddr) -> SocketAddr {
        self.phones_made += 1;
        SocketAddr::new(address, 20_000 + 2 * self.phones_made)
    }

    fn phones(&self) -> impl Iterator<Item = &Phone> {
        let callers = self.callers.iter().flat_map(|it| it.former.iter().chain([&it.phone]));
        callers.chain(self.lines.iter().map(|line| &line.phone))
    }

    fn phones_mut(&mut self) -> impl Iterator<Item = &mut Phone> {
        let callers = self.callers.iter_mut();
        let callers = callers.flat_map(|it| it.former.iter_mut().chain([&mut it.phone]));
        callers.chain(self.lines.iter_mut().map(|line| &mut line.phone))
    }

    pub(crate) fn name_of(&self, call_id: &str) -> Option<String> {
        self.phones().find(|phone| phone.call_id == call_id).map(|phone| phone.name.clone())
    }

    pub(crate) fn is_over(&self) -> bool {
        self.phones().all(|it| it.state == State::Ended && it.transactions.pending().count() == 0)
    }

    /// The number of pairs of an agent and a caller that it has refused.
    pub(crate) fn refused_pairs(&self) -> usize {
        let refusals = self.lines.iter().filter(|line| line.is_refusal());
        BTreeSet::from_iter(refusals.filter_map(|line| line.agent.zip(line.caller))).len()
    }

    /// The node that has the calls at this address has changed.
    pub(crate) fn note_takeover(&mut self, address: IpAddr) {
        for caller in self.callers.iter_mut().filter(|caller| caller.sbc == address) {
            caller.has_moved |= caller.listed_at.is_some() && caller.awaits_agent;
        }
    }

    /// The network has lost the message with this line in the story.
    pub(crate) fn note_loss(&mut self, line: &str) {
        if self.callers.iter().any(|caller| line.starts_with(&caller.number)) {
            self.evidence.last_loss = Some(now());
        }
    }

    fn deadline(&self) -> Option<Duration> {
        let callers = self.callers.iter().map(Caller::deadline);
        let users = callers.chain(self.lines.iter().map(Line::deadline));
        let users = users.chain(self.intents.iter().map(|intent| intent.0));
        let phones = self.phones().filter_map(Phone::deadline);
        users.chain(phones).min().filter(|at| *at < Duration::MAX)
    }

    /// The caller that From of an INVITE names.
    fn caller_in(&self, invite: &Message) -> usize {
        let is_named = |it: &Caller| invite.value("From").contains(&format!("{}@", it.number));
        self.callers.iter().position(is_named).expect("the caller in From")
    }

    fn begin_own_call(&mut self, cast: &Cast, sbc: IpAddr, purpose: Purpose, agent: Option<usize>) {
        let user = agent.map_or(format!("user{PICKER}"), |agent| cast.agents[agent].name.clone());
        let media = self.media_at(network::registrant(agent.unwrap_or(PICKER)));
        let mut phone = Phone::new(format!("{user}.{}", self.lines.len()), media, self.dice.fork());
        let code = format!("%2345*{}%23", QUEUES[0]);
        phone.dial_as(&user, if purpose == Purpose::Logout { &code } else { SLOT }, sbc);
        self.lines.push(Line::new(phone, purpose, agent, None));
    }
}

fn user_in(message: &Message) -> &str {
    message.uri().split([':', '@']).nth(1).unwrap_or_default()
}

impl World {
    /// The agent for which a message begins a call.
    fn agent_called_by(&self, message: &Message) -> Option<usize> {
        if !message.begins_call() || self.centre.name_of(message.value("Call-ID")).is_some() {
            return None;
        }
        self.plan.cast.agents.iter().position(|agent| agent.name == user_in(message))
    }

    /// The SBC sends a message. It may be the first answer to a caller, or call an agent.
    pub(crate) fn note_for_queue(&mut self, message: &Message) {
        let call_id = message.value("Call-ID");
        if (message.status(), message.method()) == (Some(200), "INVITE")
            && let Some(it) = self.centre.callers.iter_mut().find(|it| it.number == call_id)
        {
            let mut processes = self.nodes.iter().filter_map(|node| node.process());
            let is_committed = || processes.any(|it| it.committed_call(call_id).is_some());
            it.is_protected.get_or_insert_with(is_committed);
        } else if let Some(agent) = self.agent_called_by(message)
            && !self.centre.evidence.offers.contains_key(call_id)
        {
            self.centre.evidence.offers.insert(call_id.to_owned(), now());
            if message.header("Replaces").is_none() {
                self.check_offer(agent, self.centre.caller_in(message));
            }
        }
    }

    /// Gives a message to its caller or agent, if it is for one.
    pub(crate) fn reach_centre(&mut self, message: &Message) {
        let call_id = message.value("Call-ID");
        if self.centre.name_of(call_id).is_some() {
            let callers = self.centre.callers.iter_mut().filter(|it| it.phone.call_id == call_id);
            callers.for_each(|caller| caller.note_late_answer(message));
            let phones = self.centre.phones_mut().filter(|phone| phone.call_id == call_id);
            phones.for_each(|phone| phone.receive(message));
        } else if let Some(agent) = self.agent_called_by(message) {
            self.ring_agent(agent, message);
        } else if message.begins_call()
            && let Some(caller) =
                self.centre.callers.iter().position(|it| it.number == user_in(message))
        {
            self.check_callback(caller);
            let media = self.centre.media_at(network::peer(OUTSIDE));
            self.centre.callers[caller].ring(message, media);
        }
        self.advance_centre();
    }

    /// Whether a node still wants the call that it has begun with this Call-ID.
    fn is_dialled(&self, call_id: &str) -> bool {
        let processes = self.nodes.iter().filter_map(|node| node.process());
        let calls = processes.flat_map(|process| process.shards.calls());
        let mut legs = calls.filter(|call| call.state != CallState::Ending).filter_map(|it| it.b);
        legs.any(|b| b.leg.call_id == call_id)
    }

    fn ring_agent(&mut self, agent: usize, invite: &Message) {
        let number = self.centre.caller_in(invite);
        let (part, caller) = (&self.plan.cast.agents[agent], &self.centre.callers[number]);
        let status = match part.habit {
            Habit::Blocks(status) if caller.is_unwanted => status,
            Habit::BusyOnce if self.centre.lines.iter().all(|it| it.agent != Some(agent)) => 486,
            Habit::Answers | Habit::Blocks(_) | Habit::BusyOnce => 200,
            Habit::Declines(status) => status,
            Habit::RingsOut => 408,
        };
        let is_parked = self.centre.evidence.parked.contains(&number) && !caller.awaits_agent;
        let purpose = if is_parked { Purpose::RingBack(status) } else { Purpose::Offer(status) };
        let name = format!("{}.{}-for-{}", part.name, self.centre.lines.len(), caller.number);
        let address = match part.device {
            Device::Phone(number) => network::registrant(number),
            Device::Outside | Device::None => network::peer(INSIDE),
        };
        // RFC 3261 §9.1: the SBC may have given up a lost INVITE, but cannot cancel it before a response.
        // Copies that are lost between two nodes are not seen here, so any INVITE that is given up counts as lost.
        let call_id = invite.value("Call-ID");
        let is_late = self.centre.evidence.offers.get(call_id).is_some_and(|at| *at + T1 <= now());
        let was_lost = !self.plan.is_gentle() && (is_late || !self.is_dialled(call_id));
        let mut phone = Phone::new(name, self.centre.media_at(address), self.centre.dice.fork());
        if invite.header("Replaces").is_some() {
            return self.replace_line(agent, invite, phone);
        }
        if !is_parked && !was_lost {
            self.check_single(agent, number);
        }
        let centre = &mut self.centre;
        let rings = if status == 408 { 2 * RING_TIME } else { centre.dice.ms(20..600) };
        phone.ring_for(invite, rings, status);
        let mut line = Line::new(phone, purpose, Some(agent), Some(number));
        if centre.is_closed {
            line.acts_at = now();
        }
        centre.lines.push(line);
    }

    /// Lets the callers, the agents and their phones act, and sends what they have sent.
    pub(crate) fn advance_centre(&mut self) {
        let due = Vec::from_iter(self.centre.intents.extract_if(.., |intent| intent.0 <= now()));
        for (_, sbc, purpose, agent) in due {
            self.centre.begin_own_call(&self.plan.cast, sbc, purpose, agent);
        }
        self.advance_consultations();
        for number in Vec::from_iter(self.centre.lines.iter_mut().filter_map(Line::advance)) {
            // Without floating addresses, a node that is cut off confirms a transfer without a commit.
            if !self.plan.floats() && !self.is_sound() && !self.has_committed_transfer(number) {
                self.centre.callers[number].is_protected = Some(false);
            }
        }
        for number in 0..self.centre.callers.len() {
            if self.centre.callers[number].advance(&mut self.report) {
                self.check_bye(number);
            }
        }
        let mut sent = Vec::new();
        for phone in self.centre.phones_mut() {
            let messages = std::mem::take(&mut phone.transactions.sent).into_iter();
            sent.extend(messages.map(|message| (phone.name.clone(), phone.address, message)));
        }
        for (name, address, message) in sent {
            self.send_datagram(None, (&name, address), &message);
        }
        self.wake(Party::Centre, self.centre.deadline());
    }

    /// Whether the tables of a node have a caller as transferred into a queue or the slot.
    fn has_committed_transfer(&self, number: usize) -> bool {
        let call_id = &self.centre.callers[number].number;
        let mut calls = self.nodes.iter().filter_map(|it| it.process()?.committed_call(call_id));
        calls.any(|call| {
            call.billing.transfer_of.is_some() && call.b.trunk == TrunkConfig::WAITING_ROOM
        })
    }

    /// Follows the sounds, the talks and the views of the nodes, and checks them.
    pub(crate) fn check_queue(&mut self) {
        if self.plan.agents == 0 {
            return;
        }
        let mut music = Vec::new();
        for number in 0..self.centre.callers.len() {
            music.push(self.follow_caller(number));
        }
        (0..self.nodes.len()).for_each(|node| self.end_sounds(node));
        self.follow_talks();
        self.check_views(&music);
        self.advance_centre();
    }

    /// The node, the session and the sound at the port to which a phone sends its audio.
    fn port_of(&self, phone: &Phone) -> Option<(usize, MediaId, Option<Arc<str>>)> {
        let address = phone.peer_media()?;
        let node = self.holder_of(address.ip())?;
        let mut anchors = self.running(node)?.shards.anchors();
        let ((session, ..), port) = anchors.find_map(|anchor| anchor.find(address))?;
        Some((node, session, port.processing.play.as_ref().map(|play| play.sound.clone())))
    }

    /// Returns whether the caller hears the music of a queue.
    fn follow_caller(&mut self, number: usize) -> bool {
        let is_cluster_sound = self.is_sound();
        let caller = &self.centre.callers[number];
        let Some((node, session, sound)) = self.port_of(&caller.phone) else { return false };
        if caller.vanished_at.is_some_and(|at| now() >= at + MEDIA_TIMEOUT) {
            self.operate(node, |it| it.shards.broadcast(|| Input::MediaTimeout { session }));
            return false;
        }
        let Some(sound) = sound.filter(|_| caller.is_there()) else { return false };
        let Centre { callers, intents, dice, is_closed, .. } = &mut self.centre;
        let caller = &mut callers[number];
        if caller.hears(&sound, is_cluster_sound) && !*is_closed {
            self.report.mark(Mark::Parked);
            intents.push((now() + dice.ms(0..2_800), caller.sbc, Purpose::Pickup, None));
        }
        QUEUES.contains(&&*sound)
    }

    /// Stands in for the relay, which reports the end of an announcement.
    fn end_sounds(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process().filter(|it| !it.is_stalled) else { return };
        let mut ended = Vec::new();
        for (session, ports) in process.shards.anchors().flat_map(|anchor| &anchor.sessions) {
            for ((_, side), port) in ports {
                let Some(play) = port.processing.play.as_ref().filter(|it| !it.repeat) else {
                    continue;
                };
                let length = if *play.sound == *GREETING { ms(2_000) } else { ms(200) };
                let ends = self.centre.sounds.entry((session.0, play.began_ms));
                if *ends.or_insert(now() + length) <= now() {
                    ended.push((
                        *session,
                        MediaReport::Played { side: *side, began_ms: play.began_ms },
                    ));
                }
            }
        }
        for (session, report) in ended {
            self.operate(node, |it| it.shards.broadcast(|| Input::MediaReport { session, report }));
        }
    }

    /// The caller with which a phone of the staff has audio both ways.
    fn partner_of(&self, phone: &Phone) -> Option<usize> {
        if phone.state != State::Talking {
            return None;
        }
        let to = self.path(phone).ok()?;
        let is_it = |it: &Caller| it.is_there() && it.phone.media == to;
        let number = self.centre.callers.iter().position(is_it)?;
        (self.path(&self.centre.callers[number].phone) == Ok(phone.media)).then_some(number)
    }

    fn follow_talks(&mut self) {
        let must_serve = self.must_serve();
        let mut talks = Vec::new();
        for number in 0..self.centre.lines.len() {
            let partner = self.partner_of(&self.centre.lines[number].phone);
            let line = &mut self.centre.lines[number];
            line.is_connected = partner.is_some() && must_serve;
            let Some(caller) = partner else { continue };
            talks.push((number, caller));
            if !std::mem::replace(&mut line.was_heard, true) {
                self.begin_talk(number, caller);
            }
        }
        self.check_talks(&talks);
    }

    fn begin_talk(&mut self, line: usize, number: usize) {
        self.mark_talk(line, number);
        let Centre { callers, lines, evidence, dice, is_closed, .. } = &mut self.centre;
        let (line, caller) = (&mut lines[line], &mut callers[number]);
        line.caller.get_or_insert(number);
        line.acts_at = now() + dice.ms(100..600);
        caller.awaits_agent = false;
        if !caller.is_transferred
            && caller.callback == Callback::None
            && !*is_closed
            && dice.percent(30)
        {
            let target = dice.pick(&[SLOT, SLOT, QUEUES[0], QUEUES[1]]);
            let is_outside = |agent: usize| self.plan.cast.agents[agent].device == Device::Outside;
            if target != SLOT && line.agent.is_some_and(is_outside) && dice.percent(60) {
                line.consults = Some(target);
            } else {
                line.transfers_to = Some(target);
            }
            caller.is_transferred = true;
            evidence.parked.extend((target == SLOT).then_some(number));
        }
    }

    /// Everybody hangs up.
    pub(crate) fn close_queue(&mut self) {
        let centre = &mut self.centre;
        centre.is_closed = true;
        centre.intents.clear();
        centre.callers.iter_mut().for_each(Caller::give_up);
        self.advance_centre();
    }
}
