//! A caller behind the carrier. It knows its state only from its phone, and from what it hears.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use super::cast::{CALLBACK_KEY, CALLBACK_WAIT, PROMISE, QUEUES, SLOT, URGENT};
use crate::clock::{Dice, ms, now};
use crate::message::Message;
use crate::network::GROUPS;
use crate::phone::{Notice, Phone, State};
use crate::plan::{Plan, READY};
use crate::report::{Mark, Report};
use crate::world::GRACE;

/// It is longer than the time for which a queue holds an agent for a caller that is not ready.
const ACK_LATE_BY: Duration = ms(5_000);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Quirk {
    None,
    GivesUp,
    /// Its phone boots without the call.
    Vanishes,
    /// It is not ready for an agent, because its ACK comes late.
    IsSlow,
    AsksForCallback,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Callback {
    None,
    /// It has pressed the key, at this time.
    Asked(Duration),
    /// It has heard the promise as well.
    Promised(Duration),
    /// Its phone has rung.
    Tried,
}

pub(super) struct Caller {
    pub(super) number: String,
    pub(super) phone: Phone,
    /// Its phones of earlier calls.
    pub(super) former: Vec<Phone>,
    pub(super) sbc: IpAddr,
    pub(super) dials_at: Duration,
    pub(super) has_dialled: bool,
    pub(super) quirk: Quirk,
    /// The time of its quirk.
    acts_at: Duration,
    /// Some phones block it.
    pub(super) is_unwanted: bool,
    /// The index of its queue; `None` in the slot.
    pub(super) queue: Option<usize>,
    /// Whether its call was committed when the SBC answered, and when it confirmed a transfer. The product
    /// promises nothing otherwise.
    pub(super) is_protected: Option<bool>,
    /// The time at which a node first showed it in a queue.
    pub(super) listed_at: Option<Duration>,
    /// The first time at which it heard the music of a queue in a sound cluster, and the latest one.
    pub(super) music: Option<(Duration, Duration)>,
    /// It waits in a queue, and has not talked since.
    pub(super) awaits_agent: bool,
    pub(super) is_transferred: bool,
    pub(super) has_moved: bool,
    pub(super) vanished_at: Option<Duration>,
    pub(super) callback: Callback,
    /// The ACK that it keeps back or has vanished with, and the time of its first one.
    pub(super) late_ack: Option<(Message, Duration)>,
    has_timed_out: bool,
    /// The time of a 200 that came after the timeout of its INVITE. The phone does not acknowledge it.
    pub(super) answered_in_vain: Option<Duration>,
    dice: Dice,
}

impl Caller {
    pub(super) fn new(index: usize, plan: &Plan, media: SocketAddr, mut dice: Dice) -> Caller {
        let dials_at = match index % 6 {
            0 | 2 | 4 => READY + dice.ms(0..700),
            1 | 3 => dice.pick(&plan.episodes).begins - ms(600) + dice.ms(0..1_200),
            _ => plan.last_cure() + GRACE - dice.ms(0..1_500),
        };
        let quirk = match dice.index(100) {
            0..12 => Quirk::GivesUp,
            12..18 => Quirk::Vanishes,
            18..26 => Quirk::IsSlow,
            26..50 => Quirk::AsksForCallback,
            _ => Quirk::None,
        };
        let number = format!("{}00{index}", if dice.percent(15) { URGENT } else { "+49301" });
        Caller {
            phone: Phone::new(number.clone(), media, dice.fork()),
            number,
            former: Vec::new(),
            sbc: plan.entry(dice.pick(&GROUPS)),
            dials_at,
            has_dialled: false,
            quirk,
            acts_at: match quirk {
                Quirk::None | Quirk::IsSlow => Duration::MAX,
                Quirk::GivesUp | Quirk::Vanishes => dials_at + dice.ms(50..3_000),
                Quirk::AsksForCallback => dials_at + dice.ms(100..900),
            },
            is_unwanted: dice.percent(30),
            queue: Some(dice.pick(&[0, 0, 1])),
            is_protected: None,
            listed_at: None,
            music: None,
            awaits_agent: true,
            is_transferred: false,
            has_moved: false,
            vanished_at: None,
            callback: Callback::None,
            late_ack: None,
            has_timed_out: false,
            answered_in_vain: None,
            dice,
        }
    }

    pub(super) fn is_there(&self) -> bool {
        self.phone.state == State::Talking
    }

    /// Whether the queue owes it a first call back.
    pub(super) fn awaits_callback(&self) -> bool {
        matches!(self.callback, Callback::Promised(at) if now() < at + CALLBACK_WAIT - ms(1_000))
    }

    /// It hangs up as soon as it can, and takes no call back.
    pub(super) fn give_up(&mut self) {
        self.quirk = Quirk::GivesUp;
        self.acts_at = now();
    }

    pub(super) fn deadline(&self) -> Duration {
        if !self.has_dialled {
            return self.dials_at;
        }
        if self.is_there() { self.acts_at } else { Duration::MAX }
    }

    /// Follows a call that the SBC answers after the phone has given its INVITE up.
    pub(super) fn note_late_answer(&mut self, message: &Message) {
        match (message.method(), message.status()) {
            ("INVITE", Some(200)) if self.has_timed_out => {
                self.answered_in_vain.get_or_insert(now());
            }
            ("BYE", None) => self.answered_in_vain = None,
            _ => {}
        }
    }

    /// Returns whether the SBC has hung up.
    pub(super) fn advance(&mut self, report: &mut Report) -> bool {
        self.former.iter_mut().for_each(Phone::tick);
        self.phone.tick();
        if !self.has_dialled && self.dials_at <= now() {
            self.has_dialled = true;
            self.phone.dial(QUEUES[self.queue.unwrap_or(0)], self.sbc);
        }
        if self.quirk == Quirk::IsSlow
            && self.is_there()
            && let Some(ack) = self.take_ack().filter(|_| self.late_ack.is_none())
        {
            self.late_ack = Some((ack, now()));
            self.acts_at = now() + ACK_LATE_BY;
        }
        if self.is_there() && self.acts_at <= now() {
            self.acts_at = Duration::MAX;
            self.act(report);
        }
        self.has_timed_out |= self.phone.notices.iter().any(|it| matches!(it, Notice::Failed(408)));
        let is_dropped = |notice: &Notice| matches!(notice, Notice::GotBye);
        std::mem::take(&mut self.phone.notices).iter().any(is_dropped)
    }

    fn take_ack(&mut self) -> Option<Message> {
        Vec::from_iter(self.phone.transactions.sent.extract_if(.., |it| it.method() == "ACK")).pop()
    }

    fn act(&mut self, report: &mut Report) {
        self.phone.transactions.sent.extend(self.late_ack.take().map(|(ack, _)| ack));
        match self.quirk {
            Quirk::IsSlow => self.quirk = Quirk::None,
            Quirk::GivesUp => {
                report.mark(Mark::CallerGivesUp);
                self.phone.hang_up();
            }
            Quirk::Vanishes => {
                report.mark(Mark::CallerVanishes);
                self.vanished_at = Some(now());
                self.late_ack = self.take_ack().map(|ack| (ack, now()));
                self.phone.vanish();
            }
            Quirk::AsksForCallback if self.awaits_agent && !self.is_transferred => {
                self.callback = Callback::Asked(now());
                self.phone.press(CALLBACK_KEY);
            }
            Quirk::AsksForCallback | Quirk::None => {}
        }
    }

    /// Follows the sound that it hears. Returns whether it has just come into the slot.
    pub(super) fn hears(&mut self, sound: &str, is_cluster_sound: bool) -> bool {
        if let Some(queue) = QUEUES.iter().position(|name| *name == sound) {
            self.queue = Some(queue);
            self.awaits_agent = true;
            if is_cluster_sound {
                self.music.get_or_insert((now(), now())).1 = now();
            }
        } else if let (PROMISE, Callback::Asked(at)) = (sound, self.callback) {
            self.callback = Callback::Promised(at);
        }
        sound == SLOT && self.queue.take().is_some()
    }

    /// The queue calls it back. Some phones are busy at the first attempt.
    pub(super) fn ring(&mut self, invite: &Message, media: SocketAddr) {
        let name = format!("{}.{}", self.number, self.former.len());
        let mut phone = Phone::new(name, media, self.dice.fork());
        let is_first = std::mem::replace(&mut self.callback, Callback::Tried) != Callback::Tried;
        let is_free = self.phone.state == State::Ended && self.quirk != Quirk::GivesUp;
        let is_busy = !is_free || (is_first && self.dice.percent(30));
        phone.ring_for(invite, self.dice.ms(20..400), if is_busy { 486 } else { 200 });
        if !is_busy {
            std::mem::swap(&mut self.phone, &mut phone);
            // The agent may be gone after a fault.
            self.quirk = Quirk::GivesUp;
            self.acts_at = now() + ms(8_000);
        }
        self.former.push(phone);
    }
}
