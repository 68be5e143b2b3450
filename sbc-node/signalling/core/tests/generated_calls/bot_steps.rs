//! The steps of a call with a bot that differ from those between two phones.

use sbc_bots::session::{LinkEvent, Loss};

use crate::bot::ON_LOSS;
use crate::dialog::State;
use crate::fault::{Checked, ensure};
use crate::media::Leg;
use crate::node;
use crate::peer::Reaction;
use crate::play::{Ending, Stage};
use crate::script::{Action, BOT, Feature, Step, Transfer};

pub(crate) const BOT_LEG: Leg = Leg { party: BOT, dialog: 0 };

impl Stage {
    /// `None` for a step that is played as between phones.
    pub(crate) fn act_with_bot(&mut self, step: &Step) -> Checked<Option<Ending>> {
        let with_bot = self.legs.filter(|legs| legs.contains(&BOT_LEG));
        let phone = with_bot.and_then(|legs| legs.into_iter().find(|leg| *leg != BOT_LEG));
        let is_by_bot = step.side == 1;
        Ok(Some(match (step.action, phone) {
            (Action::Call | Action::BotCalls, _) => self.call_with_bot(step.action)?,
            (Action::LoseBot | Action::GiveBotUp, None) => Ending::Skipped,
            (_, None) => return Ok(None),
            // A bot changes no session.
            (Action::Invite(change), Some(phone)) => {
                self.change([phone, BOT_LEG], change, false)?
            }
            (Action::Update(change), Some(phone)) => self.change([phone, BOT_LEG], change, true)?,
            (Action::Transfer(kind), Some(phone)) if is_by_bot => {
                self.bot_transfers(phone, kind)?
            }
            (Action::Transfer(kind), Some(phone)) => self.transfer_bot(phone, kind)?,
            (Action::LoseBot, Some(_)) => self.lose_bot()?,
            (Action::GiveBotUp, Some(phone)) => self.give_bot_up(phone)?,
            (Action::HangUp, Some(_)) if is_by_bot => {
                self.world.with_gateway(|gateway, now, _| gateway.link(now, &LinkEvent::HungUp))?;
                self.hang_up(None).map(|_| Ending::Done)?
            }
            (Action::HangUp, phone) => self.hang_up(phone)?,
            (_, Some(_)) => return Ok(None),
        }))
    }

    fn call_with_bot(&mut self, action: Action) -> Checked<Ending> {
        let (phone, bot) = (self.party(0), self.party(BOT));
        // The side that offers first needs no codec of the bot.
        let offers = action == Action::Call && !phone.has(Feature::LateOffer);
        let must = offers || phone.can_answer(&bot.codecs);
        match action {
            Action::Call => _ = self.world.peers[0].call(&node::uri(0, BOT), None),
            _ => self.world.with_gateway(|gateway, now, core| gateway.call(now, core, 0))?,
        }
        self.world.settle()?;
        let Some(phone) = self.answered(0, None) else {
            ensure!(!must, "a call with a bot fails");
            return Ok(Ending::CallOver);
        };
        self.begin([phone, BOT_LEG]);
        Ok(Ending::Done)
    }

    fn lose_bot(&mut self) -> Checked<Ending> {
        self.world.with_gateway(|gateway, now, _| {
            gateway.told.clear();
            gateway.link(now, &LinkEvent::Lost(Loss::Broken))
        })?;
        self.world.settle()?;
        ensure!(
            self.bot_was_told("\"resumed\":\"true\""),
            "a lost bot does not get its call again"
        );
        // The sixth loss in a minute would be the last.
        self.world.run_for(15_000)?;
        self.world.settle()?;
        Ok(Ending::Done)
    }

    fn bot_was_told(&self, part: &str) -> bool {
        self.world.gateway.iter().flat_map(|gateway| &gateway.told).any(|text| text.contains(part))
    }

    fn free_phone(phone: Leg) -> usize {
        if phone.party == 2 { 0 } else { 2 }
    }

    /// Whether a transfer of a phone must succeed.
    fn can_join(&self, phone: Leg, target: usize) -> bool {
        self.party(target).can_answer(&self.world.dialog(phone).session.shown)
    }

    /// Goes on with the call between a leg and the target of a transfer, if that has answered.
    fn join(&mut self, stays: Leg, target: usize) -> bool {
        let Some(joins) = self.answered(target, None) else { return false };
        self.legs = Some(if stays == BOT_LEG { [joins, stays] } else { [stays, joins] });
        self.is_recorded |= self.party(target).is_recorded();
        true
    }

    /// The call may have ended, because the transferee has refused the target's codecs.
    fn after_failed_transfer(&mut self, phone: Leg) -> Ending {
        if self.world.dialog(phone).state == State::Confirmed {
            return Ending::Refused;
        }
        self.legs = None;
        Ending::CallOver
    }

    fn bot_transfers(&mut self, phone: Leg, kind: Transfer) -> Checked<Ending> {
        let target = Stage::free_phone(phone);
        let is_busy = kind == Transfer::ToBusy;
        let must = self.can_join(phone, target) && !is_busy;
        self.world.peers[target].reaction =
            if is_busy { Reaction::IsBusy } else { Reaction::Answers };
        self.world.with_gateway(|gateway, now, _| {
            gateway.told.clear();
            gateway.transfer(now, target)
        })?;
        self.world.settle()?;
        self.world.peers[target].reaction = Reaction::Answers;
        if self.join(phone, target) {
            return Ok(Ending::Done);
        }
        ensure!(!must, "a bot's transfer fails");
        let ending = self.after_failed_transfer(phone);
        let has_learned = ending == Ending::CallOver || self.bot_was_told("\"status\"");
        ensure!(has_learned, "a bot does not learn that its transfer has failed");
        Ok(if is_busy && self.bot_was_told("486") { Ending::Done } else { ending })
    }

    fn give_bot_up(&mut self, phone: Leg) -> Checked<Ending> {
        let must = self.can_join(phone, ON_LOSS);
        self.world.with_gateway(|gateway, now, _| {
            gateway.is_down = true;
            gateway.link(now, &LinkEvent::Lost(Loss::Broken))
        })?;
        self.world.run_for(6_000)?;
        self.world.settle()?;
        if self.join(phone, ON_LOSS) {
            return Ok(Ending::Done);
        }
        ensure!(!must, "the caller of a lost bot does not reach on-loss");
        ensure!(self.after_failed_transfer(phone) == Ending::CallOver, "a call outlives its bot");
        Ok(Ending::CallOver)
    }

    /// The phone hands the bot to another one.
    fn transfer_bot(&mut self, phone: Leg, kind: Transfer) -> Checked<Ending> {
        let target = Stage::free_phone(phone);
        // A bot takes no REFER.
        let is_carried_out = !self
            .party(phone.party)
            .has_any(&[Feature::TrunkPassesRefer, Feature::TrunkRefusesRefer]);
        let consults = kind == Transfer::Attended && self.must_connect(phone.party, target);
        let must = is_carried_out && self.party(target).can_answer(&self.party(BOT).codecs);
        let uri = node::uri(phone.party, target);
        let consultation = if consults { self.consult(phone, &uri, kind)? } else { None };
        self.world.peers[phone.party].refer(phone.dialog, &uri, consultation.map(|leg| leg.dialog));
        self.world.settle()?;
        if self.world.dialog(phone).state == State::Ended && self.join(BOT_LEG, target) {
            return Ok(Ending::Done);
        }
        ensure!(!must, "the transfer of a bot fails", "{:?}", self.world.dialog(phone).status);
        if let Some(leg) = self.answered(phone.party, Some(phone)) {
            self.world.peers[leg.party].hang_up(leg.dialog);
            self.world.settle()?;
        }
        Ok(self.after_failed_transfer(phone))
    }
}
