//! Counts what the generated calls have really done, so that no check passes for lack of cases.

use std::collections::BTreeMap;

use crate::media::SERVICES;
use crate::play::{Ending, Run};
use crate::script::{Action, Change, Feature, Script, Transfer};

/// Messages that must have crossed in both directions.
const MESSAGES: [&str; 14] = [
    "INVITE", "UPDATE", "PRACK", "BYE", "INFO", "REFER", "NOTIFY", "183", "202", "422", "486",
    "488", "491", "lost",
];

#[derive(Default)]
pub(crate) struct Coverage {
    /// Steps that have succeeded, by each feature of the call's parties.
    features: BTreeMap<(Action, Feature), usize>,
    /// The same, by each service of the relay after the step.
    services: BTreeMap<(Action, &'static str), usize>,
    /// The same, by the step before.
    sequences: BTreeMap<(Action, Action), usize>,
    traffic: BTreeMap<String, usize>,
}

impl Coverage {
    pub(crate) fn add(&mut self, script: &Script, run: &Run) {
        let mut before = None;
        for played in run.steps.iter().filter(|played| played.ending == Ending::Done) {
            for feature in played.parties.iter().flat_map(|at| &script.parties[*at].features) {
                *self.features.entry((played.action, *feature)).or_default() += 1;
            }
            for service in &played.services {
                *self.services.entry((played.action, service)).or_default() += 1;
            }
            if let Some(before) = before.replace(played.action) {
                *self.sequences.entry((before, played.action)).or_default() += 1;
            }
        }
        for (kind, count) in &run.traffic {
            *self.traffic.entry(kind.clone()).or_default() += count;
        }
    }

    /// Each pairing that must happen, with its count.
    pub(crate) fn counts(&self) -> Vec<(String, usize)> {
        let mut counts = Vec::new();
        let mut add =
            |name: String, count: Option<&usize>| counts.push((name, count.copied().unwrap_or(0)));
        for action in Action::all().filter(|action| *action != Action::HangUp) {
            for feature in Feature::all() {
                add(format!("{action:?} with {feature:?}"), self.features.get(&(action, feature)));
            }
            for service in SERVICES.into_iter().filter(|service| can_have(action, service)) {
                add(format!("{action:?} with {service}"), self.services.get(&(action, service)));
            }
            for next in Action::all().filter(|next| can_follow(action, *next)) {
                add(format!("{action:?}, then {next:?}"), self.sequences.get(&(action, next)));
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

/// Whether a step may happen during a fax.
fn fits_fax(action: Action) -> bool {
    match action {
        Action::Invite(change) | Action::Update(change) => {
            matches!(
                change,
                Change::Refresh | Change::NewVersion | Change::AskForOffer | Change::Fax
            )
        }
        Action::Wait | Action::Takeover | Action::TakeoverByReinvite | Action::HangUp => true,
        _ => false,
    }
}

fn can_have(action: Action, service: &str) -> bool {
    match service {
        "T.38" | "fax gateway" => fits_fax(action),
        "music on hold" => matches!(action, Action::Invite(Change::Hold) | Action::Takeover),
        // The SBC ends SRTP when it carries a transfer out.
        "end-to-end SRTP" if matches!(action, Action::Transfer(_)) => {
            action == Action::Transfer(Transfer::ToBusy)
        }
        "SDES" | "DTLS" | "end-to-end SRTP" => action != Action::Invite(Change::Fax),
        _ => true,
    }
}

fn can_follow(action: Action, next: Action) -> bool {
    !next.is_first() && (action != Action::Invite(Change::Fax) || fits_fax(next))
}
