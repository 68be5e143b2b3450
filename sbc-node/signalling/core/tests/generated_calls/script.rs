//! The script of a call: its parties and steps. A seed generates one, and a failing one shrinks.

use std::fmt;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use crate::failover::Mishap;
use crate::peer::RING_MS;
use crate::sdp::Codec;

/// The index of the recorder among the parties. The phones are before it; phone 0 calls phone 1.
pub(crate) const RECORDER: usize = 4;
/// The party that may be a voice bot instead of a phone.
pub(crate) const BOT: usize = 1;

/// A way in which a peer or its trunk differs from a plain phone on a trunk without settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Feature {
    /// Offers SDES-SRTP.
    Sdes,
    /// Offers DTLS-SRTP.
    Dtls,
    /// Makes a new SDES key for each offer and answer.
    NewKeys,
    /// Answers with the last SDES suite of an offer, and with `a=setup:passive`.
    LastSuite,
    Supports100rel,
    Requires100rel,
    Update,
    /// Supports session timers, and leaves the interval to the SBC.
    Timer,
    /// Asks for a session timer, and prefers to be its refresher.
    Refresher,
    /// Answers 422 to the SBC's session interval.
    LongInterval,
    ChallengesCalls,
    /// Challenges re-INVITE, UPDATE and BYE too.
    ChallengesAll,
    LateOffer,
    /// Rings by a 183 with SDP.
    EarlyMedia,
    /// Answers again in its 2xx after unreliable early media, with another port and its last codec.
    AnswersTwice,
    /// Offers another media port in its PRACK.
    MovesInPrack,
    /// Offers one other codec in its PRACK.
    TurnsInPrack,
    /// Answers 488 to a PRACK with an offer.
    RefusesPrackOffers,
    /// Answers with one codec.
    OneCodec,
    /// Answers in the order of its own codecs.
    OwnOrder,
    /// Has Opus and telephone-event at each other's usual payload types.
    OtherNumbers,
    /// Answers with its own payload types.
    OwnNumbers,
    /// Offers only the codecs in use once the call is up.
    KeepsCodecs,
    NoEvents,
    /// Has telephone-event at the rates of Opus and AMR-WB too, if it has them.
    WideEvents,
    /// Has telephone-event at those rates alone.
    OnlyWideEvents,
    /// Holds by `a=inactive`.
    HoldsInactive,
    T38,
    Video,
    /// Has video, on the first `m=` line of its offer.
    VideoFirst,
    /// Offers its audio on two `m=` lines at first, the first of them with SDES.
    OffersTwice,
    /// Never sends media, like a speaker for paging.
    OnlyListens,
    /// Answers each offer inside a dialog with another media port.
    NewPorts,
    /// Has preconditions (RFC 3312). As a caller it needs an UPDATE to report its reservation.
    Preconditions,
    /// Puts them into Require, and answers 421 to an offer without them.
    RequiresPreconditions,
    /// Offers `a=inactive` until it has its resources.
    InactiveUntilReady,
    /// Sends P-Early-Media.
    AsksForEarlyMedia,
    /// Sends P-Charging-Vector.
    SendsVector,
    /// Has `b=AS` in its SDP.
    StatesBandwidth,
    /// Its video takes 4 Mbit/s, by `b=AS`, by `b=TIAS`, or by `b=CT` of the session.
    VideoByAs,
    VideoByTias,
    VideoByCt,
    /// Has an MSRP stream.
    Chats,
    /// As a user, it is registered with phone 0, which is the core registrar.
    RegistersAtCaller,
    /// As a user, it has a shared line.
    SharesLine,
    /// Is a user of the SBC's registrar. Only phones 1 and 2 can be, each on its interface.
    Registers,
    /// Has `transport=udp` in its Contact, whatever its trunk has.
    NamesUdp,
    /// Quotes its display name badly.
    UntidyName,
    /// Its SDP has lines without a type.
    DamagesSdp,
    /// Is the gateway to a voice bot, whose one codec selects the protocol.
    Bot,
    /// `media-security` names the peer's encryption. Without it, the peer accepts any at first.
    TrunkSecurity,
    TrunkOptionalSrtp,
    /// `transcode` has the peer's codecs.
    TrunkTranscodes,
    TrunkRfc4733,
    TrunkInfo,
    TrunkInband,
    TrunkRecords,
    TrunkRequiresRecording,
    TrunkPassesRefer,
    TrunkRefusesRefer,
    TrunkRingback,
    TrunkHoldMusic,
    TrunkFaxGateway,
    TrunkEarlyOffer,
    TrunkTrusted,
    /// The SBC uses session timers only if the peer asks for them.
    TrunkAcceptsTimer,
    /// The SBC answers 422 to the peer's session interval.
    TrunkLongInterval,
    /// `preconditions` says whether the peer has them.
    TrunkKnowsPreconditions,
    TrunkTcp,
    TrunkTls,
    /// `one-early-dialog` is on.
    TrunkOneDialog,
    /// `contact-user`, `contact-host`, `tgrp` and `user-phone` are set.
    TrunkOwnContact,
    TrunkAccountInFrom,
    TrunkDialledInTo,
    /// The peer writes a 0 before each number.
    TrunkNationalNumbers,
    TrunkNoReinvite,
    TrunkGatesEarlyMedia,
    TrunkWritesVector,
    TrunkStatesBandwidth,
    /// `max-kbps` has room for every call, except for video of 4 Mbit/s.
    TrunkLimitsBandwidth,
    TrunkRtcpReports,
    /// The trunk is in the one zone of `direct-media`.
    TrunkDirectMedia,
}

use Feature::*;

/// Features that exclude each other, each with its probability in percent.
const PHONE_FEATURES: &[&[(Feature, u32)]] = &[
    &[(Sdes, 30), (Dtls, 12)],
    &[(NewKeys, 35)],
    &[(LastSuite, 25)],
    &[(Supports100rel, 35), (Requires100rel, 15)],
    &[(Update, 50)],
    &[(Timer, 25), (Refresher, 25), (LongInterval, 12)],
    &[(ChallengesCalls, 8), (ChallengesAll, 10)],
    &[(LateOffer, 18)],
    &[(EarlyMedia, 30)],
    &[(AnswersTwice, 30)],
    &[(MovesInPrack, 20), (TurnsInPrack, 20)],
    &[(RefusesPrackOffers, 25)],
    &[(OneCodec, 45)],
    &[(OwnOrder, 40)],
    &[(OtherNumbers, 30)],
    &[(OwnNumbers, 15)],
    &[(KeepsCodecs, 40)],
    &[(NoEvents, 12), (WideEvents, 25), (OnlyWideEvents, 15)],
    &[(HoldsInactive, 25)],
    &[(T38, 55), (TrunkFaxGateway, 25), (OnlyListens, 6)],
    &[(Video, 9), (VideoFirst, 7), (OffersTwice, 9)],
    &[(NewPorts, 15)],
    &[(TrunkSecurity, 45), (TrunkOptionalSrtp, 8)],
    &[(TrunkTranscodes, 30)],
    &[(TrunkRfc4733, 8), (TrunkInfo, 8), (TrunkInband, 8)],
    &[(TrunkRecords, 8), (TrunkRequiresRecording, 8)],
    &[(TrunkPassesRefer, 22), (TrunkRefusesRefer, 4)],
    &[(TrunkRingback, 15)],
    &[(TrunkHoldMusic, 12)],
    &[(TrunkEarlyOffer, 12)],
    &[(TrunkOneDialog, 25)],
    &[(TrunkTrusted, 50)],
    &[(TrunkAcceptsTimer, 20), (TrunkLongInterval, 10)],
];

const RECORDER_FEATURES: &[&[(Feature, u32)]] = &[
    &[(Sdes, 30)],
    &[(NewKeys, 30)],
    &[(Update, 50)],
    &[(ChallengesAll, 10)],
    &[(OneCodec, 50)],
    &[(NewPorts, 15)],
    &[(NoEvents, 25), (WideEvents, 50)],
];

impl Feature {
    pub(crate) fn all() -> impl Iterator<Item = Feature> {
        PHONE_FEATURES.iter().copied().flatten().map(|(feature, _)| *feature)
    }
}

/// A peer and its trunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Party {
    pub(crate) codecs: Vec<Codec>,
    pub(crate) features: Vec<Feature>,
}

impl Party {
    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    pub(crate) fn has_any(&self, features: &[Feature]) -> bool {
        features.iter().any(|feature| self.has(*feature))
    }

    /// They need the other two extensions (RFC 3312 §11).
    pub(crate) fn has_preconditions(&self) -> bool {
        [Preconditions, Supports100rel, Update, EarlyMedia].iter().all(|it| self.has(*it))
    }

    pub(crate) fn has_video(&self) -> bool {
        self.has_any(&[Video, VideoFirst])
    }

    pub(crate) fn add(&mut self, features: &[Feature]) {
        for feature in features {
            if !self.has(*feature) {
                self.features.push(*feature);
            }
        }
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.has_any(&[TrunkRecords, TrunkRequiresRecording])
    }

    /// Whether an offer with these codecs must lead to audio with this party.
    pub(crate) fn can_answer(&self, offered: &[Codec]) -> bool {
        self.has(TrunkTranscodes) || offered.iter().any(|codec| self.codecs.contains(codec))
    }

    fn phone(rng: &mut StdRng) -> Party {
        let shares = Codec::VOICE.into_iter().zip([60, 75, 30, 20, 40]);
        let chosen = shares.filter(|(_, percent)| rng.random_ratio(*percent, 100));
        let mut codecs: Vec<Codec> = chosen.map(|(codec, _)| codec).collect();
        if codecs.is_empty() {
            codecs.push(Codec::Opus);
        }
        codecs.shuffle(rng);
        Party { codecs, features: features(rng, PHONE_FEATURES) }
    }
}

pub(crate) fn features(rng: &mut StdRng, groups: &[&[(Feature, u32)]]) -> Vec<Feature> {
    groups.iter().filter_map(|group| draw(rng, group, 100)).collect()
}

/// One of the choices, each with the probability of its weight in `total`.
fn draw<T: Copy>(rng: &mut StdRng, choices: &[(T, u32)], total: u32) -> Option<T> {
    let mut rest = rng.random_range(0..total);
    for (choice, weight) in choices {
        if rest < *weight {
            return Some(*choice);
        }
        rest -= weight;
    }
    None
}

/// A request by which a peer changes or refreshes its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Change {
    /// Holds the call, or resumes it.
    Hold,
    /// The SDP in force, or an UPDATE without SDP.
    Refresh,
    /// The SDP in force under a new version.
    NewVersion,
    /// A re-INVITE without SDP.
    AskForOffer,
    /// An offer of one codec: the first that the peer does not use yet.
    OtherCodec,
    AllCodecs,
    /// An offer with another media port.
    Move,
    /// An offer of plain RTP in an encrypted session.
    Unencrypted,
    /// From audio to T.38, or back.
    Fax,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Transfer {
    Blind,
    Attended,
    WhileRinging,
    /// A blind transfer to a target that is busy.
    ToBusy,
}

/// Something that a side does in the middle of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Twist {
    /// The transferee answers 491 to the first offer.
    IsBusyOnce,
    /// The transferee answers 488 to an offer without a codec in use.
    KeepsCodec,
    /// The transferee answers 488 to every offer.
    Refuses,
    /// The transferee offers another codec.
    Turns,
    /// The transferor hangs up as soon as its REFER is accepted.
    Leaves,
}

pub(crate) const TWISTS: &[(Twist, u32)] = &[
    (Twist::IsBusyOnce, 8),
    (Twist::KeepsCodec, 12),
    (Twist::Refuses, 8),
    (Twist::Turns, 14),
    (Twist::Leaves, 12),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    /// The first step of a script: phone 1 answers.
    Call,
    /// The first step of a script: phone 1 rings, then redirects the call to phone 3.
    ForwardedCall,
    /// The first step of a script: phone 1 fails in this way, and its route goes on to phone 3.
    Failover(Mishap),
    /// The first step of a script: phone 1 registers again with another Contact while it rings.
    CallWithNewContact,
    /// The first step of a script: phone 0 calls a new contact of phone 1 before it answers its REGISTER.
    CallBeforeRegistered,
    /// The first step of a script: a side sends an offer by UPDATE while phone 1 rings.
    CallWithEarlyUpdate,
    /// The first step of a script: phone 2 picks the call up while phone 1 rings.
    Pickup,
    /// The first step of a script: the SBC calls phone 1, and then phone 0 for it.
    ClickToCall,
    /// The first step of a script: the bot calls phone 0.
    BotCalls,
    Invite(Change),
    /// By re-INVITE if the peer has no UPDATE.
    Update(Change),
    /// One side holds or resumes, and the other sends this request at about the same time.
    Glare(Change),
    Dtmf,
    /// Every session timer runs out at least once.
    Wait,
    Transfer(Transfer),
    /// Another node goes on with the same addresses.
    Takeover,
    /// Another node goes on with media ports of its own.
    TakeoverByReinvite,
    /// The WebSocket breaks, and the bot takes the next one.
    LoseBot,
    /// The WebSocket breaks, and the bot takes no other.
    GiveBotUp,
    /// The last step of a script.
    HangUp,
}

const FIRST_ACTIONS: &[(Action, u32)] = &[
    (Action::Call, 12),
    (Action::ForwardedCall, 3),
    (Action::CallWithEarlyUpdate, 3),
    (Action::Failover(Mishap::Stalls), 1),
    (Action::Failover(Mishap::Breaks), 3),
    (Action::Failover(Mishap::RingsOut), 1),
    (Action::CallWithNewContact, 1),
    (Action::Pickup, 2),
    (Action::ClickToCall, 2),
];

const ACTIONS: &[(Action, u32)] = &[
    (Action::Invite(Change::Hold), 10),
    (Action::Update(Change::Hold), 4),
    (Action::Invite(Change::Refresh), 3),
    (Action::Update(Change::Refresh), 2),
    (Action::Invite(Change::NewVersion), 3),
    (Action::Invite(Change::AskForOffer), 6),
    (Action::Invite(Change::OtherCodec), 6),
    (Action::Update(Change::OtherCodec), 3),
    (Action::Invite(Change::AllCodecs), 3),
    (Action::Invite(Change::Move), 3),
    (Action::Invite(Change::Unencrypted), 2),
    (Action::Invite(Change::Fax), 12),
    (Action::Glare(Change::Hold), 3),
    (Action::Glare(Change::AskForOffer), 2),
    (Action::Glare(Change::Refresh), 2),
    (Action::Dtmf, 4),
    (Action::Wait, 6),
    (Action::Transfer(Transfer::Blind), 6),
    (Action::Transfer(Transfer::Attended), 4),
    (Action::Transfer(Transfer::WhileRinging), 3),
    (Action::Transfer(Transfer::ToBusy), 2),
    (Action::Takeover, 7),
    (Action::TakeoverByReinvite, 3),
];

/// The steps of a call with a bot, after the first.
pub(crate) const BOT_ACTIONS: &[(Action, u32)] = &[
    (Action::Invite(Change::Hold), 8),
    (Action::Update(Change::Hold), 3),
    (Action::Invite(Change::Refresh), 2),
    (Action::Update(Change::Refresh), 2),
    (Action::Invite(Change::AskForOffer), 6),
    (Action::Invite(Change::OtherCodec), 5),
    (Action::Invite(Change::AllCodecs), 2),
    (Action::Invite(Change::Move), 2),
    (Action::Invite(Change::Fax), 4),
    (Action::Dtmf, 4),
    (Action::Wait, 3),
    (Action::Transfer(Transfer::Blind), 6),
    (Action::Transfer(Transfer::Attended), 3),
    (Action::Transfer(Transfer::ToBusy), 2),
    (Action::Takeover, 8),
    (Action::TakeoverByReinvite, 4),
    (Action::LoseBot, 3),
    (Action::GiveBotUp, 2),
];

impl Action {
    pub(crate) fn all() -> impl Iterator<Item = Action> {
        FIRST_ACTIONS.iter().chain(ACTIONS).map(|(action, _)| *action).chain([Action::HangUp])
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) action: Action,
    /// The side that acts: 0 for the caller, 1 for the callee. The target of a transfer takes the
    /// side of the transferor.
    pub(crate) side: usize,
    /// The message of this step that the network loses, counted from 0.
    pub(crate) lost: Option<u32>,
    /// The delay of the second request of a glare, or of the offer of [`Twist::Turns`].
    pub(crate) gap_ms: u64,
    pub(crate) twist: Option<Twist>,
    pub(crate) crash: Option<Crash>,
}

/// The end of the node within a step. Another one goes on with the same addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Crash {
    /// The number of messages and commits that reach the node first.
    pub(crate) after: u32,
    /// The node goes on for as long as its lease, but none of its writes is committed.
    pub(crate) is_cut_off: bool,
    /// The next node ends too, and none of its writes is committed.
    pub(crate) is_repeated: bool,
}

impl Step {
    fn generate(rng: &mut StdRng, actions: &[(Action, u32)]) -> Step {
        let total = actions.iter().map(|(_, weight)| weight).sum();
        let action = draw(rng, actions, total).expect("the weights add up to the total");
        let is_transfer = matches!(action, Action::Transfer(_));
        let has_two_calls = is_transfer || matches!(action, Action::Pickup | Action::ClickToCall);
        let messages = if has_two_calls { 24 } else { 9 };
        let lost = rng.random_ratio(1, 4).then(|| rng.random_range(0..messages));
        let twist = if is_transfer { draw(rng, TWISTS, 100) } else { None };
        let gap_ms = match (action, twist) {
            (Action::Glare(_), _) => rng.random_range(0..4) * 8,
            // Around the REFER, while the target rings, or around its answer.
            (_, Some(Twist::Turns)) => {
                rng.random_range(0..3) * RING_MS / 2 + rng.random_range(0..6) * 8
            }
            (_, _) => 0,
        };
        Step { action, side: rng.random_range(0..2), lost, gap_ms, twist, crash: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Script {
    pub(crate) parties: Vec<Party>,
    pub(crate) steps: Vec<Step>,
}

impl Script {
    pub(crate) fn generate(seed: u64) -> Script {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut parties: Vec<Party> = (0..RECORDER).map(|_| Party::phone(rng)).collect();
        // Fax needs plain RTP, and end-to-end keys need SDES on trunks without media services.
        // Independent features would rarely give either to all phones.
        let kind = rng.random_range(0..10);
        for party in &mut parties {
            if kind < 5 {
                party.features.retain(|f| !matches!(f, Sdes | Dtls | TrunkOptionalSrtp));
            }
            if kind < 2 {
                party
                    .features
                    .retain(|f| *f < TrunkSecurity || matches!(f, TrunkTrusted | TrunkOneDialog));
                party.features.insert(0, Sdes);
            }
        }
        let features = features(rng, RECORDER_FEATURES);
        parties.push(Party { codecs: Codec::VOICE.to_vec(), features });

        let mut steps = vec![Step::generate(rng, FIRST_ACTIONS)];
        // An UPDATE in an early dialog needs a reliable answer first (RFC 3311 §5.1).
        if steps[0].action == Action::CallWithEarlyUpdate {
            parties[..2].iter_mut().for_each(|p| p.add(&[Supports100rel, Update, EarlyMedia]));
        }
        if matches!(
            steps[0].action,
            Action::Pickup | Action::ClickToCall | Action::CallWithNewContact
        ) {
            for party in &mut parties[1..3] {
                party.add(&[Registers]);
                // The SBC has no password for a phone.
                party.features.retain(|f| !matches!(f, ChallengesCalls | ChallengesAll));
            }
        }
        for _ in 0..rng.random_range(1..=6) {
            steps.push(Step::generate(rng, ACTIONS));
        }
        steps.push(Step::generate(rng, &[(Action::HangUp, 1)]));
        // Independent steps would rarely bring a takeover while the gateway converts a fax.
        let fax = steps.iter().position(|step| step.action == Action::Invite(Change::Fax));
        let has_gateway = parties[..2].iter().any(|party| party.has(TrunkFaxGateway));
        if let Some(at) = fax.filter(|_| has_gateway && rng.random_ratio(1, 3)) {
            steps.insert(at + 1, Step::generate(rng, &[(Action::Takeover, 1)]));
        }
        Script { parties, steps }
    }

    /// The script of a seed, with a crash in most steps that change the session.
    pub(crate) fn with_crashes(seed: u64) -> Script {
        Script::generate(seed).crashing(seed)
    }

    /// The phones of a seed with a bot, in a call in either direction. Every third one has crashes.
    pub(crate) fn with_bot(seed: u64) -> Script {
        let mut parties = Script::generate(seed).parties;
        parties.iter_mut().for_each(|party| party.features.retain(|f| *f != Registers));
        let rng = &mut StdRng::seed_from_u64(seed.rotate_left(32));
        let bot = &mut parties[BOT];
        bot.codecs = vec![if rng.random() { Codec::Pcmu } else { Codec::G722 }];
        bot.features.retain(|f| matches!(f, TrunkRecords | TrunkTrusted | TrunkAcceptsTimer));
        bot.add(&[Bot, TrunkTranscodes, TrunkRfc4733, TrunkEarlyOffer]);
        let mut steps = vec![Step::generate(rng, &[(Action::Call, 2), (Action::BotCalls, 1)])];
        for _ in 0..rng.random_range(1..=6) {
            steps.push(Step::generate(rng, BOT_ACTIONS));
        }
        steps.push(Step::generate(rng, &[(Action::HangUp, 1)]));
        let script = Script { parties, steps };
        if seed.is_multiple_of(3) { script.crashing(seed) } else { script }
    }

    /// The script of a seed among mobile networks and the trunks of one zone. Every third one has crashes.
    pub(crate) fn with_interconnect(seed: u64) -> Script {
        let mut script = Script::generate(seed);
        let rng = &mut StdRng::seed_from_u64(seed.rotate_left(16));
        let has_zone = rng.random_ratio(1, 2);
        for party in &mut script.parties[..RECORDER] {
            if rng.random_ratio(1, 2) {
                party.add(&[Preconditions, Supports100rel, Update, EarlyMedia]);
                party.features.extend(draw(rng, &[(RequiresPreconditions, 60)], 100));
            }
            party.features.extend(draw(rng, &[(TrunkKnowsPreconditions, 30)], 100));
            if has_zone {
                // Most trunks have a service that needs the relay, so few calls would leave it.
                if rng.random_ratio(4, 5) {
                    let stays = |f: &Feature| {
                        matches!(f, TrunkPassesRefer | TrunkEarlyOffer | TrunkOneDialog)
                    };
                    party.features.retain(|f| *f < TrunkSecurity || stays(f));
                }
                party.add(&[TrunkDirectMedia]);
            }
        }
        if seed.is_multiple_of(3) { script.crashing(seed) } else { script }
    }

    pub(crate) fn crashing(mut self, seed: u64) -> Script {
        let rng = &mut StdRng::seed_from_u64(!seed);
        for step in &mut self.steps {
            let inputs = match step.action {
                Action::Invite(_) | Action::Update(_) => 6,
                Action::Glare(_) => 12,
                _ => continue,
            };
            step.crash = rng.random_ratio(3, 4).then(|| Crash {
                after: rng.random_range(0..inputs),
                is_cut_off: rng.random_ratio(1, 3),
                is_repeated: rng.random_ratio(1, 4),
            });
        }
        self
    }

    /// The smallest script that `fails`, of those that this one becomes by leaving things out.
    pub(crate) fn shrink(mut self, fails: impl Fn(&Script) -> bool) -> Script {
        loop {
            let before = self.clone();
            let mut at = 0;
            while let Some(smaller) = self.smaller().into_iter().nth(at) {
                if fails(&smaller) {
                    self = smaller;
                } else {
                    at += 1;
                }
            }
            if self == before {
                return self;
            }
        }
    }

    /// Each script that has one thing less, the largest things first.
    fn smaller(&self) -> Vec<Script> {
        let mut all = Vec::new();
        let mut add = |change: &dyn Fn(&mut Script)| {
            let mut script = self.clone();
            change(&mut script);
            let keeps_bot = !self.parties[BOT].has(Bot) || script.parties[BOT] == self.parties[BOT];
            if script != *self && keeps_bot {
                all.push(script);
            }
        };
        for at in (1..self.steps.len() - 1).rev() {
            add(&|script| _ = script.steps.remove(at));
        }
        add(&|script| script.steps[0].action = Action::Call);
        for at in 0..self.steps.len() {
            add(&|script| script.steps[at].lost = None);
            add(&|script| script.steps[at].twist = None);
            add(&|script| script.steps[at].crash = None);
            add(&|script| script.steps[at].crash.iter_mut().for_each(|c| c.is_repeated = false));
            add(&|script| script.steps[at].crash.iter_mut().for_each(|c| c.is_cut_off = false));
        }
        for at in 0..self.parties.len() {
            add(&|script| script.parties[at].features.clear());
        }
        for at in 0..RECORDER {
            add(&|script| script.parties[at].codecs = vec![Codec::Pcma]);
        }
        for (at, party) in self.parties.iter().enumerate() {
            for feature in 0..party.features.len() {
                add(&|script| _ = script.parties[at].features.remove(feature));
            }
            if at != RECORDER && party.codecs.len() > 1 {
                for codec in 0..party.codecs.len() {
                    add(&|script| _ = script.parties[at].codecs.remove(codec));
                }
            }
        }
        all
    }
}

/// The name of a party in scripts and ladders.
pub(crate) fn name(party: usize) -> char {
    ['A', 'B', 'C', 'D', 'R'][party]
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} by side {}", self.action, self.side)?;
        if let Some(twist) = self.twist {
            write!(f, ", {twist:?}")?;
        }
        if self.gap_ms > 0 {
            write!(f, ", {} ms apart", self.gap_ms)?;
        }
        if let Some(crash) = self.crash {
            write!(f, ", {crash:?}")?;
        }
        self.lost.map_or(Ok(()), |lost| write!(f, ", message {lost} is lost"))
    }
}

impl fmt::Display for Script {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, Party { codecs, features }) in self.parties.iter().enumerate() {
            if at != RECORDER {
                write!(f, "{} {codecs:?} {features:?}; ", name(at))?;
            } else {
                writeln!(f, "{} {features:?}", name(at))?;
            }
        }
        let steps: Vec<String> = self.steps.iter().map(Step::to_string).collect();
        f.write_str(&steps.join("; "))
    }
}
