//! Plays the steps of a script, and checks the result of each.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use sbc_core::contract::{AdoptMode, Input, MediaReport};
use sbc_core::media::Digit;

use crate::dialog::{Dialog, State};
use crate::fault::{Checked, Fault, ensure, fail};
use crate::media::{Leg, Media, check_sources};
use crate::node;
use crate::one_dialog;
use crate::peer::{RING_MS, Reaction};
use crate::preconditions;
use crate::relay::Dtmf;
use crate::script::{
    Action, Change, Feature, Party, RECORDER, Script, Step, Transfer, Twist, name,
};
use crate::sdp::{Codec, Format, Kind};
use crate::session::Scheme;
use crate::session_timer::LONG_INTERVAL_S;
use crate::world::World;

/// The SBC repeats a refused offer that it cannot do without after this time.
const OFFER_AGAIN_MS: u64 = 10_000;

/// The way in which a step has ended, without a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    Done,
    /// The step does not fit the state of the call.
    Skipped,
    /// The step has failed, as the parties allow, and the call goes on.
    Refused,
    /// The step has failed, as the parties allow, and there is no call any more.
    CallOver,
}

/// A step that has been played.
pub(crate) struct Played {
    pub(crate) action: Action,
    pub(crate) ending: Ending,
    /// The parties of the call after the step, and the relay's services for them.
    pub(crate) parties: Vec<usize>,
    pub(crate) services: Vec<&'static str>,
    summary: Vec<String>,
    /// All formats in the SDPs of both legs.
    listed: Vec<Vec<Format>>,
    requests: Requests,
    /// The sum of [`Session::turns`](crate::session::Session::turns) so far.
    turns: usize,
}

/// Counts of the messages that decide the order of a step's offers.
#[derive(Clone, Copy)]
struct Requests {
    /// The SBC's INVITEs and UPDATEs.
    sent: usize,
    /// Responses that ask for a request again after a random delay.
    collisions: usize,
}

impl Requests {
    fn so_far(world: &World) -> Requests {
        let count = |kinds: &[&str]| kinds.iter().filter_map(|kind| world.traffic.get(*kind)).sum();
        Requests {
            sent: count(&["INVITE from the SBC", "UPDATE from the SBC"]),
            collisions: count(&["491 to the SBC", "491 from the SBC", "500 from the SBC"]),
        }
    }

    fn since(self, before: Requests) -> Requests {
        Requests { sent: self.sent - before.sent, collisions: self.collisions - before.collisions }
    }
}

#[derive(Default)]
pub(crate) struct Run {
    pub(crate) steps: Vec<Played>,
    pub(crate) traffic: BTreeMap<String, usize>,
    /// The fault, and the action in which it has shown.
    pub(crate) fault: Option<(Fault, Action)>,
    pub(crate) ladder: String,
}

/// Plays a script. One with takeovers is played without them too, and must behave alike.
pub(crate) fn play(script: &Script, has_ladder: bool) -> Run {
    let mut run = play_once(script, true, has_ladder);
    let has_takeover = |played: &Played| played.action == Action::Takeover;
    // A request that a crash has interrupted is sent again, and may then have another outcome.
    let has_crash = script.steps.iter().any(|step| step.crash.is_some());
    // A chat needs a re-INVITE after each takeover, in whose answer a peer may change its codecs.
    let has_chat = script.parties.iter().any(|party| party.has(Feature::Chats));
    if run.fault.is_none() && !has_crash && !has_chat && run.steps.iter().any(has_takeover) {
        let twin = play_once(script, false, has_ladder);
        if twin.fault.is_some() {
            return twin;
        }
        run.fault = compare(&run.steps, &twin.steps);
        if run.fault.is_some() && has_ladder {
            run.ladder = format!("{}without the takeover:\n{}", run.ladder, twin.ladder);
        }
    }
    run
}

fn compare(with: &[Played], without: &[Played]) -> Option<(Fault, Action)> {
    let mut is_taken_over = false;
    let mut has_waited = false;
    let mut lesser = None;
    for (with, without) in with.iter().zip(without) {
        is_taken_over |= with.action == Action::Takeover;
        if is_taken_over && may_differ(with, without, has_waited) {
            break;
        }
        let [a, b] = [with, without].map(|played| (played.ending, &played.summary));
        if a != b {
            let detail = format!("\n   with: {a:?}\nwithout: {b:?}");
            return Some((Fault { rule: "a takeover changes the call", detail }, with.action));
        }
        // A takeover moves the session timers, so the sides may refresh at other times.
        has_waited |= with.action == Action::Wait;
        if with.listed != without.listed && !(has_waited && is_taken_over) {
            let rule = "a takeover changes formats that are not in use";
            let detail = format!("{:?}, without it {:?}", with.listed, without.listed);
            lesser.get_or_insert((Fault { rule, detail }, with.action));
        }
    }
    lesser
}

/// Whether chance or the session timers have let a step take another course after a takeover.
fn may_differ(with: &Played, without: &Played, has_waited: bool) -> bool {
    let [a, b] = [with.requests, without.requests];
    // The two nodes draw other random delays, so another side may win a glare.
    let has_collided = a.collisions + b.collisions > 0;
    // A takeover moves the session timers. A peer may change its codecs in the answer to a refresh.
    let has_other_refresh = with.turns != without.turns
        || (has_waited && with.action != Action::Wait && a.sent != b.sent);
    has_collided || has_other_refresh
}

thread_local! {
    /// The message of the last panic in [`play_once`]; `None` outside of it.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Keeps the panics of a run off the output: each is a fault, and shrinking repeats it many times.
pub(crate) fn catch_panics() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            PANIC.with_borrow_mut(|text| match text {
                Some(text) => *text = info.to_string(),
                None => usual(info),
            });
        }));
    });
}

fn play_once(script: &Script, takes_over: bool, has_ladder: bool) -> Run {
    let world = World::new(&script.parties, has_ladder);
    let mut stage = Stage {
        world,
        media: Media::default(),
        legs: None,
        is_recorded: false,
        has_dropped_chat: false,
        takes_over,
    };
    let mut run = Run::default();
    for step in &script.steps {
        PANIC.set(Some(String::new()));
        let result = panic::catch_unwind(AssertUnwindSafe(|| stage.play(step)));
        let detail = PANIC.take().unwrap_or_default();
        match result.unwrap_or(Err(Fault { rule: "a panic", detail })) {
            Ok(played) => run.steps.push(played),
            Err(fault) => {
                run.fault = Some((fault, step.action));
                break;
            }
        }
    }
    run.traffic = stage.world.traffic;
    run.ladder = stage.world.ladder.unwrap_or_default();
    run
}

pub(crate) struct Stage {
    pub(crate) world: World,
    media: Media,
    /// The two ends of the call, while it is up.
    pub(crate) legs: Option<[Leg; 2]>,
    pub(crate) is_recorded: bool,
    has_dropped_chat: bool,
    /// `false` plays [`Action::Takeover`] as a pause.
    takes_over: bool,
}

impl Stage {
    pub(crate) fn party(&self, party: usize) -> &Party {
        &self.world.peers[party].party
    }

    fn play(&mut self, step: &Step) -> Checked<Played> {
        self.world.note(format_args!("== {step}"));
        self.world.begin_step(step);
        let before = Requests::so_far(&self.world);
        let ending = self.act(step)?;
        let dialogs = self.world.peers[..RECORDER].iter().flat_map(|peer| &peer.dialogs);
        let mut played = Played {
            action: step.action,
            ending,
            parties: Vec::new(),
            services: Vec::new(),
            summary: Vec::new(),
            listed: Vec::new(),
            requests: Requests::so_far(&self.world).since(before),
            turns: dialogs.map(|dialog| dialog.session.turns).sum(),
        };
        self.check_dialogs()?;
        self.check_second_answers()?;
        let Some(legs) = self.legs else { return Ok(played) };
        for leg in legs {
            self.media.shake_hands(&mut self.world, leg)?;
        }
        self.media.check_call(&self.world, legs, self.is_recorded)?;
        if self.media.check_direct(&self.world, legs)? {
            self.world.count("steps with direct media");
        }
        // An attended transfer drops a chat, also for peers that refuse its re-INVITE.
        self.has_dropped_chat |= step.action == Action::Transfer(Transfer::Attended);
        self.has_dropped_chat &= self.world.relay.msrp.iter().flatten().count() == 0;
        if !self.has_dropped_chat && crate::chat::check(&self.world, legs, false)? {
            self.world.count("steps with a chat");
        }
        crate::bandwidth::check_use(&self.world, legs)?;
        for leg in legs {
            let end = self.media.main_end(&self.world, leg)?;
            played.parties.push(leg.party);
            played.services.extend(end.services());
            // The next node's gateway answers a new offer, and cannot know the former payload types.
            if !self.world.is_bot(leg) {
                played.summary.push(end.summary());
                played.listed.extend(end.listed());
            }
        }
        Ok(played)
    }

    fn act(&mut self, step: &Step) -> Checked<Ending> {
        if self.world.gateway.is_some()
            && let Some(ending) = self.act_with_bot(step)?
        {
            return Ok(ending);
        }
        let sides = self.legs.map(|legs| [legs[step.side], legs[1 - step.side]]);
        match (step.action, sides) {
            (Action::Call | Action::ForwardedCall | Action::CallWithEarlyUpdate, _) => {
                self.call(step)
            }
            (Action::Failover(mishap), _) => self.fail_over(mishap, step),
            (Action::CallWithNewContact, _) => self.call_with_new_contact(),
            (Action::CallBeforeRegistered, _) => self.call_before_registered(),
            (Action::Pickup, _) => self.pick_up(),
            (Action::ClickToCall, _) => self.click_to_call(),
            (Action::HangUp, _) => self.hang_up(sides.map(|[leg, _]| leg)),
            (Action::BotCalls | Action::LoseBot | Action::GiveBotUp, _) | (_, None) => {
                Ok(Ending::Skipped)
            }
            (Action::Invite(change), Some(sides)) => self.change(sides, change, false),
            (Action::Update(change), Some(sides)) => self.change(sides, change, true),
            (Action::Glare(change), Some(sides)) => self.glare(sides, change, step.gap_ms),
            (Action::Dtmf, Some(sides)) => self.dtmf(sides),
            (Action::Wait, Some(sides)) => self.keeping_fax(sides, |world| {
                world.run_for(u64::from(LONG_INTERVAL_S + 10) * 1000)?;
                world.settle()
            }),
            (Action::Transfer(kind), Some(sides)) => self.transfer(sides, kind, step),
            (Action::Takeover, Some(sides)) => self.take_over(sides),
            (Action::TakeoverByReinvite, Some([a, b])) if self.is_fixed(a) || self.is_fixed(b) => {
                self.lose_ports()
            }
            (Action::TakeoverByReinvite, Some(sides)) => {
                self.keeping_fax(sides, |world| world.take_over(AdoptMode::Reinvite))
            }
        }
    }

    /// The two legs of the call are up, and no other dialog of a phone.
    fn check_dialogs(&self) -> Checked {
        let legs = self.legs.iter().flatten();
        if let Some(gateway) = &self.world.gateway {
            gateway.check(legs.clone().any(|leg| self.world.is_bot(*leg)))?;
        }
        for leg in legs.clone().filter(|leg| !self.world.is_bot(**leg)) {
            let Dialog { state, is_refresh_terminated, .. } = self.world.dialog(*leg);
            ensure!(*state == State::Confirmed, "the call ends", "at {}", name(leg.party));
            ensure!(!is_refresh_terminated, "a session refresh is refused", "487");
        }
        for party in 0..=RECORDER {
            let open = [State::Early, State::Confirmed].map(|state| self.world.legs(party, state));
            let allowed = match party {
                RECORDER => usize::from(self.legs.is_some()),
                _ => legs.clone().filter(|leg| leg.party == party).count(),
            };
            ensure!(open.concat().len() <= allowed, "a dialog is left", "at {}", name(party));
        }
        Ok(())
    }

    /// The SBC may pass on a callee's second answer, but has none of its own (RFC 3261 §13.2.1).
    fn check_second_answers(&self) -> Checked {
        let dialogs = self.world.peers.iter().flat_map(|peer| &peer.dialogs);
        let (received, sent): (Vec<&Dialog>, _) =
            dialogs.filter(|dialog| dialog.has_second_answer).partition(|dialog| dialog.is_caller);
        ensure!(received.len() <= sent.len(), "the responses to one INVITE have different SDP");
        self.world.peers.iter().try_for_each(one_dialog::check)
    }

    /// Whether a call must succeed.
    pub(crate) fn must_connect(&self, caller: usize, callee: usize) -> bool {
        let (caller, callee) = (self.party(caller), self.party(callee));
        if !caller.has(Feature::LateOffer) {
            return callee.can_answer(&caller.codecs);
        }
        if !callee.has(Feature::TrunkEarlyOffer) {
            return caller.can_answer(&callee.codecs);
        }
        // The SBC's own offer has G.711, and the callee may answer with any part of it.
        let g711: Vec<Codec> = callee.codecs.iter().copied().filter(|c| c.is_g711()).collect();
        !g711.is_empty() && callee.codecs.iter().all(|codec| caller.can_answer(&[*codec]))
    }

    /// The newest confirmed dialog of a party, other than `except`.
    pub(crate) fn answered(&self, party: usize, except: Option<Leg>) -> Option<Leg> {
        self.world.legs(party, State::Confirmed).into_iter().rfind(|leg| Some(*leg) != except)
    }

    fn call(&mut self, step: &Step) -> Checked<Ending> {
        let callee = if step.action == Action::ForwardedCall { 3 } else { 1 };
        if callee != 1 {
            self.world.peers[1].reaction = Reaction::ForwardsTo(callee);
        }
        let invite = self.world.peers[0].call(&node::uri(0, 1), None);
        let mut ending = Ending::Done;
        for party in if callee == 1 { vec![1] } else { vec![1, callee] } {
            // One lost message delays the ringing by a second at most.
            self.world.run_for(RING_MS - 1_000)?;
            let ringing = self.world.legs(party, State::Early).pop();
            if let Some(ringing) = ringing.filter(|_| self.must_connect(0, party)) {
                self.check_ringing(step, ringing)?;
            }
            if step.action == Action::CallWithEarlyUpdate && self.update_early(step.side).is_none()
            {
                ending = Ending::Skipped;
            }
            self.world.run_for(1_000)?;
        }
        self.world.settle()?;
        self.world.peers[1].reaction = Reaction::Answers;
        preconditions::check_alerting(&self.world.peers[0], &self.world.peers[callee])?;
        let Some(legs) = self.answered(0, None).zip(self.answered(callee, None)) else {
            let must = self.must_connect(0, 1) && self.must_connect(0, callee);
            let status = self.world.peers[0].dialogs[invite].status;
            ensure!(!must, "a call fails", "{status:?}");
            return Ok(Ending::CallOver);
        };
        if step.action == Action::Call && step.lost.is_none() {
            let (a, b) = (
                self.media.main_end(&self.world, legs.0),
                self.media.main_end(&self.world, legs.1),
            );
            crate::media_end::check_choice(&a?, &b?)?;
            crate::bandwidth::check_admission(&mut self.world, legs.into())?;
        }
        self.begin(legs.into());
        Ok(ending)
    }

    /// Phone 0 hears early media or ringback while its callee rings.
    pub(crate) fn check_ringing(&mut self, step: &Step, callee: Leg) -> Checked {
        let caller = self.party(0);
        let first = (callee.party != 1).then(|| self.party(1));
        let is_exempt = one_dialog::may_hear_nothing(caller, first, self.party(callee.party))
            || preconditions::may_stay_inactive(caller, first, self.party(callee.party));
        // A lost 1xx is not repeated unless it is reliable.
        if is_exempt || step.lost.is_some() || caller.has(Feature::LateOffer) {
            return Ok(());
        }
        self.media.check_ringing(&mut self.world, 0, callee)
    }

    pub(crate) fn begin(&mut self, legs: [Leg; 2]) {
        self.legs = Some(legs);
        self.is_recorded = legs.iter().any(|leg| self.party(leg.party).is_recorded());
    }

    fn have_registered(&self) -> bool {
        [1, 2].iter().all(|party| self.party(*party).has(Feature::Registers))
    }

    fn pick_up(&mut self) -> Checked<Ending> {
        if !self.have_registered() {
            return Ok(Ending::Skipped);
        }
        self.world.peers[0].call(&node::uri(0, 1), None);
        self.world.run_for(RING_MS - 1_000)?;
        let rings = [0, 1].iter().all(|party| self.world.peers[*party].is_in_set_up());
        let uri = format!("sip:{}@{}", node::PICKUP_CODE, node::DOMAIN);
        let invite = self.world.peers[2].call(&uri, None);
        self.world.settle()?;
        let caller = self.answered(0, None);
        if let Some(legs) = caller.zip(self.answered(2, None)) {
            self.begin(legs.into());
            return Ok(Ending::Done);
        }
        let status = self.world.peers[2].dialogs[invite].status;
        ensure!(!(rings && self.must_pick_up()), "a pickup fails", "{status:?}");
        let Some(legs) = caller.zip(self.answered(1, None)) else {
            // A caller without an offer may refuse the codecs of the picker.
            let may_end = !self.must_connect(0, 1) || status == Some(200);
            ensure!(may_end, "a pickup that fails ends the call", "{status:?}");
            return Ok(Ending::CallOver);
        };
        self.begin(legs.into());
        Ok(Ending::Refused)
    }

    fn must_pick_up(&self) -> bool {
        let (caller, picker) = (self.party(0), self.party(2));
        // Its audio may have to change its place, and so its port.
        let is_stuck = caller.has(Feature::TrunkNoReinvite)
            && caller.has_any(&[Feature::VideoFirst, Feature::OffersTwice])
            && !picker.has_video();
        if picker.has(Feature::LateOffer) || is_stuck {
            return false;
        }
        if caller.has(Feature::LateOffer) {
            return caller.can_answer(&picker.codecs);
        }
        caller.can_answer(&picker.codecs) || picker.can_answer(&caller.codecs)
    }

    fn click_to_call(&mut self) -> Checked<Ending> {
        if !self.have_registered() {
            return Ok(Ending::Skipped);
        }
        self.world.dial(1, 0)?;
        self.world.settle()?;
        let Some(legs) = self.answered(0, None).zip(self.answered(1, None)) else {
            let mut codecs = self.party(1).codecs.clone();
            // With `early-offer`, the phone is offered G.711 alone.
            if self.party(1).has(Feature::TrunkEarlyOffer) {
                codecs.retain(|codec| codec.is_g711());
            }
            let must = !codecs.is_empty() && self.party(0).can_answer(&codecs);
            ensure!(!must, "a click-to-call fails");
            return Ok(Ending::CallOver);
        };
        self.begin(legs.into());
        Ok(Ending::Done)
    }

    /// A side moves its media by UPDATE in the early dialog, if RFC 3311 lets it. The SBC may
    /// refuse that, because the other side may be unable to take an offer yet.
    fn update_early(&mut self, party: usize) -> Option<Leg> {
        let early = self.world.legs(party, State::Early);
        let leg = early.into_iter().rfind(|leg| self.world.dialog(*leg).can_offer_early())?;
        self.intend(leg, 0, Change::Move, true);
        Some(leg)
    }

    fn intend(&mut self, leg: Leg, delay_ms: u64, change: Change, by_update: bool) {
        let at = self.world.now + delay_ms;
        self.world.peers[leg.party].dialogs[leg.dialog].intend(at, change, by_update);
    }

    fn faxes(&self, leg: Leg) -> bool {
        self.world.stream(leg, Kind::Image).is_some()
    }

    /// Whether the call is neither a fax nor on hold.
    fn is_talking(&self, sides: [Leg; 2]) -> bool {
        sides.iter().all(|leg| !self.faxes(*leg) && !self.world.holds(*leg))
    }

    /// Does something that must neither begin nor end T.38 on a leg.
    fn keeping_fax(
        &mut self,
        sides: [Leg; 2],
        act: impl FnOnce(&mut World) -> Checked,
    ) -> Checked<Ending> {
        let before = sides.map(|leg| self.faxes(leg));
        act(&mut self.world)?;
        ensure!(sides.map(|leg| self.faxes(leg)) == before, "a refresh begins or ends a fax");
        Ok(Ending::Done)
    }

    /// Whether a change must succeed; `None` if the peer would not ask for it now.
    fn must_change(&self, sides: [Leg; 2], change: Change) -> Option<bool> {
        let [own, other] = sides.map(|leg| self.party(leg.party));
        let session = |leg| &self.world.dialog(leg).session;
        let is_fax = sides.iter().any(|leg| self.faxes(*leg));
        let is_plain = sides.map(|leg| {
            self.world.is_bot(leg) || session(leg).streams().all(|it| it.scheme() == Scheme::Plain)
        });
        match change {
            Change::Refresh | Change::NewVersion | Change::AskForOffer => Some(true),
            Change::Fax if self.faxes(sides[0]) => {
                Some(other.can_answer(&own.codecs) && !self.is_fixed(sides[1]))
            }
            _ if is_fax => None,
            Change::Hold | Change::AllCodecs | Change::Move => Some(true),
            Change::Unencrypted => {
                let audio = session(sides[0]).stream(Kind::Audio)?;
                let is_optional = own.has(Feature::TrunkOptionalSrtp);
                (audio.own.protocol.contains("SAVP") && !is_optional).then_some(false)
            }
            Change::OtherCodec => {
                let codec = session(sides[0]).other_codec()?;
                let transcodes = own.has(Feature::TrunkTranscodes) || self.is_fixed(sides[1]);
                Some(transcodes || other.can_answer(&[codec]))
            }
            Change::Fax => {
                let has_g711 = other.codecs.iter().any(|codec| codec.is_g711());
                let has_gateway = other.has(Feature::TrunkFaxGateway) && has_g711;
                let is_possible = own.has(Feature::T38) && is_plain[0] && self.is_talking(sides);
                let can_follow = is_plain[1] && !self.is_fixed(sides[1]);
                is_possible.then_some(can_follow && (other.has(Feature::T38) || has_gateway))
            }
        }
    }

    pub(crate) fn change(
        &mut self,
        mut sides: [Leg; 2],
        change: Change,
        by_update: bool,
    ) -> Checked<Ending> {
        // The side that has T.38 begins and ends a fax.
        if change == Change::Fax && self.must_change(sides, change).is_none() {
            if self.world.is_bot(sides[1]) {
                return Ok(Ending::Skipped);
            }
            sides.reverse();
        }
        let Some(must) = self.must_change(sides, change) else { return Ok(Ending::Skipped) };
        self.intend(sides[0], 0, change, by_update);
        if change == Change::Fax {
            self.world.settle()?;
        } else {
            self.keeping_fax(sides, World::settle)?;
        }
        let ending = self.result(sides[0], must)?;
        // The session checks that its encryption stays, so the refusal is this step's success.
        Ok(if change == Change::Unencrypted { Ending::Done } else { ending })
    }

    fn result(&self, leg: Leg, must: bool) -> Checked<Ending> {
        let status = self.world.dialog(leg).status;
        if status == Some(200) {
            return Ok(Ending::Done);
        }
        ensure!(
            !must,
            "a request that should succeed is refused",
            "{}: {status:?}",
            name(leg.party)
        );
        Ok(Ending::Refused)
    }

    fn glare(&mut self, sides: [Leg; 2], change: Change, gap_ms: u64) -> Checked<Ending> {
        if sides.iter().any(|leg| self.faxes(*leg)) {
            return Ok(Ending::Skipped);
        }
        self.intend(sides[0], 0, Change::Hold, false);
        self.intend(sides[1], gap_ms, change, change == Change::Hold);
        self.world.settle()?;
        self.result(sides[0], true)?;
        self.result(sides[1], true)
    }

    /// One digit, with the signalling that it needs, must arrive once.
    fn dtmf(&mut self, sides: [Leg; 2]) -> Checked<Ending> {
        let [sender, receiver] = sides;
        if !self.is_talking(sides) || !self.world.wants_to_send(sender) {
            return Ok(Ending::Skipped);
        }
        let from = self.media.main_end(&self.world, sender)?;
        let to = self.media.main_end(&self.world, receiver)?;
        let Some((sent, leaves)) = from.dtmf(&to)? else { return Ok(Ending::Skipped) };
        let (session, _, side) = from.place;
        self.world.relay.digits.clear();
        self.world.peers[receiver.party].digits = 0;
        let mut arrivals = Vec::new();
        if sent == Dtmf::Info {
            self.world.peers[sender.party].send_info_digit(sender.dialog);
        } else if leaves == Dtmf::Info {
            let digit = Digit::new('5', 160).expect("a digit");
            let report = MediaReport::Digit { side, digit };
            self.world.input(Input::MediaReport { session, report })?;
        } else {
            arrivals.push(leaves);
        }
        self.world.settle()?;
        let from = self.media.main_end(&self.world, sender)?;
        let to = self.media.main_end(&self.world, receiver)?;
        let written = self.world.relay.digits.iter().filter(|(place, _)| *place == to.place);
        arrivals.extend(written.filter_map(|_| to.port.written_dtmf()));
        arrivals.extend(vec![Dtmf::Info; self.world.peers[receiver.party].digits]);
        let [arrives] = arrivals[..] else {
            fail!("a DTMF digit does not arrive once", "{arrivals:?}")
        };
        from.check_dtmf(&to, sent, arrives)?;
        Ok(Ending::Done)
    }

    fn take_over(&mut self, sides: [Leg; 2]) -> Checked<Ending> {
        if !self.takes_over {
            return self.keeping_fax(sides, World::settle);
        }
        self.keeping_fax(sides, |world| world.take_over(AdoptMode::Address))
    }

    fn transfer(&mut self, sides: [Leg; 2], kind: Transfer, step: &Step) -> Checked<Ending> {
        let [transferor, transferee] = sides;
        let is_free = |party: &usize| sides.iter().all(|leg| leg.party != *party);
        let target = [2, 3, 0].into_iter().find(is_free).expect("a third phone");
        let is_passed = self.party(transferor.party).has(Feature::TrunkPassesRefer);
        let is_refused = self.party(transferor.party).has(Feature::TrunkRefusesRefer);
        let consults = matches!(kind, Transfer::Attended | Transfer::WhileRinging);
        // RFC 3891 §3: a transferee's own INVITE cannot replace a call that rings.
        let is_impossible = kind == Transfer::WhileRinging && (is_passed || is_refused);
        let cannot_consult = consults && !self.must_connect(transferor.party, target);
        if is_impossible || cannot_consult || sides.iter().any(|leg| self.faxes(*leg)) {
            return Ok(Ending::Skipped);
        }
        let must = match is_passed {
            true => self.must_connect(transferee.party, target),
            false => self.party(target).can_answer(&self.world.dialog(transferee).session.shown),
        };
        let may_refuse = matches!(step.twist, Some(Twist::KeepsCodec | Twist::Refuses));
        let must = must && (is_passed || !may_refuse);
        let uri = node::uri(transferor.party, target);
        let consultation = if consults { self.consult(transferor, &uri, kind)? } else { None };
        if kind == Transfer::ToBusy {
            self.world.peers[target].reaction = Reaction::IsBusy;
        }
        let peer = &mut self.world.peers[transferor.party];
        peer.refer(transferor.dialog, &uri, consultation.map(|leg| leg.dialog));
        self.play_twist(sides, step)?;
        self.world.peers[target].reaction = Reaction::Answers;

        let status = self.world.dialog(transferor).status;
        let stays = self.answered(transferee.party, is_passed.then_some(transferee));
        let is_over = self.world.dialog(transferor).state == State::Ended;
        if let (true, Some(stays), Some(joins)) = (is_over, stays, self.answered(target, None)) {
            self.legs = Some(if step.side == 0 { [joins, stays] } else { [stays, joins] });
            self.is_recorded &= !is_passed;
            self.is_recorded |= self.party(target).is_recorded();
            let is_trusted =
                [stays, joins].map(|leg| self.party(leg.party).has(Feature::TrunkTrusted));
            let Dialog { partner, has_refused, .. } = self.world.dialog(stays);
            // RFC 4916
            let is_known = is_trusted != [true; 2] || partner.contains(&node::number(target));
            ensure!(
                is_known || *has_refused || self.is_fixed(stays),
                "the transferee does not learn its new partner",
                "{partner}"
            );
            return Ok(Ending::Done);
        }
        let may_fail = is_refused || kind == Transfer::ToBusy;
        ensure!(!must || may_fail, "a transfer fails", "{status:?}");
        // The transferor gives its consultation up.
        if let Some(leg) = self.answered(transferor.party, Some(transferor)) {
            self.world.peers[leg.party].hang_up(leg.dialog);
            self.world.settle()?;
        }
        if is_over && (!must || step.twist == Some(Twist::Leaves)) {
            // The target has answered with codecs that the transferee has then refused.
            self.legs = None;
            return Ok(Ending::CallOver);
        }
        ensure!(status >= Some(400), "the transferor does not learn of a failure", "{status:?}");
        Ok(if kind == Transfer::ToBusy && status == Some(486) {
            Ending::Done
        } else {
            Ending::Refused
        })
    }

    /// Runs a transfer from its REFER to its end.
    fn play_twist(&mut self, [transferor, transferee]: [Leg; 2], step: &Step) -> Checked {
        let leg = if step.twist == Some(Twist::Leaves) { transferor } else { transferee };
        self.world.peers[leg.party].dialogs[leg.dialog].twist = step.twist;
        let can_turn = self.world.dialog(leg).session.other_codec().is_some();
        if step.twist == Some(Twist::Turns) && can_turn {
            self.intend(leg, step.gap_ms, Change::OtherCodec, false);
        }
        self.world.run_for(RING_MS / 3)?;
        check_sources(&self.world, transferee)?;
        self.world.settle()?;
        self.world.peers[leg.party].dialogs[leg.dialog].twist = None;
        // The twist may have refused an offer that does not belong to the transfer, such as a new key.
        if self.world.dialog(leg).has_refused
            && self.world.dialog(transferor).state == State::Confirmed
        {
            self.world.run_for(OFFER_AGAIN_MS)?;
            self.world.settle()?;
        }
        Ok(())
    }

    /// The transferor calls the target. Returns its dialog, if the SBC has begun one.
    pub(crate) fn consult(
        &mut self,
        transferor: Leg,
        uri: &str,
        kind: Transfer,
    ) -> Checked<Option<Leg>> {
        self.world.peers[transferor.party].call(uri, None);
        if kind == Transfer::WhileRinging {
            self.world.run_for(RING_MS / 2)?;
            let ringing = self.world.legs(transferor.party, State::Early).first().copied();
            if ringing.is_some() {
                return Ok(ringing);
            }
        }
        self.world.settle()?;
        let answered = self.answered(transferor.party, Some(transferor));
        ensure!(answered.is_some(), "a call fails", "to consult");
        Ok(answered)
    }

    pub(crate) fn hang_up(&mut self, leg: Option<Leg>) -> Checked<Ending> {
        if let Some(leg) = leg {
            self.world.peers[leg.party].hang_up(leg.dialog);
        }
        self.world.settle()?;
        self.legs = None;
        self.check_dialogs()?;
        self.world.check_empty()?;
        Ok(if leg.is_some() { Ending::Done } else { Ending::Skipped })
    }
}
