//! One call: the actions of its users, and their expectations.
//!
//! The caller is behind the carrier. The callee and the target of a transfer are behind the PBX.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use crate::clock::{Dice, ms, now};
use crate::message::Message;
use crate::network::{self, INSIDE, OUTSIDE};
use crate::phone::{Notice, Phone, State};
use crate::plan::{Fault, Plan, READY};
use crate::report::{Kind, Mark, Report};
use crate::transactions::TIMEOUT;

/// The index of the caller among the phones.
pub(crate) const CALLER: usize = 0;
/// The time after which a caller gives up. Every callee answers well before.
const PATIENCE: Duration = ms(4_000);

/// The state of the call in the cluster when the SBC first sent its 200.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protection {
    Unanswered,
    /// The call was answered after `commit-wait`. The product promises nothing for it.
    Unprotected,
    /// The caller had cancelled, or had no response in time.
    Unwanted,
    /// The callee has answered `at` this time.
    Protected {
        at: Duration,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Transfer {
    None,
    /// The callee has sent REFER, and does not know the result.
    Asked,
    Failed,
    Done,
}

/// The end of the call by one of its users.
#[derive(Clone, Copy)]
pub(crate) struct HangUp {
    pub(crate) at: Duration,
    /// The time at which the SBC has confirmed a BYE.
    pub(crate) confirmed: Option<Duration>,
}

/// The fate of a call in a loss of power that lasts hours.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It was over before, or begins later.
    Untouched,
    /// It had begun, and may go on.
    Caught,
    /// Its phones were gone when the power returned.
    Silent,
}

pub(crate) struct Call {
    pub(crate) number: usize,
    pub(crate) group: u32,
    /// The caller, then a phone for each INVITE that has reached the PBX. There may be spare ones,
    /// whose INVITE came from a node that then failed.
    pub(crate) phones: Vec<Phone>,
    pub(crate) protection: Protection,
    /// The time at which the caller got the 200.
    pub(crate) answered: Option<Duration>,
    pub(crate) hang_up: Option<HangUp>,
    /// Whether a violation was reported. Further ones would only be its effects.
    pub(crate) is_harmed: bool,
    /// The start of the present silence, not counting the time that a takeover may take.
    pub(crate) silent_since: Option<Duration>,
    /// The takeovers of its address group since it was answered.
    pub(crate) takeovers: u32,
    /// The value of `takeovers` when it last had audio.
    pub(crate) heard_after: u32,
    callee: Option<usize>,
    targets: Vec<usize>,
    transfer: Transfer,
    dialled: Option<Duration>,
    has_rung: bool,
    /// Whether the run has no fault that excuses the loss of a ringing call.
    must_be_answered: bool,
    /// Whether a request of the call has met a long outage, so that its phones may have given up.
    pub(crate) is_stranded: bool,
    pub(crate) fate: Fate,
    /// The address that the caller dials.
    sbc: IpAddr,
    /// From then on the users send no request until the end, because it might go to the address of a dead node.
    calm_from: Duration,
    has_cancelled: bool,
    has_timed_out: bool,
    /// The time of the users' next action.
    acts_at: Duration,
    /// The users begin nothing new from then on: they resume the call and talk.
    rests_from: Duration,
    must_end: bool,
    dice: Dice,
}

impl Call {
    pub(crate) fn new(number: usize, plan: &Plan, mut dice: Dice) -> Call {
        // Half of the calls begin at once, and the others shortly before a fault.
        let small_mtu = plan.episodes.iter().find(|episode| episode.fault == Fault::SmallMtu);
        let starts = match (number % 4, small_mtu) {
            (0 | 2, _) => READY + dice.ms(0..300),
            // The first record of a call is a large write, which such a link loses.
            (3, Some(episode)) => episode.begins + dice.ms(0..1_000),
            _ => dice.pick(&plan.episodes).begins - dice.ms(0..700),
        };
        let group = dice.pick(&network::GROUPS);
        let calm_from = if plan.floats() { Duration::MAX } else { plan.first_fault() - ms(1_600) };
        // Some calls are at rest through all faults.
        let rests_from = match number % 8 {
            0 => plan.first_fault() - ms(500),
            _ => plan.last_fault() + ms(2_000),
        };
        let mut call = Call {
            number,
            group,
            phones: Vec::new(),
            protection: Protection::Unanswered,
            answered: None,
            hang_up: None,
            is_harmed: false,
            silent_since: None,
            takeovers: 0,
            heard_after: 0,
            callee: None,
            targets: Vec::new(),
            transfer: Transfer::None,
            dialled: None,
            has_rung: false,
            must_be_answered: plan.is_gentle(),
            is_stranded: false,
            fate: Fate::Untouched,
            sbc: plan.entry(group),
            calm_from,
            has_cancelled: false,
            has_timed_out: false,
            acts_at: starts,
            rests_from,
            must_end: false,
            dice,
        };
        call.add_phone("caller");
        call.phones[CALLER].transactions.is_reliable =
            plan.has_connections && call.dice.percent(50);
        call
    }

    fn add_phone(&mut self, role: &str) -> usize {
        let index = self.phones.len();
        let host = network::peer(if index == CALLER { OUTSIDE } else { INSIDE });
        let port = u16::try_from(4_000 + self.number * 100 + index * 2).expect("a few calls");
        let name = format!("{role}{}.{index}", self.number);
        self.phones.push(Phone::new(name, SocketAddr::new(host, port), self.dice.fork()));
        index
    }

    /// The call that an INVITE to the PBX belongs to. Callees have numbers from 100, and targets
    /// from 200.
    pub(crate) fn number_in(invite: &Message) -> Option<usize> {
        let uri = invite.uri();
        uri.strip_prefix("sip:1").or(uri.strip_prefix("sip:2"))?.get(.."00".len())?.parse().ok()
    }

    /// Lets another phone ring, and returns its index.
    pub(crate) fn ring(&mut self, invite: &Message) -> usize {
        let is_target = invite.uri().starts_with("sip:2");
        let index = self.add_phone(if is_target { "target" } else { "callee" });
        self.targets.extend(is_target.then_some(index));
        self.phones[index].ring(invite);
        index
    }

    /// The SBC answers the caller. `callee` is the Call-ID of the other leg, if the call is committed.
    pub(crate) fn note_answer(&mut self, callee: Option<&str>) {
        // The caller has given up by itself, so this 200 begins no call.
        if self.phones[CALLER].state == State::Ended && (self.has_cancelled || self.has_timed_out) {
            self.protection = Protection::Unwanted;
            return;
        }
        self.callee = self.phones.iter().position(|phone| Some(&*phone.call_id) == callee);
        self.protection = match self.callee.and_then(|callee| self.phones[callee].picked_up) {
            Some(at) => Protection::Protected { at },
            None => Protection::Unprotected,
        };
    }

    /// The phones of which one must be connected with the caller. There are several while the result
    /// of a transfer is open.
    pub(crate) fn far_ends(&self) -> Vec<usize> {
        let callee = self.callee.filter(|_| self.transfer != Transfer::Done);
        let may_be_target = matches!(self.transfer, Transfer::Asked | Transfer::Done);
        let targets = self.targets.iter().copied().filter(|_| may_be_target);
        let all = callee.into_iter().chain(targets);
        all.filter(|index| self.phones[*index].state != State::Ended).collect()
    }

    /// Whether the users expect to hear each other.
    pub(crate) fn expects_audio(&self) -> bool {
        let talks = |index: &usize| self.phones[*index].is_settled() && !self.phones[*index].holds;
        self.is_judged()
            && self.hang_up.is_none()
            && talks(&CALLER)
            && self.far_ends().iter().all(talks)
    }

    /// Whether the promises for answered calls apply.
    pub(crate) fn is_judged(&self) -> bool {
        matches!(self.protection, Protection::Protected { .. })
            && !self.is_harmed
            && !self.is_stranded
    }

    /// Whether all phones that matter are on hook, with no transaction under way.
    pub(crate) fn is_over(&self) -> bool {
        let has_bye_pending =
            |phone: &Phone| phone.transactions.pending().any(|r| r.method() == "BYE");
        let are_others_done =
            self.far_ends().is_empty() && !self.phones.iter().any(has_bye_pending);
        self.phones[CALLER].state == State::Ended && (are_others_done || !self.is_judged())
    }

    /// Notes the phase in which the call's address group goes to another node.
    pub(crate) fn note_takeover(&mut self, report: &mut Report) {
        let pending = self.phones.iter().flat_map(|phone| phone.transactions.pending());
        for request in pending.filter(|request| request.tag("To").is_some()) {
            match request.method() {
                "INVITE" => report.mark(Mark::TakeoverInReinvite),
                "UPDATE" => report.mark(Mark::TakeoverInUpdate),
                "BYE" => report.mark(Mark::TakeoverInBye),
                _ => {}
            }
        }
        match self.phones[CALLER].state {
            State::Calling | State::Ended => return,
            State::Ringing => return report.mark(Mark::TakeoverWhileRinging),
            State::Talking => self.takeovers += 1,
        }
        let phases = [
            (self.phones.iter().any(|phone| phone.holds), Mark::TakeoverOnHold),
            (self.transfer == Transfer::Asked, Mark::TakeoverInTransfer),
            (self.takeovers == 2, Mark::SecondTakeover),
        ];
        phases.into_iter().filter(|(is_so, _)| *is_so).for_each(|(_, mark)| report.mark(mark));
    }

    pub(crate) fn note_long_outage(&mut self) {
        // No phone may have seen the re-INVITE of a transfer yet, but it is an open request too.
        self.is_stranded |= self.transfer == Transfer::Asked
            || self.phones.iter().any(|phone| !phone.transactions.is_idle());
    }

    pub(crate) fn note_darkness(&mut self) {
        if self.dialled.is_some() && !(self.is_over() && self.is_judged()) {
            self.fate = Fate::Caught;
        }
    }

    /// The power returns. The users go on only if they have never noticed more than the silence.
    pub(crate) fn end_darkness(&mut self, vanishes: bool, report: &mut Report) {
        if self.fate == Fate::Caught && (vanishes || !self.expects_audio()) {
            self.fate = Fate::Silent;
            self.is_stranded = true;
            self.has_timed_out = true;
            self.phones.iter_mut().for_each(Phone::vanish);
        }
        self.lose_connection(report);
    }

    /// A connection of the carrier to the call's address has ended.
    pub(crate) fn lose_connection(&mut self, report: &mut Report) {
        let caller = &mut self.phones[CALLER];
        if caller.transactions.is_reliable {
            if caller.state == State::Talking {
                report.mark(Mark::ConnectionLost);
            }
            caller.transactions.repeat_pending();
        }
    }

    /// Lets the users act within `delay`, so that a fault finds a request under way.
    pub(crate) fn stir(&mut self, delay: Duration) {
        if self.answered.is_some() {
            self.acts_at = self.acts_at.min(now() + delay);
        }
    }

    pub(crate) fn end_soon(&mut self) {
        self.must_end = true;
        self.acts_at = now() + self.dice.ms(0..100);
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        let acts = (!self.is_over()).then_some(self.acts_at);
        self.phones.iter().filter_map(Phone::deadline).chain(acts).min()
    }

    /// Runs the timers, and draws the consequences of what the phones have noticed.
    pub(crate) fn advance(&mut self, report: &mut Report) {
        for index in 0..self.phones.len() {
            self.phones[index].tick();
            for notice in std::mem::take(&mut self.phones[index].notices) {
                self.notice(index, notice, report);
            }
        }
        self.has_rung |= self.phones[CALLER].state == State::Ringing;
        if self.acts_at <= now() && !self.is_over() {
            self.acts_at = now() + self.dice.ms(300..1_800);
            self.act(report);
        }
    }

    pub(crate) fn harm(&mut self, kind: Kind, text: &str, report: &mut Report) {
        if self.is_judged() {
            self.is_harmed = true;
            report.violation(kind, Some(self), text);
        }
    }

    fn notice(&mut self, index: usize, notice: Notice, report: &mut Report) {
        let name = self.phones[index].name.clone();
        match notice {
            Notice::Answered => {
                self.answered = Some(now());
                // The 200 has crossed the CANCEL (RFC 3261 §9.1).
                if self.has_cancelled {
                    self.end_by(CALLER);
                }
            }
            Notice::Failed(status)
                if self.has_rung && self.must_be_answered && !self.has_cancelled =>
            {
                let text = format!("{name} gets {status} after it rang, though no node has failed");
                report.violation(Kind::RingingLost, Some(self), &text);
            }
            Notice::Failed(status) => self.has_timed_out = status == 408,
            Notice::GotBye if self.hang_up.is_some() => {}
            Notice::GotBye => {
                // The SBC may release the callee before its NOTIFY arrives, and may end a transfer.
                if index == CALLER || self.far_ends().is_empty() {
                    self.harm(
                        Kind::Dropped,
                        &format!("{name} gets a BYE, though nobody hung up"),
                        report,
                    );
                }
            }
            // The BYE of a callee who has transferred the call does not end that call.
            Notice::ByeAnswered
                if self.callee == Some(index) && self.transfer == Transfer::Done => {}
            Notice::ByeAnswered => {
                if let Some(hang_up) = &mut self.hang_up {
                    hang_up.confirmed = Some(now());
                }
            }
            Notice::Transferred(_) if self.transfer != Transfer::Asked => {}
            // The 202 was lost, and a next node would carry out the repeated REFER once more.
            Notice::Transferred(false)
                if self.phones[index].transactions.pending().any(|r| r.method() == "REFER") => {}
            // The 202 was lost, and the SBC's BYE has overtaken its last NOTIFY.
            Notice::Transferred(false) if self.phones[index].state == State::Ended => {}
            Notice::Transferred(false) => self.transfer = Transfer::Failed,
            Notice::Transferred(true) => {
                report.mark(Mark::Transfer);
                self.transfer = Transfer::Done;
                if self.phones[index].state == State::Talking {
                    self.phones[index].hang_up();
                }
            }
            Notice::Harm(kind, text) => {
                // A request may fail because the other side has hung up meanwhile.
                let is_moot = kind == Kind::RequestRefused && self.hang_up.is_some();
                let is_spare =
                    index != CALLER && Some(index) != self.callee && !self.is_target(index);
                if !is_moot && !is_spare {
                    self.harm(kind, &format!("{name} {text}"), report);
                }
            }
        }
    }

    /// Whether a phone is the only target of a transfer that has succeeded.
    fn is_target(&self, index: usize) -> bool {
        self.transfer == Transfer::Done && self.targets == [index]
    }

    fn act(&mut self, report: &mut Report) {
        let Some(dialled) = self.dialled else {
            self.dialled = Some(now());
            return self.phones[CALLER].dial(&(100 + self.number).to_string(), self.sbc);
        };
        match (self.phones[CALLER].state, self.hang_up) {
            (State::Calling | State::Ringing, _) => self.wait_for_answer(dialled, report),
            (_, Some(hang_up)) if now() > hang_up.at + 2 * TIMEOUT => {
                self.harm(Kind::ByeNotPassed, "the other side never gets the BYE", report);
                self.end_by(CALLER);
            }
            (State::Talking, _) if !self.is_judged() => self.end_by(CALLER),
            (State::Talking, None) if self.is_calm() => {}
            (State::Talking, None) => self.talk(report),
            (State::Talking, Some(_)) | (State::Ended, _) => {}
        }
    }

    fn is_calm(&self) -> bool {
        !self.must_end && now() >= self.calm_from
    }

    fn wait_for_answer(&mut self, dialled: Duration, report: &mut Report) {
        let is_overdue = now() > dialled + PATIENCE;
        // RFC 3261 §9.1: no CANCEL before a provisional response.
        if self.has_rung
            && !self.has_cancelled
            && (is_overdue || (!self.is_calm() && self.dice.percent(15)))
        {
            if is_overdue && self.must_be_answered {
                let text = "the call rings without an answer, though no node has failed";
                report.violation(Kind::RingingLost, Some(self), text);
            }
            report.mark(Mark::Cancel);
            self.has_cancelled = true;
            self.phones[CALLER].cancel();
        }
    }

    fn talk(&mut self, report: &mut Report) {
        let far_end = match self.far_ends()[..] {
            [only] if self.transfer != Transfer::Asked => Some(only),
            _ => None,
        };
        let holder = far_end.into_iter().chain([CALLER]).find(|index| self.phones[*index].holds);
        let index = holder.or(far_end.filter(|_| self.dice.percent(50))).unwrap_or(CALLER);
        let phone = &mut self.phones[index];
        if !phone.is_settled() || now() < phone.offers_from {
            self.acts_at = now() + ms(200);
            return;
        }
        let method = self.dice.pick(&["INVITE", "INVITE", "UPDATE"]);
        let is_resting = now() >= self.rests_from;
        if self.must_end || (!is_resting && self.dice.percent(12)) {
            report.mark(if index == CALLER { Mark::CallerHangsUp } else { Mark::CalleeHangsUp });
            self.end_by(index);
        } else if phone.holds {
            report.mark(Mark::Resume);
            phone.offer(method, false);
        } else if is_resting || self.transfer == Transfer::Asked {
            // The users only talk.
        } else if index != CALLER && self.transfer == Transfer::None && self.dice.percent(40) {
            self.transfer = Transfer::Asked;
            phone.refer(&(200 + self.number).to_string());
        } else {
            phone.offer(method, true);
        }
    }

    fn end_by(&mut self, index: usize) {
        self.hang_up.get_or_insert(HangUp { at: now(), confirmed: None });
        if self.phones[index].state == State::Talking {
            self.phones[index].hang_up();
        }
    }
}
