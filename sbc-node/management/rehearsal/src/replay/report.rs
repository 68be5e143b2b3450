//! Groups the differences of a replay, and finds the losses among them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hashbrown::HashMap;
use sbc_config::Config;
use sbc_contract::routing::{Table, TrunkConfig};
use sbc_files::names;
use sbc_files::time::Utc;
use sbc_proto::admin::v1 as pb;

use super::UNFINISHED;
use super::calls::{Call, trunks};
use super::difference::{self, Difference, Harm, Kind};
use super::outcome::{CallOutcome, End, Leg};

/// Further groups are shown as one.
const GROUPS_MAX: usize = 100;
/// The most trunks that a loss names.
const NAMES_MAX: usize = 10;
/// A change that refuses this share of the answered calls is a loss.
const LOSS_PERCENT: u32 = 5;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Class {
    Emergency,
    Answered,
    Other,
}

struct Group {
    calls: u32,
    example_call: String,
    example: String,
}

/// Answered calls that the old configuration connects, and those of them that the new one refuses.
#[derive(Clone, Copy, Default)]
struct Tally {
    all: u32,
    lost: u32,
}

impl Tally {
    fn add(&mut self, is_lost: bool) {
        self.all += 1;
        self.lost += u32::from(is_lost);
    }
}

/// The emergency calls to one number that would go another way.
struct Diversion {
    trunks: BTreeSet<Arc<str>>,
    /// The difference of the first one.
    example: String,
}

pub(super) struct Report<'a> {
    running: &'a Table,
    edited: Option<&'a BTreeSet<String>>,
    new: HashMap<&'a str, &'a TrunkConfig>,
    /// The counts of calls.
    totals: pb::ReplayReport,
    groups: HashMap<(Kind, Class, String), Group>,
    even: Tally,
    sources: BTreeMap<Arc<str>, Tally>,
    targets: BTreeMap<Arc<str>, Tally>,
    /// The trunks whose calls to each emergency number would be refused.
    refused_emergencies: BTreeMap<String, BTreeSet<Arc<str>>>,
    diverted_emergencies: BTreeMap<String, Diversion>,
    /// The time of the first emergency calls, which is the present.
    now_ms: Option<u64>,
}

impl<'a> Report<'a> {
    pub(super) fn new(
        running: &'a Table,
        new: &'a Config,
        edited: Option<&'a BTreeSet<String>>,
    ) -> Report<'a> {
        Report {
            running,
            edited,
            new: trunks(new),
            totals: pb::ReplayReport::default(),
            groups: HashMap::new(),
            even: Tally::default(),
            sources: BTreeMap::new(),
            targets: BTreeMap::new(),
            refused_emergencies: BTreeMap::new(),
            diverted_emergencies: BTreeMap::new(),
            now_ms: None,
        }
    }

    pub(super) fn add(&mut self, call: &Call, before: &CallOutcome, mut after: CallOutcome) {
        self.refuse_dead_end(before, &mut after);
        let is_lost = match (&before.end, &after.end) {
            (End::Sent(_) | End::Served(_) | End::Redirected(_), End::Refused(refusal)) => {
                !refusal.is_doubtful
            }
            (End::Refused(_), _) | (_, End::Sent(_) | End::Served(_) | End::Redirected(_)) => false,
        };
        self.count(call, before, &after, is_lost);
        let is_emergency = self.is_emergency(call, before);
        for found in difference::between(before, &after) {
            if is_emergency {
                self.judge_emergency(call, before, &found);
            }
            let class = match call.past() {
                None => Class::Emergency,
                Some(past) if past.is_answered && found.kind == Kind::Refused => Class::Answered,
                Some(_) => Class::Other,
            };
            let now_ms = self.now_ms;
            let group =
                self.groups.entry((found.kind, class, found.text)).or_insert_with(|| Group {
                    calls: 0,
                    example_call: call.past().map(|past| past.id.clone()).unwrap_or_default(),
                    example: example(call, now_ms, &found.detail),
                });
            group.calls += 1;
        }
    }

    /// A route or the script may have made an emergency number of what a past caller dialled.
    fn is_emergency(&self, call: &Call, before: &CallOutcome) -> bool {
        let is_sent_as_one = matches!(&before.end, End::Sent(legs)
            if legs.iter().any(|leg| self.running.is_emergency(&leg.called)));
        call.past().is_none() || before.is_emergency || is_sent_as_one
    }

    /// The SBC cannot know whether another way reaches an emergency service, so each one is a loss.
    fn judge_emergency(&mut self, call: &Call, before: &CallOutcome, found: &Difference) {
        let is_lost = match found.harm {
            Harm::None => false,
            // A portal keeps the numbers of its customers.
            Harm::Caller => !self.edited.is_some_and(|edited| edited.contains(&*before.source)),
            Harm::Destination => true,
        };
        if !is_lost {
            return;
        }
        let (number, source) = (names::user(&call.dialled), before.source.clone());
        if found.kind == Kind::Refused {
            self.refused_emergencies.entry(number).or_default().insert(source);
            return;
        }
        let diversion = self.diverted_emergencies.entry(number).or_insert_with(|| {
            let Difference { text, detail, .. } = found;
            let example =
                if detail.is_empty() { text.clone() } else { format!("{text}, {detail}") };
            Diversion { trunks: BTreeSet::new(), example }
        });
        diversion.trunks.insert(source);
    }

    /// Both runs take all trunks as up, so that a passing fault hides nothing. But a call is lost if the
    /// change takes it from a working trunk, and leaves it only trunks that are down now.
    fn refuse_dead_end(&self, before: &CallOutcome, after: &mut CallOutcome) {
        let (End::Sent(old), End::Sent(new)) = (&before.end, &after.end) else { return };
        let was_up = |leg: &Leg| self.running.trunk_by_name(&leg.trunk).is_some_and(|t| t.is_up());
        let stays_down = |leg: &Leg| {
            let both = self.running.trunk_by_name(&leg.trunk).zip(self.new.get(&*leg.trunk));
            both.is_some_and(|(now, new)| {
                !now.is_up() && now.config.enabled == new.enabled && now.config.peers == new.peers
            })
        };
        if let Some(first) = new.first()
            && new.iter().all(stays_down)
            && old.iter().any(was_up)
        {
            after.end =
                End::refused(500, format!("trunk {} is down or disabled at present", first.trunk));
        }
    }

    fn count(&mut self, call: &Call, before: &CallOutcome, after: &CallOutcome, is_lost: bool) {
        let Some(past) = call.past() else {
            self.now_ms.get_or_insert(call.at_ms);
            self.totals.emergency_calls += 1;
            return;
        };
        self.totals.calls += 1;
        self.totals.consulting += u32::from(before.has_consulted || after.has_consulted);
        if !past.is_answered || matches!(before.end, End::Refused(_)) {
            return;
        }
        self.totals.answered += 1;
        if past.is_even {
            self.even.add(is_lost);
        }
        self.sources.entry(before.source.clone()).or_default().add(is_lost);
        if let End::Sent(legs) = &before.end
            && let Some(first) = legs.first()
        {
            self.targets.entry(first.trunk.clone()).or_default().add(is_lost);
        }
    }

    /// `planned` is the number of calls that were to be played.
    pub(super) fn finish(self, planned: usize) -> pb::ReplayReport {
        let losses = self.losses();
        let mut report = pb::ReplayReport { losses, ..self.totals };
        let left = planned.saturating_sub((report.calls + report.emergency_calls) as usize);
        if left > 0 {
            report
                .gaps
                .push(format!("the time was over before the last {left} of {planned} calls"));
            report.losses.push(UNFINISHED.to_owned());
        }
        let mut groups = Vec::from_iter(self.groups);
        groups.sort_by_cached_key(|((kind, class, text), group)| {
            (*kind != Kind::Refused, *class, Reverse(group.calls), *kind, text.clone())
        });
        let others: u32 = groups.iter().skip(GROUPS_MAX).map(|(_, group)| group.calls).sum();
        for ((kind, class, text), group) in groups.into_iter().take(GROUPS_MAX) {
            let adjective = match class {
                Class::Emergency => "emergency ",
                Class::Answered => "answered ",
                Class::Other => "",
            };
            report.differences.push(pb::ReplayDifference {
                kind: kind.as_str().to_owned(),
                calls: group.calls,
                emergency: class == Class::Emergency,
                text: format!("{adjective}{} would {text}", noun(group.calls)),
                example_call: group.example_call,
                example: group.example,
            });
        }
        if others > 0 {
            report.differences.push(pb::ReplayDifference {
                kind: "other".to_owned(),
                calls: others,
                text: format!("{} would differ in other ways", noun(others)),
                ..pb::ReplayDifference::default()
            });
        }
        report
    }

    fn losses(&self) -> Vec<String> {
        let mut losses = Vec::new();
        for (number, trunks) in &self.refused_emergencies {
            losses.push(format!(
                "emergency calls to {number} would be refused from {}",
                list(trunks.iter())
            ));
        }
        for (number, Diversion { trunks, example }) in &self.diverted_emergencies {
            losses.push(format!(
                "emergency calls to {number} would be routed differently from {}: one would {example}",
                list(trunks.iter())
            ));
        }
        for (direction, tallies) in [("from", &self.sources), ("to", &self.targets)] {
            let lost = tallies.iter().filter(|(_, tally)| tally.lost == tally.all);
            let lost: Vec<&Arc<str>> = lost.map(|(trunk, _)| trunk).collect();
            if !lost.is_empty() {
                losses.push(format!(
                    "all answered calls {direction} {} would be refused",
                    list(lost.into_iter())
                ));
            }
        }
        let Tally { all, lost } = self.even;
        if lost > 0 && lost * 100 >= all * LOSS_PERCENT {
            losses.push(format!(
                "{} % of the answered calls would be refused ({lost} of {all})",
                lost * 100 / all
            ));
        }
        losses
    }
}

fn noun(calls: u32) -> &'static str {
    if calls == 1 { "call" } else { "calls" }
}

/// `trunk pbx`, or `trunks a, b and 7 more`.
fn list<'t>(trunks: impl ExactSizeIterator<Item = &'t Arc<str>>) -> String {
    let count = trunks.len();
    let names = trunks.take(NAMES_MAX).map(|name| &**name).collect::<Vec<_>>().join(", ");
    match count {
        1 => format!("trunk {names}"),
        ..=NAMES_MAX => format!("trunks {names}"),
        _ => format!("trunks {names} and {} more", count - NAMES_MAX),
    }
}

fn example(call: &Call, now_ms: Option<u64>, detail: &str) -> String {
    let called = names::user(&call.dialled);
    let mut text = match call.past() {
        Some(_) => format!("{} to {called}", names::user(&call.caller.from)),
        None => called,
    };
    if !call.caller.trunk.is_empty() {
        text.push_str(&format!(" from trunk {}", call.caller.trunk));
    }
    if call.past().is_none() && now_ms != Some(call.at_ms) {
        text.push_str(&format!(" at {}", Utc(call.at_ms)));
    }
    if !detail.is_empty() {
        text.push_str(&format!(": {detail}"));
    }
    text
}
