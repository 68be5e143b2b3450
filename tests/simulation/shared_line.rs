//! The phones of one shared line, and the checks that an appearance has one holder and stays with its call.
//!
//! In each attempt a phone seizes an appearance at any address of the SBC, calls the PBX, talks and hangs up.
//! The attempts outnumber the appearances, so they compete.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use sbc_line_types::{Appearance, Holder};

use crate::clock::{Dice, ms, now};
use crate::message::{Message, parameter};
use crate::network::{self, GROUPS, INSIDE};
use crate::phone::{Phone, State};
use crate::plan::{Plan, READY};
use crate::report::{Kind, Mark};
use crate::transactions::Transactions;
use crate::world::{Party, SILENCE, World};

const USER: &str = "70";
const APPEARANCES: usize = 3;
const ATTEMPTS: u16 = 14;

pub(crate) fn configuration() -> String {
    format!("[presence]\n[[user]]\nname = \"{USER}\"\nappearances = {APPEARANCES}\n")
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    SeizesAt(Duration),
    Seizing,
    Calling,
    Over,
}

struct Attempt {
    step: Step,
    phone: Phone,
    /// The transactions of its `line-seize` subscription.
    seizure: Transactions,
    sbc: IpAddr,
    /// The appearance that it asks for, and the time of that request.
    index: usize,
    seizes_at: Duration,
    hangs_up_at: Duration,
    is_granted: bool,
    /// The appearance that the cluster has committed for its answered call.
    held: Option<Held>,
}

struct Held {
    index: u8,
    holder: Holder,
    /// The node in the row, and the time at which the row was first seen.
    node: u64,
    since: Duration,
    missing_since: Option<Duration>,
}

impl Attempt {
    fn new(number: u16, plan: &Plan, dice: &mut Dice) -> Attempt {
        // Half of the attempts come before the first fault, and the others meet a fault.
        // Some arrive while the leases still last, and wait for a commit.
        let seizes_at = match number % 4 {
            0 | 2 => READY + dice.ms(100..700),
            1 => plan.first_fault() + dice.ms(0..800),
            _ => dice.pick(&plan.episodes).begins - ms(300) + dice.ms(0..3_000),
        };
        let lasts_ms = dice.pick(&[1_500, 3_000, 12_000]);
        let media = SocketAddr::new(network::registrant(usize::from(number)), 30_000);
        Attempt {
            step: Step::SeizesAt(seizes_at),
            phone: Phone::new(format!("line{number}"), media, dice.fork()),
            seizure: Transactions::default(),
            sbc: plan.entry(dice.pick(&GROUPS)),
            index: 1 + dice.index(APPEARANCES),
            seizes_at,
            hangs_up_at: seizes_at + dice.ms(lasts_ms / 2..lasts_ms),
            is_granted: false,
            held: None,
        }
    }

    fn seizure_id(&self) -> String {
        format!("{}-seizure", self.phone.name)
    }

    fn seize(&mut self) {
        let Phone { name, address, .. } = &self.phone;
        let request = Message::request("SUBSCRIBE", &format!("sip:{USER}@example.com"))
            .with("Via", format_args!("SIP/2.0/UDP {address};branch=z9hG4bK-{name}-seizure"))
            .with("Max-Forwards", 70)
            .with("From", format_args!("<sip:{USER}@example.com>;tag={name}"))
            .with("To", format_args!("<sip:{USER}@example.com>"))
            .with("Call-ID", self.seizure_id())
            .with("CSeq", "1 SUBSCRIBE")
            .with("Contact", format_args!("<sip:{name}@{address}>"))
            .with("Event", "line-seize")
            .with("Expires", 15)
            .with("Call-Info", format_args!("<sip:example.com>;appearance-index={}", self.index));
        self.seizure.request(request);
        self.step = Step::Seizing;
    }

    fn advance(&mut self) {
        self.phone.tick();
        let has_timed_out = !self.seizure.tick().is_empty();
        match self.step {
            Step::SeizesAt(at) if at <= now() => self.seize(),
            Step::Seizing if has_timed_out => self.step = Step::Over,
            Step::Calling if self.phone.state == State::Ended => self.step = Step::Over,
            Step::Calling if self.phone.state == State::Talking && self.hangs_up_at <= now() => {
                self.phone.hang_up();
                self.step = Step::Over;
            }
            Step::SeizesAt(_) | Step::Seizing | Step::Calling | Step::Over => {}
        }
    }

    fn deadline(&self) -> Option<Duration> {
        let acts_at = match self.step {
            Step::SeizesAt(at) => Some(at),
            Step::Calling if self.phone.state == State::Talking => Some(self.hangs_up_at),
            Step::Seizing | Step::Calling | Step::Over => None,
        };
        [acts_at, self.phone.deadline(), self.seizure.deadline()].into_iter().flatten().min()
    }
}

pub(crate) struct SharedLine {
    attempts: Vec<Attempt>,
    /// The phones of the PBX that the attempts have called.
    callees: Vec<Phone>,
    dice: Dice,
}

impl SharedLine {
    pub(crate) fn new(plan: &Plan, mut dice: Dice) -> SharedLine {
        let count = if plan.has_shared_line { ATTEMPTS } else { 0 };
        let attempts = (0..count).map(|number| Attempt::new(number, plan, &mut dice)).collect();
        SharedLine { attempts, callees: Vec::new(), dice }
    }

    pub(crate) fn is_over(&self) -> bool {
        self.attempts.iter().all(|it| it.step == Step::Over && it.phone.transactions.is_idle())
    }
}

impl World {
    /// Gives a message to the phone of the line or of the PBX that it is for.
    pub(crate) fn reach_shared_line(&mut self, message: &Message) {
        let call_id = message.value("Call-ID");
        let SharedLine { attempts, callees, dice } = &mut self.shared_line;
        let callers = attempts.iter_mut().map(|attempt| &mut attempt.phone);
        if let Some(phone) = callers.chain(callees.iter_mut()).find(|it| it.call_id == call_id) {
            phone.receive(message);
        } else if let Some(number) = attempts.iter().position(|it| it.seizure_id() == call_id) {
            self.follow_seizure(number, message);
        } else if message.begins_call() {
            let number = u16::try_from(callees.len()).expect("a few calls");
            let media = SocketAddr::new(network::peer(INSIDE), 30_000 + 2 * number);
            let mut phone = Phone::new(format!("far{number}"), media, dice.fork());
            phone.ring_for(message, dice.ms(20..300), 200);
            callees.push(phone);
        }
        self.advance_shared_line();
    }

    fn follow_seizure(&mut self, number: usize, message: &Message) {
        let attempt = &mut self.shared_line.attempts[number];
        let Some(status) = message.status() else {
            // A NOTIFY of the seizure.
            if attempt.seizure.take_request(message) {
                attempt.seizure.respond(message.response(200, &attempt.phone.name));
            }
            return;
        };
        if attempt.seizure.take_response(message).is_none() || status < 200 {
            return;
        }
        if status != 200 {
            attempt.step = Step::Over;
            if status == 480 {
                self.report.mark(Mark::SeizureRefused);
            }
            return;
        }
        attempt.step = Step::Calling;
        attempt.phone.dial_as(USER, "300", attempt.sbc);
        // Without a majority the phone gets a dial tone, but no appearance.
        if parameter(message.value("Call-Info"), "appearance-index").is_none() {
            return self.report.mark(Mark::SeizureUndecided);
        }
        self.check_grant(number);
        self.shared_line.attempts[number].is_granted = true;
    }

    /// An appearance is granted while no other phone holds it. A fault may take an appearance from a seizure
    /// or from a ringing call, so after the first fault only answered and committed calls count as holders.
    fn check_grant(&mut self, number: usize) {
        let attempts = &self.shared_line.attempts;
        let new = &attempts[number];
        let is_before_faults = now() < self.plan.first_fault();
        let holds = |other: &&Attempt| match &other.held {
            Some(held) => usize::from(held.index) == new.index && held.since < new.seizes_at,
            None => is_before_faults && other.is_granted && other.index == new.index,
        };
        if let Some(other) = attempts.iter().filter(|it| it.step == Step::Calling).find(holds) {
            let text =
                format!("{} gets appearance {} of {}", new.phone.name, new.index, other.phone.name);
            self.report.violation(Kind::AppearanceShared, None, &text);
        }
    }

    /// Lets the phones act, and sends what they have sent.
    pub(crate) fn advance_shared_line(&mut self) {
        let SharedLine { attempts, callees, .. } = &mut self.shared_line;
        attempts.iter_mut().for_each(Attempt::advance);
        callees.iter_mut().for_each(Phone::tick);
        let mut seizures = Vec::new();
        for Attempt { phone, seizure, sbc, .. } in attempts.iter_mut() {
            let sent = seizure.sent.drain(..);
            seizures.extend(sent.map(|message| (phone.name.clone(), phone.address, *sbc, message)));
        }
        let mut others = Vec::new();
        for phone in attempts.iter_mut().map(|it| &mut it.phone).chain(callees.iter_mut()) {
            let sent = phone.transactions.sent.drain(..);
            others.extend(sent.map(|message| (phone.name.clone(), phone.address, message)));
        }
        let deadlines = attempts.iter().filter_map(Attempt::deadline);
        let deadline = deadlines.chain(callees.iter().filter_map(Phone::deadline)).min();
        for (name, address, sbc, message) in seizures {
            self.send_datagram_to(sbc, (&name, address), &message);
        }
        for (name, address, message) in others {
            self.send_datagram(None, (&name, address), &message);
        }
        self.wake(Party::SharedLine, deadline);
    }

    /// An answered and committed call keeps its appearance through all takeovers.
    pub(crate) fn check_appearances(&mut self) {
        if !self.plan.has_shared_line || !self.is_sound() {
            return;
        }
        let mut processes = (0..self.nodes.len()).filter_map(|node| self.running(node));
        let found = processes.find(|it| it.lines.is_some() && it.handle().lease_valid());
        let Some((process, lines)) = found.and_then(|it| Some((it, it.lines.as_ref()?))) else {
            return;
        };
        let row: Vec<Appearance> =
            lines.read(|board| board.appearances().map(|(_, it)| it.clone()).collect());
        // Two nodes may each have answered a copy of the INVITE. The phone has the dialog of one of them.
        let call_of = |Attempt { phone, .. }: &Attempt| {
            let call = process.committed_call(&phone.call_id)?;
            (phone.state == State::Talking && phone.has_peer_tag(&call.a.dialog.local_tag))
                .then_some(call.id.0)
        };
        let calls = Vec::from_iter(self.shared_line.attempts.iter().map(call_of));
        for (attempt, call) in self.shared_line.attempts.iter_mut().zip(calls) {
            let Some(call) = call else {
                attempt.held = None;
                continue;
            };
            let Some(held) = &mut attempt.held else {
                let own = row.iter().find(|it| it.call == Some(call));
                attempt.held = own.map(|&Appearance { index, holder, node, .. }| Held {
                    index,
                    holder,
                    node,
                    since: now(),
                    missing_since: None,
                });
                continue;
            };
            if let Some(own) =
                row.iter().find(|it| it.index == held.index && it.holder == held.holder)
            {
                held.missing_since = None;
                if std::mem::replace(&mut held.node, own.node) != own.node {
                    self.report.mark(Mark::AppearanceAfterMove);
                }
            } else if now() >= *held.missing_since.get_or_insert(now()) + SILENCE {
                let text = format!("{} has lost appearance {}", attempt.phone.name, held.index);
                self.report.violation(Kind::AppearanceLost, None, &text);
            }
        }
    }

    /// Everybody hangs up. A callee may be left from a call that its caller has lost.
    pub(crate) fn close_shared_line(&mut self) {
        let SharedLine { attempts, callees, .. } = &mut self.shared_line;
        attempts.iter_mut().for_each(|attempt| attempt.hangs_up_at = now());
        callees.iter_mut().filter(|it| it.state == State::Talking).for_each(Phone::hang_up);
        self.advance_shared_line();
    }
}
