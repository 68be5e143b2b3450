//! Counts what the generated calls have really done, so that no check passes for lack of cases.

use std::collections::BTreeMap;

use crate::media::SERVICES;
use crate::play::{Ending, Run};
use crate::script::{Action, Change, Feature, Script, TWISTS, Twist};

/// Messages that must have crossed in both directions.
const MESSAGES: [&str; 14] = [
    "INVITE", "UPDATE", "PRACK", "BYE", "INFO", "REFER", "NOTIFY", "183", "202", "422", "486",
    "488", "491", "lost",
];

/// A family of steps. Each must meet every feature, service and other family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Family {
    Call,
    Hold,
    Refresh,
    MediaChange,
    Fax,
    Glare,
    Dtmf,
    Transfer,
    Takeover,
}

impl Family {
    fn of(action: Action) -> Option<Family> {
        Some(match action {
            Action::Call
            | Action::ForwardedCall
            | Action::CallWithEarlyUpdate
            | Action::Failover(_)
            | Action::CallWithNewContact
            | Action::CallBeforeRegistered
            | Action::Pickup
            | Action::BotCalls
            | Action::ClickToCall => Family::Call,
            Action::Invite(change) | Action::Update(change) => match change {
                Change::Hold => Family::Hold,
                Change::Refresh | Change::NewVersion | Change::AskForOffer => Family::Refresh,
                Change::OtherCodec | Change::AllCodecs | Change::Move => Family::MediaChange,
                Change::Fax => Family::Fax,
                Change::Unencrypted => return None,
            },
            Action::Wait => Family::Refresh,
            Action::Glare(_) => Family::Glare,
            Action::Dtmf => Family::Dtmf,
            Action::Transfer(_) => Family::Transfer,
            Action::Takeover | Action::TakeoverByReinvite => Family::Takeover,
            Action::HangUp | Action::LoseBot | Action::GiveBotUp => return None,
        })
    }

    /// Whether such a step may happen during a fax.
    fn fits_fax(self) -> bool {
        matches!(self, Family::Refresh | Family::Fax | Family::Takeover)
    }

    /// A fax needs both directions.
    fn can_meet(self, feature: Feature) -> bool {
        (self, feature) != (Family::Fax, Feature::OnlyListens)
    }

    fn can_have(self, service: &str) -> bool {
        match service {
            "T.38" | "fax gateway" => self.fits_fax(),
            "music on hold" => !matches!(self, Family::Call | Family::Fax | Family::Dtmf),
            // T.38 is not encrypted, and a fax is not recorded.
            "SDES" | "DTLS" | "end-to-end SRTP" | "recording" | "transcoding" => {
                self != Family::Fax
            }
            _ => true,
        }
    }

    fn can_precede(self, next: Family) -> bool {
        match (self, next) {
            (_, Family::Call) => false,
            (Family::Fax, next) => next.fits_fax(),
            // The peers send neither a fax nor DTMF on hold.
            (Family::Hold | Family::Glare, Family::Fax | Family::Dtmf) => false,
            (_, _) => true,
        }
    }
}

/// The numbers of steps that have succeeded.
#[derive(Default)]
pub(crate) struct Coverage {
    actions: BTreeMap<Action, usize>,
    twists: BTreeMap<Twist, usize>,
    /// By each feature of the call's parties.
    features: BTreeMap<(Family, Feature), usize>,
    /// By each service of the relay after the step.
    services: BTreeMap<(Family, &'static str), usize>,
    /// By the step before.
    sequences: BTreeMap<(Family, Family), usize>,
    traffic: BTreeMap<String, usize>,
}

impl Coverage {
    pub(crate) fn add(&mut self, script: &Script, run: &Run) {
        let mut before = None;
        let steps = run.steps.iter().zip(&script.steps);
        for (played, step) in steps.filter(|(played, _)| played.ending == Ending::Done) {
            if let Some(twist) = step.twist {
                *self.twists.entry(twist).or_default() += 1;
            }
            *self.actions.entry(played.action).or_default() += 1;
            let Some(family) = Family::of(played.action) else { continue };
            for feature in played.parties.iter().flat_map(|at| &script.parties[*at].features) {
                *self.features.entry((family, *feature)).or_default() += 1;
            }
            for service in &played.services {
                *self.services.entry((family, service)).or_default() += 1;
            }
            if let Some(before) = before.replace(family) {
                *self.sequences.entry((before, family)).or_default() += 1;
            }
        }
        for (kind, count) in &run.traffic {
            *self.traffic.entry(kind.clone()).or_default() += count;
        }
    }

    /// Whether a step has succeeded at least once.
    pub(crate) fn has(&self, action: Action) -> bool {
        self.actions.contains_key(&action)
    }

    /// The number of messages or events of one kind.
    pub(crate) fn count(&self, kind: &str) -> usize {
        self.traffic.get(kind).copied().unwrap_or(0)
    }

    /// Each step and pairing that must happen, with its count.
    pub(crate) fn counts(&self) -> Vec<(String, usize)> {
        let mut counts = Vec::new();
        let mut add =
            |name: String, count: Option<&usize>| counts.push((name, count.copied().unwrap_or(0)));
        for action in Action::all() {
            add(format!("{action:?}"), self.actions.get(&action));
        }
        for (twist, _) in TWISTS {
            add(format!("Transfer with {twist:?}"), self.twists.get(twist));
        }
        let mut families: Vec<Family> = Action::all().filter_map(Family::of).collect();
        families.sort();
        families.dedup();
        for &family in &families {
            for feature in Feature::all().filter(|feature| family.can_meet(*feature)) {
                add(format!("{family:?} with {feature:?}"), self.features.get(&(family, feature)));
            }
            for service in SERVICES.into_iter().filter(|service| family.can_have(service)) {
                add(format!("{family:?} with {service}"), self.services.get(&(family, service)));
            }
            for &next in families.iter().filter(|next| family.can_precede(**next)) {
                add(format!("{family:?}, then {next:?}"), self.sequences.get(&(family, next)));
            }
        }
        let both_ways = MESSAGES.iter().flat_map(|kind| ["to", "from"].map(|way| (*kind, way)));
        for (kind, way) in both_ways.chain([("302", "to"), ("401", "to"), ("CANCEL", "from")]) {
            let name = format!("{kind} {way} the SBC");
            add(name.clone(), self.traffic.get(&name));
        }
        add("calls".to_owned(), self.traffic.get("calls"));
        counts
    }
}
