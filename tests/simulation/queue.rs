//! A call queue: its callers and agents, and the checks that no caller is lost, overtaken or connected
//! twice.
//!
//! The callers are behind the carrier, and dial any node. The agents are numbers behind the PBX. They
//! answer every call, and hang up soon after they have heard the caller.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::clock::{Dice, ms, now};
use crate::message::Message;
use crate::network::{self, GROUPS, INSIDE, OUTSIDE};
use crate::phone::{Notice, Phone, State};
use crate::plan::{Plan, READY};
use crate::report::{Kind, Mark};
use crate::world::{Party, World};

const CALLERS: usize = 10;
const QUEUE: &str = "600";
const FIRST_AGENT: usize = 300;
/// The time after which an agent that hears nobody hangs up.
const SILENCE_MAX: Duration = ms(8_000);

struct Caller {
    phone: Phone,
    sbc: IpAddr,
    dials_at: Duration,
    has_dialled: bool,
    gives_up_at: Duration,
    /// Whether its call was committed when the SBC answered. The product promises nothing otherwise.
    is_protected: Option<bool>,
    /// The time at which a node first showed it in the queue.
    listed_at: Option<Duration>,
    was_heard: bool,
    has_moved: bool,
}

/// One call to an agent.
struct Offer {
    phone: Phone,
    agent: usize,
    caller: usize,
    hangs_up_at: Duration,
    was_heard: bool,
    /// It had audio at the last check, in a sound cluster.
    is_connected: bool,
    has_left: bool,
}

pub(crate) struct Centre {
    callers: Vec<Caller>,
    offers: Vec<Offer>,
    dice: Dice,
}

/// The entries of the configuration for a queue with this many agents.
pub(crate) fn configuration(agents: usize) -> String {
    let agents: Vec<String> = (0..agents).map(|it| (FIRST_AGENT + it).to_string()).collect();
    format!(
        "[[sound]]\nname = \"music\"\ntones = \"440/20\"\n[[queue]]\nname = \"{QUEUE}\"\n\
         agents = {agents:?}\nmusic = \"music\"\nwrap-up = \"100ms\"\nmax-misses = 0\n"
    )
}

impl Centre {
    pub(crate) fn new(plan: &Plan, mut dice: Dice) -> Centre {
        let caller = |number: usize| {
            let dials_at = match number % 2 {
                0 => READY + dice.ms(0..700),
                _ => dice.pick(&plan.episodes).begins - ms(600) + dice.ms(0..1_200),
            };
            let media = SocketAddr::new(network::peer(OUTSIDE), port(0, number));
            Caller {
                phone: Phone::new(format!("waiter{number}"), media, dice.fork()),
                sbc: plan.entry(dice.pick(&GROUPS)),
                dials_at,
                has_dialled: false,
                gives_up_at: match dice.percent(20) {
                    true => dials_at + dice.ms(50..4_000),
                    false => Duration::MAX,
                },
                is_protected: None,
                listed_at: None,
                was_heard: false,
                has_moved: false,
            }
        };
        let callers = (0..CALLERS).filter(|_| plan.agents > 0).map(caller).collect();
        Centre { callers, offers: Vec::new(), dice }
    }

    fn phones(&mut self) -> impl Iterator<Item = &mut Phone> {
        let callers = self.callers.iter_mut().map(|caller| &mut caller.phone);
        callers.chain(self.offers.iter_mut().map(|offer| &mut offer.phone))
    }

    pub(crate) fn name_of(&mut self, call_id: &str) -> Option<String> {
        self.phones().find(|phone| phone.call_id == call_id).map(|phone| phone.name.clone())
    }

    /// Whether every caller has left, or is one that nothing was promised to.
    pub(crate) fn is_served(&self) -> bool {
        let has_left = |caller: &Caller| caller.phone.state == State::Ended;
        self.callers.iter().all(|caller| has_left(caller) || caller.is_protected == Some(false))
    }

    pub(crate) fn is_over(&self) -> bool {
        let callers = self.callers.iter().map(|caller| &caller.phone);
        let mut phones = callers.chain(self.offers.iter().map(|offer| &offer.phone));
        phones.all(|phone| phone.state == State::Ended && phone.transactions.pending().count() == 0)
    }

    /// The node that has the calls at this address has changed.
    pub(crate) fn note_takeover(&mut self, address: IpAddr) {
        for caller in self.callers.iter_mut().filter(|caller| caller.sbc == address) {
            caller.has_moved |= caller.listed_at.is_some() && !caller.was_heard;
        }
    }

    fn deadline(&self) -> Option<Duration> {
        let of_caller = |caller: &Caller| match caller.phone.state {
            _ if !caller.has_dialled => caller.dials_at,
            State::Talking => caller.gives_up_at,
            State::Calling | State::Ringing | State::Ended => Duration::MAX,
        };
        let talking = self.offers.iter().filter(|offer| offer.phone.state == State::Talking);
        let users = self.callers.iter().map(of_caller).chain(talking.map(|it| it.hangs_up_at));
        let callers = self.callers.iter().map(|caller| &caller.phone);
        let phones = callers.chain(self.offers.iter().map(|offer| &offer.phone));
        users.chain(phones.filter_map(Phone::deadline)).min().filter(|at| *at < Duration::MAX)
    }
}

/// The media port of a caller, on `side` 0, or of an offer.
fn port(side: usize, number: usize) -> u16 {
    u16::try_from(20_000 + side * 10_000 + number * 2).expect("a few calls")
}

impl World {
    /// The SBC sends a message. It may be the first answer to a caller of the queue.
    pub(crate) fn note_for_queue(&mut self, message: &Message) {
        let call_id = message.value("Call-ID");
        if (message.status(), message.method()) == (Some(200), "INVITE")
            && let Some(it) = self.centre.callers.iter_mut().find(|it| it.phone.call_id == call_id)
        {
            let mut processes = self.nodes.iter().filter_map(|node| node.process());
            let is_committed = || processes.any(|it| it.committed_callee(call_id).is_some());
            it.is_protected.get_or_insert_with(is_committed);
        }
    }

    /// Gives a message to its caller or agent, if it is for one.
    pub(crate) fn reach_centre(&mut self, message: &Message) {
        let call_id = message.value("Call-ID");
        let is_known = self.centre.name_of(call_id).is_some();
        let agent = message.uri().get("sip:".len().."sip:300".len()).and_then(|it| it.parse().ok());
        let agent = agent.and_then(|number: usize| number.checked_sub(FIRST_AGENT));
        if is_known {
            let phones = self.centre.phones().filter(|phone| phone.call_id == call_id);
            phones.for_each(|phone| phone.receive(message));
        } else if let Some(agent) = agent.filter(|_| message.method() == "INVITE") {
            self.ring_agent(agent, message);
        }
        self.advance_centre();
    }

    fn ring_agent(&mut self, agent: usize, invite: &Message) {
        let is_named = |it: &Caller| invite.value("From").contains(&format!("{}@", it.phone.name));
        let caller = self.centre.callers.iter().position(is_named).expect("the caller in From");
        self.check_offer(agent, caller);
        let Centre { offers, dice, .. } = &mut self.centre;
        let name = format!("agent{agent}.{}-for-waiter{caller}", offers.len());
        let media = SocketAddr::new(network::peer(INSIDE), port(1, offers.len()));
        let mut phone = Phone::new(name, media, dice.fork());
        phone.ring(invite);
        let hangs_up_at = now() + SILENCE_MAX;
        let (was_heard, is_connected, has_left) = (false, false, false);
        offers.push(Offer { phone, agent, caller, hangs_up_at, was_heard, is_connected, has_left });
    }

    fn check_offer(&mut self, agent: usize, caller: usize) {
        let Centre { callers, offers, .. } = &self.centre;
        let is_there = |caller: &Caller| caller.phone.state == State::Talking;
        // A node that fails leaves phones that ring or have answered in vain.
        let is_live = |offer: &&Offer| {
            offer.phone.state != State::Ended
                && is_there(&callers[offer.caller])
                && (offer.is_connected || self.plan.is_gentle())
        };
        let concerned = |offer: &&Offer| offer.agent == agent || offer.caller == caller;
        if let Some(other) = offers.iter().filter(is_live).find(concerned) {
            let text =
                format!("agent{agent} rings for waiter{caller}, during {}", other.phone.name);
            self.report.violation(Kind::ConnectedTwice, None, &text);
        }
        let is_ahead = |(number, other): &(usize, &Caller)| {
            is_there(other)
                && other.is_protected == Some(true)
                && other.listed_at.is_some_and(|at| at < callers[caller].dials_at)
                && offers.iter().all(|it| it.caller != *number || it.phone.picked_up.is_none())
        };
        // Each caller that is ahead may have one of the other agents.
        let ahead: Vec<usize> =
            callers.iter().enumerate().filter(is_ahead).map(|it| it.0).collect();
        if ahead.len() >= self.plan.agents {
            let text = format!("waiter{caller} gets an agent before the callers {ahead:?}");
            self.report.violation(Kind::Overtaken, None, &text);
        }
    }

    /// Lets the callers, the agents and their phones act, and sends what they have sent.
    pub(crate) fn advance_centre(&mut self) {
        for offer in &mut self.centre.offers {
            offer.phone.tick();
            if offer.phone.state == State::Talking && offer.hangs_up_at <= now() {
                offer.phone.hang_up();
            }
            offer.has_left |= offer.phone.transactions.pending().any(|it| it.method() == "BYE");
            offer.phone.notices.clear();
        }
        (0..self.centre.callers.len()).for_each(|number| self.advance_caller(number));
        let mut sent = Vec::new();
        for phone in self.centre.phones() {
            let messages = std::mem::take(&mut phone.transactions.sent).into_iter();
            sent.extend(messages.map(|message| (phone.name.clone(), phone.address, message)));
        }
        for (name, address, message) in sent {
            self.send_datagram(None, (&name, address), &message);
        }
        self.wake(Party::Centre, self.centre.deadline());
    }

    fn advance_caller(&mut self, number: usize) {
        let caller = &mut self.centre.callers[number];
        let was_waiting = caller.phone.state == State::Talking;
        caller.phone.tick();
        if !caller.has_dialled && caller.dials_at <= now() {
            caller.has_dialled = true;
            caller.phone.dial(QUEUE, caller.sbc);
        }
        if was_waiting && caller.gives_up_at <= now() {
            self.report.mark(Mark::CallerGivesUp);
            caller.phone.hang_up();
        }
        let is_dropped = |notice: &Notice| matches!(notice, Notice::GotBye);
        if !std::mem::take(&mut caller.phone.notices).iter().any(is_dropped) {
            return;
        }
        let mut offers = self.centre.offers.iter().filter(|offer| offer.caller == number);
        // An agent may lose its patience during a fault, though the SBC has connected it.
        let is_done = offers.any(|it| it.has_left && (it.was_heard || !self.plan.is_gentle()));
        if !is_done && caller.is_protected == Some(true) && !self.ailments.had_long_outage {
            let text = format!("waiter{number} gets a BYE, though no agent has hung up");
            self.report.violation(Kind::CallerLost, None, &text);
        }
    }

    /// Follows the places of the callers, and the audio between them and the agents.
    pub(crate) fn check_queue(&mut self) {
        if self.plan.agents == 0 {
            return;
        }
        let processes = self.nodes.iter().filter_map(|node| node.process());
        let queues = processes.filter_map(|it| it.queues.as_ref());
        let queues = queues.flat_map(|it| it.read(|dispatcher| dispatcher.queues(0)));
        for listed in queues.flat_map(|queue| queue.callers) {
            let callers = self.centre.callers.iter_mut();
            for caller in callers.filter(|caller| caller.phone.name == *listed.caller) {
                caller.listed_at.get_or_insert(now());
            }
        }
        let must_serve = self.must_serve();
        let mut talking = Vec::new();
        for number in 0..self.centre.offers.len() {
            let Offer { phone, caller, .. } = &self.centre.offers[number];
            let other = &self.centre.callers[*caller].phone;
            let reaches = |from: &Phone, to: &Phone| {
                from.state == State::Talking && self.path(from) == Ok(to.media)
            };
            let has_audio = reaches(phone, other) && reaches(other, phone);
            let Centre { callers, offers, dice } = &mut self.centre;
            let offer = &mut offers[number];
            offer.is_connected = has_audio && must_serve;
            if has_audio && talking.contains(&offer.agent) {
                let text = format!("agent{} hears two callers", offer.agent);
                self.report.violation(Kind::ConnectedTwice, None, &text);
            }
            talking.extend(has_audio.then_some(offer.agent));
            if has_audio && !std::mem::replace(&mut offer.was_heard, true) {
                offer.hangs_up_at = now() + dice.ms(200..900);
                let caller = &mut callers[offer.caller];
                caller.was_heard = true;
                self.report.mark(if caller.has_moved {
                    Mark::ServedAfterMove
                } else {
                    Mark::Served
                });
            }
        }
        self.advance_centre();
    }

    /// All callers that still wait give up. Each that the cluster has answered for counts as lost.
    pub(crate) fn close_queue(&mut self) {
        for caller in &mut self.centre.callers {
            if caller.phone.state == State::Talking
                && caller.is_protected == Some(true)
                && !caller.was_heard
                && !self.ailments.had_long_outage
            {
                let text = format!("{} never gets an agent", caller.phone.name);
                self.report.violation(Kind::CallerLost, None, &text);
            }
            caller.gives_up_at = now();
        }
        self.advance_centre();
    }
}
