//! The installation, the texts and the faults of one seed.

use std::time::Duration;

use sbc_config::interconnect::{BindMode, Receipts, SmscConfig};

use super::ledger::{Came, Fate, Ledger, Sent, Weather};
use crate::clock::{Dice, ms};

/// The time in which texts are written and faults begin.
const LOAD_MS: u64 = 3_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Bug {
    ConfirmsLostWrites,
    EndlessLease,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Kill,
    KillAll,
    /// From the other nodes, but not from the SMSC.
    Cut,
    Stall,
    LostConnection,
    /// The connection takes bytes, and passes none.
    DeadConnection,
    CentreDown,
    /// This one and the following ones must not double a text.
    Stop,
    Reload,
    /// It takes each part at once, and responds up to 90 s later.
    SlowCentre,
    /// It answers each part with a passing error.
    FailingCentre,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Act {
    Text(usize),
    TextOfMobile(usize),
    Fault(Fault),
}

pub(super) struct Plan {
    /// One stands for a node without a cluster.
    pub(super) machines: usize,
    pub(super) smscs: Vec<SmscConfig>,
    pub(super) acts: Vec<(Duration, Act)>,
    pub(super) ledger: Ledger,
}

impl Plan {
    /// The planted bugs show only on a node that is cut off.
    pub(super) fn draw(dice: &mut Dice, bug: Option<Bug>) -> Plan {
        let machines = if bug.is_some() { 3 } else { dice.pick(&[1, 2, 3, 3, 4]) };
        let smscs = if bug.is_some() { 1 } else { dice.pick(&[1, 2]) };
        let validity = dice.percent(20).then(|| dice.pick(&[ms(1_500), ms(20_000)]));
        let smscs = (1..=smscs).map(|number| SmscConfig {
            peer: ([127, 128, 0, number], 5060).into(),
            receipts: Receipts::All,
            bind: dice.pick(&[BindMode::Transceiver, BindMode::Transceiver, BindMode::Separate]),
            window: dice.pick(&[1, 8, 8]),
            spacing: dice.pick(&[ms(0), ms(0), ms(200)]),
            validity,
            ..SmscConfig::new(&format!("sms{number}"), ("centre".to_owned(), 2775))
        });
        let mut plan =
            Plan { machines, smscs: smscs.collect(), acts: Vec::new(), ledger: Ledger::default() };
        plan.ledger.may_expire = validity.is_some();
        plan.add_texts(dice);
        plan.add_faults(dice, bug);
        plan
    }

    fn add_texts(&mut self, dice: &mut Dice) {
        let mut at = ms(100);
        for text in 0..4 {
            let fate =
                dice.pick(&[Fate::Delivered, Fate::Delivered, Fate::Undeliverable, Fate::Refused]);
            self.ledger.sent.push(Sent::new(dice.pick(&[1, 1, 2, 3]), fate));
            // The clocks of the nodes differ by less than the time between two texts for one recipient.
            at += dice.ms(20..LOAD_MS / 8);
            self.acts.push((at, Act::Text(text)));
        }
        for text in 0..2 {
            self.ledger.came.push(Came { parts: dice.pick(&[1, 2, 3]), ..Came::default() });
            self.acts.push((dice.ms(0..LOAD_MS), Act::TextOfMobile(text)));
        }
    }

    /// Most faults strike around a text, while its steps are under way.
    fn add_faults(&mut self, dice: &mut Dice, bug: Option<Bug>) {
        use Fault::*;
        let gentle = [Stop, Reload, SlowCentre, FailingCentre];
        let harsh =
            [Kill, Kill, KillAll, Cut, Cut, Stall, LostConnection, DeadConnection, CentreDown];
        let is_gentle_run = dice.percent(25);
        let times = Vec::from_iter(self.acts.iter().map(|(at, _)| *at));
        for _ in 0..dice.pick(&[0, 1, 2, 2, 3, 3, 4, 4]) {
            let is_gentle = bug.is_none() && (is_gentle_run || dice.percent(30));
            let fault = match if is_gentle { dice.pick(&gentle) } else { dice.pick(&harsh) } {
                _ if bug.is_some() => Cut,
                Cut if self.machines == 1 => Kill,
                fault => fault,
            };
            let weather = if is_gentle { Weather::Gentle } else { Weather::Harsh };
            self.ledger.weather = self.ledger.weather.max(weather);
            self.ledger.harsh_faults += usize::from(!is_gentle);
            self.ledger.has_slow_centre |= fault == SlowCentre;
            let within_ms = dice.pick(&[40, 40, 150, 3_000]);
            let at = dice.pick(&times) + dice.ms(0..within_ms);
            self.acts.push((at, Act::Fault(fault)));
        }
    }
}
